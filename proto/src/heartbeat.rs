//! The heartbeats with which a machine shows each coordinator that it is online (protocol.md §7.5).
//! Neither side performs I/O or reads a clock.
//!
//! The first heartbeat is signed and starts a key exchange, through which the coordinator sends the
//! machine a secret. Later heartbeats and their replies carry HMACs under that secret. A bearer token
//! would not suffice, because a dishonest coordinator that proxies the connection could then keep a
//! dead machine online for ever.

mod client;
mod messages;
mod pace;
mod server;
#[cfg(test)]
mod tests;

pub use client::{HeartbeatClient, Reading};
pub use pace::{INTERVAL_MS, pause_ms, validity_ms};
pub use server::{Authenticated, Heartbeat, HeartbeatServer};
