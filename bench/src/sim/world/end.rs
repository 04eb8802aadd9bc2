//! The recovery phase and final checks of a simulation. All faults are removed, after which the
//! nodes must converge and serve requests.

use super::{Event, RECOVERY_PHASE_US, SimSummary, World};
use crate::sim::{
    behaviour::Misbehaviour,
    checks::{CheckResult, Violation, ensure},
    clock::Micros,
};

/// The time before the end of the simulation at which the canary requests are sent.
const CANARY_US: Micros = 8_000_000;
/// The time after the start of recovery at which the operators check whether there is a leader.
const INTRODUCED_US: Micros = 6_000_000;

impl World {
    /// Starts the recovery phase by healing the network, freeing all disks, restarting every node
    /// and cancelling pending faults.
    pub(super) fn heal(&mut self) -> CheckResult {
        self.healing = true;
        if !std::mem::take(&mut self.long_outages).is_empty() {
            self.transfer_to_newest_voter();
        }
        (self.leaders_to_isolate, self.isolated_leader) = (0, None);
        self.net.heal();
        for node in self.nodes() {
            let now = self.now;
            let host = self.host(node);
            host.disk.set_free_space(None);
            host.disk.cancel_power_cut();
            host.crash_at = None;
            host.stopped_until = host.stopped_until.min(now);
            host.lags_until = now;
            self.after(1_000, Event::Restart { node });
        }
        for worker in 0..self.workers.len() {
            self.workers[worker].cut_until = 0;
            // A verified job would keep waiting for the tasks of a slow or unresponsive machine.
            if self.has_customers() && self.workers[worker].set_behaviour(Misbehaviour::none()) {
                self.crash_worker(worker);
            }
            self.after(1_000, Event::WorkerRestart { worker });
        }
        self.after(INTRODUCED_US, Event::Introduce);
        self.after(RECOVERY_PHASE_US - CANARY_US, Event::Canary);
        Ok(())
    }

    pub(super) fn finish(&mut self) -> Result<SimSummary, Violation> {
        ensure("the healed cluster serves", self.canary.is_empty(), || {
            format!("{} commands of the last {CANARY_US} us were not answered", self.canary.len())
        })?;
        self.clients.close(&mut self.checks.linear);
        // The last log entries may still be in transit to a follower.
        self.settle()?;
        let members = self.members();
        self.checks.log.converged(&members)?;
        self.checks.durable.check_retained(self.checks.log.last())?;
        self.checks.verified.check_settled(&self.newest)?;
        self.compare_states()?;
        self.compare_archives()?;
        self.checks.linear.check(&self.checks.roots)?;
        // The directory holds only empty files, and the next run cleans it up if removal fails.
        let _ = std::fs::remove_dir_all(&self.directory);
        Ok(SimSummary {
            commands: self.clients.commands,
            faults: self.faults,
            elections: self.checks.election.elections(),
            entries: self.checks.log.last(),
            snapshots: self.snapshots,
            installed: self.installed,
            acknowledged: self.checks.durable.acknowledged(),
            operations: self.checks.linear.operations,
            undecided: self.checks.linear.undecided,
            simulated_us: self.now,
            trace: self.trace.0,
            coverage: std::mem::take(&mut self.coverage),
        })
    }

    /// Checks that a node's archive contains the entries that were applied. One node suffices,
    /// because archive files of the same epoch are identical. Nodes with a flipped bit are skipped,
    /// because their files may be damaged until they are next verified.
    fn compare_archives(&mut self) -> CheckResult {
        let whole: Vec<u64> =
            self.members().into_iter().filter(|node| !self.host(*node).flipped).collect();
        // In a small cluster, every member may have had a bit flipped at some point.
        if whole.is_empty() {
            return Ok(());
        }
        let node = *self.rng.pick(&whole);
        let Some(process) = &self.hosts[node as usize - 1].process else { return Ok(()) };
        self.checks.archive.check_contents(node, process.archive_store(), &self.checks.log)
    }

    /// Delivers in-flight events until all running nodes have converged or a second has passed.
    fn settle(&mut self) -> CheckResult {
        let end = self.now + 1_000_000;
        while let Some((at, event)) = self.queue.pop() {
            let members = self.members();
            if at > end || self.checks.log.converged(&members).is_ok() {
                return Ok(());
            }
            self.now = at;
            self.handle_event(event)?;
        }
        Ok(())
    }
}
