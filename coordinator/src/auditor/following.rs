//! An audit that does not end: each coordinator's signed entries against those of the others, and against a replay.
//!
//! Whoever brings an entry first has it replayed. That may be the liar, so a replay that fails ends only the replay: the others are still
//! heard on what is kept, and one of them will have signed something else.

use super::{Auditor, Difference, check};
use crate::{
    archive::Entry,
    grpc::convert,
    witness::{DecidedEntry, check_testimony, contradiction, signed_entry},
};
use matrixai_proto::v1::{self, Acknowledgement, EntryStatement, SignedEntry, Testimony};
use matrixai_state::Applied;
use std::collections::BTreeMap;

/// Entries that are kept, bytes: an envelope can be done twice for ten minutes, and coordinators may be apart.
const KEPT_BYTES_MAX: usize = 256 << 20;
const KEPT_ENTRIES_MAX: usize = 65_536;

/// What is wrong with a signed entry.
#[derive(Debug)]
pub enum Trouble {
    /// It is not signed, or not one that was asked for. That shows nobody anything.
    Unusable(String),
    /// The statement that was kept, and this one.
    Contradiction(Box<[Testimony; 2]>),
    /// No honest leader proposes it, or a majority has attested another log.
    Difference(Box<Difference>),
    /// The entry of this index has other outcomes here than were signed.
    Outcomes(u64),
}

/// An auditor, and the newest entries with a statement on each.
#[derive(Debug)]
pub struct Follower {
    auditor: Auditor,
    kept: BTreeMap<u64, (DecidedEntry, EntryStatement)>,
    kept_bytes: usize,
    failed: bool,
    disputed: Vec<v1::Block>,
}

impl Follower {
    /// Goes on where an auditor stands.
    pub fn new(auditor: Auditor) -> Self {
        Self { auditor, kept: BTreeMap::new(), kept_bytes: 0, failed: false, disputed: Vec::new() }
    }

    /// The replay.
    pub fn auditor(&self) -> &Auditor {
        &self.auditor
    }

    /// The first entry on which a statement is of use.
    pub fn oldest(&self) -> u64 {
        self.kept.keys().next().copied().unwrap_or_else(|| self.auditor.next_index())
    }

    /// Blocks since the last call of which a writer has signed something else than the coordinators.
    pub fn take_disputed(&mut self) -> Vec<v1::Block> {
        std::mem::take(&mut self.disputed)
    }

    /// Takes an entry that is kept, or the next.
    ///
    /// # Errors
    /// The first thing that is wrong with it.
    pub fn hear(&mut self, signed: SignedEntry) -> Result<(), Trouble> {
        let cluster_id = *self.auditor.state().cluster_id();
        let (term, testimony) = (signed.entry.as_ref().map_or(0, |entry| entry.term), signed_entry(signed));
        let statement = check_testimony(&cluster_id, &testimony).map_err(Trouble::Unusable)?.clone();
        let index = statement.index;
        let Some((entry, known)) = self.kept.get_mut(&index) else {
            return match testimony.entry.filter(|_| index == self.auditor.next_index() && !self.failed) {
                Some(data) => self.replay(Entry { index, term, data }, statement),
                None => Err(Trouble::Unusable(format!("entry {index} is not the next"))),
            };
        };
        if (&known.entry, &known.root, known.decisions) == (&statement.entry, &statement.root, statement.decisions) {
            return Ok(());
        }
        let said = Acknowledgement { statement: Some(known.clone()), ..Acknowledgement::default() };
        let first = Testimony { said: Some(said), entry: Some(entry.data.clone()) };
        if contradiction(&cluster_id, &first, &testimony).map_err(Trouble::Unusable)?.is_some() {
            return Err(Trouble::Contradiction(Box::new([first, testimony])));
        }
        if known.root.is_empty() {
            *known = statement;
        }
        outcomes(entry, known)
    }

    /// Whether a key is that of a coordinator who had joined by the last entry that was replayed.
    pub fn knows(&self, key: &[u8]) -> bool {
        self.auditor.state().nodes().any(|node| node.key == key)
    }

    /// Holds the outcomes of a statement that somebody has kept against the replay, if that still has them.
    ///
    /// # Errors
    /// [`Trouble::Outcomes`].
    pub fn compare(&self, statement: &EntryStatement) -> Result<(), Trouble> {
        self.kept.get(&statement.index).map_or(Ok(()), |(entry, _)| outcomes(entry, statement))
    }

    /// For each envelope that an entry has once more, the acknowledgement of the first time. Whoever says that it was done again
    /// contradicts that.
    pub fn done_before(&self, index: u64) -> impl Iterator<Item = Acknowledgement> {
        let repeats = self.kept.get(&index).into_iter().flat_map(|(entry, _)| entry.repeats());
        repeats.filter_map(|result| {
            let (entry, statement) = self.kept.get(&result.index).filter(|(_, of)| !of.root.is_empty())?;
            entry.acknowledgement(statement, &result.key, &result.command_id)
        })
    }

    fn replay(&mut self, entry: Entry, statement: EntryStatement) -> Result<(), Trouble> {
        let (index, data) = (entry.index, entry.data.clone());
        let checked = check(entry, self.auditor.state().cluster_id());
        let (applied, verdict) = match checked.and_then(|checked| self.auditor.replay(&checked)) {
            Ok(applied) => (applied, Ok(())),
            Err(difference) => (Applied::default(), Err(Trouble::Difference(Box::new(difference)))),
        };
        let state = self.auditor.state();
        if applied.events.iter().any(|event| event.kind == "block.disputed") {
            // The entry that decides a block may have ended the next.
            let decided = state.blocks().rev().find(|row| row.findings.is_some());
            self.disputed.extend(decided.map(|row| convert::blocks::block(state, row)));
        }
        let entry = DecidedEntry::new(index, data, applied.results);
        let verdict = verdict.and_then(|()| outcomes(&entry, &statement));
        self.failed = verdict.is_err();
        self.kept_bytes += entry.bytes();
        self.kept.insert(index, (entry, statement));
        while (self.kept_bytes > KEPT_BYTES_MAX || self.kept.len() > KEPT_ENTRIES_MAX)
            && let Some((_, (oldest, _))) = self.kept.pop_first()
        {
            self.kept_bytes -= oldest.bytes();
        }
        verdict
    }
}

/// Whether a statement's outcomes are those of the replay, where both have any.
fn outcomes(entry: &DecidedEntry, statement: &EntryStatement) -> Result<(), Trouble> {
    let differ =
        |(root, count)| (statement.root.as_slice(), statement.decisions) != (<[u8; 32]>::as_slice(&root), count);
    if !statement.root.is_empty() && entry.root().is_some_and(differ) {
        Err(Trouble::Outcomes(entry.index))
    } else {
        Ok(())
    }
}
