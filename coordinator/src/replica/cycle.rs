//! One cycle of the consensus node: collecting what it needs sent, written, fetched, applied and
//! confirmed, and handling the completions.

use super::{
    Replica,
    types::{Io, RaftStatus},
};
use crate::{
    core::Event,
    quorum::{NoSpace, Role},
    snapshots::{SnapshotHeader, SnapshotRef},
};
use matrixai_consensus::{
    Error, LogStore, Members, Message, Output, SnapshotMeta, SnapshotOffer, StoreError,
};
use std::collections::BTreeMap;

impl<S: LogStore> Replica<S> {
    pub(super) fn cycle(&mut self, now: u64) -> Result<(), Error> {
        let work = &mut self.work;
        let mut output = self.node.ready(&mut |messages| send(messages, work))?;
        if let Some(write) = output.write.take() {
            if std::mem::take(&mut self.proposed) {
                self.proposed_writes.push_back(write.number());
            }
            self.work.push(Io::Write(write));
        }
        self.update_role(&output, now);
        if let Some(index) = output.restore {
            self.restore(index, now);
        }
        self.snapshot_due = output.snapshot_due.or(self.snapshot_due);
        self.apply(output.committed, now);
        if let Some(offer) = output.snapshot_offer {
            self.fetch(&offer);
        }
        if output.snapshot_wanted {
            self.compaction.snapshot_requested();
        }
        for (context, index) in output.reads {
            self.reads.confirmed(context, index);
        }
        self.answer_reads();
        Ok(())
    }

    pub(super) fn written(&mut self, number: u64) {
        if let Some(NoSpace { path, .. }) = self.disk.on_success() {
            tracing::info!(path = %path.display(), "writes to the log have resumed");
            self.work.push(Io::DiskFull(None));
        }
        self.proposed_writes.retain(|proposed| *proposed > number);
        let work = &mut self.work;
        if let Err(error) = self.node.written(number, &mut |messages| send(messages, work)) {
            self.stop(error.to_string());
        }
    }

    pub(super) fn write_failed(&mut self, error: StoreError, now: u64) {
        let message = error.to_string();
        let no_space = match error {
            StoreError::NoSpace { path, needed } => NoSpace { path, needed },
            StoreError::NoDescriptors { path } => NoSpace { path, needed: 0 },
            StoreError::Io { .. } | StoreError::Locked { .. } | StoreError::Damaged { .. } => {
                return self.stop(message);
            }
        };
        self.work.push(Io::DiskFull(Some(no_space.clone())));
        if self.disk.on_failure(no_space, now) {
            tracing::error!(
                why = message,
                "cannot write the log; this coordinator cannot lead or acknowledge entries until \
                 it can"
            );
        }
        self.node.step_down();
    }

    /// Compacts the log as far as the snapshots allow, and starts a new snapshot if one is due.
    pub(super) fn take_snapshot(&mut self, now: u64) {
        if let Some(through) = self
            .compaction
            .take_compaction_index()
            .filter(|through| *through >= self.node.status().first)
        {
            self.node.compact(through);
        }
        if let Some(header) = self.compaction.begin(&self.views.newest, now) {
            self.work.push(Io::SaveSnapshot { header, view: self.views.newest.clone() });
        }
    }

    pub(super) fn snapshot_saved(&mut self, header: &SnapshotHeader, reference: &SnapshotRef) {
        let Ok(members) = Members::decode(&header.members) else {
            return self
                .stop("a snapshot written by this process has an invalid member list".to_owned());
        };
        self.compaction.finished(header.index);
        let data = reference.encode();
        self.node.snapshot_taken(SnapshotMeta {
            index: header.index,
            term: header.term,
            members,
            data,
        });
    }

    pub(super) fn snapshot_fetched(&mut self, index: u64) {
        if let Err(error) = self.node.snapshot_fetched(index) {
            self.stop(error.to_string());
        }
    }

    fn fetch(&mut self, offer: &SnapshotOffer) {
        let SnapshotOffer { from, index, .. } = *offer;
        match SnapshotRef::decode(&offer.data).filter(|reference| reference.index == index) {
            Some(reference) => self.work.push(Io::FetchSnapshot { from, reference }),
            None => {
                tracing::warn!(
                    from,
                    index,
                    "a peer offered a snapshot whose reference this release cannot decode"
                );
                self.node.snapshot_failed(index);
            }
        }
    }

    /// Notifies the core of a change in this node's Raft role, leader or term.
    fn update_role(&mut self, output: &Output, now: u64) {
        let role = match output.role {
            matrixai_consensus::Role::Leader => Role::Leader,
            matrixai_consensus::Role::Candidate | matrixai_consensus::Role::PreCandidate => {
                Role::Candidate
            }
            matrixai_consensus::Role::Follower => Role::Follower,
        };
        let status = RaftStatus { role, leader: output.leader, term: output.term };
        let known = std::mem::replace(&mut self.raft_status, status);
        if known == status {
            return;
        }
        if known.role != role || known.leader != status.leader {
            tracing::info!(
                role = role.as_str(),
                leader = status.leader,
                term = status.term,
                "the Raft role or leader changed"
            );
        }
        self.work.push(Io::StatusChanged(status));
        // Leading in a new term counts as losing and regaining leadership, so that the waiting
        // periods of a new leader apply.
        if known.role == Role::Leader && role == Role::Leader {
            self.event(Event::Role { role: Role::Follower, leader: 0 }, now);
        }
        self.event(Event::Role { role, leader: status.leader }, now);
    }
}

/// Groups messages into one send request per recipient, preserving their order.
fn send(messages: Vec<Message>, work: &mut Vec<Io>) {
    let mut sorted: BTreeMap<u64, Vec<Vec<u8>>> = BTreeMap::new();
    for message in messages {
        sorted.entry(message.to).or_default().push(message.bytes);
    }
    work.extend(sorted.into_iter().map(|(to, raft)| Io::Send { to, raft }));
}
