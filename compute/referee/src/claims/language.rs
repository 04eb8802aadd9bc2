//! The parts that all claims about the training of a language model share: its files, its initial
//! weights, its examples and the evaluation of a checkpoint.

use super::{
    decoder::{Decoder, Gradients, sequence_loss},
    optimiser::Layout,
    stream::Arithmetic,
    tensors::{self, ModelFile, Tensors},
};
use crate::{
    host::{Host, RefereeLimits, host_failure},
    trace::{Computed, OrFailed as _, Tracer, exactly},
    value::{Bytes, Value, encoded, exact_bytes, floats, numbers},
};
use matrixai_language::{
    rounds::{checkpoint::loss_e6_of, excerpt::Excerpt, merkle, run::TrainingRun},
    steps::pipeline::Sequence,
    tokens::{Example, TokenDataset},
    transformer::{
        Transformer,
        stage::NO_TARGET,
        units::{initial_values, widened},
    },
};
use matrixai_model::plan::Plan;
use matrixai_protocol::{Hash, language::LanguageSpec, reading::CheckpointReading};
use matrixai_training::Context;
use std::ops::Range;
use std::sync::{Arc, Mutex};

pub(super) struct Language<'a> {
    pub(super) context: &'a Context,
    pub(super) spec: &'a LanguageSpec,
    pub(super) plan: Plan,
    pub(super) layout: Layout,
    pub(super) limits: RefereeLimits,
    pub(super) dataset: Value,
    /// The files of the base model, and that of the adapter from which the training continues.
    pub(super) base: Vec<Value>,
    pub(super) adapter: Option<Value>,
    frozen: Tensors,
    /// The initial values of the trainable tensors, if files provide them.
    loaded: Tensors,
    /// A dataset for [`Language::schedule`].
    placeholder: TokenDataset,
}

impl<'a> Language<'a> {
    pub(super) fn load(
        t: &mut Tracer<'_>,
        context: &'a Context,
        dataset: Value,
        limits: RefereeLimits,
    ) -> Computed<Self> {
        let spec = context.spec.language().or_failed()?;
        let plan = Plan::of_training(spec);
        let files = spec.base.iter().flat_map(|base| &base.files);
        let base: Vec<Value> = files.map(|file| t.open(&file.sha256)).collect::<Computed<_>>()?;
        let adapter = spec.adapter().map(|file| t.open(&file.sha256)).transpose()?;
        let mut load = |files: &[Value], wanted| {
            let files: Vec<ModelFile> = files.iter().cloned().map(ModelFile::from).collect();
            if files.is_empty() {
                Ok(Vec::new())
            } else {
                tensors::load(t, (&plan, limits), (&files, wanted), &|_| true)
            }
        };
        let (of_base, adapters) =
            (load(&base, 0..plan.base_tensors)?, plan.base_tensors..plan.tensors.len());
        let (ids, frozen, loaded) = match (adapters.is_empty(), base.is_empty()) {
            (true, true) => ((0..plan.base_tensors).collect(), Vec::new(), Vec::new()),
            (true, false) => (of_base.iter().map(|(id, _)| *id).collect(), Vec::new(), of_base),
            (false, _) => {
                (adapters.clone().collect(), of_base, load(adapter.as_slice(), adapters)?)
            }
        };
        let example = Example { ids: &[0, 0], loss_mask: &[false, true] };
        Ok(Self {
            layout: Layout::new(&plan, ids, limits),
            frozen: frozen.into_iter().collect(),
            loaded: loaded.into_iter().collect(),
            placeholder: TokenDataset::new([example], 0, [0; 32]).or_failed()?,
            context,
            spec,
            plan,
            limits,
            dataset,
            base,
            adapter,
        })
    }

    /// Returns the job's run for everything that does not depend on its data, such as seeds and rates.
    pub(super) fn schedule(&self) -> TrainingRun<'_> {
        TrainingRun::new(self.context, &self.placeholder)
    }

    pub(super) fn tokens(
        &self,
        host: &mut Host<'_>,
        dataset: &Bytes,
    ) -> Computed<Arc<TokenDataset>> {
        host.loaded(|_| TokenDataset::parse(dataset.bytes(), self.spec).or_failed())
    }

    /// Returns the inputs from which [`Language::transformer`] loads the model.
    pub(super) fn files(&self) -> impl Iterator<Item = &Value> {
        self.adapter.iter().chain(&self.base)
    }

    /// Returns the model of an undisputed training on the player's device, given the contents of
    /// [`Language::files`].
    pub(super) fn transformer(
        &self,
        host: &mut Host<'_>,
        files: &[Bytes],
    ) -> Computed<Arc<Mutex<Transformer>>> {
        host.loaded(|machine| {
            let ((adapter, base), seed) =
                (files.split_at(self.adapter.iter().len()), self.schedule().weights_seed());
            let loaded =
                Transformer::from_files(self.spec, base, adapter.first(), &seed, machine.threads);
            Ok(Mutex::new(
                loaded.map_err(host_failure)?.on_device(&machine.device).map_err(host_failure)?,
            ))
        })
    }

    pub(super) fn decoder(&self, weights: &[Value]) -> Decoder<'_> {
        let tensors = self.layout.with_weights(&self.plan, self.frozen.clone(), weights);
        Decoder::new(&self.plan, tensors, self.limits)
    }

    pub(super) fn initial_weights(&self, t: &mut Tracer<'_>) -> Computed<Value> {
        let outputs = t.group(format_args!("the initial weights"), &|t| {
            let (seed, mut chunks) = (self.schedule().weights_seed(), Vec::new());
            for (index, chunk) in self.layout.chunks.iter().enumerate() {
                let ((id, tile), name) = (chunk.tile, format_args!("chunk {index}"));
                chunks.push(match self.loaded.get(&id) {
                    Some(tensor) => t.map(name, &[&tensor.tiles[tile]], &|bytes| {
                        Ok(exact_bytes(&widened(&tensor.format.with_bytes(bytes[0].clone()))))
                    })?,
                    None => t.map(name, &[], &|_| {
                        let initialiser = self.plan.tensors[id].initialiser;
                        Ok(exact_bytes(&initial_values(
                            initialiser,
                            (&seed, chunk.tensor),
                            chunk.within.clone(),
                        )))
                    })?,
                });
            }
            Ok(vec![t.join("the weights", &chunks)?])
        })?;
        exactly(outputs).map(|[weights]| weights)
    }

    /// Returns the dataset, followed by the shards from which these steps take examples.
    pub(super) fn data(&self, t: &mut Tracer<'_>, steps: &Range<u64>) -> Computed<Vec<Value>> {
        let mut data = vec![self.dataset.clone()];
        if self.spec.options.sharded && !steps.is_empty() {
            let listed =
                t.unit(format_args!("the choice of shards"), (&data, 0), &|host, bytes| {
                    let tokens = self.tokens(host, &bytes[0])?;
                    let positions =
                        TrainingRun::new(self.context, &tokens).shards_of(steps.clone());
                    Ok(vec![
                        positions
                            .into_iter()
                            .flat_map(|of| tokens.shards().entries()[of].hash)
                            .collect(),
                    ])
                })?;
            for hash in hashes(&t.read(listed.first().or_failed()?)?) {
                data.push(t.open(hash)?);
            }
        }
        Ok(data)
    }

    /// Returns the dataset with the examples of these steps, given the contents of [`Language::data`].
    pub(super) fn tokens_of(
        &self,
        host: &mut Host<'_>,
        data: &[Bytes],
        steps: &Range<u64>,
    ) -> Computed<Arc<TokenDataset>> {
        let tokens = self.tokens(host, &data[0])?;
        for (position, file) in TrainingRun::new(self.context, &tokens)
            .shards_of(steps.clone())
            .into_iter()
            .zip(&data[1..])
        {
            tokens.shards().attach(position, file.clone(), self.spec).or_failed()?;
        }
        Ok(tokens)
    }

    /// Returns the examples of a virtual worker's step.
    pub(super) fn batch(
        &self,
        t: &mut Tracer<'_>,
        step: u64,
        virtual_worker: u32,
    ) -> Computed<Vec<Sequence>> {
        self.examples(t, ("the batch", step..step + 1), &|run| {
            run.sampler().batch(step, virtual_worker).to_vec()
        })
    }

    /// Returns the examples that `select` takes from the dataset and from the shards of these steps.
    fn examples(
        &self,
        t: &mut Tracer<'_>,
        (name, steps): (&str, Range<u64>),
        select: &dyn for<'r> Fn(TrainingRun<'r>) -> Vec<Example<'r>>,
    ) -> Computed<Vec<Sequence>> {
        let data = self.data(t, &steps)?;
        let name = format_args!("the choice of {name} from the dataset");
        let outputs = t.unit(name, (&data, 0), &|host, bytes| {
            let tokens = self.tokens_of(host, bytes, &steps)?;
            let encode = |example: &Example<'_>| {
                let Sequence { tokens, targets } = example.into();
                encoded(&[tokens, targets].concat(), u32::to_le_bytes)
            };
            Ok(select(TrainingRun::new(self.context, &tokens)).iter().map(encode).collect())
        })?;
        let decode = |value: &Value| {
            let mut tokens = numbers(t.read(value)?, u32::from_le_bytes);
            Ok(Sequence { targets: tokens.split_off(tokens.len() / 2), tokens })
        };
        outputs.iter().map(decode).collect()
    }

    /// Returns the sum of an example's losses. With `share`, it also accumulates the gradients of that
    /// multiple of the sum.
    pub(super) fn pass(
        &self,
        t: &mut Tracer<'_>,
        (decoder, example): (&Decoder<'_>, &Sequence),
        share: Option<f32>,
        gradients: &mut Gradients,
    ) -> Computed<f64> {
        let shares = share.map(|share| vec![share; example.targets.len()]);
        Ok(sequence_loss(&self.losses(t, (decoder, example), shares.as_deref(), gradients)?))
    }

    /// Returns the loss of each target. With a share for each row, it also accumulates the gradients of
    /// the losses times their shares.
    pub(super) fn losses(
        &self,
        t: &mut Tracer<'_>,
        (decoder, example): (&Decoder<'_>, &Sequence),
        shares: Option<&[f32]>,
        gradients: &mut Gradients,
    ) -> Computed<Vec<f32>> {
        let (layers, x) = (
            0..self.plan.sublayers.len() / 2,
            decoder.begin(t, &example.tokens, Arithmetic::Training)?,
        );
        let pass = decoder.forward(t, &layers, x)?;
        let output = &pass.output.residual;
        let (losses, g) = decoder.loss(t, (output, &example.targets), shares, gradients)?;
        if shares.is_some() {
            let g =
                decoder.backward(t, (&layers, &pass), decoder.with_zeros(g), gradients)?.residual;
            decoder.embed_backward(t, (&example.tokens, &g), gradients)?;
        }
        Ok(losses)
    }

    /// Returns the Merkle leaves of an array (`matrixai_language::rounds::merkle`), concatenated.
    pub(super) fn leaves(&self, t: &mut Tracer<'_>, array: &Value) -> Computed<Value> {
        let (bytes, mut leaves) =
            (4 * self.limits.chunk_values.next_multiple_of(merkle::LEAF_VALUES), Vec::new());
        for (index, chunk) in t.chunks("an array", array, bytes)?.iter().enumerate() {
            leaves.push(t.map(
                format_args!("the Merkle leaves of chunk {index}"),
                &[chunk],
                &|bytes| {
                    Ok(floats(&bytes[0])
                        .chunks(merkle::LEAF_VALUES)
                        .flat_map(merkle::leaf)
                        .collect())
                },
            )?);
        }
        t.join("the Merkle leaves", &leaves)
    }

    /// Returns the hash of a checkpoint's excerpt, followed by the entries of the buyer's rewards.
    pub(super) fn excerpt(
        &self,
        t: &mut Tracer<'_>,
        weights: &Value,
        entries: &[u8],
    ) -> Computed<Hash> {
        let leaves = self.leaves(t, weights)?;
        let proof = t.map(format_args!("the proof of the excerpt"), &[&leaves], &|bytes| {
            Ok(Excerpt::proof(&self.schedule(), hashes(&bytes[0])))
        })?;
        let sampled =
            self.schedule().excerpt_ranges().into_iter().map(|of| 4 * of.start..4 * of.end);
        let parts = [
            t.cut("the weights", weights, &sampled.collect::<Vec<_>>())?,
            vec![proof, entries.to_vec().into()],
        ]
        .concat();
        Ok(t.join("the excerpt", &parts)?.hash())
    }

    /// Evaluates a checkpoint of supervised training like
    /// `matrixai_language::rounds::checkpoint::evaluate_with_loss`.
    pub(super) fn evaluate(
        &self,
        t: &mut Tracer<'_>,
        weights: &Value,
        (loss_e6, diverged_at): (Option<u32>, Option<u32>),
    ) -> Computed<CheckpointReading> {
        let excerpt = self.excerpt(t, weights, &[])?;
        let decoder = self.decoder(&self.layout.split(t, "the weights", weights)?);
        let loss_e6 = match loss_e6 {
            Some(loss_e6) => loss_e6,
            None => self.mean_loss_e6(t, &decoder, 0)?.or_failed()?,
        };
        let held_back_loss_e6 = self.mean_loss_e6(t, &decoder, 1)?;
        Ok(CheckpointReading { excerpt, loss_e6, held_back_loss_e6, diverged_at, tallies: None })
    }

    /// Returns the loss on the sample of the training set (0) or the validation set (1), if it has one.
    fn mean_loss_e6(
        &self,
        t: &mut Tracer<'_>,
        decoder: &Decoder<'_>,
        set: usize,
    ) -> Computed<Option<u32>> {
        let name = ["the evaluated training examples", "the validation examples"][set];
        let examples =
            self.examples(t, (name, 0..0), &|run| std::mem::take(&mut run.eval_examples()[set]))?;
        let mut total = 0.0;
        for (position, example) in examples.iter().enumerate() {
            let [loss] = exactly(t.group(
                format_args!("the loss of number {position} of {name}"),
                &|t| {
                    let loss = self.pass(t, (decoder, example), None, &mut Gradients::new())?;
                    Ok(vec![
                        Vec::from(if loss.is_nan() { f64::NAN } else { loss }.to_le_bytes()).into(),
                    ])
                },
            )?)?;
            total += numbers(t.read(&loss)?, f64::from_le_bytes).pop().or_failed()?;
        }
        Ok((!examples.is_empty()).then(|| loss_e6_of(total / loss_tokens(&examples) as f64)))
    }
}

/// Returns the number of tokens of these examples that contribute to the loss.
pub(super) fn loss_tokens(examples: &[Sequence]) -> usize {
    examples.iter().flat_map(|example| &example.targets).filter(|id| **id != NO_TARGET).count()
}

pub(super) fn hashes(bytes: &Bytes) -> &[Hash] {
    bytes.bytes().as_chunks().0
}
