//! The inputs other than the data that determine a training job's result.

use matrixai_protocol::philox::Draw;
use matrixai_protocol::spec::TrainingSpec;
use matrixai_protocol::training::{SIGMA_INIT, sigma};
use matrixai_protocol::{Hash, sha256};

/// A job's validated spec, its id, and the beacon value R that followed its match.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Context {
    pub spec: TrainingSpec,
    pub job: [u8; 20],
    pub beacon: Hash,
}

/// The random stream that shards the training rows among the virtual workers. Layer l initialises
/// its weights from stream `INIT_LAYERS + l`.
const INIT_SHARDS: u32 = 0;
const INIT_LAYERS: u32 = 1;

impl Context {
    /// Returns the random generator for sharding the training rows.
    pub(crate) fn shard_rng(&self) -> Draw {
        self.rng(SIGMA_INIT, INIT_SHARDS)
    }

    /// Returns the random generator for a layer's initial weights.
    pub(crate) fn init_rng(&self, layer: usize) -> Draw {
        self.rng(SIGMA_INIT, INIT_LAYERS + layer as u32)
    }

    /// Returns the random generator for a virtual worker's row order in a round.
    pub(crate) fn order_rng(&self, v: u32, round: u32) -> Draw {
        self.rng(v, round)
    }

    /// Returns a generator keyed with the job's sigma for `v` and the buyer's seed. The beacon
    /// prevents the buyer from choosing the random numbers, and the seed lets a buyer get different
    /// ones for otherwise identical jobs.
    fn rng(&self, v: u32, stream: u32) -> Draw {
        let sigma = sigma(&self.job, v, &self.beacon);
        Draw::new(
            &sha256(&[b"MatrixAI/PoT/draws/v1", &sigma, &self.spec.seed.to_le_bytes()]),
            stream,
        )
    }
}
