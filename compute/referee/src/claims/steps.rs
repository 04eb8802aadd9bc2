//! The claims about step-synchronous training: a member's shares, and a checkpoint.

use super::{
    language::{Language, hashes, loss_tokens},
    objective::{self, Policy},
};
use crate::{
    host::{Input, Inputs},
    trace::{Computed, OrFailed as _, Tracer, exactly, require},
    value::{Bytes, Value, canonical_bytes, encoded, floats, numbers, ranges},
};
use matrixai_gradients::{BLOCK_VALUES, BlockCodec, block_count, from_hashed_bytes, gradient_hash};
use matrixai_language::{
    rounds::run::TrainingRun,
    steps::checkpoint::recent_loss_e6,
    transformer::{ExampleOutcome, ExamplePlace, units::optimiser::scale_total},
};
use matrixai_proto::{bounded, v1};
use matrixai_protocol::{
    Hash,
    language::ObjectiveTally,
    reading::CheckpointReading,
    sha256,
    steps::{
        ShareRecord, StepRecord, checked_steps, contributions, digest_salt, partial_fingerprint,
        record_hash, seal, segment_rewards, tallied_contributions, trace,
    },
};
use prost::Message as _;

/// The weights and the optimiser's state.
type Checkpoint = [Value; 2];
/// A function that adds an example's integer gradient to the chunks of a sum.
type AddExample<'a> = dyn Fn(&mut Tracer<'_>, &mut Vec<Value>) -> Computed<ExampleOutcome> + 'a;

pub(super) fn shares(
    t: &mut Tracer<'_>,
    model: &Language<'_>,
    claim: &v1::SharesClaim,
) -> Computed<bool> {
    let (recorded, rho) =
        (claim.recorded.as_ref().or_failed()?, Hash::try_from(&claim.rho[..]).or_failed()?);
    let prover: [u8; 20] = claim.prover.as_slice().try_into().or_failed()?;
    let (records, mut state) =
        (records(t, model, recorded)?, start(t, model, recorded.start.as_ref())?);
    let checked = checked_steps(&rho, model.context.spec.steps_of(recorded.segment));
    let mut fingerprints = [0u64; 2];
    for record in records.iter().take_while(|record| Some(&record.step) <= checked.last()) {
        let (step, is_checked) = (record.step, checked.contains(&record.step));
        for (index, claimed) in record.shares_of(&prover).enumerate().filter(|_| is_checked) {
            let name = format_args!("share {index} of step {}", step + 1);
            let [sums, facts] =
                exactly(t.group(name, &|t| share(t, model, &state, (step, claimed)))?)?;
            let (loss, tally) = (claimed.loss.to_le_bytes(), claimed.tally.to_bytes());
            if facts.hash() != sha256(&[&loss, &claimed.sum, &claimed.seal, &tally]) {
                return Ok(false);
            }
            if !claim.fingerprints.is_empty() {
                fingerprints[0] = fingerprints[0].wrapping_add(fingerprint(
                    t,
                    model,
                    (&rho, step),
                    &sums,
                    claimed.loss,
                )?);
            }
        }
        if is_checked && !claim.fingerprints.is_empty() {
            let [total] =
                exactly(t.group(format_args!("the total of step {}", step + 1), &|t| {
                    Ok(vec![total(t, model, record)?])
                })?)?;
            fingerprints[1] = fingerprints[1].wrapping_add(fingerprint(
                t,
                model,
                (&rho, step),
                &total,
                record.loss(),
            )?);
        }
        if Some(&step) != checked.last() {
            (state, _) = apply(t, model, &state, record)?;
        }
    }
    Ok(claim.fingerprints.is_empty() || claim.fingerprints == fingerprints)
}

pub(super) fn checkpoint(
    t: &mut Tracer<'_>,
    model: &Language<'_>,
    claim: &v1::CheckpointClaim,
) -> Computed<bool> {
    let records =
        claim.recorded.as_ref().map_or(Ok(Vec::new()), |recorded| records(t, model, recorded))?;
    let before =
        start(t, model, claim.recorded.as_ref().and_then(|recorded| recorded.start.as_ref()))?;
    let (mut state, mut is_finite) = (before.clone(), true);
    for record in &records {
        (state, is_finite) = apply(t, model, &state, record)?;
    }
    let (has_validation, tokens) = describe(t, model, &records)?;
    let first = records.first().map_or(0, |record| record.step);
    let tokens = |step: u32, position: u32| {
        let index = (step - first) as usize * model.context.spec.batch as usize + position as usize;
        tokens.get(index).copied().unwrap_or(0).into()
    };
    let worked = match model.spec.options.objective.is_sft() {
        true => contributions(&records, tokens),
        false => tallied_contributions(&records, model.spec.work_max()),
    };
    let worked: Vec<v1::SegmentContribution> = worked.iter().map(Into::into).collect();
    // This follows `matrixai_language::steps::checkpoint::evaluate`.
    let losses: Vec<u64> = records.iter().map(StepRecord::loss).collect();
    let uses_step_losses = has_validation || model.spec.options.buyer_rewards.is_some();
    let loss_e6 = recent_loss_e6(&losses).filter(|_| uses_step_losses);
    let (entries, waited_ms) = segment_rewards(model.spec, &records);
    let evaluated = is_finite
        .then(|| objective::evaluate(t, model, (&state[0], &entries), (loss_e6, None)))
        .transpose()?;
    let is_sound = |of: &CheckpointReading| {
        of.loss_e6 < u32::MAX && loss_e6.and(of.held_back_loss_e6) != Some(u32::MAX)
    };
    let reading = match evaluated.filter(is_sound) {
        Some(reading) => reading,
        None => {
            state = before;
            objective::evaluate(
                t,
                model,
                (&state[0], &entries),
                (None, claim.recorded.as_ref().map(|_| records.len() as u32)),
            )?
        }
    };
    let after = claim.after.as_ref().or_failed()?;
    let reading =
        reading.with_steps(records.iter().map(StepRecord::tally).sum()).with_waiting(waited_ms);
    Ok(after.weights == state[0].hash()
        && after.optimiser == state[1].hash()
        && claim.reading == Some(reading.into())
        && claim.contributions == worked)
}

/// Returns whether the job has a validation set, and the number of tokens of each recorded example.
fn describe(
    t: &mut Tracer<'_>,
    model: &Language<'_>,
    records: &[StepRecord],
) -> Computed<(bool, Vec<u32>)> {
    let steps = records
        .first()
        .zip(records.last())
        .map_or(0..0, |(first, last)| first.step.into()..u64::from(last.step) + 1);
    let (data, name) = (model.data(t, &steps)?, format_args!("the lengths of the examples"));
    let [lengths] = exactly(t.unit(name, (&data, 0), &|host, bytes| {
        let tokens = model.tokens_of(host, bytes, &steps)?;
        let mut sampler = TrainingRun::new(model.context, &tokens).sampler();
        let examples = records.iter().flat_map(|record| sampler.batch(record.step.into(), 0));
        let lengths =
            examples.map(|example| example.tokens() as u32).chain([tokens.validation_len() as u32]);
        Ok(vec![lengths.flat_map(u32::to_le_bytes).collect()])
    })?)?;
    let mut lengths = numbers(t.read(&lengths)?, u32::from_le_bytes);
    Ok((lengths.pop().or_failed()? > 0, lengths))
}

fn records(
    t: &mut Tracer<'_>,
    model: &Language<'_>,
    recorded: &v1::RecordedSegment,
) -> Computed<Vec<StepRecord>> {
    let (spec, hash) = (&model.context.spec, Hash::try_from(&recorded.record[..]).or_failed()?);
    let read = |bytes: &[u8]| {
        let decode = |bytes: &Vec<u8>| {
            StepRecord::try_from(bounded::decode::<v1::CompletedStep>(bytes).ok()?).ok()
        };
        let records: Vec<_> = v1::StepRecords::decode(bytes)
            .ok()?
            .records
            .iter()
            .map(decode)
            .collect::<Option<_>>()?;
        (record_hash(&records) == hash).then_some(records)
    };
    let supply = |inputs: &dyn Inputs| Some(inputs.get(Input::Records)?.bytes().to_vec());
    let records =
        read(t.witness(&hash, &supply, &|bytes| read(bytes).is_some())?.bytes()).or_failed()?;
    require(records.iter().map(|record| record.step).eq(spec.steps_of(recorded.segment)))?;
    require(records.iter().all(|record| record.is_valid(spec.batch))).map(|()| records)
}

fn start(
    t: &mut Tracer<'_>,
    model: &Language<'_>,
    hashes: Option<&v1::CheckpointHashes>,
) -> Computed<Checkpoint> {
    Ok(match hashes {
        Some(hashes) => [t.open(&hashes.weights)?, t.open(&hashes.optimiser)?],
        None => [model.initial_weights(t)?, model.layout.initial_state(t)?],
    })
}

/// Returns the number of values in a chunk of an integer gradient, which consists of whole blocks.
const fn chunk_values(model: &Language<'_>) -> usize {
    model.limits.chunk_values.next_multiple_of(BLOCK_VALUES)
}

/// Returns the total that a record names, as little-endian i32.
fn total(t: &mut Tracer<'_>, model: &Language<'_>, record: &StepRecord) -> Computed<Value> {
    let blocks = |inputs: &dyn Inputs| {
        let (total, mut codec) = (
            numbers(inputs.get(Input::Total(record.step))?, i32::from_le_bytes),
            BlockCodec::default(),
        );
        Some(
            total
                .chunks(BLOCK_VALUES)
                .map(|block| Bytes::from(codec.hashed_bytes(block)))
                .collect::<Vec<_>>(),
        )
    };
    let values = model.layout.values();
    let supply = |inputs: &dyn Inputs| {
        Some(blocks(inputs)?.iter().flat_map(|block| sha256(&[block.bytes()])).collect())
    };
    let is_valid = |bytes: &[u8]| {
        bytes.len() == 32 * block_count(values)
            && gradient_hash(bytes.as_chunks().0) == record.total
    };
    let listed = t.witness(&record.total, &supply, &is_valid)?;
    // The lengths are upper bounds, which suffices for the inputs of a unit.
    let names: Vec<_> = hashes(&listed).iter().map(|hash| (*hash, 1 + 4 * BLOCK_VALUES)).collect();
    let (blocks, mut chunks) = (t.given(&names, &blocks)?, Vec::new());
    let together = blocks.chunks(chunk_values(model) / BLOCK_VALUES);
    for (index, (blocks, range)) in together.zip(ranges(values, chunk_values(model))).enumerate() {
        chunks.push(t.map(
            format_args!("chunk {index} of the total"),
            &Vec::from_iter(blocks),
            &|blocks| {
                let mut total = Vec::new();
                for (block, range) in blocks.iter().zip(ranges(range.len(), BLOCK_VALUES)) {
                    total.extend(from_hashed_bytes(block.bytes(), range.len()).or_failed()?);
                }
                Ok(encoded(&total, i32::to_le_bytes))
            },
        )?);
    }
    t.join("the total", &chunks)
}

/// Applies a step's total, and returns the next state and whether its weights are finite.
fn apply(
    t: &mut Tracer<'_>,
    model: &Language<'_>,
    state: &Checkpoint,
    record: &StepRecord,
) -> Computed<(Checkpoint, bool)> {
    let layout = &model.layout;
    let outputs = t.group(format_args!("the update of step {}", record.step + 1), &|t| {
        let total = total(t, model, record)?;
        let (total, moments) =
            (layout.split(t, "the total", &total)?, layout.moments(t, &state[1])?);
        let mut gradients = Vec::new();
        for (index, chunk) in layout.chunks.iter().enumerate() {
            let name = format_args!("the scaling of chunk {index} of the total");
            gradients.push(t.map(name, &[&total[index], &moments.second[index]], &|bytes| {
                let (mut total, batch) =
                    (numbers(&bytes[0], i32::from_le_bytes), model.context.spec.batch);
                Ok(canonical_bytes(&scale_total(
                    moments.levels[chunk.tensor],
                    batch,
                    &mut total,
                    &floats(&bytes[1]),
                )))
            })?);
        }
        let (weights, rate) =
            (layout.split(t, "the weights", &state[0])?, model.schedule().rate(0, record.step));
        layout.update(t, (model.spec.optimiser, rate, true), (&weights, &moments), &gradients)
    })?;
    let [weights, optimiser, finite] = exactly(outputs)?;
    Ok(([weights, optimiser], finite.hash() == sha256(&[&[1]])))
}

/// Recomputes a share. Returns its integer sums, and its loss, the hash of its sums, its seal and its
/// tally.
fn share(
    t: &mut Tracer<'_>,
    model: &Language<'_>,
    state: &Checkpoint,
    (step, claimed): (u32, &ShareRecord),
) -> Computed<Vec<Value>> {
    let (layout, salt) = (&model.layout, digest_salt(&model.context.job, &claimed.machine, step));
    let examples = model.context.spec.batch;
    let (mut sums, mut outcomes) = (layout.zeros(), Vec::new());
    let mut add = |t: &mut Tracer<'_>, position: u32, example: &AddExample<'_>| {
        sums = t.group(format_args!("example {position}"), &|t| {
            let mut sums = sums.clone();
            let ExampleOutcome { loss, digest, tally } = example(t, &mut sums)?;
            sums.push([&loss.to_le_bytes()[..], &digest, &tally.to_bytes()].concat().into());
            Ok(sums)
        })?;
        let outcome = t.read(&sums.pop().or_failed()?)?;
        let (loss, rest) = outcome.bytes().split_first_chunk().or_failed()?;
        let (&digest, tally) = rest.split_first_chunk().or_failed()?;
        let tally = ObjectiveTally::from_bytes(tally).or_failed()?;
        outcomes.push(ExampleOutcome { loss: u64::from_le_bytes(*loss), digest, tally });
        Computed::Ok(())
    };
    if model.spec.options.objective.is_sft() {
        let batch = model.batch(t, step.into(), 0)?;
        let decoder = model.decoder(&layout.split(t, "the weights", &state[0])?);
        let moments = layout.moments(t, &state[1])?;
        for &position in &claimed.examples {
            let place = ExamplePlace { step, position, examples, loss_tokens: loss_tokens(&batch) };
            let example = (&decoder, batch.get(position as usize).or_failed()?);
            add(t, position, &|t, sums| {
                let mut gradients = layout.no_gradients(&model.plan);
                let loss =
                    model.pass(t, example, Some(1.0 / place.loss_tokens as f32), &mut gradients)?;
                let gradients = layout.complete(t, &model.plan, &gradients)?;
                let digest = layout.round(t, (&gradients, &moments), (&place, &salt, 0), sums)?;
                Ok(ExampleOutcome {
                    loss: place.loss_units(loss),
                    digest,
                    tally: ObjectiveTally::default(),
                })
            })?;
        }
    } else {
        let (policy, moments) = (Policy::new(t, model, &state[0])?, layout.moments(t, &state[1])?);
        for &position in &claimed.examples {
            // Rounding does not depend on the number of tokens.
            let place = ExamplePlace { step, position, examples, loss_tokens: 0 };
            let entry = claimed.reward_entry(position, model.spec.reward_entry_bytes());
            add(t, position, &|t, sums| {
                let (outcome, gradients) =
                    objective::train(t, &policy, (&place, entry.unwrap_or_default()))?;
                let digest = layout.round(t, (&gradients, &moments), (&place, &salt, 0), sums)?;
                Ok(ExampleOutcome::of_objective(&outcome, examples, &digest))
            })?;
        }
    }
    let (sums, mut blocks) = (t.join("the share", &sums)?, Vec::new());
    for (index, chunk) in t.chunks("the share", &sums, 4 * chunk_values(model))?.iter().enumerate()
    {
        let listed =
            t.map(format_args!("the hashes of chunk {index} of the share"), &[chunk], &|bytes| {
                let (sums, mut codec) =
                    (numbers(&bytes[0], i32::from_le_bytes), BlockCodec::default());
                Ok(sums
                    .chunks(BLOCK_VALUES)
                    .flat_map(|block| sha256(&[&codec.hashed_bytes(block)]))
                    .collect())
            })?;
        blocks.extend(hashes(&t.read(&listed)?));
    }
    let loss = outcomes.iter().fold(0u64, |sum, outcome| sum.saturating_add(outcome.loss));
    let tally: ObjectiveTally = outcomes.iter().map(|outcome| outcome.tally).sum();
    let seal = seal(&trace(&salt, outcomes.iter().map(|outcome| &outcome.digest)));
    let facts =
        [&loss.to_le_bytes()[..], &gradient_hash(&blocks), &seal, &tally.to_bytes()].concat();
    Ok(vec![sums, facts.into()])
}

fn fingerprint(
    t: &mut Tracer<'_>,
    model: &Language<'_>,
    (rho, step): (&Hash, u32),
    gradient: &Value,
    loss: u64,
) -> Computed<u64> {
    let values = chunk_values(model);
    let mut sum = partial_fingerprint(rho, step, gradient.len() as u64 / 4, [loss].into_iter());
    for (index, chunk) in t.chunks("a gradient", gradient, 4 * values)?.iter().enumerate() {
        let part = t.map(
            format_args!("the fingerprint of chunk {index} in step {}", step + 1),
            &[chunk],
            &|bytes| {
                let gradient = numbers(&bytes[0], i32::from_le_bytes)
                    .into_iter()
                    .map(|of| i64::from(of).cast_unsigned());
                Ok(partial_fingerprint(rho, step, (index * values) as u64, gradient)
                    .to_le_bytes()
                    .into())
            },
        )?;
        sum = sum.wrapping_add(numbers(t.read(&part)?, u64::from_le_bytes).pop().or_failed()?);
    }
    Ok(sum)
}
