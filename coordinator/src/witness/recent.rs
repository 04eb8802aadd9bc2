//! The newest entries with their outcomes, which are stored nowhere else.

use super::decided::DecidedEntry;
use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, PoisonError},
};

/// Clients ask at once, and auditors every second. This is a second of the fastest log, and half an hour of a quiet one.
const ENTRIES_MAX: usize = 8_192;
const BYTES_MAX: usize = 32 << 20;

/// Filled by the thread that applies, read by any.
#[derive(Debug, Default)]
pub struct RecentEntries(Mutex<Ring>);

#[derive(Debug, Default)]
struct Ring {
    /// Ascending, each with its bytes.
    entries: VecDeque<(Arc<DecidedEntry>, usize)>,
    bytes: usize,
}

impl RecentEntries {
    /// Keeps an entry that is newer than all others, in the place of the oldest.
    pub fn push(&self, entry: DecidedEntry) {
        let (bytes, mut ring) = (entry.bytes(), self.0.lock().unwrap_or_else(PoisonError::into_inner));
        while (ring.entries.len() >= ENTRIES_MAX || ring.bytes + bytes > BYTES_MAX)
            && let Some((_, freed)) = ring.entries.pop_front()
        {
            ring.bytes -= freed;
        }
        ring.bytes += bytes;
        ring.entries.push_back((Arc::new(entry), bytes));
    }

    /// The entry of an index, as long as it is kept.
    pub fn get(&self, index: u64) -> Option<Arc<DecidedEntry>> {
        let ring = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let place = ring.entries.binary_search_by_key(&index, |(entry, _)| entry.index).ok()?;
        Some(Arc::clone(&ring.entries[place].0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_make_room_by_number_and_by_bytes() {
        let (recent, last) = (RecentEntries::default(), ENTRIES_MAX as u64 + 1);
        (1..=last).for_each(|index| recent.push(DecidedEntry::new(index, Vec::new(), Vec::new())));
        assert!(recent.get(1).is_none() && recent.get(2).is_some());
        for index in [last + 5, last + 6] {
            recent.push(DecidedEntry::new(index, vec![0; BYTES_MAX / 2], Vec::new()));
        }
        assert!(recent.get(last + 5).is_none() && recent.get(last + 6).is_some());
    }
}
