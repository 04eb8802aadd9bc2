//! Task records for the pages, which show the same notice for every kind of unreadable artifact.

use matrixai_proto::{records, v1};

/// At most `most` records that `wanted` accepts; none if the artifact is malformed or exceeds the reader's limits.
pub(crate) fn picked(
    bytes: &[u8],
    most: usize,
    wanted: impl Fn(&v1::TaskRecord) -> bool,
) -> Option<Vec<v1::TaskRecord>> {
    records::select(bytes, most, wanted).ok()
}
