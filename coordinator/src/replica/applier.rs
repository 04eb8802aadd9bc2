//! The only code that changes the state. It takes committed entries and returns their results,
//! sometimes with a new view. It is separate from the replica so that consensus on later entries
//! proceeds while earlier ones are applied.

use crate::{
    snapshots::SnapshotHeader,
    state_machine::{ApplyResult, StateMachine},
};
use matrixai_consensus::{Committed, Members};
use matrixai_state::{Applied, Effect, Event, Movement, State, blocks::hasher::Landmark};
use std::sync::Arc;

/// The owner and only writer of the state.
#[derive(Debug)]
pub struct Applier {
    state: StateMachine,
    /// The newest version of the state machine's rules with which log entries can be applied here.
    rules: u32,
    /// The term of the newest applied entry, and the membership as of that entry.
    term: u64,
    members: Members,
}

/// The results of applying a batch of entries.
#[derive(Debug)]
pub struct AppliedBatch {
    /// The index of the newest applied entry.
    pub index: u64,
    /// A read-only copy of the state after the batch of log entries, if one is needed.
    pub view: Option<Arc<State>>,
    /// The result of each entry, in order, without its events and movements.
    pub entries: Vec<Applied>,
    /// The Raft term of the last log entry in the batch.
    pub term: u64,
    /// The Raft membership after the last log entry in the batch.
    pub members: Members,
    /// The newest epoch that closed in the batch of log entries, whose state root must now be
    /// computed.
    pub root_due: Option<RootDue>,
    /// The reason that the state was replaced, if it was.
    pub replaced: Option<StateReplacement>,
}

/// The reason that the state was replaced rather than advanced entry by entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StateReplacement {
    /// The state was loaded from a snapshot.
    Snapshot,
    /// An earlier version's rules have ended, or were found to be in effect.
    Rules,
}

impl AppliedBatch {
    /// Returns the epochs that closed in the batch, each with the index of its closing entry.
    pub fn closings(&self) -> impl Iterator<Item = (u64, u64)> {
        self.entries.iter().flat_map(|entry| &entry.effects).filter_map(|effect| match effect {
            Effect::RootDue { epoch, index } => Some((*epoch, *index)),
            Effect::Owed(_) | Effect::Beat { .. } | Effect::Inquiry(_) | Effect::Block { .. } => {
                None
            }
        })
    }
}

/// A request to compute the state root at an epoch's close.
#[derive(Debug)]
pub struct RootDue {
    /// The epoch that closed.
    pub epoch: u64,
    /// The index of the log entry that closed the epoch.
    pub index: u64,
    /// The state at the epoch's close, behind an `Arc` so that this request is cheap to move.
    pub view: Arc<State>,
}

/// The output of one applied entry for the event feed, account statements and block hashing.
#[derive(Debug)]
pub struct EntryOutput {
    /// The entry's index.
    pub index: u64,
    /// The entry's ledger time, in milliseconds.
    pub now_ms: u64,
    /// The events that the entry produced.
    pub events: Vec<Event>,
    /// The ledger movements that the entry produced.
    pub movements: Vec<Movement>,
    /// The state after the log entry, if it is needed to compute the hashes of a block of entries.
    pub landmark: Option<Box<Landmark>>,
}

impl Applier {
    /// Creates an applier for the entries that follow `state`, whose last entry had this `term` and
    /// these `members`. It supports rules up to the version `rules`.
    pub fn new(state: impl Into<StateMachine>, rules: u32, term: u64, members: Members) -> Self {
        Self { state: state.into(), rules, term, members }
    }

    /// Returns the current state.
    pub fn state(&self) -> &State {
        self.state.state()
    }

    /// Applies consecutive entries, stopping early if the rules in effect become unsupported. A
    /// view is returned if requested, and also if the entries produced effects or events or changed
    /// the rules, because their handlers read the state. Events and movements are returned
    /// separately, because the replica does not need them.
    pub fn apply(
        &mut self,
        committed: &[Committed],
        view: bool,
    ) -> (AppliedBatch, Vec<EntryOutput>) {
        let mut entries: Vec<Applied> = Vec::with_capacity(committed.len());
        let mut outputs = Vec::with_capacity(committed.len());
        let (mut root_due, mut replaced) = (None, None);
        let mut view = view;
        for Committed { index, term, data, members } in committed {
            // A newer release must apply the rest. The replica stops on such a state and reports
            // the reason.
            if self.state().unsupported_rules(self.rules).is_some() {
                break;
            }
            self.term = *term;
            if let Some(members) = members {
                self.members = members.clone();
            }
            let ApplyResult { mut applied, rules_changed, .. } = self.state.apply(*index, data);
            view |= !applied.effects.is_empty() || !applied.events.is_empty() || rules_changed;
            if rules_changed {
                replaced = Some(StateReplacement::Rules);
            }
            for effect in &applied.effects {
                // A coordinator on standby for an upgrade does not attest epochs.
                if let Effect::RootDue { epoch, index } = effect
                    && !self.state().is_former()
                {
                    let view = Arc::new(self.state().clone());
                    root_due = Some(RootDue { epoch: *epoch, index: *index, view });
                }
            }
            let (events, movements) =
                (std::mem::take(&mut applied.events), std::mem::take(&mut applied.movements));
            let landmark =
                self.state().landmark(&applied).filter(|_| !self.state().is_former()).map(Box::new);
            outputs.push(EntryOutput {
                index: *index,
                now_ms: applied.now_ms,
                events,
                movements,
                landmark,
            });
            entries.push(applied);
        }
        let view = view || self.state().unsupported_rules(self.rules).is_some();
        (AppliedBatch { replaced, ..self.batch(entries, root_due, view) }, outputs)
    }

    /// Replaces the state with a snapshot's, taking the term from the snapshot's header.
    pub fn restore(
        &mut self,
        state: StateMachine,
        header: &SnapshotHeader,
        members: Members,
    ) -> AppliedBatch {
        *self = Self { state, rules: self.rules, term: header.term, members };
        AppliedBatch {
            replaced: Some(StateReplacement::Snapshot),
            ..self.batch(Vec::new(), None, true)
        }
    }

    fn batch(&self, entries: Vec<Applied>, root_due: Option<RootDue>, view: bool) -> AppliedBatch {
        AppliedBatch {
            index: self.state().index(),
            view: view.then(|| Arc::new(self.state().clone())),
            entries,
            term: self.term,
            members: self.members.clone(),
            root_due,
            replaced: None,
        }
    }
}
