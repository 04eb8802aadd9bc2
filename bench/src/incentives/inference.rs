//! Plays dishonest provers and verifiers of inference jobs (protocol.md §2.11) against the real state
//! machine. Tokens and logits are stand-ins, but the commitments and openings are those that workers
//! compute.
//!
//! Profits are the best case for the cheater: honest work costs as much as it is paid, and a false
//! answer or a skipped check costs nothing. The deposit equals the pay for one job.

use super::network::{Network, REWARD, signer};
use matrixai_proto::v1::{self, admin_action, command::Kind};
use matrixai_protocol::{
    Hash,
    inclusion::MerkleTree,
    sha256,
    spec::E6,
    verification::{AnswerCommitment, AnswerOpening},
};
use matrixai_state::{
    State, Task,
    arrays::{ArrayState, CheckVerdict},
    ids::{JobId, MachineId},
};
use std::collections::BTreeMap;

/// The machines of every job. The first one is the cheater, and the others can continue without it.
const MACHINES: usize = 3;
const CHEATER: usize = 0;
/// The number of requests in a job, and the share of them that the client has checked.
const REQUESTS: u32 = 480;
const SHARE_E6: u32 = 50_000;
/// The length of a true answer, in tokens.
const ANSWER_TOKENS: u32 = 16;
/// The maximum number of beacon rounds that a job may take.
const BEATS_MAX: u32 = 100;

/// The behaviour of the first machine of an inference job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InferenceStrategy {
    Honest,
    /// The machine answers with a smaller model, which gives other tokens.
    SmallerModel,
    /// The machine answers with coarser weights, which give the same tokens from other logits.
    CoarserQuantisation,
    /// The machine cuts one answer in ten short.
    EarlyStops,
    /// The machine appends tokens to one answer in forty.
    PaddedAnswers,
    /// The machine confirms answers from the public records, without recomputing them.
    LazyVerifier,
    /// The machine reports that it cannot do any check, which is not provable fraud.
    AbstainingVerifier,
}

/// The results of a strategy, averaged over its jobs.
#[derive(Debug, Clone, Copy, Default)]
pub struct InferenceIncome {
    /// The fraction of the jobs in which the cheater was convicted, and its lower bound 1 − (1−s)^m.
    pub caught: f64,
    pub caught_formula: f64,
    /// The work that the cheater has skipped, as a fraction of its pay.
    pub saved: f64,
    /// The cheater's gain over honest work, as a fraction of its pay.
    pub profit: f64,
    /// The number of convictions of honest machines, and of confirmations of false answers.
    pub wrong_verdicts: usize,
    jobs: u32,
}

impl InferenceIncome {
    /// Returns the upper bound on the expected profit. A conviction costs the pay and the deposit.
    pub fn profit_formula(&self) -> f64 {
        self.saved - 2.0 * self.caught_formula
    }
}

impl InferenceStrategy {
    pub const ALL: [Self; 7] = [
        Self::Honest,
        Self::SmallerModel,
        Self::CoarserQuantisation,
        Self::EarlyStops,
        Self::PaddedAnswers,
        Self::LazyVerifier,
        Self::AbstainingVerifier,
    ];

    /// Plays this strategy in a number of jobs.
    pub fn play(self, jobs: u32) -> InferenceIncome {
        let mut network = market();
        let start: (State, u64) = (network.state.clone(), network.now_ms);
        let mut income = InferenceIncome { jobs, ..Default::default() };
        for _ in 0..jobs {
            // The next job still gets a new id, and so new answers and a new sample.
            (network.state, network.now_ms) = start.clone();
            let mut batch = Batch::submit(&mut network, self);
            batch.run(&mut network);
            batch.add_to(&mut income, &network);
        }
        let InferenceIncome { caught, caught_formula, saved, profit, .. } = &mut income;
        [caught, caught_formula, saved, profit].into_iter().for_each(|sum| *sum /= f64::from(jobs));
        income
    }

    /// Returns whether no verdict was wrong, the cheater was caught as often as the protocol says,
    /// to within three standard deviations, and it gained nothing. Only a verifier that abstains may
    /// save the cost of its checks.
    pub fn is_bounded(self, income: &InferenceIncome) -> bool {
        let expected = income.caught_formula;
        let deviation = (expected * (1.0 - expected) / f64::from(income.jobs)).sqrt();
        let allowed = if self == Self::AbstainingVerifier { income.saved } else { 0.0 };
        // The tolerance covers floating-point error.
        income.wrong_verdicts == 0
            && income.caught + 1e-9 >= expected - 3.0 * deviation
            && income.profit <= allowed + 1e-9
    }

    /// Returns the hashes of the answer that a prover with this strategy gives to a request.
    fn answer(self, job: JobId, task: u32) -> AnswerOpening {
        let (model, precision, tokens) = match self {
            Self::SmallerModel => ("small", "f32", ANSWER_TOKENS),
            Self::CoarserQuantisation => ("large", "q4", ANSWER_TOKENS),
            Self::EarlyStops if task.is_multiple_of(10) => ("large", "f32", ANSWER_TOKENS / 2),
            Self::PaddedAnswers if task.is_multiple_of(40) => ("large", "f32", 2 * ANSWER_TOKENS),
            _ => ("large", "f32", ANSWER_TOKENS),
        };
        let result =
            sha256(&[&job.0, &task.to_le_bytes(), model.as_bytes(), &tokens.to_le_bytes()]);
        AnswerOpening { result, witness: sha256(&[&result, precision.as_bytes()]) }
    }
}

/// Returns a network whose machines have deposits, and are on offer for inference.
pub(super) fn market() -> Network {
    let mut network = Network::new(MACHINES, 1);
    network.drill_in_quorums(0..MACHINES);
    // A work unit that is left in a machine's slot would delay the start of its lease.
    network.fabricate_until(|state| state.units().all(|unit| unit.state.decided()));
    network.has_voters = false;
    network.administer(admin_action::Kind::SetStake(v1::SetStake { amount: REWARD.to_string() }));
    for machine in 0..MACHINES {
        let (containers, internet) = ("none".to_owned(), "none".to_owned());
        let features = v1::Features {
            containers,
            internet,
            streams: true,
            inference: true,
            disputes: true,
            ..Default::default()
        };
        let capacity = v1::DeclareCapacity {
            cores: 1,
            programs: "none".to_owned(),
            features: Some(Box::new(features)),
            ..Default::default()
        };
        network.submit(network.machines[machine].public_key(), Kind::DeclareCapacity(capacity));
        // An owner draws its deposit, and as much again to cover the bond of a dispute at once.
        let draw = Kind::FaucetDraw(v1::FaucetDraw { amount: (2 * REWARD).to_string() });
        network.submit(signer("owner", machine as u64).public_key(), draw);
        network.offer(machine, REWARD);
    }
    network.fund_buyer();
    network
}

/// One inference job, and the records of its reports.
pub(super) struct Batch {
    pub(super) job: JobId,
    strategy: InferenceStrategy,
    pub(super) cheater: MachineId,
    /// The Merkle tree of each report, by its root.
    trees: BTreeMap<Hash, MerkleTree>,
    /// The number of the cheater's answers, and of those among them that are false.
    answers: u32,
    forgeries: u32,
    skipped_checks: u32,
}

impl Batch {
    /// Submits a job, which rents all machines for an hour at the price [`REWARD`].
    pub(super) fn submit(network: &mut Network, strategy: InferenceStrategy) -> Self {
        let rent = v1::PlaceOrder {
            machines: MACHINES as u32,
            price_limit: REWARD.to_string(),
            total_limit: (100 * REWARD).to_string(),
            duration_s: 3_600,
            expires_ms: network.now_ms + 60_000,
            ..Default::default()
        };
        let at_once = REQUESTS / MACHINES as u32;
        let submit = v1::SubmitArray {
            name: "answers".to_owned(),
            tasks: REQUESTS.into(),
            program: Some(v1::Program { kind: "inference".to_owned(), ..Default::default() }),
            custody: Some(v1::Custody {
                vault: vec![1; 16],
                bundle: vec![1; 32],
                ..Default::default()
            }),
            verification: Some(v1::VerificationTerms {
                share_e6: SHARE_E6,
                at_once,
                verifier_wait_s: 20,
            }),
            rent: Some(rent),
            no_copies: true,
            no_notice: true,
            ..Default::default()
        };
        network.submit(signer("buyer", 0).public_key(), Kind::SubmitArray(submit.into()));
        let job = network.state.newest_job_ids().next().expect("the job was accepted");
        let (cheater, trees) = (network.id(CHEATER), BTreeMap::new());
        Self { job, strategy, cheater, trees, answers: 0, forgeries: 0, skipped_checks: 0 }
    }

    /// Runs the job until it is completed or the cheater is convicted. All answers are reported
    /// before the first sample is drawn, so the number of forgeries does not depend on the verdicts.
    fn run(&mut self, network: &mut Network) {
        self.run_with(network, |_, network| network.beat(true));
    }

    /// Works like [`Self::run`], with a leader that runs each beacon round through `beat`.
    pub(super) fn run_with(
        &mut self,
        network: &mut Network,
        mut beat: impl FnMut(&Self, &mut Network),
    ) {
        for _ in 0..BEATS_MAX {
            while (0..MACHINES).filter(|machine| self.work(network, *machine)).count() > 0 {
                network.decide_games_against(self.cheater);
                let state = &network.state;
                if state.machine(self.cheater).is_some_and(|row| row.proven_wrong())
                    || state.array(self.job).is_some_and(|row| row.state == ArrayState::Completed)
                {
                    return;
                }
            }
            beat(self, network);
        }
        panic!("the job was not completed within {BEATS_MAX} beacon rounds");
    }

    /// Makes a machine report on one assignment, and returns whether it had any.
    fn work(&mut self, network: &mut Network, machine: usize) -> bool {
        let id = network.id(machine);
        let mut assignments = network.state.assignments(id).into_iter();
        let Some(report) = assignments.find_map(|owed| self.report(id, &owed.task)) else {
            return false;
        };
        network.submit(network.machines[machine].public_key(), report);
        true
    }

    fn report(&mut self, machine: MachineId, task: &Task) -> Option<Kind> {
        let job = self.job.0.to_vec();
        Some(match *task {
            Task::Begin { agreement } => {
                Kind::AgreementStarted(v1::AgreementStarted { agreement: agreement.0.to_vec() })
            }
            Task::Array { attempt, first, end, .. } => {
                let answers =
                    (first..end).map(|task| self.answer_of(machine, task).leaf(&machine.0, task));
                let tree = MerkleTree::new(answers.collect());
                if machine == self.cheater {
                    self.answers += end - first;
                    self.forgeries +=
                        (first..end).filter(|task| self.is_false(machine, *task)).count() as u32;
                }
                let (root, count) = (tree.root().to_vec(), end - first);
                self.trees.insert(tree.root(), tree);
                Kind::BlocksDone(v1::BlocksDone {
                    job,
                    attempt,
                    first,
                    count,
                    root,
                    ..Default::default()
                })
            }
            Task::CheckAnswer { check, attempt, commitment, task, decides, .. } => {
                let finding = self.check(machine, &commitment, task, decides);
                Kind::AnswerChecked(v1::AnswerChecked { job, check, attempt, ..finding })
            }
            _ => return None,
        })
    }

    fn strategy_of(&self, machine: MachineId) -> InferenceStrategy {
        if machine == self.cheater { self.strategy } else { InferenceStrategy::Honest }
    }

    fn answer_of(&self, machine: MachineId, task: u32) -> AnswerOpening {
        self.strategy_of(machine).answer(self.job, task)
    }

    pub(super) fn is_false(&self, machine: MachineId, task: u32) -> bool {
        self.answer_of(machine, task) != InferenceStrategy::Honest.answer(self.job, task)
    }

    /// Returns a verifier's finding. A dishonest prover checks correctly, so that only its answers
    /// can give it away.
    fn check(
        &mut self,
        verifier: MachineId,
        commitment: &AnswerCommitment,
        task: u32,
        decides: bool,
    ) -> v1::AnswerChecked {
        let strategy = self.strategy_of(verifier);
        let mut report = v1::AnswerChecked::default();
        let mut opening = InferenceStrategy::Honest.answer(self.job, task);
        let path = self.trees[&commitment.root].path((task - commitment.first) as usize);
        let is_lazy = strategy == InferenceStrategy::LazyVerifier;
        if is_lazy {
            self.skipped_checks += 1;
            opening.witness = opening.seal(&commitment.prover);
        }
        if strategy == InferenceStrategy::AbstainingVerifier {
            self.skipped_checks += 1;
            report.finding = "failed".to_owned();
        } else if is_lazy || decides || commitment.is_opened_by(task, &opening, &path) {
            report.finding = "opened".to_owned();
            (report.result, report.witness) = (opening.result.into(), opening.witness.into());
            report.path = path.into_iter().map(Vec::from).collect();
        } else {
            report.finding = "differs".to_owned();
            report.dissent = opening.leaf(&verifier.0, task).into();
        }
        report
    }

    /// Adds the results of this job to a strategy's sums.
    fn add_to(&self, income: &mut InferenceIncome, network: &Network) {
        let state = &network.state;
        let is_convicted = |machine| state.machine(machine).is_some_and(|row| row.proven_wrong());
        let share = f64::from(SHARE_E6) / f64::from(E6);
        // A lazy verifier is caught by the first check for which it is elected.
        let escapes = if self.strategy == InferenceStrategy::LazyVerifier {
            (1.0 - share / (MACHINES - 1) as f64).powf((REQUESTS - self.answers).into())
        } else {
            (1.0 - share).powf(self.forgeries.into())
        };
        let rentals = state.agreements().filter(|row| row.machine == self.cheater);
        let pay: u128 = rentals.map(|row| row.paid.units() + row.locked.units()).sum();
        let deposit = state.stake(self.cheater).map_or(0, |row| row.locked.units());
        let saved = f64::from(self.forgeries + self.skipped_checks) / f64::from(self.answers);
        let confirmed =
            state.answer_checks(self.job).filter(|of| of.verdict == Some(CheckVerdict::Equal));
        let honest = (0..MACHINES).map(|machine| network.id(machine));
        let honest =
            honest.filter(|machine| self.strategy_of(*machine) == InferenceStrategy::Honest);
        income.caught += f64::from(is_convicted(self.cheater));
        income.caught_formula += 1.0 - escapes;
        income.saved += saved;
        income.profit += saved + (pay + deposit) as f64 / REWARD as f64 - 2.0;
        income.wrong_verdicts += honest.filter(|machine| is_convicted(*machine)).count()
            + confirmed.filter(|check| self.is_false(check.prover(), check.task)).count();
    }
}
