//! The log of a supervised worker, which keeps its newest lines in two files of limited size.

use std::{
    fs::File,
    io::{self, Seek as _, SeekFrom, Write},
    path::{Path, PathBuf},
};

/// A log whose writes never fail, because a worker would block on a pipe that nobody reads.
#[derive(Debug)]
pub(super) struct BoundedLog {
    file: File,
    previous: PathBuf,
    bytes_max: u64,
}

/// Returns the path of the file that holds the lines before those of `log`.
pub(super) fn previous(log: &Path) -> PathBuf {
    log.with_extension("previous.log")
}

impl BoundedLog {
    /// Opens the log to continue it. A file exceeds `bytes_max` only if a single write does.
    pub(super) fn open(path: &Path, bytes_max: u64) -> io::Result<Self> {
        // Windows cannot truncate a file that was opened for appending.
        let file =
            File::options().read(true).write(true).create(true).truncate(false).open(path)?;
        Ok(Self { file, previous: previous(path), bytes_max })
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.file.seek(SeekFrom::End(0))? + bytes.len() as u64 > self.bytes_max {
            // The lines are copied, because Windows cannot rename a file that a viewer has open. If
            // the disk is full, they are lost and the truncation makes room.
            self.file.rewind()?;
            File::create(&self.previous).and_then(|mut to| io::copy(&mut self.file, &mut to)).ok();
            self.file.set_len(0)?;
            self.file.rewind()?;
        }
        self.file.write_all(bytes)
    }
}

impl Write for BoundedLog {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.append(bytes).ok();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn the_newest_lines_are_kept_across_restarts_and_older_ones_are_dropped() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("worker.log");
        for lines in [0..3, 3..8] {
            let mut log = BoundedLog::open(&path, 6).unwrap();
            lines.for_each(|line| log.write_all(format!("{line}\n").as_bytes()).unwrap());
        }
        let kept = [previous(&path), path].map(|file| fs::read_to_string(file).unwrap());
        assert_eq!(kept, ["3\n4\n5\n", "6\n7\n"]);
    }

    #[test]
    fn the_log_stays_bounded_if_its_older_lines_cannot_be_saved() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("worker.log");
        fs::create_dir(previous(&path)).unwrap();
        let mut log = BoundedLog::open(&path, 4).unwrap();
        [b"old\n", b"new\n"].into_iter().for_each(|line| log.write_all(line).unwrap());
        assert_eq!(fs::read_to_string(path).unwrap(), "new\n");
    }
}
