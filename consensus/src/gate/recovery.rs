//! Finds the log from which the other voters continue after one has been convicted.
//!
//! Every remaining voter stops for good, and then reports the last chain that it has signed as final. At
//! least q − f signers of any certificate are honest, and their reports extend its chain. The longest
//! chain that q − f reports extend therefore contains every certified entry.

use super::{
    messages::{Committee, Evidence, Position, Record, Seal, Signed},
    statements::{Keyring, Notary, Sha256Digest, Statement, extend},
};
use crate::{
    node::delivery::to_committed,
    output::Committed,
    storage::LogStore,
    wire::{self, WireEntry},
};
use prost::Message as _;
use raft::{GetEntriesContext, eraftpb::Entry};
use std::collections::BTreeSet;

/// A report includes this many bytes of certified entries, with which a lagging voter catches up.
const CERTIFIED_BYTES: usize = 32 << 20;

/// The reason why a recovery cannot proceed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RecoveryError {
    #[error("this log has no certificates, because its cluster tolerates no dishonest coordinator")]
    NotCertified,
    #[error("the log cannot be read: {0}")]
    Unreadable(String),
    #[error("the evidence does not prove that a voter of this cluster and era has equivocated")]
    NoEvidence,
    #[error("the evidence accuses this coordinator itself")]
    Accused,
    #[error(
        "the report of node {0} is missing, and a recovery without it could lose certified commands"
    )]
    Missing(u64),
    #[error(
        "the report of node {0} is not signed for this cluster and era, or its entries are damaged"
    )]
    Invalid(u64),
    #[error("the reports support two conflicting logs, so a second coordinator is dishonest")]
    Ambiguous,
    #[error("this coordinator's log is too far behind the other reports")]
    Behind,
}

/// A stopped voter's last final position, with the entries that lead to it.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Report {
    #[prost(message, required, tag = "1")]
    last: Signed,
    /// The position before the first of the entries.
    #[prost(message, required, tag = "2")]
    base: Position,
    #[prost(message, repeated, tag = "3")]
    entries: Vec<WireEntry>,
}

impl Report {
    /// Returns the id of the node that the report claims to be from.
    pub const fn voter(&self) -> u64 {
        self.last.by.voter
    }

    /// Returns the index of the last entry that the node has signed as final.
    pub const fn index(&self) -> u64 {
        self.last.position.index
    }

    /// Serialises the report.
    pub fn to_bytes(&self) -> Vec<u8> {
        self.encode_to_vec()
    }

    /// Parses the result of [`Report::to_bytes`], without verifying it.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Self::decode(bytes).ok()
    }

    /// Returns the base and the position of every entry, if they lead to the signed position.
    fn positions(&self) -> Option<Vec<Position>> {
        let mut positions = vec![self.base.clone()];
        for entry in &self.entries {
            let (entry, parent) = (wire::entry_from_wire(entry.clone()).ok()?, positions.last()?);
            let next = extend(parent, &entry, Seal::of(&entry)?.is_barrier);
            (Some(next.index) == parent.index.checked_add(1)).then(|| positions.push(next))?;
        }
        (positions.last() == Some(&self.last.position)).then_some(positions)
    }
}

/// The log of a voter that has stopped, and will never sign in this scope again.
#[derive(Debug)]
pub struct StoppedLog<'a, S> {
    store: &'a S,
    notary: Notary<'a>,
    record: Record,
    committee: Committee,
}

impl<'a, S: LogStore> StoppedLog<'a, S> {
    /// Reads the gate's record from a store.
    ///
    /// # Errors
    /// Fails if the log is not sealed.
    pub fn open(
        store: &'a S,
        scope: &'a Sha256Digest,
        keyring: &'a dyn Keyring,
    ) -> Result<Self, RecoveryError> {
        let record = Record::decode(store.gate_record()).map_err(unreadable)?;
        // The newest barrier counts only if it is certified, and it then has been signed by a quorum.
        let chain = record.chain.as_ref().and_then(|chain| chain.through(record.certified));
        let committee = chain.ok_or(RecoveryError::NotCertified)?.committee;
        Ok(Self { store, notary: Notary { scope, keyring }, record, committee })
    }

    /// Returns the evidence that this voter has collected.
    pub fn evidence(&self) -> &[Evidence] {
        &self.record.evidence
    }

    /// Returns the voters other than the one that the evidence convicts.
    ///
    /// # Errors
    /// Fails unless the evidence convicts another voter. Excluding an honest one could lose a certificate.
    pub fn remaining(&self, evidence: &Evidence) -> Result<BTreeSet<u64>, RecoveryError> {
        let (accused, Notary { scope, keyring }) = (evidence.accused(), self.notary);
        let key = self.committee.voters.get(&accused);
        if !key.is_some_and(|key| evidence.convicts(key, scope, keyring)) {
            return Err(RecoveryError::NoEvidence);
        }
        if accused == self.store.identity().node {
            return Err(RecoveryError::Accused);
        }
        Ok(self.committee.voters.keys().copied().filter(|voter| *voter != accused).collect())
    }

    /// Signs this voter's report. The caller must have recorded durably that the node will not run again.
    ///
    /// # Errors
    /// Fails if the log cannot be read.
    pub fn report(&self) -> Result<Report, RecoveryError> {
        let boundary = self.store.first_index().map_err(unreadable)? - 1;
        let last = self.position(self.last_final()?)?;
        let (mut entries, mut certified_bytes) = (Vec::new(), 0);
        for index in (boundary + 1..=last.index).rev() {
            let entry = self.entry(index)?;
            if !Seal::is_in(&entry.context) || certified_bytes > CERTIFIED_BYTES {
                break;
            }
            certified_bytes += if index <= self.record.certified {
                entry.data.len() + entry.context.len()
            } else {
                0
            };
            entries.push(wire::entry_to_wire(entry));
        }
        entries.reverse();
        let base = self.position(last.index - entries.len() as u64)?;
        let by = self.notary.sign(self.store.identity().node, Statement::Stopped(&last));
        Ok(Report { last: Signed { position: last, by }, base, entries })
    }

    /// Returns the entries after the index `applied` with which the new era starts.
    ///
    /// # Errors
    /// Fails without evidence, without a valid report of every remaining voter, if the reports are
    /// ambiguous, or if they do not connect to this log.
    pub fn recover(
        &self,
        evidence: &Evidence,
        reports: &[Report],
        applied: u64,
    ) -> Result<Vec<Committed>, RecoveryError> {
        let mut chains = Vec::new();
        for voter in self.remaining(evidence)? {
            let report = reports.iter().find(|report| report.voter() == voter);
            let report = report.ok_or(RecoveryError::Missing(voter))?;
            let Signed { position, by } = &report.last;
            let is_signed = self.notary.verify(&self.committee, Statement::Stopped(position), by);
            let positions = report.positions().filter(|_| is_signed);
            chains.push((report, positions.ok_or(RecoveryError::Invalid(voter))?));
        }
        if chains.iter().any(|(report, _)| self.has_other_voters(report)) {
            return Err(RecoveryError::Behind);
        }
        let needed = self.committee.quorum() - self.committee.tolerates as usize;
        let positions: Vec<&[Position]> = chains.iter().map(|(_, of)| of.as_slice()).collect();
        let head = longest_supported(&positions, needed)?;
        let (report, chain) = chains
            .iter()
            .filter(|(_, chain)| at(chain, head.index) == Some(head))
            .min_by_key(|(report, _)| report.base.index)
            .ok_or(RecoveryError::Behind)?;

        // The own log is used up to its last entry on that chain, and the report's entries after it.
        let own_last = self.store.last_index().map_err(unreadable)?.min(head.index);
        let is_shared = |index: &u64| self.position(*index).ok().as_ref() == at(chain, *index);
        let shared = (report.base.index.max(applied)..=own_last).rev().find(is_shared);
        let shared = shared.ok_or(RecoveryError::Behind)?;
        let own = (applied + 1..=shared).map(|index| self.entry(index));
        let theirs =
            report.entries.iter().map(|of| wire::entry_from_wire(of.clone()).map_err(unreadable));
        let theirs =
            theirs.skip((shared - report.base.index) as usize).take((head.index - shared) as usize);
        own.chain(theirs).map(|entry| Ok(to_committed(entry?, None))).collect()
    }

    /// Returns whether a report continues after a barrier that this voter has not certified. It then does not
    /// know whose reports count.
    fn has_other_voters(&self, report: &Report) -> bool {
        let entries = report.entries.iter().filter_map(|of| wire::entry_from_wire(of.clone()).ok());
        let barriers = entries
            .filter(|entry| Seal::of(entry).is_some_and(|seal| seal.is_barrier))
            .map(|entry| entry.index);
        let mut barriers = barriers.chain(self.record.chain.as_ref().map(|chain| chain.barrier));
        barriers.any(|index| self.record.certified < index && index < report.index())
    }

    /// Returns the index up to which this voter has signed or holds a certified snapshot.
    fn last_final(&self) -> Result<u64, RecoveryError> {
        let signed = self.record.signed.as_ref().map_or(0, |position| position.index);
        let boundary = self.store.first_index().map_err(unreadable)? - 1;
        Ok(signed.max(self.record.certified).max(boundary))
    }

    fn entry(&self, index: u64) -> Result<Entry, RecoveryError> {
        let read = self.store.entries(index, index + 1, None, GetEntriesContext::empty(false));
        read.map_err(unreadable)?
            .pop()
            .ok_or_else(|| unreadable(format_args!("entry {index} is missing")))
    }

    fn position(&self, index: u64) -> Result<Position, RecoveryError> {
        if let Some(base) = self.record.base.as_ref().filter(|base| base.position.index == index) {
            return Ok(base.position.clone());
        }
        let term = self.store.term(index).map_err(unreadable)?;
        let is_stored = index >= self.store.first_index().map_err(unreadable)?;
        let entry = is_stored.then(|| self.entry(index)).transpose()?;
        let sealed = entry.and_then(|entry| Some(Seal::of(&entry)?.link(&entry)));
        Ok(sealed.unwrap_or_else(|| self.notary.origin(term, index)).position)
    }
}

fn at(chain: &[Position], index: u64) -> Option<&Position> {
    chain.get(usize::try_from(index.checked_sub(chain.first()?.index)?).ok()?)
}

/// Returns the last position that `needed` of these chains contain. An honest report reaches back to a
/// certified entry, so every position that could be certified after that appears in it.
fn longest_supported<'a>(
    chains: &[&'a [Position]],
    needed: usize,
) -> Result<&'a Position, RecoveryError> {
    let contains =
        |chain: &[Position], position: &Position| at(chain, position.index) == Some(position);
    let is_supported =
        |position: &&Position| chains.iter().filter(|of| contains(of, position)).count() >= needed;
    let heads: Vec<&Position> =
        chains.iter().filter_map(|chain| chain.iter().rev().find(is_supported)).collect();
    let longest = *heads.iter().max_by_key(|head| head.index).ok_or(RecoveryError::Behind)?;
    // A report that reaches further may have omitted the entries that would have supported a longer chain.
    let is_hidden =
        |chain: &&[Position]| chain.first().is_some_and(|base| base.index > longest.index);
    let conflicts = |head: &&Position| {
        let mut supporters = chains.iter().filter(|chain| contains(chain, longest));
        supporters.any(|chain| at(chain, head.index).is_some_and(|own| own != *head))
    };
    if chains.iter().any(is_hidden) {
        return Err(RecoveryError::Behind);
    }
    if heads.iter().any(conflicts) { Err(RecoveryError::Ambiguous) } else { Ok(longest) }
}

fn unreadable(error: impl std::fmt::Display) -> RecoveryError {
    RecoveryError::Unreadable(error.to_string())
}
