//! Performs the I/O that the replica requests, with one match arm per kind of request.

use super::{ReplicaActor, apply_thread::ApplyRequest, log_thread::LogRequest};
use crate::{
    actors::session_handle::SessionMessage,
    core::{DriverAction, Event, Reply, SessionId},
    ingress,
    pending::Caller,
    quorum::{NodeView, Role},
    replica::{Input, Io, RaftStatus, ReadRefusal, ReaderId, ReplicaStats, RootDue},
    replies::{self, LEADER},
};
use actix::Context;
use matrixai_proto::v1::{Envelope, SubmitReply};
use matrixai_state::drilling::InquiryCase;
use tonic::{Status, metadata::MetadataValue};

/// The interval between scans for worker sessions whose actor has stopped.
const SWEEP_MS: u64 = 1_000;
/// The interval between refreshes of the member list and replication progress, which status
/// displays and peer admission use.
const MEMBERS_EVERY_MS: u64 = 100;

impl ReplicaActor {
    /// Performs the replica's I/O requests in order.
    pub(super) fn perform(&mut self, work: Vec<Io>, ctx: &mut Context<Self>) {
        for io in work {
            match io {
                Io::Core(action) => self.perform_action(action, ctx),
                Io::Send { to, raft } => self.send(to, raft),
                // These threads exit before the replica only after a panic, which they report
                // themselves.
                Io::Write(write) => drop(self.write_queue.send(LogRequest::Write(write))),
                Io::RetryWrites => drop(self.write_queue.send(LogRequest::Retry)),
                Io::Apply { entries, view } => {
                    drop(self.apply_queue.send(ApplyRequest::Apply { entries, view }))
                }
                Io::Restore { index } => drop(self.apply_queue.send(ApplyRequest::Restore(index))),
                Io::SaveSnapshot { header, view } => {
                    self.snapshotting.save(header, view, self.completions(ctx))
                }
                Io::FetchSnapshot { from, reference } => {
                    self.snapshotting.fetch(from, reference, self.completions(ctx))
                }
                Io::DiskFull(missing_bytes) => {
                    self.metrics.disk_full.set(i64::from(missing_bytes.is_some()));
                    self.status.send_modify(|view| view.disk_full = missing_bytes);
                }
                Io::Proposed { envelopes } => {
                    self.metrics.envelopes_per_entry.observe(envelopes as f64)
                }
                Io::View { readers, view } => {
                    readers
                        .into_iter()
                        .for_each(|reader| self.readers.answer(reader, Ok(view.clone())));
                }
                Io::RefuseRead { reader, reason: why } => self.refuse_reader(reader, why),
                Io::Relay { leader, envelope } => self.relay(leader, envelope),
                Io::ComputeRoot(due) => self.compute_root(due, ctx),
                Io::StatusChanged(RaftStatus { role, leader, term }) => {
                    if leader != 0 {
                        self.metrics.record_leader(term, role == Role::Leader);
                    }
                    self.status.send_modify(|view| {
                        (view.role, view.leader, view.term) = (role, leader, term)
                    });
                }
                Io::Stop(reason) => return self.fail(reason, ctx),
            }
        }
    }

    /// Performs an action that the coordinator's pure decision logic (the core) requested.
    fn perform_action(&mut self, action: DriverAction, ctx: &Context<Self>) {
        match action {
            DriverAction::Reply { caller, reply } => self.reply(caller, reply),
            DriverAction::Decided { waited_ms } => {
                self.metrics.propose_seconds.observe(waited_ms as f64 / 1_000.0)
            }
            DriverAction::ToWorker { session, message } => {
                self.send_to_session(session, SessionMessage::Message(message))
            }
            DriverAction::EndSession { session } => {
                self.send_to_session(session, SessionMessage::Replaced)
            }
            DriverAction::Broadcast(status) => self.peers.broadcast(&status),
            DriverAction::Links(links) => self.peers.reconcile(links),
            DriverAction::Inquire(case) => self.inquire(*case, ctx),
        }
    }

    fn send(&mut self, to: u64, raft: Vec<Vec<u8>>) {
        if !self.peers.send(to, raft) {
            self.replica.on(Input::Unreachable { peer: to }, self.now());
        }
    }

    fn reply(&mut self, caller: Caller, reply: Reply) {
        let result = match reply {
            Reply::Decided { index, outcomes } => {
                let outcomes: Vec<_> = outcomes.iter().map(ingress::wire_outcome).collect();
                outcomes
                    .iter()
                    .filter(|outcome| outcome.code != 0)
                    .for_each(|outcome| self.metrics.count_refusal(&outcome.name));
                Ok(SubmitReply { index, outcomes })
            }
            Reply::NotLeader => Err(self.with_leader(Status::failed_precondition(
                "this coordinator is not the leader: send the request to the leader named in the \
                 response metadata, or try again shortly",
            ))),
            Reply::LeadershipLost => Err(self.with_leader(Status::unavailable(
                "leadership was lost before the outcome was known: send the same envelope again",
            ))),
            Reply::Full => Err(Status::resource_exhausted(
                "too many commands are queued: send the same envelope again shortly",
            )),
            Reply::Reused => {
                ingress::Rejection::Refused(matrixai_state::Refusal::IdReused).into_reply()
            }
            Reply::Upgrading => Err(replies::upgrading()),
            Reply::TimedOut => Err(Status::unavailable(
                "no quorum committed the command in time: send the same envelope again",
            )),
        };
        self.callers.answer(caller, result);
    }

    fn refuse_reader(&mut self, reader: ReaderId, reason: ReadRefusal) {
        let status = match reason {
            ReadRefusal::Full => {
                Status::resource_exhausted("too many reads are queued: try again shortly")
            }
            ReadRefusal::Upgrading => replies::upgrading(),
            ReadRefusal::TimedOut => {
                Status::unavailable("no quorum confirmed the read in time: try again shortly")
            }
        };
        self.readers.answer(reader, Err(status));
    }

    /// Adds the leader's address to the status metadata, if a leader is known.
    fn with_leader(&self, mut status: Status) -> Status {
        let leader = self.replica.raft_status().leader;
        if let Some(peer) = self.directory.peer(leader)
            && let Ok(address) = MetadataValue::try_from(&peer.grpc)
        {
            status.metadata_mut().insert(LEADER, address);
        }
        status
    }

    fn send_to_session(&mut self, session: SessionId, message: SessionMessage) {
        let Some(handle) = self.sessions.get(&session) else { return };
        // A worker that does not keep up is disconnected. All its assignments are sent again when
        // it reconnects.
        if handle.actor.try_send(message).is_err() {
            handle.terminate();
            self.sessions.remove(&session);
        }
    }

    /// Forwards this node's own envelope to the leader. The core retries lost envelopes.
    fn relay(&self, leader: u64, envelope: Envelope) {
        let Some(peer) = self.directory.peer(leader) else { return };
        let relay = self.relay.clone();
        self.runtime.spawn(async move {
            if let Err(status) = relay.submit(&peer, envelope).await {
                tracing::debug!(
                    leader = peer.id,
                    status = status.message(),
                    "could not forward this coordinator's own command to the leader"
                );
            }
        });
    }

    /// Computes a state root (the hash of the whole state) on a blocking thread.
    fn compute_root(&self, due: RootDue, ctx: &Context<Self>) {
        let RootDue { epoch, index, view } = due;
        let (runtime, done) = (self.runtime.clone(), self.completions(ctx));
        self.runtime.spawn(async move {
            if let Ok(root) = runtime.spawn_blocking(move || view.root()).await {
                done.send(Input::RootComputed { epoch, index, root });
            }
        });
    }

    /// Runs an inquiry (the recomputation of part of a benchmark work unit) in a background task.
    fn inquire(&self, case: InquiryCase, ctx: &Context<Self>) {
        let (referee, done) = (self.referee.clone(), self.completions(ctx));
        self.runtime.spawn(async move {
            let (unit, shown) = (case.unit, case.shown);
            let found = referee.investigate(case).await;
            done.send(Input::Core(Event::InquiryFinished { unit, shown, found }));
        });
    }

    pub(super) fn publish_status(&mut self) {
        let stats = self.replica.stats();
        let sessions = u32::try_from(stats.sessions).unwrap_or(u32::MAX);
        let now = self.now();
        let refresh_due = now.saturating_sub(self.members_at) >= MEMBERS_EVERY_MS;
        if refresh_due {
            self.members_at = now;
        }
        self.status.send_if_modified(|view| {
            let ReplicaStats { committed, applied, first, snapshot, .. } = stats;
            let new = NodeView {
                committed,
                applied,
                sessions,
                log_first: first,
                snapshot,
                ..view.clone()
            };
            let changed = *view != new;
            *view = new;
            changed
        });
        if refresh_due {
            let node = self.replica.node();
            let (members, progress) = (node.status().members, node.progress());
            let ledger_ms = self.replica.ledger_ms().unwrap_or(0);
            self.status.send_modify(|view| {
                (view.members, view.progress, view.ledger_ms) = (members, progress, ledger_ms);
                view.tolerates = node.committee().map_or(0, |committee| committee.tolerates);
                view.evidence = node.evidence().to_vec();
            });
        }
        let gauge = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
        self.metrics.applied_index.set(gauge(stats.applied));
        self.metrics.committed_index.set(gauge(stats.committed));
        self.metrics.term.set(gauge(stats.term));
        self.metrics
            .log_entries
            .set(gauge(stats.committed.saturating_add(1).saturating_sub(stats.first)));
        self.metrics.snapshot_index.set(gauge(stats.snapshot));
        self.metrics.sessions.set(i64::from(sessions));
        self.metrics.set_role(self.replica.raft_status().role.as_str());
    }

    /// Periodically removes worker sessions whose actor stopped without notifying the replica.
    pub(super) fn sweep_sessions(&mut self) {
        let now = self.now();
        if now.saturating_sub(self.swept_at) < SWEEP_MS {
            return;
        }
        self.swept_at = now;
        self.sessions.retain(|_, handle| handle.actor.connected());
        let sessions = &self.sessions;
        self.replica.retain_sessions(|session| sessions.contains_key(&session));
    }
}
