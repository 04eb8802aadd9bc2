//! An in-memory cache of a log's newest entries. Entries are read for delivery and replication
//! right after they are written, and unwritten entries exist only here.

use std::collections::VecDeque;

use raft::eraftpb::Entry;

use super::{Write, entry_bytes};

/// The cache's size limit in bytes. Unwritten entries are kept even above it.
pub(crate) const RECENT_BYTES_MAX: usize = 16 << 20;

/// A cache of the newest log entries, contiguous up to the log's end.
#[derive(Debug, Default)]
pub(crate) struct EntryCache {
    entries: VecDeque<Entry>,
    bytes: usize,
    /// The writes that are not yet durable, each with its number and the first index at which the
    /// disk may differ.
    unwritten: VecDeque<(u64, u64)>,
}

impl EntryCache {
    /// Adds the entries of a staged log write to the cache, dropping the entries that they replace.
    pub(crate) fn stage(&mut self, write: &Write) {
        if write.batch.restart.is_some() {
            self.entries.clear();
            self.bytes = 0;
        }
        let Some(first) = write.batch.entries.first() else { return };
        self.unwritten.push_back((write.number, first.index));
        self.push(&write.batch.entries);
    }

    /// Adds entries, dropping those that they replace and evicting the oldest above the limit.
    pub(crate) fn push(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        while self.entries.back().is_some_and(|entry| entry.index >= first.index) {
            self.drop_last();
        }
        for entry in entries {
            self.bytes += entry_bytes(entry);
            self.entries.push_back(entry.clone());
        }
        self.trim();
    }

    /// Records that the write with this number and all earlier writes are durable.
    pub(crate) fn mark_durable(&mut self, number: u64) {
        while self.unwritten.front().is_some_and(|&(staged, _)| staged <= number) {
            self.unwritten.pop_front();
        }
        self.trim();
    }

    fn drop_last(&mut self) {
        self.bytes -= self.entries.pop_back().map_or(0, |entry| entry_bytes(&entry));
    }

    fn trim(&mut self) {
        let pinned = self.unwritten.iter().map(|&(_, first)| first).min().unwrap_or(u64::MAX);
        while self.bytes > RECENT_BYTES_MAX
            && self.entries.front().is_some_and(|entry| entry.index < pinned)
        {
            self.bytes -= self.entries.pop_front().map_or(0, |entry| entry_bytes(&entry));
        }
    }

    /// Returns the index of the oldest log entry in the cache.
    pub(crate) fn first(&self) -> Option<u64> {
        self.entries.front().map(|entry| entry.index)
    }

    /// Returns the entries in `low..high`, or `None` if the first is no longer cached.
    pub(crate) fn get(&self, low: u64, high: u64, max_size: Option<u64>) -> Option<Vec<Entry>> {
        let first = self.first()?;
        let start = usize::try_from(low.checked_sub(first)?).ok()?;
        let end = usize::try_from(high.checked_sub(first)?).ok()?.min(self.entries.len());
        let mut left = max_size.unwrap_or(u64::MAX);
        let mut entries = Vec::new();
        for entry in self.entries.range(start.min(end)..end) {
            let size = u64::from(protobuf::Message::compute_size(entry));
            if size > left && !entries.is_empty() {
                break;
            }
            left = left.saturating_sub(size);
            entries.push(entry.clone());
        }
        Some(entries)
    }
}
