//! Access to running tasks: which launcher runs each task, and the socket through which the worker
//! reaches the SSH server that the launcher starts for a stream.

use super::dirs::OwnedDir;
use crate::{
    cancel::Cancel,
    launcher::wire::{LaunchRequest, SshRequest},
};
use matrixai_proto::envelope::random;
use matrixai_streams::ResumableStream;
use std::{
    collections::BTreeMap,
    fs::{self, File, Permissions},
    future::pending,
    io,
    os::{fd::AsRawFd as _, unix::fs::PermissionsExt as _},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::{
    net::{UnixListener, UnixStream},
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
    time::timeout,
};

/// The maximum number of concurrent streams to one task.
const STREAMS_MAX: usize = 64;
/// The time within which a launcher must start a server.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// A job's ID and a task's index.
pub(crate) type TaskKey = ([u8; 20], u64);

/// The registry of the tasks that are running on this machine.
#[derive(Debug, Clone, Default)]
pub(crate) struct RunningTasks(Arc<Mutex<BTreeMap<TaskKey, Arc<TaskAccess>>>>);

impl RunningTasks {
    pub(crate) fn find(&self, key: &TaskKey) -> Option<Arc<TaskAccess>> {
        self.all().get(key).cloned()
    }

    /// Lists a task that takes its streams itself, and returns the channel on which they arrive.
    pub(super) fn accept(&self, key: TaskKey) -> (TaskListing, mpsc::Receiver<ResumableStream>) {
        let (sender, streams) = mpsc::channel(1);
        (self.list(key, StreamServer::Task(sender)), streams)
    }

    fn list(&self, key: TaskKey, server: StreamServer) -> TaskListing {
        let streams = Arc::new(Semaphore::new(STREAMS_MAX));
        let access = Arc::new(TaskAccess { key, server, streams, ended: Cancel::default() });
        self.all().insert(key, Arc::clone(&access));
        TaskListing { tasks: self.clone(), access }
    }

    fn all(&self) -> MutexGuard<'_, BTreeMap<TaskKey, Arc<TaskAccess>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The means to open streams to one running task.
#[derive(Debug)]
pub(crate) struct TaskAccess {
    key: TaskKey,
    server: StreamServer,
    streams: Arc<Semaphore>,
    /// Set when the task has ended.
    pub(crate) ended: Cancel,
}

/// The party at the task's end of its streams.
#[derive(Debug)]
enum StreamServer {
    /// An SSH server, which the launcher with this directory starts. The task may be able to modify
    /// the directory.
    Ssh(PathBuf, mpsc::Sender<SshRequest>),
    /// The task itself, which runs inside the worker.
    Task(mpsc::Sender<ResumableStream>),
}

/// A task's entry in the registry, which is removed when this value is dropped.
#[derive(Debug)]
pub(super) struct TaskListing {
    tasks: RunningTasks,
    access: Arc<TaskAccess>,
}

impl Drop for TaskListing {
    fn drop(&mut self) {
        self.access.ended.set();
        let mut all = self.tasks.all();
        // Another attempt of the same task may have started meanwhile.
        if all.get(&self.access.key).is_some_and(|listed| Arc::ptr_eq(listed, &self.access)) {
            all.remove(&self.access.key);
        }
    }
}

impl TaskAccess {
    /// Returns the channel for the task's streams, if the task takes them itself.
    pub(crate) const fn own_streams(&self) -> Option<&mpsc::Sender<ResumableStream>> {
        match &self.server {
            StreamServer::Task(streams) => Some(streams),
            StreamServer::Ssh(..) => None,
        }
    }

    /// Reserves one of the task's streams, unless all are in use.
    pub(crate) fn reserve_stream(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.streams).try_acquire_owned().ok()
    }

    /// Has the launcher start an SSH server, and returns the connection to it. The connection's
    /// peer runs inside the sandbox and is not trusted.
    pub(crate) async fn start_ssh_server(&self, host_key_seed: [u8; 32]) -> io::Result<UnixStream> {
        let StreamServer::Ssh(home, requests) = &self.server else {
            return Err(io::ErrorKind::Unsupported.into());
        };
        let socket = format!(".ssh-{}", hex::encode(random::<12>().map_err(io::Error::other)?));
        let (listener, _file) = listen(home, &socket)?;
        let request = SshRequest { index: self.key.1, socket, host_key_seed: host_key_seed.into() };
        let connected = async {
            requests.send(request).await.map_err(|_| io::ErrorKind::BrokenPipe)?;
            listener.accept().await
        };
        let connected = self.ended.guard(timeout(START_TIMEOUT, connected)).await;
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
        let server = StreamServer::Ssh(self.home.clone(), self.sender.clone());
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
