//! Short logs, which stand for their chain hashes.

use std::fmt;

/// The number of entries that a chain can have.
const ENTRIES_MAX: usize = 3;

/// A log. Each entry has a term and one of two contents, which suffices for a leader to equivocate.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Chain {
    len: u8,
    /// Twice the term of each entry, plus its content.
    entries: [u8; ENTRIES_MAX],
}

impl Chain {
    /// Returns all chains of at most `len` entries whose terms do not decrease, shortest first.
    pub(super) fn all(len: u8, terms: u8) -> Vec<Self> {
        let mut all = vec![Self::default()];
        let mut next = 0;
        while let Some(&chain) = all.get(next).filter(|chain| chain.len < len) {
            for term in chain.last_term().max(1)..=terms {
                all.extend([0, 1].map(|content| chain.with(term, content)));
            }
            next += 1;
        }
        all
    }

    pub(super) fn len(self) -> u8 {
        self.len
    }

    pub(super) fn with(mut self, term: u8, content: u8) -> Self {
        self.entries[usize::from(self.len)] = 2 * term + content;
        Self { len: self.len + 1, ..self }
    }

    pub(super) fn prefix(mut self, len: u8) -> Self {
        self.entries[usize::from(len)..].fill(0);
        Self { len: self.len.min(len), ..self }
    }

    /// Returns the term of the last entry, or 0 for an empty chain.
    pub(super) fn last_term(self) -> u8 {
        self.len.checked_sub(1).map_or(0, |last| self.entries[usize::from(last)] / 2)
    }

    /// Returns the key by which Raft compares the logs of a candidate and a voter.
    pub(super) fn recency(self) -> (u8, u8) {
        (self.last_term(), self.len)
    }

    /// Returns whether `other` is a prefix of this chain, or equal to it.
    pub(super) fn extends(self, other: Self) -> bool {
        self.prefix(other.len) == other
    }

    pub(super) fn conflicts_with(self, other: Self) -> bool {
        !self.extends(other) && !other.extends(self)
    }

    /// Returns whether the first entries in which two chains differ have the same term. raft-rs takes
    /// such entries for equal, so it never replaces one with the other.
    pub(super) fn clashes_with(self, other: Self) -> bool {
        let pairs = self.entries.iter().zip(other.entries).take(self.len.min(other.len).into());
        pairs
            .into_iter()
            .find(|(own, other)| *own != other)
            .is_some_and(|(own, other)| own / 2 == other / 2)
    }
}

/// Prints a chain such as `[1a 2b]`, in which a digit is a term and a letter is a content.
impl fmt::Debug for Chain {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let entry = |entry: &u8| format!("{}{}", entry / 2, char::from(b'a' + entry % 2));
        let entries: Vec<_> = self.entries[..usize::from(self.len)].iter().map(entry).collect();
        write!(formatter, "[{}]", entries.join(" "))
    }
}
