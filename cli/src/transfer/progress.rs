//! Counts the bytes of an upload for its progress bar. The bar's rate is only right if it counts
//! bytes as they leave, and each of them once.

use indicatif::ProgressBar;
use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

/// The progress of one artifact, across all attempts to send it.
#[derive(Debug, Clone)]
pub(super) struct Progress {
    bar: ProgressBar,
    reached: Arc<AtomicU64>,
}

impl Progress {
    pub(super) fn new(bar: &ProgressBar) -> Self {
        Self { bar: bar.clone(), reached: Arc::default() }
    }

    /// Records that the cluster already has the bytes up to this offset. They are removed from the
    /// bar's total, since counting them would inflate its rate.
    pub(super) fn skipped_to(&self, offset: u64) {
        self.bar.dec_length(self.advance(offset));
    }

    /// The bytes up to this offset have been handed to the connection.
    pub(super) fn sent_to(&self, offset: u64) {
        self.bar.inc(self.advance(offset));
    }

    /// The furthest offset that any attempt has reached.
    pub(super) fn reached(&self) -> u64 {
        self.reached.load(Ordering::Relaxed)
    }

    fn advance(&self, offset: u64) -> u64 {
        offset.saturating_sub(self.reached.fetch_max(offset, Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_bytes_that_are_sent_for_the_first_time_move_the_bar() {
        let bar = ProgressBar::hidden();
        bar.set_length(100);
        let progress = Progress::new(&bar);
        progress.skipped_to(40);
        progress.sent_to(70);
        assert_eq!((bar.position(), bar.length()), (30, Some(60)));
        // The second attempt resumes at an earlier offset.
        progress.skipped_to(50);
        progress.sent_to(60);
        progress.sent_to(100);
        assert_eq!((bar.position(), bar.length()), (60, Some(60)));
    }
}
