//! The index of packed archive files. It has one entry for each span, which is a run of consecutive
//! epochs whose records follow each other in one pack, so ten years of epochs take a few MB.
//!
//! The spans of a full pack are also stored beside it, which saves a scan at start-up:
//!
//! ```text
//! magic 8 · pack length u64 · (first epoch · last epoch · start offset · end offset, u64 each)… · SHA-256
//! ```

use matrixai_protocol::sha256;
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::{Range, RangeInclusive},
};

/// The maximum number of epochs in a span. Finding one epoch costs a read for each of them.
const SPAN_EPOCHS_MAX: u64 = 1_024;
const MAGIC: &[u8; 8] = b"MXspan\0\x01";

/// Consecutive epochs, and the byte range of a pack that contains their records. The range may also
/// contain records that have been superseded or removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Span {
    pub(super) first: u64,
    pub(super) last: u64,
    pub(super) pack: u32,
    pub(super) start: u64,
    pub(super) end: u64,
}

/// Spans that do not overlap, by their first epoch.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Spans(BTreeMap<u64, Span>);

impl Spans {
    /// Adds the record of one epoch, which supersedes any earlier record of that epoch.
    pub(super) fn push(&mut self, epoch: u64, pack: u32, bytes: Range<u64>) {
        self.remove(epoch..=epoch);
        if let Some((_, before)) = self.0.range_mut(..epoch).next_back()
            && (before.last + 1, before.pack, before.end) == (epoch, pack, bytes.start)
            && epoch - before.first < SPAN_EPOCHS_MAX
        {
            (before.last, before.end) = (epoch, bytes.end);
        } else {
            let (start, end) = (bytes.start, bytes.end);
            self.0.insert(epoch, Span { first: epoch, last: epoch, pack, start, end });
        }
    }

    /// Adds spans, which supersede any earlier records of their epochs.
    pub(super) fn extend(&mut self, newer: Self) {
        for span in newer.0.into_values() {
            self.remove(span.first..=span.last);
            self.0.insert(span.first, span);
        }
    }

    /// Removes a range of epochs, and returns the packs that held them.
    pub(super) fn remove(&mut self, epochs: RangeInclusive<u64>) -> BTreeSet<u32> {
        let ((first, last), mut packs) = (epochs.into_inner(), BTreeSet::new());
        while let Some(span) = self.at_most(last).filter(|span| span.last >= first) {
            self.0.remove(&span.first);
            if span.first < first {
                self.0.insert(span.first, Span { last: first - 1, ..span });
            }
            if span.last > last {
                self.0.insert(last + 1, Span { first: last + 1, ..span });
            }
            packs.insert(span.pack);
        }
        packs
    }

    /// Returns the last span that starts at or before an epoch.
    pub(super) fn at_most(&self, epoch: u64) -> Option<Span> {
        self.0.range(..=epoch).next_back().map(|(_, span)| *span)
    }

    /// Returns the span that contains an epoch.
    pub(super) fn containing(&self, epoch: u64) -> Option<Span> {
        self.at_most(epoch).filter(|span| span.last >= epoch)
    }

    /// Returns the first packed epoch at or after `epoch`.
    pub(super) fn next_epoch(&self, epoch: u64) -> Option<u64> {
        let later = || self.0.range(epoch..).next().map(|(first, _)| *first);
        self.containing(epoch).map(|_| epoch).or_else(later)
    }

    /// Returns whether any span lies in a pack.
    pub(super) fn uses(&self, pack: u32) -> bool {
        self.0.values().any(|span| span.pack == pack)
    }

    /// Encodes the spans of one pack of `length` bytes.
    pub(super) fn encode(&self, length: u64) -> Vec<u8> {
        let spans = self.0.values().flat_map(|span| [span.first, span.last, span.start, span.end]);
        let numbers = [length].into_iter().chain(spans).flat_map(u64::to_le_bytes);
        let mut bytes: Vec<u8> = MAGIC.iter().copied().chain(numbers).collect();
        bytes.extend(sha256(&[&bytes]));
        bytes
    }

    /// Decodes the spans of a pack. Returns `None` if the bytes are corrupt, or if they were written
    /// when the pack had another length.
    pub(super) fn decode(bytes: &[u8], pack: u32, length: u64) -> Option<Self> {
        let (fields, checksum) = bytes.split_last_chunk::<32>()?;
        let rest = fields.strip_prefix(MAGIC)?.strip_prefix(&length.to_le_bytes())?;
        if sha256(&[fields]) != *checksum {
            return None;
        }
        let span = |numbers: &[[u8; 8]; 4]| {
            let [first, last, start, end] = numbers.map(u64::from_le_bytes);
            (first <= last).then_some((first, Span { first, last, pack, start, end }))
        };
        rest.as_chunks().0.as_chunks().0.iter().map(span).collect::<Option<_>>().map(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_agree_with_a_map_of_epochs() {
        for seed in 0..=u8::MAX {
            let (mut spans, mut model, mut offset) = (Spans::default(), BTreeMap::new(), 0);
            for [first, more, action] in sha256(&[&[seed]]).as_chunks().0 {
                let first = 1 + u64::from(first % 60);
                let epochs = first..=first + u64::from(more % 20);
                if action % 3 == 0 {
                    spans.remove(epochs.clone());
                    model.retain(|epoch, _| !epochs.contains(epoch));
                    continue;
                }
                for epoch in epochs {
                    spans.push(epoch, 1, offset..offset + 10);
                    model.insert(epoch, offset);
                    offset += 10;
                }
            }
            for epoch in 0..90 {
                let (span, wanted) = (spans.containing(epoch), model.get(&epoch));
                assert_eq!(span.is_some(), wanted.is_some(), "seed {seed}");
                assert!(span.zip(wanted).is_none_or(|(of, at)| (of.start..of.end).contains(at)));
                let next = model.range(epoch..).next().map(|(next, _)| *next);
                assert_eq!(spans.next_epoch(epoch), next, "seed {seed}");
            }
            let encoded = spans.encode(offset);
            assert_eq!(Spans::decode(&encoded, 1, offset + 1), None);
            assert_eq!(Spans::decode(&encoded[..encoded.len() - 1], 1, offset), None);
            assert_eq!(Spans::decode(&encoded, 1, offset), Some(spans));
        }
    }

    #[test]
    fn consecutive_epochs_share_spans() {
        let mut spans = Spans::default();
        (1..=10_000).for_each(|epoch| spans.push(epoch, 1, epoch * 10..epoch * 10 + 10));
        assert_eq!(spans.0.len(), 10);
    }
}
