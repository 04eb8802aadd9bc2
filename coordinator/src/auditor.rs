//! The auditor, which replays the log from a publicly verifiable starting point. It verifies
//! everything that coordinators check during ingress validation or take on trust.
//!
//! | module | responsibility |
//! |---|---|
//! | [`signatures`] | checks the encoding of each entry and the signature of each envelope, without the state and in parallel |
//! | [`accounting`] | checks every ledger movement, and that minted − burned equals all balances and holds after each entry |
//! | [`attestations`] | compares the state root and the log hash at each epoch's close with the values that a majority signed |
//! | [`source`] | reads the log from a directory of sealed archive files, verifying every byte |
//! | [`offline`] | reads the rest of the log from the data directory of a stopped coordinator |
//! | [`following`] | compares each coordinator's signed entries with those of the others and with the replay |
//! | [`reserve`] | compares the ledger of a backed network with the chain |
//! | [`mod@run`] | combines these steps, one chunk of the log at a time |
//!
//! The state machine verifies beacon shares. Proofs of possession of enrolled keys are verified
//! here, because they depend on the state. The audit stops at the first discrepancy and reports it.

// A discrepancy is created once and ends the audit, so the size of the error type does not matter.
#![allow(clippy::result_large_err)]

pub mod accounting;
pub mod attestations;
mod discrepancy;
pub mod following;
pub mod offline;
pub mod reserve;
pub mod run;
pub mod signatures;
pub mod source;
#[cfg(test)]
pub(crate) mod tests;

pub use discrepancy::{Discrepancy, DiscrepancyKind, EnvelopeLocation};
pub use run::{AuditError, AuditProgress, run};
pub use signatures::{CheckedEntry, check};

use crate::{
    archive::ArchiveHead,
    ingress,
    state_machine::{ApplyResult, StateMachine},
};
use accounting::AuditLedger;
use attestations::AttestationChecker;
use matrixai_protocol::Hash;
use matrixai_state::{Applied, Effect, GenesisError, State};

/// The numbers of items that an audit has checked.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct AuditCounts {
    /// The number of log entries replayed.
    pub entries: u64,
    /// The number of envelopes (signed batches of commands) whose signature the audit verified.
    pub envelopes: u64,
    /// The number of commands in the envelopes that the audit checked.
    pub commands: u64,
    /// The number of ledger movements (changes to an account's money) that the audit checked.
    pub movements: u64,
    /// The number of epochs that closed.
    pub epochs: u64,
    /// The number of epochs whose majority-signed state root matches the replay.
    pub roots: u64,
    /// The number of epochs whose majority-signed archive hash matches the log.
    pub segments: u64,
}

impl AuditCounts {
    /// Returns the counts accumulated since `before`. Confirmed epochs are not subtracted: they are
    /// filtered separately, because a majority signs an epoch after it closes.
    fn since(self, before: &Self) -> Self {
        Self {
            entries: self.entries - before.entries,
            envelopes: self.envelopes - before.envelopes,
            commands: self.commands - before.commands,
            movements: self.movements - before.movements,
            epochs: self.epochs - before.epochs,
            roots: self.roots,
            segments: self.segments,
        }
    }
}

/// An audit in progress, which replays the log entry by entry.
#[derive(Debug)]
pub struct Auditor {
    state: StateMachine,
    accounting: AuditLedger,
    attestations: AttestationChecker,
    next: u64,
    counts: AuditCounts,
    /// The first epoch to count, and the counts when it began (`None` until then).
    counted: (u64, Option<AuditCounts>),
}

/// The result of a successful audit.
#[derive(Debug, Clone, PartialEq)]
pub struct AuditVerdict {
    /// The numbers of log entries, commands and other items that the audit checked.
    pub counts: AuditCounts,
    /// The index of the last log entry that the audit replayed.
    pub index: u64,
    /// The state root after the last entry.
    pub root: Hash,
    /// The last epoch boundary whose state root and log hash a majority signed. Later entries are
    /// backed only by their senders' signatures and by this source.
    pub attested: Option<ArchiveHead>,
    /// The money supply in minor units: minted minus burned, which equals the sum of all balances
    /// and holds.
    pub money: u128,
    /// The reserve after the last entry, if the network is backed.
    pub reserve: Option<reserve::LedgerReserve>,
}

impl Auditor {
    /// Starts an audit from the genesis.
    ///
    /// # Errors
    /// Fails if the bytes are not a valid genesis.
    pub fn genesis(bytes: &[u8]) -> Result<Self, GenesisError> {
        let mut state = StateMachine::from(State::genesis(bytes)?);
        let head = ArchiveHead::genesis(*state.state().cluster_id());
        let (books, blocks) =
            (AuditLedger::from_state(&mut state), AttestationChecker::starting_after(head, true));
        Ok(Self {
            accounting: books,
            attestations: blocks,
            state,
            next: 1,
            counts: AuditCounts::default(),
            counted: (0, Some(AuditCounts::default())),
        })
    }

    /// Restricts the reported counts to `epoch` and later. Earlier entries are still replayed and
    /// checked, because only the genesis state can be verified without trusting anyone.
    #[must_use]
    pub fn counting_from(mut self, epoch: u64) -> Self {
        let (start_boundary, _) = self.attestations.current_boundary();
        self.counted = (epoch, (epoch <= start_boundary.epoch + 1).then_some(self.counts));
        self.attestations.count_from(epoch);
        self
    }

    /// Starts an audit from a snapshot, which is unverified until its epoch closes. If the replayed
    /// root at that point matches the root that a majority signed, the snapshot is identical to the
    /// quorum's state. The log must start at the beginning of that epoch; entries up to the
    /// snapshot are hashed but not replayed.
    pub fn snapshot(state: impl Into<StateMachine>) -> Self {
        let mut machine = state.into();
        let books = AuditLedger::from_state(&mut machine);
        let state = machine.state();
        let closed = state.epochs().next_back();
        let segment = closed.and_then(|row| row.segment());
        let genesis = ArchiveHead::genesis(*state.cluster_id());
        let (head, chained) = closed.map_or((genesis, true), |row| {
            (
                ArchiveHead {
                    epoch: row.epoch,
                    index: row.index,
                    hash: segment.unwrap_or_default(),
                },
                segment.is_some(),
            )
        });
        let next = head.index + 1;
        let counted = (0, Some(AuditCounts::default()));
        let blocks = AttestationChecker::starting_after(head, chained);
        Self {
            accounting: books,
            attestations: blocks,
            state: machine,
            next,
            counts: AuditCounts::default(),
            counted,
        }
    }

    /// Adjusts an audit created by [`Auditor::snapshot`] for a restored cluster, whose log starts
    /// in the middle of an epoch. The boundary is ignored unless it lies between the last epoch
    /// close and the snapshot. Its hash is unverified until a majority signs the hash of the
    /// archive file, which covers it.
    #[must_use]
    pub fn starting_after(mut self, boundary: ArchiveHead) -> Self {
        let (start_boundary, _) = self.start_boundary();
        if start_boundary.epoch == boundary.epoch
            && start_boundary.index < boundary.index
            && boundary.index <= self.state().index()
        {
            self.attestations = AttestationChecker::starting_after(boundary, true);
            self.next = boundary.index + 1;
        }
        self
    }

    /// Returns the state after the entries replayed so far.
    pub fn state(&self) -> &State {
        self.state.state()
    }

    /// Returns the numbers of log entries, commands and other items that the audit has checked so
    /// far.
    pub fn counts(&self) -> AuditCounts {
        self.counts
    }

    /// Returns the index of the next expected entry.
    pub fn next_index(&self) -> u64 {
        self.next
    }

    /// Returns the boundary after which the log must start, and whether its hash is known.
    pub fn start_boundary(&self) -> (ArchiveHead, bool) {
        self.attestations.current_boundary()
    }

    /// Replays the next entry.
    ///
    /// # Errors
    /// Returns the first discrepancy that the entry reveals.
    pub fn push(&mut self, checked: &CheckedEntry) -> Result<(), Discrepancy> {
        self.replay(checked).map(drop)
    }

    /// Replays the next entry and returns its results, which are empty if the snapshot already
    /// includes the entry.
    fn replay(&mut self, checked: &CheckedEntry) -> Result<Applied, Discrepancy> {
        let entry = &checked.entry;
        if entry.index != self.next_index() {
            return Err(Discrepancy::order(self.next_index(), entry.index));
        }
        for (at, envelope, command) in &checked.key_registrations {
            let cluster_id = *self.state().cluster_id();
            if ingress::check_possession(envelope, command, &cluster_id, |key| {
                self.state.owner(key)
            })
            .is_err()
            {
                let expected = "a signature by the named key over this account's id";
                return Err(Discrepancy::envelope(
                    entry.index,
                    at.clone(),
                    DiscrepancyKind::Possession,
                    expected,
                    "no valid signature",
                ));
            }
        }
        self.attestations.on_entry(entry.index, &checked.hash);
        self.next += 1;
        self.counts.entries += 1;
        self.counts.envelopes += checked.envelopes;
        if entry.index <= self.state().index() {
            self.attestations.on_attestations(
                entry.index,
                &checked.attestations,
                &mut self.state,
            )?;
            return Ok(Applied::default());
        }
        let ApplyResult { applied, former_commands, .. } =
            self.state.apply(entry.index, &entry.data);
        self.accounting.on_entry(entry.index, &applied.movements, self.state.state())?;
        self.counts.commands += former_commands;
        self.counts.commands +=
            applied.results.iter().map(|result| result.outcomes.len() as u64).sum::<u64>();
        self.counts.movements += applied.movements.len() as u64;
        for effect in &applied.effects {
            if let Effect::RootDue { epoch, index } = effect {
                self.counts.epochs += 1;
                self.accounting.check_all_if_due(*index, self.counts.commands, &mut self.state)?;
                self.attestations.closed(*epoch, &mut self.state);
                if epoch + 1 == self.counted.0 {
                    self.counted.1 = Some(self.counts);
                }
            }
        }
        self.attestations.on_attestations(entry.index, &checked.attestations, &mut self.state)?;
        (self.counts.roots, self.counts.segments) = self.attestations.confirmed();
        Ok(applied)
    }

    /// Finishes the audit after the last entry.
    ///
    /// # Errors
    /// Returns a discrepancy that could only be decided at the end of the log, or an error if the
    /// log does not reach the epoch from which to count.
    pub fn finish(mut self) -> Result<AuditVerdict, AuditError> {
        self.attestations.finish(&mut self.state)?;
        self.accounting.check_all(self.state().index(), &mut self.state)?;
        let (from, before) = self.counted;
        let Some(before) = before else {
            let newest = self.attestations.current_boundary().0.epoch;
            let what = format!(
                "epoch {from} has not begun in this log: the newest closed epoch is {newest}"
            );
            return Err(AuditError::Source(what));
        };
        (self.counts.roots, self.counts.segments) = self.attestations.confirmed();
        Ok(AuditVerdict {
            counts: self.counts.since(&before),
            index: self.state().index(),
            root: self.state.root(),
            attested: self.attestations.last_attested(),
            money: self.state().minted().units() - self.state().burned().units(),
            reserve: reserve::LedgerReserve::of(self.state()),
        })
    }
}
