//! Polls a task's checkpoint directory while the task runs, and uploads each complete checkpoint.

use super::{
    completeness::{Completeness, ProgramExit, Scan},
    lease::{CheckpointLease, lock},
    listing::{self, Listing},
    storing::{
        CheckpointUpload, SENT_PARTS_TTL_MS, Sent, SentParts, StoredCheckpoint, UploadError,
    },
};
use crate::{artifacts::blocking, run::array::programs::dirs::OwnedDir, submit};
use matrixai_proto::v1::{SaveCheckpoint, command::Kind};
use matrixai_protocol::checkpoint::INTERVAL_MS_MIN;
use std::{
    io,
    sync::Arc,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};
use tokio::{sync::oneshot, task::JoinHandle, time::timeout};

/// The poll interval, and the divisor that limits polling of a very large directory to 1/N of the
/// wall time.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const POLL_TIME_DIVISOR: u32 = 50;
/// The minimum and maximum exponential backoff after a failed upload.
const BACKOFF_MIN: Duration = Duration::from_secs(30);
const BACKOFF_MAX: Duration = Duration::from_secs(3_600);

/// The initial and maximum intervals at which a gang task confirms to the ledger that its stored
/// checkpoint is still current. The interval doubles each time.
const CONFIRMED_AFTER_MIN: Duration = Duration::from_secs(2);
const CONFIRMED_AFTER_MAX: Duration = Duration::from_millis(INTERVAL_MS_MIN);

/// A handle to the watcher of a running task's checkpoint directory. Uploads stop when it is
/// dropped.
#[derive(Debug)]
pub(super) struct WatchHandle {
    ended: Option<oneshot::Sender<ProgramExit>>,
    watching: JoinHandle<()>,
}

impl WatchHandle {
    /// Starts watching. The program must not start before this returns, because the first scan's
    /// files count as already stored.
    pub(super) async fn start(
        lease: Arc<CheckpointLease>,
        task: u64,
        dir: Arc<OwnedDir>,
        stored: StoredCheckpoint,
    ) -> Self {
        let (ended, end) = oneshot::channel();
        let watcher = Watcher {
            since_ms: lease.job.env.sealer.now_ms(),
            lease,
            task,
            dir,
            stored,
            sent: Arc::default(),
            announced: false,
            confirmed: (Instant::now(), CONFIRMED_AFTER_MIN),
            failures: 0,
            last_ms: 0,
        };
        let found = watcher.scan().await.unwrap_or_default();
        Self { ended: Some(ended), watching: tokio::spawn(watcher.run(found, end)) }
    }

    /// Signals that the task has exited, and waits until its final checkpoint is uploaded, if that
    /// is complete.
    pub(super) async fn end(mut self, exit: ProgramExit) {
        if let Some(ended) = self.ended.take() {
            ended.send(exit).ok();
        }
        if let Err(error) = (&mut self.watching).await {
            tracing::error!(%error, "the checkpoint watcher failed");
        }
    }
}

impl Drop for WatchHandle {
    fn drop(&mut self) {
        self.watching.abort();
    }
}

struct Watcher {
    lease: Arc<CheckpointLease>,
    task: u64,
    dir: Arc<OwnedDir>,
    stored: StoredCheckpoint,
    /// The parts already uploaded for a recently abandoned checkpoint, which need not be sent
    /// again.
    sent: Sent,
    /// Whether the ledger has been told that this gang task writes checkpoints.
    announced: bool,
    /// The ledger time in ms since which the directory has held the stored checkpoint.
    since_ms: u64,
    /// The time at which the stored checkpoint is next confirmed to be current, and the interval
    /// between confirmations.
    confirmed: (Instant, Duration),
    /// The number of consecutive failed uploads of the task's checkpoint.
    failures: u32,
    /// The ledger time in ms at which the last checkpoint upload started.
    last_ms: u64,
}

impl Watcher {
    async fn run(mut self, found: Scan, mut end: oneshot::Receiver<ProgramExit>) {
        let (mut completeness, mut delay, mut ended) =
            (Completeness::new(&found), POLL_INTERVAL, None);
        loop {
            if ended.is_none() {
                ended = match timeout(delay, &mut end).await {
                    Ok(Ok(ended)) => Some(ended),
                    Ok(Err(_)) => return,
                    Err(_) => None,
                };
            }
            let (last, started, now_ms) =
                (ended, Instant::now(), self.lease.job.env.sealer.now_ms());
            match self.scan().await {
                Ok(scan) => {
                    delay = POLL_INTERVAL.max(started.elapsed() * POLL_TIME_DIVISOR);
                    self.announce(&scan).await;
                    if last.is_none() && completeness.is_unchanged(&scan) {
                        self.confirm(now_ms).await;
                    }
                    if self.may_store(last)
                        && let Some(since) = completeness.complete_since(&scan, last)
                    {
                        tokio::select! {
                            stored = self.store(&scan, since, last.is_some()) => if stored {
                                completeness.mark_stored(&scan);
                            },
                            // If the task exits, abandon this upload in favour of its final state.
                            // Uploaded parts are not sent again.
                            exit = &mut end, if last.is_none() => match exit {
                                Ok(exit) => ended = Some(exit),
                                Err(_) => return,
                            },
                        }
                    }
                    if self.failures > 0 {
                        delay =
                            BACKOFF_MIN.saturating_mul(1 << self.failures.min(10)).min(BACKOFF_MAX);
                    }
                }
                Err(error) => {
                    tracing::warn!(task = self.task, %error, "failed to scan the checkpoint \
                        directory; no checkpoint was stored");
                    delay = BACKOFF_MIN;
                }
            }
            if last.is_some() {
                return;
            }
        }
    }

    /// Whether an upload may start. At most one starts per minute of ledger time, which aligns the
    /// checkpoints of a gang across machines.
    fn may_store(&self, ended: Option<ProgramExit>) -> bool {
        ended.is_some()
            || self.lease.job.env.sealer.now_ms() / INTERVAL_MS_MIN > self.last_ms / INTERVAL_MS_MIN
    }

    async fn scan(&self) -> io::Result<Scan> {
        let (dir, lease) = (Arc::clone(&self.dir), Arc::clone(&self.lease));
        blocking(move || {
            let listing = match Listing::scan(&dir.0, &lease.dir, lease.job.as_nobody, None) {
                // The checkpoint directory may not exist yet, or the program may be replacing it.
                Err(error) if error.kind() == io::ErrorKind::NotFound => Listing::default(),
                listing => listing?,
            };
            Ok(Scan {
                fingerprint: (!listing.files.is_empty()).then(|| listing.fingerprint()),
                changed: listing.changed,
                written: listing.written,
                marker: listing::marker(&dir.0, &lease.dir),
                now: SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default(),
            })
        })
        .await
    }

    /// Tells the ledger that this gang task writes checkpoints. The ledger must know that before
    /// any task has stored one, so that no task resumes without the others' checkpoints.
    async fn announce(&mut self, scan: &Scan) {
        if self.announced || !self.lease.gang || scan.fingerprint.is_none() {
            return;
        }
        let (job, attempt, task) = (self.lease.array.to_vec(), self.lease.attempt, self.task);
        let announcement = SaveCheckpoint { job, attempt, task, ..SaveCheckpoint::default() };
        let env = &self.lease.job.env;
        let result =
            submit::submit(&env.coordinators, &env.sealer, Kind::SaveCheckpoint(announcement))
                .await;
        self.announced = result
            .inspect_err(|error| {
                tracing::warn!(task, %error, "failed to announce a checkpoint to \
                the ledger")
            })
            .is_ok();
    }

    /// Tells the ledger that a gang task's stored checkpoint is still current, so that it can be
    /// combined with checkpoints that other tasks store later.
    async fn confirm(&mut self, until_ms: u64) {
        let (due, after) = self.confirmed;
        if !self.lease.gang || Instant::now() < due {
            return;
        }
        let confirmation = SaveCheckpoint {
            job: self.lease.array.to_vec(),
            attempt: self.lease.attempt,
            task: self.task,
            manifest: self.stored.manifest.to_vec(),
            bytes: self.stored.bytes,
            from_ms: self.since_ms,
            until_ms,
        };
        let env = &self.lease.job.env;
        let result =
            submit::submit(&env.coordinators, &env.sealer, Kind::SaveCheckpoint(confirmation));
        if let Ok(Err(error)) = timeout(after, result).await {
            tracing::warn!(task = self.task, %error, "failed to confirm a checkpoint to the \
                ledger");
        }
        let next = after.saturating_mul(2).min(CONFIRMED_AFTER_MAX);
        self.confirmed = (Instant::now() + next, next);
    }

    /// Uploads a checkpoint and returns whether it was stored.
    async fn store(&mut self, scan: &Scan, since: Duration, last: bool) -> bool {
        let Some(fingerprint) = scan.fingerprint else { return false };
        let (task, now_ms) = (self.task, self.lease.job.env.sealer.now_ms());
        let ago_ms = u64::try_from(scan.now.saturating_sub(since).as_millis()).unwrap_or(u64::MAX);
        let (lease, dir, marked) =
            (Arc::clone(&self.lease), Arc::clone(&self.dir), scan.marker.is_some());
        let from_ms = now_ms.saturating_sub(ago_ms);
        let upload = CheckpointUpload { lease, task, dir, fingerprint, from_ms, marked, last };
        self.last_ms = now_ms;
        {
            let mut sent = lock(&self.sent);
            if now_ms.saturating_sub(sent.since_ms) > SENT_PARTS_TTL_MS {
                *sent = SentParts { since_ms: now_ms, ..SentParts::default() };
            }
        }
        match upload.store(&self.stored.parts, &self.sent).await {
            Ok(stored) => {
                lock(&self.lease.newest).insert(task, stored.manifest);
                (self.stored, self.failures, self.since_ms) = (stored, 0, from_ms);
                self.confirmed = (Instant::now() + CONFIRMED_AFTER_MIN, CONFIRMED_AFTER_MIN);
                true
            }
            Err(UploadError::Changed) => {
                tracing::debug!(task, "a checkpoint changed while it was being read");
                false
            }
            Err(error) => {
                tracing::warn!(task, %error, "failed to store a checkpoint");
                self.failures = self.failures.saturating_add(1);
                false
            }
        }
    }
}
