//! Deduplication windows, which make envelopes idempotent. An envelope's outcomes are recorded
//! until it expires, so a client that lost the response can resend it and get the original
//! outcomes. After that, it is refused as expired.
//!
//! Records are stored in the order of application, in copy-on-write pages, and are found with one
//! lookup in a hash index that views also share. The expiry queue and the per-signer counts are
//! derived from the records. They are rebuilt for a copy that continues to apply entries, and never
//! for a read-only view. A signer is identified by the position of its key. Envelopes of
//! unregistered keys are not recorded, because they changed nothing.

use crate::{
    ids::{CommandId, Hash},
    index::{HashKey, Index},
    outcome::Outcome,
    part::{self, BadPage, Cursor, Part},
    registry::RowPosition,
};
use matrixai_protocol::{sha256, training::merkle_root};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, VecDeque},
    fmt,
    sync::{Arc, LazyLock, OnceLock},
};

/// The maximum number of unexpired envelopes (signed messages) that are recorded for one signing
/// key.
pub const WINDOW_ENVELOPES_MAX: u32 = 65_536;
/// The number of records that one log entry may remove, or twice its number of envelopes if that is
/// more. Removal thus keeps up with insertion without a burst at the end of each second.
const EXPIRED_PER_ENTRY: usize = 2_048;
/// The number of expiring deduplication records whose slots in the hash index are prefetched
/// together.
const EXPIRY_BATCH: usize = 32;
/// The number of deduplication records in each copy-on-write page.
const PAGE: usize = 64;
/// The number of pages of deduplication records per group. A read-only copy of the state copies one
/// pointer per group.
const GROUP: usize = 64;
const GROUP_ROWS: u64 = (GROUP * PAGE) as u64;
/// The number of records up to which the invariants are checked after every log entry.
const CHECKED_ALWAYS: u64 = 256;
/// The granularity of expiry, in ms. A record is removed up to one second after its envelope
/// expires.
const BUCKET_MS: u64 = 1_000;

/// The deduplication record of an applied envelope.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EnvelopeRecord {
    /// The row position of the key that signed the envelope.
    pub(crate) signer: RowPosition,
    pub(crate) id: CommandId,
    pub(crate) expires_ms: u64,
    /// The first half of the payload's SHA-256, which detects a caller that reuses an id for other
    /// contents.
    pub(crate) payload: [u8; 16],
    /// The index of the log entry that applied the envelope.
    pub(crate) index: u64,
    pub(crate) outcomes: StoredOutcomes,
}

/// A compact encoding of an envelope's outcomes. Nearly always, all commands succeeded and created
/// nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum StoredOutcomes {
    /// The envelope had this many commands, and the outcome of each was [`Outcome::DONE`].
    AllDone(u32),
    /// Run-length encoded outcomes in postcard, which are never much longer than the commands were.
    Runs(Box<[u8]>),
}

/// The shared outcome list of a single successful command, which most envelopes have.
static ONE_DONE: LazyLock<Arc<[Outcome]>> = LazyLock::new(|| Arc::from([Outcome::DONE]));

/// Moves outcomes into a shared slice. A single [`Outcome::DONE`] needs no allocation.
pub(crate) fn shared(outcomes: &mut Vec<Outcome>) -> Arc<[Outcome]> {
    if outcomes[..] == [Outcome::DONE] {
        Arc::clone(&ONE_DONE)
    } else {
        outcomes.drain(..).collect()
    }
}

/// Returns the truncated hash that identifies an envelope's payload.
pub(crate) fn digest(payload: &[u8]) -> [u8; 16] {
    let hash = sha256(&[payload]);
    hash.first_chunk().copied().unwrap_or_default()
}

impl StoredOutcomes {
    pub(crate) fn of(outcomes: &[Outcome]) -> Self {
        if outcomes.iter().all(|outcome| *outcome == Outcome::DONE) {
            // An envelope has at most 8,192 commands.
            return StoredOutcomes::AllDone(u32::try_from(outcomes.len()).unwrap_or(u32::MAX));
        }
        let mut runs: Vec<(u32, &Outcome)> = Vec::new();
        for outcome in outcomes {
            match runs.last_mut() {
                Some((count, last)) if *last == outcome => *count = count.saturating_add(1),
                _ => runs.push((1, outcome)),
            }
        }
        let mut bytes = Vec::new();
        part::encode(&runs, &mut bytes);
        // The allocator would shrink the buffer in place, and keep its spare capacity.
        StoredOutcomes::Runs(bytes.as_slice().into())
    }

    /// Decodes the stored outcomes of an envelope's commands. The details of refusals are not
    /// stored.
    pub(crate) fn outcomes(&self) -> Arc<[Outcome]> {
        match self {
            StoredOutcomes::AllDone(1) => Arc::clone(&ONE_DONE),
            StoredOutcomes::AllDone(count) => (0..*count).map(|_| Outcome::DONE).collect(),
            StoredOutcomes::Runs(bytes) => {
                let runs: Vec<(u32, Outcome)> =
                    postcard::from_bytes(bytes).expect("a page's runs are checked as it is read");
                let all = runs
                    .into_iter()
                    .flat_map(|(count, outcome)| std::iter::repeat_n(outcome, count as usize));
                all.collect()
            }
        }
    }

    fn is_valid(&self) -> bool {
        match self {
            StoredOutcomes::AllDone(_) => true,
            StoredOutcomes::Runs(bytes) => part::decode::<Vec<(u32, Outcome)>>(bytes).is_ok(),
        }
    }
}

/// The deduplication records of all unexpired envelopes.
pub(crate) struct Windows {
    /// The groups of pages, in order of the records' sequence numbers. All groups and pages except
    /// the last are full. A page whose records have all expired has no rows. A group of such pages
    /// is dropped once it is first, unless it is also the last, which determines the next sequence
    /// number.
    groups: VecDeque<Arc<Vec<Arc<Page>>>>,
    /// The sequence number of the first group's first record, a multiple of [`GROUP_ROWS`].
    base: u64,
    /// The sequence number of the next deduplication record.
    next: u64,
    hash_key: HashKey,
    derived: OnceLock<Derived>,
    /// For a view, the hash index that it shares with the state from which it was taken.
    shared_index: Option<Index>,
}

#[derive(Debug, Clone, Default)]
struct Page {
    /// The cached hash of this page of deduplication records, which is cleared whenever a record
    /// may have changed.
    hash: OnceLock<Hash>,
    /// The page's deduplication records in sequence, with `None` where one has expired.
    rows: Vec<Option<EnvelopeRecord>>,
    /// The number of the page's deduplication records that have not expired.
    live: usize,
}

/// The indexes that are derived from the deduplication records.
#[derive(Debug, Default)]
struct Derived {
    /// A map from the hash of signer and id to the low 32 bits of the sequence number. There are
    /// never 2^32 records at once.
    index: Index,
    /// The number of records per signer, indexed by the position of its key.
    counts: Vec<u32>,
    /// The sequence numbers in ascending order, grouped by the second of their expiry.
    due: BTreeMap<u64, VecDeque<u64>>,
    len: u64,
}

impl Windows {
    /// Returns the deduplication record of a signer's envelope with this id.
    pub(crate) fn get(&self, signer: RowPosition, id: &CommandId) -> Option<&EnvelopeRecord> {
        let is_match = |low: u32| {
            self.by_low_bits(low).is_some_and(|row| row.signer == signer && row.id == *id)
        };
        let index = self.shared_index.as_ref().unwrap_or_else(|| &self.derived().index);
        self.by_low_bits(index.find(hash(self.hash_key, signer, id), is_match)?)
    }

    /// Returns the hash under which an envelope is indexed.
    pub(crate) fn hash(&self, signer: RowPosition, id: &CommandId) -> u64 {
        hash(self.hash_key, signer, id)
    }

    /// Prefetches the index slots of these hashes; see [`Index::prefetch`].
    pub(crate) fn prefetch(&self, hashes: &[u64]) {
        self.derived().index.prefetch(hashes);
    }

    /// Returns the number of a signer's unexpired envelopes.
    pub(crate) fn count(&self, signer: RowPosition) -> u32 {
        self.derived().counts.get(signer as usize).copied().unwrap_or(0)
    }

    /// Adds the deduplication record of an envelope that has been applied.
    pub(crate) fn record(&mut self, row: EnvelopeRecord) {
        let (hash_key, number) = (self.hash_key, self.next);
        self.derived_mut().add(hash_key, number, &row);
        let (_, in_group, in_page) = self.position(number);
        if (in_group, in_page) == (0, 0) {
            self.groups.push_back(Arc::new(Vec::with_capacity(GROUP)));
        }
        let group = Arc::make_mut(self.groups.back_mut().expect("there is a group now"));
        if in_page == 0 {
            group.push(Arc::new(Page { rows: Vec::with_capacity(PAGE), ..Page::default() }));
        }
        let page = Arc::make_mut(group.last_mut().expect("there is a page now"));
        page.hash = OnceLock::new();
        page.live = page.live.saturating_add(1);
        page.rows.push(Some(row));
        self.next = number.saturating_add(1);
    }

    /// Removes the records whose second of expiry has passed, up to a limit that grows with the
    /// entry's number of envelopes. Those envelopes are refused as expired from now on.
    pub(crate) fn expire(&mut self, now_ms: u64, envelopes: usize) {
        let mut left = envelopes.saturating_mul(2).max(EXPIRED_PER_ENTRY);
        let mut batch = Vec::with_capacity(EXPIRY_BATCH);
        let mut hashes = Vec::with_capacity(EXPIRY_BATCH);
        while left > 0 {
            let Some(mut due) = self.derived_mut().due.first_entry() else { return };
            // An envelope is valid up to and including its expiry time.
            if due.key().saturating_add(1).saturating_mul(BUCKET_MS) > now_ms {
                return;
            }
            let count = due.get().len().min(EXPIRY_BATCH).min(left);
            batch.extend(due.get_mut().drain(..count));
            if due.get().is_empty() {
                due.remove();
            }
            left = left.saturating_sub(count);
            // The records' index slots are scattered in memory, so prefetch them all before using
            // any.
            let row = |number: &u64| self.by_low_bits(*number as u32).expect("a due record exists");
            hashes.clear();
            hashes.extend(batch.iter().map(row).map(|row| self.hash(row.signer, &row.id)));
            self.prefetch(&hashes);
            batch.drain(..).zip(&hashes).for_each(|(number, hash)| self.remove(number, *hash));
        }
    }

    fn remove(&mut self, number: u64, hash: u64) {
        let (in_groups, in_group, in_page) = self.position(number);
        let group =
            Arc::make_mut(self.groups.get_mut(in_groups).expect("a due record is in a group"));
        let page = Arc::make_mut(group.get_mut(in_group).expect("a due record is in a page"));
        page.hash = OnceLock::new();
        page.live = page.live.saturating_sub(1);
        let row = page.rows.get_mut(in_page).and_then(Option::take).expect("a due record exists");
        if page.live == 0 && page.rows.len() == PAGE {
            page.rows = Vec::new();
            let fully_expired = |group: &Arc<Vec<Arc<Page>>>| {
                group.len() == GROUP
                    && group.iter().all(|page| page.live == 0 && page.rows.is_empty())
            };
            while self.groups.len() > 1 && self.groups.front().is_some_and(fully_expired) {
                self.groups.pop_front();
                self.base = self.base.saturating_add(GROUP_ROWS);
            }
        }
        let derived = self.derived_mut();
        derived.index.remove(hash, number as u32);
        derived.len = derived.len.saturating_sub(1);
        if let Some(count) = derived.counts.get_mut(row.signer as usize) {
            *count = count.saturating_sub(1);
        }
    }

    /// Returns all deduplication records with their sequence numbers, in ascending order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, &EnvelopeRecord)> {
        self.pages().flat_map(|(first, page)| {
            (first..).zip(&page.rows).filter_map(|(number, row)| Some((number, row.as_ref()?)))
        })
    }

    /// Returns all pages of deduplication records, each with the sequence number of its first
    /// record.
    fn pages(&self) -> impl Iterator<Item = (u64, &Arc<Page>)> {
        (self.base..).step_by(PAGE).zip(self.groups.iter().flat_map(|group| group.iter()))
    }

    /// Returns the indices of a record's group, of its page in that group, and of its row in that
    /// page.
    const fn position(&self, number: u64) -> (usize, usize, usize) {
        let at = number.saturating_sub(self.base) as usize;
        (at / (GROUP * PAGE), at / PAGE % GROUP, at % PAGE)
    }

    /// Returns the deduplication record whose sequence number has these low 32 bits.
    fn by_low_bits(&self, low: u32) -> Option<&EnvelopeRecord> {
        let number = self.base.wrapping_add(low.wrapping_sub(self.base as u32).into());
        let (in_groups, in_group, in_page) = self.position(number);
        self.groups.get(in_groups)?.get(in_group)?.rows.get(in_page)?.as_ref()
    }

    /// Checks that the derived indexes match the records and that every record can be found. This
    /// scans all records, so it runs only occasionally while there are many.
    pub(crate) fn check(&self) -> Result<(), String> {
        if self.derived().len > CHECKED_ALWAYS && !self.next.is_multiple_of(CHECKED_ALWAYS) {
            return Ok(());
        }
        let rebuilt = self.clone();
        let (fresh, old) = (rebuilt.derived(), self.derived());
        let counts = |derived: &Derived| -> Vec<(usize, u32)> {
            derived.counts.iter().copied().enumerate().filter(|(_, count)| *count > 0).collect()
        };
        if fresh.len != old.len || fresh.due != old.due || counts(fresh) != counts(old) {
            return Err(format!(
                "there are {} envelope records, but {} are counted",
                fresh.len, old.len
            ));
        }
        match self.iter().find(|(_, row)| self.get(row.signer, &row.id) != Some(row)) {
            Some((number, _)) => Err(format!("envelope record {number} is missing from the index")),
            None => Ok(()),
        }
    }

    fn derived(&self) -> &Derived {
        self.derived.get_or_init(|| {
            let mut derived = Derived::default();
            self.iter().for_each(|(number, row)| derived.add(self.hash_key, number, row));
            derived
        })
    }

    fn derived_mut(&mut self) -> &mut Derived {
        self.shared_index = None;
        self.derived();
        self.derived.get_mut().expect("the indexes have just been built")
    }
}

impl Derived {
    fn add(&mut self, hash_key: HashKey, number: u64, row: &EnvelopeRecord) {
        self.index.insert(hash(hash_key, row.signer, &row.id), number as u32);
        self.due.entry(row.expires_ms / BUCKET_MS).or_default().push_back(number);
        let signer = row.signer as usize;
        if self.counts.len() <= signer {
            self.counts.resize(signer.saturating_add(1), 0);
        }
        if let Some(count) = self.counts.get_mut(signer) {
            *count = count.saturating_add(1);
        }
        self.len = self.len.saturating_add(1);
    }
}

fn hash(key: HashKey, signer: RowPosition, id: &CommandId) -> u64 {
    let mut bytes = [0; 20];
    let (first, last) = bytes.split_at_mut(id.len());
    first.copy_from_slice(id);
    last.copy_from_slice(&signer.to_le_bytes());
    key.hash(&bytes)
}

#[cfg(test)]
impl Windows {
    /// Returns whether the derived indexes have been built. If not, the next envelope builds them.
    pub(crate) fn is_indexed(&self) -> bool {
        self.derived.get().is_some()
    }
}

/// Cloning creates a view. It shares the pages of records and of the hash index, and omits the
/// other derived data.
impl Clone for Windows {
    fn clone(&self) -> Self {
        let Self { groups, base, next, hash_key, derived, shared_index } = self;
        let shared_index =
            shared_index.as_ref().or_else(|| derived.get().map(|derived| &derived.index)).cloned();
        Self {
            groups: groups.clone(),
            base: *base,
            next: *next,
            hash_key: *hash_key,
            derived: OnceLock::new(),
            shared_index,
        }
    }
}

impl fmt::Debug for Windows {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Windows").field("base", &self.base).field("next", &self.next).finish()
    }
}

impl Part for Windows {
    fn empty(hash_key: HashKey) -> Self {
        Self {
            groups: VecDeque::new(),
            base: 0,
            next: 0,
            hash_key,
            derived: OnceLock::new(),
            shared_index: None,
        }
    }

    fn root(&self) -> Hash {
        let leaves: Vec<Hash> = self.pages().map(|(first, page)| page.hash(first)).collect();
        merkle_root(&leaves)
    }

    fn write_page(&self, cursor: &mut Cursor, out: &mut Vec<u8>) -> bool {
        let first = self.base.saturating_add((cursor.page as u64).saturating_mul(PAGE as u64));
        let (in_groups, in_group, _) = self.position(first);
        cursor.page = cursor.page.saturating_add(1);
        let page = self.groups.get(in_groups).and_then(|group| group.get(in_group));
        page.inspect(|page| page.encode(first, out)).is_some()
    }

    fn read_page(&mut self, bytes: &[u8]) -> Result<(), BadPage> {
        let (first, rows): (u64, Vec<Option<EnvelopeRecord>>) = part::decode(bytes)?;
        if self.groups.is_empty() && first.is_multiple_of(GROUP_ROWS) {
            (self.base, self.next) = (first, first);
        }
        let live = rows.iter().flatten().count();
        let well_formed =
            rows.len() <= PAGE && rows.iter().flatten().all(|row| row.outcomes.is_valid());
        // Only the last page may be short, and only a page that was once full may have no rows.
        if first != self.next
            || !first.is_multiple_of(PAGE as u64)
            || !well_formed
            || (live == 0 && rows.len() == PAGE)
        {
            return Err(BadPage::new("a page of envelope records is out of order or malformed"));
        }
        let length = if rows.is_empty() { PAGE } else { rows.len() };
        let (_, in_group, _) = self.position(first);
        if in_group == 0 {
            self.groups.push_back(Arc::new(Vec::with_capacity(GROUP)));
        }
        let group = Arc::make_mut(
            self.groups.back_mut().ok_or_else(|| BadPage::new("a page has no group"))?,
        );
        group.push(Arc::new(Page { hash: OnceLock::new(), rows, live }));
        self.next = first.saturating_add(length as u64);
        Ok(())
    }
}

impl Page {
    fn encode(&self, first: u64, out: &mut Vec<u8>) {
        part::encode(&(first, &self.rows), out);
    }

    fn hash(&self, first: u64) -> Hash {
        *self.hash.get_or_init(|| {
            let mut bytes = vec![0];
            self.encode(first, &mut bytes);
            sha256(&[&bytes])
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each log entry removes a limited number of records, and an entry with many envelopes removes
    /// more.
    #[test]
    fn expiry_is_bounded_and_keeps_up() {
        let mut windows = Windows::empty(HashKey::default());
        for number in 0..20_000u64 {
            let (mut id, outcomes) = (CommandId::default(), StoredOutcomes::AllDone(1));
            id.iter_mut().zip(number.to_le_bytes()).for_each(|(to, from)| *to = from);
            windows.record(EnvelopeRecord {
                signer: 0,
                id,
                expires_ms: 500,
                payload: [0; 16],
                index: 1,
                outcomes,
            });
        }
        windows.expire(999, 0);
        assert_eq!(windows.count(0), 20_000, "nothing is due");
        windows.expire(1_000, 0);
        assert_eq!(windows.count(0), 20_000 - 2_048);
        windows.expire(1_000, 5_000);
        assert_eq!(windows.count(0), 20_000 - 2_048 - 10_000);
    }
}
