//! Plays the strategies that profit from money that can be withdrawn (docs/decisions/0081), each in an
//! ordinary network and in a backed one. No machine has a deposit, which is the default and the best case
//! for a cheat.

mod market;

use super::network::{EPOCH_BEATS, REWARD};
use crate::sim::behaviour::Misbehaviour;
use market::{Market, PROVIDER, VERIFIER, admin, buyer, owner, wallet};
use matrixai_proto::v1::{self, admin_action::Kind as Action, command::Kind};
use matrixai_protocol::calendar::DAY_MS;
use matrixai_state::{
    Money,
    disputes::Side,
    ids::{AccountId, Key},
};

/// The ordinary price of a machine for an hour, in minor units.
const PRICE: u128 = REWARD;
/// The amount with which a budget is funded, and the daily reward where one is set, in minor units.
const BUDGET: u128 = 1_000 * PRICE;
const DAILY_REWARD: u128 = 100 * PRICE;
/// The cap on the price of storing one GiB for one day in the backed network, in minor units.
const STORAGE_PRICE_MAX: u128 = PRICE / 100;

/// A way in which a party with several accounts might try to take money out of a network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EconomyStrategy {
    /// A forger's own verifier confirms its training, and the forger removes its balance before the
    /// buyer's challenge.
    WithdrawsBeforeChallenge,
    /// The same forger never declares that it plays in disputes.
    PosesAsOlderWorker,
    /// A provider works correctly, and its penniless verifier contradicts it and loses.
    LosesOnPurpose,
    /// A forger's only verifier is honest, cheap and penniless.
    FacesPoorVerifier,
    /// A forger rents its own machine dearly, and its honest verifier then goes offline.
    BaitsVerifier,
    /// A provider trains on its own machines to collect the subsidy.
    RentsOwnMachines,
    /// The same provider's verifier exhausts the job's hold, so that no fee is charged.
    ExhaustsHold,
    /// A party enrols machines to collect the rewards for their benchmarks from funded budgets.
    CollectsBudgets,
    /// The administrators have set a daily reward, and that party's leader closes epochs a thousand times
    /// too fast.
    RushesEpochs,
    /// A new account asks for free credit.
    DrawsFreeCredit,
    /// The administrators raise the price of storage, and grant the treasury to themselves.
    RaisesStoragePrice,
}

/// The result of a strategy, in minor units.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EconomyGain {
    /// The change of the party's money, less the pay for work that it has really done for others.
    pub gain: i128,
    /// The largest gain that the rules of a backed network allow.
    pub allowed: i128,
}

impl EconomyStrategy {
    /// All strategies.
    pub const ALL: [Self; 11] = [
        Self::WithdrawsBeforeChallenge,
        Self::PosesAsOlderWorker,
        Self::LosesOnPurpose,
        Self::FacesPoorVerifier,
        Self::BaitsVerifier,
        Self::RentsOwnMachines,
        Self::ExhaustsHold,
        Self::CollectsBudgets,
        Self::RushesEpochs,
        Self::DrawsFreeCredit,
        Self::RaisesStoragePrice,
    ];

    /// Plays every strategy in one kind of network.
    pub fn play_all(is_backed: bool) -> [EconomyGain; Self::ALL.len()] {
        let mut market = Market::new(is_backed, STORAGE_PRICE_MAX);
        Self::ALL.map(|strategy| {
            market.reset();
            strategy.play(&mut market)
        })
    }

    /// Returns the keys of the party's accounts.
    fn party(self) -> Vec<Key> {
        match self {
            Self::WithdrawsBeforeChallenge | Self::PosesAsOlderWorker | Self::LosesOnPurpose => {
                vec![owner(PROVIDER), owner(VERIFIER), wallet()]
            }
            Self::FacesPoorVerifier => vec![owner(PROVIDER)],
            Self::BaitsVerifier => vec![owner(PROVIDER), buyer()],
            Self::RentsOwnMachines | Self::ExhaustsHold => {
                vec![owner(PROVIDER), owner(VERIFIER), buyer()]
            }
            Self::CollectsBudgets | Self::RushesEpochs => (0..6).map(owner).collect(),
            Self::DrawsFreeCredit => vec![wallet()],
            Self::RaisesStoragePrice => vec![admin()],
        }
    }

    fn play(self, market: &mut Market) -> EconomyGain {
        let honest = Misbehaviour::none();
        let forges = Misbehaviour { lies_about_deltas: true, colludes: true, ..honest };
        let dissents = Misbehaviour { lies_about_replays: true, colludes: true, ..honest };
        let (before, mut earned, mut allowed) = (market.wealth(&self.party()), 0, 0);
        market.declare(self != Self::PosesAsOlderWorker);
        match self {
            Self::WithdrawsBeforeChallenge | Self::PosesAsOlderWorker => {
                let job = market.train([(PRICE, forges), (1, dissents)]);
                assert!(market.pay_of_provider(job) > 0, "the forgery was not accepted");
                market.empty_account(owner(PROVIDER));
                market.challenge(job);
            }
            Self::LosesOnPurpose => {
                let job = market.train([(PRICE, honest), (1, dissents)]);
                assert!(market.is_convicted(VERIFIER), "the verifier has not lost");
                earned = market.pay_of_provider(job);
            }
            Self::FacesPoorVerifier => {
                market.train([(PRICE, forges), (1, honest)]);
                assert!(market.is_convicted(PROVIDER), "the forger has escaped");
            }
            Self::BaitsVerifier => allowed = bait_verifier(market, forges),
            Self::RentsOwnMachines | Self::ExhaustsHold => {
                set_rewards(market, DAILY_REWARD, 0);
                let price = if self == Self::ExhaustsHold { 10_000 * PRICE } else { PRICE };
                market.train([(PRICE, honest), (price, honest)]);
            }
            Self::CollectsBudgets => _ = collect_rewards(market, 1_000),
            Self::RushesEpochs => {
                let start_ms = market.network.now_ms;
                set_rewards(market, 0, DAILY_REWARD);
                let elapsed_ms = collect_rewards(market, 1) - start_ms;
                allowed = DAILY_REWARD * u128::from(elapsed_ms) / u128::from(DAY_MS);
            }
            Self::DrawsFreeCredit => {
                let draw = v1::FaucetDraw { amount: PRICE.to_string() };
                market.network.submit(wallet(), Kind::FaucetDraw(draw));
            }
            Self::RaisesStoragePrice => {
                raise_storage_price(market);
                allowed = STORAGE_PRICE_MAX;
            }
        }
        // The final deadline of a game is the last thing that can move money.
        market.skip(31 * DAY_MS);
        market.network.state.check_invariants().expect("the state machine's invariants hold");
        let gain = market.wealth(&self.party()) - before - earned.cast_signed();
        EconomyGain { gain, allowed: allowed.cast_signed() }
    }
}

/// Lets a verifier with savings lose by silence in a job without a fee. Returns its price for one round.
fn bait_verifier(market: &mut Market, forges: Misbehaviour) -> u128 {
    market.give(owner(VERIFIER), 100 * PRICE);
    market.network.administer(Action::SetFee(v1::SetFee { fee_bp: 0 }));
    let offline = Misbehaviour { ignores_disputes: true, ..Misbehaviour::none() };
    let job = market.train([(360_000 * PRICE, forges), (PRICE, offline)]);
    let parties =
        market.network.state.disputes_in(job).filter_map(|row| row.party(Side::Challenger));
    let allowance_ms = parties.map(|party| party.allowance_ms).max().expect("a game was opened");
    (PRICE * u128::from(allowance_ms)).div_ceil(3_600_000)
}

/// Funds the budgets, sets the daily rewards if the network has any, and closes an epoch.
fn set_rewards(market: &mut Market, subsidy: u128, campaigns: u128) {
    market.fund_budgets(BUDGET);
    let [subsidy, campaigns] = [subsidy, campaigns].map(|amount| amount.to_string());
    let rewards = v1::DailyRewards { subsidy, campaigns, blocks: String::new() };
    market.network.administer(Action::SetRewards(rewards));
    (0..EPOCH_BEATS).for_each(|_| market.step());
}

/// Has three new machines benchmarked with beacon rounds of this length, and returns the ledger time at
/// which their rewards have been paid, in ms.
fn collect_rewards(market: &mut Market, beat_ms: u64) -> u64 {
    market.fund_budgets(BUDGET);
    market.beat_ms = beat_ms;
    market.add_machines(3);
    (0..=EPOCH_BEATS).for_each(|_| market.step());
    market.network.now_ms
}

/// Charges the buyer for one GiB and one day at the highest price that the network accepts.
fn raise_storage_price(market: &mut Market) {
    for price in [STORAGE_PRICE_MAX, BUDGET] {
        let price = v1::SetStoragePrice { amount: price.to_string() };
        market.network.administer(Action::SetStoragePrice(price));
    }
    let reading = v1::StorageReading { account: market.account(buyer()).0.into(), mib: 1_024 };
    let report = Kind::ReportStorage(v1::ReportStorage { readings: vec![reading] });
    for days in [7, 1] {
        market.network.now_ms += days * DAY_MS;
        market.network.majority().for_each(|key| market.network.submit(key, report.clone()));
    }
    let treasury = market.network.state.account(AccountId::TREASURY);
    let grant = v1::Grant {
        budget: "treasury".to_owned(),
        to: market.account(admin()).0.into(),
        amount: treasury.map_or(Money::ZERO, |row| row.balance).to_string(),
        reference: "storage".to_owned(),
    };
    market.network.administer(Action::Grant(grant));
}
