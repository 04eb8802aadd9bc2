//! Measures what a seller gains by paying for its own listing from a second account. Each strategy
//! is compared with the same commands at a price of zero, so the difference is exact.
//!
//! The party owns machine 0, which is the listing's host, and the buyer's account.

use super::{
    inference::market,
    network::{EPOCH_BEATS, Network, REWARD, signer},
};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_state::{Task, ids::AccountId};

/// The price of a purchase, and of the million tokens that a job allows, in minor units.
pub const ROYALTY: u128 = 1_000 * REWARD;
const TOKENS: u64 = 1_000_000;

/// A way in which a seller might try to earn rewards or subsidies from sales to itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CatalogStrategy {
    /// The party buys its own download.
    BuysOwnListing,
    /// The party runs its own model on its own rented machine.
    UsesOwnModel,
    /// The machine also reports far more tokens than the job allows.
    InflatesTokens,
}

impl CatalogStrategy {
    /// All strategies.
    pub const ALL: [Self; 3] = [Self::BuysOwnListing, Self::UsesOwnModel, Self::InflatesTokens];

    /// Returns the party's gain over the baseline, in minor units.
    pub fn gain(self) -> i128 {
        self.wealth(ROYALTY) - self.wealth(0)
    }

    fn wealth(self, price: u128) -> i128 {
        let (mut network, by_use) = (market(), self != Self::BuysOwnListing);
        let party @ [seller, buyer] = ["owner", "buyer"].map(|role| signer(role, 0).public_key());
        let terms = v1::PublishListing {
            name: "model".to_owned(),
            kind: "model".to_owned(),
            by_use,
            licence: "MIT".to_owned(),
            price: price.to_string(),
            manifest: vec![1; 32],
            vault: vec![1; 16],
            hosts: if by_use { host(&network) } else { String::new() },
            ..Default::default()
        };
        network.submit(seller, Kind::PublishListing(terms.into()));
        let listing = network.state.catalog_entries().next().expect("it was published").id.0.into();
        match self {
            Self::BuysOwnListing => {
                network.submit(buyer, Kind::BuyListing(v1::BuyListing { listing }))
            }
            Self::UsesOwnModel => answer_one_request(&mut network, listing, TOKENS),
            Self::InflatesTokens => answer_one_request(&mut network, listing, u64::MAX),
        }
        // Rewards and subsidies are paid when an epoch closes.
        (0..3 * EPOCH_BEATS).for_each(|_| network.beat(true));
        let state = &network.state;
        let accounts = party
            .iter()
            .filter_map(|key| state.account(AccountId::of_key(state.cluster_id(), key)));
        accounts.map(|row| (row.balance.units() + row.held.units()) as i128).sum()
    }
}

fn host(network: &Network) -> String {
    format!("machine == \"{}\"", network.id(0))
}

fn answer_one_request(network: &mut Network, listing: Vec<u8>, tokens: u64) {
    let submit = v1::SubmitArray {
        name: "answers".to_owned(),
        tasks: 1,
        program: Some(v1::Program { kind: "inference".to_owned(), ..Default::default() }),
        custody: Some(v1::Custody {
            vault: vec![2; 16],
            bundle: vec![2; 32],
            ..Default::default()
        }),
        verification: Some(v1::VerificationTerms { share_e6: 0, at_once: 1, verifier_wait_s: 20 }),
        listings: Some(v1::ListingUse { listings: vec![listing], tokens_max: TOKENS }),
        rent: Some(v1::PlaceOrder {
            machines: 1,
            price_limit: REWARD.to_string(),
            total_limit: (2 * REWARD).to_string(),
            duration_s: 3_600,
            expires_ms: network.now_ms + 60_000,
            query: host(network),
            ..Default::default()
        }),
        ..Default::default()
    };
    network.submit(signer("buyer", 0).public_key(), Kind::SubmitArray(submit.into()));
    let report = |task| match task {
        Task::Begin { agreement } => {
            Some(Kind::AgreementStarted(v1::AgreementStarted { agreement: agreement.0.into() }))
        }
        Task::Array { job, attempt, .. } => {
            let (job, root) = (job.0.into(), vec![0; 32]);
            Some(Kind::BlocksDone(v1::BlocksDone {
                job,
                attempt,
                count: 1,
                root,
                tokens,
                ..Default::default()
            }))
        }
        _ => None,
    };
    for _ in 0..2 {
        let owed =
            network.state.assignments(network.id(0)).into_iter().find_map(|of| report(of.task));
        network.submit(network.machines[0].public_key(), owed.expect("the host has work"));
    }
}
