//! The predicates that disputes decide. Each must be true exactly for the results that an honest
//! worker computes, which the tests of this crate compare for every kind of work.
//!
//! The code of a claim only arranges steps. It may compute with what it has read, but anything that
//! takes more than a moment belongs in a unit, because the referee runs that code in every round.

mod answer;
mod channels;
mod decoder;
mod encoder;
mod experts;
mod generation;
mod language;
mod objective;
mod optimiser;
mod pass;
mod perceptron;
mod question;
mod rounds;
mod steps;
mod stream;
mod sublayer;
mod tensors;

use crate::{
    host::RefereeLimits,
    trace::{Computed, Halt, OrFailed as _, Tracer},
};
use language::Language;
use matrixai_proto::v1::{DisputeCase, dispute_case::Claim};
use matrixai_protocol::spec::TrainingSpec;
use matrixai_training::Context;
use perceptron::Perceptron;

/// The newest version of the game. A version fixes how every claim is divided into steps, which
/// `tests/versions.rs` pins. Parties that divided a claim differently would convict each other.
pub(crate) const GAME_VERSION: u32 = 0;
pub(crate) const UNKNOWN_VERSION: &str =
    "the game has a newer version than this program: upgrade it";

/// Returns whether a case's claim is true.
pub(crate) fn holds(
    t: &mut Tracer<'_>,
    case: &DisputeCase,
    limits: RefereeLimits,
) -> Computed<bool> {
    let claim = case.claim.as_ref().or_failed()?;
    if let Claim::Answer(claim) = claim {
        return answer::holds(t, &case.job, claim, limits);
    }
    let context = &Context {
        spec: TrainingSpec::try_from(case.spec.clone().or_failed()?).or_failed()?,
        job: case.job.as_slice().try_into().or_failed()?,
        beacon: case.beacon.as_slice().try_into().or_failed()?,
    };
    let dataset = t.open(&context.spec.dataset)?;
    if context.spec.language().is_none() {
        let model = Perceptron { context, dataset, limits };
        return match claim {
            Claim::Segment(claim) => model.segment(t, claim),
            Claim::Reduction(claim) => model.reduction(t, claim),
            Claim::Accuracy(claim) => model.accuracy(t, claim),
            _ => Err(Halt::Failed),
        };
    }
    let model = Language::load(t, context, dataset, limits)?;
    match claim {
        Claim::Segment(claim) => rounds::segment(t, &model, claim),
        Claim::Reduction(claim) => rounds::reduction(t, &model, claim),
        Claim::Shares(claim) => steps::shares(t, &model, claim),
        Claim::Checkpoint(claim) => steps::checkpoint(t, &model, claim),
        _ => Err(Halt::Failed),
    }
}
