//! The order in which a client tries its coordinators: the one that answered last comes first.
//!
//! That coordinator is also recorded in the user's cache directory, so that the next command does
//! not start with one that is down. The record is only a hint, and failures to read or write it are
//! ignored.

use matrixai_files::{ORDINARY, Survives};
use matrixai_platform::fs::create_private_dir_all;
use std::{
    path::PathBuf,
    sync::{Mutex, MutexGuard, PoisonError},
};

/// The maximum number of address lists for which a coordinator is remembered. The oldest record is
/// evicted first.
const RECORDS_MAX: usize = 32;
const FILE_BYTES_MAX: u64 = 1 << 20;

/// An ordering of a list of coordinator addresses, with the one most likely to answer first.
#[derive(Debug)]
pub(super) struct CoordinatorOrder {
    addresses: Vec<String>,
    positions: Mutex<Vec<usize>>,
    /// Each line holds a list of addresses, a space, and the address of that list that answered
    /// last.
    file: Option<PathBuf>,
}

impl CoordinatorOrder {
    pub(super) fn new(addresses: &[String], file: Option<PathBuf>) -> Self {
        let positions = Mutex::new((0..addresses.len()).collect());
        let order = Self {
            addresses: addresses.to_vec(),
            positions,
            file: file.filter(|_| addresses.len() > 1),
        };
        let key = order.key();
        let remembered = order.records().iter().find_map(|line| {
            let address = line.strip_prefix(&key)?;
            addresses.iter().position(|of| of == address)
        });
        if let Some(position) = remembered {
            order.lock()[..=position].rotate_right(1);
        }
        order
    }

    pub(super) fn positions(&self) -> Vec<usize> {
        self.lock().clone()
    }

    /// Moves a coordinator that answered to the front of the order in which coordinators are tried.
    pub(super) fn answered(&self, position: usize) {
        let mut positions = self.lock();
        if positions.first() != Some(&position) {
            positions.sort_by_key(|of| *of != position);
            self.remember(position);
        }
    }

    /// Moves a coordinator that failed to the back of the order in which coordinators are tried.
    pub(super) fn failed(&self, position: usize) {
        let mut positions = self.lock();
        let first = positions.first().copied();
        positions.sort_by_key(|of| *of == position);
        if let Some(&next) = positions.first().filter(|next| Some(**next) != first) {
            self.remember(next);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Vec<usize>> {
        self.positions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn key(&self) -> String {
        format!("{} ", self.addresses.join(","))
    }

    fn records(&self) -> Vec<String> {
        let bytes =
            self.file.as_ref().and_then(|file| crate::text::bytes_of(file, FILE_BYTES_MAX).ok());
        String::from_utf8_lossy(&bytes.unwrap_or_default()).lines().map(str::to_owned).collect()
    }

    fn remember(&self, position: usize) -> Option<()> {
        let (file, key) = (self.file.as_ref()?, self.key());
        let mut lines = vec![format!("{key}{}", self.addresses.get(position)?)];
        lines.extend(
            self.records().into_iter().filter(|line| !line.starts_with(&key)).take(RECORDS_MAX - 1),
        );
        create_private_dir_all(file.parent()?).ok()?;
        // Another command may read the file at this moment, so it is replaced as a whole.
        let text = lines.join("\n") + "\n";
        matrixai_files::replace(file, text.as_bytes(), ORDINARY, Survives::Kill).ok()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn the_next_command_begins_with_the_coordinator_that_answered_last() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("cache").join("coordinators");
        let order = |addresses: [&str; 3]| {
            CoordinatorOrder::new(&addresses.map(str::to_owned), Some(file.clone()))
        };
        let first = order(["a:1", "b:1", "c:1"]);
        first.answered(0);
        assert!(!file.exists(), "nothing is written while the first coordinator answers");
        first.failed(0);
        assert_eq!(first.positions(), [1, 2, 0]);
        assert_eq!(order(["a:1", "b:1", "c:1"]).positions(), [1, 0, 2]);
        first.answered(2);
        order(["x:1", "y:1", "c:1"]).answered(1);
        assert_eq!(order(["a:1", "b:1", "c:1"]).positions(), [2, 0, 1]);
        assert_eq!(
            order(["b:1", "a:1", "c:1"]).positions(),
            [0, 1, 2],
            "another list has a record of its own"
        );

        fs::write(&file, b"\xff\na:1,b:1,c:1 gone:1\n").unwrap();
        assert_eq!(order(["a:1", "b:1", "c:1"]).positions(), [0, 1, 2]);
    }
}
