//! Access to running tasks: the registry in which a stream finds the task that it is opened to.

use super::programs::SshAccess;
use crate::cancel::Cancel;
use matrixai_streams::ResumableStream;
use std::{
    collections::BTreeMap,
    future::pending,
    io,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

/// The maximum number of concurrent streams to one task.
pub(super) const STREAMS_MAX: usize = 64;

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

    /// Lists a task whose streams go to `server`.
    pub(super) fn list(&self, key: TaskKey, server: StreamServer) -> TaskListing {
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
pub(super) enum StreamServer {
    /// An SSH server, which the task's launcher starts.
    Ssh(SshAccess),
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
    /// Whether the task takes its streams itself, so that they open no shell.
    pub(crate) const fn takes_streams(&self) -> bool {
        matches!(self.server, StreamServer::Task(_))
    }

    /// Connects a stream to the task's end. For an SSH server, this lasts until the server exits.
    pub(crate) async fn connect(&self, stream: ResumableStream) -> io::Result<()> {
        match &self.server {
            StreamServer::Ssh(access) => access.serve(stream, self.key.1, &self.ended).await,
            StreamServer::Task(streams) => {
                streams.send(stream).await.map_err(|_| io::ErrorKind::BrokenPipe)?;
                pending().await
            }
        }
    }

    /// Reserves one of the task's streams, unless all are in use.
    pub(crate) fn reserve_stream(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.streams).try_acquire_owned().ok()
    }
}
