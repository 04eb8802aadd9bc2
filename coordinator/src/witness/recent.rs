//! An in-memory buffer of the newest entries with their outcomes, which are not stored anywhere
//! else.

use super::decided::DecidedEntry;
use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, PoisonError},
};

/// The limits on the buffer. They cover one second of the busiest log and half an hour of a quiet
/// one, which is enough because clients ask immediately and auditors every second.
const ENTRIES_MAX: usize = 8_192;
const BYTES_MAX: usize = 32 << 20;
/// The size limit without tolerance, where no client needs a signed outcome.
const INTOLERANT_BYTES_MAX: usize = 4 << 20;

/// The newest decided entries. The apply thread writes them, and any thread may read them.
#[derive(Debug, Default)]
pub struct RecentEntries(Mutex<Ring>);

#[derive(Debug, Default)]
struct Ring {
    /// The entries in ascending order, each with its size in bytes.
    entries: VecDeque<(Arc<DecidedEntry>, usize)>,
    bytes: usize,
}

impl RecentEntries {
    /// Adds the newest entry, evicting the oldest entries if necessary.
    pub fn push(&self, entry: DecidedEntry, is_tolerant: bool) {
        let bytes_max = if is_tolerant { BYTES_MAX } else { INTOLERANT_BYTES_MAX };
        let (bytes, mut ring) =
            (entry.bytes(), self.0.lock().unwrap_or_else(PoisonError::into_inner));
        while (ring.entries.len() >= ENTRIES_MAX || ring.bytes + bytes > bytes_max)
            && let Some((_, freed)) = ring.entries.pop_front()
        {
            ring.bytes -= freed;
        }
        ring.bytes += bytes;
        ring.entries.push_back((Arc::new(entry), bytes));
    }

    /// Returns the entry at `index`, if it is still in the buffer.
    pub fn get(&self, index: u64) -> Option<Arc<DecidedEntry>> {
        let ring = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let position = ring.entries.binary_search_by_key(&index, |(entry, _)| entry.index).ok()?;
        Some(Arc::clone(&ring.entries[position].0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_entries_are_evicted_by_count_and_by_size() {
        let (recent, last) = (RecentEntries::default(), ENTRIES_MAX as u64 + 1);
        (1..=last)
            .for_each(|index| recent.push(DecidedEntry::new(index, Vec::new(), Vec::new()), true));
        assert!(recent.get(1).is_none() && recent.get(2).is_some());
        for index in [last + 5, last + 6] {
            recent.push(DecidedEntry::new(index, vec![0; BYTES_MAX / 2], Vec::new()), true);
        }
        assert!(recent.get(last + 5).is_none() && recent.get(last + 6).is_some());
        recent.push(DecidedEntry::new(last + 7, Vec::new(), Vec::new()), false);
        assert!(recent.get(last + 6).is_none() && recent.get(last + 7).is_some());
    }
}
