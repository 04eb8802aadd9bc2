//! Counts the bytes of transfers for an observer. A rate is only right if bytes are counted as they
//! leave, and each of them once.

use crate::{Client, Silent, TransferDirection, TransferObserver};
use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

/// A shared handle through which the files of one transfer report their progress. The default
/// handle reports to nobody.
#[derive(Debug, Clone)]
pub(crate) struct TransferProgress(Arc<dyn TransferObserver>);

impl TransferProgress {
    /// Announces a transfer to the client's observer. The transfer ends when all handles are
    /// dropped.
    pub(crate) fn start(client: &Client, direction: TransferDirection, bytes: u64) -> Self {
        Self(client.observer().transfer(direction, bytes).into())
    }

    pub(crate) fn transferred(&self, bytes: u64) {
        self.0.transferred(bytes);
    }

    pub(crate) fn skipped(&self, bytes: u64) {
        self.0.skipped(bytes);
    }
}

impl Default for TransferProgress {
    fn default() -> Self {
        Self(Arc::new(Silent))
    }
}

/// The progress of one file's upload, across all attempts to send it.
#[derive(Debug, Clone)]
pub(super) struct Progress {
    transfer: TransferProgress,
    reached: Arc<AtomicU64>,
}

impl Progress {
    pub(super) fn new(transfer: &TransferProgress) -> Self {
        Self { transfer: transfer.clone(), reached: Arc::default() }
    }

    /// Records that the cluster already has the bytes up to this offset.
    pub(super) fn skipped_to(&self, offset: u64) {
        self.transfer.skipped(self.advance(offset));
    }

    /// The bytes up to this offset have been handed to the connection.
    pub(super) fn sent_to(&self, offset: u64) {
        self.transfer.transferred(self.advance(offset));
    }

    /// Returns the furthest byte offset that any attempt of the transfer has reached.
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

    /// The numbers of transferred and of skipped bytes.
    #[derive(Debug, Default)]
    struct Counts([AtomicU64; 2]);

    impl TransferObserver for Counts {
        fn transferred(&self, bytes: u64) {
            self.0[0].fetch_add(bytes, Ordering::Relaxed);
        }

        fn skipped(&self, bytes: u64) {
            self.0[1].fetch_add(bytes, Ordering::Relaxed);
        }
    }

    #[test]
    fn only_bytes_that_are_sent_for_the_first_time_move_the_bar() {
        let counts = Arc::new(Counts::default());
        let progress = Progress::new(&TransferProgress(counts.clone()));
        let counted = || counts.0.each_ref().map(|count| count.load(Ordering::Relaxed));
        progress.skipped_to(40);
        progress.sent_to(70);
        assert_eq!(counted(), [30, 40]);
        // The second attempt of the transfer resumes at an earlier offset.
        progress.skipped_to(50);
        progress.sent_to(60);
        progress.sent_to(100);
        assert_eq!(counted(), [60, 40]);
    }
}
