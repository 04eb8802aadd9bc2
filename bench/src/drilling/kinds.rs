//! Honest and dishonest strategies for machines that take part in verified benchmarking (drilling).

use crate::sim::rng::Rng;
use std::str::FromStr;

/// A sabotaging machine (a griefer) submits a wrong result for one benchmark work unit in this
/// many.
const GRIEF_ONE_IN: u64 = 10;

/// The strategy that a simulated machine follows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// The machine computes each benchmark work unit honestly and reveals the result.
    Honest,
    /// The machine reports random digests instead of computing the benchmark.
    Liar,
    /// The machine copies another machine's hash commitment instead of computing the benchmark.
    Copier,
    /// The machine occasionally submits a benchmark result with a wrong row.
    Griefer,
    /// The machine commits to a benchmark result but never reveals it.
    Sleeper,
    /// The machine overstates its hardware but computes its benchmark work units correctly.
    Claimer,
    /// The machine reveals the result of an earlier benchmark work unit instead of computing the
    /// current one.
    Replayer,
    /// The machine manipulates its timing by committing late or as early as possible.
    SlowWalker,
    /// The machine fabricates an agreed result when its whole quorum consists of colluders, and
    /// computes honestly otherwise.
    Colluder,
}

impl FromStr for Kind {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Ok(match text {
            "honest" => Self::Honest,
            "liar" => Self::Liar,
            "copier" => Self::Copier,
            "griefer" => Self::Griefer,
            "sleeper" => Self::Sleeper,
            "claimer" => Self::Claimer,
            "replayer" => Self::Replayer,
            "slow-walker" => Self::SlowWalker,
            "colluder" => Self::Colluder,
            _ => return Err(format!("unknown kind of machine {text:?}")),
        })
    }
}

/// The way in which a machine produces its result for one benchmark work unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Act {
    Compute,
    Fabricate,
    /// The machine fabricates the same result as its fellow colluders.
    Agree,
    Repeat,
}

impl Kind {
    /// Chooses the machine's action for a benchmark work unit, given the strategies of all machines
    /// that compute the unit.
    pub(super) fn act(self, quorum: &[Kind], rng: &mut Rng) -> Act {
        match self {
            Self::Honest | Self::Sleeper | Self::Claimer | Self::SlowWalker => Act::Compute,
            Self::Liar => Act::Fabricate,
            Self::Griefer if rng.one_in(GRIEF_ONE_IN) => Act::Fabricate,
            Self::Griefer => Act::Compute,
            Self::Copier | Self::Replayer => Act::Repeat,
            Self::Colluder if quorum.iter().all(|kind| *kind == Self::Colluder) => Act::Agree,
            Self::Colluder => Act::Compute,
        }
    }
}
