//! Reserves a loopback port for a server that is restarted at the same address, as tests and
//! benchmarks do.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
};
use tokio::net::TcpSocket;

/// A free TCP port on loopback that Linux assigns to no other socket while this value exists.
///
/// The port refuses connections until a server listens on it. That server must name the port and
/// set `SO_REUSEADDR`, as the listeners of Rust and Go do.
#[derive(Debug)]
pub struct ReservedPort {
    _bound: TcpSocket,
    address: SocketAddr,
}

impl ReservedPort {
    /// Reserves a port. This needs no runtime.
    ///
    /// # Errors
    /// Fails if no port or file descriptor is free.
    pub fn new() -> io::Result<Self> {
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
        Ok(Self { address: socket.local_addr()?, _bound: socket })
    }

    /// Returns the loopback address with the reserved port.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

#[cfg(all(test, target_os = "linux"))]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn the_port_stays_bound_and_refuses_connections_between_two_servers() {
        let port = ReservedPort::new().unwrap();
        for _ in 0..2 {
            drop(TcpListener::bind(port.address()).unwrap());
            let refused = TcpStream::connect(port.address()).unwrap_err();
            assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
            let taken = TcpSocket::new_v4().unwrap().bind(port.address()).unwrap_err();
            assert_eq!(taken.kind(), io::ErrorKind::AddrInUse);
        }
    }
}
