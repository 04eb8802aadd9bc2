//! A continuous audit, which compares each coordinator's signed entries with those of the other
//! coordinators and with a replay.
//!
//! The first copy of an entry to arrive is replayed. That copy may come from a dishonest
//! coordinator, so a failed replay stops only the replay. Statements on the retained entries are
//! still compared, and one of the other coordinators will have signed something different.

use super::{Auditor, Discrepancy, check};
use crate::{
    archive::ArchiveEntry,
    grpc::convert,
    witness::{DecidedEntry, check_testimony, contradiction, signed_entry},
};
use matrixai_proto::v1::{self, Acknowledgement, EntryStatement, SignedEntry, Testimony};
use matrixai_state::Applied;
use std::collections::BTreeMap;

/// The limits on retained entries. The window must be long because an envelope can be replayed for
/// ten minutes and coordinators may lag behind each other.
const RETAINED_BYTES_MAX: usize = 256 << 20;
const RETAINED_ENTRIES_MAX: usize = 65_536;

/// A problem that a continuous audit found in a log entry that a coordinator signed.
#[derive(Debug)]
pub enum FollowError {
    /// The entry is not validly signed or was not requested, which proves nothing against anyone.
    Unusable(String),
    /// A new signed statement about a log entry contradicts one that the auditor received earlier.
    Contradiction(Box<[Testimony; 2]>),
    /// No honest leader would propose the entry, or a majority has attested a different log.
    Difference(Box<Discrepancy>),
    /// The replayed outcomes of the entry at this index differ from the signed ones.
    Outcomes(u64),
}

/// A continuous audit: an auditor plus the newest entries, each with one signed statement.
#[derive(Debug)]
pub struct LogFollower {
    auditor: Auditor,
    retained: BTreeMap<u64, (DecidedEntry, EntryStatement)>,
    retained_bytes: usize,
    failed: bool,
    disputed: Vec<v1::Block>,
}

impl LogFollower {
    /// Starts following the log from the auditor's current position.
    pub fn new(auditor: Auditor) -> Self {
        Self {
            auditor,
            retained: BTreeMap::new(),
            retained_bytes: 0,
            failed: false,
            disputed: Vec::new(),
        }
    }

    /// Returns the auditor that performs the replay.
    pub fn auditor(&self) -> &Auditor {
        &self.auditor
    }

    /// Returns the index of the oldest entry whose statements can still be compared.
    pub fn oldest(&self) -> u64 {
        self.retained.keys().next().copied().unwrap_or_else(|| self.auditor.next_index())
    }

    /// Returns the blocks, since the last call, for which a block writer's signature disagreed with
    /// the coordinators'.
    pub fn take_disputed(&mut self) -> Vec<v1::Block> {
        std::mem::take(&mut self.disputed)
    }

    /// Checks a signed entry, which must be a retained entry or the next one.
    ///
    /// # Errors
    /// Returns the first problem found with the entry.
    pub fn check_entry(&mut self, signed: SignedEntry) -> Result<(), FollowError> {
        let cluster_id = *self.auditor.state().cluster_id();
        let (term, testimony) =
            (signed.entry.as_ref().map_or(0, |entry| entry.term), signed_entry(signed));
        let statement =
            check_testimony(&cluster_id, &testimony).map_err(FollowError::Unusable)?.clone();
        let index = statement.index;
        let Some((entry, known)) = self.retained.get_mut(&index) else {
            return match testimony
                .entry
                .filter(|_| index == self.auditor.next_index() && !self.failed)
            {
                Some(data) => self.replay(ArchiveEntry { index, term, data }, statement),
                None => Err(FollowError::Unusable(format!(
                    "entry {index} is not the next expected entry"
                ))),
            };
        };
        if (&known.entry, &known.root, known.decisions)
            == (&statement.entry, &statement.root, statement.decisions)
        {
            return Ok(());
        }
        let acknowledgement =
            Acknowledgement { statement: Some(known.clone()), ..Acknowledgement::default() };
        let first = Testimony { said: Some(acknowledgement), entry: Some(entry.data.clone()) };
        if contradiction(&cluster_id, &first, &testimony).map_err(FollowError::Unusable)?.is_some()
        {
            return Err(FollowError::Contradiction(Box::new([first, testimony])));
        }
        if known.root.is_empty() {
            *known = statement;
        }
        check_outcomes(entry, known)
    }

    /// Whether `key` belongs to a coordinator that had joined by the last replayed entry.
    pub fn is_coordinator_key(&self, key: &[u8]) -> bool {
        self.auditor.state().nodes().any(|node| node.key == key)
    }

    /// Compares the outcomes in a saved statement with the replay, if the entry is still retained.
    ///
    /// # Errors
    /// Returns [`FollowError::Outcomes`] if they differ.
    pub fn compare(&self, statement: &EntryStatement) -> Result<(), FollowError> {
        self.retained
            .get(&statement.index)
            .map_or(Ok(()), |(entry, _)| check_outcomes(entry, statement))
    }

    /// Returns the original acknowledgement of each duplicate envelope in an entry. A claim that
    /// the envelope was executed again contradicts that acknowledgement.
    pub fn original_acknowledgements(&self, index: u64) -> impl Iterator<Item = Acknowledgement> {
        let repeats =
            self.retained.get(&index).into_iter().flat_map(|(entry, _)| entry.duplicates());
        repeats.filter_map(|result| {
            let (entry, statement) =
                self.retained.get(&result.index).filter(|(_, of)| !of.root.is_empty())?;
            entry.acknowledgement(statement, &result.key, &result.command_id)
        })
    }

    fn replay(
        &mut self,
        entry: ArchiveEntry,
        statement: EntryStatement,
    ) -> Result<(), FollowError> {
        let (index, data) = (entry.index, entry.data.clone());
        let checked = check(entry, self.auditor.state().cluster_id());
        let (applied, verdict) = match checked.and_then(|checked| self.auditor.replay(&checked)) {
            Ok(applied) => (applied, Ok(())),
            Err(difference) => {
                (Applied::default(), Err(FollowError::Difference(Box::new(difference))))
            }
        };
        let state = self.auditor.state();
        if applied.events.iter().any(|event| event.kind == "block.disputed") {
            // The entry that decides one block may also have closed the next block.
            let decided = state.blocks().rev().find(|row| row.findings.is_some());
            self.disputed.extend(decided.map(|row| convert::blocks::block(state, row)));
        }
        let entry = DecidedEntry::new(index, data, applied.results);
        let verdict = verdict.and_then(|()| check_outcomes(&entry, &statement));
        self.failed = verdict.is_err();
        self.retained_bytes += entry.bytes();
        self.retained.insert(index, (entry, statement));
        while (self.retained_bytes > RETAINED_BYTES_MAX
            || self.retained.len() > RETAINED_ENTRIES_MAX)
            && let Some((_, (oldest, _))) = self.retained.pop_first()
        {
            self.retained_bytes -= oldest.bytes();
        }
        verdict
    }
}

/// Checks that a statement's outcomes match the replay, if both have outcomes.
fn check_outcomes(entry: &DecidedEntry, statement: &EntryStatement) -> Result<(), FollowError> {
    let differ = |(root, count)| {
        (statement.root.as_slice(), statement.decisions) != (<[u8; 32]>::as_slice(&root), count)
    };
    if !statement.root.is_empty() && entry.root().is_some_and(differ) {
        Err(FollowError::Outcomes(entry.index))
    } else {
        Ok(())
    }
}
