//! One run: the rounds in which users, coordinators and the transaction sender act, and its end.

use super::{
    Plant, Scenario,
    books::{Audit, Books},
    chain::{Chain, Node},
    contract::{self, Contract, DAY_S, SWEEP_MIN, Transaction},
    faults::{Faults, LEAVER},
    ledger::{COORDINATORS, Founding, Ledger, START_S, UNIT, USERS, first_signers, signer},
    outcome::{Counts, Violation, ensure},
};
use crate::sim::rng::Rng;
use matrixai_chain::{
    Address, Applied, Call, Follower, Hash, Message, ReserveStatus, Signers, Withdrawal,
    WithdrawalStatus,
};
use matrixai_proto::v1::{self, admin_action, command::Kind};
use matrixai_sender::{ChainView, LedgerView, plan_with};
use matrixai_state::{
    Outcome,
    ids::{Key, NodeId},
    reserve::{Halt, Subject, hash_events},
};
use std::mem::take;

pub(super) const FAULTY_ROUNDS: u64 = 12;
const HEALING_ROUNDS_MAX: u64 = 120;
const ROUND_S: u64 = 60;
/// The length of a round after this many rounds without a new event, which skips the long waits.
const QUIET_ROUND_S: [u64; 5] = [ROUND_S, 2 * ROUND_S, 4 * ROUND_S, 8 * ROUND_S, DAY_S];
/// The user who sets up automatic withdrawals, and makes no others.
const PROVIDER: usize = USERS - 1;

pub(super) struct World<'a> {
    pub(super) founding: &'a Founding,
    pub(super) scenario: Scenario,
    pub(super) rng: Rng,
    pub(super) counts: Counts,
    pub(super) now_s: u64,
    pub(super) chain: Chain,
    /// The transactions for the next block.
    pub(super) mempool: Vec<Transaction>,
    pub(super) ledger: Ledger,
    pub(super) books: Books,
    /// The ledger's open withdrawals at the last check.
    pub(super) withdrawals: Vec<v1::Withdrawal>,
    /// The coordinators' own era.
    pub(super) era: Hash,
    pub(super) followers: [Follower; COORDINATORS],
    pub(super) faults: Faults,
}

/// Returns the wallet to which a user withdraws.
pub(super) const fn receiver(user: usize) -> Address {
    Address([0xa0 + user as u8; 20])
}

impl<'a> World<'a> {
    pub(super) fn new(founding: &'a Founding, scenario: Scenario, seed: u64) -> Self {
        let (mut rng, mut signers) = (Rng::new(seed), first_signers());
        if scenario.plant == Some(Plant::ThresholdOfOne) {
            signers.threshold = 1;
        }
        Self {
            founding,
            scenario,
            faults: Faults::new(&mut rng, scenario),
            rng,
            counts: Counts::default(),
            now_s: START_S,
            chain: Chain::new(Contract::new(signers), START_S),
            mempool: Vec::new(),
            ledger: founding.ledger.clone(),
            books: Books::default(),
            withdrawals: Vec::new(),
            era: [0; 32],
            followers: std::array::from_fn(|_| Follower::new(&founding.backing)),
        }
    }

    pub(super) fn run(&mut self) -> Result<(), Violation> {
        for (_, account) in self.founding.users {
            self.mempool.push(Transaction::PayIn(account, self.rng.between(1_000, 7_000)));
            self.mempool.push(Transaction::Call(Call::Sweep { account }));
        }
        self.mine(0);
        for round in 0..FAULTY_ROUNDS {
            self.now_s += ROUND_S;
            self.inject_faults(round)?;
            self.run_users();
            self.run_round()?;
            self.mine(self.faults.finality_lag);
        }
        self.end_faults();
        let mut quiet_rounds = 0;
        for _ in 0..HEALING_ROUNDS_MAX {
            self.now_s += QUIET_ROUND_S[quiet_rounds % QUIET_ROUND_S.len()];
            let before = self.ledger.state.reserve_cursor();
            self.run_round()?;
            if self.mempool.is_empty() && self.check_settled().is_ok() {
                break;
            }
            self.repair()?;
            let is_quiet = self.mempool.is_empty() && self.ledger.state.reserve_cursor() == before;
            quiet_rounds = if is_quiet { quiet_rounds + 1 } else { 0 };
            self.mine(0);
        }
        self.check_settled()?;
        self.check_history()
    }

    /// Applies administrators' actions, and checks the books if they have reconciled withdrawals.
    pub(super) fn administer(&mut self, actions: Vec<admin_action::Kind>) -> Result<(), Violation> {
        let applied = self.ledger.administer(self.founding, self.now_s, actions);
        applied.events.iter().for_each(|event| self.counts.add(event.kind));
        self.check(applied.events.iter().any(|event| event.kind == "reserve.reconciled"))
    }

    fn run_round(&mut self) -> Result<(), Violation> {
        self.counts.add("round");
        let (voters, applied) = (self.ledger.voters(self.founding), self.applied());
        let reports = voters.iter().filter_map(|voter| self.report(*voter)).collect();
        let reports = self.disturb(reports);
        let events = self.submit(reports).events;
        if events.iter().any(|event| event.kind == "reserve.withdrawal") {
            self.counts.add("automatic withdrawal");
        }
        let signatures: Vec<_> = voters.iter().filter_map(|voter| self.sign(*voter)).collect();
        ensure(
            self.ledger.state.tolerates() > 0 || signatures.is_empty() && self.applied() == applied,
            "no money moves without tolerance",
            || {
                format!(
                    "{} voters sign, and the ledger is at {:?}",
                    signatures.len(),
                    self.applied()
                )
            },
        )?;
        let signatures = self.disturb(signatures);
        if !signatures.is_empty() {
            self.submit(signatures);
        }
        self.check(false)?;
        let calls = self.plan();
        self.send(calls);
        self.steal();
        Ok(())
    }

    fn run_users(&mut self) {
        let (mut commands, mut spending) = (Vec::new(), Vec::new());
        for (user, (key, account)) in self.founding.users.into_iter().enumerate() {
            let tokens = (self.ledger.money(account).0 / UNIT) as u64;
            let tokens = if self.rng.one_in(4) { tokens } else { self.rng.below(tokens / 3 + 30) };
            let amount = i128::from(tokens) * UNIT + i128::from(self.rng.one_in(12));
            let other = (user + 1 + self.rng.below(2) as usize) % USERS;
            let (command, spent) = match self.rng.below(24) {
                0..3 => {
                    let most = *self.rng.pick(&[SWEEP_MIN, 3_000]);
                    self.mempool.push(Transaction::PayIn(account, self.rng.between(1, most)));
                    continue;
                }
                3 if user == PROVIDER => {
                    let (threshold, keep) = ((900 * UNIT).to_string(), (500 * UNIT).to_string());
                    let receiver = receiver(user).to_vec();
                    let terms = v1::SetAutoWithdrawal { receiver, threshold, keep };
                    (Kind::SetAutoWithdrawal(terms), None)
                }
                3..8 if user != PROVIDER => {
                    let (amount, receiver) = (amount.to_string(), receiver(user).to_vec());
                    (Kind::WithdrawTokens(v1::WithdrawTokens { amount, receiver }), None)
                }
                8..10 => {
                    let (to, text) = (self.founding.users[other].1.to_vec(), amount.to_string());
                    let transfer = v1::Transfer { to, amount: text, ..Default::default() };
                    (Kind::Transfer(transfer), Some((user, Some(other), amount)))
                }
                10 if self.rng.one_in(4) => {
                    let burn = v1::BurnFunds { amount: (amount / 8).to_string() };
                    (Kind::BurnFunds(burn), Some((user, None, amount / 8)))
                }
                _ => continue,
            };
            commands.push((key, command));
            spending.push(spent);
        }
        if commands.is_empty() {
            return;
        }
        for (result, spent) in self.submit(commands).results.iter().zip(spending) {
            if let (Outcome::Done { .. }, Some((user, receiver, amount))) =
                (&result.outcomes[0], spent)
            {
                self.books.spend(user, receiver, amount);
            }
        }
    }

    fn report(&mut self, (coordinator, node): (usize, NodeId)) -> Option<(Key, Kind)> {
        let (applied, fault) = (self.applied(), self.node_fault(coordinator));
        let reading =
            self.followers[coordinator].poll(&Node { chain: &self.chain, fault }, applied);
        let (events, observation) = match &reading {
            Ok(reading) => (reading.events.as_slice(), Some(&reading.observation)),
            Err(_) => (&[][..], None),
        };
        let (era, address) = self.claimed_identity(coordinator);
        let report = self.ledger.state.due_report(node, &era, &address.0, events, observation)?;
        Some((self.founding.coordinators[coordinator], Kind::ReportChain(report)))
    }

    fn sign(&mut self, (coordinator, node): (usize, NodeId)) -> Option<(Key, Kind)> {
        let (mut signatures, era) = (Vec::new(), self.era);
        for due in self.ledger.state.due_signatures(node, &era) {
            let message = match &due.subject {
                Subject::Withdrawal(terms) => {
                    let (id, account, amount_tokens) =
                        (terms.id, terms.account.0, terms.amount_tokens);
                    let receiver = Address(terms.receiver);
                    Message::Withdrawal {
                        terms: Withdrawal { id, account, receiver, amount_tokens },
                        era,
                    }
                }
                Subject::SignerChange { nonce, signers } => {
                    let addresses = signers.signers.iter().copied().map(Address).collect();
                    let signers = Signers { addresses, threshold: signers.threshold };
                    Message::Signers { nonce: *nonce, signers, era }
                }
                Subject::Pause { nonce } => Message::Pause { nonce: *nonce },
            };
            let expires_s = due.expires_s + u64::from(self.spoils_signature(coordinator));
            signatures
                .push(due.signed(contract::sign(signer(coordinator), &message, expires_s).bytes));
        }
        let command = v1::SignReserve { era: era.to_vec(), signatures };
        let key = self.founding.coordinators[coordinator];
        (!command.signatures.is_empty()).then_some((key, Kind::SignReserve(command)))
    }

    fn plan(&mut self) -> Vec<Call> {
        let contract = self.chain.latest();
        let cap_left_tokens = contract.cap_left(self.now_s);
        let terms =
            self.withdrawals.iter().filter_map(|row| Withdrawal::from_wire(row.terms.as_ref()?));
        let chain = ChainView {
            time_s: self.now_s,
            status: ReserveStatus { cap_left_tokens, ..contract.status().clone() },
            withdrawals: terms.map(|terms| (terms.id, contract.withdrawal(&terms.id))).collect(),
            pay_ins: contract.pay_ins.clone(),
        };
        let exceeds_cap = |status: &WithdrawalStatus| match status {
            WithdrawalStatus::Requested { amount_tokens, .. } => *amount_tokens > cap_left_tokens,
            _ => false,
        };
        if chain.withdrawals.values().any(exceeds_cap) {
            self.counts.add("payment above the cap waited");
        }
        let reserve = self.ledger.state.reserve_reply().expect("the network is backed");
        let ledger = LedgerView { reserve, withdrawals: take(&mut self.withdrawals) };
        let calls = plan_with(&self.founding.backing, &ledger, &chain, &contract::select);
        self.withdrawals = ledger.withdrawals;
        calls
    }

    fn submit(&mut self, commands: Vec<(Key, Kind)>) -> matrixai_state::Applied {
        let applied = self.ledger.apply(self.now_s, commands);
        applied.events.iter().for_each(|event| self.counts.add(event.kind));
        applied
    }

    fn mine(&mut self, finality_lag: usize) {
        self.chain.mine(take(&mut self.mempool), self.now_s, &mut self.counts);
        self.chain.finalize(finality_lag);
    }

    fn applied(&self) -> Applied {
        let (event_count, event_block) = self.ledger.state.reserve_cursor();
        Applied { event_count, event_block }
    }

    fn check(&mut self, has_reconciled: bool) -> Result<(), Violation> {
        let state = &self.ledger.state;
        self.withdrawals = state.withdrawals_reply(None, 0, 0).unwrap_or_default().withdrawals;
        let audit = Audit {
            founding: self.founding,
            ledger: &self.ledger,
            withdrawals: &self.withdrawals,
            chain: &self.chain,
            has_reconciled,
        };
        self.books.check(&audit, &mut self.counts)?;
        let may_be_short = self.scenario.restores || !self.faults.has_one_liar();
        ensure(
            may_be_short || !state.reserve_halts().contains(&Halt::Shortfall),
            "one liar cannot feign a shortfall",
            || format!("{:?}", state.solvency()),
        )?;
        self.books.is_restoring = self.books.is_restoring
            && (state.reserve_era() != self.era
                || state.reserve_halts().contains(&Halt::Restoring));
        Ok(())
    }

    /// Checks that nothing is left to do.
    fn check_settled(&self) -> Result<(), Violation> {
        let (contract, state) = (self.chain.latest(), &self.ledger.state);
        let (status, halts) = (contract.status(), state.reserve_halts());
        ensure(
            self.applied().event_count == status.event_count
                && halts.is_empty()
                && !self.books.is_restoring
                && self.withdrawals.is_empty()
                && contract.pay_ins.values().all(|tokens| *tokens < SWEEP_MIN),
            "all money arrives after the faults",
            || {
                let open: Vec<_> = self.withdrawals.iter().map(|row| &row.status).collect();
                format!(
                    "the ledger is at {:?} with {halts:?} and {open:?}: {status:?}",
                    self.applied()
                )
            },
        )?;
        let voters: Vec<_> =
            self.ledger.voters(self.founding).iter().map(|of| signer(of.0)).collect();
        let signers = &status.signers.addresses;
        // The guardians may have removed the leaver, or it may have claimed a false address.
        ensure(
            status.proposed.is_none()
                && signers.iter().all(|signer| voters.contains(signer))
                && voters.iter().all(|voter| signers.contains(voter) || *voter == signer(LEAVER)),
            "the signers follow the members",
            || format!("the voters are {voters:?}, and the contract has {status:?}"),
        )?;
        self.books.check_solvency(&self.ledger, &self.chain)
    }

    fn check_history(&self) -> Result<(), Violation> {
        let state = &self.ledger.state;
        let hash = self.chain.events.iter().fold([0; 32], |hash, of| hash_events(&hash, &of.wire));
        ensure(hash == state.reserve_events_hash(), "the ledger has the chain's events", || {
            "the hashes of the events differ".to_owned()
        })?;
        let invariant = "the state's own invariants hold";
        state.check_invariants().map_err(|details| Violation { invariant, details })
    }
}
