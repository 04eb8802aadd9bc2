//! What a liar earns by blocks (protocol.md §6.7): each strategy against the shipped state machine and the shipped voters, beside its formula.
//!
//! A strategy is measured against what its machines would have earned honestly by the very same draws, so chance cancels out.

pub mod cost;
mod network;
mod ordering;
pub mod weighing;

use crate::sim::worker::blocks::statement;
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::{
    lottery::{self, Contender, SEATS},
    vrf,
};
use matrixai_state::blocks::{BlockRow, BlockStage};
use network::Network;

/// What fetching and applying a block costs a machine, of the block's reward.
const CHECK: f64 = 0.001;
/// What of its income a machine has by its seats.
const BY_SEATS: f64 = 0.4;

/// What the machines of one party do, which also has the leader on its side.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Strategy {
    Honest,
    WithholdsTickets,
    /// The leader leaves a share out of a beat by which the party would win no seat.
    LeavesOutShares,
    /// The leader leaves a share out of every draw, in the hope that the seats' pay goes to all by weight, or to later blocks.
    SpoilsDraws,
    /// The leader takes nobody else's tickets.
    DropsTickets,
    /// Signs the root that coordinators have attested, and applies nothing.
    CopiesTheRoot,
    /// Applies nothing, and proves the secret of the block before.
    RepeatsTheSecret,
    /// Applies the entries, and computes no root but the last.
    SkipsEpochs,
    /// Those of its machines that were not drawn sign against the winners, to take over.
    CondemnsWinners,
    /// Waits until the coordinators have said the secret.
    AnswersLate,
    /// Keeps the other winners from answering.
    SilencesWinners,
    /// Signs a second block of each number.
    SignsTwice,
    /// One of its machines checks, and tells the others.
    SharesTheSecret,
    /// A coordinator tells it the secret.
    IsToldTheSecret,
}

/// What a party has earned and would have, in blocks' rewards, less what checking costs.
#[derive(Debug, Clone, Copy, Default)]
pub struct Income {
    pub got: f64,
    pub honest: f64,
    /// What checking would have cost it.
    pub checking: f64,
    /// Its share of the weight, summed over the blocks.
    pub share: f64,
}

impl Income {
    /// In parts of the honest income.
    pub fn profit(&self) -> f64 {
        self.got / self.honest - 1.0
    }
}

impl Strategy {
    pub const ALL: [Self; 14] = [
        Self::Honest,
        Self::WithholdsTickets,
        Self::LeavesOutShares,
        Self::SpoilsDraws,
        Self::DropsTickets,
        Self::CopiesTheRoot,
        Self::RepeatsTheSecret,
        Self::SkipsEpochs,
        Self::CondemnsWinners,
        Self::AnswersLate,
        Self::SilencesWinners,
        Self::SignsTwice,
        Self::SharesTheSecret,
        Self::IsToldTheSecret,
    ];

    /// The profit that is to be expected with a share of the weight that is spread over so many machines, in parts of the honest income.
    pub fn formula(self, share: f64, machines: usize) -> f64 {
        let any_seat = |share: f64| 1.0 - (1.0 - share).powi(SEATS as i32);
        let checking = CHECK * machines as f64 * any_seat(share / machines as f64);
        let gain = match self {
            Self::Honest | Self::LeavesOutShares | Self::SilencesWinners | Self::CondemnsWinners => 0.0,
            Self::WithholdsTickets
            | Self::SpoilsDraws
            | Self::CopiesTheRoot
            | Self::RepeatsTheSecret
            | Self::AnswersLate => checking - BY_SEATS * share,
            // Voters sign only where it has won every seat anyway.
            Self::DropsTickets => (checking - BY_SEATS * share) * (1.0 - share.powi(SEATS as i32 - 1)),
            Self::SignsTwice | Self::SkipsEpochs => -BY_SEATS * share,
            Self::SharesTheSecret => checking - CHECK * any_seat(share),
            Self::IsToldTheSecret => checking,
        };
        gain / (share - checking)
    }

    /// Whether an income is within what the rules promise: no gain, but for passing on the secret, which saves the checking at most.
    pub fn is_bounded(self, income: &Income) -> bool {
        let allowed = if matches!(self, Self::SharesTheSecret | Self::IsToldTheSecret) { income.checking } else { 0.0 };
        // Sums of floats, and fractions of a minor unit.
        income.got <= income.honest + allowed + 1e-6
    }

    /// Plays so many blocks, in which the first `party` of all machines go by it.
    pub fn play(self, party: usize, machines: usize, blocks: u64) -> Income {
        let mut network = Network::weighed(machines);
        let (before, mut income, mut checks) = (network.wealth(0..party), Income::default(), 0);
        for _ in 0..blocks {
            let row = network.until_cut();
            network.beat(true);
            let alpha = network.alpha_of_whole_beat();
            let winners = winners(&network, &alpha, &row);
            let ours: Vec<usize> = winners.iter().flatten().copied().filter(|winner| *winner < party).collect();
            let weight: u64 = (0..party).map(|machine| network.weight(machine)).sum();
            let share = weight as f64 / row.total_weight as f64;
            let checking = CHECK * (0..party).filter(|machine| ours.contains(machine)).count() as f64;
            let size = row.reward.units() as f64 / network::REWARD as f64;
            income.honest += size * ((1.0 - BY_SEATS) * share + BY_SEATS * ours.len() as f64 / SEATS as f64) - checking;
            (income.checking, income.share) = (income.checking + checking, income.share + share);
            network.beat(self != Self::SpoilsDraws && (self != Self::LeavesOutShares || !ours.is_empty()));
            self.draw(&mut network, party);
            checks += self.write(&mut network, party);
        }
        income.got = (network.wealth(0..party) - before) / network::REWARD as f64 - CHECK * checks as f64;
        income
    }

    fn draw(self, network: &mut Network, party: usize) {
        let Some(row) = network.in_stage(BlockStage::Tickets) else { return };
        network.takes_tickets_below = if self == Self::DropsTickets { party } else { usize::MAX };
        let first = if self == Self::WithholdsTickets { party } else { 0 };
        for machine in first..network.machines.len() {
            let proof = vrf::prove(network.machines[machine].seed(), &row.header.alpha).to_vec();
            let ticket = v1::EnterTicket { block: row.header.number, machine: network.id(machine).0.to_vec(), proof };
            network.send_ticket(machine, ticket);
        }
        network.while_in(&[BlockStage::Tickets, BlockStage::Drawing]);
    }

    /// Answers how often the party has checked the block.
    fn write(self, network: &mut Network, party: usize) -> usize {
        let Some(row) = network.in_stage(BlockStage::Writing) else { return 0 };
        let (findings, earlier) = network.findings;
        let (header, cluster_id) = (row.header_with(&findings), *network.state.cluster_id());
        let writers = (0..network.machines.len()).filter(|at| row.is_writer(&network.machines[*at].public_key()));
        let (ours, others): (Vec<usize>, Vec<usize>) = writers.partition(|machine| *machine < party);
        let sign = |network: &mut Network, machine: usize, header, secret| {
            let signed: Kind = statement(&network.machines[machine], &cluster_id, &header, &secret);
            network.say(network.machines[machine].public_key(), signed);
        };
        for machine in (0..party).filter(|machine| self == Self::CondemnsWinners && !ours.contains(machine)) {
            sign(network, machine, row.header_with(&earlier), findings.secret);
        }
        for machine in others.into_iter().filter(|_| self != Self::SilencesWinners) {
            sign(network, machine, header, findings.secret);
        }
        if self == Self::AnswersLate {
            network.while_in(&[BlockStage::Writing]);
        }
        for machine in ours.iter().copied() {
            let secret = match self {
                Self::CopiesTheRoot => findings.root,
                Self::RepeatsTheSecret => earlier.secret,
                Self::SkipsEpochs => network.hasty_secret,
                _ => findings.secret,
            };
            sign(network, machine, header, secret);
            if self == Self::SignsTwice {
                sign(network, machine, row.header_with(&earlier), secret);
            }
        }
        network.while_in(&[BlockStage::Writing, BlockStage::Attesting]);
        match self {
            Self::CopiesTheRoot | Self::RepeatsTheSecret | Self::AnswersLate | Self::IsToldTheSecret => 0,
            Self::SharesTheSecret => ours.len().min(1),
            _ => ours.len(),
        }
    }
}

/// Who wins each seat where every ticket takes part.
fn winners(network: &Network, alpha: &[u8; 32], row: &BlockRow) -> [Option<usize>; SEATS] {
    let mut best: [Option<(Contender, usize)>; SEATS] = [None; SEATS];
    for (at, machine) in network.machines.iter().enumerate() {
        let output = vrf::proof_to_output(&vrf::prove(machine.seed(), alpha)).expect("a proof has an output");
        let runners = lottery::contenders(&machine.public_key(), &output, network.weight(at), row.total_weight);
        for (best, runner) in best.iter_mut().zip(runners) {
            if let Some(runner) = runner.filter(|runner| best.is_none_or(|(other, _)| runner.beats(&other))) {
                *best = Some((runner, at));
            }
        }
    }
    best.map(|best| best.map(|(_, at)| at))
}
