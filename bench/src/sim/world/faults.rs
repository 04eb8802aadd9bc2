//! Injects faults into a simulation and ends them.

use super::{Event, FAULT_PHASE_US, World};
use crate::sim::{
    checks::{CheckResult, ensure},
    clock::Micros,
    faults::Fault,
    process::Process,
};

/// The time for which a coordinator remembers a peer's clock reading, even after the peer has gone.
const READING_LIFE_US: Micros = 60_000_000;

/// The time that resumed machines need to hear from each other, followed by the maximum lag of
/// ledger time behind true time after that.
const SETTLED_US: Micros = 8_000_000;
const BEHIND_MS_MAX: u64 = 5_000;

impl World {
    pub(super) fn leader(&self) -> Option<u64> {
        let leads =
            |host: &&super::Host| host.process.as_ref().is_some_and(|process| process.is_leader());
        self.hosts.iter().find(leads).map(|host| host.identity.id)
    }

    pub(super) fn next_fault(&mut self) -> CheckResult {
        if self.healing {
            return Ok(());
        }
        let pause = self.plan.pause();
        self.after(pause, Event::Fault);
        let leader = self.leader();
        let nodes = self.present();
        let fault = self.plan.next_fault(&nodes, leader, self.workers.len() as u64);
        if self.inject(&fault) {
            self.faults += 1;
            self.coverage.point(fault.name());
        }
        Ok(())
    }

    /// Injects a fault and returns whether that was possible.
    fn inject(&mut self, fault: &Fault) -> bool {
        let lasts = self.plan.duration();
        match fault {
            Fault::Crash { nodes, power } => self.crash_all(nodes, *power),
            Fault::PowerCut { node, operations } => self.host(*node).disk.cut_in(*operations),
            Fault::AtTask { node, task, when } => self.host(*node).crash_at = Some((*task, *when)),
            Fault::Stop { node } => {
                let until = self.now + lasts;
                self.host(*node).stopped_until = until;
            }
            Fault::Lag { node } => self.slow_down(*node, lasts),
            Fault::Partition { side } => {
                let others: Vec<u64> =
                    self.nodes().into_iter().filter(|node| !side.contains(node)).collect();
                for (a, b) in side.iter().flat_map(|a| others.iter().map(move |b| (*a, *b))) {
                    self.net.cut(a, b);
                    self.net.cut(b, a);
                }
                self.after(lasts, Event::FaultEnds(fault.clone()));
            }
            Fault::LongOutage { node, cut } => {
                let away = self.plan.outage_duration();
                if !self.start_long_outage(*node, *cut) {
                    return false;
                }
                self.after(away, Event::FaultEnds(fault.clone()));
            }
            Fault::IsolateLeaders { leaders } => {
                self.leaders_to_isolate = *leaders;
                if let Some(leader) = self.leader() {
                    return self.isolate_leader(leader).is_ok();
                }
            }
            Fault::OneWay { from, to } => {
                self.net.cut(*from, *to);
                self.after(lasts, Event::FaultEnds(fault.clone()));
            }
            Fault::BadNetwork => {
                self.net.set_bad(true);
                self.after(lasts, Event::FaultEnds(fault.clone()));
            }
            Fault::ClockJump { node, by_ms } => return self.set_clock(*node, *by_ms, lasts),
            Fault::DeadBattery { nodes, node, behind_ms } => {
                if !self.set_clock(*node, -behind_ms, lasts) {
                    return false;
                }
                self.restart_with_slow_clock(nodes, *node, lasts);
            }
            Fault::DiskFull { node, bytes } => {
                self.host(*node).disk.set_free_space(Some(*bytes));
                self.after(lasts, Event::FaultEnds(fault.clone()));
            }
            Fault::Sleep { lasts } => {
                let until = self.now + lasts;
                // The machines must resume before the recovery phase, and a paused machine cannot
                // be suspended again.
                if until > FAULT_PHASE_US
                    || self.hosts.iter().any(|host| host.stopped_until > self.now)
                {
                    return false;
                }
                self.hosts.iter_mut().for_each(|host| host.stopped_until = until);
                self.after(*lasts, Event::FaultEnds(fault.clone()));
            }
            Fault::BadSector { node } => return self.damage_snapshot(*node),
            Fault::SyncFails { node } => self.host(*node).disk.fail_sync(),
            Fault::BitFlip { node } => return self.flip(*node),
            Fault::DiskLost { node } => return self.lose_disk(*node),
            Fault::WorkerCrash { worker } => {
                let worker = *worker as usize;
                self.crash_worker(worker);
                let down = self.plan.downtime();
                self.after(down, Event::WorkerRestart { worker });
            }
            Fault::WorkerOutage { worker, lasts } => self.cut_worker(*worker as usize, *lasts),
            Fault::AddressChange { worker } => self.cut_worker(*worker as usize, 0),
        }
        true
    }

    fn crash_all(&mut self, nodes: &[u64], power: bool) {
        let busy = power && nodes.len() > 1 && self.plan.busy();
        for node in nodes {
            self.crash(*node, power);
            let down = self.plan.downtime();
            if busy {
                let lasts = self.plan.duration();
                self.slow_down(*node, down + lasts);
            }
            self.after(down, Event::Restart { node: *node });
        }
    }

    /// Cuts the power of these nodes. The one with the slow clock restarts first, so that it is in
    /// the first majority. All take seconds to replay their logs, so the next leader stamps entries
    /// before it knows its predecessor's timestamps.
    fn restart_with_slow_clock(&mut self, nodes: &[u64], slow: u64, lasts: Micros) {
        let mut downtimes: Vec<Micros> = nodes.iter().map(|_| self.plan.downtime()).collect();
        downtimes.sort_unstable();
        let longest = downtimes.last().copied().unwrap_or(0);
        let replays_until = (self.now + longest + lasts).min(FAULT_PHASE_US);
        let others = nodes.iter().copied().filter(|node| *node != slow);
        for (node, down) in [slow].into_iter().chain(others).zip(downtimes) {
            self.crash(node, true);
            self.host(node).replays_until = replays_until;
            self.after(down, Event::Restart { node });
        }
    }

    /// Makes a coordinator's machine apply log entries slowly for a while.
    fn slow_down(&mut self, node: u64, lasts: Micros) {
        let until = self.now + lasts;
        self.host(node).lags_until = until;
    }

    /// Starts a long outage of a node and returns whether that was possible.
    fn start_long_outage(&mut self, node: u64, cut: bool) -> bool {
        // Two simultaneous long outages would stall most clusters for their whole duration.
        if !self.long_outages.is_empty() {
            return false;
        }
        self.long_outages.insert(node, cut);
        if cut {
            self.isolate(node);
        } else {
            self.crash(node, true);
        }
        true
    }

    /// Takes a node out until the recovery phase. The node must then catch up with all changes
    /// without the help of further faults.
    pub(super) fn leave(&mut self) -> CheckResult {
        let nodes = self.present();
        let fault = self.plan.long_outage(&nodes);
        if let Fault::LongOutage { node, cut } = fault
            && self.start_long_outage(node, cut)
        {
            self.faults += 1;
            self.coverage.point("absent until the healing");
        }
        Ok(())
    }

    /// Steps a node's wall clock, schedules its correction, and returns whether that was possible.
    /// Only one clock is wrong at a time, because a majority of wrong clocks would define the time.
    fn set_clock(&mut self, node: u64, by_ms: i64, lasts: Micros) -> bool {
        if self.now < self.jumped_until {
            return false;
        }
        self.jumped_until = self.now + 4 * lasts + READING_LIFE_US;
        self.host(node).clock.jump(by_ms);
        self.wrong_clock = Some((node, by_ms));
        self.after(4 * lasts, Event::FaultEnds(Fault::ClockJump { node, by_ms }));
        true
    }

    pub(super) fn correct_clock(&mut self, node: u64) {
        if let Some((_, by_ms)) = self.wrong_clock.take_if(|(wrong, _)| *wrong == node) {
            self.host(node).clock.jump(-by_ms);
        }
    }

    /// Corrects a node's clock before it is read if the node is the only voter, because its clock
    /// then defines the time.
    pub(super) fn correct_sole_voter_clock(&mut self, node: u64) {
        let Some(process) = &self.host(node).process else { return };
        if process.members().voters().eq([node]) && !process.members().is_joint() {
            self.correct_clock(node);
        }
    }

    /// Partitions a node from all other nodes of the simulated network.
    fn isolate(&mut self, node: u64) {
        for other in self.nodes() {
            self.net.cut(node, other);
            self.net.cut(other, node);
        }
    }

    /// Heals the network, except for nodes in a long outage and the isolated leader.
    fn reconnect(&mut self) {
        self.net.heal();
        let away: Vec<u64> = self
            .long_outages
            .iter()
            .filter(|(_, cut)| **cut)
            .map(|(node, _)| *node)
            .chain(self.isolated_leader)
            .collect();
        away.into_iter().for_each(|node| self.isolate(node));
    }

    /// Isolates a new leader before it has sent any message, and cuts the power of some other nodes
    /// at the same moment.
    pub(super) fn isolate_leader(&mut self, node: u64) -> CheckResult {
        if self.leaders_to_isolate == 0 || self.healing {
            return Ok(());
        }
        self.leaders_to_isolate -= 1;
        self.isolated_leader = (self.leaders_to_isolate > 0).then_some(node);
        self.reconnect();
        for other in self.present() {
            if other != node
                && self.host(other).process.is_some()
                && let Some(down) = self.plan.additional_crash()
            {
                self.crash(other, true);
                self.after(down, Event::Restart { node: other });
            }
        }
        Ok(())
    }

    /// Makes a machine's latest snapshot unreadable, provided that it can still start from an older
    /// snapshot and the log after it.
    fn damage_snapshot(&mut self, node: u64) -> bool {
        let Some(process) = &self.host(node).process else { return false };
        let (_, first) = process.archived();
        let kept = process.snapshots().indices().unwrap_or_default();
        if !matches!(kept[..], [older, _] if first <= older + 1) {
            return false;
        }
        self.crash(node, true);
        let host = self.host(node);
        let spoilt = host.disk.make_last_unreadable(&host.directory.join("snapshots"));
        let down = self.plan.downtime();
        self.after(down, Event::Restart { node });
        spoilt
    }

    /// Checks that ledger time has jumped over a suspension instead of running faster to catch up.
    pub(super) fn check_time_after_resume(&mut self) -> CheckResult {
        let true_ms = self.true_ms();
        let Some(leader) = self.leader().filter(|_| self.now >= self.jumped_until) else {
            return Ok(());
        };
        let now = self.now;
        let host = self.host(leader);
        let stamp = host.process.as_ref().and_then(Process::ledger_ms);
        let stamp = stamp.filter(|_| host.stopped_until + SETTLED_US <= now);
        let behind_ms = stamp.map_or(0, |stamp| true_ms.saturating_sub(stamp));
        ensure("ledger time after a sleep", behind_ms <= BEHIND_MS_MAX, || {
            format!("node {leader} leads, and its ledger time is {behind_ms} ms behind true time")
        })
    }

    /// Flips a bit on a node's disk, provided that the cluster keeps a quorum without that node.
    fn flip(&mut self, node: u64) -> bool {
        if !self.can_spare(node) {
            return false;
        }
        self.crash(node, true);
        let host = self.host(node);
        let (disk, directory) = (host.disk.clone(), host.directory.clone());
        host.flipped = disk.flip_bit(&directory);
        let down = self.plan.downtime();
        self.after(down, Event::Restart { node });
        true
    }

    pub(super) fn end_fault(&mut self, fault: Fault) -> CheckResult {
        match fault {
            // Overlapping network faults are healed together, because the next fault follows soon
            // anyway.
            Fault::Partition { .. } | Fault::OneWay { .. } | Fault::BadNetwork => self.reconnect(),
            Fault::LongOutage { node, .. } => {
                self.long_outages.remove(&node);
                self.reconnect();
                return self.restart(node);
            }
            Fault::ClockJump { node, .. } => self.correct_clock(node),
            Fault::Sleep { lasts } => {
                self.hosts.iter_mut().for_each(|host| host.clock.wake(lasts));
                self.after(SETTLED_US, Event::Awake);
            }
            Fault::DiskFull { node, .. } => self.host(node).disk.set_free_space(None),
            Fault::Crash { .. }
            | Fault::DeadBattery { .. }
            | Fault::PowerCut { .. }
            | Fault::AtTask { .. }
            | Fault::Stop { .. }
            | Fault::Lag { .. }
            | Fault::IsolateLeaders { .. }
            | Fault::BadSector { .. }
            | Fault::SyncFails { .. }
            | Fault::BitFlip { .. }
            | Fault::DiskLost { .. }
            | Fault::WorkerOutage { .. }
            | Fault::AddressChange { .. }
            | Fault::WorkerCrash { .. } => {}
        }
        Ok(())
    }
}
