//! Direct preference optimisation (Rafailov et al., arXiv 2305.18290, equation 7).

use super::model::{ObjectiveExample, ObjectiveModel, ObjectiveOutcome, TreePass, hash_losses};
use matrixai_model::plan::fraction;
use matrixai_protocol::{
    Sha256,
    language::{LanguageSpec, ObjectiveTally},
};

/// Computes the loss of a pair, which is −ln σ(margin). The margin is β times the amount by which the
/// model prefers the chosen answer more than the reference does, in nats. With the size of the batch,
/// the gradient is accumulated too.
pub(super) fn compare<M: ObjectiveModel>(
    model: &mut M,
    (spec, beta_e12): (&LanguageSpec, u64),
    ObjectiveExample { example, .. }: &ObjectiveExample<'_>,
    batch: Option<u32>,
) -> Result<ObjectiveOutcome, M::Error> {
    let (tree, beta) = (example.pair().expect("the dataset was checked"), fraction(beta_e12));
    let reference = model.losses(&tree, TreePass::Reference)?;
    // The gradient's factor depends on the forward pass, so it is applied after the backward pass.
    let pass = if batch.is_some() { TreePass::Backward(&[1.0, -1.0]) } else { TreePass::Forward };
    let own = model.losses(&tree, pass)?;
    let preference = |losses: &[f32]| {
        let sum = |losses: &[f32]| losses.iter().fold(0.0, |sum, &loss| sum + f64::from(loss));
        let (chosen, rejected) = losses.split_at(tree.answers[0].len());
        sum(rejected) - sum(chosen)
    };
    let margin = beta * (preference(&own) - preference(&reference));
    let loss = (-margin).max(0.0) + libm::log1p(libm::exp(-margin.abs()));
    let slope = if margin.is_finite() { beta / (1.0 + libm::exp(margin)) } else { 0.0 };
    let mut witness = Sha256::new();
    [&reference, &own].into_iter().for_each(|losses| hash_losses(&mut witness, losses));
    Ok(ObjectiveOutcome {
        loss: if margin.is_finite() { loss } else { f64::NAN },
        tally: ObjectiveTally {
            examples: 1,
            work: spec.work_of(example.tokens() as u32).into(),
            completions: 2,
            completion_tokens: own.len() as u64,
            // The limit keeps every sum of margins exact. A NaN becomes 0.
            score_e6: (margin.clamp(-1e6, 1e6) * 1e6).round() as i64,
            separated: u64::from(margin > 0.0),
            failures: 0,
        },
        factor: batch.map(|batch| (slope / f64::from(batch)) as f32),
        witness: witness.finish(),
    })
}
