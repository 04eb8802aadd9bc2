//! Verifies the directory of a training in stages without a cluster.
//!
//! Every receipt is traced to a machine in a record that the coordinators signed. Steps are then
//! repeated with the code that drove and served them, and each stage's recorded signature must fit
//! the input and output that are computed here.

use crate::{
    market::PinnedBundle,
    pass::{PassResults, TrainingPass},
    pipeline::StageMachine,
    records::{self, Records, finding},
    training_proof::{
        DATA, FILE_BYTES_MAX, METADATA, MODEL, Manifest, PASSES, SPEC, START, WEIGHTS, read,
        read_hashed,
    },
};
use matrixai_answers::{ModelFiles, PinnedModel, Processor, convert::floats};
use matrixai_client::{
    Error, Result,
    format::{count, short_id},
    inference::InferenceSource,
    proof::{ReplayDepth, TrustAnchor, Verification, check_model_files, unproven},
    training::{
        InputReader,
        language::{ModelMetadata, Pretrained},
    },
};
use matrixai_kernels::{Unthrottled, exact::ThreadPool, gpu::exact::ComputeDevice};
use matrixai_language::{
    rounds::run::TrainingRun,
    steps::pipeline::{PipelineTrainer, Sequence},
    tokens::TokenDataset,
    transformer::{ExamplePlace, WeightFile},
};
use matrixai_proto::{bounded, v1};
use matrixai_protocol::{
    ARTIFACT_BYTES_MAX, Hash,
    spec::{BATCH_MAX, TrainingSpec},
};
use matrixai_training::Context;
use prost::Message as _;
use std::{collections::BTreeSet, mem, ops::Range, path::Path};

/// The inputs of a training, which the signed records cover.
struct TrainingInputs {
    pinned: PinnedBundle,
    context: Context,
    tokens: TokenDataset,
    metadata: ModelMetadata,
    initial_adapter: Option<WeightFile>,
}

/// The receipts of a training, with the records against which their signatures have been checked.
struct SignedPasses<'a> {
    model: &'a PinnedModel,
    cluster: Hash,
    records: Records,
    /// The layers of each stage, which are the same in all passes.
    layers: Vec<Range<u32>>,
    passes: &'a [Vec<v1::StageReceipt>],
}

/// Verifies the adapter of a training in stages. `open` finds the base model, and is called only if
/// steps are repeated. Each stage then gets its own thread pool. The call blocks.
///
/// # Errors
/// The findings are returned in any case. The second value is an error named `unproven` if the
/// proof is invalid.
pub fn verify_training(
    directory: &Path,
    anchor: &TrustAnchor,
    work: (ReplayDepth, &dyn Fn() -> ThreadPool),
    open: impl FnOnce() -> Result<InferenceSource>,
) -> (Verification, Result<()>) {
    let mut found = Verification::default();
    let verdict = check(directory, anchor, work, open, &mut found);
    if verdict.is_ok() && anchor.cluster_id.is_none() && anchor.coordinators.is_empty() {
        let text = "anybody can create a cluster: pass --cluster-id to require one you trust";
        found.unchecked.push(finding("cluster", text));
    }
    (Verification { holds: verdict.is_ok(), ..found }, verdict)
}

fn check(
    directory: &Path,
    anchor: &TrustAnchor,
    (depth, thread_pool): (ReplayDepth, &dyn Fn() -> ThreadPool),
    open: impl FnOnce() -> Result<InferenceSource>,
    found: &mut Verification,
) -> Result<()> {
    let manifest = Manifest::read(directory)?;
    let (inputs, passes) = (TrainingInputs::read(directory)?, manifest.passes(directory)?);
    let signed = SignedPasses::check(directory, &inputs.pinned, &passes, anchor, found)?;
    let (run, steps) = (TrainingRun::new(&inputs.context, &inputs.tokens), manifest.steps);
    found.confirmed.push(finding("inputs", inputs.describe()));
    found.confirmed.push(finding("steps", signed.describe(steps, run.spec.steps())));

    // The weights are read before the trainer is built, so that a forged specification cannot cause
    // a large allocation.
    let weights = floats(&read(directory, WEIGHTS, FILE_BYTES_MAX)?)
        .filter(|weights| weights.len() as u64 == run.language.trainable_parameters())
        .ok_or_else(|| unproven(format!("`{WEIGHTS}` does not fit the adapter")))?;
    let mut trainer =
        PipelineTrainer::new(run, inputs.initial_adapter.as_ref(), 1).map_err(unproven)?;
    let (first, last) = (trainer.checkpoint(), manifest.checkpoint(directory)?);
    trainer.adapter_model().restart(&weights);
    let names = check_model_files(directory, inputs.metadata.files(trainer.adapter_model()))?;
    let text = format!("these files match the proof's weights: {}", names.join(", "));
    found.confirmed.push(finding("model", text));
    let is_delivery_signed = passes.len() > steps as usize;
    if is_delivery_signed {
        signed.check_delivery(&trainer)?;
        found.confirmed.push(finding("weights", "the machines have signed exactly these weights"));
    }

    let is_listed =
        Pretrained::base_listing(None, Some(directory), &InputReader::new("")).is_some();
    if depth == ReplayDepth::Nothing || is_listed && depth == ReplayDepth::Challenged {
        let reason = if is_listed { ", because the base model is sold by use" } else { "" };
        found.unchecked.push(finding("replays", format!("no step was repeated here{reason}")));
        let text = "the machines were lost before they could sign these weights";
        found.unchecked.extend((!is_delivery_signed).then(|| finding("weights", text)));
        return Ok(());
    }
    // No signature covers the optimiser's first moments, so an altered checkpoint could lead to any
    // weights. Without signed weights, only the whole training binds the adapter to the receipts.
    let is_whole = depth == ReplayDepth::Everything || !is_delivery_signed || steps <= 2;
    let mut stages = signed.load(&open()?, thread_pool)?;
    trainer.restore(0, &first).map_err(unproven)?;
    for _ in 0..if is_whole { steps - 1 } else { 1 } {
        signed.repeat_step(&mut trainer, &mut stages)?;
    }
    if is_whole && trainer.checkpoint() != last {
        return Err(unproven("the checkpoint does not follow from the steps before it"));
    }
    trainer.restore(steps - 1, &last).map_err(unproven)?;
    signed.repeat_step(&mut trainer, &mut stages)?;
    if !trainer.trained().iter().map(|of| of.to_bits()).eq(weights.iter().map(|of| of.to_bits())) {
        return Err(unproven("the last step gives other weights than the adapter has"));
    }
    let repeated = if is_whole { "every step was" } else { "the first and the last step were" };
    let text = format!("{repeated} repeated here, with the signed results and this adapter");
    found.confirmed.push(finding("replays", text));
    let text = "the steps in between, and that they lead to the last checkpoint: use --all";
    found.unchecked.extend((!is_whole).then(|| finding("training", text)));
    Ok(())
}

impl TrainingInputs {
    fn read(directory: &Path) -> Result<Self> {
        let file = |name| read(directory, name, ARTIFACT_BYTES_MAX);
        let bundle = bounded::decode(&file(MODEL)?)
            .map_err(|error| unproven(format!("`{MODEL}` is malformed: {error}")))?;
        let pinned =
            PinnedBundle::of(bundle, [0; 16]).map_err(|error| unproven(error.message()))?;
        let (spec, metadata) = (file(SPEC)?, file(METADATA)?);
        if !pinned.commits_to(&spec, &metadata) {
            return Err(unproven(format!("`{SPEC}` or `{METADATA}` does not match `{MODEL}`")));
        }
        let spec: v1::TrainingSpec = bounded::decode(&spec).map_err(unproven)?;
        let spec = TrainingSpec::try_from(spec).map_err(unproven)?;
        let is_valid = spec.virtual_workers == 1 && (1..=BATCH_MAX).contains(&spec.batch);
        let language = pinned.model.training.as_ref();
        let language = language.filter(|language| is_valid && spec.language() == Some(language));
        let language = language
            .ok_or_else(|| unproven(format!("`{SPEC}` is not the training that the jobs ran")))?;
        let hashed = |name, hash: &Hash| read_hashed(directory, name, &hex::encode(hash));
        let tokens =
            TokenDataset::parse(&hashed(DATA, &spec.dataset)?, language).map_err(unproven)?;
        let start = language.adapter().map(|file| hashed(START, &file.sha256)).transpose()?;
        Ok(Self {
            metadata: ModelMetadata::from_bytes(&metadata)
                .map_err(|error| unproven(error.message()))?,
            context: Context { spec, job: [0; 20], beacon: [0; 32] },
            initial_adapter: start.map(WeightFile::from),
            tokens,
            pinned,
        })
    }

    fn describe(&self) -> String {
        format!(
            "the jobs name the base model, these {} and a LoRA adapter of {}, in batches of {}",
            count(self.tokens.training_len() as u64, "training example"),
            count(self.context.spec.parameters(), "parameter"),
            self.context.spec.batch
        )
    }
}

impl<'a> SignedPasses<'a> {
    /// Checks the ledger's records, every receipt's signature, and that each pass covers all layers.
    fn check(
        directory: &Path,
        pinned: &'a PinnedBundle,
        passes: &'a [Vec<v1::StageReceipt>],
        anchor: &TrustAnchor,
        found: &mut Verification,
    ) -> Result<Self> {
        let layers_of = |pass: &Vec<v1::StageReceipt>| -> Option<Vec<Range<u32>>> {
            let layers = |stage: &v1::StageReceipt| {
                let is_streamed = !stage.job.is_empty() && !stage.signature.is_empty();
                let layers = stage.sealed.as_ref()?.answer.as_ref()?.layers?;
                (is_streamed && stage.task == 0).then_some(layers.first..layers.end)
            };
            pass.iter().map(layers).collect()
        };
        let layers = passes.first().and_then(layers_of).unwrap_or_default();
        let end = layers.iter().try_fold(0, |next, stage| {
            (stage.start == next && !stage.is_empty()).then_some(stage.end)
        });
        if end != Some(pinned.model.all_layers().end)
            || passes.iter().any(|pass| layers_of(pass).as_ref() != Some(&layers))
        {
            return Err(unproven(format!("`{PASSES}` lacks a signed receipt for some layers")));
        }
        let receipts: Vec<_> = passes.iter().flatten().collect();
        let hint = "; `matrixai proof make DIRECTORY` downloads it";
        let records = records::read((directory, hint), pinned, &receipts, anchor, found)?;
        records::check_commitments(&pinned.model.key, &receipts, &records, "result", found)?;
        let cluster = records.values().next().map_or([0; 32], |(_, cluster, _)| *cluster);
        Ok(Self { model: &pinned.model, cluster, records, layers, passes })
    }

    fn describe(&self, steps: u32, planned_steps: u32) -> String {
        let machines: BTreeSet<_> = self.passes.iter().flatten().map(|of| &of.machine).collect();
        let machines: Vec<String> = machines.into_iter().map(|id| short_id(id)).collect();
        format!(
            "{steps} of {} in {}, signed by {}",
            count(planned_steps.into(), "planned step"),
            count(self.layers.len() as u64, "stage"),
            machines.join(", ")
        )
    }

    /// Checks that the last pass, which only sets the adapter, had the trainer's weights.
    fn check_delivery(&self, trainer: &PipelineTrainer<'_>) -> Result<()> {
        let index = self.passes.len() - 1;
        let mut pass = self.start_pass(trainer, index, &[])?;
        let results = vec![v1::TrainingResult::default()];
        let hidden = v1::TrainingResults { results }.encode_to_vec();
        for (stage, receipt) in self.passes[index].iter().enumerate() {
            let output = v1::SequenceOutput { hidden: hidden.clone(), ..signed_output(receipt) };
            pass.on_output(stage, output).map_err(|_| {
                unproven("the adapter is not the one that the machines have signed")
            })?;
        }
        Ok(())
    }

    /// Loads the layers of every stage.
    fn load(
        &self,
        source: &InferenceSource,
        thread_pool: &dyn Fn() -> ThreadPool,
    ) -> Result<Vec<Processor>> {
        if !source.is(self.model) {
            let error = Error::usage("the base model's files are not those of the training");
            return Err(error
                .named("no_base_model")
                .with_hint(": name them with --model, or skip the repetition with --quick"));
        }
        let (weights, _) = source.map()?;
        let files = ModelFiles { weights, merged_adapter: None, adapter: None, text: None };
        let load = |layers: &Range<u32>| {
            let resources = (&ComputeDevice::Cpu, thread_pool(), u64::MAX);
            Processor::load(self.model, files.clone(), layers.clone(), resources, 1)
                .map_err(|error| Error::usage(error.to_string()))
        };
        self.layers.iter().map(load).collect()
    }

    /// Takes the trainer's next step on this computer, and compares it with the step's receipts.
    fn repeat_step(
        &self,
        trainer: &mut PipelineTrainer<'_>,
        stages: &mut [Processor],
    ) -> Result<()> {
        let index = trainer.step() as usize;
        let differs = || {
            let step = index + 1;
            unproven(format!("a repetition of step {step} differs from what the machines signed"))
        };
        let (sequences, places): (Vec<_>, Vec<_>) = trainer.micro_batches().into_iter().unzip();
        let batch: Vec<_> = sequences.into_iter().zip(places.iter().copied().map(Some)).collect();
        let pass = self.start_pass(trainer, index, &batch)?;
        let results = compute(pass, stages, &self.passes[index]).ok_or_else(differs)?;
        for (layers, sums) in self.layers.iter().zip(&results.gradients) {
            let layers = layers.start as usize..layers.end as usize;
            trainer.add_gradients(layers, &places, sums).map_err(unproven)?;
        }
        for (place, loss) in places.into_iter().zip(results.losses) {
            trainer.add_loss(place, loss).map_err(unproven)?;
        }
        trainer.finish_step().map(drop).map_err(unproven)
    }

    /// Starts the pass with this index on behalf of the machines that have signed it.
    fn start_pass<'b>(
        &'b self,
        trainer: &PipelineTrainer<'_>,
        index: usize,
        batch: &'b [(Sequence, Option<ExamplePlace>)],
    ) -> Result<TrainingPass<'b>> {
        let stage = |(receipt, layers): (&v1::StageReceipt, &Range<u32>)| {
            let (record, _, mask) = self.records.get(&receipt.job)?;
            let recorded = record.machines.iter().find(|machine| machine.id == receipt.machine)?;
            let machine = StageMachine {
                job: receipt.job[..].try_into().ok()?,
                id: recorded.id[..].try_into().ok()?,
                key: recorded.key[..].try_into().ok()?,
                layers: layers.clone(),
                mask: mask.clone(),
            };
            let adapter = trainer.stage_adapter(layers.start as usize..layers.end as usize).ok()?;
            Some((machine, adapter, false))
        };
        let stages: Option<_> = self.passes[index].iter().zip(&self.layers).map(stage).collect();
        let stages = stages.ok_or_else(|| unproven("a receipt names an unknown machine"))?;
        Ok(TrainingPass::new((self.model, &self.cluster), 0, batch, stages))
    }
}

/// Runs a pass on local stages, which end it with the recorded seals and signatures. Returns `None`
/// unless those fit the computation.
fn compute(
    mut pass: TrainingPass<'_>,
    stages: &mut [Processor],
    receipts: &[v1::StageReceipt],
) -> Option<PassResults> {
    while !pass.is_complete() {
        for (stage, input) in mem::take(&mut pass.outbox) {
            stages[stage].apply(input);
        }
        let stage = stages.iter().position(|stage| !stage.is_idle())?;
        for progress in stages[stage].step(&mut Unthrottled).ok()? {
            let mut output = v1::SequenceOutput::default();
            if let Some(end) = progress.end {
                let machine = receipts[stage].machine[..].try_into().ok()?;
                let seal = end.ok()?.opening.seal(machine).into();
                output = v1::SequenceOutput { seal, ..signed_output(&receipts[stage]) };
            }
            pass.on_output(stage, v1::SequenceOutput { hidden: progress.hidden, ..output }).ok()?;
        }
    }
    Some(pass.results)
}

/// Returns the output with which a machine has ended its part of a pass.
fn signed_output(receipt: &v1::StageReceipt) -> v1::SequenceOutput {
    v1::SequenceOutput {
        seal: receipt.sealed.as_ref().map(|sealed| sealed.seal.clone()).unwrap_or_default(),
        signature: receipt.signature.clone(),
        ..Default::default()
    }
}
