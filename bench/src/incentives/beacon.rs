//! Plays a forger who colludes with the leader of four voters (protocol.md §0a) against the real state
//! machine. The forger pads one answer in forty of an inference job. In each beacon round, the leader
//! tries every set of the shares that it has, and proposes one whose sample misses the forgeries.
//!
//! The baseline is the same job with an honest leader, so chance cancels out.

use super::{
    inference::{Batch, InferenceStrategy, market},
    network::{Network, signer},
};
use matrixai_proto::v1::{self, admin_action, command::Kind};
use matrixai_state::{beacon::BeaconVoter, ids::NodeId, rules};

const VOTERS: u64 = 4;

/// The beacon against which the leader plays.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BeaconSetting {
    /// The voters have not generated a key yet. This shows that the strategy works where it can.
    NodeKeys,
    ThresholdKey,
    /// One honest voter takes part in neither the generation of the key nor the rounds.
    ThresholdKeyAndSilentVoter,
}

/// The numbers of jobs in which the forger was convicted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Convictions {
    pub honest_leader: u32,
    pub colluding_leader: u32,
    /// The largest number of different values among which the leader could choose in one round.
    pub choices_max: usize,
}

impl BeaconSetting {
    pub const ALL: [Self; 3] =
        [Self::NodeKeys, Self::ThresholdKey, Self::ThresholdKeyAndSilentVoter];

    /// Plays this many jobs, each with an honest and with a colluding leader.
    pub fn play(self, jobs: u32) -> Convictions {
        let mut network = market();
        add_fourth_voter(&mut network);
        let present = VOTERS - u64::from(self == Self::ThresholdKeyAndSilentVoter);
        if self != Self::NodeKeys {
            network.generate_beacon_key(present);
        }
        let voter = |node| BeaconVoter::new(NodeId(node), *signer("node", node).seed());
        let mut leader = Leader { voters: (1..=present).map(voter).collect(), choices_max: 0 };
        let mut convictions = Convictions::default();
        for _ in 0..jobs {
            // This round gives each job other values of the beacon, and is the last one before a new key.
            leader.propose_all_shares(&mut network);
            let start = (network.state.clone(), network.now_ms, network.envelopes);
            let mut is_convicted = |colludes: bool| {
                let mut batch = Batch::submit(&mut network, InferenceStrategy::PaddedAnswers);
                batch.run_with(&mut network, |batch, network| {
                    if colludes {
                        leader.propose_best_shares(batch, network);
                    } else {
                        leader.propose_all_shares(network);
                    }
                });
                let forger = network.state.machine(batch.cheater);
                let is_convicted = forger.is_some_and(|row| row.proven_wrong());
                (network.state, network.now_ms, network.envelopes) = start.clone();
                u32::from(is_convicted)
            };
            convictions.honest_leader += is_convicted(false);
            convictions.colluding_leader += is_convicted(true);
        }
        Convictions { choices_max: leader.choices_max, ..convictions }
    }

    /// Returns whether the results are those that the protocol states. With a threshold key, the leader
    /// has no choice and changes no verdict. Without one, it chooses among five values.
    pub fn is_bounded(self, convictions: &Convictions) -> bool {
        let Convictions { honest_leader, colluding_leader, choices_max } = *convictions;
        match self {
            Self::NodeKeys => choices_max == 5 && colluding_leader <= honest_leader,
            Self::ThresholdKey | Self::ThresholdKeyAndSilentVoter => {
                choices_max == 1 && colluding_leader == honest_leader
            }
        }
    }
}

fn add_fourth_voter(network: &mut Network) {
    let key = signer("node", VOTERS).public_key();
    let (grpc, web) = ("node-4:1".to_owned(), "node-4:2".to_owned());
    let node = v1::AddNode { key: key.to_vec(), grpc, web };
    network.administer(admin_action::Kind::AddNode(node));
    network.submit(key, Kind::AnnounceRules(v1::AnnounceRules { version: rules::NEWEST }));
    network.administer(admin_action::Kind::PromoteNode(v1::PromoteNode { node: VOTERS }));
    assert_eq!(network.state.voters().count() as u64, VOTERS);
}

/// The leader, which receives the shares of all voters that are not silent.
struct Leader {
    voters: Vec<BeaconVoter>,
    choices_max: usize,
}

impl Leader {
    /// Lets a second pass, and returns the shares of the next round.
    fn collect_shares(&mut self, network: &mut Network) -> Vec<v1::BeatShare> {
        network.now_ms += 1_000;
        let share = |(node, voter): (u64, &mut BeaconVoter)| {
            let proof = voter.prove(&network.state).expect("every voter holds a share");
            v1::BeatShare { node, proof: proof.to_vec() }
        };
        (1..).zip(&mut self.voters).map(share).collect()
    }

    fn propose_all_shares(&mut self, network: &mut Network) {
        let shares = self.collect_shares(network);
        assert!(propose(network, shares), "the round was refused");
    }

    /// Applies every subset of the shares on trial, and keeps a result that checks the fewest forgeries.
    fn propose_best_shares(&mut self, batch: &Batch, network: &mut Network) {
        let (shares, before) = (self.collect_shares(network), network.state.clone());
        let mut results = Vec::new();
        // The first subset is the honest leader's, so the leader deviates only if that helps.
        for mask in (1..1_u32 << shares.len()).rev() {
            network.state = before.clone();
            let subset = shares.iter().filter(|share| (mask >> (share.node - 1)) & 1 == 1);
            if propose(network, subset.cloned().collect()) {
                results.push(network.state.clone());
            }
        }
        let mut values: Vec<_> = results.iter().map(|state| state.beacon()).collect();
        values.sort_unstable();
        values.dedup();
        self.choices_max = self.choices_max.max(values.len());
        let best = results.into_iter().min_by_key(|state| {
            let checks = state.answer_checks(batch.job);
            checks.filter(|check| batch.is_false(check.prover(), check.task)).count()
        });
        network.state = best.expect("a majority has sent its shares");
    }
}

/// Proposes the next round with these shares, and returns whether it was accepted.
fn propose(network: &mut Network, shares: Vec<v1::BeatShare>) -> bool {
    let number = network.state.beacon().0 + 1;
    network.submit(network.voter(1).public_key(), Kind::Beat(v1::Beat { number, shares }));
    network.state.beacon().0 == number
}
