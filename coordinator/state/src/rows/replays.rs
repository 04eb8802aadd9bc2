//! Stored rows of the training segments that verifiers replay.

use super::jobs::Accuracy;
use crate::{
    ids::{Hash, MachineId},
    money::Money,
};
use matrixai_protocol::sha256;
use serde::{Deserialize, Serialize};

/// The state of a verifier's replay of a training segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplayState {
    /// The replay is waiting for a verifier or for the verifier's report.
    Waiting,
    /// The verifier's delta matches, and the prover must now open its sealed trace.
    Replayed,
    /// The replay reproduced both the weight delta and the step trace that the prover claimed.
    Equal,
    /// The replay's weight delta or step trace differs from the one that the prover claimed.
    Unequal,
    /// The delta matches, but the prover did not open its trace in time, so its lease is not paid.
    Unopened,
    /// A dispute about the segment is pending.
    Disputed,
    /// No verifier has completed a replay, although the coordinators store its inputs.
    Unchecked,
}

impl ReplayState {
    /// Returns the name of the replay state in API messages.
    pub const fn as_str(self) -> &'static str {
        match self {
            ReplayState::Waiting => "waiting",
            ReplayState::Replayed => "replayed",
            ReplayState::Equal => "equal",
            ReplayState::Unequal => "unequal",
            ReplayState::Unopened => "unopened",
            ReplayState::Disputed => "disputed",
            ReplayState::Unchecked => "unchecked",
        }
    }
}

/// The result that a verifier reported after replaying a training segment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplayReport {
    /// The Merkle root of the trace of training steps that the verifier computed.
    pub trace_root: Hash,
    /// The SHA-256 of the weight delta that the verifier computed.
    pub delta: Hash,
    /// The accuracy that the verifier measured on the validation set.
    pub accuracy: Accuracy,
    /// The fingerprints of the models that the verifier recomputed.
    pub remade: Vec<Hash>,
}

impl ReplayReport {
    /// Returns a hash that is equal for two replays exactly if they computed the same results. The
    /// accuracy is left out, because a majority of all verifiers decides it.
    pub(crate) fn fingerprint(&self) -> Hash {
        sha256(&[&self.trace_root, &self.delta, self.remade.as_flattened()])
    }
}

/// The objection of a replay's dissenter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Dissent {
    /// The [`ReplayReport::fingerprint`] of the dissenter's report.
    pub(crate) fingerprint: Hash,
    /// The segment's prover, or the only machine that reduced a model.
    pub(crate) accused: MachineId,
    /// The round of that model.
    pub(crate) model: Option<u32>,
}

/// A segment of a training job that was selected for verification by replay.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplayRow {
    /// The segment's index: round * virtual workers + virtual worker.
    pub segment: u64,
    /// The training round that the segment belongs to, counted from 0.
    pub round: u32,
    /// The virtual worker (a fixed share of the training data) whose steps form the segment.
    pub virtual_worker: u32,
    /// The machine that originally computed the segment.
    pub prover: MachineId,
    /// The machine that replays the segment, or `None` until one is elected.
    pub verifier: Option<MachineId>,
    /// The verifier's price, in minor units per hour.
    pub price_per_hour: Money,
    /// The lease's fencing token, or 0 before the first lease.
    pub attempt: u32,
    /// The replay's current state.
    pub state: ReplayState,
    /// The ledger time at which the lease got the verifier's slot, in ms, or 0 before that.
    pub granted_ms: u64,
    /// The ledger time of the lease's deadline, and later of the deadline for opening the trace, in
    /// ms.
    pub due_ms: u64,
    /// The result that the verifier reported for the replay.
    pub report: Option<ReplayReport>,
    /// The Merkle root of the step trace that the prover claims, once the prover has opened its
    /// commitment (seal).
    pub opened: Option<Hash>,
    /// An earlier verifier whose replay differed from the result that the prover claimed.
    pub dissenter: Option<MachineId>,
}
