//! Reads the log of a node that is not running, for offline tools.

use crate::{error::Error, node::delivery::to_committed, output::Committed, storage::LogStore};
use raft::GetEntriesContext;

/// The number of bytes of entries that are read at once.
const PAGE_BYTES: u64 = 4 << 20;

/// Visits the stored entries after the index `after` in order. The last ones may not be committed, and
/// their `members` are not set. Returns `false`, and visits nothing, if some have been compacted.
///
/// # Errors
/// Fails if the log cannot be read.
pub fn visit_entries(
    store: &impl LogStore,
    after: u64,
    mut visit: impl FnMut(Committed),
) -> Result<bool, Error> {
    let (mut from, end) = (after + 1, store.last_index()? + 1);
    if from < store.first_index()? {
        return Ok(false);
    }
    while from < end {
        let page = store.entries(from, end, PAGE_BYTES, GetEntriesContext::empty(false))?;
        from += (page.len() as u64).max(1);
        page.into_iter().for_each(|entry| visit(to_committed(entry, None)));
    }
    Ok(true)
}
