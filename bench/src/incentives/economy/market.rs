//! A network that may be backed, with a buyer and with machines that do whatever they are assigned.

use crate::{
    incentives::network::{EPOCH_BEATS, Network, REWARD, node, signer},
    sim::{
        aggregator::Aggregator,
        behaviour::{Evidence, Misbehaviour},
        people, referee,
        worker::{declaration, report::Secrets},
    },
};
use matrixai_coordinator::wire_assignment;
use matrixai_proto::v1::{self, admin_action::Kind as Action, command::Kind, open_dispute::Claim};
use matrixai_protocol::drilling::Kernel;
use matrixai_state::{
    State,
    disputes::{Player, Side},
    ids::{AccountId, JobId, Key},
};
use matrixai_worker::convert;

/// The machine that trains, and the only one that can verify its work.
pub(super) const PROVIDER: usize = 0;
pub(super) const VERIFIER: usize = 1;
const DISPUTE_WINDOW_S: u64 = 600;
/// The buyer's money, and its limit for one job, in minor units.
const FUNDS: u128 = 1_000_000 * REWARD;
/// The maximum number of beacon rounds for which a strategy waits for anything.
const STEPS_MAX: u32 = 300;
/// The longest pause that the clocks of a dispute charge, in ms.
const PAUSE_MS: u64 = 60_000;

pub(super) fn owner(machine: usize) -> Key {
    signer("owner", machine as u64).public_key()
}

pub(super) fn buyer() -> Key {
    signer("buyer", 0).public_key()
}

pub(super) fn admin() -> Key {
    signer("admin", 0).public_key()
}

/// Returns the key of an account that no dispute can reach. It stands for a wallet outside the network,
/// because an ordinary network has no withdrawals.
pub(super) fn wallet() -> Key {
    signer("wallet", 0).public_key()
}

pub(super) struct Market {
    pub(super) network: Network,
    /// The time between two beacon rounds, in ms.
    pub(super) beat_ms: u64,
    workers: Vec<(Misbehaviour, Secrets)>,
    /// The state, the ledger time and the number of machines with which every strategy starts.
    start: (State, u64, usize),
}

/// Returns a genesis without an emission. Money that is given to a budget of the ordinary network is paid
/// out as that of an emission would be.
fn genesis(is_backed: bool, storage_price_max: u128) -> v1::Genesis {
    let economy = v1::Economy {
        subsidy_bp: 2_500,
        campaign_bp: 2_500,
        dispute_s: DISPUTE_WINDOW_S,
        ..Default::default()
    };
    let ordinary = v1::Genesis { economy: Some(economy), measures: true, ..Network::genesis(1, 0) };
    if !is_backed {
        return ordinary;
    }
    let backing = v1::Backing {
        chain_id: 1,
        contract: vec![0xc0; 20],
        token: vec![0xd0; 20],
        symbol: "TEST".to_owned(),
        decimals: 9,
        delay_s: 60,
        daily_cap_tokens: 1 << 60,
        sweep_fee_tokens: 1,
        sweep_min_tokens: 2,
        withdrawal_fee_tokens: 2,
        signers: Some(v1::SignerSet {
            signers: (1..=4).map(|node| vec![node; 20]).collect(),
            threshold: 3,
        }),
        signature_lifetime_s: 600,
        storage_price_max: storage_price_max.to_string(),
        ..Default::default()
    };
    v1::Genesis {
        test_network: false,
        faucet_daily: "0".to_owned(),
        faucet_total: "0".to_owned(),
        nodes: (1..=4).map(node).collect(),
        tolerates: 1,
        admin_keys: [0, 1].map(|number| signer("admin", number).public_key().into()).into(),
        admin_threshold: 2,
        backing: Some(backing),
        ..ordinary
    }
}

impl Market {
    /// Founds a network with the default rewards, which benchmarks three machines by itself.
    pub(super) fn new(is_backed: bool, storage_price_max: u128) -> Self {
        let mut network = Network::found(&genesis(is_backed, storage_price_max), 0);
        network.has_voters = false;
        network.administer(Action::SetDisputeOutage(v1::SetDisputeOutage { outage_s: 0 }));
        let start = (network.state.clone(), network.now_ms, 0);
        let mut market = Self { network, beat_ms: 1_000, workers: Vec::new(), start };
        market.add_machines(3);
        // These benchmarks must not share in the budgets that a strategy funds later.
        (0..EPOCH_BEATS).for_each(|_| market.step());
        market.give(buyer(), FUNDS);
        market.network.submit(wallet(), Kind::CreateAccount(v1::CreateAccount::default()));
        market.start = (market.network.state.clone(), market.network.now_ms, market.workers.len());
        market
    }

    /// Returns to the state after the founding.
    pub(super) fn reset(&mut self) {
        let machines;
        (self.network.state, self.network.now_ms, machines) = self.start.clone();
        self.network.machines.truncate(machines);
        self.workers = (0..machines).map(|_| (Misbehaviour::none(), Secrets::default())).collect();
        self.beat_ms = 1_000;
    }

    /// Enrols machines of new owners, and runs until all machines have a measured speed.
    pub(super) fn add_machines(&mut self, count: usize) {
        for _ in 0..count {
            self.network.enrol();
            self.workers.push((Misbehaviour::none(), Secrets::default()));
        }
        self.run_until(|state| {
            let speed = |id| state.power(id)?.speeds.get(&Kernel::Fgemm);
            state.machines().all(|row| speed(row.id).is_some_and(|speed| !speed.provisional()))
                && state.units().all(|unit| unit.state.decided())
        });
    }

    /// Declares whether the workers of the provider and of its verifier play in disputes.
    pub(super) fn declare(&mut self, plays: bool) {
        for machine in [PROVIDER, VERIFIER] {
            let key = self.network.machines[machine].public_key();
            self.network.submit(key, declaration(true, plays));
        }
    }

    pub(super) fn account(&self, key: Key) -> AccountId {
        AccountId::of_key(self.network.state.cluster_id(), &key)
    }

    /// Returns the balances and holds of these accounts, in minor units.
    pub(super) fn wealth(&self, keys: &[Key]) -> i128 {
        let rows = keys.iter().filter_map(|key| self.network.state.account(self.account(*key)));
        rows.map(|row| (row.balance.units() + row.held.units()).cast_signed()).sum()
    }

    /// Gives an account money from outside the network: by a pay-in, or from the faucet.
    pub(super) fn give(&mut self, key: Key, amount: u128) {
        let (before, account) = (self.wealth(&[key]), self.account(key).0.into());
        let network = &mut self.network;
        network.submit(key, Kind::CreateAccount(v1::CreateAccount::default()));
        if network.state.is_backed() {
            let number = network.state.reserve_cursor().0 + 1;
            let swept = v1::TokensSwept { account, amount_tokens: amount as u64 };
            let kind = Some(v1::reserve_event::Kind::Swept(swept));
            let event = v1::ReserveEvent { number, block: number, transaction: vec![1; 32], kind };
            for (node, voter) in (1..).zip(network.majority()) {
                let (era, signer, events) = (vec![0; 32], vec![node; 20], vec![event.clone()]);
                let report = v1::ReportChain { era, signer, events, observation: None };
                network.submit(voter, Kind::ReportChain(report));
            }
        } else {
            network.submit(key, Kind::FaucetDraw(v1::FaucetDraw { amount: amount.to_string() }));
        }
        assert_eq!(self.wealth(&[key]) - before, amount.cast_signed(), "the money has not arrived");
    }

    /// Has a donor give this amount to each budget.
    pub(super) fn fund_budgets(&mut self, amount: u128) {
        let donor = signer("donor", 0).public_key();
        self.give(donor, 3 * amount);
        for budget in ["treasury", "subsidy", "campaigns"] {
            let gift = v1::FundBudget { budget: budget.to_owned(), amount: amount.to_string() };
            self.network.submit(donor, Kind::FundBudget(gift));
        }
    }

    /// Moves an account's whole spendable balance to the wallet.
    pub(super) fn empty_account(&mut self, key: Key) {
        let balance = self.network.state.account(self.account(key)).map(|row| row.balance);
        let (to, amount) =
            (self.account(wallet()).0.into(), balance.unwrap_or_default().to_string());
        self.network.submit(key, Kind::Transfer(v1::Transfer { to, amount, ..Default::default() }));
    }

    /// Runs a training of one segment until it has closed. The provider and its verifier each have an
    /// hourly price and a behaviour.
    pub(super) fn train(&mut self, machines: [(u128, Misbehaviour); 2]) -> JobId {
        let [(price, provider), (verifier_price, verifier)] = machines;
        (self.workers[PROVIDER].0, self.workers[VERIFIER].0) = (provider, verifier);
        self.network.offer(PROVIDER, price);
        let order = v1::OrderTerms {
            machines: 1,
            price_limit: price.max(verifier_price).to_string(),
            total_limit: FUNDS.to_string(),
            duration_s: 3_600,
            ..Default::default()
        };
        let training = v1::SubmitTraining {
            name: "economy".to_owned(),
            spec: Some(people::spec(1, 1, 1)),
            order: Some(order),
            ..Default::default()
        };
        self.network.submit(buyer(), Kind::SubmitTraining(training));
        let job = self.network.state.newest_job_ids().next().expect("the job was accepted");
        self.network.offer(VERIFIER, verifier_price);
        self.run_until(|state| state.closed_ms(job).is_some());
        job
    }

    /// Has the buyer challenge a training's segment, and play the game if the ledger opens one.
    pub(super) fn challenge(&mut self, job: JobId) {
        let (claim, bond_limit) = (Some(Claim::Segment(0)), FUNDS.to_string());
        let challenge = v1::OpenDispute { job: job.0.into(), claim, bond_limit };
        self.network.submit(buyer(), Kind::OpenDispute(Box::new(challenge)));
        self.run_until(|state| state.disputes().all(|row| row.verdict.is_some()));
    }

    pub(super) fn pay_of_provider(&self, job: JobId) -> u128 {
        let members = self.network.state.job(job).into_iter().flat_map(|row| &row.members);
        members.map(|member| member.paid().units()).sum()
    }

    pub(super) fn is_convicted(&self, machine: usize) -> bool {
        self.network.state.machine(self.network.id(machine)).is_some_and(|row| row.proven_wrong())
    }

    /// Lets time pass without any activity.
    pub(super) fn skip(&mut self, ms: u64) {
        self.network.now_ms += ms;
        self.network.apply(Vec::new());
    }

    fn run_until(&mut self, holds: impl Fn(&State) -> bool) {
        for _ in 0..STEPS_MAX {
            if holds(&self.network.state) {
                return;
            }
            self.step();
        }
        panic!("the work did not end within {STEPS_MAX} beacon rounds");
    }

    /// Runs a beacon round, and then the commands of all machines, of the buyer and of the coordinators.
    pub(super) fn step(&mut self) {
        // `beat` lets a second pass first. Here the time passes afterwards, so that all work takes some.
        self.network.now_ms -= 1_000;
        self.network.beat(true);
        self.network.now_ms += self.beat_ms;
        let (network, mut commands) = (&mut self.network, Vec::new());
        for (machine, (behaviour, journal)) in self.workers.iter_mut().enumerate() {
            let key = network.machines[machine].public_key();
            for owed in network.state.assignments(network.id(machine)) {
                let owed = convert::assignment(wire_assignment(owed, network.now_ms))
                    .expect("workers read every assignment");
                commands.extend(journal.open(&key, *behaviour, &owed.task).map(|of| (key, of)));
                let computed = journal.compute(&key, *behaviour, &owed.task);
                commands.extend(computed.into_iter().map(|(_, report)| (key, report)));
            }
        }
        for row in network.state.disputes().filter(|row| row.is_turn(Side::Challenger)) {
            if row.side_of(Player::Buyer(row.buyer)).is_some() {
                let round = row.rounds.len() - 1;
                commands.push((buyer(), referee::play(row.id.0, round, Evidence::Consistent)));
            }
        }
        for finding in referee::findings(&network.state, &Aggregator::default()) {
            commands.extend(network.majority().map(|voter| (voter, finding.clone())));
        }
        if commands.is_empty() && network.state.disputes().any(|row| row.verdict.is_none()) {
            network.now_ms += PAUSE_MS;
        }
        network.submit_all(commands);
        network.report_findings(|_| Vec::new());
    }
}
