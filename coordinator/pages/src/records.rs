//! Task records for the pages, which show the same notice for every kind of unreadable artifact.

use matrixai_proto::{records, v1};

/// Returns at most `max` records that `wanted` accepts, or `None` if the artifact is malformed or
/// exceeds the reader's limits.
pub(crate) fn select_records(
    bytes: &[u8],
    max: usize,
    wanted: impl Fn(&v1::TaskRecord) -> bool,
) -> Option<Vec<v1::TaskRecord>> {
    records::select(bytes, max, wanted).ok()
}
