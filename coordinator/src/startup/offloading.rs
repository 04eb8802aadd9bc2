//! Starts the threads that move artifacts and sealed history to the operator's bucket.

use crate::{
    bucket::OperatorBucket,
    bucket_files::BucketFiles,
    files::{Files, OsFiles},
    shared::Shared,
};
use std::{
    sync::{
        Arc,
        mpsc::{self, RecvTimeoutError, TryRecvError},
    },
    thread,
    time::{Duration, Instant},
};

/// The pause after a round without work, or after a failure.
const PAUSE: Duration = Duration::from_secs(1);
/// The longest interval between two searches for sealed files, each of which also checks the bucket.
const SEARCH_INTERVAL: Duration = Duration::from_secs(60);

/// Starts the threads if a bucket is configured, and returns the file system for records and the archive.
pub(super) fn start(shared: &Shared, era: &[u8]) -> Result<Arc<dyn Files>, String> {
    // The alert's series exist without a bucket too.
    for work in ["artifacts", "history"] {
        shared.metrics().bucket_failing.with_label_values(&[work]).set(0);
    }
    let Some(bucket) = shared.artifacts().bucket() else { return Ok(Arc::new(OsFiles)) };
    let files = Arc::new(BucketFiles::new(&shared.config().data, era, Arc::clone(&bucket)));
    let artifacts = shared.artifacts().clone();
    spawn(shared, "artifacts", move |_| artifacts.offload().map_err(|error| error.to_string()))?;
    let age = Duration::from_secs(shared.config().bucket.history_after_s);
    let mut history = SealedHistory { files: Arc::clone(&files), bucket, age, searched: None };
    let artifacts = shared.artifacts().clone();
    // An earlier release could not read the files any more.
    spawn(shared, "history", move |proceed| match artifacts.is_migrating() {
        true => Ok(false),
        false => history.step(proceed).map(|()| false),
    })?;
    Ok(files)
}

struct SealedHistory {
    files: Arc<BucketFiles>,
    bucket: Arc<OperatorBucket>,
    age: Duration,
    searched: Option<Instant>,
}

impl SealedHistory {
    fn step(&mut self, proceed: &dyn Fn() -> bool) -> Result<(), String> {
        if self.searched.is_some_and(|at| at.elapsed() < SEARCH_INTERVAL.min(self.age)) {
            return Ok(());
        }
        self.bucket.check().map_err(|error| error.to_string())?;
        self.files.offload(self.age, proceed).map_err(|error| error.to_string())?;
        self.searched = Some(Instant::now());
        Ok(())
    }
}

/// Repeats `step` on a thread until the coordinator stops. A step returns whether it has found work. The
/// thread is not joined, because a large upload would delay the shutdown, and is safe to abandon.
fn spawn(
    shared: &Shared,
    work: &'static str,
    mut step: impl FnMut(&dyn Fn() -> bool) -> Result<bool, String> + Send + 'static,
) -> Result<(), String> {
    let (running, stopped) = mpsc::channel::<()>();
    let failing = shared.metrics().bucket_failing.with_label_values(&[work]);
    let shared = shared.clone();
    tokio::spawn(async move {
        shared.stopping().await;
        drop(running);
    });
    let run = move || {
        let mut pause = Duration::ZERO;
        while stopped.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
            let result = step(&|| stopped.try_recv() == Err(TryRecvError::Empty));
            match (&result, failing.get()) {
                (Err(error), 0) => {
                    tracing::error!(work, error, "cannot use the bucket; trying again")
                }
                (Ok(_), 1) => tracing::info!(work, "the bucket works again"),
                _ => {}
            }
            failing.set(result.is_err().into());
            pause = if result == Ok(true) { Duration::ZERO } else { PAUSE };
        }
    };
    let thread = thread::Builder::new().name("bucket".to_owned()).spawn(run);
    thread.map(drop).map_err(|error| format!("cannot start a thread for the bucket: {error}"))
}
