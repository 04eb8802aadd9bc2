//! Clients and consistency checkers for chaos tests, which inject faults into a cluster under load.
//!
//! | module | purpose |
//! |---|---|
//! | [`clients`] | sends transfers and linearizable reads at a steady rate, with retries, and records them in a journal |
//! | [`check`] | checks the journal against the replicated log and the final balances |
//! | [`windows`] | checks that the journal is linearizable without relying on the log |

pub mod check;
pub mod clients;
pub mod windows;

/// A transfer of one minor unit as its client observed it. Times are in microseconds since the
/// start of the run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SentTransfer {
    /// The id of the signed envelope that carries the transfer.
    pub id: [u8; 16],
    /// The index of the sink (receive-only) account that receives the transfer.
    pub sink: usize,
    /// The time at which the transfer was first sent.
    pub invoked_us: u64,
    /// The transfer's acknowledgement, or `None` if none arrived.
    pub acked: Option<Acked>,
}

/// The cluster's acknowledgement of a transfer, as the client received it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Acked {
    /// The time at which the acknowledgement arrived, in microseconds since the start of the run.
    pub at_us: u64,
    /// The index of the log entry that contains the transfer.
    pub index: u64,
    /// The index of the coordinator that answered.
    pub node: usize,
}

/// A linearizable read of the amount that a sink account has received.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Read {
    /// The index of the sink (receive-only) account whose balance was read.
    pub sink: usize,
    /// The time of the request, in microseconds since the start of the run.
    pub invoked_us: u64,
    /// The time of the response, in microseconds since the start of the run.
    pub answered_us: u64,
    /// The amount that the sink account had received when it was read, in minor units of money.
    pub received: u64,
}

/// The history of all operations that the clients observed.
#[derive(Debug, Clone, Default)]
pub struct Journal {
    /// The transfers that the clients sent, in no particular order.
    pub sent: Vec<SentTransfer>,
    /// The balance reads that the clients made, in no particular order.
    pub reads: Vec<Read>,
}
