//! Stored rows of blocks, of machines' weights, and of the units that earn them.

use crate::{
    ids::{Hash, Key, MachineId, NodeId},
    money::Money,
};
use matrixai_protocol::{
    blocks::BlockHeader,
    lottery::{Contender, RunningSum, SEATS, RewardPosition},
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// What genesis or the admins say of blocks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockPolicy {
    /// Their share of the emission, basis points, out of the treasury's. 0: there are none.
    pub block_bp: u32,
    /// Epochs that one covers; 0: ten minutes' worth.
    pub epochs: u32,
}

/// A place in the log at which one block may end and the next begin.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cut {
    /// The last entry before it.
    pub(crate) index: u64,
    /// Epochs, and trainings, that had closed by then.
    pub(crate) epoch: u64,
    pub(crate) receipts: u64,
}

/// What all blocks have in common. A cluster that never had blocks has no such row.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ChainRow {
    pub(crate) policy: BlockPolicy,
    /// The hash of the last block that was written; the cluster's id before the first.
    pub(crate) parent: Hash,
    /// Oldest first, and at least one: the next block begins at the first. It has more where blocks were not written.
    pub(crate) cuts: Vec<Cut>,
    /// Voters that have had a share in a beat since the last cut.
    pub(crate) shared: BTreeSet<NodeId>,
    /// Those of the newest beat.
    pub(crate) last_shared: BTreeSet<NodeId>,
    /// The next block's reward so far.
    pub(crate) pot: Money,
    /// What of the treasury's balance is machines': the pot, the open block's seats, and what is not settled.
    pub(crate) promised: Money,
    /// The sum of all weights.
    pub(crate) weight: u128,
    pub(crate) running: RunningSum,
    /// Trainings that have closed while there were blocks.
    pub(crate) receipts: u64,
    /// Handovers that a majority has signed.
    pub(crate) handovers: u64,
}

/// How far a block is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum BlockStage {
    /// Weights are fixed, and the second beat from then will give the randomness.
    Seeding,
    /// Machines send tickets.
    Tickets,
    /// The present voters sign who has won.
    Drawing,
    /// The winners apply the log and sign.
    Writing,
    /// Coordinators say what they have found themselves.
    Attesting,
    /// A writer has signed what a majority of them found.
    Written,
    /// A share, every ticket, or a signature was missing.
    Undrawn,
    /// No writer was right in time.
    Unanswered,
    /// No majority of the coordinators said the same in time, as when they have all started since it began.
    Unattested,
}

impl BlockStage {
    /// The wire's stage.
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

    /// Whether something of it is still to be decided.
    pub const fn is_open(self) -> bool {
        !matches!(self, BlockStage::Written | BlockStage::Undrawn | BlockStage::Unanswered | BlockStage::Unattested)
    }
}

/// The beats that end a block's stages, at the latest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timetable {
    /// Gives the randomness.
    pub seed: u64,
    /// From this one on coordinators are shown no tickets. They have until `tickets` to enter those that the log lacks.
    pub shown: u64,
    /// Ends the tickets.
    pub tickets: u64,
    /// Ends the voters' signatures on the draw.
    pub drawing: u64,
    /// Ends the writers' time.
    pub writing: u64,
    /// Ends the coordinators' time.
    pub attesting: u64,
}

/// What a writer has signed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriterStatement {
    /// The block as it has found it.
    pub header: BlockHeader,
    /// Its key.
    pub key: Key,
    /// Its VRF proof.
    pub ticket: Vec<u8>,
    /// Its proof of checking.
    pub checked: Hash,
    /// Over all of these.
    pub signature: Vec<u8>,
}

/// What whoever applies a block's entries finds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockFindings {
    /// The hash of the entries.
    pub log: Hash,
    /// The state's root behind them.
    pub root: Hash,
    /// The hash of the state's roots in the middle of every epoch. Nothing else shows them.
    pub secret: Hash,
}

/// What a coordinator has said of a block.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockVote {
    /// Who.
    pub node: NodeId,
    /// What it has found.
    pub findings: BlockFindings,
    /// Of the block's hash with these findings.
    pub signature: Vec<u8>,
}

/// A block.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockRow {
    /// Alpha is zeros before its beat, the writers before the tickets are over, log and root before `findings`.
    pub header: BlockHeader,
    /// How far it is.
    pub stage: BlockStage,
    /// When its stages end.
    pub times: Timetable,
    /// Ledger time of its last entry, ms.
    pub ended_ms: u64,
    /// Its share of the emission since the block before.
    pub reward: Money,
    /// The sum of the fixed weights, or `u64::MAX` if that is less.
    pub total_weight: u64,
    /// The root of their table.
    pub(crate) weights_root: Hash,
    /// The number of its first receipt.
    pub(crate) first_receipt: u64,
    /// Voters that had a share in a beat of it.
    pub(crate) present: BTreeSet<NodeId>,
    /// Those who have signed the draw.
    pub signed: BTreeSet<NodeId>,
    /// The best ticket of each race.
    pub seats: [Option<Contender>; SEATS],
    /// One of each writer, in the order of the log.
    pub statements: Vec<WriterStatement>,
    /// Writers that have signed another block of this number, too.
    pub(crate) doubled: BTreeSet<Key>,
    /// One of each coordinator.
    pub votes: Vec<BlockVote>,
    /// Those of a majority.
    pub findings: Option<BlockFindings>,
}

/// What a machine weighs, and what that has earned it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WeightRow {
    /// 2^-20 ut a day.
    pub weight: u64,
    /// The average at the beginning of the open hour, that hour, and what was earned in it, 2^-20 ut.
    pub(crate) average: u64,
    pub(crate) hour: u64,
    pub(crate) credit: u64,
    /// The newest block since whose cut the weight has changed, and what it was at that cut.
    pub(crate) fixed: (u64, u64),
    pub(crate) settled: RewardPosition,
    /// Ledger time of its timer, ms.
    pub(crate) due_ms: Option<u64>,
    /// Seats that it was paid for.
    pub seats: u64,
    /// All that it was paid for seats and by weight.
    pub earned: Money,
    /// Of that, what is held on its owner's account.
    pub deposit: Money,
}

/// A change of the coordinators.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HandoverRow {
    /// Of the voters after it, ascending.
    pub(crate) keys: Vec<Key>,
    /// By those before it.
    pub(crate) signatures: Vec<(Key, Vec<u8>)>,
}

/// How far a machine is with its own units.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OwnRow {
    /// Number and size of the next.
    pub(crate) number: u64,
    pub(crate) size: u32,
    /// Ledger time since which it has had that one, ms.
    pub(crate) since_ms: u64,
    /// Those that wait for their beat.
    pub(crate) waiting: u32,
}

/// Own units by the beat that decides whether they are checked, their machine and their number.
pub(crate) type OwnKey = (u64, MachineId, u64);

/// An own unit that is committed to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OwnUnit {
    pub(crate) size: u32,
    pub(crate) digest: Hash,
    /// One in so many is checked, and then counts so many times.
    pub(crate) one_in: u32,
}
