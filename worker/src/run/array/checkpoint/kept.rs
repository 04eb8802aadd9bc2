//! Saves the directory that a workspace keeps (`docs/decisions/0049-workspaces.md`).
//!
//! A save has the format of a checkpoint, but it does not wait for the files to be complete. The
//! directory is scanned (`tree.rs`), and the segments that have changed (`segments.rs`) are
//! uploaded on a schedule (`saver.rs`). That code is synchronous and knows no network, so that
//! `simulation.rs` can drive it. This file runs it on a thread and connects it to the coordinators.

pub(in crate::run::array) mod inputs;
mod saver;
mod segments;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod simulation;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
mod tree;

pub(super) use tree::ENTRIES_MAX;

use super::{
    lease::{CheckpointLease, lock},
    storing::StoredCheckpoint,
};
use crate::{
    cancel::Cancel,
    launcher::wire::TaskNotice,
    run::array::{dirs::OwnedDir, outcome::append_stderr},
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
    finished: oneshot::Receiver<()>,
    log: Arc<Mutex<Vec<String>>>,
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
        let saver = Saver::new(kept, (lease.array, task), restored);
        let ((running, task_end), (done, finished)) = (blocking::channel(), oneshot::channel());
        let (abandoned, log) = (Cancel::default(), Arc::<Mutex<Vec<String>>>::default());
        let mut host = WorkerHost {
            lease,
            task,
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
            saver.run(&mut host);
            drop((host, dir));
            done.send(()).ok();
        })?;
        Ok(Self { running: Some(running), abandoned, finished, log })
    }

    /// Makes the final save after the task has ended, and adds to its record the lines of the log
    /// that did not reach its launcher.
    pub(super) async fn end(mut self, record: &mut TaskRecord) {
        self.running = None;
        if timeout(FINAL_SAVE_TIMEOUT, &mut self.finished).await.is_err() {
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
    lease: Arc<CheckpointLease>,
    task: u64,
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
        let lease = Arc::clone(&self.lease);
        let reply = self.request(async move {
            let under = Some((lease.array, lease.attempt));
            lease.job.artifacts.send_for(&hash, artifact.into(), under).await
        });
        self.uploads.push_back(reply);
    }

    fn finish_upload(&mut self) -> io::Result<()> {
        self.uploads.pop_front().as_ref().map_or(Ok(()), wait_for)
    }

    fn commit(&mut self, manifest: Hash, bytes: u64) -> io::Result<()> {
        let lease = Arc::clone(&self.lease);
        let save = SaveCheckpoint {
            job: lease.array.to_vec(),
            attempt: lease.attempt,
            task: self.task,
            manifest: manifest.to_vec(),
            bytes,
            from_ms: 0,
            // The ledger lowers this to its own time, with which clients compare the job's end.
            until_ms: u64::MAX,
        };
        wait_for(&self.request(async move {
            let env = &lease.job.env;
            submit::submit(&env.coordinators, &env.sealer, Kind::SaveCheckpoint(save)).await
        }))?;
        lock(&self.lease.newest).insert(self.task, manifest);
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
