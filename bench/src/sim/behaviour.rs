//! The ways in which a simulated machine deviates from an honest and punctual one.

use super::rng::Rng;
use matrixai_protocol::{Hash, sha256};

/// The evidence that a party presents in a dispute.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Evidence {
    /// The evidence supports the party's own result, so the party loses only if that is false.
    #[default]
    Consistent,
    /// The evidence is false from its first step, so the party loses whatever its result was.
    Conceding,
    /// The party names evidence that it has not uploaded.
    Unstored,
}

impl Evidence {
    /// Returns the hash that stands for this evidence in a move.
    pub(crate) fn hash(self) -> Hash {
        [self as u8 + 1; 32]
    }
}

/// The faults of one machine.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Misbehaviour {
    pub(crate) lies_about_drills: bool,
    /// Whether the machine falsifies its deltas, and its shares of a step.
    pub(crate) lies_about_deltas: bool,
    pub(crate) lies_about_traces: bool,
    /// Whether the machine falsifies its reductions and checkpoints.
    pub(crate) lies_about_models: bool,
    /// Whether the machine contradicts the segments and shares that it checks.
    pub(crate) lies_about_replays: bool,
    /// Whether the machine's checks report false accuracies and fingerprints.
    pub(crate) lies_about_metrics: bool,
    /// Whether the machine calls a correct delta false, and stored answers missing.
    pub(crate) slanders: bool,
    /// Whether the machine tells the same lies as all others that collude.
    pub(crate) colludes: bool,
    /// Whether the machine does its own work, but never reports a check of another machine's work.
    pub(crate) ignores_checks: bool,
    pub(crate) ignores_disputes: bool,
    pub(crate) evidence: Evidence,
    pub(crate) unresponsive: bool,
    pub(crate) fails: bool,
    /// Whether the machine keeps working after its lease expires and reports late.
    pub(crate) ignores_deadlines: bool,
    /// The factor by which the machine is slower than normal.
    pub(crate) slow: u64,
}

impl Misbehaviour {
    /// Returns the behaviour of an honest and punctual machine.
    pub fn none() -> Self {
        Self { slow: 1, ..Self::default() }
    }

    /// Samples a machine's behaviour. A little over half of the machines are well behaved.
    pub fn sample(rng: &mut Rng) -> Self {
        let mut behaviour = Self::none();
        match rng.below(24) {
            0 => behaviour.lies_about_drills = true,
            1..5 => return Self::sample_liar(rng),
            5 => behaviour.unresponsive = true,
            6 => behaviour.fails = true,
            7 => behaviour.slow = 40,
            8 | 9 => (behaviour.slow, behaviour.ignores_deadlines) = (400, true),
            _ => {}
        }
        behaviour
    }

    /// Samples the behaviour of a machine that lies in training jobs.
    pub fn sample_liar(rng: &mut Rng) -> Self {
        let mut behaviour = Self { colludes: rng.one_in(2), ..Self::none() };
        match rng.below(6) {
            0 => behaviour.lies_about_deltas = true,
            1 => behaviour.lies_about_traces = true,
            2 => behaviour.lies_about_models = true,
            3 => behaviour.lies_about_replays = true,
            4 => behaviour.lies_about_metrics = true,
            _ => behaviour.slanders = true,
        }
        match rng.below(8) {
            0 => behaviour.evidence = Evidence::Conceding,
            1 => behaviour.evidence = Evidence::Unstored,
            2 => behaviour.ignores_disputes = true,
            _ => {}
        }
        behaviour
    }

    /// Returns whether the machine may report a false result of a job, or false evidence.
    pub(crate) fn lies_in_jobs(self) -> bool {
        self.lies_about_deltas
            || self.lies_about_traces
            || self.lies_about_models
            || self.lies_about_replays
            || self.lies_about_metrics
            || self.slanders
            || self.evidence == Evidence::Conceding
    }

    /// Returns the hash that the machine with this key reports in place of `truth` if it `lies`.
    pub(crate) fn report(self, key: &Hash, truth: Hash, lies: bool) -> Hash {
        let author: &[u8] = if self.colludes { &[] } else { key };
        if lies { sha256(&[b"lie", &truth, author]) } else { truth }
    }
}
