//! Measures the block rewards of dishonest strategies (protocol.md §6.7). Each strategy is played
//! against the real state machine and voters, and compared with its theoretical formula.
//!
//! The baseline is what the same machines would have earned honestly in the very same elections, so
//! chance cancels out.

pub mod beacon;
pub mod catalog;
pub mod cost;
pub mod disputes;
pub mod economy;
pub mod inference;
mod network;
mod ordering;
pub mod pools;
pub mod steps;
pub mod weighing;

use crate::sim::worker::blocks::statement;
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::{
    lottery::{self, Contender, SEATS},
    vrf,
};
use matrixai_state::blocks::{BlockRow, BlockStage};
use network::Network;

/// The cost to a machine of fetching and applying a block, as a fraction of the block reward.
const CHECK_COST: f64 = 0.001;
/// The fraction of a machine's income that comes from winning writer seats.
const SEAT_INCOME_SHARE: f64 = 0.4;

/// The strategy of a party of machines that also controls the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Strategy {
    Honest,
    WithholdsTickets,
    /// The leader omits a beacon share whenever the party would otherwise win no seat.
    LeavesOutShares,
    /// The leader omits a beacon share from every election, hoping that the writers' pay is
    /// distributed by weight or carried over to later blocks.
    SpoilsDraws,
    /// The leader drops all other machines' tickets in the election of block writers.
    DropsTickets,
    /// The party signs the state root that the coordinators attested, without applying the block.
    CopiesTheRoot,
    /// The party does not apply the block and proves the previous block's secret instead.
    RepeatsTheSecret,
    /// The party applies the entries but computes only the final state root.
    SkipsEpochs,
    /// The party's unelected machines sign a conflicting block in order to displace the winners.
    CondemnsWinners,
    /// The dishonest party delays its answer until the coordinators have published the block's
    /// secret.
    AnswersLate,
    /// The dishonest party prevents the other winners of the block writer election from answering.
    SilencesWinners,
    /// The dishonest party signs a second block for each block number.
    SignsTwice,
    /// One of the party's machines checks the block and shares the secret with the others.
    SharesTheSecret,
    /// A coordinator leaks the block's secret to the dishonest party.
    IsToldTheSecret,
}

/// A party's actual and honest income in block rewards, net of the cost of checking.
#[derive(Debug, Clone, Copy, Default)]
pub struct Income {
    pub actual: f64,
    pub honest: f64,
    /// The cost of checking that the party would have paid if it were honest.
    pub checking: f64,
    /// The dishonest party's share of the total election weight, summed over all blocks.
    pub share: f64,
}

impl Income {
    /// Returns a strategy's profit as a fraction of the income that honest behaviour would earn.
    pub fn profit(&self) -> f64 {
        self.actual / self.honest - 1.0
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

    /// Returns the expected profit, as a fraction of the honest income, of a party whose share of
    /// the weight is spread over `machines` machines.
    pub fn formula(self, share: f64, machines: usize) -> f64 {
        let any_seat = |share: f64| 1.0 - (1.0 - share).powi(SEATS as i32);
        let checking = CHECK_COST * machines as f64 * any_seat(share / machines as f64);
        let gain = match self {
            Self::Honest
            | Self::LeavesOutShares
            | Self::SilencesWinners
            | Self::CondemnsWinners => 0.0,
            Self::WithholdsTickets
            | Self::SpoilsDraws
            | Self::CopiesTheRoot
            | Self::RepeatsTheSecret
            | Self::AnswersLate => checking - SEAT_INCOME_SHARE * share,
            // Voters sign the block only if the party would have won every seat anyway.
            Self::DropsTickets => {
                (checking - SEAT_INCOME_SHARE * share) * (1.0 - share.powi(SEATS as i32 - 1))
            }
            Self::SignsTwice | Self::SkipsEpochs => -SEAT_INCOME_SHARE * share,
            Self::SharesTheSecret => checking - CHECK_COST * any_seat(share),
            Self::IsToldTheSecret => checking,
        };
        gain / (share - checking)
    }

    /// Returns whether the income is within the protocol's guarantee. No strategy may gain
    /// anything, except that passing on the secret may save the cost of checking.
    pub fn is_bounded(self, income: &Income) -> bool {
        let allowed = if matches!(self, Self::SharesTheSecret | Self::IsToldTheSecret) {
            income.checking
        } else {
            0.0
        };
        // The tolerance covers floating-point error and fractions of the smallest unit of money.
        income.actual <= income.honest + allowed + 1e-6
    }

    /// Simulates `blocks` blocks in which the first `party` machines follow this strategy.
    pub fn play(self, party: usize, machines: usize, blocks: u64) -> Income {
        let mut network = Network::with_weights(machines);
        let (before, mut income, mut checks) = (network.wealth(0..party), Income::default(), 0);
        for _ in 0..blocks {
            let row = network.run_until_block_cut();
            network.beat(true);
            let alpha = network.alpha_of_whole_beat();
            let winners = winners(&network, &alpha, &row);
            let ours: Vec<usize> =
                winners.iter().flatten().copied().filter(|winner| *winner < party).collect();
            let weight: u64 = (0..party).map(|machine| network.weight(machine)).sum();
            let share = weight as f64 / row.total_weight as f64;
            let checking =
                CHECK_COST * (0..party).filter(|machine| ours.contains(machine)).count() as f64;
            let size = row.reward.units() as f64 / network::REWARD as f64;
            income.honest += size
                * ((1.0 - SEAT_INCOME_SHARE) * share
                    + SEAT_INCOME_SHARE * ours.len() as f64 / SEATS as f64)
                - checking;
            (income.checking, income.share) = (income.checking + checking, income.share + share);
            network.beat(
                self != Self::SpoilsDraws && (self != Self::LeavesOutShares || !ours.is_empty()),
            );
            self.run_election(&mut network, party);
            checks += self.write(&mut network, party);
        }
        income.actual = (network.wealth(0..party) - before) / network::REWARD as f64
            - CHECK_COST * checks as f64;
        income
    }

    fn run_election(self, network: &mut Network, party: usize) {
        let Some(row) = network.in_stage(BlockStage::Tickets) else { return };
        network.takes_tickets_below = if self == Self::DropsTickets { party } else { usize::MAX };
        let first = if self == Self::WithholdsTickets { party } else { 0 };
        for machine in first..network.machines.len() {
            let proof = vrf::prove(network.machines[machine].seed(), &row.header.alpha).to_vec();
            let ticket = v1::EnterTicket {
                block: row.header.number,
                machine: network.id(machine).0.to_vec(),
                proof,
            };
            network.send_ticket(machine, ticket);
        }
        network.run_while_in(&[BlockStage::Tickets, BlockStage::Drawing]);
    }

    /// Runs the writing stage of a block and returns the number of times that the party checked it.
    fn write(self, network: &mut Network, party: usize) -> usize {
        let Some(row) = network.in_stage(BlockStage::Writing) else { return 0 };
        let (findings, earlier) = network.findings;
        let (header, cluster_id) = (row.header_with(&findings), *network.state.cluster_id());
        let writers = (0..network.machines.len())
            .filter(|at| row.is_writer(&network.machines[*at].public_key()));
        let (ours, others): (Vec<usize>, Vec<usize>) =
            writers.partition(|machine| *machine < party);
        let sign = |network: &mut Network, machine: usize, header, secret| {
            let signed: Kind = statement(&network.machines[machine], &cluster_id, &header, &secret);
            network.submit(network.machines[machine].public_key(), signed);
        };
        for machine in
            (0..party).filter(|machine| self == Self::CondemnsWinners && !ours.contains(machine))
        {
            sign(network, machine, row.header_with(&earlier), findings.secret);
        }
        for machine in others.into_iter().filter(|_| self != Self::SilencesWinners) {
            sign(network, machine, header, findings.secret);
        }
        if self == Self::AnswersLate {
            network.run_while_in(&[BlockStage::Writing]);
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
        network.run_while_in(&[BlockStage::Writing, BlockStage::Attesting]);
        match self {
            Self::CopiesTheRoot
            | Self::RepeatsTheSecret
            | Self::AnswersLate
            | Self::IsToldTheSecret => 0,
            Self::SharesTheSecret => ours.len().min(1),
            _ => ours.len(),
        }
    }
}

/// Returns the machine that wins each block writer's seat if all election tickets take part.
fn winners(network: &Network, alpha: &[u8; 32], row: &BlockRow) -> [Option<usize>; SEATS] {
    let mut best: [Option<(Contender, usize)>; SEATS] = [None; SEATS];
    for (at, machine) in network.machines.iter().enumerate() {
        let output = vrf::proof_to_output(&vrf::prove(machine.seed(), alpha))
            .expect("a proof has an output");
        let runners = lottery::contenders(
            &machine.public_key(),
            &output,
            network.weight(at),
            row.total_weight,
        );
        for (best, runner) in best.iter_mut().zip(runners) {
            if let Some(runner) =
                runner.filter(|runner| best.is_none_or(|(other, _)| runner.beats(&other)))
            {
                *best = Some((runner, at));
            }
        }
    }
    best.map(|best| best.map(|(_, at)| at))
}
