//! Answers sequences on this computer, with the same code as a rented machine.

use crate::batch::Batch;
use matrixai_answers::{Completed, ModelFiles, ModelShape, PinnedModel, Processor};
use matrixai_client::{Error, Result, inference::InferenceSource};
use matrixai_kernels::{
    Unthrottled,
    exact::ThreadPool,
    gpu::exact::{ComputeDevice, DeviceError},
};
use matrixai_proto::v1;
use matrixai_server::offline::text_constraints;
use std::sync::Arc;
use tokio::sync::mpsc;

/// The maximum number of sequences in a forward pass. Twice as many are open.
const BATCH: usize = 32;

/// Loads a whole model from its local files.
pub(crate) fn load(
    model: &PinnedModel,
    (source, texts): (&InferenceSource, &[u8]),
    resources: (&ComputeDevice, ThreadPool, u64),
) -> Result<Processor> {
    let (weights, adapter) = source.map()?;
    let text = match &model.shape {
        ModelShape::Decoder(of) => {
            Some(text_constraints(texts, of.vocabulary).map_err(Error::usage)?)
        }
        ModelShape::Encoder(_) => None,
    };
    let files = ModelFiles { weights, merged_adapter: None, adapter, text: text.map(Arc::from) };
    Processor::load(model, files, model.all_layers(), resources, BATCH)
        .map_err(|error| Error::usage(error.to_string()))
}

/// Computes sequences, and passes the ends in each pass to `take`, with their ids, until that
/// returns false. The call blocks, and fails only if a GPU does.
pub(crate) fn compute(
    mut processor: Processor,
    inputs: Vec<v1::SequenceInput>,
    mut take: impl FnMut(Vec<(u64, std::result::Result<Completed, String>)>) -> bool,
) -> std::result::Result<(), DeviceError> {
    let (mut inputs, mut open) = (inputs.into_iter(), 0);
    loop {
        for input in inputs.by_ref().take(2 * BATCH - open) {
            processor.apply(input);
            open += 1;
        }
        let Ok(progress) = processor.step(&mut Unthrottled) else { return processor.confirm() };
        let ends: Vec<_> = progress.into_iter().filter_map(|of| Some((of.id, of.end?))).collect();
        open -= ends.len();
        if !take(ends) || open == 0 && inputs.len() == 0 {
            return Ok(());
        }
    }
}

/// Loads a batch's model onto a device of this computer, which has this many bytes of free memory.
///
/// # Errors
/// Fails if the model's files are unusable or the memory does not suffice.
pub fn load_here(
    batch: &Batch,
    source: &InferenceSource,
    resources: (&ComputeDevice, ThreadPool, u64),
) -> Result<Processor> {
    load(&batch.pinned.model, (source, &batch.texts), resources)
}

/// Answers a batch's missing sequences with the model from [`load_here`]. `progress` is called
/// whenever the batch has gained answers.
///
/// # Errors
/// Fails if the model's output is not finite, its GPU fails, or the answers cannot be written.
pub async fn answer_here(
    batch: &mut Batch,
    processor: Processor,
    progress: &dyn Fn(&Batch),
) -> Result<()> {
    batch.save()?;
    let input = |of: v1::InferenceRequest| v1::SequenceInput {
        id: of.position.into(),
        start: Some(of),
        ..Default::default()
    };
    let (inputs, (sender, mut ends)) =
        (batch.missing().into_iter().map(input).collect(), mpsc::unbounded_channel());
    let computing =
        std::thread::spawn(move || compute(processor, inputs, |ends| sender.send(ends).is_ok()));
    while let Some(ended) = ends.recv().await {
        for (id, end) in ended {
            let completed = end.map_err(Error::refused)?;
            let seal = completed.opening.seal(&[0; 20]).into();
            let sealed = Some(v1::SealedAnswer { answer: Some(completed.answer), seal });
            let stages = vec![v1::StageReceipt { sealed, ..Default::default() }];
            batch.add(vec![v1::ProvenAnswer { position: id as u32, stages }])?;
            progress(batch);
        }
    }
    let computed = computing.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    computed.map_err(|error| Error::local("answer", error).named("device_failed"))
}
