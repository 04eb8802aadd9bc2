//! A verified beacon round, and the random values that derive from it.

use crate::ids::{Hash, NodeId};
use matrixai_protocol::{beacon, lottery, vrf::OUTPUT_BYTES};

/// A verified round.
#[derive(Debug)]
pub(crate) struct Round {
    /// The voters whose shares the round contains, in order of id.
    pub(crate) contributors: Vec<NodeId>,
    /// The value of the round before.
    pub(super) before: Hash,
    pub(super) outputs: Outputs,
}

/// The VRF outputs of a round.
#[derive(Debug)]
pub(super) enum Outputs {
    /// The output of the threshold key, which is the same for every set of contributors.
    Threshold([u8; OUTPUT_BYTES]),
    /// The output of each contributor's node key.
    Individual(Vec<[u8; OUTPUT_BYTES]>),
}

impl Round {
    /// Returns a value that the leader could not choose. Without a threshold key, it derives from the
    /// shares of voters that were fixed in advance, and there is none if one of them is missing.
    pub(crate) fn unbiased_value(&self, fixed: impl Iterator<Item = NodeId>) -> Option<Hash> {
        let outputs = match &self.outputs {
            Outputs::Threshold(output) => vec![*output],
            Outputs::Individual(outputs) => {
                let position = |node| self.contributors.iter().position(|of| *of == node);
                fixed.map(|node| outputs.get(position(node)?).copied()).collect::<Option<_>>()?
            }
        };
        (!outputs.is_empty()).then(|| lottery::randomness(&self.before, &outputs))
    }

    /// Returns the round's value R.
    pub(super) fn value(&self) -> Hash {
        match &self.outputs {
            Outputs::Threshold(output) => beacon::next(&self.before, &[*output]),
            Outputs::Individual(outputs) => beacon::next(&self.before, outputs),
        }
    }
}
