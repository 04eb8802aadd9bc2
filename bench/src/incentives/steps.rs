//! Plays dishonest members of step-synchronous training jobs (protocol.md §2.10) against the real
//! state machine. Gradients are hashes of their inputs, but the records, commitments and openings
//! are those that workers compute.

use super::network::{Network, REWARD, signer};
use crate::sim::{aggregator::true_share, training::language_model};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::{
    Hash,
    reading::CheckpointReading,
    spec::TrainingSpec,
    steps::{self, CHECK_INTERVAL, ShareRecord, StepRecord, UNVERIFIED_SEGMENTS_MAX},
};
use matrixai_state::{
    State, Task,
    assignments::MemberTask,
    ids::{AccountId, JobId, MachineId},
    jobs::JobState,
};
use std::collections::BTreeMap;

/// The number of steps within which a machine that falsifies every step must be named.
pub const NAMED_WITHIN_STEPS: u32 = 50;
/// The cheater that falsifies only some steps falsifies one in this many.
const FALSE_ONE_IN: u32 = 10;
/// The members of every job. The first one is the cheater, and the others can continue without it.
const MEMBERS: usize = 3;
const CHEATER: usize = 0;
const STEPS: u32 = 160;
const SEGMENT_STEPS: u32 = 32;
const BATCH: u32 = 6;
const SEQUENCE: u32 = 512;
/// The maximum number of beacon rounds that a job may take.
const BEATS_MAX: u32 = 1_000;

/// The behaviour of the first member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Conduct {
    Honest,
    /// The member answers checks from the public records, without recomputing anything.
    CopiesRecords,
    /// The member sends a false share in the first step, and then in every step of this period.
    Falsifies(u32),
}

/// The results of all strategies.
#[derive(Debug, Clone, Copy)]
pub struct StepIncentives {
    /// The pay of a member that copies the public records in its checks, and that of an honest one,
    /// in minor units.
    pub copying_pay: u128,
    pub honest_pay: u128,
    /// The gains of a party that orders the same seeded job from its own machines a second time,
    /// and sends the stored gradients again: in minor units, and in micro-ut of computing power.
    pub repeated_money: i128,
    pub repeated_credit: u128,
    /// The computing power that the same job earns without a seed, in micro-ut.
    pub unseeded_credit: u128,
    /// The largest number of steps that were computed before a machine that falsifies every step
    /// was convicted, at one step in each beacon round.
    pub named_after_steps: u32,
    /// The fraction of jobs in which a machine that falsifies one step in ten was not caught.
    pub survival: f64,
    trials: u32,
}

impl StepIncentives {
    /// Plays every strategy. The machine that falsifies one step in ten takes part in `trials`
    /// jobs.
    pub fn measure(trials: u32) -> Self {
        let mut market = Market::new();
        let mut pay = |conduct| {
            market.reset();
            let job = market.train(conduct, false, SEGMENT_STEPS).job;
            let cheater = market.network.id(CHEATER);
            let members = market.network.state.job(job).into_iter().flat_map(|row| &row.members);
            members.filter(|member| member.machine == cheater).map(|of| of.paid().units()).sum()
        };
        let (copying_pay, honest_pay) = (pay(Conduct::CopiesRecords), pay(Conduct::Honest));
        let (_, unseeded_credit) = market.holdings();
        market.reset();
        market.train(Conduct::Honest, true, SEGMENT_STEPS);
        let (money, credit) = market.holdings();
        market.train(Conduct::Honest, true, SEGMENT_STEPS);
        let (money_after, credit_after) = market.holdings();
        let mut caught_after = |period, steps_per_beat| {
            market.reset();
            market.train(Conduct::Falsifies(period), false, steps_per_beat).caught_after
        };
        let named = (0..trials.div_ceil(20)).map(|_| caught_after(1, 1).unwrap_or(u32::MAX)).max();
        let survivors =
            (0..trials).filter(|_| caught_after(FALSE_ONE_IN, SEGMENT_STEPS).is_none()).count();
        Self {
            copying_pay,
            honest_pay,
            repeated_money: money_after.cast_signed() - money.cast_signed(),
            repeated_credit: credit_after - credit,
            unseeded_credit,
            named_after_steps: named.unwrap_or(u32::MAX),
            survival: survivors as f64 / f64::from(trials),
            trials,
        }
    }

    /// Returns the probability (1−φ)^r with which a machine that falsifies one step in ten
    /// survives the checks of a job.
    pub fn survival_formula() -> f64 {
        (1.0 - 1.0 / f64::from(FALSE_ONE_IN)).powf(f64::from(STEPS / CHECK_INTERVAL))
    }

    /// Returns whether no strategy gains anything, and whether cheaters are caught as early and as
    /// often as the protocol says, to within three standard deviations.
    pub fn is_bounded(&self) -> bool {
        let expected = Self::survival_formula();
        let deviation = (expected * (1.0 - expected) / f64::from(self.trials)).sqrt();
        self.copying_pay == 0
            && self.repeated_money <= 0
            && self.repeated_credit == 0
            && self.named_after_steps <= NAMED_WITHIN_STEPS
            && (self.survival - expected).abs() <= 3.0 * deviation
    }
}

/// Measured machines on offer, and a buyer with funds.
struct Market {
    network: Network,
    /// The state and the ledger time from which every trial starts.
    start: (State, u64),
}

impl Market {
    fn new() -> Self {
        let mut network = Network::new(0, 1);
        (0..MEMBERS).for_each(|_| _ = network.enrol_with(vec!["fma".to_owned()]));
        network.drill_in_quorums(0..MEMBERS);
        // A work unit that is left in a machine's slot would delay the start of its lease.
        network.fabricate_until(|state| state.units().all(|unit| unit.state.decided()));
        network.has_voters = false;
        for machine in 0..MEMBERS {
            let (containers, internet) = ("none".to_owned(), "none".to_owned());
            let features = v1::Features {
                containers,
                internet,
                step_sync: true,
                disputes: true,
                ..Default::default()
            };
            let capacity = v1::DeclareCapacity {
                programs: "none".to_owned(),
                features: Some(Box::new(features)),
                ..Default::default()
            };
            network.submit(network.machines[machine].public_key(), Kind::DeclareCapacity(capacity));
            network.offer(machine, REWARD);
        }
        network.fund_buyer();
        let start = (network.state.clone(), network.now_ms);
        Self { network, start }
    }

    /// Returns to the initial state. The next job still gets a new id, and so new challenges.
    fn reset(&mut self) {
        (self.network.state, self.network.now_ms) = self.start.clone();
    }

    /// Returns the funds of the buyer and all owners together, and their machines' training credit.
    fn holdings(&self) -> (u128, u128) {
        let state = &self.network.state;
        let owners = (0..MEMBERS).map(|owner| signer("owner", owner as u64));
        let accounts = owners.chain([signer("buyer", 0)]).filter_map(|of| {
            state.account(AccountId::of_key(state.cluster_id(), &of.public_key()))
        });
        let powers = (0..MEMBERS).filter_map(|machine| state.power(self.network.id(machine)));
        (
            accounts.map(|row| row.balance.units() + row.held.units()).sum(),
            powers.map(|row| row.training_micro_ut).sum(),
        )
    }

    /// Orders a job, and runs it until it is settled or a false share has been traced to the
    /// cheater.
    fn train(&mut self, conduct: Conduct, seeded: bool, steps_per_beat: u32) -> Training {
        let (network, spec) = (&mut self.network, spec(seeded));
        let order = v1::OrderTerms {
            machines: MEMBERS as u32,
            price_limit: REWARD.to_string(),
            total_limit: (100 * REWARD).to_string(),
            duration_s: 3_600,
            ..Default::default()
        };
        let submit = v1::SubmitTraining {
            name: "steps".to_owned(),
            spec: Some((&spec).into()),
            order: Some(order),
            ..Default::default()
        };
        network.submit(signer("buyer", 0).public_key(), Kind::SubmitTraining(submit));
        let job = network.state.newest_job_ids().next().expect("the job was accepted");
        let (cheater, records, clocks) = (network.id(CHEATER), Vec::new(), BTreeMap::new());
        let mut training =
            Training { job, spec, conduct, cheater, records, clocks, caught_after: None };
        for _ in 0..BEATS_MAX {
            network.beat(true);
            training.compute(&network.state, steps_per_beat);
            for machine in 0..MEMBERS {
                let (id, key) = (network.id(machine), network.machines[machine].public_key());
                for assignment in network.state.assignments(id) {
                    let Task::Member(task) = assignment.task else { continue };
                    for report in training.answer(id, &task, steps_per_beat) {
                        network.submit(key, report);
                    }
                }
            }
            network.decide_games_against(cheater);
            let state = &network.state;
            if matches!(conduct, Conduct::Falsifies(_))
                && state.machine(cheater).is_some_and(|row| row.proven_wrong())
            {
                return Training { caught_after: Some(training.steps_done()), ..training };
            }
            if state.job(job).is_some_and(|row| row.state == JobState::Settled) {
                return training;
            }
        }
        panic!("the job was not settled within {BEATS_MAX} beacon rounds");
    }
}

/// The aggregator and the members of one job, up to its first rollback.
struct Training {
    job: JobId,
    spec: TrainingSpec,
    conduct: Conduct,
    cheater: MachineId,
    records: Vec<StepRecord>,
    /// By fencing token: the next checkpoint that a lease reports, or the number of steps that a
    /// check has recomputed.
    clocks: BTreeMap<u32, u32>,
    /// The number of steps that had been computed when the cheater was convicted of a false share.
    caught_after: Option<u32>,
}

impl Training {
    fn steps_done(&self) -> u32 {
        self.records.len() as u32
    }

    fn segment(&self, segment: u32) -> &[StepRecord] {
        let steps = self.spec.steps_of(segment);
        &self.records[steps.start as usize..steps.end as usize]
    }

    /// Computes up to `count` steps, as far as the job may run ahead of its verification.
    fn compute(&mut self, state: &State, count: u32) {
        let Some(view) = state.step_job(self.job) else { return };
        let limit = self.spec.steps_before(view.verified + UNVERIFIED_SEGMENTS_MAX);
        for step in self.steps_done()..limit.min(self.steps_done() + count) {
            let lies = matches!(self.conduct, Conduct::Falsifies(period) if step % period == 0);
            let shares = (0..).zip(&view.members).map(|(first, member)| {
                let examples = (first..BATCH).step_by(view.members.len()).collect();
                let (share, _) = true_share(member.machine, step, examples);
                let sum = if lies && member.machine == self.cheater { [0; 32] } else { share.sum };
                ShareRecord { sum, ..share }
            });
            let shares = shares.collect();
            self.records.push(StepRecord { step, shares, total: [1; 32], waited_ms: 0 });
        }
    }

    /// Returns the reports that a member has ready for an assignment after another beacon round.
    fn answer(&mut self, member: MachineId, task: &MemberTask, steps_per_beat: u32) -> Vec<Kind> {
        let job = self.job.0.to_vec();
        match *task {
            MemberTask::Train { attempt, .. } => {
                let last = self.steps_done() / SEGMENT_STEPS;
                let first = self.clocks.insert(attempt, last + 1).unwrap_or(0);
                (first..=last).map(|round| self.checkpoint(attempt, round)).collect()
            }
            MemberTask::Check { attempt, round, prover, rho, .. } => {
                let recomputed = self.clocks.entry(attempt).or_default();
                *recomputed += steps_per_beat;
                if *recomputed < SEGMENT_STEPS / CHECK_INTERVAL {
                    return Vec::new();
                }
                let report = self.check(member, prover, round, &rho);
                vec![Kind::SharesChecked(v1::SharesChecked { job, attempt, ..report })]
            }
            MemberTask::Deliver { attempt, .. } => {
                vec![Kind::ModelDelivered(v1::ModelDelivered { job, attempt })]
            }
        }
    }

    fn checkpoint(&self, attempt: u32, round: u32) -> Kind {
        let records = round.checked_sub(1).map_or(&[][..], |segment| self.segment(segment));
        let record = steps::record_hash(records).to_vec();
        let contributions = steps::contributions(records, |_, _| SEQUENCE.into());
        let reading = CheckpointReading {
            excerpt: [0; 32],
            loss_e6: 1,
            held_back_loss_e6: None,
            diverged_at: None,
            tallies: None,
        };
        Kind::CheckpointReached(Box::new(v1::CheckpointReached {
            job: self.job.0.to_vec(),
            attempt,
            round,
            weights: record.clone(),
            optimiser: record.clone(),
            reading: Some(reading.into()),
            record,
            contributions: contributions.iter().map(Into::into).collect(),
            endorses: true,
            cpu_us: 0,
            signature: None,
        }))
    }

    /// Returns a verifier's results for a prover's shares. The aggregator is honest, so the
    /// fingerprints can all be 0.
    fn check(&self, by: MachineId, prover: MachineId, round: u32, rho: &Hash) -> v1::SharesChecked {
        let copies = self.conduct == Conduct::CopiesRecords && by == self.cheater;
        let (records, range) = (self.segment(round), self.spec.steps_of(round));
        let open = |step: u32| {
            let index = (step - range.start) as usize;
            let recompute = |share: &ShareRecord| {
                if copies {
                    return (share.clone(), share.seal);
                }
                true_share(prover, step, share.examples.clone())
            };
            let shares: Vec<_> = records[index].shares_of(&prover.0).map(recompute).collect();
            (&steps::opening(records, index, &prover.0, &shares)).into()
        };
        let openings = steps::checked_steps(rho, range.clone()).into_iter().map(open).collect();
        v1::SharesChecked { round, openings, ..Default::default() }
    }
}

fn spec(seeded: bool) -> TrainingSpec {
    language_model(256, SEQUENCE, BATCH, STEPS).step_synchronous(seeded, SEGMENT_STEPS)
}
