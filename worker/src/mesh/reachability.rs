//! Tests whether the hosts of a gang reach each other over TCP. A token identifies each machine,
//! because an address such as 192.168.1.2 belongs to a different device in every home.

use super::choice::Announcement;
use matrixai_proto::envelope::random;
use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    time::timeout,
};

/// The time within which a host must answer, which allows for one lost packet.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// A listener that sends its token to everybody who connects.
#[derive(Debug)]
pub(super) struct Responder {
    listener: TcpListener,
    pub(super) port: u16,
    pub(super) token: [u8; 16],
}

impl Responder {
    /// Listens on a free port, as the programs of a gang do. `host` is this machine's address.
    pub(super) async fn bind(host: &str) -> io::Result<Self> {
        let listener = match host.parse().ok().filter(IpAddr::is_loopback) {
            Some(loopback) => TcpListener::bind((loopback, 0)).await?,
            None => match TcpListener::bind((Ipv6Addr::UNSPECIFIED, 0)).await {
                Ok(both_versions) => both_versions,
                Err(_) => TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0)).await?,
            },
        };
        let token = random().map_err(io::Error::other)?;
        Ok(Self { port: listener.local_addr()?.port(), listener, token })
    }

    pub(super) async fn serve(self) {
        while let Ok((mut stream, _)) = self.listener.accept().await {
            // The token fits into the socket's buffer, so a caller cannot hold up the others.
            stream.write_all(&self.token).await.ok();
        }
    }
}

/// Returns whether the machine answers at its announced address. Nothing is sent to that address.
pub(super) async fn reaches(machine: &Announcement) -> bool {
    let ask = async {
        let port = u16::try_from(machine.port).ok().filter(|port| *port != 0)?;
        let (mut stream, mut token) =
            (TcpStream::connect((machine.host.as_str(), port)).await.ok()?, [0; 16]);
        stream.read_exact(&mut token).await.ok().map(|_| token)
    };
    timeout(ANSWER_TIMEOUT, ask).await.ok().flatten().is_some_and(|token| machine.token == token)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn another_device_at_the_same_address_does_not_count() -> io::Result<()> {
        let responder = Responder::bind("127.0.0.1").await?;
        let machine = Announcement {
            host: "127.0.0.1".to_owned(),
            port: responder.port.into(),
            token: responder.token.into(),
            ..Announcement::default()
        };
        tokio::spawn(responder.serve());
        assert!(reaches(&machine).await);
        assert!(!reaches(&Announcement { token: vec![0; 16], ..machine }).await);
        Ok(())
    }
}
