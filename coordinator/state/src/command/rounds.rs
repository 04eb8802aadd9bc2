//! The reports with which machines compute and verify a training in rounds.

use crate::ids::{Hash, JobId};

/// Reports that one virtual worker's training round has been computed and its delta stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskDone {
    /// The training job.
    pub job: JobId,
    /// The training round, counted from 0.
    pub round: u32,
    /// The index of the virtual worker, the fixed share of the training data that this task
    /// processed.
    pub virtual_worker: u32,
    /// The lease's fencing token.
    pub attempt: u32,
    /// The SHA-256 of the artifact that holds the weight update (delta) that the task computed.
    pub delta: Hash,
    /// The salted hash by which the machine commits to the trace of its training steps without
    /// revealing it.
    pub sealed_trace: Hash,
    /// For a language model, the short public hashes (marks) of points in the trace of training
    /// steps.
    pub marks: Vec<u64>,
    /// The claimed CPU time, in microseconds.
    pub cpu_us: u64,
}

/// Reports the model that results from combining all weight updates after `round` training rounds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RoundReduced {
    /// The training job.
    pub job: JobId,
    /// The number of rounds that the model has been trained for; 0 is the initial model.
    pub round: u32,
    /// The fencing token of the assignment, or 0 if the worker does not know such tokens.
    pub attempt: u32,
    /// SHA-256 of the weights artifact.
    pub weights: Hash,
    /// The SHA-256 of the artifact that holds the momentum of the outer optimiser, which combines
    /// each round's weight updates.
    pub momentum: Hash,
    /// The number of correct predictions on the data set rows that are used to monitor training
    /// progress.
    pub watch_correct: u32,
    /// The number of data set rows that are used to monitor training progress.
    pub watch_total: u32,
    /// The checkpoint's metrics, which a language model reports instead of an accuracy.
    pub reading: Option<matrixai_protocol::reading::CheckpointReading>,
    /// The claimed CPU time, in microseconds.
    pub cpu_us: u64,
}

/// Reports a verifier machine's recomputation of one training segment, which is one virtual
/// worker's steps in one round.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SegmentReplayed {
    /// The training job.
    pub job: JobId,
    /// The segment's index: round * virtual workers + virtual worker.
    pub segment: u64,
    /// The lease's fencing token.
    pub attempt: u32,
    /// The Merkle root of the trace of training steps that the verifier recomputed.
    pub trace_root: Hash,
    /// The SHA-256 of the weight update (delta) that the verifier recomputed.
    pub delta: Hash,
    /// The number of correct predictions of the initial model on the validation set.
    pub first_correct: u32,
    /// The number of correct predictions of the final model on the validation set.
    pub last_correct: u32,
    /// The number of rows in the validation set.
    pub validation_total: u32,
    /// The claimed CPU time, in microseconds.
    pub cpu_us: u64,
    /// The fingerprints of the models that the verifier was asked to recompute.
    pub remade: Vec<Hash>,
    /// For a language model, the short public hashes (marks) of points in the verifier's trace of
    /// training steps.
    pub marks: Vec<u64>,
    /// Whether one of the six conditions of the proof of training failed during the verifier's
    /// replay.
    pub condition_failed: bool,
    /// The virtual worker and the hash of a false delta that kept the verifier from recomputing a
    /// model.
    pub false_delta: Option<(u32, Hash)>,
}

/// Reveals the Merkle root and the salt behind a machine's commitment to a training segment that
/// was chosen for verification.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TraceOpened {
    /// The training job.
    pub job: JobId,
    /// The index of the training segment that was chosen for verification.
    pub segment: u64,
    /// The Merkle root of the trace of training steps that the machine claims to have computed.
    pub trace_root: Hash,
    /// The salt that was hashed into the machine's commitment to its trace of training steps.
    pub salt: Hash,
}
