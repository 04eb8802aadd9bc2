//! The errors of requests to a chain node. They name its host but never its URL, which often
//! contains a key.

use crate::Hash;

/// The reason for which the chain could not be read or changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChainError {
    #[error("the chain node's URL is invalid: {0}")]
    InvalidUrl(String),
    /// The node is down, is too slow, limits the rate of requests, or answers with an HTTP error.
    #[error("the chain node cannot be reached: {0}")]
    Unreachable(String),
    #[error("the chain node's reply is too large")]
    TooLarge,
    #[error("the chain node's reply is malformed: {0}")]
    Malformed(String),
    /// The node has answered with an error of JSON-RPC.
    #[error("the chain node refused the request: {message} (code {code})")]
    Refused { code: i64, message: String },
    /// A contract has refused a call or a transaction.
    #[error("the contract refused the call: {0}")]
    Reverted(String),
    #[error(
        "the chain node follows chain {actual}, but the reserve contract is on chain {expected}: \
         use a node of that chain"
    )]
    WrongChain { expected: u64, actual: u64 },
    #[error("the contract cannot back this network: {0}")]
    WrongContract(String),
    #[error("the chain node is behind: {0}")]
    Behind(String),
    #[error(
        "the chain node does not return event {0} of the reserve contract: use a node that keeps \
         the logs of all blocks"
    )]
    MissingEvent(u64),
    #[error(
        "transaction 0x{} was sent, but no block has included it yet: look it up before you repeat \
         the command",
        hex::encode(.0)
    )]
    NotMined(Hash),
}

impl ChainError {
    /// Returns a label for metrics.
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::InvalidUrl(_) => "invalid_url",
            Self::Unreachable(_) => "unreachable",
            Self::TooLarge => "too_large",
            Self::Malformed(_) => "malformed",
            Self::Refused { .. } => "refused",
            Self::Reverted(_) => "reverted",
            Self::WrongChain { .. } => "wrong_chain",
            Self::WrongContract(_) => "wrong_contract",
            Self::Behind(_) => "behind",
            Self::MissingEvent(_) => "missing_event",
            Self::NotMined(_) => "not_mined",
        }
    }

    /// Whether a query of logs that has failed in this way may succeed for fewer blocks. Nodes
    /// announce their limits with many different codes, so every refusal counts.
    pub const fn may_be_a_limit(&self) -> bool {
        matches!(self, Self::TooLarge | Self::Refused { .. })
    }
}

pub(crate) type Result<T, E = ChainError> = std::result::Result<T, E>;

pub(crate) fn malformed(expected: &str) -> ChainError {
    ChainError::Malformed(format!("expected {expected}"))
}
