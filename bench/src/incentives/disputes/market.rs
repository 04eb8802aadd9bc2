//! The network in which every job starts, and the orders for each kind of work.

use crate::{
    incentives::network::{Network, REWARD, signer},
    sim::{
        people,
        training::{language_in_rounds, language_model},
        verified::{JobKind, JobScript},
        worker::declaration,
    },
};
use matrixai_proto::v1::{self, admin_action::Kind as Action, command::Kind};
use matrixai_state::{
    State,
    ids::{AccountId, Key, MachineId},
};

/// The honest machine, and the number of all machines. With its own account, the buyer can have 50.
pub(super) const HONEST: usize = 0;
pub(super) const MACHINES: usize = 50;
/// The honest machine's price for an hour, which is also every machine's deposit, in minor units.
pub(super) const PRICE: u128 = REWARD;
/// The highest price at which a job rents a machine.
pub(super) const PRICE_LIMIT: u128 = 4 * PRICE;
/// The time for which pay stays locked, in seconds.
const DISPUTE_WINDOW_S: u64 = 120;

/// A kind of refereed work.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Work {
    TableTraining,
    LanguageRounds,
    LanguageSteps,
    BatchInference,
    ServedInference,
    WasiProgram,
}

impl Work {
    /// All kinds.
    pub const ALL: [Self; 6] = [
        Self::TableTraining,
        Self::LanguageRounds,
        Self::LanguageSteps,
        Self::BatchInference,
        Self::ServedInference,
        Self::WasiProgram,
    ];

    /// Returns the kind of script that an array job has, or `None` for a training.
    pub(super) fn job_kind(self) -> Option<JobKind> {
        match self {
            Self::TableTraining | Self::LanguageRounds | Self::LanguageSteps => None,
            Self::BatchInference => Some(JobKind::Inference),
            Self::ServedInference => Some(JobKind::Serving),
            Self::WasiProgram => Some(JobKind::Wasm),
        }
    }

    /// Returns a job that has work for each of its machines, and in which all of it is checked.
    pub(super) fn job(
        self,
        script: Option<JobScript>,
        (machines, duration_s): (u32, u64),
        now_ms: u64,
    ) -> Kind {
        let (price_limit, total_limit) = (PRICE_LIMIT.to_string(), (1_000 * PRICE).to_string());
        if let Some(script) = script {
            let rent = Some(v1::PlaceOrder {
                machines,
                price_limit,
                total_limit,
                duration_s,
                expires_ms: now_ms + 60_000,
                ..Default::default()
            });
            let is_serving = self == Self::ServedInference;
            let job = script.job(u64::from(machines) * if is_serving { 1 } else { 4 });
            let per_machine = u32::from(is_serving);
            return Kind::SubmitArray(Box::new(v1::SubmitArray { rent, per_machine, ..job }));
        }
        let spec = match self {
            Self::TableTraining => people::spec(machines, 2, 2 * machines),
            Self::LanguageRounds => (&language_in_rounds(machines, 2, 2 * machines)).into(),
            _ => (&language_model(256, 64, machines.max(8), 4).step_synchronous(false, 2)).into(),
        };
        let order =
            v1::OrderTerms { machines, price_limit, total_limit, duration_s, ..Default::default() };
        Kind::SubmitTraining(v1::SubmitTraining {
            name: "disputed".to_owned(),
            spec: Some(spec),
            order: Some(order),
            ..Default::default()
        })
    }
}

/// The keys and IDs of a machine and of its owner, which are slow to derive.
#[derive(Debug, Clone, Copy)]
pub(super) struct Identity {
    pub(super) key: Key,
    pub(super) id: MachineId,
    pub(super) owner_key: Key,
    pub(super) owner: AccountId,
}

/// Measured machines whose owners can pay a deposit, and a buyer with funds.
pub(super) struct Market {
    pub(super) network: Network,
    pub(super) machines: Vec<Identity>,
    pub(super) buyer_key: Key,
    pub(super) buyer: AccountId,
    /// The state and the ledger time from which every job starts.
    start: (State, u64),
}

/// Returns whether a machine's worker plays in disputes. The others can only vote.
pub(super) fn plays(machine: usize) -> bool {
    machine % 5 != 4
}

impl Market {
    pub(super) fn new() -> Self {
        let mut network = Network::with_dispute_window(DISPUTE_WINDOW_S);
        (0..MACHINES).for_each(|_| _ = network.enrol_with(vec!["fma".to_owned()]));
        network.has_voters = false;
        network.drill_in_quorums(0..MACHINES);
        // A work unit that is left in a machine's slot would delay the start of its lease.
        network.fabricate_until(|state| state.units().all(|unit| unit.state.decided()));
        network.administer(Action::SetStake(v1::SetStake { amount: PRICE.to_string() }));
        network.fund_buyer();
        let cluster_id = *network.state.cluster_id();
        let identify = |machine: usize| {
            let owner_key = signer("owner", machine as u64).public_key();
            let (key, id) = (network.machines[machine].public_key(), network.id(machine));
            Identity { key, id, owner_key, owner: AccountId::of_key(&cluster_id, &owner_key) }
        };
        let machines: Vec<Identity> = (0..MACHINES).map(identify).collect();
        for (number, machine) in machines.iter().enumerate() {
            network.submit(machine.key, declaration(true, plays(number)));
            // Two owners in three, the honest one among them, have no savings to pay a bond from.
            let amount = if number % 3 == 2 { 100 * PRICE } else { PRICE }.to_string();
            network.submit(machine.owner_key, Kind::FaucetDraw(v1::FaucetDraw { amount }));
        }
        let buyer_key = signer("buyer", 0).public_key();
        let buyer = AccountId::of_key(&cluster_id, &buyer_key);
        let start = (network.state.clone(), network.now_ms);
        Self { network, machines, buyer_key, buyer, start }
    }

    /// Returns to the initial state. The seed determines the ID of the next job, and so its samples.
    pub(super) fn reset(&mut self, seed: u64) {
        (self.network.state, self.network.now_ms) = self.start.clone();
        self.network.envelopes = u128::from(seed + 1) << 64;
        self.network.observed = Some(Vec::new());
    }

    /// Offers machines at these prices, to be billed by the second.
    pub(super) fn offer(&mut self, offers: &[(usize, u128)]) {
        let offer = |&(machine, price): &(usize, u128)| {
            let offer = v1::MakeOffer {
                machine: self.machines[machine].id.0.into(),
                price_per_hour: price.to_string(),
                duration_min_s: 1,
                duration_max_s: 86_400,
                expires_ms: self.network.now_ms + 7 * 86_400_000,
                by_second: true,
                ..Default::default()
            };
            (self.machines[machine].owner_key, Kind::MakeOffer(offer))
        };
        let commands = offers.iter().map(offer).collect();
        self.network.submit_all(commands);
    }
}
