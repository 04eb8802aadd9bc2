//! Delivers the coordinators' outputs to their recipients and passes them to the invariant
//! checkers.

use super::{Event, Frame, Requester, WorkerMessage, World};
use crate::sim::{
    checks::{AppliedEntry, CheckResult, FirstApplication, ensure},
    client::waiting,
    disk::SYNC_FAILURE,
    drills, entries,
    process::{Output, sealed},
};
use matrixai_coordinator::{
    core::{self, DriverAction, Role},
    referee::InquiryOutcome,
    replica::{Input, Io},
};
use matrixai_proto::v1::PeerStatus;
use std::rc::Rc;

/// The range of a snapshot transfer's duration, in microseconds.
const FETCH_US: (u64, u64) = (5_000, 400_000);

impl World {
    pub(super) fn output(&mut self, node: u64, output: Output) -> CheckResult {
        match output {
            Output::Io(io) => self.io(node, *io),
            Output::Later(task) => {
                self.schedule_task(node, task);
                Ok(())
            }
            Output::Applied { entry, applied, states: Some((before, after)) } => {
                self.newest = after.clone();
                self.add_new_hosts(&after, node);
                self.minimum |= !after.policy().minimum_balance.is_zero();
                let seen = AppliedEntry { node, entry: &entry, applied: &applied };
                self.applied_first(FirstApplication { seen, before: &before, after: &after })
            }
            Output::Applied { entry, applied, states: None } => {
                self.checks.applied_again(AppliedEntry { node, entry: &entry, applied: &applied })
            }
            Output::Restored(index) => {
                self.installed += 1;
                self.trace.add(index);
                self.checks.archive.skipped_to(node, index);
                self.checks.log.restored(node, index)
            }
            Output::Saved(index) => {
                self.snapshots += 1;
                self.trace.add(index);
                Ok(())
            }
            Output::Root { epoch, root } => {
                self.trace.add(epoch);
                self.checks.roots.computed(node, epoch, root)
            }
            Output::Sealed(segment) => {
                self.checks.archive.sealed(node, &segment)?;
                self.on(node, [sealed(&segment)])
            }
            Output::Skipped(index) => {
                self.coverage.point("archive: went on behind an attested epoch");
                self.checks.archive.skipped_to(node, index);
                Ok(())
            }
            Output::NotArchived(why) => {
                let refuses = self.host(node).disk.is_space_limited() || why.contains(SYNC_FAILURE);
                self.coverage.point("archive: the disk was full");
                ensure("an archive fails only for its disk", refuses, || {
                    format!("node {node}: {why}")
                })
            }
            Output::Stop(reason) => self.stopped(node, &reason),
        }
    }

    fn io(&mut self, node: u64, io: Io) -> CheckResult {
        match io {
            Io::Send { to, raft } => {
                if self.host(node).links.contains(&to) {
                    self.frame_to(node, to, raft, None);
                }
            }
            Io::Core(DriverAction::Broadcast(status)) => {
                for to in self.host(node).links.clone() {
                    self.frame_to(node, to, Vec::new(), Some(status.clone()));
                }
            }
            Io::Core(DriverAction::Reply { caller, reply }) => {
                if let Some(requester) =
                    self.callers.remove(&caller).filter(|requester| *requester != Requester::Nobody)
                {
                    let delay = self.net.delay();
                    self.after(delay, Event::Replied { requester, node, reply });
                }
            }
            Io::View { readers, view } => {
                for read in readers {
                    let Some(reading) = self.clients.reading(read) else { continue };
                    let balance = view.account(reading.account).map(|row| row.balance.units());
                    let delay = self.net.delay();
                    self.after(delay, Event::Viewed { read, seen: Some((balance, view.index())) });
                }
            }
            Io::RefuseRead { reader, .. } => {
                self.after(1_000, Event::Viewed { read: reader, seen: None })
            }
            Io::Core(DriverAction::ToWorker { session, message }) => {
                self.send_to_worker(session, WorkerMessage::Message(message))
            }
            Io::Core(DriverAction::EndSession { session }) => {
                self.send_to_worker(session, WorkerMessage::End)
            }
            Io::Relay { leader, envelope } => {
                if leader != 0 {
                    for delay in self.net.arrivals(node, leader) {
                        let envelopes = vec![(Requester::Nobody, waiting(&envelope))];
                        self.after(delay, Event::Submit { node: leader, envelopes });
                    }
                }
            }
            Io::Core(DriverAction::Inquire(case)) => {
                let found = Some(InquiryOutcome { wrong: drills::wrong_parties(&case), row: None });
                let found =
                    core::Event::InquiryFinished { unit: case.unit, shown: case.shown, found };
                return self.on(node, [Input::Core(found)]);
            }
            Io::FetchSnapshot { from, reference } => {
                let (life, delay) =
                    (self.host(node).incarnation, self.rng.between(FETCH_US.0, FETCH_US.1));
                self.after(delay, Event::Fetched { node, incarnation: life, from, reference });
            }
            Io::StatusChanged(place) => {
                self.trace.add(place.term);
                if place.role == Role::Leader {
                    self.after(0, Event::IsolateLeader { node });
                    return self.checks.election.claimed(node, place.term);
                }
            }
            Io::DiskFull(Some(_)) => self.coverage.point("a full disk was reported"),
            Io::DiskFull(None) => self.coverage.point("a full disk had room again"),
            Io::Core(DriverAction::Links(links)) => {
                self.host(node).links = links.into_iter().map(|link| link.id).collect();
            }
            Io::Core(DriverAction::Decided { .. }) | Io::Proposed { .. } => {}
            Io::Write(_)
            | Io::RetryWrites
            | Io::Apply { .. }
            | Io::Restore { .. }
            | Io::SaveSnapshot { .. }
            | Io::ComputeRoot(_)
            | Io::Stop(_) => unreachable!("the process keeps these for itself"),
        }
        Ok(())
    }

    fn frame_to(&mut self, from: u64, to: u64, raft: Vec<Vec<u8>>, status: Option<PeerStatus>) {
        let frame = Rc::new(Frame { from, raft, status });
        for delay in self.net.arrivals(from, to) {
            self.after(delay, Event::Frame { to, frame: frame.clone() });
        }
    }

    fn applied_first(&mut self, first: FirstApplication<'_>) -> CheckResult {
        let AppliedEntry { entry, applied, .. } = first.seen;
        let (commands, unread) = entries::read(&entry.data, applied);
        self.trace.add(entry.index);
        self.coverage.record_commands(&commands, &unread);
        let true_ms = self.true_ms();
        self.checks.applied_first(first, true_ms, &commands, &mut self.coverage)
    }

    /// Handles a process that stopped itself, which is allowed only if it was removed or its disk
    /// is full or damaged.
    fn stopped(&mut self, node: u64, reason: &str) -> CheckResult {
        let host = self.host(node);
        let (short, flipped) = (host.disk.is_space_limited(), host.flipped);
        if self.is_removed(node) {
            self.coverage.point("a removed coordinator stopped");
            self.crash(node, false);
            self.host(node).gone = true;
            return Ok(());
        }
        let host = self.host(node);
        let (short, flipped) = (host.disk.is_space_limited() || short, host.flipped || flipped);
        ensure("a node stops only for its disk", short || flipped, || {
            format!("node {node} stopped: {reason}")
        })?;
        self.coverage.point(if short {
            "stopped by a full disk"
        } else {
            "stopped by a flipped bit"
        });
        self.crash(node, false);
        if flipped && !short {
            self.host(node).gone = true;
            return Ok(());
        }
        let pause = self.plan.downtime();
        self.after(pause, Event::Restart { node });
        Ok(())
    }
}
