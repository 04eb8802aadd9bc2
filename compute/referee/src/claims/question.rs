//! The inputs of a disputed answer, and the weights of the layers that computed it.

use super::{
    decoder::{Decoder, whole},
    tensors::{self, ModelFile, Tensor, Tensors},
};
use crate::{
    host::RefereeLimits,
    trace::{Computed, Halt, OrFailed as _, Tracer},
    value::{Value, exact_bytes},
};
use matrixai_answers::PinnedModel;
use matrixai_inference::InferenceError;
use matrixai_language::transformer::units::{PartialModel, widened};
use matrixai_model::{plan::Plan, weights::StoredTensor};
use matrixai_proto::v1;
use matrixai_protocol::{
    Hash,
    language::{self, Lora},
};
use std::{collections::BTreeSet, ops::Range};

/// The inputs from which one machine computes an answer.
pub(super) struct Question<'a> {
    pub(super) model: &'a PinnedModel,
    pub(super) layers: Range<usize>,
    pub(super) request: v1::InferenceRequest,
    /// The tokens after the prompt that the machine was given or claims to have generated.
    pub(super) draft: Vec<u32>,
    /// The hidden states or the training calls that a stage has received.
    pub(super) received: Value,
    pub(super) limits: RefereeLimits,
}

/// An answer without the hashes of its inputs, and the hash of its logits or inner activations.
pub(super) type Computation = (v1::Answer, Hash);

impl Question<'_> {
    pub(super) const fn is_first(&self) -> bool {
        self.layers.start == 0
    }

    pub(super) const fn is_last(&self) -> bool {
        self.layers.end == self.model.all_layers().end as usize
    }

    /// Returns the weight files as the machine has them.
    pub(super) fn files(&self, t: &mut Tracer<'_>) -> Computed<Vec<ModelFile>> {
        let (layers, mut files) = (self.layers.start as u32..self.layers.end as u32, Vec::new());
        for (index, file) in (0..).zip(&self.model.weights.files) {
            if self.model.pieces.is_empty() {
                files.push(t.open(&file.sha256)?.into());
                continue;
            }
            let mut pieces = Vec::new();
            for piece in self.model.pieces_of(&layers).filter(|piece| piece.file == index) {
                let hash = piece.sha256.as_slice().try_into().or_failed()?;
                pieces.push((piece.offset as usize, t.sized(hash, piece.bytes as usize)?));
            }
            files.push(ModelFile { length: file.bytes as usize, pieces });
        }
        Ok(files)
    }

    /// Returns the base model's tensors that the layers use, with any merged adapter applied.
    pub(super) fn base_tensors(&self, t: &mut Tracer<'_>, plan: &Plan) -> Computed<Tensors> {
        let (files, used) =
            (self.files(t)?, BTreeSet::from_iter(tensors::of_layers(plan, &self.layers)));
        let base = tensors::load(t, (plan, self.limits), (&files, 0..plan.base_tensors), &|id| {
            used.contains(&id)
        })?;
        let mut base: Tensors = base.into_iter().collect();
        let Some(merged) = &self.model.merged_adapter else { return Ok(base) };
        let plan = &Plan::new(&plan.decoder, Some(&merged.0));
        let tensors =
            base.clone().into_iter().chain(self.adapter_tensors(t, plan, merged)?).collect();
        let decoder = Decoder::new(plan, tensors, self.limits);
        for linear in plan.linears().filter(|linear| used.contains(&linear.weight)) {
            let Some(adapter) = linear.adapter else { continue };
            let tiles = whole(vec![linear.weight, adapter.a, adapter.b]);
            let inputs: Vec<Value> =
                tiles.iter().map(|tile| decoder.value(*tile)).collect::<Computed<_>>()?;
            let info = &plan.tensors[linear.weight];
            let tiles = t.unit(
                format_args!("the merging of the adapter into {}", info.name),
                (&inputs, 0),
                &|host, bytes| {
                    let stored = decoder.stored(&tiles, bytes);
                    let mut weights = widened(&stored[0].1);
                    PartialModel::new(plan, stored, &[], Vec::new()).merge(
                        host.scope(),
                        linear,
                        &mut weights,
                    )?;
                    Ok(vec![exact_bytes(&weights)])
                },
            )?;
            let format = StoredTensor::of_floats(info.name.clone(), info.shape.clone());
            base.insert(linear.weight, Tensor { format, tiles });
        }
        Ok(base)
    }

    pub(super) fn adapter_tensors(
        &self,
        t: &mut Tracer<'_>,
        plan: &Plan,
        (_, file): &(Lora, language::ModelFile),
    ) -> Computed<Tensors> {
        let (files, wanted) =
            ([t.open(&file.sha256)?.into()], plan.base_tensors..plan.tensors.len());
        Ok(tensors::load(t, (plan, self.limits), (&files, wanted), &|_| true)?
            .into_iter()
            .collect())
    }
}

/// Returns the answer to a request that every machine refuses.
pub(super) fn refusal() -> Computation {
    (v1::Answer { end: v1::AnswerEnd::Failed.into(), ..Default::default() }, [0; 32])
}

/// Converts an error of the engine. Only a cancellation depends on the machine.
pub(super) fn engine_failure(error: InferenceError) -> Halt {
    match error {
        InferenceError::Stopped => matrixai_kernels::Stopped.into(),
        _ => Halt::Failed,
    }
}
