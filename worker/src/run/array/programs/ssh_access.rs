//! Connects a stream to an SSH server that a task's launcher starts for it, through a socket in the
//! launcher's directory.

use super::{
    access::{RunningTasks, STREAMS_MAX, StreamServer, TaskKey, TaskListing},
    dirs::OwnedDir,
};
use crate::{
    cancel::Cancel,
    launcher::wire::{LaunchRequest, SshRequest},
};
use matrixai_proto::envelope::random;
use matrixai_streams::ResumableStream;
use std::{
    fs::{self, File, Permissions},
    future::pending,
    io,
    os::{fd::AsRawFd as _, unix::fs::PermissionsExt as _},
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader, copy_buf, split},
    net::{UnixListener, UnixStream},
    sync::mpsc,
    time::timeout,
};

/// The time within which a launcher must start a server.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// The size in bytes of the buffers between a stream and its server.
const COPY_BYTES: usize = 64 << 10;

/// The means to start SSH servers beside the task of one launcher.
#[derive(Debug)]
pub(crate) struct SshAccess {
    /// The launcher's directory, which the task may be able to modify.
    home: PathBuf,
    requests: mpsc::Sender<SshRequest>,
}

impl SshAccess {
    /// Starts an SSH server for a stream to the task `index`, and copies bytes between them until the
    /// server exits. `ended` is set when the task has ended.
    pub(crate) async fn serve(
        &self,
        mut stream: ResumableStream,
        index: u64,
        ended: &Cancel,
    ) -> io::Result<()> {
        let mut host_key_seed = [0; 32];
        stream.read_exact(&mut host_key_seed).await?;
        let (from_server, mut to_server) =
            self.start_server(index, host_key_seed, ended).await?.into_split();
        let (from_client, mut to_client) = split(stream);
        let mut from_client = BufReader::with_capacity(COPY_BYTES, from_client);
        let mut from_server = BufReader::with_capacity(COPY_BYTES, from_server);
        let upload = async {
            // The server's last output must still be delivered if it has stopped reading.
            copy_buf(&mut from_client, &mut to_server).await.ok();
            to_server.shutdown().await.ok();
            pending().await
        };
        tokio::select! {
            downloaded = copy_buf(&mut from_server, &mut to_client) => downloaded.map(drop),
            never = upload => never,
        }
    }

    /// Has the launcher start an SSH server, and returns the connection to it. The connection's
    /// peer runs inside the sandbox and is not trusted.
    async fn start_server(
        &self,
        index: u64,
        host_key_seed: [u8; 32],
        ended: &Cancel,
    ) -> io::Result<UnixStream> {
        let socket = format!(".ssh-{}", hex::encode(random::<12>().map_err(io::Error::other)?));
        let (listener, _file) = listen(&self.home, &socket)?;
        let request = SshRequest { index, socket, host_key_seed: host_key_seed.into() };
        let connected = async {
            self.requests.send(request).await.map_err(|_| io::ErrorKind::BrokenPipe)?;
            listener.accept().await
        };
        let connected = ended.guard(timeout(START_TIMEOUT, connected)).await;
        Ok(connected.ok_or(io::ErrorKind::BrokenPipe)???.0)
    }
}

/// A socket file, which is removed when this value is dropped.
struct SocketFile(PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        // The launcher's directory may be gone already.
        fs::remove_file(&self.0).ok();
    }
}

/// Listens on a socket in the launcher's directory. The worker must neither connect to a path there
/// nor change its mode, because the task could replace it with a link to a file of the host. The
/// socket is therefore prepared in the parent directory and then moved.
fn listen(home: &Path, name: &str) -> io::Result<(UnixListener, SocketFile)> {
    let parent = File::open(home.parent().unwrap_or(home))?;
    // A socket's path has at most 107 bytes, which the data directory's path may exceed.
    let staged = SocketFile(format!("/proc/self/fd/{}/{name}", parent.as_raw_fd()).into());
    let listener = UnixListener::bind(&staged.0)?;
    fs::set_permissions(&staged.0, Permissions::from_mode(0o666))?;
    let file = SocketFile(home.join(name));
    fs::rename(&staged.0, &file.0)?;
    Ok((listener, file))
}

/// A launcher's side of the registry. It lists the launcher's current task, and receives the
/// requests for servers.
#[derive(Debug)]
pub(super) struct AccessPoint {
    tasks: RunningTasks,
    home: PathBuf,
    sender: mpsc::Sender<SshRequest>,
    receiver: mpsc::Receiver<SshRequest>,
    current: Option<TaskListing>,
}

impl AccessPoint {
    pub(super) fn new(tasks: RunningTasks, home: &OwnedDir) -> Self {
        let (sender, receiver) = mpsc::channel(STREAMS_MAX);
        Self { tasks, home: home.0.clone(), sender, receiver, current: None }
    }

    /// Lists a task as running, unless the launcher's current task is listed already.
    pub(super) fn open(&mut self, key: Option<TaskKey>) {
        let Some(key) = key.filter(|_| self.current.is_none()) else { return };
        let server =
            StreamServer::Ssh(SshAccess { home: self.home.clone(), requests: self.sender.clone() });
        self.current = Some(self.tasks.list(key, server));
    }

    /// Removes the launcher's task from the registry, because it has ended.
    pub(super) fn close(&mut self) {
        self.current = None;
    }

    /// Waits for the next message to send to the launcher. This method is cancellation-safe.
    pub(super) async fn next_request(&mut self) -> LaunchRequest {
        let Some(request) = self.receiver.recv().await else { return pending().await };
        LaunchRequest { ssh: Some(Box::new(request)), ..LaunchRequest::default() }
    }
}
