//! Decides when to create a view of the state. A view shares pages with the state, which must copy
//! each page that it modifies while the view exists, so a view per batch would cost a busy
//! coordinator more than applying the batch.
//!
//! A view is therefore created after a batch with effects or events, whenever one is awaited (by a
//! confirmed read or a due snapshot), and periodically for stale reads. No read is answered from a
//! view that is older than it requires.

use matrixai_state::State;
use std::{collections::VecDeque, sync::Arc};

/// The maximum age of the newest view while entries are being applied, in milliseconds. The first
/// batch after a pause always gets a view, so infrequent changes are visible at once.
const VIEW_INTERVAL_MS: u64 = 200;

/// Tracks the batches sent to the applier and the views requested from it.
#[derive(Debug)]
pub(super) struct ViewTracker {
    /// The newest read-only copy (view) of the state, which may lag behind the last applied log
    /// entry.
    pub(super) newest: Arc<State>,
    /// The index of the newest applied entry.
    pub(super) applied: u64,
    /// The newest entry sent to the applier, the newest entry for which a view was requested, and
    /// the time of that request.
    pub(super) sent_through: u64,
    pub(super) requested_through: u64,
    requested_at: Option<u64>,
    /// The sizes of the batches of log entries that are queued to be applied to the state, in
    /// order.
    batches: VecDeque<usize>,
    bytes: usize,
}

impl ViewTracker {
    pub(super) fn new(view: Arc<State>) -> Self {
        let index = view.index();
        Self {
            newest: view,
            applied: index,
            sent_through: index,
            requested_through: index,
            requested_at: None,
            batches: VecDeque::new(),
            bytes: 0,
        }
    }

    /// Returns the total size of the entries queued at the applier.
    pub(super) fn applying_bytes(&self) -> usize {
        self.bytes
    }

    /// Records a batch of `bytes` bytes, ending at entry `through`, that is sent to the applier.
    pub(super) fn record_batch(&mut self, through: u64, bytes: usize) {
        self.sent_through = through;
        self.batches.push_back(bytes);
        self.bytes += bytes;
    }

    /// Records a request for a view that includes every entry sent so far.
    pub(super) fn record_request(&mut self, now: u64) {
        (self.requested_through, self.requested_at) = (self.sent_through, Some(now));
    }

    /// Records that the applier has finished its oldest batch, up to entry `index`, and returns the
    /// batch's size.
    pub(super) fn applied(&mut self, index: u64) -> usize {
        let bytes = self.batches.pop_front().unwrap_or_default();
        self.bytes -= bytes;
        self.applied = index;
        bytes
    }

    /// Whether a periodic view is due, even if nothing is waiting for one.
    pub(super) fn is_old(&self, now: u64) -> bool {
        self.requested_at.is_none_or(|at| now.saturating_sub(at) >= VIEW_INTERVAL_MS)
    }
}
