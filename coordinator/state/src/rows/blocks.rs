//! Stored rows of blocks, of machines' weights, and of the solo work units that earn weight.

use crate::{
    ids::{Hash, Key, MachineId, NodeId},
    money::Money,
};
use matrixai_protocol::{
    blocks::BlockHeader,
    lottery::{Contender, RewardPosition, RunningSum, SEATS},
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The block policy, set by the genesis or the administrators.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockPolicy {
    /// The blocks' share of the emission, in basis points, taken from the treasury's share. 0
    /// disables blocks.
    pub block_bp: u32,
    /// The number of epochs that one block covers. 0 selects about ten minutes.
    pub epochs: u32,
}

/// A position in the log at which one block may end and the next start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cut {
    /// The index of the last log entry before the cut.
    pub(crate) index: u64,
    /// The number of epochs that had closed by the cut. `receipts` is the number of training jobs
    /// that had closed.
    pub(crate) epoch: u64,
    pub(crate) receipts: u64,
}

/// The state that all blocks share. A cluster that has never had blocks has no such row.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ChainRow {
    pub(crate) policy: BlockPolicy,
    /// The hash of the last written block, or the cluster id before the first.
    pub(crate) parent: Hash,
    /// The retained cuts, oldest first. The next block starts at the first one. There is at least
    /// one, and more if blocks were not written.
    pub(crate) cuts: Vec<Cut>,
    /// The voters that have contributed to a beacon round since the last cut.
    pub(crate) contributors: BTreeSet<NodeId>,
    /// The voters that contributed to the latest beacon round.
    pub(crate) last_contributors: BTreeSet<NodeId>,
    /// The reward that has accumulated for the next block.
    pub(crate) pot: Money,
    /// The part of the treasury's balance that belongs to machines: the next block's reward, the
    /// open block's seats, and unsettled rewards.
    pub(crate) promised: Money,
    /// The sum of all weights.
    pub(crate) weight: u128,
    pub(crate) running: RunningSum,
    /// The number of training jobs that have closed while blocks were enabled.
    pub(crate) receipts: u64,
    /// The number of handovers that a majority has signed.
    pub(crate) handovers: u64,
}

/// The stage of a block.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum BlockStage {
    /// The weights are fixed, and the second beacon round after the cut will provide the
    /// randomness.
    Seeding,
    /// Machines are submitting election tickets.
    Tickets,
    /// The present voters are signing the election's result.
    Drawing,
    /// The elected writers are applying the log and signing the block.
    Writing,
    /// The coordinators are attesting their own findings.
    Attesting,
    /// A writer has signed the block that a majority of the coordinators found.
    Written,
    /// The election failed, because a beacon share or a signature was missing or there were no
    /// tickets.
    Undrawn,
    /// No writer submitted a correct statement in time.
    Unanswered,
    /// No majority of the coordinators attested the same findings in time, for example because they
    /// all restarted after the block began.
    Unattested,
}

impl BlockStage {
    /// Returns the name used on the wire.
    pub const fn as_str(self) -> &'static str {
        match self {
            BlockStage::Seeding => "seeding",
            BlockStage::Tickets => "tickets",
            BlockStage::Drawing => "drawing",
            BlockStage::Writing => "writing",
            BlockStage::Attesting => "attesting",
            BlockStage::Written => "written",
            BlockStage::Undrawn => "undrawn",
            BlockStage::Unanswered => "unanswered",
            BlockStage::Unattested => "unattested",
        }
    }

    /// Returns whether the block is still undecided.
    pub const fn is_open(self) -> bool {
        !matches!(
            self,
            BlockStage::Written
                | BlockStage::Undrawn
                | BlockStage::Unanswered
                | BlockStage::Unattested
        )
    }
}

/// The beacon rounds at which a block's stages end at the latest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timetable {
    /// The beacon round that provides the election's randomness.
    pub seed: u64,
    /// The beacon round from which coordinators accept no more tickets from machines. They have
    /// until `tickets` to submit those that are not in the log yet.
    pub shown: u64,
    /// The beacon round that ends the submission of tickets.
    pub tickets: u64,
    /// The beacon round by which the voters must sign the election.
    pub drawing: u64,
    /// The beacon round by which the writers must sign the block.
    pub writing: u64,
    /// The beacon round by which the coordinators must attest the block.
    pub attesting: u64,
}

/// A block writer's signed statement.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriterStatement {
    /// The block header as the writer computed it.
    pub header: BlockHeader,
    /// The writer's key.
    pub key: Key,
    /// The writer's VRF proof, which is its election ticket.
    pub ticket: Vec<u8>,
    /// The writer's proof that it applied the block's entries.
    pub checked: Hash,
    /// The writer's signature over the header, the ticket and the proof of checking.
    pub signature: Vec<u8>,
}

/// The hashes that result from applying a block's entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockFindings {
    /// The hash of the block's log entries.
    pub log: Hash,
    /// The state root after the block's last entry.
    pub root: Hash,
    /// The hash of the state roots at the middle of each epoch. These roots are published nowhere
    /// else.
    pub secret: Hash,
}

/// A coordinator's attestation of a block.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockVote {
    /// The attesting coordinator.
    pub node: NodeId,
    /// The findings that the coordinator computed.
    pub findings: BlockFindings,
    /// The coordinator's signature of the block's hash with these findings.
    pub signature: Vec<u8>,
}

/// A block: a range of the log that elected machines check and sign.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockRow {
    /// The block's header. Its alpha is zero until it is seeded, its writers until the tickets
    /// close, and its log hash and root until `findings` is set.
    pub header: BlockHeader,
    /// The block's current stage.
    pub stage: BlockStage,
    /// The deadlines of the block's stages.
    pub times: Timetable,
    /// The ledger time of the block's last entry, in ms.
    pub ended_ms: u64,
    /// The block's share of the emission since the previous block.
    pub reward: Money,
    /// The sum of the weights at the cut, saturating at `u64::MAX`.
    pub total_weight: u64,
    /// The root of the table of weights at the cut.
    pub(crate) weights_root: Hash,
    /// The sequence number of the block's first receipt.
    pub(crate) first_receipt: u64,
    /// The voters that contributed to at least one of the block's beacon rounds.
    pub(crate) present: BTreeSet<NodeId>,
    /// The voters that have signed the election.
    pub signed: BTreeSet<NodeId>,
    /// The best ticket for each writer's seat.
    pub seats: [Option<Contender>; SEATS],
    /// The writers' statements, one per writer, in log order.
    pub statements: Vec<WriterStatement>,
    /// The writers that have also signed a different block with this number.
    pub(crate) equivocators: BTreeSet<Key>,
    /// The coordinators' attestations, one per coordinator.
    pub votes: Vec<BlockVote>,
    /// The findings of a majority of the coordinators, once there is one.
    pub findings: Option<BlockFindings>,
}

/// A machine's weight and the block rewards that it has earned.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WeightRow {
    /// The weight, in 2^-20 ut per day.
    pub weight: u64,
    /// The moving average at the start of the current `hour`. `credit` is the amount earned during
    /// that hour. Both are in 2^-20 ut.
    pub(crate) average: u64,
    pub(crate) hour: u64,
    pub(crate) credit: u64,
    /// The newest block since whose cut the weight has changed, and the weight at that cut.
    pub(crate) fixed: (u64, u64),
    pub(crate) settled: RewardPosition,
    /// The ledger time of the row's timer, in ms.
    pub(crate) due_ms: Option<u64>,
    /// The number of writers' seats for which the machine was paid.
    pub seats: u64,
    /// The total that the machine was paid for seats and by weight.
    pub earned: Money,
    /// The part of the earnings that is held on the owner's account as a deposit.
    pub deposit: Money,
}

/// A change of the set of coordinators.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HandoverRow {
    /// The keys of the new voters, in ascending order.
    pub(crate) keys: Vec<Key>,
    /// The signatures of the previous voters.
    pub(crate) signatures: Vec<(Key, Vec<u8>)>,
}

/// A machine's progress with its solo work units.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OwnRow {
    /// The sequence number of the machine's next solo work unit, whose size is `size`.
    pub(crate) number: u64,
    pub(crate) size: u32,
    /// The ledger time at which the machine got that work unit, in ms.
    pub(crate) since_ms: u64,
    /// The number of committed work units that are waiting for their beacon round.
    pub(crate) waiting: u32,
}

/// The key of a solo work unit: the beacon round that decides whether it is checked, its machine
/// and its sequence number.
pub(crate) type OwnKey = (u64, MachineId, u64);

/// A solo work unit to whose result a machine has committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OwnUnit {
    pub(crate) size: u32,
    pub(crate) digest: Hash,
    /// The sampling rate: one in this many work units is checked, and then counts this many times.
    pub(crate) one_in: u32,
}
