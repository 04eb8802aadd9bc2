//! The SSH server for one connection. It accepts channels, and serves each on a task of its own.

use crate::{
    forwarding::{ListenAddress, RemoteForwardings, connect, forward},
    host_key::HostKey,
    process::ProcessSettings,
    request::{EXEC, JOB_COMMAND, SFTP},
    session,
};
use russh::{
    Channel, ChannelId, Error, Pty,
    server::{Auth, ChannelOpenHandle, Config, Handler, Msg, Session, run_stream},
};
use std::{io, path::PathBuf, sync::Arc};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::UnixStream,
};

/// The start of the identification string of `matrixai ssh`.
const OWN_CLIENT: &[u8] = b"SSH-2.0-russh";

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
    let connection =
        Connection { settings: Arc::new(settings), forwardings: RemoteForwardings::default() };
    let running = run_stream(Arc::new(config), stream, connection).await;
    running.map_err(io::Error::other)?.await.map_err(io::Error::other)
}

/// The handler of a connection. The library also passes a session's requests to its channel, where
/// `session.rs` acts on them, so this handler only confirms them.
struct Connection {
    settings: Arc<ProcessSettings>,
    forwardings: RemoteForwardings,
}

impl Handler for Connection {
    type Error = Error;

    async fn auth_none(&mut self, _user: &str) -> Result<Auth, Error> {
        Ok(Auth::Accept)
    }

    async fn channel_open_session(
        &mut self,
        channel: Channel<Msg>,
        reply: ChannelOpenHandle,
        session: &mut Session,
    ) -> Result<(), Error> {
        reply.accept().await;
        // `matrixai ssh` exits as a shell does, and reads only exit statuses.
        let signals_to =
            (!session.remote_sshid().starts_with(OWN_CLIENT)).then(|| session.handle());
        tokio::spawn(session::serve(channel, Arc::clone(&self.settings), signals_to));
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

    async fn tcpip_forward(
        &mut self,
        host: &str,
        port: &mut u32,
        session: &mut Session,
    ) -> Result<bool, Error> {
        let bound = self.forwardings.listen_tcp(session.handle(), host, *port).await;
        Ok(bound.map(|bound| *port = bound).is_ok())
    }

    async fn cancel_tcpip_forward(
        &mut self,
        host: &str,
        port: u32,
        _: &mut Session,
    ) -> Result<bool, Error> {
        Ok(self.forwardings.cancel(&ListenAddress::Tcp(host.to_owned(), port)).await)
    }

    async fn streamlocal_forward(
        &mut self,
        path: &str,
        session: &mut Session,
    ) -> Result<bool, Error> {
        Ok(self.forwardings.listen_unix(session.handle(), path).is_ok())
    }

    async fn cancel_streamlocal_forward(
        &mut self,
        path: &str,
        _: &mut Session,
    ) -> Result<bool, Error> {
        Ok(self.forwardings.cancel(&ListenAddress::Unix(path.to_owned())).await)
    }

    /// A client matches replies to requests by their order, so this request must be answered too.
    async fn x11_request(
        &mut self,
        channel: ChannelId,
        _single_connection: bool,
        _protocol: &str,
        _cookie: &str,
        _screen: u32,
        session: &mut Session,
    ) -> Result<(), Error> {
        session.channel_failure(channel)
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
        if [SFTP, EXEC, JOB_COMMAND].contains(&name) {
            session.channel_success(channel)
        } else {
            session.channel_failure(channel)
        }
    }
}
