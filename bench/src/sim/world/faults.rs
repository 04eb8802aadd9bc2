//! Carries faults out, and ends them.

use super::{Event, STORM_US, World};
use crate::sim::{
    checks::{CheckResult, ensure},
    clock::Micros,
    faults::Fault,
    process::Process,
};

/// A coordinator remembers for so long what another's clock showed, also when that one is gone.
const READING_LIFE_US: Micros = 60_000_000;

/// When machines have heard each other again that slept, and how far the ledger's time may be behind true time then.
const SETTLED_US: Micros = 8_000_000;
const BEHIND_MS_MAX: u64 = 5_000;

impl World {
    pub(super) fn leader(&self) -> Option<u64> {
        let leads = |host: &&super::Host| host.process.as_ref().is_some_and(|process| process.leads());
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
        let fault = self.plan.draw(&nodes, leader, self.workers.len() as u64);
        if self.inflict(&fault) {
            self.faults += 1;
            self.coverage.point(fault.name());
        }
        Ok(())
    }

    /// Makes a fault happen; answers whether it could.
    fn inflict(&mut self, fault: &Fault) -> bool {
        let lasts = self.plan.lasts();
        match fault {
            Fault::Crash { nodes, power } => self.crash_all(nodes, *power),
            Fault::PowerCut { node, operations } => self.host(*node).disk.cut_in(*operations),
            Fault::AtTask { node, task, when } => self.host(*node).trap = Some((*task, *when)),
            Fault::Stop { node } => {
                let until = self.now + lasts;
                self.host(*node).stopped_until = until;
            }
            Fault::Lag { node } => self.slow_down(*node, lasts),
            Fault::Partition { side } => {
                let others: Vec<u64> = self.nodes().into_iter().filter(|node| !side.contains(node)).collect();
                for (a, b) in side.iter().flat_map(|a| others.iter().map(move |b| (*a, *b))) {
                    self.net.cut(a, b);
                    self.net.cut(b, a);
                }
                self.after(lasts, Event::Relief(fault.clone()));
            }
            Fault::Away { node, cut } => {
                let away = self.plan.away();
                if !self.send_away(*node, *cut) {
                    return false;
                }
                self.after(away, Event::Relief(fault.clone()));
            }
            Fault::Hunt { leaders } => {
                self.hunt = *leaders;
                if let Some(leader) = self.leader() {
                    return self.hunted(leader).is_ok();
                }
            }
            Fault::OneWay { from, to } => {
                self.net.cut(*from, *to);
                self.after(lasts, Event::Relief(fault.clone()));
            }
            Fault::BadNetwork => {
                self.net.set_bad(true);
                self.after(lasts, Event::Relief(fault.clone()));
            }
            Fault::ClockJump { node, by_ms } => return self.set_clock(*node, *by_ms, lasts),
            Fault::DeadBattery { nodes, node, behind_ms } => {
                if !self.set_clock(*node, -behind_ms, lasts) {
                    return false;
                }
                self.crash_all(nodes, true);
            }
            Fault::DiskFull { node, bytes } => {
                self.host(*node).disk.set_room(Some(*bytes));
                self.after(lasts, Event::Relief(fault.clone()));
            }
            Fault::Sleep { lasts } => {
                let until = self.now + lasts;
                // They are awake when all is healed, and nobody falls asleep twice.
                if until > STORM_US || self.hosts.iter().any(|host| host.stopped_until > self.now) {
                    return false;
                }
                self.hosts.iter_mut().for_each(|host| host.stopped_until = until);
                self.after(*lasts, Event::Relief(fault.clone()));
            }
            Fault::BadSector { node } => return self.spoil(*node),
            Fault::SyncFails { node } => self.host(*node).disk.fail_sync(),
            Fault::BitFlip { node } => return self.flip(*node),
            Fault::DiskLost { node } => return self.lose_disk(*node),
            Fault::WorkerCrash { worker } => {
                let worker = *worker as usize;
                self.crash_worker(worker);
                let down = self.plan.down();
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
            let down = self.plan.down();
            if busy {
                let lasts = self.plan.lasts();
                self.slow_down(*node, down + lasts);
            }
            self.after(down, Event::Restart { node: *node });
        }
    }

    /// A machine applies slowly for a while.
    fn slow_down(&mut self, node: u64, lasts: Micros) {
        let until = self.now + lasts;
        self.host(node).lags_until = until;
    }

    /// A node is away for long; answers whether it could be.
    fn send_away(&mut self, node: u64, cut: bool) -> bool {
        // Two at a time would stop most clusters for as long.
        if !self.away.is_empty() {
            return false;
        }
        self.away.insert(node, cut);
        if cut {
            self.isolate(node);
        } else {
            self.crash(node, true);
        }
        true
    }

    /// A node leaves that is only back when all is healed: what the others became meanwhile, it must then learn from them
    /// without another fault to help it.
    pub(super) fn leave(&mut self) -> CheckResult {
        let nodes = self.present();
        let fault = self.plan.leaves(&nodes);
        if let Fault::Away { node, cut } = fault
            && self.send_away(node, cut)
        {
            self.faults += 1;
            self.coverage.point("absent until the healing");
        }
        Ok(())
    }

    /// Somebody sets a wall clock, and sets it right after a while. A majority of wrong clocks is right by definition, so one
    /// at a time; answers whether it could.
    fn set_clock(&mut self, node: u64, by_ms: i64, lasts: Micros) -> bool {
        if self.now < self.jumped_until {
            return false;
        }
        self.jumped_until = self.now + 4 * lasts + READING_LIFE_US;
        self.host(node).clock.jump(by_ms);
        self.wrong_clock = Some((node, by_ms));
        self.after(4 * lasts, Event::Relief(Fault::ClockJump { node, by_ms }));
        true
    }

    pub(super) fn set_clock_right(&mut self, node: u64) {
        if let Some((_, by_ms)) = self.wrong_clock.take_if(|(wrong, _)| *wrong == node) {
            self.host(node).clock.jump(-by_ms);
        }
    }

    /// Where the admins have left one voter, its clock is all clocks that count, and right by definition: whoever keeps it sets
    /// it right before it is looked at.
    pub(super) fn look_after_clock(&mut self, node: u64) {
        let Some(process) = &self.host(node).process else { return };
        if process.members().voters().eq([node]) && !process.members().is_joint() {
            self.set_clock_right(node);
        }
    }

    /// Cuts a node off from all others.
    fn isolate(&mut self, node: u64) {
        for other in self.nodes() {
            self.net.cut(node, other);
            self.net.cut(other, node);
        }
    }

    /// Everything is whole again but for who is away for long, or hunted.
    fn reconnect(&mut self) {
        self.net.heal();
        let away: Vec<u64> =
            self.away.iter().filter(|(_, cut)| **cut).map(|(node, _)| *node).chain(self.hunted).collect();
        away.into_iter().for_each(|node| self.isolate(node));
    }

    /// A node leads while leaders are hunted: it is cut off in its first moment, before it has told anybody, and others lose
    /// power in the same moment.
    pub(super) fn hunted(&mut self, node: u64) -> CheckResult {
        if self.hunt == 0 || self.healing {
            return Ok(());
        }
        self.hunt -= 1;
        self.hunted = (self.hunt > 0).then_some(node);
        self.reconnect();
        for other in self.present() {
            if other != node
                && self.host(other).process.is_some()
                && let Some(down) = self.plan.falls()
            {
                self.crash(other, true);
                self.after(down, Event::Restart { node: other });
            }
        }
        Ok(())
    }

    /// Spoils a machine's newest snapshot, where it has another one and the log behind that: with those it starts.
    fn spoil(&mut self, node: u64) -> bool {
        let Some(process) = &self.host(node).process else { return false };
        let (_, first) = process.archived();
        let kept = process.snapshots().indices().unwrap_or_default();
        if !matches!(kept[..], [older, _] if first <= older + 1) {
            return false;
        }
        self.crash(node, true);
        let host = self.host(node);
        let spoilt = host.disk.spoil_last(&host.directory.join("snapshots"));
        let down = self.plan.down();
        self.after(down, Event::Restart { node });
        spoilt
    }

    /// After a sleep an hour is an hour again: the ledger's time has leapt over it, and does not run faster to catch up.
    pub(super) fn look_at_time(&mut self) -> CheckResult {
        let true_ms = self.true_ms();
        let Some(leader) = self.leader().filter(|_| self.now >= self.jumped_until) else { return Ok(()) };
        let now = self.now;
        let host = self.host(leader);
        let stamp = host.process.as_ref().and_then(Process::ledger_ms);
        let stamp = stamp.filter(|_| host.stopped_until + SETTLED_US <= now);
        let behind_ms = stamp.map_or(0, |stamp| true_ms.saturating_sub(stamp));
        ensure("ledger time after a sleep", behind_ms <= BEHIND_MS_MAX, || {
            format!("node {leader} leads, and its ledger time is {behind_ms} ms behind true time")
        })
    }

    /// Flips a bit on a disk, if a quorum can do without it.
    fn flip(&mut self, node: u64) -> bool {
        if !self.can_spare(node) {
            return false;
        }
        self.crash(node, true);
        let host = self.host(node);
        let (disk, directory) = (host.disk.clone(), host.directory.clone());
        host.flipped = disk.flip_bit(&directory);
        let down = self.plan.down();
        self.after(down, Event::Restart { node });
        true
    }

    pub(super) fn relieve(&mut self, fault: Fault) -> CheckResult {
        match fault {
            // What overlaps is healed together: the next fault comes soon enough.
            Fault::Partition { .. } | Fault::OneWay { .. } | Fault::BadNetwork => self.reconnect(),
            Fault::Away { node, .. } => {
                self.away.remove(&node);
                self.reconnect();
                return self.restart(node);
            }
            Fault::ClockJump { node, .. } => self.set_clock_right(node),
            Fault::Sleep { lasts } => {
                self.hosts.iter_mut().for_each(|host| host.clock.wake(lasts));
                self.after(SETTLED_US, Event::Awake);
            }
            Fault::DiskFull { node, .. } => self.host(node).disk.set_room(None),
            Fault::Crash { .. }
            | Fault::DeadBattery { .. }
            | Fault::PowerCut { .. }
            | Fault::AtTask { .. }
            | Fault::Stop { .. }
            | Fault::Lag { .. }
            | Fault::Hunt { .. }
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
