//! Notices that the files of a loaded model no longer have its hash.
//!
//! Hashing a model takes seconds or minutes, so the watch polls only the files' metadata. It hashes them
//! once after each change, because a file that was touched or restored still holds the same model.

use matrixai_platform::fs::FileStatus;
use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc::{self, RecvTimeoutError},
    },
    thread,
    time::Duration,
};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The number of a directory's entries that are examined.
const ENTRIES_MAX: usize = 4_096;
/// The extensions of the files in a directory that can belong to a model. A growing log does not.
const EXTENSIONS: [&str; 4] = ["safetensors", "json", "jinja", "txt"];

/// The metadata of a model's files at one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FileStamp {
    paths: Vec<PathBuf>,
    files: BTreeMap<PathBuf, FileStatus>,
}

/// A thread that watches a model's files until this value is dropped.
#[derive(Debug)]
pub(crate) struct FileWatch {
    has_changed: Arc<AtomicBool>,
    _stop: mpsc::Sender<()>,
}

/// Decides when the files must be hashed again.
struct ChangeDetector {
    hashed: FileStamp,
    latest: FileStamp,
}

impl FileStamp {
    /// Reads the metadata of these files, and of the files in these directories. Links are followed.
    pub(crate) fn of(paths: Vec<PathBuf>) -> Self {
        let mut files = BTreeMap::new();
        for file in paths.iter().flat_map(|path| files_at(path)) {
            if let Ok(status) = FileStatus::of_path(&file) {
                files.insert(file, status);
            }
        }
        Self { paths, files }
    }

    /// Returns the present stamp of the same paths.
    pub(crate) fn current(&self) -> Self {
        Self::of(self.paths.clone())
    }
}

impl FileWatch {
    /// Starts to watch the files, given their stamp from before they were loaded. `is_same_model` hashes
    /// them. If no thread can be started, changes are found only when the model is loaded again.
    pub(crate) fn start(
        loaded: FileStamp,
        is_same_model: impl Fn() -> bool + Send + 'static,
    ) -> Self {
        let (stop, stopped) = mpsc::channel::<()>();
        let has_changed = Arc::new(AtomicBool::new(false));
        let result = Arc::clone(&has_changed);
        let mut detector = ChangeDetector { hashed: loaded.clone(), latest: loaded };
        let watch = move || {
            while stopped.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                if detector.poll() {
                    result.store(!is_same_model(), Ordering::Relaxed);
                }
            }
        };
        thread::Builder::new().name("model-files".to_owned()).spawn(watch).ok();
        Self { has_changed, _stop: stop }
    }

    pub(crate) fn has_changed(&self) -> bool {
        self.has_changed.load(Ordering::Relaxed)
    }
}

impl ChangeDetector {
    /// Returns whether the files have changed since they were hashed, but not since the previous poll.
    /// Files that are still being written are therefore left alone.
    fn poll(&mut self) -> bool {
        let current = self.latest.current();
        let is_due = current == self.latest && current != self.hashed;
        if is_due {
            self.hashed = current.clone();
        }
        self.latest = current;
        is_due
    }
}

/// Returns the model's files in a directory, or the path itself if it is not a directory.
fn files_at(path: &Path) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(path) else { return vec![path.to_owned()] };
    let is_model_file = |file: &PathBuf| {
        file.extension().and_then(|of| of.to_str()).is_some_and(|of| EXTENSIONS.contains(&of))
    };
    entries.take(ENTRIES_MAX).flatten().map(|entry| entry.path()).filter(is_model_file).collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn files_are_hashed_once_after_each_change_has_ended() {
        let home = tempfile::tempdir().unwrap();
        let [first, second, link] = ["v1", "v2", "current"].map(|name| home.path().join(name));
        for directory in [&first, &second] {
            fs::create_dir(directory).unwrap();
            fs::write(directory.join("model.safetensors"), "1").unwrap();
        }
        std::os::unix::fs::symlink(&first, &link).unwrap();
        let stamp = FileStamp::of(vec![link.clone()]);
        let mut detector = ChangeDetector { hashed: stamp.clone(), latest: stamp };
        let mut poll_three_times = || [(); 3].map(|()| detector.poll());

        fs::write(first.join("training.log"), "step 1").unwrap();
        assert_eq!(poll_three_times(), [false; 3]);
        fs::write(first.join("model.safetensors"), "22").unwrap();
        assert_eq!(poll_three_times(), [false, true, false]);
        fs::remove_file(&link).unwrap();
        std::os::unix::fs::symlink(&second, &link).unwrap();
        assert_eq!(poll_three_times(), [false, true, false]);
        fs::remove_dir_all(&second).unwrap();
        assert_eq!(poll_three_times(), [false, true, false]);
    }
}
