//! Starts, ticks and crashes the simulated coordinators, and delivers their inputs.

use super::{Event, Frame, Host, Requester, TICK_MS, World};
use crate::sim::{
    checks::{CheckResult, Violation},
    clock::Micros,
    coverage::Case,
    faults::CrashPoint,
    process::{Output, Process, Task, copy_archive_file, copy_snapshot},
};
use matrixai_coordinator::{
    admission::NotAdmitted,
    core::{self, PeerRefusal},
    pending::PendingEnvelope,
    reads::ReadMode,
    replica::Input,
    snapshots::SnapshotRef,
};
use std::rc::Rc;

/// The interval at which a node checks whether files of its log archive are missing.
const SEGMENTS_EVERY_US: Micros = 2_000_000;
/// For one in this many snapshots fetched from another node, the sync to disk fails.
const SYNC_FAILURE_ONE_IN: u64 = 8;
/// Fragments of the error messages for a full disk, from the log store and from other files.
const NO_SPACE: [&str; 2] = ["no space left", "the disk is full"];

impl World {
    pub(super) fn host(&mut self, node: u64) -> &mut Host {
        &mut self.hosts[node as usize - 1]
    }

    pub(super) fn nodes(&self) -> Vec<u64> {
        (1..=self.hosts.len() as u64).collect()
    }

    /// Returns the simulated coordinators that have not left the cluster permanently.
    pub(super) fn present(&self) -> Vec<u64> {
        self.hosts.iter().filter(|host| !host.gone).map(|host| host.identity.id).collect()
    }

    /// Returns the nodes whose process is running.
    pub(super) fn running(&self) -> Vec<u64> {
        self.hosts
            .iter()
            .filter(|host| host.process.is_some())
            .map(|host| host.identity.id)
            .collect()
    }

    /// Starts a node from the contents of its disk.
    ///
    /// # Errors
    /// Fails if the node does not start although its disk is undamaged.
    pub(super) fn start(&mut self, node: u64) -> CheckResult {
        let at = self.now;
        let boot = self.rng.word();
        let host = self.host(node);
        host.incarnation += 1;
        let disk = host.disk.next_incarnation();
        let monotonic = host.clock.now_ms(at);
        match Process::start(&host.identity, &disk, &host.directory, boot, monotonic) {
            Ok(process) => {
                let index = process.view().index();
                host.process = Some(process);
                host.stopped_until = at;
                host.busy_until.clear();
                let incarnation = host.incarnation;
                self.checks.log.started(node, index);
                let first = self.rng.between(1_000, TICK_MS * 1_000);
                self.after(first, Event::Tick { node, incarnation });
                Ok(())
            }
            Err(_) if host.flipped => {
                host.gone = true;
                self.coverage.point("flipped bit found at start");
                Ok(())
            }
            // The process reports the full disk and exits, and its supervisor restarts it later.
            Err(reason)
                if host.disk.is_space_limited()
                    && NO_SPACE.iter().any(|text| reason.contains(text)) =>
            {
                self.coverage.point("a start on a full disk was given up");
                self.crash(node, false);
                let pause = self.plan.downtime();
                self.after(pause, Event::Restart { node });
                Ok(())
            }
            Err(reason) => Err(Violation {
                invariant: "a node starts again on its own disk",
                details: format!("node {node} at {} us: {reason}", self.now),
            }),
        }
    }

    pub(super) fn restart(&mut self, node: u64) -> CheckResult {
        if self.long_outages.get(&node) == Some(&false) {
            return Ok(());
        }
        let host = self.host(node);
        if host.process.is_some() || host.gone { Ok(()) } else { self.start(node) }
    }

    /// Kills a node's process. If `power` is true, unsynced data on its disk may also be lost.
    pub(super) fn crash(&mut self, node: u64, power: bool) {
        let host = self.host(node);
        // Invalidate the disk handles before dropping the process, because raft-engine writes to
        // the disk when it is closed.
        host.disk.crash(power);
        host.process = None;
        self.drop_sessions(node);
    }

    /// Delivers inputs to a node if it is running, and handles the resulting outputs.
    pub(super) fn on(&mut self, node: u64, inputs: impl IntoIterator<Item = Input>) -> CheckResult {
        let now = self.now;
        let host = self.host(node);
        let Some(process) = &mut host.process else { return Ok(()) };
        let outputs = process.on(inputs, host.clock.now_ms(now));
        self.handle_outputs(node, outputs)
    }

    /// Runs a process's task, crashing before or after it if a crash is scheduled there.
    pub(super) fn task(&mut self, node: u64, incarnation: u64, task: Task) -> CheckResult {
        if self.host(node).incarnation != incarnation || self.host(node).process.is_none() {
            return Ok(());
        }
        if self.postponed(node, || Event::Task { node, incarnation, task }) {
            return Ok(());
        }
        let (now, known) = (self.now, self.checks.log.last());
        let host = self.host(node);
        let trap = host.crash_at.take_if(|(name, _)| *name == task.name());
        if trap.is_none_or(|(_, when)| when != CrashPoint::Before)
            && let Some(process) = &mut host.process
        {
            let outputs = process.perform(task, known, host.clock.now_ms(now));
            if trap.is_none_or(|(_, when)| when == CrashPoint::AfterOutput) {
                self.handle_outputs(node, outputs)?;
            }
        }
        let Some((name, when)) = trap else { return Ok(()) };
        self.coverage.crash_point(name, when);
        self.crash(node, true);
        let pause = self.plan.downtime();
        self.after(pause, Event::Restart { node });
        Ok(())
    }

    /// Schedules a node's background task to complete after a random duration.
    pub(super) fn schedule_task(&mut self, node: u64, task: Task) {
        let (low, high): (Micros, Micros) = match task {
            Task::WriteLog => (100, 2_000),
            Task::AcknowledgeWrite(_) => (1, 20),
            Task::Apply => (20, 300),
            Task::SaveSnapshot => (20_000, 800_000),
            Task::ComputeRoot => (5_000, 50_000),
            Task::Archive => (50, 5_000),
        };
        let mut takes = self.rng.between(low, high);
        if self.rng.one_in(200) {
            takes *= 20;
        }
        let now = self.now;
        let lags = task == Task::Apply && self.host(node).lags_until > now;
        let wait = if lags { self.plan.lag() } else { 0 };
        let host = self.host(node);
        let incarnation = host.incarnation;
        let until = host.busy_until.entry(task.name()).or_default();
        if task == Task::Apply {
            *until = (*until).max(host.replays_until);
        }
        // An overloaded machine runs all its pending work together once it gets to it.
        *until = if lags { (*until).max(now + wait) } else { (*until).max(now) + takes };
        let at = *until;
        self.after(at - now, Event::Task { node, incarnation, task });
    }

    /// Completes a snapshot transfer between two nodes, which may have failed on the way.
    pub(super) fn fetched(
        &mut self,
        node: u64,
        incarnation: u64,
        from: u64,
        reference: &SnapshotRef,
    ) -> CheckResult {
        if self.host(node).incarnation != incarnation {
            return Ok(());
        }
        let cut = self.net.is_cut(node, from) || self.net.is_cut(from, node) || self.rng.one_in(8);
        let source = self.host(from).process.as_ref().map(|process| process.snapshots().clone());
        let target = self.host(node).process.as_ref().map(|process| process.snapshots().clone());
        if !cut && self.rng.one_in(SYNC_FAILURE_ONE_IN) {
            self.host(node).disk.fail_sync();
            self.host(node).fetch_sync_failed = true;
            self.coverage.point("a fetched snapshot could not be synced");
        }
        let arrived = match (source, target) {
            (Some(source), Some(target)) if !cut => {
                copy_snapshot(&source, &target, reference, usize::MAX).unwrap_or(false)
            }
            _ => false,
        };
        let index = reference.index;
        if arrived {
            // Data that the failed sync dropped is missed only after a power cut, and only until
            // the node has saved a snapshot of its own.
            if std::mem::take(&mut self.host(node).fetch_sync_failed) && !self.healing {
                let operations = self.plan.operations_before_cut();
                self.host(node).disk.cut_in(operations);
            }
            // The node's log starts after the snapshot from now on, however long the node takes to
            // load it.
            self.checks.archive.skipped_to(node, index);
            self.on(node, [Input::SnapshotFetched { index }])
        } else {
            self.on(node, [Input::FetchFailed { index }])
        }
    }

    /// Makes a node fetch its most recent missing archive file from a random peer.
    pub(super) fn fetch_archive_file(&mut self, node: u64) -> CheckResult {
        self.after(SEGMENTS_EVERY_US, Event::Segments { node });
        let Some(process) = &self.host(node).process else { return Ok(()) };
        let (head, first) = process.archived();
        let (missing, target) = (process.missing_archive_file(), process.archive_store().clone());
        self.checks.archive.check_contiguous(node, head, first)?;
        let Some((epoch, hash)) = missing else { return Ok(()) };
        let from = *self.rng.pick(&self.nodes());
        let source =
            self.host(from).process.as_ref().map(|process| process.archive_store().clone());
        let Some(source) = source.filter(|_| from != node && !self.net.is_cut(from, node)) else {
            return Ok(());
        };
        // Errors from a full or damaged disk are ignored, because the fetch is retried later.
        if copy_archive_file(&source, &target, epoch, hash) == Ok(true) {
            self.coverage.point("archive: a segment was fetched");
        }
        Ok(())
    }

    fn handle_outputs(&mut self, node: u64, outputs: Vec<Output>) -> CheckResult {
        let host = self.host(node);
        if host.disk.is_cut() {
            // The power failed during this step, so the process's outputs are discarded.
            self.coverage.point("power cut inside a write");
            self.crash(node, true);
            let pause = self.plan.downtime();
            self.after(pause, Event::Restart { node });
            return Ok(());
        }
        outputs.into_iter().try_for_each(|output| self.output(node, output))
    }

    /// Reschedules an event if the node is paused, and returns whether it did so.
    pub(super) fn postponed(&mut self, node: u64, event: impl FnOnce() -> Event) -> bool {
        let (now, until) = (self.now, self.host(node).stopped_until);
        if until > now && self.host(node).process.is_some() {
            self.after(until - now, event());
            return true;
        }
        false
    }

    pub(super) fn tick(&mut self, node: u64, incarnation: u64) -> CheckResult {
        if self.host(node).incarnation != incarnation || self.host(node).process.is_none() {
            return Ok(());
        }
        if self.postponed(node, || Event::Tick { node, incarnation }) {
            return Ok(());
        }
        self.correct_sole_voter_clock(node);
        let now = self.now;
        let wall_ms = self.host(node).clock.wall_ms(now);
        self.after(TICK_MS * 1_000, Event::Tick { node, incarnation });
        self.on(node, [Input::Tick { wall_ms }])
    }

    pub(super) fn frame(&mut self, to: u64, frame: Rc<Frame>) -> CheckResult {
        if self.postponed(to, || Event::Frame { to, frame: frame.clone() }) {
            return Ok(());
        }
        if let Some(reason) = self.refusal(to, frame.from) {
            let delay = self.net.delay();
            if !self.net.is_cut(to, frame.from) {
                self.after(delay, Event::Refused { node: frame.from, by: to, reason });
            }
            return Ok(());
        }
        self.trace.add(frame.from << 8 | to);
        frame.raft.iter().for_each(|message| self.trace.add_bytes(message));
        let Frame { from, raft, status } = Rc::unwrap_or_clone(frame);
        self.on(to, [Input::Peer { from, raft, status }])
    }

    /// Returns the reason why a node rejects messages from a peer, if it does.
    fn refusal(&mut self, node: u64, from: u64) -> Option<PeerRefusal> {
        let (reason, point) = match self.host(node).process.as_ref()?.admits(from).err()? {
            NotAdmitted::Removed => (PeerRefusal::Removed, "a removed coordinator was refused"),
            NotAdmitted::Unknown { highest_known: knows } => {
                let leads = self.healing && self.leader() == Some(from) && !self.is_removed(node);
                self.coverage.case(Case::UnknownLeaderDuringRecovery, leads);
                (PeerRefusal::Unknown { highest_known: knows }, "a stranger was refused")
            }
            NotAdmitted::Impostor => unreachable!("frames come from those whose number they name"),
        };
        self.coverage.point(point);
        Some(reason)
    }

    pub(super) fn submit(
        &mut self,
        node: u64,
        envelopes: Vec<(Requester, PendingEnvelope)>,
    ) -> CheckResult {
        if self.host(node).stopped_until > self.now && self.host(node).process.is_some() {
            let wait = self.host(node).stopped_until - self.now;
            self.after(wait, Event::Submit { node, envelopes });
            return Ok(());
        }
        let mut numbered = Vec::with_capacity(envelopes.len());
        for (requester, envelope) in envelopes {
            self.next_caller += 1;
            self.callers.insert(self.next_caller, requester);
            numbered
                .push(Input::Core(core::Event::Submitted { caller: self.next_caller, envelope }));
        }
        self.on(node, numbered)
    }

    pub(super) fn view(&mut self, node: u64, read: u64) -> CheckResult {
        if self.postponed(node, || Event::View { node, read }) {
            return Ok(());
        }
        if self.host(node).process.is_none() {
            self.after(1_000, Event::Viewed { read, seen: None });
        }
        let bound_ms = self.clients.reading(read).and_then(|reading| reading.bound_ms);
        let mode = bound_ms.map_or(ReadMode::Linearizable, |age_ms| ReadMode::Bounded { age_ms });
        self.on(node, [Input::View { reader: read, mode }])
    }

    /// Checks that all running members have equal state roots and a valid state.
    pub(super) fn compare_states(&mut self) -> CheckResult {
        let views: Vec<_> = self
            .hosts
            .iter()
            .filter_map(|host| Some((host.identity.id, host.process.as_ref()?.state())))
            .collect();
        let members = self.members();
        let views: Vec<_> = views.into_iter().filter(|(node, _)| members.contains(node)).collect();
        let roots: Vec<_> = views.iter().map(|(node, view)| (*node, view.root())).collect();
        self.checks.roots.at_end(&roots)?;
        let (_, view) = views.first().ok_or_else(|| Violation {
            invariant: "convergence",
            details: "after healing no node runs".to_owned(),
        })?;
        crate::sim::checks::money::ConservationChecker::check_all_invariants(view)?;
        self.quorum_runs()
    }
}
