//! The thread that writes applied entries to the archive. It never blocks the apply thread: entries
//! that do not fit into its queue are later read back, page by page, from the Raft log, which is
//! not compacted until they are sealed.

use super::completion::CompletionSender;
use crate::{
    actors::messages::Export,
    archive::{ArchiveEntry, ArchiveFile, ArchiveHead, archiver::Archiver},
    quorum::NodeView,
    replica::Input,
    telemetry::Metrics,
};
use actix::Recipient;
use matrixai_consensus::Committed;
use matrixai_state::State;
use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
        mpsc::{Receiver, RecvTimeoutError, Sender, SyncSender, channel, sync_channel},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};
use tokio::sync::{oneshot, watch};

/// The limits on the batches and bytes of log entries that are queued for the archive thread.
const QUEUE_BATCHES: usize = 256;
const QUEUE_BYTES_MAX: usize = 32 << 20;
/// The interval at which the archive thread checks for log entries that its full queue dropped.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The delay before a failed write to the log archive is retried.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The number of newest archive files whose hashes are reported at start-up, because they may not
/// have been attested before the last shutdown.
const REPORTED_AT_START: u64 = 16;

/// The sending end of the queues of the thread that archives the log.
#[derive(Debug, Clone)]
pub(super) struct ArchiveSender {
    batches: SyncSender<Vec<Committed>>,
    /// Epoch closings. The thread drains this queue on every iteration, which bounds its length.
    closings: Sender<(u64, u64)>,
    queued_bytes: Arc<AtomicUsize>,
}

/// The receiving end of the queues of the thread that archives the log.
#[derive(Debug)]
pub(super) struct ArchiveReceiver {
    batches: Receiver<Vec<Committed>>,
    closings: Receiver<(u64, u64)>,
    queued_bytes: Arc<AtomicUsize>,
}

pub(super) fn archive_channel() -> (ArchiveSender, ArchiveReceiver) {
    let (sender, receiver) = sync_channel(QUEUE_BATCHES);
    let ((closings, closed), queued_bytes) = (channel(), Arc::new(AtomicUsize::new(0)));
    (
        ArchiveSender { batches: sender, closings, queued_bytes: queued_bytes.clone() },
        ArchiveReceiver { batches: receiver, closings: closed, queued_bytes },
    )
}

impl ArchiveSender {
    /// Reports the log indexes at which epochs closed. This must be called before the view that
    /// contains them is published.
    pub(super) fn closed(&self, closings: impl Iterator<Item = (u64, u64)>) {
        for closing in closings {
            // A failed send is ignored, because an archive thread that has exited has already
            // reported the reason.
            let _ = self.closings.send(closing);
        }
    }

    /// Queues applied entries if there is capacity. Otherwise the thread reads them from the log
    /// later.
    pub(super) fn applied(&self, entries: Vec<Committed>) {
        let bytes = size(&entries);
        if self.queued_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes > QUEUE_BYTES_MAX
            || self.batches.try_send(entries).is_err()
        {
            self.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
        }
    }
}

fn size(entries: &[Committed]) -> usize {
    entries.iter().map(|entry| entry.data.len()).sum()
}

/// The state owned by the thread that archives the log.
#[derive(Debug)]
pub(super) struct ArchiveThread {
    pub(super) archiver: Archiver,
    pub(super) views: watch::Receiver<Arc<State>>,
    pub(super) status: watch::Receiver<NodeView>,
    /// Publishes the head of the archive to the task that fetches missing archive files.
    pub(super) head: watch::Sender<ArchiveHead>,
    pub(super) replica: Recipient<Export>,
    pub(super) done: CompletionSender,
    pub(super) metrics: Arc<Metrics>,
}

impl ArchiveThread {
    /// Spawns the archive thread, which exits when the apply thread does.
    ///
    /// # Errors
    /// Fails if the operating system cannot spawn a thread.
    pub(super) fn start(self, receiver: ArchiveReceiver) -> io::Result<JoinHandle<()>> {
        thread::Builder::new().name("archive".to_owned()).spawn(move || self.run(&receiver))
    }

    fn run(mut self, receiver: &ArchiveReceiver) {
        self.report_existing();
        let mut not_before = Instant::now();
        loop {
            let batch = match receiver.batches.recv_timeout(POLL_INTERVAL) {
                Ok(batch) => batch,
                Err(RecvTimeoutError::Timeout) => Vec::new(),
                Err(RecvTimeoutError::Disconnected) => return,
            };
            receiver.queued_bytes.fetch_sub(size(&batch), Ordering::Relaxed);
            // The view is read first, which guarantees that the closings of all its epochs are
            // already queued.
            let view = self.views.borrow().clone();
            receiver
                .closings
                .try_iter()
                .for_each(|(epoch, index)| self.archiver.record_closing(epoch, index));
            if Instant::now() < not_before {
                continue;
            }
            if let Err(reason) = self.archive_batch(&view, batch) {
                tracing::warn!(
                    reason,
                    "cannot archive the log; log compaction is paused until archiving succeeds"
                );
                not_before = Instant::now() + RETRY_DELAY;
            }
        }
    }

    /// Archives a batch, after first catching up on any entries missed before it.
    fn archive_batch(&mut self, view: &State, batch: Vec<Committed>) -> Result<(), String> {
        let gap =
            batch.first().is_none_or(|first| first.index > self.archiver.archive().next_index());
        while gap && let Some(from) = self.archiver.next_needed(view) {
            let log_first = self.status.borrow().log_first;
            if self.archiver.skip(view, log_first) {
                self.head.send_replace(self.archiver.archive().head());
                continue;
            }
            let page = self.read_log_page(from, view.index())?;
            if page.first().is_none_or(|first| first.index > from) {
                // No epoch boundary has been attested yet at which this member's own archive could
                // start.
                return Ok(());
            }
            self.append(view, page)?;
            if self.archiver.archive().next_index() == from {
                return Ok(());
            }
        }
        self.append(view, batch)
    }

    fn append(&mut self, view: &State, entries: Vec<Committed>) -> Result<(), String> {
        let entries = entries.into_iter().map(|entry| ArchiveEntry {
            index: entry.index,
            term: entry.term,
            data: entry.data,
        });
        let taken = self.archiver.append(view, entries);
        // A success counts as a disk write only if a file was sealed, because unsealed data may
        // still be buffered in memory.
        if taken.as_ref().map_or(true, |sealed| !sealed.is_empty()) {
            self.metrics.full_disks.record("segments", taken.as_ref());
        }
        let sealed = taken.map_err(|error| error.to_string())?;
        sealed.iter().for_each(|segment| self.report_sealed(segment));
        Ok(())
    }

    fn read_log_page(&self, from_index: u64, to_index: u64) -> Result<Vec<Committed>, String> {
        let (answer, page) = oneshot::channel();
        self.replica
            .try_send(Export { from_index, to_index, answer })
            .map_err(|error| error.to_string())?;
        let page = page.blocking_recv().map_err(|_| "the replica has stopped".to_owned())?;
        page.map(|page| page.entries).map_err(|status| status.message().to_owned())
    }

    fn report_sealed(&self, segment: &ArchiveFile) {
        let ArchiveHead { epoch, index, hash } = segment.sealed.head;
        self.head.send_replace(self.archiver.archive().head());
        self.done.send(Input::Sealed { epoch, through: index, hash });
    }

    fn report_existing(&self) {
        let files = self.archiver.archive().sealed_files();
        let newest = self.archiver.archive().head().epoch;
        let known = (newest.saturating_sub(REPORTED_AT_START) + 1..=newest)
            .filter_map(|epoch| files.get(epoch));
        known.for_each(|segment| self.report_sealed(&segment));
    }
}
