//! Encrypted byte streams between two parties that may both be behind NAT routers
//! (`docs/decisions/0046-streams.md`).
//!
//! A [`Link`] is one QUIC connection between two [`Endpoint`]s, which know each other's keys in
//! advance. The library iroh makes the link direct where hole punching works, and otherwise sends
//! its packets through a [`Relay`]. A [`ResumableStream`] outlives its links: when one fails, the
//! parties establish another and continue without losing or repeating a byte.
//!
//! This crate knows nothing of the ledger. Its callers decide who may connect, and exchange the
//! keys.

mod endpoint;
mod relay;
mod resolver;
mod resumable;

pub use endpoint::{Endpoint, EndpointKey, Link, RelayRoute};
pub use relay::{BYTES_PER_MBIT, Relay, RelayGrant, RelaySettings};
pub use resumable::{Carrier, ResumableStream, resumable};

/// Log filter directives for the QUIC libraries, which warn about routine events such as a blocked
/// UDP port, and log an error whenever a link through a relay is dropped.
pub const QUIET_LIBRARIES: &str =
    "iroh=error,iroh::socket::transports::relay=off,noq=error,netwatch=error,netlink=error";
