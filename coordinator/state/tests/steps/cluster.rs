//! A simulated aggregator and the members of one step-synchronous job, on top of a [`Sim`].
//!
//! Gradients are hashes of their inputs, but the records, commitments and openings are real. A
//! false share or total changes all later weights, so a job has the expected model only if it has
//! rolled back every lie.

use crate::{
    common::{
        language::{
            command_of,
            steps::{BATCH, SEQUENCE},
        },
        node_seed,
    },
    sim::{
        Sim,
        jobs::{market, outcome_name},
    },
};
use matrixai_proto::{
    envelope::Signer,
    v1::{self, command::Kind, dispute_case::Claim},
};
use matrixai_protocol::{
    reading::{CheckpointReading, CheckpointTallies},
    sha256,
    steps::{self, ShareRecord, StepRecord, UNVERIFIED_SEGMENTS_MAX},
};
use matrixai_state::{
    Outcome, Task,
    assignments::MemberTask,
    ids::{Hash, JobId, MachineId},
    jobs::{JobRow, JobState, Member},
    steps::{StepJob, StepSummary},
};
use std::collections::{BTreeMap, BTreeSet};

/// The time that the members need for one segment, in ms.
const TICK_MS: u64 = 1_000;
const SPEED: u64 = 256_000_000;

/// A way in which a member deviates from an honest one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum MemberFault {
    FalseShares,
    /// The member does not endorse the shares that the records attribute to it.
    Disowns,
    /// The member answers checks with the public seals instead of computing the traces.
    CopiesRecords,
    /// The member copies the records in its checks of all members but `m1`.
    SlandersAccomplices,
    /// The member confirms false shares, whose traces their prover has given to it.
    ConfirmsAnything,
    /// The member's checks open the commitments, but their fingerprints of the totals are false.
    FalseFingerprints,
    /// As a prover, the member repeats the false fingerprints of its verifier.
    RepeatsFalseFingerprints,
    FalseWeights,
    /// The member reports false weights for checkpoint 0 only.
    FalseInitialWeights,
    /// The member reports other records than the rest, as if the aggregator had deceived it.
    OtherRecords,
    ReportsNoCheckpoints,
    ReportsNoChecks,
    DeliversNothing,
}

pub struct StepCluster {
    pub sim: Sim,
    pub job: JobId,
    /// The coordinators that add a wrong amount to every total while they are the aggregator.
    pub lying_nodes: BTreeSet<u64>,
    /// The checkpoint that reports a divergence.
    pub diverges_at: Option<u32>,
    /// The time for which each segment waits for the buyer's rewards, in ms. Later segments do not wait.
    pub waits_ms: Vec<u32>,
    faults: BTreeSet<(MachineId, MemberFault)>,
    /// The records of the segments that have been computed and not rolled back.
    segments: Vec<Vec<StepRecord>>,
    epoch: u32,
    /// The next checkpoint that each lease reports, by fencing token.
    next_reports: BTreeMap<u32, u32>,
}

fn true_total(step: u32) -> Hash {
    sha256(&[b"total", &step.to_le_bytes()])
}

fn weights_after(totals: impl Iterator<Item = Hash>) -> Hash {
    totals.fold([0; 32], |weights, total| sha256(&[&weights, &total]))
}

/// Returns the weights after this many honest steps, whichever machines computed them.
pub fn expected_weights(steps: u32) -> Hash {
    weights_after((0..steps).map(true_total))
}

/// Returns the correct share of some examples in a step, with its trace.
fn true_share(machine: [u8; 20], step: u32, examples: Vec<u32>) -> (ShareRecord, Hash) {
    let sum = sha256(&[&step.to_le_bytes(), format!("{examples:?}").as_bytes()]);
    let trace = steps::trace(&steps::digest_salt(&[0; 20], &machine, step), [&sum]);
    (
        ShareRecord {
            rewards: Vec::new(),
            machine,
            examples,
            loss: 1,
            sum,
            seal: steps::seal(&trace),
            tally: Default::default(),
        },
        trace,
    )
}

/// Returns a network of equal machines whose workers support step-synchronous training. The first
/// `offered` are for rent, at 1, 2, … MAI an hour.
pub fn step_market(machines: usize, offered: usize) -> Sim {
    with_step_support(market(&vec![SPEED; machines], offered))
}

/// Returns a network like that of [`step_market`], with one machine for each listed owner.
pub fn step_market_of(owners: &[u8], offered: usize) -> Sim {
    let mut sim = Sim::new(&[]);
    for (number, owner) in (1..).zip(owners) {
        sim.join_as(&format!("m{number}"), &format!("t{owner}"), SPEED);
    }
    sim.measure();
    sim.offer_all(offered);
    with_step_support(sim)
}

fn with_step_support(mut sim: Sim) -> Sim {
    for number in 1..=sim.workers.len() {
        let name = format!("m{number}");
        let declare = command_of(&sim.world, &name, "capacity containers=none step_sync=yes", "");
        assert_eq!(sim.send(&name, declare), Outcome::DONE);
    }
    sim
}

impl StepCluster {
    /// Submits a job for `machines` machines with a rental of an hour, and waits until it trains.
    pub fn start(sim: Sim, machines: u32, spec: v1::TrainingSpec) -> Self {
        Self::start_for(sim, machines, spec, 3_600)
    }

    pub fn start_for(mut sim: Sim, machines: u32, spec: v1::TrainingSpec, rental_s: u64) -> Self {
        let job = sim.submit(machines, spec, rental_s);
        Self::of(sim, job)
    }

    /// Waits until a submitted job trains.
    pub fn of(mut sim: Sim, job: JobId) -> Self {
        sim.step_ms = TICK_MS;
        sim.until("the job trains", |sim| sim.job(job).state == JobState::Training);
        Self {
            sim,
            job,
            lying_nodes: BTreeSet::new(),
            diverges_at: None,
            waits_ms: Vec::new(),
            faults: BTreeSet::new(),
            segments: Vec::new(),
            epoch: 0,
            next_reports: BTreeMap::new(),
        }
    }

    pub fn inject(&mut self, name: &str, fault: MemberFault) {
        self.faults.insert((self.sim.world.machine(name), fault));
    }

    pub fn clear_faults(&mut self) {
        self.faults.clear();
    }

    fn has(&self, machine: MachineId, fault: MemberFault) -> bool {
        self.faults.contains(&(machine, fault))
    }

    pub fn row(&self) -> &JobRow {
        self.sim.job(self.job)
    }

    /// Cancels the job, and returns the name of the outcome.
    pub fn cancel(&mut self) -> &'static str {
        let cancel = Kind::CancelJob(v1::CancelJob { job: self.job.0.to_vec() });
        outcome_name(self.sim.send("buyer", cancel))
    }

    pub fn view(&self) -> StepJob {
        self.sim.world.state.step_job(self.job).unwrap()
    }

    pub fn summary(&self) -> StepSummary {
        self.sim.world.state.step_summary(self.job).unwrap()
    }

    pub fn member(&self, name: &str) -> &Member {
        let machine = self.sim.world.machine(name);
        self.row().members.iter().find(|member| member.machine == machine).unwrap()
    }

    /// Returns the fencing token of a member's lease.
    pub fn attempt(&self, name: &str) -> u32 {
        self.member(name).leases[0].attempt
    }

    pub fn tasks(&self, name: &str) -> Vec<Task> {
        let assignments = self.sim.world.state.assignments(self.sim.world.machine(name));
        assignments.into_iter().map(|assignment| assignment.task).collect()
    }

    /// Returns whether an event of this kind mentions these words.
    pub fn has_event(&self, kind: &str, words: &str) -> bool {
        self.sim.events.iter().any(|(of, _, text)| *of == kind && text.contains(words))
    }

    /// Runs until a condition holds, and panics after an hour of ledger time.
    pub fn until(&mut self, description: &str, condition: impl Fn(&Self) -> bool) {
        for _ in 0..3_600 {
            if condition(self) {
                return;
            }
            self.tick();
        }
        panic!("{description}: not within an hour; {:?}", self.row());
    }

    pub fn until_verified(&mut self, segments: u32) {
        self.until("segments are verified", |cluster| cluster.summary().verified >= segments);
    }

    pub fn until_closed(&mut self) -> JobState {
        self.until("the job is closed", |cluster| cluster.row().state.closed());
        self.row().state
    }

    /// Runs one beacon round, computes one segment, and lets every member send its reports.
    pub fn tick(&mut self) {
        self.sim.step();
        self.judge();
        self.compute_segment();
        let up = self.sim.workers.iter().filter(|worker| worker.up);
        for name in up.map(|worker| worker.name.clone()).collect::<Vec<_>>() {
            let tasks = self.tasks(&name);
            let reports: Vec<Kind> =
                tasks.iter().flat_map(|task| self.answer(&name, task)).collect();
            for report in reports {
                if let Outcome::Refused(refusal) = self.sim.send(&name, report) {
                    self.sim.refused.push((name.clone(), refusal.name()));
                }
            }
        }
    }

    /// Judges the hearings about shares, fingerprints and checkpoints by the records.
    fn judge(&mut self) {
        for row in self.sim.world.state.hearings().cloned().collect::<Vec<_>>() {
            let is_true = match row.case().claim.unwrap() {
                Claim::Shares(of) => {
                    let (segment, rho) = (of.recorded.unwrap().segment, of.rho.try_into().unwrap());
                    let prover = MachineId(of.prover.try_into().unwrap());
                    let honest = self.check(MachineId([0; 20]), segment, prover, &rho);
                    let fingerprints = [honest.shares_fingerprint, honest.totals_fingerprint];
                    let records = self.segments[segment as usize].iter();
                    let mut shares = records.flat_map(|record| record.shares_of(&prover.0));
                    shares.all(|share| share.sum != [0; 32])
                        && (of.fingerprints.is_empty() || of.fingerprints == fingerprints)
                }
                Claim::Checkpoint(of) => {
                    let round = of.recorded.map_or(0, |recorded| recorded.segment + 1);
                    let records = self.segments[..round as usize].iter().flatten();
                    of.after.unwrap().weights == weights_after(records.map(|record| record.total))
                }
                _ => continue,
            };
            self.sim.judge(&row, is_true);
        }
    }

    /// Returns the aggregator's signature on the records of a segment.
    fn signature(&self, records: &[StepRecord]) -> v1::StepSignature {
        let (node, cluster) = (self.summary().aggregator, self.sim.world.state.cluster_id());
        let statement =
            steps::statement(cluster, &self.job.0, self.epoch, &steps::record_hash(records));
        let signature = Signer::from_seed(node_seed(node)).unwrap().sign_raw(&statement).to_vec();
        v1::StepSignature { node, signature }
    }

    /// Deals the next segment's examples to the computing members that are up.
    pub fn compute_segment(&mut self) {
        let Some(view) = self.sim.world.state.step_job(self.job) else { return };
        if std::mem::replace(&mut self.epoch, view.epoch) != view.epoch {
            self.segments.truncate(view.verified as usize);
        }
        let is_up = |machine| self.sim.workers.iter().any(|of| of.id == machine && of.up);
        let computing = view.members.iter().filter(|of| of.computes && is_up(of.machine));
        let machines: Vec<MachineId> = computing.map(|member| member.machine).collect();
        let segment = self.segments.len() as u32;
        if machines.is_empty()
            || segment >= view.spec.rounds.min(view.verified + UNVERIFIED_SEGMENTS_MAX)
        {
            return;
        }
        let is_false = self.lying_nodes.contains(&view.aggregator)
            || machines.iter().any(|machine| self.has(*machine, MemberFault::FalseShares));
        let share = |step: u32, (first, machine): (u32, &MachineId)| {
            let examples = (first..BATCH).step_by(machines.len()).collect();
            let (share, _) = true_share(machine.0, step, examples);
            let sum =
                if self.has(*machine, MemberFault::FalseShares) { [0; 32] } else { share.sum };
            ShareRecord { sum, ..share }
        };
        let record = |step| StepRecord {
            waited_ms: 0,
            step,
            shares: (0..).zip(&machines).map(|dealt| share(step, dealt)).collect(),
            total: if is_false { [0; 32] } else { true_total(step) },
        };
        let records = view.spec.steps_of(segment).map(record).collect();
        self.segments.push(records);
    }

    fn answer(&mut self, name: &str, task: &Task) -> Vec<Kind> {
        let (machine, job) = (self.sim.world.machine(name), self.job.0.to_vec());
        let Task::Member(task) = task else { return Vec::new() };
        match *task {
            MemberTask::Train { attempt, round, .. }
                if !self.has(machine, MemberFault::ReportsNoCheckpoints)
                    && self.summary().rollbacks == self.epoch =>
            {
                let last = self.segments.len() as u32;
                let first = self.next_reports.insert(attempt, last + 1);
                let rounds = first.unwrap_or(round + u32::from(round > 0))..=last;
                rounds.map(|round| Kind::CheckpointReached(self.checkpoint(name, round))).collect()
            }
            MemberTask::Check { attempt, round, prover, rho, .. }
                if !self.has(machine, MemberFault::ReportsNoChecks) =>
            {
                let report = self.check(machine, round, prover, &rho);
                vec![Kind::SharesChecked(v1::SharesChecked { job, attempt, ..report })]
            }
            MemberTask::Deliver { attempt, .. }
                if !self.has(machine, MemberFault::DeliversNothing) =>
            {
                vec![Kind::ModelDelivered(v1::ModelDelivered { job, attempt })]
            }
            MemberTask::Train { .. } | MemberTask::Check { .. } | MemberTask::Deliver { .. } => {
                Vec::new()
            }
        }
    }

    /// Returns a member's report of a checkpoint whose segments have been computed. The validation
    /// loss is lowest at checkpoint 2.
    pub fn checkpoint(&self, name: &str, round: u32) -> Box<v1::CheckpointReached> {
        let machine = self.sim.world.machine(name);
        let before = &self.segments[..round as usize];
        let records = before.last().map_or(&[][..], Vec::as_slice);
        let weights = weights_after(before.iter().flatten().map(|record| record.total));
        let is_forged = round == 0 && self.has(machine, MemberFault::FalseInitialWeights);
        let weights = if is_forged { [1; 32] } else { weights };
        let unless = |fault, hash: Hash| {
            if round > 0 && self.has(machine, fault) { sha256(&[&hash]) } else { hash }.to_vec()
        };
        let reading = CheckpointReading {
            excerpt: [8; 32],
            loss_e6: 1_000_000 / (round + 1),
            held_back_loss_e6: Some(round.abs_diff(2)),
            diverged_at: (self.diverges_at == Some(round)).then_some(7),
            tallies: round
                .checked_sub(1)
                .and_then(|segment| self.waits_ms.get(segment as usize))
                .map(|&waited_ms| CheckpointTallies {
                    steps: Default::default(),
                    evaluated: Default::default(),
                    waited_ms,
                }),
        };
        let contributions = steps::contributions(records, |_, _| SEQUENCE.into());
        Box::new(v1::CheckpointReached {
            job: self.job.0.to_vec(),
            attempt: self.attempt(name),
            round,
            weights: unless(MemberFault::FalseWeights, weights),
            optimiser: sha256(&[b"optimiser", &weights]).to_vec(),
            reading: Some(reading.into()),
            record: unless(MemberFault::OtherRecords, steps::record_hash(records)),
            contributions: contributions.iter().map(Into::into).collect(),
            endorses: !self.has(machine, MemberFault::Disowns),
            signature: (round > 0 && self.sim.world.state.plays_disputes(machine))
                .then(|| self.signature(records)),
            cpu_us: 1_000,
        })
    }

    /// Recomputes a prover's shares. The fingerprint of each true example is 1.
    fn check(&self, by: MachineId, round: u32, prover: MachineId, rho: &Hash) -> v1::SharesChecked {
        let (records, range) = (&self.segments[round as usize], self.row().spec.steps_of(round));
        let mut report = v1::SharesChecked { round, ..v1::SharesChecked::default() };
        for step in steps::checked_steps(rho, range.clone()) {
            let index = (step - range.start) as usize;
            let recompute = |share: &ShareRecord| {
                let slanders = self.has(by, MemberFault::SlandersAccomplices)
                    && prover != self.sim.world.machine("m1");
                if slanders || self.has(by, MemberFault::CopiesRecords) {
                    return (share.clone(), share.seal);
                }
                let (correct, trace) = true_share(prover.0, step, share.examples.clone());
                (
                    if self.has(by, MemberFault::ConfirmsAnything) {
                        share.clone()
                    } else {
                        correct
                    },
                    trace,
                )
            };
            let shares: Vec<_> = records[index].shares_of(&prover.0).map(recompute).collect();
            report.openings.push((&steps::opening(records, index, &prover.0, &shares)).into());
            report.shares_fingerprint +=
                shares.iter().map(|(share, _)| share.examples.len() as u64).sum::<u64>();
            report.totals_fingerprint +=
                u64::from(BATCH) + u64::from(records[index].total != true_total(step));
        }
        let fault = if by == prover {
            MemberFault::RepeatsFalseFingerprints
        } else {
            MemberFault::FalseFingerprints
        };
        report.totals_fingerprint += u64::from(self.has(by, fault));
        report
    }

    /// Asserts that the job's last checkpoint is the model of honest steps.
    pub fn assert_correct_model(&self) {
        let (last, spec) =
            (self.sim.world.state.rounds_of(self.job).next_back().unwrap(), &self.row().spec);
        assert_eq!((last.round, last.model.weights), (spec.rounds, expected_weights(spec.steps())));
    }

    /// Asserts that the job is settled with the model of this many honest steps, that members of
    /// other owners have checked all of it, and that its hold balances.
    pub fn assert_settled(&self, steps: u32) {
        let (state, row) = (&self.sim.world.state, self.row());
        assert_eq!((row.state, row.spec.steps()), (JobState::Settled, steps), "{}", row.reason);
        self.assert_correct_model();
        let owner = |machine| state.machine(machine).unwrap().owner;
        for (_, check) in state.share_checks(self.job) {
            assert!(check.fingerprints.is_some());
            assert_ne!(owner(check.verifier.unwrap()), owner(check.work.machine));
        }
        assert_eq!(row.members.iter().map(|member| member.tasks).sum::<u32>(), steps * BATCH);
        assert_eq!(self.summary().tokens, u64::from(steps * BATCH * SEQUENCE));
        assert!(row.members.iter().all(|of| state.machine(of.machine).unwrap().job.is_none()));
        crate::sim::jobs::check_escrow(&self.sim, self.job);
    }
}
