//! The host's own networks, and socket options that only some systems have.

#[cfg_attr(target_os = "linux", path = "network/linux.rs")]
#[cfg_attr(not(target_os = "linux"), path = "network/other.rs")]
mod system;

use std::{io, net::IpAddr};
use tokio::net::TcpStream;

/// Returns the host's addresses and the networks of its interfaces, each with the length of its prefix
/// in bits. On Linux it also returns every route, including the default route.
#[must_use]
pub fn host_networks() -> Vec<(IpAddr, u8)> {
    system::host_networks()
}

/// Limits the unsent bytes that the kernel queues for a connection. Bytes in flight do not count. It
/// does nothing on other systems than Linux.
///
/// # Errors
/// Fails if the kernel refuses the option.
pub fn limit_unsent_bytes(stream: &TcpStream, bytes: u32) -> io::Result<()> {
    system::limit_unsent_bytes(stream, bytes)
}
