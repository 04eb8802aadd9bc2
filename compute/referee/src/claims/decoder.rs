//! The forward and backward passes of one sequence in a training, sublayer by sublayer.
//!
//! Activations are divided into bands of rows. Only attention needs all bands at once, and the
//! embedding and the output head are also divided into tiles of the vocabulary.

use super::{
    stream::{Arithmetic, Stream},
    tensors::{self, Tensors, tile_rows},
};
use crate::{
    host::{Host, RefereeLimits},
    trace::{Computed, OrFailed as _, Tracer, exactly},
    value::{Bytes, Value, canonical_bytes, encoded, exact_bytes, floats, joined_floats, ranges},
};
use matrixai_kernels::exact::{Floats, InstructionSet};
use matrixai_language::{
    transformer::{
        stage::NO_TARGET,
        units::{BAND_ROWS, PartialModel},
    },
    tree,
};
use matrixai_model::{
    plan::{ExtendedMixer, Plan, TensorId},
    weights::StoredTensor,
};
use std::{collections::BTreeMap, fmt::Arguments, ops::Range};

/// The activations of a sequence, or their gradient.
pub(super) type Bands = Vec<Value>;
/// A tensor and the position of one of its tiles.
pub(super) type Tile = (TensorId, usize);
/// The gradient of each trainable tile so far.
pub(super) type Gradients = BTreeMap<Tile, Value>;
/// The tensor under which the gradient of the token embedding is kept apart from that of a tied
/// output head, until the end of a batch.
pub(super) const EMBEDDED: TensorId = TensorId::MAX;

type ModelFn<'a> =
    dyn Fn(&mut Host<'_>, &mut PartialModel<'_>, &[Bytes]) -> Computed<Vec<Vec<u8>>> + 'a;

#[derive(Clone)]
pub(super) struct Decoder<'a> {
    pub(super) plan: &'a Plan,
    pub(super) tensors: Tensors,
    pub(super) limits: RefereeLimits,
    /// The lengths of the branches with which the rows end, if they form a `TokenTree`.
    pub(super) branches: Vec<usize>,
}

/// The results of a forward pass.
pub(super) struct Forward {
    /// The input of each sublayer, followed by the output of the last.
    pub(super) streams: Vec<Bands>,
    /// The output of the last sublayer with the channels, each of which is written at most once.
    pub(super) output: Stream,
    /// The sums of rows that make up a stage's witness, as little-endian u64.
    pub(super) witness: Vec<Value>,
}

impl<'a> Decoder<'a> {
    pub(super) const fn new(plan: &'a Plan, tensors: Tensors, limits: RefereeLimits) -> Self {
        Self { plan, tensors, limits, branches: Vec::new() }
    }

    /// Pairs a sublayer with the branches, which matter only to attention. Other sublayers get single
    /// bands.
    fn sublayer(&self, index: usize) -> (usize, &[usize]) {
        (index, if self.plan.sublayers[index].is_attention { &self.branches } else { &[] })
    }

    pub(super) fn value(&self, (id, tile): Tile) -> Computed<Value> {
        self.tensors.get(&id).and_then(|tensor| tensor.tiles.get(tile)).cloned().or_failed()
    }

    /// Gives tiles their formats.
    pub(super) fn stored(&self, tiles: &[Tile], bytes: &[Bytes]) -> Vec<(TensorId, StoredTensor)> {
        let stored = |((id, _), bytes): (&Tile, &Bytes)| {
            (*id, self.tensors[id].format.with_bytes(bytes.clone()))
        };
        tiles.iter().zip(bytes).map(stored).collect()
    }

    /// Returns the name and the groups of bands of a sublayer, each of which is one unit.
    pub(super) fn parts_of(&self, index: usize, bands: usize) -> Vec<(String, Range<usize>)> {
        let name = |part: &Range<usize>| match self.plan.sublayers[index].is_attention {
            true if self.is_recurrent(index) => {
                format!("the Gated DeltaNet of layer {}", index / 2)
            }
            true => format!("the attention of layer {}", index / 2),
            false => format!(
                "the feed-forward network of layer {} from token {}",
                index / 2,
                part.start * BAND_ROWS
            ),
        };
        let together = if self.plan.sublayers[index].is_attention { bands.max(1) } else { 1 };
        ranges(bands, together).into_iter().map(|part| (name(&part), part)).collect()
    }

    fn is_recurrent(&self, index: usize) -> bool {
        matches!(self.plan.sublayers[index].mixer, Some(ExtendedMixer::DeltaNet(_)))
    }

    /// Estimates the operations of a sublayer's forward pass.
    pub(super) fn ops(&self, index: usize, x: &[Value]) -> u64 {
        let rows = (x.iter().map(Value::len).sum::<usize>() / 4 / self.plan.width()) as u64;
        let (sublayer, layer) = (&self.plan.sublayers[index], index / 2);
        let weights: usize =
            sublayer.unrouted_tensors().map(|id| self.plan.tensors[id].range.len()).sum();
        let mixing = if sublayer.is_attention {
            self.plan.decoder.mixer_ops(layer..layer + 1, rows)
        } else {
            0
        };
        rows.saturating_mul(2 * weights as u64 + mixing)
    }

    /// Divides rows into bands.
    pub(super) fn bands(&self, rows: &[f32], encode: fn(&[f32]) -> Vec<u8>) -> Vec<Vec<u8>> {
        rows.chunks(BAND_ROWS * self.plan.width()).map(encode).collect()
    }

    /// Runs a unit on a model that has only some tiles. Those with an entry in `gradients` are
    /// trainable, and their entries are updated.
    fn unit(
        &self,
        t: &mut Tracer<'_>,
        name: Arguments<'_>,
        (tiles, gradients): (&[Tile], &mut Gradients),
        (inputs, ops): (&[Value], u64),
        run: &ModelFn<'_>,
    ) -> Computed<Vec<Value>> {
        let (trained, frozen): (Vec<Tile>, Vec<Tile>) =
            tiles.iter().partition(|of| gradients.contains_key(of));
        let mut all = inputs.to_vec();
        for tile in frozen.iter().chain(&trained) {
            all.push(self.value(*tile)?);
        }
        all.extend(trained.iter().map(|tile| gradients[tile].clone()));
        let mut outputs = t.unit(name, (&all, ops), &|host, bytes| {
            let (inputs, rest) = bytes.split_at(inputs.len());
            let (of_frozen, rest) = rest.split_at(frozen.len());
            let (of_trained, sums) = rest.split_at(trained.len());
            let (frozen, trained) =
                (self.stored(&frozen, of_frozen), self.stored(&trained, of_trained));
            let mut model = PartialModel::new(self.plan, frozen, &trained, joined_floats(sums));
            let (mut outputs, mut rest) = (run(host, &mut model, inputs)?, &model.gradients[..]);
            for sum in sums {
                outputs.push(canonical_bytes(rest.split_off(..sum.bytes().len() / 4).or_failed()?));
            }
            Ok(outputs)
        })?;
        let sums = outputs.split_off(outputs.len().checked_sub(trained.len()).or_failed()?);
        gradients.extend(trained.into_iter().zip(sums));
        Ok(outputs)
    }

    /// Returns the positions of the tokens whose embeddings are in each tile of this many rows.
    pub(super) fn by_tile(ids: &[u32], rows: usize) -> BTreeMap<usize, Vec<usize>> {
        let mut tiles = BTreeMap::<_, Vec<_>>::new();
        (0..ids.len()).for_each(|position| {
            tiles.entry(ids[position] as usize / rows).or_default().push(position)
        });
        tiles
    }

    /// Returns the embeddings of a sequence, which are the same in training and in inference.
    pub(super) fn embed(&self, t: &mut Tracer<'_>, ids: &[u32]) -> Computed<Bands> {
        let (plan, simd, by_tile) = (
            self.plan,
            InstructionSet::fastest(),
            Self::by_tile(ids, tile_rows(self.plan, self.limits)),
        );
        let (width, rows, mut found) = (plan.width(), tile_rows(plan, self.limits), Vec::new());
        for (tile, positions) in &by_tile {
            let name = format_args!("the lookup of embeddings in tile {tile}");
            found.push(t.map(name, &[&self.value((plan.embedding, *tile))?], &|bytes| {
                let (stored, mut x) = (
                    self.stored(&[(plan.embedding, *tile)], bytes),
                    vec![0.0; positions.len() * width],
                );
                for (position, row) in positions.iter().zip(x.chunks_mut(width)) {
                    simd.widen(&stored[0].1.matrix(), ids[*position] as usize % rows, 0, row);
                }
                Ok(exact_bytes(&x))
            })?);
        }
        let learned: Vec<Tile> = plan.positions.into_iter().map(|id| (id, 0)).collect();
        for tile in &learned {
            found.push(self.value(*tile)?);
        }
        t.unit(format_args!("the embeddings"), (&found, 0), &|_, bytes| {
            let (found, learned) = (
                joined_floats(&bytes[..by_tile.len()]),
                self.stored(&learned, &bytes[by_tile.len()..]),
            );
            let (mut x, mut addend) = (vec![0.0; ids.len() * width], vec![0.0; width]);
            let positions = tree::positions(ids.len(), &self.branches);
            for (index, found) in by_tile.values().flatten().zip(found.chunks(width)) {
                let row = &mut x[index * width..][..width];
                row.copy_from_slice(found);
                plan.embedding_scale().into_iter().for_each(|scale| simd.scale(row, scale));
                for (_, stored) in &learned {
                    simd.widen(&stored.matrix(), positions[*index], 0, &mut addend);
                    simd.add(row, &addend);
                }
            }
            Ok(self.bands(&x, exact_bytes))
        })
    }

    pub(super) fn forward(
        &self,
        t: &mut Tracer<'_>,
        layers: &Range<usize>,
        x: Stream,
    ) -> Computed<Forward> {
        let mut pass =
            Forward { streams: vec![x.residual.clone()], output: x, witness: Vec::new() };
        for index in 2 * layers.start..2 * layers.end {
            let (tiles, channel) = (
                whole(tensors::of_sublayer(self.plan, index)),
                self.plan.sublayers[index].channel(),
            );
            for (name, part) in self.parts_of(index, pass.output.residual.len()) {
                let (model, x) =
                    ((&tiles[..], &mut Gradients::new()), pass.output.part(&part, channel)?);
                let inputs = (&x[..], self.ops(index, &x[..part.len()]));
                let mut y =
                    self.unit(t, format_args!("{name}"), model, inputs, &|host, model, bytes| {
                        let [x, carried] = Self::joined(bytes, part.len());
                        let ([y, carried], sums) = model.sublayer(
                            host.scope(),
                            self.sublayer(index),
                            ([&x, &carried], None),
                        )?;
                        Ok([
                            self.banded(index, [&y, &carried], Arithmetic::Training),
                            vec![encoded(&sums, u64::to_le_bytes)],
                        ]
                        .concat())
                    })?;
                pass.witness.extend(y.pop());
                pass.output.replace(&part, channel, &y)?;
            }
            pass.streams.push(pass.output.residual.clone());
        }
        Ok(pass)
    }

    /// Returns the gradient of the first sublayer's input, from that of the last one's output.
    pub(super) fn backward(
        &self,
        t: &mut Tracer<'_>,
        (layers, pass): (&Range<usize>, &Forward),
        mut g: Stream,
        gradients: &mut Gradients,
    ) -> Computed<Stream> {
        let mut x = pass.output.clone();
        for (index, residual) in (2 * layers.start..2 * layers.end).zip(&pass.streams).rev() {
            let (tiles, channel) = (
                whole(tensors::of_sublayer(self.plan, index)),
                self.plan.sublayers[index].channel(),
            );
            x.residual.clone_from(residual);
            for (name, part) in self.parts_of(index, residual.len()) {
                let inputs = [x.part(&part, channel)?, g.part(&part, channel)?].concat();
                let inputs =
                    (&inputs[..], self.ops(index, &residual[part.clone()]).saturating_mul(3));
                let name = format_args!("the backward pass of {name}");
                let dx =
                    self.unit(t, name, (&tiles, gradients), inputs, &|host, model, bytes| {
                        let (x, g) = bytes.split_at(bytes.len() / 2);
                        let ([x, carried], [g, of_carried]) =
                            (Self::joined(x, part.len()), Self::joined(g, part.len()));
                        let inputs = ([&x[..], &carried], Some([&g[..], &of_carried]));
                        let ([dx, of_carried], _) =
                            model.sublayer(host.scope(), self.sublayer(index), inputs)?;
                        Ok(self.banded(index, [&dx, &of_carried], Arithmetic::Training))
                    })?;
                g.replace(&part, channel, &dx)?;
            }
        }
        Ok(g)
    }

    /// Returns the loss of each target. With `shares`, which has an entry for each row, it also returns
    /// the gradient of `x` for the sum of the losses times their shares.
    pub(super) fn loss(
        &self,
        t: &mut Tracer<'_>,
        (x, targets): (&[Value], &[u32]),
        shares: Option<&[f32]>,
        gradients: &mut Gradients,
    ) -> Computed<(Vec<f32>, Bands)> {
        let (norm, mut losses, mut dx) =
            (whole(tensors::of_final_norm(self.plan)), Vec::new(), Vec::new());
        for (band, (x, targets)) in x.iter().zip(targets.chunks(BAND_ROWS)).enumerate() {
            let counted = targets.iter().copied().enumerate().filter(|(_, id)| *id != NO_TARGET);
            let (targets, first) = (counted.collect::<Vec<_>>(), band * BAND_ROWS);
            let mut g = Value::zeros(4 * targets.len() * self.plan.width());
            if !targets.is_empty() {
                let rows = self.final_norm(t, (x, first), &targets)?;
                let of_targets =
                    |all: &[f32]| Vec::from_iter(targets.iter().map(|(row, _)| all[first + row]));
                let shares = shares.map(of_targets);
                let mut logits =
                    self.cross_entropy(t, (&rows, first), &targets, shares.as_deref())?;
                losses.extend(floats(t.read(&logits.pop().or_failed()?)?));
                for (tile, logits) in logits.into_iter().enumerate() {
                    let name = format_args!(
                        "the backward pass of tile {tile} of the output layer from token {first}"
                    );
                    let (model, inputs) = (
                        (&[(self.plan.head.weight, tile)][..], &mut *gradients),
                        [rows.clone(), logits, g],
                    );
                    [g] = exactly(self.unit(
                        t,
                        name,
                        model,
                        (&inputs, 0),
                        &|host, model, bytes| {
                            let mut dx = floats(&bytes[2]);
                            model.logits_backward(
                                host.scope(),
                                (&floats(&bytes[0]), &floats(&bytes[1])),
                                &mut dx,
                            )?;
                            Ok(vec![canonical_bytes(&dx)])
                        },
                    )?)?;
                }
            }
            if shares.is_some() {
                let name = format_args!("the backward pass of the final norm from token {first}");
                dx.extend(self.unit(
                    t,
                    name,
                    (&norm, gradients),
                    (&[x.clone(), g], 0),
                    &|host, model, bytes| {
                        let inputs = (&floats(&bytes[0])[..], &floats(&bytes[1])[..]);
                        Ok(vec![canonical_bytes(&model.final_norm_backward(
                            host.scope(),
                            inputs,
                            &targets,
                        )?)])
                    },
                )?);
            }
        }
        Ok((losses, dx))
    }

    /// Returns the normalised rows of a band, which starts at row `first`, that have these targets.
    pub(super) fn final_norm(
        &self,
        t: &mut Tracer<'_>,
        (x, first): (&Value, usize),
        targets: &[(usize, u32)],
    ) -> Computed<Value> {
        let (name, norm) = (
            format_args!("the final norm from token {first}"),
            whole(tensors::of_final_norm(self.plan)),
        );
        let (model, inputs) = ((&norm[..], &mut Gradients::new()), (std::slice::from_ref(x), 0));
        let outputs = self.unit(t, name, model, inputs, &|host, model, x| {
            Ok(vec![canonical_bytes(&model.final_norm(host.scope(), &floats(&x[0]), targets)?)])
        })?;
        exactly(outputs).map(|[rows]| rows)
    }

    /// Returns the logits of normalised rows in tiles, and the columns of each tile.
    pub(super) fn logits(
        &self,
        t: &mut Tracer<'_>,
        (rows, first): (&Value, usize),
    ) -> Computed<(Vec<Value>, Vec<Range<usize>>)> {
        let (head, mut logits) = (self.plan.head, Vec::new());
        let tiles = ranges(head.outputs, tile_rows(self.plan, self.limits));
        for (tile, columns) in tiles.iter().enumerate() {
            let name = format_args!("tile {tile} of the output layer from token {first}");
            let model = (&[(head.weight, tile)][..], &mut Gradients::new());
            logits.extend(self.unit(
                t,
                name,
                model,
                (std::slice::from_ref(rows), 0),
                &|host, model, x| {
                    Ok(vec![canonical_bytes(&model.logits(
                        host.scope(),
                        &floats(&x[0]),
                        columns.len(),
                    )?)])
                },
            )?);
        }
        Ok((logits, tiles))
    }

    /// Returns the gradient of each tile's logits if `shares` are given, followed by the losses.
    fn cross_entropy(
        &self,
        t: &mut Tracer<'_>,
        (rows, first): (&Value, usize),
        targets: &[(usize, u32)],
        shares: Option<&[f32]>,
    ) -> Computed<Vec<Value>> {
        let (head, (logits, tiles)) = (self.plan.head, self.logits(t, (rows, first))?);
        let name = format_args!("the loss from token {first}");
        self.unit(t, name, (&[], &mut Gradients::new()), (&logits, 0), &|host, model, bytes| {
            // Softmax needs rows that are padded to whole SIMD vectors.
            let pitch = head.outputs.next_multiple_of(16);
            let mut logits = Floats::zeros(targets.len() * pitch);
            interleave(bytes, &tiles, (&mut logits, pitch));
            let losses =
                model.cross_entropy(host.scope(), (&mut logits, pitch), targets, shares)?;
            let tile = |columns: &Range<usize>| {
                logits
                    .chunks(pitch)
                    .flat_map(|row| canonical_bytes(&row[columns.clone()]))
                    .collect()
            };
            let gradients = tiles.iter().filter(|_| shares.is_some()).map(tile);
            Ok(gradients.chain([canonical_bytes(&losses)]).collect())
        })
    }

    /// Adds the gradient of a sequence's embeddings to those of their tensors, if they are trainable.
    pub(super) fn embed_backward(
        &self,
        t: &mut Tracer<'_>,
        (ids, g): (&[u32], &[Value]),
        gradients: &mut Gradients,
    ) -> Computed<()> {
        let (width, rows, simd) =
            (self.plan.width(), tile_rows(self.plan, self.limits), InstructionSet::fastest());
        let row_of = |position: &usize| (*position, ids[*position] as usize % rows);
        let by_tile = Self::by_tile(ids, tile_rows(self.plan, self.limits));
        let tokens = by_tile
            .iter()
            .map(|(tile, positions)| ((EMBEDDED, *tile), positions.iter().map(row_of).collect()));
        let positions = || tree::positions(ids.len(), &self.branches).into_iter().enumerate();
        let learned = self.plan.positions.map(|id| ((id, 0), positions().collect::<Vec<_>>()));
        for (tile, rows) in tokens.chain(learned) {
            let Some(sum) = gradients.get_mut(&tile) else { continue };
            let inputs: Vec<&Value> = g.iter().chain([&*sum]).collect();
            *sum = t.map(
                format_args!("the gradient of tile {} of the embeddings", tile.1),
                &inputs,
                &|bytes| {
                    let mut sum = floats(&bytes[g.len()]);
                    for (from, to) in &rows {
                        let mut g = floats(
                            &bytes[from / BAND_ROWS].bytes()[4 * width * (from % BAND_ROWS)..]
                                [..4 * width],
                        );
                        self.plan
                            .embedding_scale()
                            .into_iter()
                            .for_each(|scale| simd.scale(&mut g, scale));
                        simd.add(&mut sum[to * width..][..width], &g);
                    }
                    Ok(canonical_bytes(&sum))
                },
            )?;
        }
        Ok(())
    }
}

/// Returns the only tile of each of these tensors.
pub(super) fn whole(ids: Vec<TensorId>) -> Vec<Tile> {
    ids.into_iter().map(|id| (id, 0)).collect()
}

/// Copies the logits of tiles to their columns in rows of `pitch` values.
pub(super) fn interleave(
    tiles: &[Bytes],
    columns: &[Range<usize>],
    (logits, pitch): (&mut [f32], usize),
) {
    for (tile, columns) in tiles.iter().zip(columns) {
        for (row, from) in logits.chunks_mut(pitch).zip(floats(tile).chunks(columns.len())) {
            row[columns.clone()].copy_from_slice(from);
        }
    }
}

/// Adds the losses of one sequence's tokens in order, as training does.
pub(super) fn sequence_loss(losses: &[f32]) -> f64 {
    losses.iter().fold(0.0, |sum, &loss| sum + f64::from(loss))
}
