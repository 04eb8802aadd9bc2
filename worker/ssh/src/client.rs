//! An SSH client for one connection to a task's server.

use crate::{
    host_key::HostKey,
    request::{EXEC, JOB_COMMAND, SFTP, STANDARD_ERROR, SessionProgram, WindowSize},
};
use futures::{StreamExt as _, future::BoxFuture, stream::BoxStream};
use russh::{
    ChannelMsg, Disconnect, cipher,
    client::{Config, Handle, Handler, connect_stream},
    keys::{PublicKey, PublicKeyOrCertificate},
};
use std::{borrow::Cow, fmt, future::pending, io, sync::Arc};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt as _},
    sync::mpsc,
};

/// The user name, which the server ignores.
const USER: &str = "task";
/// The flow control window of a channel in bytes, which equals the window of the stream under it.
const WINDOW_BYTES: u32 = 4 << 20;

/// The terminal that a remote program should get.
pub struct TerminalRequest {
    /// The terminal's type, as in the variable `TERM`.
    pub name: String,
    /// The initial size of the window.
    pub size: WindowSize,
    /// The later sizes of the window.
    pub resizes: BoxStream<'static, WindowSize>,
}

impl fmt::Debug for TerminalRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TerminalRequest").field("name", &self.name).finish_non_exhaustive()
    }
}

/// An established SSH connection.
pub struct SshClient(Handle<PinnedKey>);

impl fmt::Debug for SshClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SshClient")
    }
}

/// The byte stream under a connection.
trait Transport: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Transport for T {}

struct PinnedKey(PublicKey);

impl Handler for PinnedKey {
    type Error = russh::Error;

    async fn check_server_key(
        &mut self,
        presented: &PublicKeyOrCertificate,
    ) -> Result<bool, Self::Error> {
        Ok(matches!(presented, PublicKeyOrCertificate::PublicKey { key, .. }
            if key.key_data() == self.0.key_data()))
    }
}

impl SshClient {
    /// Establishes a connection over `stream`.
    ///
    /// # Errors
    /// Fails if the stream fails, or if the server does not have `host_key`.
    pub async fn connect(
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        host_key: &HostKey,
    ) -> io::Result<Self> {
        Self::connect_boxed(Box::new(stream), host_key).await
    }

    /// This function is neither generic nor `async`, so the library's packet loop is compiled in
    /// this crate. In the CLI, which is optimised for size, that loop would call unoptimised
    /// instances of generic functions such as `Vec::resize`.
    fn connect_boxed(
        stream: Box<dyn Transport>,
        host_key: &HostKey,
    ) -> BoxFuture<'_, io::Result<Self>> {
        Box::pin(Self::handshake(stream, host_key))
    }

    async fn handshake(stream: Box<dyn Transport>, host_key: &HostKey) -> io::Result<Self> {
        let mut config = Config::default();
        config.window_size = WINDOW_BYTES;
        // CPUs accelerate AES, which makes it faster than the library's first choice.
        config.preferred.cipher = Cow::Borrowed(&[cipher::AES_256_GCM]);
        let pinned = PinnedKey(host_key.0.public_key().clone());
        let connected = connect_stream(Arc::new(config), stream, pinned).await;
        let mut handle = connected.map_err(io::Error::other)?;
        if !handle.authenticate_none(USER).await.map_err(io::Error::other)?.success() {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        Ok(Self(handle))
    }

    /// Runs a program, and returns its exit status. The status is
    /// `None` if the connection ended before the program did.
    ///
    /// # Errors
    /// Fails if the program cannot be requested, or if its output cannot be written. The error has the
    /// kind `Unsupported` if the server lacks [`SessionProgram::Exec`].
    pub async fn run(
        &self,
        program: SessionProgram,
        terminal: Option<TerminalRequest>,
        mut input: mpsc::Receiver<Vec<u8>>,
        (mut output, mut errors): (impl AsyncWrite + Unpin, impl AsyncWrite + Unpin),
    ) -> io::Result<Option<u32>> {
        let (mut replies, requests) =
            self.0.channel_open_session().await.map_err(io::Error::other)?.split();
        if let Some(TerminalRequest { name, size, .. }) = &terminal {
            let requested = requests.request_pty(false, name, size.columns, size.rows, 0, 0, &[]);
            requested.await.map_err(io::Error::other)?;
        }
        let requested = match program {
            SessionProgram::Shell => requests.request_shell(false).await,
            SessionProgram::Command(command) => requests.exec(false, command).await,
            SessionProgram::Sftp => requests.request_subsystem(false, SFTP).await,
            // An older server lacks this subsystem, and says so only if a reply is wanted.
            SessionProgram::Exec => requests.request_subsystem(true, EXEC).await,
            SessionProgram::Job => requests.request_subsystem(false, JOB_COMMAND).await,
        };
        requested.map_err(io::Error::other)?;
        // Sending fails once the channel has closed, which the loop over the replies handles.
        let send_input = async {
            while let Some(data) = input.recv().await {
                requests.data_bytes(data).await.ok();
            }
            requests.eof().await.ok();
        };
        let send_sizes = async {
            let Some(mut terminal) = terminal else { return };
            while let Some(size) = terminal.resizes.next().await {
                requests.window_change(size.columns, size.rows, 0, 0).await.ok();
            }
        };
        let receive = async {
            let mut status = None;
            while let Some(reply) = replies.wait().await {
                match reply {
                    ChannelMsg::Data { data } => write_now(&mut output, &data).await?,
                    ChannelMsg::ExtendedData { data, ext: STANDARD_ERROR } => {
                        write_now(&mut errors, &data).await?;
                    }
                    ChannelMsg::ExitStatus { exit_status } => status = Some(exit_status),
                    ChannelMsg::Failure => return Err(io::ErrorKind::Unsupported.into()),
                    ChannelMsg::Close => break,
                    _ => {}
                }
            }
            Ok(status)
        };
        tokio::select! {
            status = receive => status,
            never = async { tokio::join!(send_input, send_sizes); pending().await } => never,
        }
    }

    /// Opens a connection to a TCP port on the task's loopback interface.
    ///
    /// # Errors
    /// Fails with `ConnectionRefused` if no program listens on the port.
    pub async fn connect_to(
        &self,
        port: u16,
    ) -> io::Result<impl AsyncRead + AsyncWrite + Unpin + use<>> {
        match self.0.channel_open_direct_tcpip("localhost", port.into(), "localhost", 0).await {
            Ok(channel) => Ok(channel.into_stream()),
            Err(russh::Error::ChannelOpenFailure(_)) => {
                Err(io::ErrorKind::ConnectionRefused.into())
            }
            Err(error) => Err(io::Error::other(error)),
        }
    }

    /// Ends the connection, which hangs up its terminals.
    pub async fn disconnect(self) {
        // The connection may have ended already.
        self.0.disconnect(Disconnect::ByApplication, "", "").await.ok();
    }
}

async fn write_now(mut to: impl AsyncWrite + Unpin, data: &[u8]) -> io::Result<()> {
    to.write_all(data).await?;
    to.flush().await
}
