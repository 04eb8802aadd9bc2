//! The faults of a run, and the operators' and guardians' repairs after them.
//!
//! The faults stay within what the design tolerates: at most two coordinators lie, and three signers
//! always remain. A recovery and the guardians can remove a coordinator whatever the ledger says, so they
//! remove only `LEAVER`, and only in runs in which the administrators remove nobody else.

use super::{
    Plant, Scenario,
    books::Books,
    chain::NodeFault,
    contract::{self, DAILY_CAP, Transaction},
    ledger::{COORDINATORS, FOUNDERS, Ledger, SIGNATURE_LIFETIME_S, UNIT, USERS, signer},
    outcome::{Violation, ensure},
    world::{FAULTY_ROUNDS, World, receiver},
};
use crate::sim::rng::Rng;
use matrixai_chain::{
    Address, Call, Follower, Hash, Message, Signers, Withdrawal, WithdrawalStatus, keccak256,
};
use matrixai_proto::v1::{self, admin_action, command::Kind};
use matrixai_state::{
    ids::Key,
    reserve::Halt,
    snapshot::{Chunks, Loader},
};
use std::mem::take;

/// The coordinator that the administrators, a recovery or the guardians may remove.
pub(super) const LEAVER: usize = FOUNDERS - 1;
/// The coordinator that the administrators also try to remove in some runs.
const SECOND_LEAVER: usize = 1;
const THIEF: Address = Address([0xee; 20]);

/// The faulty parties of a run, and their present behaviour.
pub(super) struct Faults {
    is_healing: bool,
    dishonest: usize,
    /// The coordinator whose chain node lies. It tells the same lies as the dishonest coordinator.
    deceived: usize,
    lie: Option<NodeFault>,
    /// Whether the dishonest coordinator reports the chain truthfully while another one is deceived.
    has_one_liar: bool,
    removes_two: bool,
    /// Whether the dishonest coordinator claims another one's address, and goes on lying for ever.
    is_incorrigible: bool,
    failures: [Option<NodeFault>; COORDINATORS],
    pub(super) finality_lag: usize,
    is_sender_down: bool,
    /// The coordinators' commands that reach the leader later.
    delayed: Vec<(Key, Kind)>,
    /// Signed requests that a user has kept, each with the time at which the user submits it.
    kept: Vec<(u64, Transaction)>,
    snapshots: Vec<Snapshot>,
    /// The round of the first restore.
    restore_round: u64,
}

struct Snapshot {
    ledger: Ledger,
    books: Books,
    /// The era that a restore of this snapshot begins. Like a real one, it is the same each time.
    next_era: Hash,
    is_used: bool,
}

impl Faults {
    pub(super) fn new(rng: &mut Rng, scenario: Scenario) -> Self {
        let dishonest = *rng.pick(&[LEAVER, LEAVER - 1]);
        let removes_two = !scenario.restores && rng.one_in(6);
        Self {
            is_healing: false,
            dishonest,
            deceived: *rng.pick(&[0, dishonest]),
            lie: None,
            // Two liars cannot forge an event, but they could feign a gap in the balance or hide one.
            has_one_liar: scenario.restores || rng.one_in(2),
            removes_two,
            is_incorrigible: dishonest == LEAVER && !removes_two && rng.one_in(3),
            failures: [None; COORDINATORS],
            finality_lag: 0,
            is_sender_down: false,
            delayed: Vec::new(),
            kept: Vec::new(),
            snapshots: Vec::new(),
            restore_round: if scenario.restores {
                rng.between(4, FAULTY_ROUNDS - 1)
            } else {
                u64::MAX
            },
        }
    }

    /// Whether the ledger's view of the contract's balance can be trusted at every moment.
    pub(super) const fn has_one_liar(&self) -> bool {
        self.has_one_liar
    }

    fn is_dishonest(&self, coordinator: usize) -> bool {
        coordinator == self.dishonest && (!self.is_healing || self.is_incorrigible)
    }
}

impl World<'_> {
    pub(super) fn inject_faults(&mut self, round: u64) -> Result<(), Violation> {
        let (rng, faults) = (&mut self.rng, &mut self.faults);
        faults.lie = rng.one_in(2).then(|| *rng.pick(&NodeFault::LIES));
        faults.failures =
            std::array::from_fn(|_| rng.one_in(8).then(|| *rng.pick(&NodeFault::FAILURES)));
        faults.finality_lag = *rng.pick(&[0, 0, 0, 1, 1, 2, 9]);
        faults.is_sender_down = rng.one_in(if round + 1 == faults.restore_round { 2 } else { 8 });
        if rng.one_in(4) {
            let dropped = self.chain.reorganise(rng.between(1, 3) as usize);
            dropped.into_iter().for_each(|request| self.keep(request));
        }
        if self.scenario.restores {
            self.save_or_restore(round);
        }
        self.disturb_contract();
        match self.rng.below(40) {
            _ if self.faults.removes_two && round < 2 => self.add_coordinator()?,
            20.. if self.faults.removes_two => {
                let coordinator = *self.rng.pick(&[LEAVER, SECOND_LEAVER]);
                self.remove_coordinator(coordinator)?;
            }
            0 | 1 => self.add_coordinator()?,
            2..6 => self.remove_coordinator(LEAVER)?,
            6 if !self.faults.removes_two && self.rng.one_in(2) => self.recover(),
            7..10 => self.restart()?,
            10..20 => self.repair()?,
            _ => {}
        }
        Ok(())
    }

    pub(super) fn end_faults(&mut self) {
        let faults = &mut self.faults;
        (faults.is_healing, faults.is_sender_down) = (true, false);
        faults.failures = [None; COORDINATORS];
        self.mempool.extend((0..USERS).map(|user| Transaction::SetBlocked(receiver(user), false)));
    }

    /// Takes the next steps of the runbook.
    pub(super) fn repair(&mut self) -> Result<(), Violation> {
        let (state, contract) = (&self.ledger.state, self.chain.latest());
        if contract.status().paused {
            self.mempool.push(Transaction::Call(Call::Resume { signatures: Vec::new() }));
        }
        let (halts, voters) = (state.reserve_halts(), self.ledger.voters(self.founding));
        // The restored members may lack a signer that has joined in the lost time.
        let is_stranger = |address: &Address| voters.iter().all(|of| signer(of.0) != *address);
        let proposed = contract.status().proposed.iter().flat_map(|(of, _)| &of.addresses);
        let needs_member = halts.contains(&Halt::NoTolerance)
            || contract.status().signers.addresses.iter().chain(proposed).any(is_stranger);
        if needs_member && voters.iter().filter(|of| of.0 != LEAVER).count() < FOUNDERS {
            self.add_coordinator()
        } else if halts.contains(&Halt::NoTolerance) {
            let raise = v1::RaiseTolerance { tolerates: 1 };
            self.administer(vec![admin_action::Kind::RaiseTolerance(raise)])
        } else if halts.contains(&Halt::UnexplainedWithdrawal) {
            let (up_to_event, spares_accounts) = (state.reserve_cursor().0, false);
            let action = v1::ReconcileReserve { up_to_event, spares_accounts };
            self.administer(vec![admin_action::Kind::ReconcileReserve(action)])
        } else {
            if halts == [Halt::Shortfall] && self.scenario.restores && self.faults.is_healing {
                let gap = state.solvency().expect("the network is backed").shortfall.units();
                self.mempool.push(Transaction::Gift(gap.div_ceil(UNIT as u128) as u64));
                self.counts.add("gap funded");
            }
            Ok(())
        }
    }

    pub(super) fn node_fault(&mut self, coordinator: usize) -> Option<NodeFault> {
        let faults = &self.faults;
        let may_lie = !faults.has_one_liar || coordinator == faults.deceived;
        let (case, fault) = match self.scenario.plant {
            Some(Plant::SharedNode) => return Some(NodeFault::AltersEvents),
            Some(Plant::UnfinalisedEvents) => return Some(NodeFault::Unfinalised),
            Some(Plant::RepeatedEvents) => return Some(NodeFault::RepeatsSweep),
            _ if faults.is_dishonest(coordinator) && may_lie => ("coordinator lied", faults.lie?),
            _ if coordinator == faults.deceived && !faults.is_healing => {
                ("chain node lied", faults.lie?)
            }
            _ => ("chain node failed", faults.failures[coordinator]?),
        };
        self.counts.add(case);
        Some(fault)
    }

    /// Returns the era and the signer's address that a coordinator reports.
    pub(super) fn claimed_identity(&mut self, coordinator: usize) -> (Hash, Address) {
        if !self.faults.is_dishonest(coordinator) {
            return (self.era, signer(coordinator));
        }
        // The ledger's era differs from the true one after a restore, which the liar would like to hide.
        let eras = [self.era, self.era, self.era, self.ledger.state.reserve_era(), [0xee; 32]];
        (*self.rng.pick(&eras), signer(if self.faults.is_incorrigible { 0 } else { coordinator }))
    }

    pub(super) fn spoils_signature(&mut self, coordinator: usize) -> bool {
        self.faults.is_dishonest(coordinator) && self.rng.one_in(2)
    }

    /// Drops, delays, repeats and reorders the coordinators' commands.
    pub(super) fn disturb(&mut self, commands: Vec<(Key, Kind)>) -> Vec<(Key, Kind)> {
        let mut arriving = take(&mut self.faults.delayed);
        for command in commands {
            let fate = if self.faults.is_healing { u64::MAX } else { self.rng.below(24) };
            if matches!(fate, 1 | 2) {
                self.faults.delayed.push(command.clone());
            }
            if fate >= 2 {
                arriving.insert(self.rng.below(arriving.len() as u64 + 1) as usize, command);
            }
        }
        arriving
    }

    /// Submits the sender's calls unless it is down, and the kept requests whose time has come.
    pub(super) fn send(&mut self, calls: Vec<Call>) {
        for call in calls {
            let is_lost = self.faults.is_sender_down
                || call == Call::ApplySigners
                    && self.scenario.plant == Some(Plant::SignersNeverChange);
            if matches!(call, Call::Request { .. }) && (is_lost || self.rng.one_in(4)) {
                self.keep(Transaction::Call(call.clone()));
            }
            if !is_lost {
                self.mempool.push(Transaction::Call(call));
            }
        }
        let now_s = self.now_s;
        let due: Vec<_> = self.faults.kept.extract_if(.., |(due_s, _)| *due_s <= now_s).collect();
        for (_, request) in due {
            if let Transaction::Call(Call::Request { terms, .. }) = &request
                && self.chain.latest().withdrawal(&terms.id) == WithdrawalStatus::Unused
                && !self.books.has_ordered(&terms.id)
            {
                let is_accepted = self.would_accept(&request);
                let is_paused = self.chain.latest().status().paused;
                self.counts.add(match (is_accepted, is_paused) {
                    (true, _) => "kept signature accepted",
                    (false, false) => "kept signature expired",
                    (false, true) => "kept signature met a pause",
                });
            }
            self.mempool.push(request);
        }
    }

    /// Has the dishonest coordinator and a removed one sign a withdrawal or new signers of their own.
    pub(super) fn steal(&mut self) {
        let dishonest = self.faults.dishonest;
        if !self.faults.is_dishonest(dishonest) || !self.rng.one_in(6) {
            return;
        }
        let has_left = self.ledger.voters(self.founding).iter().all(|of| of.0 != LEAVER);
        let keys = match self.scenario.plant {
            Some(Plant::QuorumOfKeys) => vec![0, 1, dishonest],
            _ if self.rng.one_in(2) => vec![dishonest; 3],
            _ if has_left => vec![dishonest, LEAVER],
            _ => vec![dishonest],
        };
        let (era, expires_s) = (self.era, self.now_s + SIGNATURE_LIFETIME_S);
        let sign = |message: Message| {
            keys.iter().map(|key| contract::sign(signer(*key), &message, expires_s)).collect()
        };
        let call = if self.rng.one_in(4) {
            let addresses = (0xeb..0xee).map(|byte| Address([byte; 20])).collect();
            let signers = Signers { addresses, threshold: 3 };
            let nonce = self.chain.latest().status().proposal_nonce;
            let signatures = sign(Message::Signers { nonce, signers: signers.clone(), era });
            Call::ProposeSigners { signers, era, signatures }
        } else {
            let (id, account) = ([self.rng.word() as u8; 32], self.founding.users[0].1);
            let terms = Withdrawal { id, account, receiver: THIEF, amount_tokens: DAILY_CAP };
            Call::Request { terms, era, signatures: sign(Message::Withdrawal { terms, era }) }
        };
        let theft = Transaction::Call(call);
        if !self.would_accept(&theft) {
            self.counts.add("theft refused");
        }
        self.mempool.push(theft);
    }

    fn would_accept(&self, transaction: &Transaction) -> bool {
        self.chain.latest().clone().execute(transaction, self.now_s).is_some()
    }

    /// Keeps a request until shortly before or after its signatures have expired.
    fn keep(&mut self, request: Transaction) {
        let due_s = self.now_s + self.rng.between(1, SIGNATURE_LIFETIME_S * 3 / 2);
        self.faults.kept.push((due_s, request));
    }

    /// Has a signer, the guardians, the token's issuer or a stranger interfere.
    fn disturb_contract(&mut self) {
        let (status, signatures) = (self.chain.latest().status(), Vec::new());
        let call = match self.rng.below(32) {
            0 => {
                let message = Message::Pause { nonce: status.pause_nonce };
                let by = signer(self.faults.dishonest);
                Call::Pause { signature: contract::sign(by, &message, self.now_s) }
            }
            1 | 2 if !self.withdrawals.is_empty() => {
                let terms = self.rng.pick(&self.withdrawals).terms.as_ref();
                let ids = terms.and_then(Withdrawal::from_wire).map(|terms| terms.id);
                Call::Cancel { ids: ids.into_iter().chain([[0xcc; 32]]).collect(), signatures }
            }
            3 if !self.faults.removes_two && self.rng.one_in(2) => {
                Call::RemoveSigner { signer: signer(LEAVER), signatures }
            }
            4 => {
                self.counts.add("gift");
                return self.mempool.push(Transaction::Gift(self.rng.between(1, 200)));
            }
            5..8 => {
                let user = self.rng.below(USERS as u64) as usize;
                return self.mempool.push(Transaction::SetBlocked(receiver(user), true));
            }
            8..14 if status.proposed.is_some() => Call::CancelSigners { signatures },
            14..20 if self.scenario.plant != Some(Plant::SignersNeverChange) => Call::ApplySigners,
            _ => return,
        };
        self.mempool.push(Transaction::Call(call));
    }

    fn add_coordinator(&mut self) -> Result<(), Violation> {
        let coordinator = self.ledger.state.nodes().count();
        if coordinator == COORDINATORS {
            return Ok(());
        }
        let promotion = v1::PromoteNode { node: coordinator as u64 + 1 };
        let promotion = admin_action::Kind::PromoteNode(promotion);
        self.administer(vec![self.founding.addition(coordinator), promotion])
    }

    /// Proposes a removal without regard for the contract's signers, which the ledger has to protect.
    fn remove_coordinator(&mut self, coordinator: usize) -> Result<(), Violation> {
        let voters = self.ledger.voters(self.founding);
        let found = voters.iter().find(|of| of.0 == coordinator && voters.len() > FOUNDERS);
        let Some((_, node)) = found else { return Ok(()) };
        self.administer(vec![admin_action::Kind::RemoveNode(v1::RemoveNode { node: node.0 })])?;
        if self.ledger.state.voters().count() == voters.len() {
            self.counts.add("removal refused");
        }
        Ok(())
    }

    /// Works like `cluster recover`, which excludes a coordinator and begins an era without losing an entry.
    fn recover(&mut self) {
        let voters = self.ledger.voters(self.founding);
        if let Some((_, node)) = voters.into_iter().find(|of| of.0 == LEAVER) {
            self.ledger.state.exclude(node);
            self.begin_era(self.next_era());
            self.counts.add("tolerance lost");
        }
    }

    /// Restarts a coordinator's follower. Loading the state is slow, so only some restarts include it.
    fn restart(&mut self) -> Result<(), Violation> {
        self.counts.add("restart");
        self.followers[self.rng.below(FOUNDERS as u64) as usize] =
            Follower::new(&self.founding.backing);
        if !self.rng.one_in(16) {
            return Ok(());
        }
        let mut loader = Loader::new();
        let mut chunks = Chunks::new(self.ledger.state.clone(), Vec::new());
        let loaded =
            chunks.try_for_each(|chunk| loader.push(&chunk)).and_then(|()| loader.finish());
        let result = loaded.map(|state| self.ledger.state = state);
        ensure(result.is_ok(), "a snapshot can be loaded", || format!("{result:?}"))
    }

    fn save_or_restore(&mut self, round: u64) {
        let first = self.faults.restore_round;
        if round == first || round > first && self.rng.one_in(6) {
            let chosen = self.rng.below(self.faults.snapshots.len() as u64) as usize;
            let snapshot = &mut self.faults.snapshots[chosen];
            let cases = [
                ("restore", true),
                ("restore during a restore", self.books.is_restoring),
                ("snapshot restored twice", std::mem::replace(&mut snapshot.is_used, true)),
            ];
            cases.into_iter().filter(|case| case.1).for_each(|case| self.counts.add(case.0));
            (self.ledger, self.books) = (snapshot.ledger.clone(), snapshot.books.clone());
            let era = snapshot.next_era;
            if self.scenario.plant != Some(Plant::RestoreUnnoticed) {
                self.begin_era(era);
            }
        } else if round == 1 || self.rng.one_in(4) {
            let (ledger, books) = (self.ledger.clone(), self.books.clone());
            let snapshot = Snapshot { ledger, books, next_era: self.next_era(), is_used: false };
            self.faults.snapshots.push(snapshot);
        }
    }

    fn next_era(&self) -> Hash {
        keccak256(&[self.era.as_slice(), &self.now_s.to_be_bytes()].concat())
    }

    fn begin_era(&mut self, era: Hash) {
        self.era = era;
        self.books.is_restoring = true;
        self.faults.delayed.clear();
        self.followers.fill(Follower::new(&self.founding.backing));
    }
}
