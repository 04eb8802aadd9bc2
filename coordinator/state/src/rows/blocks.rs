//! Stored rows of blocks of log entries, of machines' weights in the election of block writers, and
//! of the benchmark work units that machines compute alone to earn weight.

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

/// The policy for producing blocks of log entries, set by the genesis or the administrators.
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
    /// The index of the last log entry before the block boundary (cut).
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
    /// The voting coordinators that contributed to the latest round of the randomness beacon.
    pub(crate) last_contributors: BTreeSet<NodeId>,
    /// The reward that has accumulated for the next block.
    pub(crate) pot: Money,
    /// The part of the treasury's balance that belongs to machines: the next block's reward, the
    /// open block's seats, and unsettled rewards.
    pub(crate) promised: Money,
    /// The sum of all machines' weights in the election of block writers.
    pub(crate) weight: u128,
    pub(crate) running: RunningSum,
    /// The number of training jobs that have closed while blocks were enabled.
    pub(crate) receipts: u64,
    /// The number of changes of the set of voting coordinators (handovers) that a majority has
    /// signed.
    pub(crate) handovers: u64,
}

/// The stage that a block of log entries has reached, from the election of its writers to its
/// attestation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum BlockStage {
    /// The weights are fixed, and the second beacon round after the cut will provide the
    /// randomness.
    Seeding,
    /// Machines are submitting tickets for the election of the block's writers.
    Tickets,
    /// The voting coordinators that are present are signing the result of the election of the
    /// block's writers.
    Drawing,
    /// The machines that were elected as writers are replaying the block's log entries and signing
    /// the block.
    Writing,
    /// The coordinators are attesting the hashes that they themselves computed for the block.
    Attesting,
    /// A writer has signed the block that a majority of the coordinators found.
    Written,
    /// The election failed, because a beacon share or a signature was missing or there were no
    /// tickets.
    Undrawn,
    /// None of the machines elected to write the block submitted a correct statement in time.
    Unanswered,
    /// No majority of the coordinators attested the same findings in time, for example because they
    /// all restarted after the block began.
    Unattested,
}

impl BlockStage {
    /// Returns the name of this block stage as it appears in API messages.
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
    /// The round of the randomness beacon whose value seeds the election of the block's writers.
    pub seed: u64,
    /// The beacon round from which coordinators accept no more tickets from machines. They have
    /// until `tickets` to submit those that are not in the log yet.
    pub shown: u64,
    /// The round of the randomness beacon at which machines can no longer submit tickets for the
    /// election of block writers.
    pub tickets: u64,
    /// The round of the randomness beacon by which the voting coordinators must sign the election
    /// of the block's writers.
    pub drawing: u64,
    /// The round of the randomness beacon by which the elected machines (writers) must sign the
    /// block.
    pub writing: u64,
    /// The round of the randomness beacon by which the coordinators must attest the block.
    pub attesting: u64,
}

/// The signed statement about a block of log entries from a machine that was elected to check it (a
/// block writer).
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
    /// The hashes that the coordinator computed by applying the block's log entries.
    pub findings: BlockFindings,
    /// The coordinator's signature of the block's hash, as calculated from the coordinator's own
    /// results.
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
    /// The block's reward: its share of the new money that was created since the previous block.
    pub reward: Money,
    /// The sum of all machines' election weights at the block's boundary, saturating at `u64::MAX`.
    pub total_weight: u64,
    /// The root hash of the table of machines' election weights at the block's boundary.
    pub(crate) weights_root: Hash,
    /// The sequence number of the first training job receipt that the block contains.
    pub(crate) first_receipt: u64,
    /// The voters that contributed to at least one of the block's beacon rounds.
    pub(crate) present: BTreeSet<NodeId>,
    /// The voting coordinators that have signed the election of the block's writers.
    pub signed: BTreeSet<NodeId>,
    /// The best election ticket so far for each of the block's writer seats.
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

/// A machine's weight in the election of block writers, and the block rewards that it has earned.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WeightRow {
    /// The machine's election weight: the rate of benchmark work that it has recently computed
    /// alone, in 2^-20 credit units (ut) per day.
    pub weight: u64,
    /// The moving average at the start of the current `hour`. `credit` is the amount earned during
    /// that hour. Both are in 2^-20 ut.
    pub(crate) average: u64,
    pub(crate) hour: u64,
    pub(crate) credit: u64,
    /// The newest block since whose cut the weight has changed, and the weight at that cut.
    pub(crate) fixed: (u64, u64),
    pub(crate) settled: RewardPosition,
    /// The ledger time at which the timer for this machine's election weight is next due, in ms.
    pub(crate) due_ms: Option<u64>,
    /// The number of times that the machine was paid for being an elected writer of a block.
    pub seats: u64,
    /// The total that the machine was paid for seats and by weight.
    pub earned: Money,
    /// The part of the earnings that is held on the owner's account as a deposit.
    pub deposit: Money,
}

/// A change of the set of coordinators.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HandoverRow {
    /// The keys of the new set of voting coordinators, in ascending order.
    pub(crate) keys: Vec<Key>,
    /// The signatures by which the previous voting coordinators endorse the new set.
    pub(crate) signatures: Vec<(Key, Vec<u8>)>,
}

/// A machine's progress with its solo work units, the benchmarks that it computes alone to earn
/// weight in block elections.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OwnRow {
    /// The sequence number of the next benchmark work unit that the machine computes alone, whose
    /// size is `size`.
    pub(crate) number: u64,
    pub(crate) size: u32,
    /// The ledger time at which the machine was given its current solo benchmark work unit, in ms.
    pub(crate) since_ms: u64,
    /// The number of the machine's finished benchmark work units that are waiting for the
    /// randomness beacon to decide whether they are checked.
    pub(crate) waiting: u32,
}

/// The key of a solo work unit: the beacon round that decides whether it is checked, its machine
/// and its sequence number.
pub(crate) type OwnKey = (u64, MachineId, u64);

/// A benchmark work unit that a machine has computed alone, and to whose result it has committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OwnUnit {
    pub(crate) size: u32,
    pub(crate) digest: Hash,
    /// The sampling rate: one in this many of the benchmark work units that a machine computes
    /// alone is checked, and then counts this many times.
    pub(crate) one_in: u32,
}
