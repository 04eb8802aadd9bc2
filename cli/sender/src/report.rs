//! The outcome of a round, from which the service derives its log, its metrics and its health.

use crate::fees::Fees;
use matrixai_chain::{Call, ChainError, Hash};
use std::fmt;

/// The contract's functions that the sender calls.
pub(crate) const FUNCTIONS: [&str; 6] =
    ["sweep", "request", "pay", "propose_signers", "apply_signers", "pause"];
pub(crate) const RESULTS: [&str; 5] = ["sent", "replaced", "succeeded", "reverted", "rejected"];

#[derive(Debug, Default)]
pub(crate) struct Report {
    pub(crate) events: Vec<Event>,
    /// The first reason why the sender cannot do all of its work.
    pub(crate) problem: Option<Problem>,
    pub(crate) ether_wei: Option<u128>,
    pub(crate) pending_transactions: usize,
    pub(crate) due_calls: usize,
    pub(crate) watched_addresses: usize,
}

/// The function and the account or withdrawal of a call, which stay the same when its signatures are renewed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Task {
    pub(crate) function: &'static str,
    pub(crate) subject: Vec<u8>,
}

#[derive(Debug)]
pub(crate) struct Event {
    pub(crate) task: Task,
    pub(crate) step: Step,
}

#[derive(Debug)]
pub(crate) enum Step {
    Sent {
        transaction: Hash,
        nonce: u64,
        fees: Fees,
        replaces: bool,
    },
    Mined {
        transaction: Hash,
        has_succeeded: bool,
    },
    /// The simulation has failed, so nothing was sent.
    Rejected(String),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Problem {
    Chain(ChainError),
    /// No coordinator answers. The text is the last one's error.
    Cluster(String),
    OutOfEther,
    GasTooExpensive,
    Stuck,
}

impl Report {
    pub(crate) fn note(&mut self, problem: Problem) {
        self.problem.get_or_insert(problem);
    }
}

impl Task {
    pub(crate) fn of(call: &Call) -> Self {
        let (function, subject): (_, &[u8]) = match call {
            Call::Sweep { account } => ("sweep", account),
            Call::Request { terms, .. } => ("request", &terms.id),
            Call::Pay { id } => ("pay", id),
            Call::ProposeSigners { .. } => ("propose_signers", &[]),
            Call::ApplySigners => ("apply_signers", &[]),
            Call::Pause { .. } => ("pause", &[]),
            Call::Resume { .. }
            | Call::Cancel { .. }
            | Call::CancelSigners { .. }
            | Call::RemoveSigner { .. } => unreachable!("the guardians' calls are never planned"),
        };
        Self { function, subject: subject.to_vec() }
    }
}

impl Step {
    /// Returns the step's entry of [`RESULTS`].
    pub(crate) const fn result(&self) -> &'static str {
        match self {
            Self::Sent { replaces: false, .. } => "sent",
            Self::Sent { replaces: true, .. } => "replaced",
            Self::Mined { has_succeeded: true, .. } => "succeeded",
            Self::Mined { has_succeeded: false, .. } => "reverted",
            Self::Rejected(_) => "rejected",
        }
    }
}

impl Problem {
    /// Describes the problem without details from other servers, for anybody who asks `/health`.
    pub(crate) const fn summary(&self) -> &'static str {
        match self {
            Self::Chain(_) => "The chain node does not answer correctly.",
            Self::Cluster(_) => "No coordinator answers the sender.",
            Self::OutOfEther => "The sender's wallet has too little ether. Send ether to it.",
            Self::GasTooExpensive => {
                "Gas costs more than the sender may pay. Wait, or raise --max-gas-price or lower --ether-price."
            }
            Self::Stuck => {
                "A transaction is not being mined. Check the chain node's peers, or raise --max-gas-price."
            }
        }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.summary())?;
        match self {
            Self::Chain(error) => write!(f, " The error is: {error}"),
            Self::Cluster(error) => write!(f, " The last error is: {error}"),
            Self::OutOfEther | Self::GasTooExpensive | Self::Stuck => Ok(()),
        }
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "The call {}({}) ", self.task.function, hex::encode(&self.task.subject))?;
        match &self.step {
            Step::Sent { transaction, nonce, fees, replaces } => write!(
                f,
                "was sent {}in 0x{}, with nonce {nonce} and at most {} wei per gas.",
                if *replaces { "as a replacement " } else { "" },
                hex::encode(transaction),
                fees.max_wei,
            ),
            Step::Mined { transaction, has_succeeded: true } => {
                write!(f, "has succeeded in 0x{}.", hex::encode(transaction))
            }
            Step::Mined { transaction, has_succeeded: false } => write!(
                f,
                "has reverted in 0x{}. Another sender was probably faster.",
                hex::encode(transaction)
            ),
            Step::Rejected(reason) => write!(f, "was not sent, because it would fail: {reason}"),
        }
    }
}
