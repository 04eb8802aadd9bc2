//! The layout of a model's trainable parameters, the rounding of their gradients and the optimiser's
//! step, all tile by tile.

use super::{
    decoder::{EMBEDDED, Gradients, Tile},
    tensors::{Tensor, Tensors, tiles_of},
};
use crate::{
    host::RefereeLimits,
    trace::{Computed, OrFailed as _, Tracer, exactly, require},
    value::{Value, canonical_bytes, encoded, exact_bytes, floats, numbers},
};
use matrixai_language::transformer::{
    ExamplePlace,
    units::{
        combined_digest,
        optimiser::{self as kernels, Update, add_in_order},
    },
};
use matrixai_model::{
    plan::{Plan, TensorId},
    weights::StoredTensor,
};
use matrixai_protocol::{Hash, language::AdamW};
use std::ops::Range;

/// The size of β₁ᵗ and β₂ᵗ at the start of the optimiser's state, in bytes.
const POWERS_BYTES: usize = 16;

/// The trainable tensors, and their tiles in the order of the flat arrays of a checkpoint.
pub(super) struct Layout {
    pub(super) ids: Vec<TensorId>,
    pub(super) chunks: Vec<Chunk>,
}

pub(super) struct Chunk {
    pub(super) tile: Tile,
    /// The position of the tile's tensor in the layout.
    pub(super) tensor: usize,
    /// The tile's values within its tensor, and within the flat arrays.
    pub(super) within: Range<usize>,
    pub(super) range: Range<usize>,
}

/// The optimiser's state, with one value for each chunk of the moments.
pub(super) struct Moments {
    powers: [f64; 2],
    /// Each tensor's floor and level (protocol.md §2.10).
    pub(super) levels: Vec<[f32; 2]>,
    first: Vec<Value>,
    pub(super) second: Vec<Value>,
}

impl Moments {
    /// Returns the part of the state that a pipeline stage is told.
    pub(super) const fn of_stage(levels: Vec<[f32; 2]>, second: Vec<Value>) -> Self {
        Self { powers: [1.0; 2], levels, first: Vec::new(), second }
    }
}

impl Layout {
    pub(super) fn new(plan: &Plan, ids: Vec<TensorId>, limits: RefereeLimits) -> Self {
        let (mut chunks, mut start) = (Vec::new(), 0);
        for (tensor, id) in ids.iter().enumerate() {
            for (tile, within) in tiles_of(plan, *id, limits).into_iter().enumerate() {
                let range = start + within.start..start + within.end;
                chunks.push(Chunk { tile: (*id, tile), tensor, within, range });
            }
            start += plan.tensors[*id].range.len();
        }
        Self { ids, chunks }
    }

    pub(super) fn values(&self) -> usize {
        self.chunks.last().map_or(0, |chunk| chunk.range.end)
    }

    /// Returns the ranges of the chunks of a flat array that starts at `offset`, in bytes.
    fn ranges(&self, offset: usize) -> impl Iterator<Item = Range<usize>> {
        self.chunks.iter().map(move |of| offset + 4 * of.range.start..offset + 4 * of.range.end)
    }

    pub(super) fn split(
        &self,
        t: &mut Tracer<'_>,
        name: &str,
        flat: &Value,
    ) -> Computed<Vec<Value>> {
        require(flat.len() == 4 * self.values())?;
        t.cut(name, flat, &self.ranges(0).collect::<Vec<_>>())
    }

    pub(super) fn zeros(&self) -> Vec<Value> {
        self.chunks.iter().map(|chunk| Value::zeros(4 * chunk.range.len())).collect()
    }

    /// Adds the trainable tensors to the frozen ones.
    pub(super) fn with_weights(
        &self,
        plan: &Plan,
        mut tensors: Tensors,
        weights: &[Value],
    ) -> Tensors {
        for (chunk, weights) in self.chunks.iter().zip(weights) {
            let info = &plan.tensors[chunk.tile.0];
            let format = || StoredTensor::of_floats(info.name.clone(), info.shape.clone());
            let tensor = tensors
                .entry(chunk.tile.0)
                .or_insert_with(|| Tensor { format: format(), tiles: Vec::new() });
            tensor.tiles.push(weights.clone());
        }
        tensors
    }

    /// Returns the gradients at the start of a batch.
    pub(super) fn no_gradients(&self, plan: &Plan) -> Gradients {
        let all = self.chunks.iter().map(|chunk| chunk.tile).zip(self.zeros());
        let with_embedded = all.flat_map(|(tile, zeros)| {
            let embedded = (tile.0 == plan.embedding).then(|| ((EMBEDDED, tile.1), zeros.clone()));
            embedded.into_iter().chain([(tile, zeros)])
        });
        with_embedded.collect()
    }

    /// Returns the gradient of each chunk at the end of a batch.
    pub(super) fn complete(
        &self,
        t: &mut Tracer<'_>,
        plan: &Plan,
        gradients: &Gradients,
    ) -> Computed<Vec<Value>> {
        let mut all = Vec::new();
        for Chunk { tile, .. } in &self.chunks {
            let own = gradients.get(tile).or_failed()?;
            all.push(
                match gradients.get(&(EMBEDDED, tile.1)).filter(|_| tile.0 == plan.embedding) {
                    None => own.clone(),
                    Some(embedded) => t.map(
                        format_args!("the whole gradient of tile {} of the embedding", tile.1),
                        &[own, embedded],
                        &|bytes| {
                            let pairs = floats(&bytes[0]).into_iter().zip(floats(&bytes[1]));
                            Ok(canonical_bytes(&pairs.map(|(a, b)| a + b).collect::<Vec<_>>()))
                        },
                    )?,
                },
            );
        }
        Ok(all)
    }

    /// Rounds an example's gradients and adds them to `sums`. Returns their digest. `offset` is the
    /// position of this layout's first parameter in the whole model.
    pub(super) fn round(
        &self,
        t: &mut Tracer<'_>,
        (gradients, moments): (&[Value], &Moments),
        (place, salt, offset): (&ExamplePlace, &Hash, usize),
        sums: &mut [Value],
    ) -> Computed<Hash> {
        let mut digests = vec![0u32; self.ids.len()];
        for (index, (chunk, sum)) in self.chunks.iter().zip(sums).enumerate() {
            let inputs = [gradients[index].clone(), moments.second[index].clone(), sum.clone()];
            let name = format_args!("the rounding of chunk {index} of the gradient");
            let [rounded, digest] = exactly(t.unit(name, (&inputs, 0), &|_, bytes| {
                let (mut gradients, mut sums) =
                    (floats(&bytes[0]), numbers(&bytes[2], i32::from_le_bytes));
                let (level, place) =
                    (moments.levels[chunk.tensor], (place, salt, offset + chunk.range.start));
                let digest =
                    kernels::round(level, place, (&mut gradients, &floats(&bytes[1])), &mut sums);
                Ok(vec![encoded(&sums, i32::to_le_bytes), digest.to_le_bytes().into()])
            })?)?;
            let digest = numbers(t.read(&digest)?, u32::from_le_bytes).pop().or_failed()?;
            (*sum, digests[chunk.tensor]) = (rounded, digests[chunk.tensor].wrapping_add(digest));
        }
        Ok(combined_digest(&digests))
    }

    /// Returns the size of the part of the optimiser's state that precedes the moments, in bytes.
    pub(super) const fn header_bytes(&self) -> usize {
        POWERS_BYTES + 8 * self.ids.len()
    }

    /// Returns the state of an optimiser that has taken no step.
    pub(super) fn initial_state(&self, t: &mut Tracer<'_>) -> Computed<Value> {
        let parts = [
            encoded(&[1.0; 2], f64::to_le_bytes).into(),
            t.zeros(8 * (self.ids.len() + self.values()))?,
        ];
        t.join("the optimiser's state", &parts)
    }

    /// Reads a state in the format of `Transformer::optimiser_state`.
    pub(super) fn moments(&self, t: &mut Tracer<'_>, state: &Value) -> Computed<Moments> {
        let (header, bytes) = (self.header_bytes(), 4 * self.values());
        require(state.len() == header + 2 * bytes)?;
        let ranges = std::iter::once(0..header)
            .chain(self.ranges(header))
            .chain(self.ranges(header + bytes));
        let mut first = t.cut("the optimiser's state", state, &ranges.collect::<Vec<_>>())?;
        let (second, header) = (first.split_off(1 + self.chunks.len()), t.read(&first.remove(0))?);
        let (powers, levels) = header.bytes().split_at_checked(POWERS_BYTES).or_failed()?;
        let powers = numbers(powers, f64::from_le_bytes).try_into().or_failed()?;
        Ok(Moments { powers, levels: floats(levels).as_chunks().0.to_vec(), first, second })
    }

    /// Returns the sum over each tensor of the sums of the pieces of its chunks.
    fn tensor_sums(
        &self,
        t: &mut Tracer<'_>,
        (name, arrays): (&str, &[&[Value]]),
        piece_sums: &impl Fn(&Chunk, &[Vec<f32>]) -> Vec<f32>,
    ) -> Computed<Vec<f32>> {
        let mut pieces = vec![Vec::new(); self.ids.len()];
        for (index, chunk) in self.chunks.iter().enumerate() {
            let inputs: Vec<&Value> = arrays.iter().map(|array| &array[index]).collect();
            let sums = t.map(format_args!("the {name} of chunk {index}"), &inputs, &|bytes| {
                Ok(exact_bytes(&piece_sums(chunk, &bytes.iter().map(floats).collect::<Vec<_>>())))
            })?;
            pieces[chunk.tensor].extend(floats(t.read(&sums)?));
        }
        Ok(pieces.iter().map(|sums| add_in_order(sums)).collect())
    }

    /// Takes an AdamW step, and returns the weights, the optimiser's state and one byte that is 1 if
    /// the weights are finite. Only step-synchronous training has `levels`.
    pub(super) fn update(
        &self,
        t: &mut Tracer<'_>,
        (settings, rate, has_levels): (AdamW, f32, bool),
        (weights, moments): (&[Value], &Moments),
        gradients: &[Value],
    ) -> Computed<Vec<Value>> {
        let mut update = Update::new(settings, moments.powers, rate);
        if update.clip_norm.is_some() {
            update.clip(&self.tensor_sums(t, ("gradient norm", &[gradients]), &|_, of| {
                kernels::piece_squares(&of[0])
            })?);
        }
        let ([mut updated, mut first, mut second], mut is_finite) =
            (<[Vec<Value>; 3]>::default(), true);
        for index in 0..self.chunks.len() {
            let inputs = [weights, gradients, &moments.first, &moments.second]
                .map(|array| array[index].clone());
            let name = format_args!("the optimiser's step for chunk {index}");
            let [w, m, v, finite] = exactly(t.unit(name, (&inputs, 0), &|_, bytes| {
                let mut arrays = std::array::from_fn(|index| floats(&bytes[index]));
                let (is_finite, [w, _, m, v]) = (update.apply(&mut arrays), arrays);
                Ok(vec![exact_bytes(&w), exact_bytes(&m), exact_bytes(&v), vec![is_finite.into()]])
            })?)?;
            is_finite &= t.read(&finite)?.bytes() == [1];
            updated.push(w);
            first.push(m);
            second.push(v);
        }
        let levels =
            if has_levels { self.levels(t, gradients, &second)? } else { moments.levels.clone() };
        let header =
            [encoded(&update.powers, f64::to_le_bytes), exact_bytes(levels.as_flattened())]
                .concat();
        let state =
            t.join("the optimiser's state", &[vec![header.into()], first, second].concat())?;
        Ok(vec![t.join("the weights", &updated)?, state, vec![u8::from(is_finite)].into()])
    }

    fn levels(
        &self,
        t: &mut Tracer<'_>,
        gradients: &[Value],
        second: &[Value],
    ) -> Computed<Vec<[f32; 2]>> {
        let mut counts = vec![0; self.ids.len()];
        self.chunks.iter().for_each(|chunk| counts[chunk.tensor] = chunk.within.end);
        let sums = self.tensor_sums(t, ("mean second moment", &[second]), &|_, of| {
            kernels::piece_sums(&of[0])
        })?;
        let floors: Vec<f32> =
            sums.iter().zip(&counts).map(|(sum, count)| kernels::floor(*sum, *count)).collect();
        let squares =
            self.tensor_sums(t, ("gradient level", &[gradients, second]), &|chunk, of| {
                kernels::piece_relative_squares(&of[0], &of[1], floors[chunk.tensor])
            })?;
        Ok((0..counts.len()).map(|of| [floors[of], squares[of] / counts[of] as f32]).collect())
    }
}
