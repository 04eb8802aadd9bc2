//! Connects to a name with several addresses by staggered attempts, as RFC 8305 ("Happy Eyeballs")
//! describes in sections 4 and 5.
//! An address that drops packets then delays the connection by a quarter of a second instead of
//! using up its whole time limit.

use std::{io, net::SocketAddr, time::Duration};
use tokio::{
    net::{TcpStream, lookup_host},
    task::JoinSet,
    time::timeout,
};

/// The delay before the next address is tried alongside the running attempts, as RFC 8305
/// recommends.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);
/// The maximum number of a host's addresses that are tried.
const ADDRESSES_MAX: usize = 16;

/// Connects to whichever address of a host accepts first.
pub(crate) async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    let addresses = interleaved(lookup_host((host, port)).await?.collect());
    race(addresses, TcpStream::connect).await
}

/// Alternates between the address families, beginning with the one that the resolver prefers.
fn interleaved(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let prefers_ipv6 = addresses.first().is_some_and(SocketAddr::is_ipv6);
    let (preferred, others): (Vec<_>, Vec<_>) =
        addresses.into_iter().partition(|of| of.is_ipv6() == prefers_ipv6);
    let pairs = (0..ADDRESSES_MAX).flat_map(|rank| [preferred.get(rank), others.get(rank)]);
    pairs.flatten().copied().take(ADDRESSES_MAX).collect()
}

async fn race<T, Attempt>(
    addresses: Vec<SocketAddr>,
    attempt: impl Fn(SocketAddr) -> Attempt,
) -> io::Result<T>
where
    T: Send + 'static,
    Attempt: Future<Output = io::Result<T>> + Send + 'static,
{
    // Dropping the task set cancels the connection attempts that lost the race.
    let mut running = JoinSet::new();
    let mut waiting = addresses.into_iter();
    let mut failure =
        io::Error::new(io::ErrorKind::NotFound, "the host name resolves to no address");
    loop {
        if let Some(address) = waiting.next() {
            running.spawn(attempt(address));
        }
        match timeout(ATTEMPT_DELAY, running.join_next()).await {
            Ok(Some(Ok(Ok(stream)))) => return Ok(stream),
            // A refused connection is more informative than a missing route for the other address
            // family.
            Ok(Some(Ok(Err(error)))) if failure.kind() != io::ErrorKind::ConnectionRefused => {
                failure = error
            }
            Ok(Some(_)) | Err(_) => {}
            Ok(None) => return Err(failure),
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const SILENT: u16 = 1;
    const REFUSES: u16 = 2;
    const NO_ROUTE: u16 = 3;
    const ACCEPTS: u16 = 4;

    /// Races attempts that behave as their port numbers say, without using the network.
    async fn outcome(ports: &[u16]) -> Result<u16, io::ErrorKind> {
        let addresses =
            ports.iter().map(|port| SocketAddr::from(([127, 0, 0, 1], *port))).collect();
        let raced = race(addresses, |address| async move {
            match address.port() {
                SILENT => std::future::pending().await,
                REFUSES => Err(io::ErrorKind::ConnectionRefused.into()),
                NO_ROUTE => Err(io::ErrorKind::NetworkUnreachable.into()),
                port => Ok(port),
            }
        });
        timeout(Duration::from_secs(30), raced).await.unwrap().map_err(|error| error.kind())
    }

    #[tokio::test]
    async fn an_address_that_drops_packets_does_not_hide_the_others() {
        assert_eq!(outcome(&[SILENT, REFUSES, ACCEPTS]).await, Ok(ACCEPTS));
        assert_eq!(outcome(&[REFUSES, NO_ROUTE]).await, Err(io::ErrorKind::ConnectionRefused));
        assert_eq!(outcome(&[]).await, Err(io::ErrorKind::NotFound));
    }

    #[test]
    fn address_families_alternate() {
        let parsed = |texts: [&str; 4]| texts.map(|text| text.parse().unwrap()).to_vec();
        let resolved = parsed(["[::1]:1", "[::1]:2", "[::1]:3", "127.0.0.1:4"]);
        assert_eq!(interleaved(resolved), parsed(["[::1]:1", "127.0.0.1:4", "[::1]:2", "[::1]:3"]));
    }
}
