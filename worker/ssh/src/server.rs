//! The SSH server for one connection. It accepts channels, and serves each on a task of its own.

use crate::{
    host_key::HostKey,
    process::ProcessSettings,
    session::{self, JOB_COMMAND, READ_BYTES, SFTP},
};
use russh::{
    Channel, ChannelId, ChannelOpenFailure, Error, Pty,
    server::{Auth, ChannelOpenHandle, Config, Handler, Msg, Session, run_stream},
};
use std::{
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    path::PathBuf,
    sync::Arc,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, copy_bidirectional_with_sizes},
    net::{TcpStream, UnixStream},
};

/// Serves an SSH connection until the client disconnects.
///
/// # Errors
/// Fails if the stream fails or the client violates the protocol.
pub async fn serve(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    host_key: HostKey,
    settings: ProcessSettings,
) -> io::Result<()> {
    let mut config = Config::default();
    config.keys = vec![host_key.0];
    // The stream's owner detects a lost client, and an idle shell must stay open.
    config.inactivity_timeout = None;
    let running = run_stream(Arc::new(config), stream, Connection(Arc::new(settings))).await;
    running.map_err(io::Error::other)?.await.map_err(io::Error::other)
}

/// The handler of a connection. The library also passes a session's requests to its channel, where
/// `session.rs` acts on them, so this handler only confirms them.
struct Connection(Arc<ProcessSettings>);

impl Handler for Connection {
    type Error = Error;

    async fn auth_none(&mut self, _user: &str) -> Result<Auth, Error> {
        Ok(Auth::Accept)
    }

    async fn channel_open_session(
        &mut self,
        channel: Channel<Msg>,
        reply: ChannelOpenHandle,
        _: &mut Session,
    ) -> Result<(), Error> {
        reply.accept().await;
        tokio::spawn(session::serve(channel, Arc::clone(&self.0)));
        Ok(())
    }

    async fn channel_open_direct_tcpip(
        &mut self,
        channel: Channel<Msg>,
        host: &str,
        port: u32,
        _originator_host: &str,
        _originator_port: u32,
        reply: ChannelOpenHandle,
        _: &mut Session,
    ) -> Result<(), Error> {
        tokio::spawn(forward(channel, reply, connect(host.to_owned(), port)));
        Ok(())
    }

    async fn channel_open_direct_streamlocal(
        &mut self,
        channel: Channel<Msg>,
        path: &str,
        reply: ChannelOpenHandle,
        _: &mut Session,
    ) -> Result<(), Error> {
        let path = PathBuf::from(path);
        tokio::spawn(forward(channel, reply, UnixStream::connect(path)));
        Ok(())
    }

    async fn pty_request(
        &mut self,
        channel: ChannelId,
        _name: &str,
        _columns: u32,
        _rows: u32,
        _width_pixels: u32,
        _height_pixels: u32,
        _modes: &[(Pty, u32)],
        session: &mut Session,
    ) -> Result<(), Error> {
        session.channel_success(channel)
    }

    async fn env_request(
        &mut self,
        channel: ChannelId,
        _name: &str,
        _value: &str,
        session: &mut Session,
    ) -> Result<(), Error> {
        session.channel_success(channel)
    }

    async fn shell_request(
        &mut self,
        channel: ChannelId,
        session: &mut Session,
    ) -> Result<(), Error> {
        session.channel_success(channel)
    }

    async fn exec_request(
        &mut self,
        channel: ChannelId,
        _command: &[u8],
        session: &mut Session,
    ) -> Result<(), Error> {
        session.channel_success(channel)
    }

    async fn subsystem_request(
        &mut self,
        channel: ChannelId,
        name: &str,
        session: &mut Session,
    ) -> Result<(), Error> {
        if name == SFTP || name == JOB_COMMAND {
            session.channel_success(channel)
        } else {
            session.channel_failure(channel)
        }
    }
}

/// Connects from the server's own network, so a client reaches exactly what the task can reach.
async fn connect(host: String, port: u32) -> io::Result<TcpStream> {
    let port = u16::try_from(port).map_err(io::Error::other)?;
    // Loopback is not left to the resolver, whose configuration an image may lack.
    let loopback =
        [SocketAddr::from((Ipv4Addr::LOCALHOST, port)), (Ipv6Addr::LOCALHOST, port).into()];
    let stream = match host.as_str() {
        "localhost" => TcpStream::connect(&loopback[..]).await?,
        host => TcpStream::connect((host, port)).await?,
    };
    stream.set_nodelay(true)?;
    Ok(stream)
}

async fn forward<S: AsyncRead + AsyncWrite + Unpin>(
    channel: Channel<Msg>,
    reply: ChannelOpenHandle,
    connecting: impl Future<Output = io::Result<S>>,
) {
    let Ok(mut target) = connecting.await else {
        return reply.reject(ChannelOpenFailure::ConnectFailed).await;
    };
    reply.accept().await;
    // An error closes both ends, which is all that can be reported.
    let mut channel = channel.into_stream();
    copy_bidirectional_with_sizes(&mut channel, &mut target, READ_BYTES, READ_BYTES).await.ok();
}
