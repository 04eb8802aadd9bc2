//! Runs one seeded job from its order until its last payment. Machines answer every assignment after a
//! second, and time advances by up to a minute while the ledger waits for a deadline.

use super::{
    accounts::{self, Accounts, Loss},
    market::{self, HONEST, MACHINES, Market, PRICE, PRICE_LIMIT, Work},
    mishaps::{Course, Mishap},
    strategies::DisputeStrategy,
};
use crate::sim::{
    aggregator::Aggregator,
    behaviour::{Evidence, Misbehaviour},
    referee,
    rng::Rng,
    verified::JobScript,
    worker::{report::Secrets, steps::StepTasks},
};
use matrixai_coordinator::wire_assignment;
use matrixai_proto::v1::{self, admin_action::Kind as Action, command::Kind, open_dispute::Claim};
use matrixai_state::{
    Assignment, Effect, Outcome, Task,
    disputes::{DisputeRow, Player, Side},
    ids::{DisputeId, JobId, Key, MachineId},
    records::Tile,
};
use matrixai_worker::convert;
use prost::Message as _;
use std::collections::{BTreeMap, BTreeSet};

/// The time that a report takes, and the longest pause that the clocks of a dispute charge, in ms.
const REPORT_MS: u64 = 1_000;
const PAUSE_MS: u64 = 60_000;
/// The maximum number of log entries that a job may take.
const ENTRIES_MAX: u32 = 20_000;
/// The time that passes at once while only the final deadlines of games are left, in ms.
const SKIPPED_MS: u64 = 31 * 86_400_000;

/// The results of one job.
#[derive(Debug)]
pub(super) struct TrialResult {
    pub(super) disputes: u64,
    pub(super) owed: u128,
    pub(super) loss: Loss,
    pub(super) discarded: u128,
    /// The party's gain in minor units. A buyer is compared with one that pays for the honest machine's
    /// work, and a provider with one that is paid for all the work that it has really done.
    pub(super) gain: i128,
    pub(super) forgers: u64,
    pub(super) convicted_forgers: u64,
    /// Whether a machine of the party has had to play a game to its end. A game in a step-synchronous
    /// job cannot continue after a verdict by silence, so silence there costs only the job's pay.
    pub(super) has_played: bool,
    pub(super) mishap: Option<Mishap>,
    /// The number of all machines' deposits that are frozen after the final deadlines.
    pub(super) frozen: u64,
    /// The pay that was restored to the honest machine after a verdict by silence.
    pub(super) restored: u128,
    pub(super) error: Option<String>,
    pub(super) events: Vec<String>,
}

/// A machine that takes part in the job, or is on offer.
struct Worker {
    number: usize,
    behaviour: Misbehaviour,
    stalls: bool,
    has_worked: bool,
    secrets: Secrets,
    step_tasks: StepTasks,
    /// The current assignments that the machine has started.
    started: Vec<Assignment>,
}

/// The buyer's next action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BuyerStage {
    Samples,
    Challenges,
    Waits,
}

struct Trial<'a> {
    market: &'a mut Market,
    work: Work,
    strategy: DisputeStrategy,
    job: JobId,
    script: Option<JobScript>,
    rental_end_ms: u64,
    workers: BTreeMap<MachineId, Worker>,
    /// The machine that reports before the others, and so gets the first tasks of an array job.
    fastest: MachineId,
    /// The machines whose assignments may have changed.
    notified: BTreeSet<MachineId>,
    buyer_stage: BuyerStage,
    course: Course,
    /// The disputes whose results the buyer has challenged again.
    reopened: BTreeSet<DisputeId>,
    aggregator: Aggregator,
    accounts: Accounts,
    events: Vec<String>,
    /// The tiles of records that were sealed during the trial.
    tiles: Vec<Tile>,
}

/// Runs a job, and then the state machine's own checks if `checks_invariants` is set.
pub(super) fn run(
    market: &mut Market,
    seed: u64,
    (work, strategy): (Work, DisputeStrategy),
    checks_invariants: bool,
) -> TrialResult {
    let mut trial = Trial::submit(market, seed, work, strategy);
    let mut error = trial.run().err();
    if checks_invariants {
        error = error.or(trial.market.network.state.check_invariants().err());
    }
    let restored = trial.restore_records();
    trial.result(error.or(restored.err()))
}

fn challenge(job: JobId, claim: Claim) -> Kind {
    let (job, bond_limit) = (job.0.into(), (1_000 * PRICE).to_string());
    Kind::OpenDispute(Box::new(v1::OpenDispute { job, claim: Some(claim), bond_limit }))
}

/// Draws the party's machines, and the number of them that the job rents.
fn draw_party(rng: &mut Rng, strategy: DisputeStrategy) -> (Vec<usize>, usize) {
    let mut machines: Vec<usize> = (0..MACHINES).filter(|machine| *machine != HONEST).collect();
    for position in 0..machines.len() {
        machines.swap(position, rng.below(position as u64 + 1) as usize);
    }
    if !strategy.is_buyers() {
        machines.retain(|machine| market::plays(*machine));
        machines.truncate(if strategy.is_alone() { 1 } else { 2 });
        let rented = machines.len();
        return (machines, rented);
    }
    // The buyer's own account is the first of its 2 to 50. Small parties are drawn more often, because
    // a job takes longer to simulate with every machine that replaces an eliminated one.
    let most = *rng.pick(&[2, 2, 4, 4, 8, 8, 16, machines.len() as u64]);
    machines.truncate(rng.between(1, most) as usize);
    let rented_max = if rng.one_in(16) { 15 } else { 3 };
    let rented = rng.between(1, machines.len().min(rented_max) as u64) as usize;
    (machines, rented)
}

impl<'a> Trial<'a> {
    /// Submits a job that rents the honest machine and some of the party's. The party's other machines
    /// are then offered as verifiers and replacements.
    fn submit(market: &'a mut Market, seed: u64, work: Work, strategy: DisputeStrategy) -> Self {
        market.reset(seed);
        let mut rng = Rng::new(seed);
        let (party, rented) = draw_party(&mut rng, strategy);
        let worker = |number: usize, behaviour, stalls| {
            let id = market.machines[number].id;
            let (secrets, step_tasks) =
                (Secrets::of_participant(number as u64, id), StepTasks::default());
            let started = Vec::new();
            (
                id,
                Worker {
                    number,
                    behaviour,
                    stalls,
                    has_worked: false,
                    secrets,
                    step_tasks,
                    started,
                },
            )
        };
        let mut workers = BTreeMap::from([worker(HONEST, Misbehaviour::none(), false)]);
        let (mut offers, mut cheaters) = (vec![(HONEST, PRICE)], 0);
        for (position, &number) in party.iter().enumerate() {
            let own = strategy.of_machine(&mut rng);
            let behaviour = own.behaviour(position);
            workers.extend([worker(number, behaviour, own == DisputeStrategy::Stalls)]);
            cheaters |=
                u64::from(behaviour.lies_about_replays || behaviour.lies_about_deltas) << number;
            offers.push((number, *rng.pick(&[PRICE / 1_000, PRICE, PRICE_LIMIT])));
        }
        // One job in four keeps the default of an hour, which takes many more log entries to wait for.
        if !rng.one_in(4) {
            market
                .network
                .administer(Action::SetDisputeOutage(v1::SetDisputeOutage { outage_s: 60 }));
        }
        let cheat = strategy.cheat();
        let script =
            work.job_kind().map(|kind| JobScript { kind, cheat, cheaters, is_listed: false });
        let (now_ms, duration_s) = (market.network.now_ms, *rng.pick(&[900, 14_400]));
        let (members, others) = offers.split_at(1 + rented);
        market.offer(members);
        let submit = work.job(script, (members.len() as u32, duration_s), now_ms);
        market.network.submit(market.buyer_key, submit);
        market.offer(others);
        let job = market.network.state.newest_job_ids().next().expect("the job was accepted");
        let is_serving = work == Work::ServedInference;
        let leads =
            !strategy.is_buyers() || strategy == DisputeStrategy::Sabotages && rng.one_in(2);
        let fastest = market.machines[if leads { party[0] } else { HONEST }].id;
        // Three in four of the dishonest buyers' jobs have a mishap.
        let mishap =
            Mishap::ALL.get(rng.below(4) as usize).copied().filter(|_| strategy.is_buyers());
        Self {
            market,
            course: Course::new(mishap),
            reopened: BTreeSet::new(),
            work,
            strategy,
            job,
            script,
            rental_end_ms: now_ms + 1_000 * duration_s,
            workers,
            fastest,
            notified: BTreeSet::new(),
            buyer_stage: if is_serving { BuyerStage::Samples } else { BuyerStage::Challenges },
            aggregator: Aggregator::default(),
            accounts: Accounts::default(),
            events: Vec::new(),
            tiles: Vec::new(),
        }
    }

    fn run(&mut self) -> Result<(), String> {
        let mut quiet_entries = 0;
        for _ in 0..ENTRIES_MAX {
            quiet_entries = if self.observe() { 0 } else { quiet_entries };
            // The final deadline of a game is later than any policy keeps a job.
            if !self.market.network.state.is_resident(self.job) {
                return Ok(());
            }
            let (job, honest) =
                ((self.job, self.market.buyer_key), self.market.machines[HONEST].id);
            let mishap = self.course.commands(&self.market.network, job, honest);
            if !mishap.is_empty() {
                self.send(mishap);
                self.notified.extend(self.workers.keys());
                quiet_entries = 0;
                continue;
            }
            let mut commands = self.reports();
            commands
                .extend(self.buyer_commands().into_iter().map(|of| (self.market.buyer_key, of)));
            let network = &self.market.network;
            for finding in referee::findings(&network.state, &self.aggregator) {
                commands.extend(network.majority().map(|voter| (voter, finding.clone())));
            }
            if !commands.is_empty() {
                self.send(commands);
                quiet_entries = 0;
            } else if self.has_ended() {
                let network = &mut self.market.network;
                let state = &network.state;
                if state.escrows().next().is_none() {
                    return Ok(());
                }
                // The clock of a former winner runs only in short steps.
                let is_running = |row: &DisputeRow| {
                    let has_clock = |side| row.party(side).is_some_and(|party| !party.is_silent);
                    Side::BOTH.into_iter().any(|side| row.is_turn(side) && has_clock(side))
                };
                let is_due_soon = state.disputes().any(is_running)
                    || state.escrows().any(|(_, escrow)| {
                        escrow.vindicated_ms.is_some() && state.escrow_left_ms(escrow) > 0
                    });
                network.now_ms += if is_due_soon { PAUSE_MS } else { SKIPPED_MS };
                network.apply(Vec::new());
            } else {
                // Samples and elections wait for the beacon, whose rounds are slow to compute.
                quiet_entries += 1;
                let network = &mut self.market.network;
                if quiet_entries <= 2 || quiet_entries % 16 == 0 {
                    network.beat(true);
                } else {
                    network.now_ms += PAUSE_MS;
                    network.apply(Vec::new());
                }
            }
        }
        Err(format!("the job has not ended after {ENTRIES_MAX} log entries"))
    }

    /// Adds the rows that have retired to the state, which afterwards serves only for the accounting.
    fn restore_records(&mut self) -> Result<(), String> {
        let state = &mut self.market.network.state;
        self.tiles.extend(state.open_tile());
        self.tiles.iter().flat_map(|tile| &tile.records).try_for_each(|bytes| {
            let record = v1::Record::decode(&bytes[..]).map_err(|error| error.to_string())?;
            state.restore(&record).map_err(|error| error.to_string())
        })
    }

    /// Reads the results of the new log entries, and returns whether they had any event of a job.
    fn observe(&mut self) -> bool {
        let before = self.events.len();
        for applied in self.market.network.observed.replace(Vec::new()).unwrap_or_default() {
            applied.movements.iter().for_each(|movement| self.accounts.record(movement));
            let events = applied.events.iter().filter(|event| {
                ["job.", "agreement.", "stake."].iter().any(|kind| event.kind.starts_with(kind))
            });
            self.tiles.extend_from_slice(&applied.tiles);
            let seconds = applied.now_ms / 1_000 % 1_000_000;
            self.events.extend(events.map(|event| format!("{seconds} s: {}", event.text)));
            self.notified.extend(applied.effects.iter().filter_map(|effect| match effect {
                Effect::Owed(machine) => Some(*machine),
                _ => None,
            }));
        }
        self.events.len() > before
    }

    /// Applies commands in one log entry, and records the work of those that it accepts.
    fn send(&mut self, commands: Vec<(Key, Kind)>) {
        let network = &mut self.market.network;
        let work_of = |(key, command): &(Key, Kind)| {
            let fuel = match command {
                Kind::TaskDone(_) | Kind::SegmentReplayed(_) => 0,
                Kind::BlocksDone(done) => done.fuel.map_or(0, |fuel| fuel.total),
                _ => return None,
            };
            let machine = MachineId::of_key(network.state.cluster_id(), key);
            let is_replay = matches!(command, Kind::SegmentReplayed(_));
            Some((machine, network.state.machine(machine)?.agreement, fuel, is_replay))
        };
        let work: Vec<_> = commands.iter().map(work_of).collect();
        network.now_ms += REPORT_MS;
        network.submit_all(commands);
        let results = network.observed.iter().flatten().flat_map(|applied| &applied.results);
        let accepted = work.into_iter().zip(results).filter_map(|(work, result)| {
            work.filter(|_| matches!(result.outcomes[0], Outcome::Done { .. }))
        });
        let mut busy = BTreeSet::new();
        for (machine, rental, fuel, is_replay) in accepted {
            if busy.insert(machine) {
                *self.accounts.leased_ms.entry(machine).or_default() += REPORT_MS;
            }
            rental.into_iter().for_each(|id| *self.accounts.fuel.entry(id).or_default() += fuel);
            self.workers.entry(machine).and_modify(|worker| worker.has_worked |= !is_replay);
        }
    }

    /// Returns the machines' reports on their new assignments, and on the next segment of steps.
    fn reports(&mut self) -> Vec<(Key, Kind)> {
        let mut reports = Vec::new();
        let mut notified = Vec::from_iter(std::mem::take(&mut self.notified));
        notified.sort_by_key(|machine| *machine != self.fastest);
        for machine in notified {
            reports.extend(self.start_assignments(machine));
        }
        let network = &self.market.network;
        let Some(view) = network.state.step_job(self.job) else { return reports };
        let aggregator = network.voter(view.aggregator);
        self.aggregator.follow(self.job, view);
        self.aggregator.compute(self.job, aggregator, |machine| {
            self.workers.get(&machine).filter(|of| of.step_tasks.has_lease()).map(|of| of.behaviour)
        });
        for (machine, worker) in self.workers.iter_mut().filter(|(_, of)| of.step_tasks.has_lease())
        {
            let key = self.market.machines[worker.number].key;
            let own = worker.step_tasks.reports(&self.aggregator, (&key, worker.behaviour));
            worker.has_worked |= own.iter().any(|report| report.round > Some(0))
                && network.state.job(self.job).is_some_and(|row| {
                    row.members
                        .iter()
                        .take(row.order.machines as usize)
                        .any(|of| of.machine == *machine)
                });
            reports.extend(own.into_iter().map(|report| (key, report.command)));
        }
        reports
    }

    fn start_assignments(&mut self, machine: MachineId) -> Vec<(Key, Kind)> {
        let network = &self.market.network;
        let Some(worker) = self.workers.get_mut(&machine) else { return Vec::new() };
        let mut assignments = network.state.assignments(machine);
        let is_honest = worker.number == HONEST;
        let feigns =
            self.strategy == DisputeStrategy::FeignsSilence && worker.behaviour.lies_about_deltas;
        assignments.retain(|assignment| self.course.allows(is_honest, &assignment.task));
        assignments.retain(|assignment| match assignment.task {
            Task::Block(_) | Task::Show { .. } => false,
            // A host serves until the buyer stops its job.
            Task::Array { .. } => self.work != Work::ServedInference,
            Task::Dispute { dispute, .. } => network.state.dispute(dispute).is_some_and(|row| {
                let mut own = row.parties.iter().filter(|party| party.machine() == Some(machine));
                // A liar that has lost by silence would be convicted, so it does not finish the game.
                own.any(|of| match of.is_silent {
                    true => is_honest || feigns,
                    false => !feigns && (!worker.stalls || of.clock_ms <= 2 * PAUSE_MS),
                })
            }),
            _ => true,
        });
        let started = std::mem::replace(&mut worker.started, assignments.clone());
        for ended in started.iter().filter(|old| assignments.iter().all(|new| new.key != old.key)) {
            worker.step_tasks.cancel(&ended.key);
        }
        // A round that is reduced again keeps its key, but has other deltas.
        let is_new = |new: &Assignment| {
            let is_reduction = matches!(new.task, Task::Reduce { .. });
            !started.iter().any(|old| old.key == new.key && (!is_reduction || old.task == new.task))
        };
        let (key, mut reports) = (self.market.machines[worker.number].key, Vec::new());
        for assignment in assignments.into_iter().filter(is_new) {
            let assignment = convert::assignment(wire_assignment(assignment, network.now_ms))
                .expect("workers read every assignment");
            if !worker.step_tasks.start(&assignment.key, &assignment.task) {
                let computed = worker.secrets.compute(&key, worker.behaviour, &assignment.task);
                reports.extend(computed.into_iter().map(|(_, report)| report));
                reports.extend(worker.secrets.open(&key, worker.behaviour, &assignment.task));
            }
        }
        reports.into_iter().map(|report| (key, report)).collect()
    }

    fn buyer_commands(&mut self) -> Vec<Kind> {
        let (state, job) = (&self.market.network.state, self.job);
        // An honest buyer challenges a forged result before its pay returns.
        let returning = state.escrows().filter(|(_, of)| of.vindicated_ms.is_some());
        let mut forged =
            returning.filter(|(_, of)| self.workers[&of.machine].behaviour.lies_about_deltas);
        if let Some((id, _)) = forged.find(|(id, _)| !self.reopened.contains(id))
            && !self.strategy.is_buyers()
        {
            self.reopened.insert(id);
            return vec![challenge(job, Claim::Vindicated(id.0.into()))];
        }
        let turns = state.disputes_in(job).filter(|row| {
            row.is_turn(Side::Challenger)
                && row.side_of(Player::Buyer(row.buyer)).is_some()
                && self.course.allows_moves()
        });
        let moves: Vec<Kind> = turns
            .map(|row| referee::play(row.id.0, row.rounds.len() - 1, Evidence::Consistent))
            .collect();
        if !moves.is_empty() || self.is_undecided() {
            return moves;
        }
        let is_serving = self.work == Work::ServedInference;
        match self.buyer_stage {
            BuyerStage::Samples => {
                let hosts: BTreeSet<_> =
                    state.array_leases(job).map(|(_, of)| of.machine).collect();
                if !hosts.is_empty() {
                    self.buyer_stage = BuyerStage::Challenges;
                }
                hosts
                    .into_iter()
                    .filter_map(|host| self.receipt(host))
                    .map(Kind::SampleAnswer)
                    .collect()
            }
            BuyerStage::Challenges if is_serving || self.is_closed() => {
                self.buyer_stage = BuyerStage::Waits;
                let is_frivolous = self.strategy == DisputeStrategy::ChallengesFrivolously;
                let claims = if is_frivolous { self.honest_results() } else { Vec::new() };
                claims.into_iter().map(|claim| challenge(job, claim)).collect()
            }
            // An array job whose rentals have ended would wait for other machines forever.
            BuyerStage::Challenges | BuyerStage::Waits => {
                let is_over = is_serving || state.now_ms() > self.rental_end_ms + PAUSE_MS;
                let cancels = self.script.is_some() && is_over && !self.is_closed();
                cancels
                    .then(|| Kind::CancelJob(v1::CancelJob { job: job.0.into() }))
                    .into_iter()
                    .collect()
            }
        }
    }

    fn receipt(&self, host: MachineId) -> Option<v1::SampleAnswer> {
        let (network, number) = (&self.market.network, self.workers[&host].number);
        let host = (number as u64, &network.machines[number]);
        Some(self.script?.receipt(network.state.cluster_id(), self.job, host))
    }

    /// Returns the honest machine's results, as the claims that a buyer can challenge.
    fn honest_results(&self) -> Vec<Claim> {
        let (state, honest) = (&self.market.network.state, self.market.machines[HONEST].id);
        let Some(row) = state.job(self.job) else {
            let reports = state.array_reports(self.job, 0).filter(|(_, of)| of.machine == honest);
            let streamed = self.receipt(honest).filter(|_| self.work == Work::ServedInference);
            return reports
                .map(|(first, _)| Claim::Task(first))
                .chain(streamed.map(Claim::Streamed))
                .collect();
        };
        let own = state.replays_of(self.job).filter(|replay| replay.prover == honest);
        own.map(|replay| Claim::Segment(replay.segment))
            .chain([Claim::Checkpoint(row.spec.rounds)])
            .collect()
    }

    fn is_closed(&self) -> bool {
        let state = &self.market.network.state;
        state.job(self.job).is_some_and(|row| row.closed.is_some())
            || state.array(self.job).is_some_and(|row| row.closed.is_some())
    }

    /// Returns whether a check of an array job, or any dispute, has no verdict yet.
    fn is_undecided(&self) -> bool {
        let state = &self.market.network.state;
        state.verification(self.job).is_some_and(|row| row.open > 0)
            || state.unsampled_reports(self.job) > 0
            || state.disputes_in(self.job).any(|row| row.verdict.is_none())
    }

    fn has_ended(&self) -> bool {
        let mut rentals = self.market.network.state.agreements();
        self.buyer_stage == BuyerStage::Waits
            && self.is_closed()
            && !self.course.is_active()
            && !self.is_undecided()
            && rentals.all(|row| row.closed.is_some() && row.locked.is_zero())
    }

    fn result(self, error: Option<String>) -> TrialResult {
        let (state, honest) = (&self.market.network.state, &self.market.machines[HONEST]);
        let owed_to = |machine| self.accounts.owed((state, &self.aggregator), self.job, machine);
        let owed = owed_to(honest.id);
        let party = || self.workers.iter().filter(|(_, worker)| worker.number != HONEST);
        let owners = party().map(|(_, worker)| self.market.machines[worker.number].owner);
        let net: i128 = owners.map(|owner| self.accounts.net(owner)).sum();
        let gain = if self.strategy.is_buyers() {
            let fee = owed * u128::from(state.policy().fee_bp) / 10_000;
            net + self.accounts.net(self.market.buyer) + (owed + fee).cast_signed()
        } else {
            let working = party().filter(|(_, worker)| !worker.behaviour.lies_about_deltas);
            net - working.map(|(machine, _)| owed_to(*machine)).sum::<u128>().cast_signed()
        };
        let is_host = |machine| state.answer_checks(self.job).any(|of| of.prover() == machine);
        let forgers = party().filter(|(machine, worker)| {
            worker.behaviour.lies_about_deltas && (worker.has_worked || is_host(**machine))
        });
        let convictions: Vec<bool> = forgers
            .map(|(machine, _)| state.machine(*machine).is_some_and(|row| row.proven_wrong()))
            .collect();
        let played = state.disputes_in(self.job).filter(|row| {
            !row.is_about_storage()
                && !row.rounds.is_empty()
                && row.side_of(Player::Machine(honest.id)).is_some()
        });
        let (disputes, loss) =
            (played.count() as u64, self.accounts.loss(state, self.job, honest, owed));
        let mishap = self.course.occurred();
        let is_preventable = mishap == Some(Mishap::Outage);
        let loss =
            if is_preventable { Loss { deposit: loss.deposit, ..Loss::default() } } else { loss };
        let has_played = state.disputes_in(self.job).any(|row| {
            let is_own = |machine: MachineId| party().any(|(of, _)| *of == machine);
            !row.is_about_storage() && !row.rounds.is_empty() && row.machines().any(is_own)
        }) && self.work != Work::LanguageSteps;
        let frozen = self.workers.keys().filter(|of| state.is_deposit_frozen(**of)).count() as u64;
        let restored = self.accounts.restored(honest.owner);
        let mut events = self.events;
        events.push(format!("The honest machine is {}.", honest.id));
        let old = party().filter(|(_, worker)| !market::plays(worker.number));
        events.extend(old.map(|(machine, _)| format!("Machine {machine} has an older worker.")));
        TrialResult {
            disputes,
            owed,
            loss,
            discarded: state
                .job(self.job)
                .map_or(0, |row| accounts::discarded(row, &self.aggregator, honest.id)),
            // A buyer keeps the pay of a machine that has lost by its own outage.
            gain: if is_preventable { gain.min(0) } else { gain },
            has_played,
            mishap,
            frozen,
            restored,
            forgers: convictions.len() as u64,
            convicted_forgers: convictions.iter().filter(|is_convicted| **is_convicted).count()
                as u64,
            error,
            events,
        }
    }
}
