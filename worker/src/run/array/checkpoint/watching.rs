//! Looks at a task's checkpoint folder as long as the task runs, and has its sets stored.

use super::{
    Lease,
    listing::{self, Listing},
    lock,
    storing::{Dropped, SENT_FOR_MS, Sent, SentParts, Set, Stored},
    whole::{Ended, Look, Whole},
};
use crate::{artifacts::blocking, run::array::folder::TaskFolder, submit};
use matrixai_proto::v1::{SaveCheckpoint, command::Kind};
use matrixai_protocol::checkpoint::INTERVAL_MS_MIN;
use std::{
    io,
    sync::Arc,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};
use tokio::{sync::oneshot, task::JoinHandle, time::timeout};

/// How often a folder is looked at; and the part of the time that this may take, where it has very many files.
const LOOK_EVERY: Duration = Duration::from_secs(1);
const LOOK_PART: u32 = 50;
/// After a set could not be stored the next one waits; twice as long each time.
const PAUSE_MIN: Duration = Duration::from_secs(30);
const PAUSE_MAX: Duration = Duration::from_secs(3_600);

/// How long after a gang's task has stored a set the ledger hears that the folder still has it; twice as long each time.
const CONFIRMED_AFTER_MIN: Duration = Duration::from_secs(2);
const CONFIRMED_AFTER_MAX: Duration = Duration::from_millis(INTERVAL_MS_MIN);

/// The folder of a task that runs. Dropped, nothing more of it is stored.
#[derive(Debug)]
pub(super) struct Watch {
    ended: Option<oneshot::Sender<Ended>>,
    watching: JoinHandle<()>,
}

impl Watch {
    /// The program must not begin before this returns: what the first look finds counts as stored already.
    pub(super) async fn start(lease: Arc<Lease>, task: u64, folder: Arc<TaskFolder>, stored: Stored) -> Self {
        let (ended, end) = oneshot::channel();
        let watcher = Watcher {
            since_ms: lease.job.env.sealer.now_ms(),
            lease,
            task,
            folder,
            stored,
            sent: Arc::default(),
            announced: false,
            confirmed: (Instant::now(), CONFIRMED_AFTER_MIN),
            failures: 0,
            last_ms: 0,
        };
        let found = watcher.look().await.unwrap_or_default();
        Self { ended: Some(ended), watching: tokio::spawn(watcher.run(found, end)) }
    }

    /// Waits until what was written last is stored, if it is whole.
    pub(super) async fn end(mut self, how: Ended) {
        if let Some(ended) = self.ended.take() {
            ended.send(how).ok();
        }
        if let Err(error) = (&mut self.watching).await {
            tracing::error!(%error, "a checkpoint folder is not watched any more");
        }
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.watching.abort();
    }
}

struct Watcher {
    lease: Arc<Lease>,
    task: u64,
    folder: Arc<TaskFolder>,
    stored: Stored,
    /// Parts of a set that was given up, if that began lately: they are there, too.
    sent: Sent,
    /// Whether the ledger knows that a gang's task writes something.
    announced: bool,
    /// Ledger time since which the folder has what is stored, ms.
    since_ms: u64,
    /// When that is confirmed next, and how long after the time before.
    confirmed: (Instant, Duration),
    /// Sets in a row that could not be stored.
    failures: u32,
    /// Ledger time at which the last one was begun, ms.
    last_ms: u64,
}

impl Watcher {
    async fn run(mut self, found: Look, mut end: oneshot::Receiver<Ended>) {
        let (mut whole, mut pause, mut ended) = (Whole::new(&found), LOOK_EVERY, None);
        loop {
            if ended.is_none() {
                ended = match timeout(pause, &mut end).await {
                    Ok(Ok(ended)) => Some(ended),
                    Ok(Err(_)) => return,
                    Err(_) => None,
                };
            }
            let (last, began, now_ms) = (ended, Instant::now(), self.lease.job.env.sealer.now_ms());
            match self.look().await {
                Ok(look) => {
                    pause = LOOK_EVERY.max(began.elapsed() * LOOK_PART);
                    self.announce(&look).await;
                    if last.is_none() && whole.holds(&look) {
                        self.confirm(now_ms).await;
                    }
                    if self.may_store(last)
                        && let Some(since) = whole.is(&look, last)
                    {
                        tokio::select! {
                            stored = self.store(&look, since, last.is_some()) => if stored {
                                whole.is_stored(&look);
                            },
                            // What it has written since counts more. Parts that were sent are not sent again.
                            how = &mut end, if last.is_none() => match how {
                                Ok(how) => ended = Some(how),
                                Err(_) => return,
                            },
                        }
                    }
                    if self.failures > 0 {
                        pause = PAUSE_MIN.saturating_mul(1 << self.failures.min(10)).min(PAUSE_MAX);
                    }
                }
                Err(error) => {
                    tracing::warn!(task = self.task, %error, "no checkpoint is stored");
                    pause = PAUSE_MIN;
                }
            }
            if last.is_some() {
                return;
            }
        }
    }

    /// At most one set begins in each minute of the ledger's time: so those of a gang begin together, wherever its tasks run.
    fn may_store(&self, ended: Option<Ended>) -> bool {
        ended.is_some() || self.lease.job.env.sealer.now_ms() / INTERVAL_MS_MIN > self.last_ms / INTERVAL_MS_MIN
    }

    async fn look(&self) -> io::Result<Look> {
        let (folder, lease) = (Arc::clone(&self.folder), Arc::clone(&self.lease));
        blocking(move || {
            let listing = match Listing::of(&folder.0, &lease.folder, lease.job.apart, None) {
                // It may not have been made yet, or is being replaced.
                Err(error) if error.kind() == io::ErrorKind::NotFound => Listing::default(),
                listing => listing?,
            };
            Ok(Look {
                print: (!listing.files.is_empty()).then(|| listing.print()),
                changed: listing.changed,
                written: listing.written,
                mark: listing::mark(&folder.0, &lease.folder),
                now: SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default(),
            })
        })
        .await
    }

    /// Of a gang the ledger must know who writes anything, before the first of them has stored it: none goes on without the others' part.
    async fn announce(&mut self, look: &Look) {
        if self.announced || !self.lease.gang || look.print.is_none() {
            return;
        }
        let (job, attempt, task) = (self.lease.array.to_vec(), self.lease.attempt, self.task);
        let begun = SaveCheckpoint { job, attempt, task, ..SaveCheckpoint::default() };
        let env = &self.lease.job.env;
        let told = submit::submit(&env.coordinators, &env.sealer, Kind::SaveCheckpoint(begun)).await;
        self.announced = told.inspect_err(|error| tracing::warn!(task, %error, "tell of a checkpoint")).is_ok();
    }

    /// Of a gang the ledger must know how long a folder has had a set: others may store theirs later, and go on together with this one.
    async fn confirm(&mut self, until_ms: u64) {
        let (due, after) = self.confirmed;
        if !self.lease.gang || Instant::now() < due {
            return;
        }
        let still = SaveCheckpoint {
            job: self.lease.array.to_vec(),
            attempt: self.lease.attempt,
            task: self.task,
            manifest: self.stored.manifest.to_vec(),
            bytes: self.stored.bytes,
            from_ms: self.since_ms,
            until_ms,
        };
        let env = &self.lease.job.env;
        let told = submit::submit(&env.coordinators, &env.sealer, Kind::SaveCheckpoint(still));
        if let Ok(Err(error)) = timeout(after, told).await {
            tracing::warn!(task = self.task, %error, "confirm a checkpoint");
        }
        let next = after.saturating_mul(2).min(CONFIRMED_AFTER_MAX);
        self.confirmed = (Instant::now() + next, next);
    }

    /// Stores a set; answers whether it is.
    async fn store(&mut self, look: &Look, since: Duration, last: bool) -> bool {
        let Some(print) = look.print else { return false };
        let (task, now_ms) = (self.task, self.lease.job.env.sealer.now_ms());
        let ago_ms = u64::try_from(look.now.saturating_sub(since).as_millis()).unwrap_or(u64::MAX);
        let (lease, folder, said) = (Arc::clone(&self.lease), Arc::clone(&self.folder), look.mark.is_some());
        let from_ms = now_ms.saturating_sub(ago_ms);
        let set = Set { lease, task, folder, print, from_ms, said, last };
        self.last_ms = now_ms;
        {
            let mut sent = lock(&self.sent);
            if now_ms.saturating_sub(sent.since_ms) > SENT_FOR_MS {
                *sent = SentParts { since_ms: now_ms, ..SentParts::default() };
            }
        }
        match set.store(&self.stored.parts, &self.sent).await {
            Ok(stored) => {
                lock(&self.lease.newest).insert(task, stored.manifest);
                (self.stored, self.failures, self.since_ms) = (stored, 0, from_ms);
                self.confirmed = (Instant::now() + CONFIRMED_AFTER_MIN, CONFIRMED_AFTER_MIN);
                true
            }
            Err(Dropped::Changed) => {
                tracing::debug!(task, "a checkpoint changed while it was read");
                false
            }
            Err(error) => {
                tracing::warn!(task, %error, "a checkpoint is not stored");
                self.failures = self.failures.saturating_add(1);
                false
            }
        }
    }
}
