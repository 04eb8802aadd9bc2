//! Saves a volume, or the directory that a workspace keeps (`docs/decisions/0049-workspaces.md`).
//!
//! A save has the format of a checkpoint, but it does not wait for the files to be complete. The
//! directory is scanned, and the segments that have changed (`matrixai_saves`) are
//! uploaded on a schedule (`saver.rs`). That code is synchronous and knows no network, so that
//! `simulation.rs` can drive it. This file runs it on a thread and connects it to the coordinators.

pub(in crate::run::array::programs) mod inputs;
mod saver;

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod simulation;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

use crate::{
    artifacts::Lease,
    launcher::INCOMPLETE,
    run::{
        array::programs::{outcome::succeeded, volumes::MountedVolume},
        job::Job,
    },
};
use matrixai_proto::v1::CommitVolume;
use matrixai_protocol::storage;
use matrixai_saves::tree;
pub(in crate::run::array::programs) use tree::ENTRIES_MAX;

use super::{
    lease::{CheckpointLease, lock},
    storing::StoredCheckpoint,
};
use crate::{
    cancel::Cancel,
    launcher::wire::TaskNotice,
    run::array::programs::{dirs::OwnedDir, outcome::append_stderr},
    submit,
};
use matrixai_proto::v1::{SaveCheckpoint, TaskRecord, command::Kind};
use matrixai_protocol::{Hash, checkpoint::Origin};
use saver::{SaveHost, Saver, TaskState};
use std::{
    collections::VecDeque,
    fmt::Display,
    io,
    sync::{Arc, Mutex, mpsc as blocking},
    thread,
    time::{Duration, Instant, SystemTime},
};
use tokio::{
    runtime::Handle,
    sync::{mpsc, oneshot},
    time::timeout,
};
use tree::KeptDirectory;

/// The time after which a request to the coordinators fails the save. The next save resumes it.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
/// The time limit of the final save. The lease of a stopped workspace lasts for 300 s, and the
/// failure must reach the task's log before that.
const FINAL_SAVE_TIMEOUT: Duration = Duration::from_secs(285);
/// The most bytes that saves add to the log of a running task, so that the last lines still fit
/// into the part of the log that is inlined in the task's record.
const LOG_BYTES_MAX: usize = 32 << 10;

/// A handle to the thread that saves a running workspace. Saving stops when it is dropped.
#[derive(Debug)]
pub(super) struct SaveHandle {
    /// Closing this channel tells the thread that the task has ended.
    running: Option<blocking::Sender<()>>,
    abandoned: Cancel,
    /// Whether the final save has succeeded.
    finished: oneshot::Receiver<bool>,
    /// The time limit of the final save, if it has one.
    limit: Duration,
    log: Arc<Mutex<Vec<String>>>,
}

/// The place in the ledger that a save replaces.
#[derive(Debug, Clone)]
enum Target {
    /// The checkpoint of a workspace's task.
    Workspace(Arc<CheckpointLease>, u64),
    Volume(Arc<MountedVolume>),
}

impl SaveHandle {
    /// Starts saving. `restored` is the save with which the directory starts, and its origin.
    pub(super) fn start(
        lease: Arc<CheckpointLease>,
        (task, dir): (u64, Arc<OwnedDir>),
        restored: Option<(Origin, StoredCheckpoint)>,
        notices: mpsc::Sender<TaskNotice>,
    ) -> io::Result<Self> {
        let kept = KeptDirectory {
            task_dir: dir.0.clone(),
            name: lease.dir.clone(),
            as_nobody: lease.job.as_nobody,
        };
        let mut saver = Saver::new(kept, (lease.array, task), restored);
        saver.cipher = lease.job.cipher.clone();
        let under = (lease.job.clone(), (lease.array, lease.attempt));
        Self::spawn(saver, (Target::Workspace(lease, task), dir), under, notices)
    }

    /// Starts saving a volume. Unless it is saved periodically, it changes only when the task has ended.
    pub(super) fn of_volume(
        volume: &Arc<MountedVolume>,
        under: (Job, Lease),
        is_periodic: bool,
        notices: mpsc::Sender<TaskNotice>,
    ) -> io::Result<Self> {
        let kept = KeptDirectory {
            task_dir: volume.dir.0.clone(),
            name: volume.name.clone(),
            as_nobody: false,
        };
        let (origin, stored) = (storage::origin(volume.id), lock(&volume.stored).clone());
        let mut saver = Saver::new(kept, origin, stored.map(|stored| (origin, stored)));
        (saver.is_periodic, saver.cipher) = (is_periodic, volume.cipher.clone());
        Self::spawn(
            saver,
            (Target::Volume(Arc::clone(volume)), Arc::clone(&volume.dir)),
            under,
            notices,
        )
    }

    fn spawn(
        mut saver: Saver,
        (target, dir): (Target, Arc<OwnedDir>),
        (job, lease): (Job, Lease),
        notices: mpsc::Sender<TaskNotice>,
    ) -> io::Result<Self> {
        let limit = if saver.is_periodic { FINAL_SAVE_TIMEOUT } else { Duration::MAX };
        let ((running, task_end), (done, finished)) = (blocking::channel(), oneshot::channel());
        let (abandoned, log) = (Cancel::default(), Arc::<Mutex<Vec<String>>>::default());
        let mut host = WorkerHost {
            job,
            lease,
            target,
            runtime: Handle::current(),
            started: Instant::now(),
            task_end,
            abandoned: abandoned.clone(),
            uploads: VecDeque::new(),
            log: Arc::clone(&log),
            notices,
        };
        // Unlike a checkpoint, a save runs at normal priority, so that a busy task cannot delay it.
        thread::Builder::new().name("workspace-save".to_owned()).spawn(move || {
            host.set_dirty(true);
            let is_saved = saver.run(&mut host);
            if is_saved {
                host.set_dirty(false);
            }
            if let Target::Volume(volume) = &host.target {
                *lock(&volume.stored) = saver.stored;
            }
            drop((host, dir));
            done.send(is_saved).ok();
        })?;
        Ok(Self { running: Some(running), abandoned, finished, limit, log })
    }

    /// Makes the final save after the task has ended, and adds to its record the lines of the log
    /// that did not reach its launcher. A task that succeeded is incomplete if the save failed.
    pub(super) async fn end(mut self, record: &mut TaskRecord) {
        self.running = None;
        let saved = timeout(self.limit, &mut self.finished).await;
        if saved != Ok(Ok(true)) && succeeded(record) {
            INCOMPLETE.clone_into(&mut record.end);
        }
        if saved.is_err() {
            let limit_s = FINAL_SAVE_TIMEOUT.as_secs();
            lock(&self.log).push(format!(
                "The final save did not finish within {limit_s} s, so the changes since the \
                 previous save are lost."
            ));
        }
        let written = String::from_utf8_lossy(&record.stderr).into_owned();
        for line in lock(&self.log).iter().filter(|line| !written.contains(line.as_str())) {
            append_stderr(record, line);
        }
    }
}

impl Drop for SaveHandle {
    fn drop(&mut self) {
        self.abandoned.set();
    }
}

/// The clock, the coordinators and the task's log, as the saving thread uses them.
struct WorkerHost {
    job: Job,
    lease: Lease,
    target: Target,
    runtime: Handle,
    started: Instant,
    task_end: blocking::Receiver<()>,
    abandoned: Cancel,
    /// The results of the running uploads, oldest first.
    uploads: VecDeque<Reply>,
    log: Arc<Mutex<Vec<String>>>,
    notices: mpsc::Sender<TaskNotice>,
}

type Reply = blocking::Receiver<io::Result<()>>;

impl WorkerHost {
    /// Tells the ledger whether a volume may have unsaved changes. A lost final save is thus reported even if
    /// this machine can store nothing more, not even its task's log.
    fn set_dirty(&self, dirty: bool) {
        let Target::Volume(volume) = &self.target else { return };
        let (job, attempt) = (self.lease.0.into(), self.lease.1);
        let command = CommitVolume {
            volume: volume.id.into(),
            job,
            attempt,
            dirty,
            ..CommitVolume::default()
        };
        if let Err(error) = self.submit(Kind::CommitVolume(command)) {
            tracing::warn!(%error, "could not report the state of a volume");
        }
    }

    fn submit(&self, command: Kind) -> io::Result<()> {
        let env = Arc::clone(&self.job.env);
        wait_for(
            &self.request(
                async move { submit::submit(&env.coordinators, &env.sealer, command).await },
            ),
        )
    }

    /// Starts a request on the async runtime. Blocking on the runtime instead would panic if that
    /// shuts down first.
    fn request<E: Display + Send + 'static>(
        &self,
        request: impl Future<Output = Result<(), E>> + Send + 'static,
    ) -> Reply {
        let ((sender, reply), abandoned) = (blocking::channel(), self.abandoned.clone());
        self.runtime.spawn(async move {
            let Some(result) = abandoned.guard(timeout(REQUEST_TIMEOUT, request)).await else {
                return;
            };
            let result = match result {
                Ok(result) => result.map_err(|error| error.to_string()),
                Err(_) => Err(format!(
                    "no coordinator accepted it within {} s",
                    REQUEST_TIMEOUT.as_secs()
                )),
            };
            sender.send(result.map_err(io::Error::other)).ok();
        });
        reply
    }
}

fn wait_for(reply: &Reply) -> io::Result<()> {
    reply.recv().map_err(io::Error::other)?
}

impl SaveHost for WorkerHost {
    fn now(&self) -> Duration {
        self.started.elapsed()
    }

    fn file_clock(&self) -> SystemTime {
        SystemTime::now()
    }

    fn state(&self) -> TaskState {
        if self.abandoned.is_set() {
            TaskState::Abandoned
        } else if self.task_end.try_recv() == Err(blocking::TryRecvError::Disconnected) {
            TaskState::Ended
        } else {
            TaskState::Running
        }
    }

    fn wait_until(&mut self, time: Duration) {
        self.task_end.recv_timeout(time.saturating_sub(self.now())).ok();
    }

    fn start_upload(&mut self, hash: Hash, artifact: Vec<u8>) {
        let (artifacts, lease, target) =
            (self.job.artifacts.clone(), self.lease, self.target.clone());
        let reply = self.request(async move {
            match target {
                Target::Workspace(..) => {
                    artifacts.send_for(&hash, artifact.into(), Some(lease)).await
                }
                Target::Volume(volume) => {
                    artifacts
                        .send_to_volume(&hash, artifact.into(), lease, storage::vault(&volume.id))
                        .await
                }
            }
        });
        self.uploads.push_back(reply);
    }

    fn finish_upload(&mut self) -> io::Result<()> {
        self.uploads.pop_front().as_ref().map_or(Ok(()), wait_for)
    }

    fn commit(&mut self, manifest: Hash, bytes: u64) -> io::Result<()> {
        let (job, attempt) = (self.lease.0.to_vec(), self.lease.1);
        let command = match &self.target {
            Target::Workspace(_, task) => Kind::SaveCheckpoint(SaveCheckpoint {
                job,
                attempt,
                task: *task,
                manifest: manifest.to_vec(),
                bytes,
                from_ms: 0,
                // The ledger lowers this to its own time, with which clients compare the job's end.
                until_ms: u64::MAX,
            }),
            Target::Volume(volume) => Kind::CommitVolume(CommitVolume {
                volume: volume.id.into(),
                manifest: manifest.into(),
                bytes,
                version: 0,
                job,
                attempt,
                dirty: true,
            }),
        };
        self.submit(command)?;
        if let Target::Workspace(lease, task) = &self.target {
            lock(&lease.newest).insert(*task, manifest);
        }
        Ok(())
    }

    fn log(&mut self, line: String) {
        let mut log = lock(&self.log);
        let bytes: usize = log.iter().map(String::len).sum();
        if bytes < LOG_BYTES_MAX || self.state() != TaskState::Running {
            // If the line does not reach the launcher, `SaveHandle::end` adds it to the record.
            self.notices.try_send(TaskNotice { line: line.clone(), is_busy: false }).ok();
            log.push(line);
        }
    }
}
