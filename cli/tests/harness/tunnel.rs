//! Copies bytes between two connections, for the proxies that tests put in front of a server.

use std::{
    io,
    net::{Shutdown, TcpStream},
    os::fd::OwnedFd,
    thread,
};

/// Copies in both directions on background threads, until either side closes. Both sockets must be
/// stream sockets, of any address family.
pub fn splice(one: impl Into<OwnedFd>, other: impl Into<OwnedFd>) {
    // Reading, writing and shutting down are the same system calls for TCP and Unix sockets.
    let (one, other) = (TcpStream::from(one.into()), TcpStream::from(other.into()));
    let clones = (other.try_clone().unwrap(), one.try_clone().unwrap());
    for (mut from, mut to) in [(one, other), clones] {
        thread::spawn(move || {
            // An error only means that one side has closed its connection.
            let _ = io::copy(&mut from, &mut to);
            let _ = to.shutdown(Shutdown::Both);
        });
    }
}
