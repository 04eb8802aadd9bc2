//! Simulated coordinators, which decide each dispute by whether its claim is really true.

use super::{COUNTS, Sim, reports};
use crate::common::{TestGenesis, language::command_of};
use matrixai_proto::v1::{self, command::Kind, dispute_case::Claim};
use matrixai_state::{
    Outcome,
    disputes::{DisputeRow, Side, Verdict},
    ids::{Hash, JobId},
    jobs::MemberStatus,
    money::{MAI, Money},
};

/// The deposit of each machine in a [`staked_market`], in minor units.
pub const DEPOSIT: u128 = 5 * MAI;
/// The outage that a [`staked_market`] allows, in seconds.
pub const OUTAGE_S: u64 = 120;
/// The number of rounds of a simulated game.
const GAME_ROUNDS: usize = 3;

/// Returns a network of equal machines with deposits, of which the first `offered` are for rent. Their
/// owners have no other money, and their workers cannot play yet.
pub fn staked_market(machines: usize, offered: usize) -> Sim {
    let economy = Some(v1::Economy { dispute_s: 3_600, ..v1::Economy::default() });
    let genesis = TestGenesis { stake: DEPOSIT, economy, ..TestGenesis::default() };
    let mut sim = Sim::with_genesis(&genesis, &vec![256_000_000; machines]);
    for number in 1..=machines {
        sim.run(&format!("t{number}"), &format!("faucet amount={DEPOSIT}"));
    }
    sim.run("admin", &format!("propose do=outage seconds={OUTAGE_S}"));
    sim.measure();
    sim.offer_all(offered);
    (sim.step_ms, sim.patience_ms) = (10_000, 4 * 3_600_000);
    sim
}

/// Returns a [`staked_market`] in which all machines play.
pub fn refereed_market(machines: usize, offered: usize) -> Sim {
    let mut sim = staked_market(machines, offered);
    (1..=machines).for_each(|number| sim.upgrade(&format!("m{number}")));
    sim
}

/// Returns the finding of a hearing in which the claim is true or false. A game is narrowed twice.
pub fn finding(row: &DisputeRow, is_true: bool) -> v1::DisputeFinding {
    let decided = v1::DisputeFinding { kind: "decided".to_owned(), ..Default::default() };
    if !row.required.is_empty() {
        decided
    } else if row.is_game && row.rounds.len() < GAME_ROUNDS {
        let is_last = row.rounds.len() + 1 == GAME_ROUNDS;
        v1::DisputeFinding { kind: "narrowed".to_owned(), is_last, ..decided }
    } else {
        let challenger = is_true && !row.is_about_storage();
        v1::DisputeFinding { defender: !is_true, challenger, ..decided }
    }
}

/// Returns the command that reports a finding in a dispute's current hearing.
pub fn judgement(row: &DisputeRow, finding: v1::DisputeFinding) -> Kind {
    let (dispute, hearing) = (row.id.0.to_vec(), row.hearing);
    Kind::JudgeDispute(v1::JudgeDispute { dispute, hearing, finding: Some(finding) })
}

fn hash(bytes: &[u8]) -> Hash {
    bytes.try_into().unwrap()
}

impl Sim {
    /// Submits a command in the syntax of scenarios, which must succeed.
    pub fn run(&mut self, signer: &str, text: &str) {
        let outcome = self.send(signer, command_of(&self.world, signer, text, text));
        assert!(matches!(outcome, Outcome::Done { .. }), "{text}: {outcome:?}");
    }

    /// Declares that a machine's worker plays in disputes.
    pub fn upgrade(&mut self, name: &str) {
        self.run(name, "capacity containers=none step_sync=yes disputes=yes");
    }

    /// Judges the hearings about trainings in rounds, and about storage.
    pub(super) fn judge_rounds(&mut self) {
        for row in self.world.state.hearings().cloned().collect::<Vec<_>>() {
            let is_true = match row.case().claim.unwrap() {
                Claim::Segment(of) => {
                    let (round, worker, weights) = (of.round, of.virtual_worker, hash(&of.weights));
                    of.delta == reports::delta(round, worker, &weights)
                        && (of.trace_root.is_empty()
                            || of.trace_root == reports::trace(round, worker, &weights))
                }
                Claim::Reduction(of) => {
                    let pair = |of: v1::CheckpointHashes| (hash(&of.weights), hash(&of.optimiser));
                    let deltas: Vec<Hash> = of.deltas.iter().map(|delta| hash(delta)).collect();
                    of.after.map(pair) == Some(reports::reduced(&of.before.map(pair), &deltas))
                        && of.reading.is_none_or(|read| read.loss_e6 == reports::loss_e6(of.round))
                }
                Claim::Accuracy(of) => (of.first_correct, of.last_correct, of.total) == COUNTS,
                Claim::Storage(_) => self.stores_artifacts,
                Claim::Shares(_) | Claim::Checkpoint(_) | Claim::Answer(_) | Claim::Task(_) => {
                    continue;
                }
            };
            self.judge(&row, is_true);
        }
    }

    /// Sends the findings of a majority in one hearing, unless an earlier verdict has ended it.
    pub fn judge(&mut self, row: &DisputeRow, is_true: bool) {
        if self.world.state.hearings().all(|open| open.id != row.id) {
            return;
        }
        let challenger =
            self.workers.iter().find(|of| Some(of.id) == row.machine(Side::Challenger));
        let behaviour = challenger.map(|of| of.behaviour.clone()).unwrap_or_default();
        let finding = if behaviour.withholds_evidence {
            v1::DisputeFinding {
                kind: "missing".to_owned(),
                challenger: true,
                ..Default::default()
            }
        } else {
            finding(row, is_true || behaviour.loses_on_purpose)
        };
        for node in ["n1", "n3"] {
            assert_eq!(self.send(node, judgement(row, finding.clone())), Outcome::DONE);
        }
    }

    /// Returns the verdicts of the disputes between two parties, in the order of their opening.
    pub fn verdicts(&self) -> Vec<Option<Verdict>> {
        let games = self.world.state.disputes().filter(|row| !row.is_about_storage());
        games.map(|row| row.verdict).collect()
    }

    /// Returns the names of the machines that are suspended for fraud.
    pub fn convicted(&self) -> Vec<&str> {
        let is_convicted = |id| self.world.state.machine(id).unwrap().proven_wrong();
        self.workers.iter().filter(|of| is_convicted(of.id)).map(|of| of.name.as_str()).collect()
    }

    /// Returns a machine's deposit, in minor units.
    pub fn deposit(&self, name: &str) -> u128 {
        self.world.state.stake(self.world.machine(name)).map_or(0, |row| row.locked.units())
    }

    /// Asserts that a member has received the pay for all its training, and still has its deposit.
    #[track_caller]
    pub fn assert_paid_in_full(&self, job: JobId, name: &str) {
        let (row, id) = (self.job(job), self.world.machine(name));
        let member = row.members.iter().find(|member| member.machine == id).unwrap();
        assert!(member.paid_training > Money::ZERO, "{name} is unpaid: {row:?}");
        assert_eq!(Some(member.paid_training), member.price_per_hour.rent_paid(member.trained_ms));
        assert!(self.world.state.account(member.owner).unwrap().balance >= member.paid());
        assert_eq!(self.deposit(name), DEPOSIT);
        assert!(!self.convicted().contains(&name) && !self.world.state.is_deposit_frozen(id));
    }

    /// Asserts that only this member is convicted, and that it has lost its pay and its deposit.
    #[track_caller]
    pub fn assert_convicted(&self, job: JobId, name: &str) {
        let id = self.world.machine(name);
        let member = self.job(job).members.iter().find(|member| member.machine == id).unwrap();
        assert_eq!((member.status, member.paid()), (MemberStatus::Guilty, Money::ZERO));
        assert_eq!((self.convicted(), self.deposit(name)), (vec![name], 0));
        assert_eq!(self.world.state.burned().units(), DEPOSIT);
    }
}
