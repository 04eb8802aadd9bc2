//! The networks of a Windows machine or a Mac.

use std::{io, net::IpAddr};
use tokio::net::TcpStream;

/// The prefix of a home's IPv6 network. Windows gives temporary addresses and those from DHCPv6 a
/// prefix of 128 bits, although the other devices of the home share their network.
const LOCAL_IPV6_BITS: u8 = 64;

pub(super) fn host_networks() -> Vec<(IpAddr, u8)> {
    let Ok(interfaces) = sysinfo::Networks::new_with_refreshed_list() else { return Vec::new() };
    let networks = interfaces.values().flat_map(sysinfo::NetworkData::ip_networks);
    let local_bits = |address: IpAddr| if address.is_ipv4() { 32 } else { LOCAL_IPV6_BITS };
    networks.flat_map(|of| [(of.addr, of.prefix), (of.addr, local_bits(of.addr))]).collect()
}

pub(super) fn limit_unsent_bytes(_: &TcpStream, _: u32) -> io::Result<()> {
    Ok(())
}
