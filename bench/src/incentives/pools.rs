//! Measures what members and operators of a pool gain by deviating from honest behaviour. Each
//! strategy and its baseline are played in identical networks, so the difference is exact.
//!
//! The party owns machine 0 and a second account, which operates the pool in some strategies.

use super::network::{EPOCH_BEATS, Network, REWARD, signer};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::power::HOUR_MS;
use matrixai_state::{
    ids::{AccountId, Key},
    pools::POOL_FEE_BP_MAX,
};

/// The market price of one machine, in minor units per hour.
pub const PRICE: u128 = 100 * REWARD;
const FEE_BP: u32 = 1_000;
const NAME: &str = "pool";
const OWN: usize = 0;
/// The machine of an honest member.
const OTHER: usize = 1;

/// A way in which a party might try to profit from a pool.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PoolStrategy {
    /// The party sells an hour through another account's pool instead of alone.
    Joins,
    /// The party adds an idle machine to a pool whose other member is rented.
    FreeRides,
    /// The party joins just before another member is paid.
    JoinsBeforePay,
    /// The party leaves during its rental, in order to avoid the fee.
    LeavesBeforePay,
    /// The party sells its machine through its own pool instead of alone.
    PoolsItself,
    /// The operator rents its own machine through its pool.
    RentsOwnPool,
    /// The operator raises the fee while a member is rented.
    RaisesFee,
    /// The operator lowers the price to one unit, and orders a member's machine at that price.
    DumpsPrice,
}

impl PoolStrategy {
    /// All strategies.
    pub const ALL: [Self; 8] = [
        Self::Joins,
        Self::FreeRides,
        Self::JoinsBeforePay,
        Self::LeavesBeforePay,
        Self::PoolsItself,
        Self::RentsOwnPool,
        Self::RaisesFee,
        Self::DumpsPrice,
    ];

    /// Returns the party's gain over the baseline, in minor units.
    pub fn gain(self) -> i128 {
        self.wealth(true) - self.wealth(false)
    }

    fn wealth(self, deviates: bool) -> i128 {
        use PoolStrategy::{
            DumpsPrice, FreeRides, Joins, JoinsBeforePay, LeavesBeforePay, PoolsItself, RaisesFee,
            RentsOwnPool,
        };
        let mut network = Network::with_pool();
        match (self, deviates) {
            (LeavesBeforePay | RentsOwnPool, _) | (Joins | FreeRides | PoolsItself, true) => {
                network.join_pool(OWN);
            }
            _ => network.offer(OWN, PRICE),
        }
        // The machines earn block rewards by weight during these beacon rounds.
        (0..3 * EPOCH_BEATS).for_each(|_| network.beat(true));
        let customer = signer("buyer", 0).public_key();
        match self {
            Joins | LeavesBeforePay | PoolsItself => network.rent_hour(customer, OWN, PRICE),
            FreeRides | JoinsBeforePay | RaisesFee => network.rent_hour(customer, OTHER, PRICE),
            RentsOwnPool | DumpsPrice => {}
        }
        if deviates {
            match self {
                JoinsBeforePay => network.join_pool(OWN),
                LeavesBeforePay => network.leave_pool(OWN),
                RentsOwnPool => network.rent_hour(operator(), OWN, PRICE),
                RaisesFee => network.update_pool(PRICE, POOL_FEE_BP_MAX),
                DumpsPrice => {
                    network.update_pool(1, FEE_BP);
                    network.rent_hour(operator(), OTHER, 1);
                }
                Joins | FreeRides | PoolsItself => {}
            }
        }
        network.now_ms += 2 * HOUR_MS;
        network.apply(Vec::new());
        let operates = matches!(self, PoolsItself | RentsOwnPool | RaisesFee | DumpsPrice);
        network.assets(owner(OWN)) + if operates { network.assets(operator()) } else { 0 }
    }
}

fn operator() -> Key {
    signer("operator", 0).public_key()
}

fn owner(machine: usize) -> Key {
    signer("owner", machine as u64).public_key()
}

impl Network {
    /// Creates a network of measured machines with weights, and a pool with one honest member.
    fn with_pool() -> Self {
        let mut network = Self::with_weights(3);
        network.drill_in_quorums(0..3);
        network.fund_buyer();
        let pool = v1::CreatePool {
            name: NAME.to_owned(),
            price_per_hour: PRICE.to_string(),
            fee_bp: FEE_BP,
            admission: String::new(),
            duration_max_s: 3_600,
        };
        for command in [
            Kind::CreateAccount(v1::CreateAccount::default()),
            Kind::FaucetDraw(v1::FaucetDraw { amount: (2 * PRICE).to_string() }),
            Kind::CreatePool(pool),
        ] {
            network.submit(operator(), command);
        }
        network.join_pool(OTHER);
        network
    }

    fn join_pool(&mut self, machine: usize) {
        let join = v1::JoinPool {
            name: NAME.to_owned(),
            machine: self.id(machine).0.to_vec(),
            price_min: PRICE.to_string(),
            fee_max_bp: POOL_FEE_BP_MAX,
        };
        self.submit(owner(machine), Kind::JoinPool(join));
        assert!(self.state.pool_of(self.id(machine)).is_some(), "the machine has joined");
    }

    fn leave_pool(&mut self, machine: usize) {
        let leave = v1::LeavePool { machine: self.id(machine).0.to_vec() };
        self.submit(owner(machine), Kind::LeavePool(leave));
        assert!(self.state.pool_of(self.id(machine)).is_none(), "the machine has left");
    }

    fn update_pool(&mut self, price: u128, fee_bp: u32) {
        let (name, price_per_hour) = (NAME.to_owned(), price.to_string());
        let update = v1::UpdatePool { name, price_per_hour, fee_bp: Some(fee_bp), admission: None };
        self.submit(operator(), Kind::UpdatePool(update));
        assert_eq!(self.state.pool(NAME).map(|pool| pool.fee_bp), Some(fee_bp));
    }

    /// Orders a machine for an hour, and starts the rental if the order matches.
    fn rent_hour(&mut self, buyer: Key, machine: usize, price: u128) {
        let order = v1::PlaceOrder {
            machines: 1,
            price_limit: price.to_string(),
            total_limit: (2 * PRICE).to_string(),
            duration_s: 3_600,
            immediate: true,
            query: format!("machine == \"{}\"", self.id(machine)),
            ..Default::default()
        };
        self.submit(buyer, Kind::PlaceOrder(order));
        let agreement = self.state.machine(self.id(machine)).and_then(|row| row.agreement);
        assert!(agreement.is_some() || price < PRICE, "an order at the market price matches");
        if let Some(agreement) = agreement {
            let started = v1::AgreementStarted { agreement: agreement.0.to_vec() };
            self.submit(self.machines[machine].public_key(), Kind::AgreementStarted(started));
        }
    }

    /// Returns an account's funds, plus the market value of its hours on the honest machine.
    fn assets(&self, key: Key) -> i128 {
        let id = AccountId::of_key(self.state.cluster_id(), &key);
        let funds = self.state.account(id).map_or(0, |row| row.balance.units() + row.held.units());
        let rentals = self.state.agreements().filter(|row| row.buyer == id);
        let hours = rentals.filter(|row| row.machine == self.id(OTHER)).count() as u128;
        (funds + hours * PRICE) as i128
    }
}
