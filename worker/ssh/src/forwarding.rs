//! Forwards connections in both directions: `ssh -L` and `ssh -R` (RFC 4254, section 7). All
//! sockets belong to the server's own network, so a client has exactly the task's access.

use crate::{error_text::describe, session::READ_BYTES};
use russh::{
    Channel, ChannelOpenFailure,
    server::{ChannelOpenHandle, Handle, Msg},
};
use rustix::io::Errno;
use std::{
    collections::HashMap,
    fs::{self, Permissions},
    io,
    net::{Ipv4Addr, Ipv6Addr},
    os::unix::fs::PermissionsExt as _,
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, copy_bidirectional_with_sizes},
    net::{TcpListener, TcpStream, UnixListener},
    task::JoinSet,
    time::sleep,
};

/// The maximum number of remote forwardings of one connection.
const FORWARDINGS_MAX: usize = 64;
/// The pause after a connection could not be accepted, usually for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Connects to the target of a local forwarding.
pub(crate) async fn connect(host: String, port: u32) -> io::Result<TcpStream> {
    let port = u16::try_from(port).map_err(io::Error::other)?;
    let stream = match host.as_str() {
        // Loopback is not left to the resolver, whose configuration an image may lack.
        "localhost" => match TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await {
            Ok(stream) => stream,
            Err(error) => TcpStream::connect((Ipv6Addr::LOCALHOST, port)).await.or(Err(error))?,
        },
        host => TcpStream::connect((host, port)).await?,
    };
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Serves a channel that the client has opened, or refuses it if `connecting` fails.
pub(crate) async fn forward<S: AsyncRead + AsyncWrite + Unpin>(
    channel: Channel<Msg>,
    reply: ChannelOpenHandle,
    connecting: impl Future<Output = io::Result<S>>,
) {
    match connecting.await {
        Ok(target) => {
            reply.accept().await;
            copy(channel, target).await;
        }
        Err(error) => {
            let (code, reason) = (ChannelOpenFailure::ConnectFailed.code(), describe(&error));
            reply.reject(ChannelOpenFailure::Other { code, reason }).await;
        }
    }
}

async fn copy(channel: Channel<Msg>, mut socket: impl AsyncRead + AsyncWrite + Unpin) {
    // An error closes both ends, which is all that can be reported.
    let mut channel = channel.into_stream();
    copy_bidirectional_with_sizes(&mut channel, &mut socket, READ_BYTES, READ_BYTES).await.ok();
}

/// The address by which a client identifies a remote forwarding.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) enum ListenAddress {
    Tcp(String, u32),
    Unix(String),
}

/// The remote forwardings of a connection. Dropping them closes their listening sockets.
#[derive(Debug, Default)]
pub(crate) struct RemoteForwardings(HashMap<ListenAddress, JoinSet<()>>);

impl RemoteForwardings {
    /// Listens on a TCP port, or on a free one if `port` is 0, and returns the port.
    ///
    /// Only the loopback interface is used, whichever `host` the client names, as with sshd's
    /// default `GatewayPorts no`. The client's service is thus not exposed to the machine's
    /// network.
    pub(crate) async fn listen_tcp(
        &mut self,
        client: Handle,
        host: &str,
        port: u32,
    ) -> io::Result<u32> {
        self.check_limit()?;
        let port = u16::try_from(port).map_err(io::Error::other)?;
        let ipv4 = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await?;
        let port = ipv4.local_addr()?.port();
        // The machine may have IPv6 disabled.
        let ipv6 = TcpListener::bind((Ipv6Addr::LOCALHOST, port)).await.ok();
        let (mut tasks, port) = (JoinSet::new(), u32::from(port));
        for listener in [ipv4].into_iter().chain(ipv6) {
            tasks.spawn(accept_tcp(listener, client.clone(), host.to_owned(), port));
        }
        self.0.insert(ListenAddress::Tcp(host.to_owned(), port), tasks);
        Ok(port)
    }

    /// Listens on a new Unix socket, to which only the task's user can connect.
    pub(crate) fn listen_unix(&mut self, client: Handle, path: &str) -> io::Result<()> {
        self.check_limit()?;
        let (listener, mut tasks) = (UnixListener::bind(path)?, JoinSet::new());
        fs::set_permissions(path, Permissions::from_mode(0o600))?;
        tasks.spawn(accept_unix(listener, client, path.to_owned()));
        self.0.insert(ListenAddress::Unix(path.to_owned()), tasks);
        Ok(())
    }

    /// Stops listening, and returns whether the forwarding existed. Its connections stay open.
    pub(crate) async fn cancel(&mut self, address: &ListenAddress) -> bool {
        let Some(mut tasks) = self.0.remove(address) else { return false };
        tasks.shutdown().await;
        true
    }

    fn check_limit(&self) -> io::Result<()> {
        if self.0.len() < FORWARDINGS_MAX { Ok(()) } else { Err(Errno::MFILE.into()) }
    }
}

async fn accept_tcp(listener: TcpListener, client: Handle, host: String, port: u32) {
    loop {
        let Ok((socket, peer)) = listener.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        socket.set_nodelay(true).ok();
        let (client, host) = (client.clone(), host.clone());
        let (peer_host, peer_port) = (peer.ip().to_string(), peer.port().into());
        tokio::spawn(async move {
            let opening = client.channel_open_forwarded_tcpip(host, port, peer_host, peer_port);
            if let Ok(channel) = opening.await {
                copy(channel, socket).await;
            }
        });
    }
}

async fn accept_unix(listener: UnixListener, client: Handle, path: String) {
    loop {
        let Ok((socket, _)) = listener.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let (client, path) = (client.clone(), path.clone());
        tokio::spawn(async move {
            if let Ok(channel) = client.channel_open_forwarded_streamlocal(path).await {
                copy(channel, socket).await;
            }
        });
    }
}
