//! Decides when the files in a checkpoint directory form a complete checkpoint: when nothing has
//! changed for a while, or when the program marks them.
//!
//! The logic is pure, and works on successive scans of the directory without clocks or disk access.

use matrixai_protocol::Hash;
use std::time::Duration;

/// How long the files must be unchanged to count as a complete checkpoint.
pub(super) const QUIET: Duration = Duration::from_secs(5);

/// The result of one scan of a checkpoint directory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Scan {
    /// The fingerprint of the files in the checkpoint directory, or `None` if there are none.
    pub(super) fingerprint: Option<Hash>,
    /// The latest modification times of any entry, and of any file, since the Unix epoch by the
    /// machine's clock.
    pub(super) changed: Duration,
    pub(super) written: Duration,
    /// The inode and modification time of the program's completion marker, if it exists.
    pub(super) marker: Option<(u64, Duration)>,
    /// The time at which the checkpoint directory was scanned.
    pub(super) now: Duration,
}

/// How a program exited.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ProgramExit {
    /// The program exited normally, so its writes are complete.
    Normal,
    /// The program was killed or failed, possibly in the middle of a write.
    Killed,
}

/// The state of a checkpoint directory as known from earlier scans.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Completeness {
    /// The fingerprint of the last stored checkpoint, or of the initial files.
    stored: Option<Hash>,
    /// The completion marker that belonged to the last stored checkpoint.
    marker: Option<(u64, Duration)>,
    /// The last fingerprint seen, and the time when it was first seen.
    seen: Option<(Hash, Duration)>,
}

impl Completeness {
    /// Creates the state from a scan of the checkpoint directory that was taken before the program
    /// starts.
    pub(super) const fn new(found: &Scan) -> Self {
        Self { stored: found.fingerprint, marker: found.marker, seen: None }
    }

    /// If the scanned files are a complete checkpoint that is not stored yet, returns the time
    /// since which they have existed.
    pub(super) fn complete_since(
        &mut self,
        scan: &Scan,
        ended: Option<ProgramExit>,
    ) -> Option<Duration> {
        let fingerprint =
            scan.fingerprint.filter(|fingerprint| Some(*fingerprint) != self.stored)?;
        // A program may set modification times in the future or far in the past.
        let seen =
            self.seen.filter(|(seen, _)| *seen == fingerprint).map_or(scan.now, |(_, since)| since);
        self.seen = Some((fingerprint, seen));
        let since = if scan.changed <= scan.now { scan.changed } else { seen };
        let is_complete = match scan.marker {
            // Once a program writes the completion marker, only the marker decides whether a
            // checkpoint is complete.
            Some(marker) => Some(marker) != self.marker && scan.written <= marker.1,
            None => ended == Some(ProgramExit::Normal) || scan.now.saturating_sub(since) >= QUIET,
        };
        is_complete.then_some(since)
    }

    /// Whether the directory is unchanged since the last checkpoint was stored or initially found.
    pub(super) fn is_unchanged(&self, scan: &Scan) -> bool {
        scan.fingerprint.is_some() && scan.fingerprint == self.stored
    }

    /// Records that the scanned checkpoint files have been stored.
    pub(super) const fn mark_stored(&mut self, scan: &Scan) {
        (self.stored, self.marker) = (scan.fingerprint, scan.marker);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn s(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    /// Returns a scan of the files identified by `files`, with these modification and scan times.
    const fn scan(files: u8, changed: u64, now: u64) -> Scan {
        Scan {
            fingerprint: Some([files; 32]),
            changed: s(changed),
            written: s(changed),
            marker: None,
            now: s(now),
        }
    }

    #[test]
    fn a_checkpoint_is_complete_after_a_quiet_period() {
        let mut completeness = Completeness::new(&Scan::default());
        assert_eq!(
            completeness.complete_since(&Scan { fingerprint: None, ..scan(0, 10, 100) }, None),
            None,
            "there are no files"
        );
        assert_eq!(completeness.complete_since(&scan(1, 100, 104), None), None);
        assert_eq!(
            completeness.complete_since(&scan(2, 104, 108), None),
            None,
            "the files keep changing"
        );
        assert_eq!(completeness.complete_since(&scan(2, 104, 109), None), Some(s(104)));
        completeness.mark_stored(&scan(2, 104, 109));
        assert_eq!(completeness.complete_since(&scan(2, 104, 500), None), None, "it is stored");
        // A modification time in the future does not delay the checkpoint.
        assert_eq!(completeness.complete_since(&scan(3, 9_000, 600), None), None);
        assert_eq!(completeness.complete_since(&scan(3, 9_000, 605), None), Some(s(600)));
    }

    #[test]
    fn final_writes_count_only_after_a_normal_exit() {
        let mut completeness = Completeness::new(&scan(1, 10, 20));
        assert_eq!(
            completeness.complete_since(&scan(1, 10, 100), Some(ProgramExit::Normal)),
            None,
            "it has written nothing"
        );
        assert_eq!(
            completeness.complete_since(&scan(2, 100, 101), Some(ProgramExit::Killed)),
            None
        );
        assert_eq!(
            completeness.complete_since(&scan(2, 90, 101), Some(ProgramExit::Killed)),
            Some(s(90))
        );
        assert_eq!(
            completeness.complete_since(&scan(2, 100, 101), Some(ProgramExit::Normal)),
            Some(s(100))
        );
    }

    #[test]
    fn a_program_can_mark_a_checkpoint_complete() {
        let marked = |scan: Scan, at: u64| Scan { marker: Some((7, s(at))), ..scan };
        let mut completeness = Completeness::new(&Scan::default());
        assert_eq!(
            completeness.complete_since(&marked(scan(1, 50, 60), 40), None),
            None,
            "it goes on writing"
        );
        assert_eq!(
            completeness.complete_since(&marked(scan(1, 50, 60), 40), Some(ProgramExit::Normal)),
            None
        );
        let marked_scan = marked(scan(2, 70, 71), 70);
        assert_eq!(
            completeness.complete_since(&marked_scan, None),
            Some(s(70)),
            "a marked checkpoint needs no quiet period"
        );
        completeness.mark_stored(&marked_scan);
        assert_eq!(
            completeness.complete_since(&marked(scan(3, 80, 200), 70), None),
            None,
            "the files are quiet but not marked"
        );
        assert_eq!(completeness.complete_since(&marked(scan(3, 80, 200), 90), None), Some(s(80)));
    }
}
