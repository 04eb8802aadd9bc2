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

impl SentTransfer {
    /// Returns the time of the acknowledgement if it shows that the cluster has committed a command
    /// without coordinator `faulty` after `fault_us`. Both times are in microseconds.
    ///
    /// An earlier transfer shows nothing, because a follower can still acknowledge what the old
    /// leader has committed.
    #[must_use]
    pub fn recovery_us(&self, faulty: usize, fault_us: u64) -> Option<u64> {
        let acked = self.acked.filter(|acked| acked.node != faulty && self.invoked_us > fault_us);
        acked.map(|acked| acked.at_us)
    }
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

#[cfg(test)]
mod tests {
    use super::{Acked, SentTransfer};

    #[test]
    fn only_a_transfer_that_was_sent_after_a_fault_ends_the_downtime() {
        let recovery_us = |invoked_us, node| {
            let acked = Some(Acked { at_us: 500, index: 1, node });
            SentTransfer { id: [0; 16], sink: 0, invoked_us, acked }.recovery_us(0, 100)
        };
        assert_eq!(recovery_us(101, 1), Some(500));
        assert_eq!(recovery_us(99, 1), None);
        assert_eq!(recovery_us(101, 0), None);
    }
}
