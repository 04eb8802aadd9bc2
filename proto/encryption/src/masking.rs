//! Lists the private hashes in each message of training and inference. Workers, clients and the referee compute with
//! real hashes, and convert whole messages where they meet the ledger.
//!
//! A value that is salted or derived from masked ones is not listed, and neither is the hash of a public model.

use crate::HashMask;
use matrixai_proto::v1::{self, assignment::Task, command::Kind, dispute_case::Claim};

/// A message that contains hashes of a job's private data.
pub trait PrivateHashes {
    /// Calls `visit` with each such hash, which may be empty.
    fn visit(&mut self, visit: &mut dyn FnMut(&mut [u8]));
}

impl HashMask {
    /// Masks a message's private hashes.
    pub fn applied<M: PrivateHashes>(&self, mut message: M) -> M {
        message.visit(&mut |hash| self.apply_to(hash));
        message
    }

    /// Recovers a message's private hashes.
    pub fn removed<M: PrivateHashes>(&self, mut message: M) -> M {
        message.visit(&mut |hash| self.remove_from(hash));
        message
    }
}

impl PrivateHashes for Vec<u8> {
    fn visit(&mut self, visit: &mut dyn FnMut(&mut [u8])) {
        visit(self);
    }
}

impl<M: PrivateHashes> PrivateHashes for Box<M> {
    fn visit(&mut self, visit: &mut dyn FnMut(&mut [u8])) {
        M::visit(self, visit);
    }
}

impl<M: PrivateHashes> PrivateHashes for Option<M> {
    fn visit(&mut self, visit: &mut dyn FnMut(&mut [u8])) {
        self.iter_mut().for_each(|message| message.visit(visit));
    }
}

impl<M: PrivateHashes> PrivateHashes for Vec<M> {
    fn visit(&mut self, visit: &mut dyn FnMut(&mut [u8])) {
        self.iter_mut().for_each(|message| message.visit(visit));
    }
}

macro_rules! private_fields {
    ($($message:ident: $($field:ident),+;)+) => {$(
        impl PrivateHashes for v1::$message {
            fn visit(&mut self, visit: &mut dyn FnMut(&mut [u8])) {
                $(self.$field.visit(visit);)+
            }
        }
    )+};
}

private_fields! {
    TrainingSpec: dataset, language;
    LanguageSpec: base, lora, papers;
    Lora: start;
    ModelFile: sha256;
    CheckpointReading: excerpt;
    AnswerCommitment: evidence;
    FalseDelta: delta;

    TrainingContext: spec;
    TrainTask: context, weights;
    ReduceTask: context, weights, momentum, deltas;
    ReplayTask: context, weights, first, last, remake;
    ShowTask: kept, passing;
    StepsTask: context, weights, optimiser;
    DeliverTask: artifacts;
    CheckAnswerTask: bundle, commitment;
    DisputeTask: case;

    TaskDone: delta;
    RoundReduced: weights, momentum, reading;
    SegmentReplayed: trace_root, delta, false_delta;
    CheckpointReached: weights, optimiser, reading;
    TaskFailed: false_delta;

    DisputeCase: spec, claim;
    CheckpointHashes: weights, optimiser;
    SegmentClaim: weights, delta, trace_root;
    ReductionClaim: before, deltas, after, reading;
    AccuracyClaim: first, last;
    AnswerClaim: bundle, commitment;

    Proof: replayed, suspects;
    Replay: trace_root;
}

impl PrivateHashes for v1::BaseModel {
    fn visit(&mut self, visit: &mut dyn FnMut(&mut [u8])) {
        if self.hub.is_none() {
            self.files.visit(visit);
        }
    }
}

impl PrivateHashes for v1::Job {
    fn visit(&mut self, visit: &mut dyn FnMut(&mut [u8])) {
        // In a step-synchronous job, the machines' commitments take the place of the deltas.
        let has_deltas = self.spec.as_ref().is_some_and(|spec| spec.step_sync.is_none());
        for round in &mut self.rounds {
            round.weights.visit(visit);
            round.momentum.visit(visit);
            round.reading.visit(visit);
            if has_deltas {
                round.deltas.visit(visit);
            }
        }
        self.spec.visit(visit);
        self.model.visit(visit);
        self.proof.visit(visit);
    }
}

impl PrivateHashes for Task {
    fn visit(&mut self, visit: &mut dyn FnMut(&mut [u8])) {
        match self {
            Self::Train(task) => task.visit(visit),
            Self::Reduce(task) => task.visit(visit),
            Self::Replay(task) => task.visit(visit),
            Self::Show(task) => task.visit(visit),
            Self::Steps(task) => task.visit(visit),
            Self::Deliver(task) => task.visit(visit),
            Self::CheckAnswer(task) => task.visit(visit),
            Self::Dispute(task) => task.visit(visit),
            // A lease keeps its masked bundle, because that is what its buyer has signed.
            _ => {}
        }
    }
}

impl PrivateHashes for Kind {
    fn visit(&mut self, visit: &mut dyn FnMut(&mut [u8])) {
        match self {
            Self::TaskDone(report) => report.visit(visit),
            Self::RoundReduced(report) => report.visit(visit),
            Self::SegmentReplayed(report) => report.visit(visit),
            Self::CheckpointReached(report) => report.visit(visit),
            Self::TaskFailed(report) => report.visit(visit),
            _ => {}
        }
    }
}

impl PrivateHashes for Claim {
    fn visit(&mut self, visit: &mut dyn FnMut(&mut [u8])) {
        match self {
            Self::Segment(claim) => claim.visit(visit),
            Self::Reduction(claim) => claim.visit(visit),
            Self::Accuracy(claim) => claim.visit(visit),
            Self::Answer(claim) => claim.visit(visit),
            // No encrypted job plays a game about these claims.
            Self::Shares(_) | Self::Checkpoint(_) | Self::Task(_) | Self::Storage(_) => {}
        }
    }
}
