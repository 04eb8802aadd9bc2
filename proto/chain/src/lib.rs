//! The reserve contract's interface, and a client of an EVM chain's node. The crate is synchronous,
//! and knows the ledger only through its messages.
//!
//! | module | purpose |
//! |---|---|
//! | `address`, `key`, `units` | addresses, secp256k1 keys and amounts |
//! | `abi` | the contracts' interfaces and bytecode |
//! | `message`, `call`, `transaction` | the encodings that are signed and sent |
//! | `event`, `pay_in` | the contract's events, and the addresses from which it sweeps |
//! | `transport`, `node`, `token` | JSON-RPC, Ethereum's methods and ERC-20 |
//! | `reserve`, `deployment` | one contract's state, and the verification of its code |
//! | `follower` | reads the finalised events in order |
//!
//! A node is not trusted. Its replies are bounded and cannot cause a panic, and the ledger acts only
//! on reports in which a quorum of coordinators agree. Amounts of tokens saturate at 64 bits.
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "tests may unwrap"))]

mod abi;
mod address;
mod call;
mod deployment;
mod error;
mod event;
mod follower;
mod keccak;
mod key;
mod message;
mod node;
mod pay_in;
mod reserve;
#[cfg(test)]
mod tests;
mod token;
mod transaction;
mod transport;
mod units;

pub use address::{Address, InvalidAddress};
pub use call::{Call, Parameters, transfer_data};
pub use error::ChainError;
pub use event::decode_event;
pub use follower::{Applied, EVENTS_PER_POLL_MAX, Follower, Reading, ReserveReader};
pub use keccak::keccak256;
pub use key::{ChainKey, InvalidKey, recover};
pub use matrixai_protocol::{Hash, reserve::DECIMALS_MAX};
pub use message::{Domain, Message, Signature, Signers, Withdrawal};
pub use node::{Block, BlockTag, ChainLog, ChainNode, Receipt};
pub use pay_in::{pay_in_address, pay_in_address_of, payment_uri};
pub use reserve::{Reserve, ReserveStatus, WithdrawalStatus};
pub use transaction::{SignedTransaction, Transaction};
pub use transport::Transport;
pub use units::Units;

/// Returns a proptest configuration with a fixed seed, so that every run tests the same cases.
#[cfg(test)]
fn seeded() -> proptest::test_runner::Config {
    use proptest::test_runner::{Config, RngSeed};
    Config { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() }
}
