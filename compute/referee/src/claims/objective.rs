//! The operations of DPO and GRPO as steps. `matrixai_language::objective` arranges them, as it does
//! for a trainer.

use super::{
    decoder::{Decoder, Gradients, interleave},
    language::Language,
    stream::Arithmetic,
};
use crate::{
    host::{Host, host_failure},
    trace::{Computed, Halt, OrFailed as _, Step, Tracer, Unit, exactly, require},
    value::{Bytes, Value, canonical_bytes, encoded, floats, numbers},
};
use matrixai_kernels::{Stopped, exact::InstructionSet};
use matrixai_language::{
    objective::{
        self, Completion, Interrupted, ObjectiveExample, ObjectiveModel, ObjectiveOutcome, Scores,
        TreePass, buyer_scores,
    },
    rounds::{checkpoint::objective_reading, run::TrainingRun},
    steps::pipeline::Sequence,
    tokens::{Example, RewardData},
    transformer::{
        ExamplePlace,
        stage::NO_TARGET,
        units::{BAND_ROWS, canonical, draw_token},
    },
    tree::TokenTree,
};
use matrixai_protocol::{
    Hash,
    language::{GroupSettings, OPS_PER_FUEL, Objective},
    reading::CheckpointReading,
};
use std::sync::{Mutex, PoisonError};

/// A model with the weights of one step.
pub(super) struct Policy<'a> {
    model: &'a Language<'a>,
    weights: Value,
    decoder: Decoder<'a>,
    /// In DPO, the model at the start of the training.
    reference: Option<Decoder<'a>>,
}

/// Examples that a unit has taken from the dataset.
struct Selection {
    examples: Vec<SelectedExample>,
    stop_ids: Vec<u32>,
    has_validation: bool,
}

struct SelectedExample {
    ids: Vec<u32>,
    loss_mask: Vec<bool>,
    index: usize,
    seed: Hash,
}

/// The steps of one example or evaluation, and the gradients that they have accumulated.
struct ObjectiveSteps<'a, 't> {
    t: &'a mut Tracer<'t>,
    policy: &'a Policy<'a>,
    stop_ids: &'a [u32],
    gradients: Gradients,
    /// If the buyer supplies the rewards, the example's step and position, and its recorded entry.
    recorded: Option<([u32; 2], &'a [u8])>,
}

/// The completions that a player has last sampled at full speed, with their weights' hash and seed.
type LatestGroup = Mutex<Option<([Hash; 2], Vec<Completion>)>>;

/// One completion of a prompt.
struct Rollout<'a> {
    policy: &'a Policy<'a>,
    prompt: &'a ObjectiveExample<'a>,
    /// The completion's number, and the size of its group.
    number: u32,
    count: u32,
}

impl<'a> Policy<'a> {
    pub(super) fn new(
        t: &mut Tracer<'_>,
        model: &'a Language<'a>,
        weights: &Value,
    ) -> Computed<Self> {
        let decoder = model.decoder(&model.layout.split(t, "the weights", weights)?);
        let mut reference = None;
        if let Objective::Dpo { .. } = model.spec.options.objective {
            let initial = model.initial_weights(t)?;
            reference = Some(model.decoder(&model.layout.split(t, "the reference", &initial)?));
        }
        Ok(Self { model, weights: weights.clone(), decoder, reference })
    }

    fn settings(&self) -> Computed<GroupSettings> {
        self.model.spec.options.objective.groups().or_failed()
    }
}

/// Returns the outcome of the example at a place, and the chunks of its gradient. `entry` has the buyer's
/// rewards, if the job has them.
pub(super) fn train(
    t: &mut Tracer<'_>,
    policy: &Policy<'_>,
    (place, entry): (&ExamplePlace, &[u8]),
) -> Computed<(ObjectiveOutcome, Vec<Value>)> {
    let Policy { model, .. } = policy;
    require(place.position < place.examples)?;
    let selection = select(t, model, &|run| {
        vec![run.sampler().batch(place.step.into(), 0).objective_example(place.position)]
    })?;
    let (stop_ids, gradients) = (&selection.stop_ids, model.layout.no_gradients(&model.plan));
    let recorded = model.spec.options.buyer_rewards.map(|_| ([place.step, place.position], entry));
    let mut steps = ObjectiveSteps { t: &mut *t, policy, stop_ids, gradients, recorded };
    let example = selection.examples.first().or_failed()?.borrowed();
    let outcome = objective::train(&mut steps, model.spec, (&example, place.examples))?;
    let gradients = steps.gradients;
    let mut chunks = model.layout.complete(t, &model.plan, &gradients)?;
    if let Some(factor) = outcome.factor {
        for (index, chunk) in chunks.iter_mut().enumerate() {
            *chunk = t.map(
                format_args!("the scaling of chunk {index} of the gradient"),
                &[chunk],
                &|bytes| {
                    let mut gradient = floats(&bytes[0]);
                    InstructionSet::fastest().scale(&mut gradient, factor);
                    Ok(canonical_bytes(&gradient))
                },
            )?;
        }
    }
    Ok((outcome, chunks))
}

/// Works like [`Language::evaluate`] for any objective. `entries` are the buyer's rewards in the
/// segment before the checkpoint.
pub(super) fn evaluate(
    t: &mut Tracer<'_>,
    model: &Language<'_>,
    (weights, entries): (&Value, &[u8]),
    known: (Option<u32>, Option<u32>),
) -> Computed<CheckpointReading> {
    if model.spec.options.objective.is_sft() {
        return model.evaluate(t, weights, known);
    }
    let excerpt = model.excerpt(t, weights, entries)?;
    let policy = &Policy::new(t, model, weights)?;
    let selection = select(t, model, &|run| run.objective_eval_examples())?;
    let examples: Vec<_> = selection.examples.iter().map(SelectedExample::borrowed).collect();
    let steps = &mut ObjectiveSteps {
        t,
        policy,
        stop_ids: &selection.stop_ids,
        gradients: Gradients::new(),
        recorded: None,
    };
    let evaluation = objective::evaluate(steps, model.spec, &examples)?;
    Ok(objective_reading(excerpt, (evaluation, selection.has_validation), known))
}

fn select(
    t: &mut Tracer<'_>,
    model: &Language<'_>,
    choose: &dyn for<'r> Fn(TrainingRun<'r>) -> Vec<ObjectiveExample<'r>>,
) -> Computed<Selection> {
    let name = format_args!("the choice of examples from the dataset");
    let outputs = t.unit(name, (std::slice::from_ref(&model.dataset), 0), &|host, bytes| {
        let tokens = model.tokens(host, &bytes[0])?;
        let stop_ids = tokens.reward_data().map_or(&[][..], RewardData::stop_ids);
        let facts =
            encoded(&[&[tokens.validation_len() as u32], stop_ids].concat(), u32::to_le_bytes);
        let examples = choose(TrainingRun::new(model.context, &tokens));
        Ok([facts].into_iter().chain(examples.iter().map(SelectedExample::encode)).collect())
    })?;
    let (facts, examples) = outputs.split_first().or_failed()?;
    let facts = numbers(t.read(facts)?, u32::from_le_bytes);
    let (validation_len, stop_ids) = facts.split_first().or_failed()?;
    let examples = examples.iter().map(|value| SelectedExample::decode(t.read(value)?.bytes()));
    Ok(Selection {
        examples: examples.collect::<Computed<_>>()?,
        stop_ids: stop_ids.to_vec(),
        has_validation: *validation_len > 0,
    })
}

impl SelectedExample {
    /// The bit of a token's word that holds its entry of the loss mask.
    const UNMASKED: u32 = 1 << 31;

    fn encode(ObjectiveExample { example, index, seed, .. }: &ObjectiveExample<'_>) -> Vec<u8> {
        let tokens = example.ids.iter().zip(example.loss_mask);
        let tokens = tokens.map(|(id, counts)| if *counts { id | Self::UNMASKED } else { *id });
        seed.iter()
            .copied()
            .chain([*index as u32].into_iter().chain(tokens).flat_map(u32::to_le_bytes))
            .collect()
    }

    fn decode(bytes: &[u8]) -> Computed<Self> {
        let (&seed, words) = bytes.split_first_chunk().or_failed()?;
        let words = numbers(words, u32::from_le_bytes);
        let (&index, tokens) = words.split_first().or_failed()?;
        let token = |word: &u32| (word & !Self::UNMASKED, word & Self::UNMASKED != 0);
        let (ids, loss_mask) = tokens.iter().map(token).unzip();
        Ok(Self { ids, loss_mask, index: index as usize, seed })
    }

    fn borrowed(&self) -> ObjectiveExample<'_> {
        let example = Example { ids: &self.ids, loss_mask: &self.loss_mask };
        ObjectiveExample { example, index: self.index, seed: self.seed, buyer: None }
    }
}

impl ObjectiveModel for ObjectiveSteps<'_, '_> {
    type Error = Halt;

    fn losses(&mut self, tree: &TokenTree<'_>, pass: TreePass<'_>) -> Computed<Vec<f32>> {
        let Policy { model, decoder, reference, .. } = self.policy;
        let (name, decoder, shares) = match pass {
            TreePass::Reference => ("the reference's pass", reference.as_ref().or_failed()?, None),
            TreePass::Forward => ("the forward pass", decoder, None),
            TreePass::Backward(shares) => (
                "both passes",
                decoder,
                Some([vec![0.0; tree.prefix()], tree.per_token(shares)].concat()),
            ),
        };
        let decoder = Decoder { branches: tree.branches(), ..decoder.clone() };
        let targets = std::iter::repeat_n(NO_TARGET, tree.prefix()).chain(tree.targets()).collect();
        let rows = Sequence { tokens: tree.ids(), targets };
        let before = if shares.is_some() { self.gradients.clone() } else { Gradients::new() };
        let mut outputs = self.t.group(format_args!("{name} over the answers"), &|t| {
            let mut gradients = before.clone();
            let losses = model.losses(t, (&decoder, &rows), shares.as_deref(), &mut gradients)?;
            Ok(gradients.into_values().chain([canonical_bytes(&losses).into()]).collect())
        })?;
        let losses = floats(self.t.read(&outputs.pop().or_failed()?)?);
        self.gradients.extend(before.into_keys().zip(outputs));
        require(losses.len() == tree.targets().count()).map(|()| losses)
    }

    fn sample(
        &mut self,
        prompts: &[ObjectiveExample<'_>],
        count: u32,
    ) -> Computed<Vec<Vec<Completion>>> {
        let mut group = |prompt| {
            let rollout = |number| Rollout { policy: self.policy, prompt, number, count };
            (0..count).map(|number| rollout(number).sample(self.t, self.stop_ids)).collect()
        };
        prompts.iter().map(&mut group).collect()
    }

    fn score(
        &mut self,
        prompt: &ObjectiveExample<'_>,
        completions: &[Completion],
    ) -> Computed<Scores> {
        let (model, settings) = (self.policy.model, self.policy.settings()?);
        if let Some((terms, (place, entry))) = model.spec.options.buyer_rewards.zip(self.recorded) {
            // The claim names the entry, and both parties have agreed on the completions. Checking one
            // signature needs no unit.
            let answer = terms.open(&model.context.job, &prompt.group(place, completions), entry);
            return answer.map(buyer_scores).or_failed();
        }
        let inputs = (std::slice::from_ref(&model.dataset), settings.fuel * OPS_PER_FUEL);
        let outputs = self.t.unit(format_args!("the rewards"), inputs, &|host, bytes| {
            let tokens = model.tokens(host, &bytes[0])?;
            let data = tokens.reward_data().or_failed()?;
            let texts: Vec<_> =
                completions.iter().map(|completion| data.text(&completion.ids)).collect();
            let proceed = &mut || host.throttle.tick().is_ok();
            match data.score((prompt.index, prompt.seed), &texts, settings, proceed) {
                // The wording of a failure may differ between builds, so it is not listed.
                Ok(Scores { rewards_e6, fuel }) => Ok(vec![
                    fuel.to_le_bytes().into(),
                    encoded(&rewards_e6.unwrap_or_default(), i64::to_le_bytes),
                ]),
                Err(Interrupted::Cancelled) => Err(Stopped.into()),
                Err(failure) => Err(host_failure(failure)),
            }
        })?;
        let [fuel, rewards] = exactly(outputs)?;
        let fuel = numbers(self.t.read(&fuel)?, u64::from_le_bytes).pop().or_failed()?;
        let rewards = numbers(self.t.read(&rewards)?, i64::from_le_bytes);
        require(
            fuel <= settings.fuel && rewards.iter().all(|reward| reward.unsigned_abs() <= 1 << 40),
        )?;
        Ok(Scores {
            rewards_e6: if rewards.is_empty() { Err(String::new()) } else { Ok(rewards) },
            fuel,
        })
    }

    fn disagreement(&mut self) -> Halt {
        Halt::Failed
    }
}

impl Rollout<'_> {
    /// Samples the completion in one group of steps, which has a further group for each token. Players
    /// get the outputs of both from their sampler, so only a disputed token takes a pass in units.
    fn sample(&self, t: &mut Tracer<'_>, stop_ids: &[u32]) -> Computed<Completion> {
        let Policy { model, weights, .. } = self.policy;
        let max_tokens = self.policy.settings()?.max_tokens;
        let inputs =
            &Vec::from_iter([weights, &model.dataset].into_iter().chain(model.files()).cloned());
        let by_token = |t: &mut Tracer<'_>| {
            let mut sampled = Completion::default();
            while !sampled.has_ended(stop_ids, max_tokens) {
                let position = sampled.ids.len();
                let run = &|host: &mut Host<'_>, bytes: &[Bytes]| {
                    let all = encode(&self.at_once(host, bytes)?);
                    Ok(vec![all.chunks(8).nth(position).or_failed()?.to_vec()])
                };
                let step = Step::Group(
                    &|t| self.token(t, &sampled.ids),
                    Some(Unit { inputs, ops: 0, run }),
                );
                let [token] = exactly(t.step(format_args!("token {position}"), step)?)?;
                let Completion { ids, losses } = self.decode(t.read(&token)?.bytes())?;
                sampled.ids.extend(ids);
                sampled.losses.extend(losses);
            }
            Ok(vec![encode(&sampled).into()])
        };
        let run =
            &|host: &mut Host<'_>, bytes: &[Bytes]| Ok(vec![encode(&self.at_once(host, bytes)?)]);
        let step = Step::Group(&by_token, Some(Unit { inputs, ops: 0, run }));
        let [completion] =
            exactly(t.step(format_args!("the sampling of completion {}", self.number), step)?)?;
        self.decode(t.read(&completion)?.bytes())
    }

    /// Draws the token that follows `sampled`.
    fn token(&self, t: &mut Tracer<'_>, sampled: &[u32]) -> Computed<Vec<Value>> {
        let (decoder, ids) =
            (&self.policy.decoder, [self.prompt.example.prompt(), sampled].concat());
        let (layers, x) =
            (0..decoder.plan.sublayers.len() / 2, decoder.begin(t, &ids, Arithmetic::Training)?);
        let (pass, last) = (decoder.forward(t, &layers, x)?, ids.len() - 1);
        let (band, first) = (pass.output.residual.last().or_failed()?, last - last % BAND_ROWS);
        let row = decoder.final_norm(t, (band, first), &[(last - first, 0)])?;
        let (tiles, columns) = decoder.logits(t, (&row, last))?;
        t.unit(format_args!("the draw"), (&tiles, 0), &|_, bytes| {
            let mut logits = vec![0.0; decoder.plan.head.outputs];
            interleave(bytes, &columns, (&mut logits, decoder.plan.head.outputs));
            let place = (self.number, sampled.len() as u32);
            let (id, loss) =
                draw_token(InstructionSet::fastest(), &logits, &self.prompt.seed, place);
            Ok(vec![encode(&Completion { ids: vec![id], losses: vec![loss] })])
        })
    }

    /// Samples with the code and on the device of an undisputed training.
    fn at_once(&self, host: &mut Host<'_>, bytes: &[Bytes]) -> Computed<Completion> {
        let (model, key) = (self.policy.model, [self.policy.weights.hash(), self.prompt.seed]);
        let latest = host.loaded(|_| Ok(LatestGroup::default()))?;
        let latest = &mut *latest.lock().unwrap_or_else(PoisonError::into_inner);
        if latest.as_ref().is_none_or(|(known, _)| *known != key) {
            let (tokens, transformer) =
                (model.tokens(host, &bytes[1])?, model.transformer(host, &bytes[2..])?);
            let transformer = &mut *transformer.lock().unwrap_or_else(PoisonError::into_inner);
            require(bytes[0].bytes().len() == 4 * transformer.parameters())?;
            transformer.set_parameters(&floats(&bytes[0]));
            let groups = transformer.sample(&tokens, (&[*self.prompt], self.count), host.throttle);
            transformer.confirm().map_err(host_failure)?;
            *latest = Some((key, groups?.concat()));
        }
        latest.as_ref().and_then(|(_, group)| group.get(self.number as usize)).cloned().or_failed()
    }

    fn decode(&self, bytes: &[u8]) -> Computed<Completion> {
        let words = numbers(bytes, u32::from_le_bytes);
        let (ids, losses): (Vec<u32>, _) =
            words.as_chunks().0.iter().map(|[id, loss]| (*id, f32::from_bits(*loss))).unzip();
        require(
            !ids.is_empty() && ids.iter().all(|id| *id < self.policy.model.spec.decoder.vocabulary),
        )?;
        Ok(Completion { ids, losses })
    }
}

/// Writes each token's id and loss.
fn encode(Completion { ids, losses }: &Completion) -> Vec<u8> {
    let words = ids.iter().zip(losses).flat_map(|(id, loss)| [*id, canonical(*loss).to_bits()]);
    words.flat_map(u32::to_le_bytes).collect()
}
