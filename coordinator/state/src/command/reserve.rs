//! The commands of a backed network.

use crate::{
    ids::Hash,
    money::Money,
    rows::reserve::{AutomaticTerms, ChainEvent, EvmAddress, Observation, Signature, SignerSet},
};

/// A command that concerns the reserve contract.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReserveCommand {
    /// Command 220 burns the signer's money, so that the contract pays it out.
    Withdraw {
        /// The amount that leaves the account, including the fees.
        amount: Money,
        /// The address that receives the tokens.
        receiver: EvmAddress,
    },
    /// Command 221 sets the signer's automatic withdrawals, or ends them.
    SetAutomatic(Option<AutomaticTerms>),
    /// Command 222 reports what a voter's chain node has finalised.
    Report(Box<ReportChain>),
    /// Command 223 publishes a voter's signatures.
    Sign(SignReserve),
}

impl ReserveCommand {
    /// Returns the command's field number in the protobuf encoding.
    pub const fn number(&self) -> u32 {
        match self {
            Self::Withdraw { .. } => 220,
            Self::SetAutomatic(_) => 221,
            Self::Report(_) => 222,
            Self::Sign(_) => 223,
        }
    }
}

/// A voter's report of the chain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReportChain {
    /// The voter's own era.
    pub era: Hash,
    /// The address of the voter's secp256k1 key, which is not zero.
    pub signer: EvmAddress,
    /// Finalised events with consecutive numbers.
    pub events: Vec<ChainEvent>,
    /// The contract's state at a finalised block, if the voter can read the chain.
    pub observation: Option<Observation>,
}

/// A voter's signatures for the reserve contract.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SignReserve {
    /// The era that the signatures name.
    pub era: Hash,
    /// The signatures and their subjects.
    pub signatures: Vec<(SignedSubject, Signature)>,
}

/// The subject of a published signature.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SignedSubject {
    /// The request of the withdrawal with this id.
    Withdrawal(Hash),
    /// A proposal of these signers, after this number of earlier proposals.
    SignerChange(u64, SignerSet),
    /// A pause, after this number of earlier pauses.
    Pause(u64),
}
