//! The layers of a model on the CPU, over the rows of several sequences at once.

mod delta_net;
mod extended;
mod linear;

use super::{
    attention::{Attention, KvCache},
    costs::{HEAVY, LIGHT},
    extended::ExtendedLayers,
    layers::{Columns, Layers, Normalised},
    micro_batch::MicroBatch,
    store::ParameterStore,
    witness::row_bits,
};
use matrixai_kernels::{
    Stopped,
    exact::{Activation, Floats, Matrix, MatrixMut, PoolScope, ProjectionScratch},
};
use matrixai_model::plan::{Linear, Norm, Plan, TensorId};
use matrixai_training::math::detlog;
use std::{borrow::Cow, collections::BTreeMap, iter};

/// The number of matrix columns that one thread sums over all rows.
const STRIP_COLUMNS: usize = 384;

/// The buffers whose contents last for one operation.
#[derive(Debug, Default)]
pub(super) struct CpuScratch {
    /// Rows as wide as a layer's input or a norm.
    rows: Floats,
    /// The gradient of a LoRA adapter's inner activations.
    low_rank: Floats,
    quantised: ProjectionScratch,
    /// The intermediate results of extended layers.
    extended: [Floats; 2],
}

/// The resources that every layer uses: threads, parameters, gradients and scratch buffers.
pub(super) struct CpuLayers<'a> {
    pub(super) plan: &'a Plan,
    pub(super) scope: PoolScope<'a>,
    pub(super) store: &'a ParameterStore,
    /// The gradients of all trainable parameters.
    pub(super) gradients: &'a mut [f32],
    pub(super) scratch: &'a mut CpuScratch,
    pub(super) attention: &'a mut Attention,
    /// The KV cache that the attention continues, if any.
    pub(super) kv_cache: Option<&'a mut KvCache>,
    /// The gradients of the token embedding's rows in the current batch.
    pub(super) embedded: BTreeMap<u32, Vec<f32>>,
}

impl Layers for CpuLayers<'_> {
    type Buffer = Floats;

    fn extended(&mut self) -> &mut dyn ExtendedLayers<Floats> {
        self
    }

    fn fit(&mut self, buffer: &mut Floats, length: usize) {
        buffer.fit(length);
    }

    fn fill(&mut self, buffer: &mut Floats, value: f32) {
        buffer.fill(value);
    }

    fn write(&mut self, values: &[f32], to: &mut Floats) {
        to.fit(values.len()).copy_from_slice(values);
    }

    fn read(&mut self, buffer: &Floats) -> Result<Vec<f32>, Stopped> {
        Ok(buffer.to_vec())
    }

    fn row_bits(&mut self, x: &Floats, width: usize) -> Result<Vec<u64>, Stopped> {
        Ok(x.chunks(width).map(row_bits).collect())
    }

    fn copy(&mut self, x: &Floats, to: &mut Floats) {
        self.write(x, to);
    }

    fn add(&mut self, x: &Floats, to: &mut Floats) -> Result<(), Stopped> {
        self.add_matrix(to, Matrix::new(x, self.plan.width()))
    }

    fn begin(&mut self, _: &MicroBatch) {}

    fn embed(&mut self, micro_batch: &MicroBatch, out: &mut Floats) -> Result<(), Stopped> {
        let Self { plan, store, .. } = *self;
        let (width, embedding_scale) = (plan.width(), plan.embedding_scale());
        let positions = plan.positions.map(|id| Matrix::new(store.values(id), width));
        self.scope.rows([shaped(out, micro_batch.rows(), width)], LIGHT, &|simd, row, [x]| {
            store.copy_row(simd, plan.embedding, micro_batch.ids[row] as usize, x);
            if let Some(scale) = embedding_scale {
                simd.scale(x, scale);
            }
            if let Some(positions) = positions {
                simd.add(x, positions.row(micro_batch.positions[row]));
            }
        })
    }

    fn embed_backward(&mut self, micro_batch: &MicroBatch, g: &mut Floats) {
        let Self { plan, scope, store, gradients, embedded, .. } = self;
        if store.gradient(plan.embedding, gradients).is_none() {
            return;
        }
        let (simd, width) = (scope.instructions(), plan.width());
        if let Some(scale) = plan.embedding_scale() {
            simd.scale(g, scale);
        }
        for (row, g) in g.chunks_exact(width).enumerate() {
            simd.add(embedded.entry(micro_batch.ids[row]).or_insert_with(|| vec![0.0; width]), g);
            if let Some(gradient) = plan.positions.and_then(|id| store.gradient(id, gradients)) {
                simd.add(&mut gradient[micro_batch.positions[row] * width..][..width], g);
            }
        }
    }

    fn end_batch(&mut self) {
        if let Some(gradient) = self.store.gradient(self.plan.embedding, self.gradients) {
            let mut gradient = MatrixMut::new(gradient, self.plan.width());
            for (id, sum) in std::mem::take(&mut self.embedded) {
                self.scope.instructions().add(gradient.row(id as usize), &sum);
            }
        }
    }

    fn scale_gradients(&mut self, factor: f32) {
        self.scope.instructions().scale(self.gradients, factor);
    }

    fn project(
        &mut self,
        layers: &[Linear],
        x: &Floats,
        (y, columns): (&mut Floats, Columns),
    ) -> Result<(), Stopped> {
        self.project_rows(layers, Matrix::new(x, layers[0].inputs), part_mut(y, columns))
    }

    fn adapt(
        &mut self,
        layer: &Linear,
        x: &Floats,
        low_rank: &mut Floats,
        y: Option<(&mut Floats, Columns)>,
    ) -> Result<(), Stopped> {
        let y = y.map(|(y, columns)| part_mut(y, columns));
        self.adapt_rows(layer, Matrix::new(x, layer.inputs), low_rank, y)
    }

    fn linear_backward(
        &mut self,
        layer: &Linear,
        (x, low_rank): (&Floats, &Floats),
        (g, columns): (&Floats, Columns),
        ends: &[usize],
        (dx, adds): (&mut Floats, bool),
    ) -> Result<(), Stopped> {
        let (dx, x) = (dx.fit(x.len()), Matrix::new(x, layer.inputs));
        self.linear_rows_backward(layer, (x, low_rank), part(g, columns), ends, (dx, adds))
    }

    fn norm(
        &mut self,
        norm: &Norm,
        x: &Floats,
        y: &mut Floats,
        Normalised { unit, factors }: &mut Normalised<Floats>,
    ) -> Result<(), Stopped> {
        let (weight, bias) =
            (&*norm_weight(self.store, norm), norm.bias.map(|id| self.store.values(id)));
        let (x, width) = (Matrix::new(x, weight.len()), weight.len());
        let results = [(y, width), (unit, width), (factors, 1)];
        self.scope.rows(
            results.map(|(buffer, width)| shaped(buffer, x.rows(), width)),
            2 * LIGHT,
            &|simd, row, [y, unit, factor]| {
                factor[0] = simd.norm(x.row(row), weight, bias.is_some(), norm.epsilon, unit, y);
                if let Some(bias) = bias {
                    simd.add(y, bias);
                }
            },
        )
    }

    fn norm_backward(
        &mut self,
        norm: &Norm,
        saved: &Normalised<Floats>,
        g: &mut Floats,
        ends: &[usize],
        dx: &mut Floats,
    ) -> Result<(), Stopped> {
        let weight = &*norm_weight(self.store, norm);
        let (unit, width) = (Matrix::new(&saved.unit, weight.len()), weight.len());
        self.add_column_sums(norm.weight, Matrix::new(g, width), Some(unit), ends)?;
        if let Some(bias) = norm.bias {
            self.add_column_sums(bias, Matrix::new(g, width), None, ends)?;
        }
        self.scope.rows(
            [MatrixMut::new(g, width), MatrixMut::new(dx, width)],
            2 * LIGHT,
            &|simd, row, [g, dx]| {
                simd.norm_backward(
                    g,
                    weight,
                    norm.bias.is_some(),
                    unit.row(row),
                    saved.factors[row],
                );
                simd.add(dx, g);
            },
        )
    }

    fn norm_in_place(
        &mut self,
        norm: &Norm,
        (x, columns): (&mut Floats, Columns),
        saved: &mut Normalised<Floats>,
    ) -> Result<(), Stopped> {
        let (weight, x) = (&*norm_weight(self.store, norm), part_mut(x, columns));
        self.norm_heads((weight, norm.epsilon), x, saved)
    }

    fn norm_in_place_backward(
        &mut self,
        norm: &Norm,
        saved: &Normalised<Floats>,
        (g, columns): (&mut Floats, Columns),
        ends: &[usize],
    ) -> Result<(), Stopped> {
        let weight = &*norm_weight(self.store, norm);
        let unit = Matrix::new(&saved.unit, columns.range.len());
        self.add_column_sums(norm.weight, part(g, columns.clone()), Some(unit), ends)?;
        self.norm_heads_backward(weight, saved, part_mut(g, columns))
    }

    fn attend(
        &mut self,
        (block, micro_batch): (usize, &MicroBatch),
        qkv: &mut Floats,
        out: &mut Floats,
    ) -> Result<(), Stopped> {
        let width = out.len() / micro_batch.rows();
        let (kv_cache, out) =
            (self.kv_cache.as_mut().map(|all| all.block(block)), MatrixMut::new(out, width));
        let attention = self.attention.of_layer(block);
        attention.rotate(&mut self.scope, micro_batch, qkv, (1.0, true))?;
        attention.forward(&mut self.scope, micro_batch, qkv, kv_cache, out)
    }

    fn attend_backward(
        &mut self,
        (block, micro_batch): (usize, &MicroBatch),
        [qkv, out, g]: [&Floats; 3],
        to: &mut Floats,
    ) -> Result<(), Stopped> {
        let attention = self.attention.of_layer(block);
        attention.backward(&mut self.scope, micro_batch, [qkv, out, g], to.fit(qkv.len()))?;
        attention.rotate(&mut self.scope, micro_batch, to, (-1.0, true))
    }

    fn activate(
        &mut self,
        function: Activation,
        (x, width): (&Floats, usize),
        y: &mut Floats,
    ) -> Result<(), Stopped> {
        let (x, y) = (Matrix::new(x, width), MatrixMut::new(y, function.output_width(width)));
        self.scope.rows([y], HEAVY, &|simd, row, [y]| function.forward(simd, x.row(row), y))
    }

    fn activate_backward(
        &mut self,
        function: Activation,
        (x, width): (&mut Floats, usize),
        g: &Floats,
    ) -> Result<(), Stopped> {
        let (x, g) = (MatrixMut::new(x, width), Matrix::new(g, function.output_width(width)));
        self.scope.rows([x], HEAVY, &|simd, row, [x]| function.backward(simd, x, g.row(row)))
    }

    fn gather(&mut self, targets: &[(usize, u32)], x: &Floats, to: &mut Floats) {
        let width = self.plan.width();
        for (to, (row, _)) in to.fit(targets.len() * width).chunks_exact_mut(width).zip(targets) {
            to.copy_from_slice(&x[row * width..][..width]);
        }
    }

    fn cross_entropy(
        &mut self,
        targets: &[(usize, u32)],
        (logits, Columns { pitch, range }): (&mut Floats, Columns),
        shares: Option<&[f32]>,
        losses: &mut [f32],
    ) -> Result<(), Stopped> {
        let matrices = [MatrixMut::new(logits, pitch), MatrixMut::new(losses, 1)];
        let cap = self.plan.logit_cap().filter(|_| shares.is_some());
        self.scope.rows(matrices, HEAVY, &|simd, row, [logits, loss]| {
            let target = targets[row].1 as usize;
            let wanted = logits[..range.end][target];
            let capped = cap.map(|cap| (logits[..range.end].to_vec(), cap));
            loss[0] = token_loss(simd.softmax(logits, range.end, 1.0), wanted);
            if let Some(shares) = shares {
                logits[target] -= 1.0;
                simd.scale(logits, shares[row]);
            }
            if let Some((capped, cap)) = capped {
                simd.soft_cap_backward(logits, &capped, cap);
            }
        })
    }

    fn scatter(&mut self, targets: &[(usize, u32)], x: &Floats, to: &mut Floats) {
        let width = self.plan.width();
        for (from, (row, _)) in x.chunks_exact(width).zip(targets) {
            to[row * width..][..width].copy_from_slice(from);
        }
    }
}

impl CpuLayers<'_> {
    /// Applies RMSNorm with this weight and epsilon to each head of `x` in place.
    fn norm_heads(
        &mut self,
        (weight, epsilon): (&[f32], f32),
        x: MatrixMut<'_>,
        saved: &mut Normalised<Floats>,
    ) -> Result<(), Stopped> {
        let (rows, columns, width) = (x.rows(), x.columns(), weight.len());
        let buffers = [
            x,
            shaped(&mut self.scratch.rows, rows, width),
            shaped(&mut saved.unit, rows, columns),
            shaped(&mut saved.factors, rows, columns / width),
        ];
        self.scope.rows(buffers, 2 * LIGHT, &|simd, _, [x, input, unit, factors]| {
            for ((x, unit), factor) in x.chunks_mut(width).zip(unit.chunks_mut(width)).zip(factors)
            {
                input.copy_from_slice(x);
                *factor = simd.norm(input, weight, false, epsilon, unit, x);
            }
        })
    }

    fn norm_heads_backward(
        &mut self,
        weight: &[f32],
        saved: &Normalised<Floats>,
        g: MatrixMut<'_>,
    ) -> Result<(), Stopped> {
        let (width, unit) = (weight.len(), Matrix::new(&saved.unit, g.columns()));
        let factors = Matrix::new(&saved.factors, unit.columns() / width);
        self.scope.rows([g], 2 * LIGHT, &|simd, row, [g]| {
            let heads = g.chunks_mut(width).zip(unit.row(row).chunks(width));
            for ((g, unit), factor) in heads.zip(factors.row(row)) {
                simd.norm_backward(g, weight, false, unit, *factor);
            }
        })
    }

    fn add_matrix(&mut self, to: &mut [f32], x: Matrix<'_>) -> Result<(), Stopped> {
        self.scope.rows([MatrixMut::new(to, x.columns())], LIGHT, &|simd, row, [to]| {
            simd.add(to, x.row(row))
        })
    }

    /// Adds the column sums of `g`, or of `g` · `factors`, to a vector's gradient, unless the
    /// vector is frozen. If a row holds several heads, each of them counts as a further row of the
    /// same block.
    fn add_column_sums(
        &mut self,
        id: TensorId,
        g: Matrix<'_>,
        factors: Option<Matrix<'_>>,
        ends: &[usize],
    ) -> Result<(), Stopped> {
        let Some(gradient) = self.store.gradient(id, self.gradients) else { return Ok(()) };
        let width = gradient.len();
        self.scope.each(
            gradient.chunks_mut(STRIP_COLUMNS).enumerate(),
            |thread, (strip, totals)| {
                let heads = (strip * STRIP_COLUMNS..g.columns()).step_by(width);
                for (&start, &end) in [0].iter().chain(ends).zip(ends) {
                    let sums = &mut [0.0; STRIP_COLUMNS][..totals.len()];
                    for (row, first) in
                        (start..end).flat_map(|row| iter::repeat(row).zip(heads.clone()))
                    {
                        match factors {
                            Some(factors) => thread.instructions.add_products(
                                sums,
                                &g.row(row)[first..],
                                &factors.row(row)[first..],
                            ),
                            None => thread.instructions.add(sums, &g.row(row)[first..]),
                        }
                    }
                    thread.instructions.add(totals, sums);
                    thread.record_ops(LIGHT * (end - start) * heads.len() * totals.len())?;
                }
                Ok(())
            },
        )
    }
}

/// Returns the loss of the token with the logit `wanted`, from the maximum and the total of a softmax.
pub(super) fn token_loss((top, total): (f32, f32), wanted: f32) -> f32 {
    // `detlog` works on the bit pattern and would turn a NaN into a number.
    if total.is_nan() { total } else { detlog(total) + top - wanted }
}

/// Returns the factors by which a norm multiplies its normalised input.
fn norm_weight<'a>(store: &'a ParameterStore, norm: &Norm) -> Cow<'a, [f32]> {
    let weight = store.values(norm.weight);
    if norm.has_offset { weight.iter().map(|w| 1.0 + w).collect() } else { weight.into() }
}

/// Resizes a buffer and views it as a matrix that is about to be written.
fn shaped(buffer: &mut Floats, rows: usize, columns: usize) -> MatrixMut<'_> {
    MatrixMut::new(buffer.fit(rows * columns), columns)
}

fn part(buffer: &[f32], Columns { pitch, range }: Columns) -> Matrix<'_> {
    Matrix::new(buffer, pitch).part(0..buffer.len() / pitch, range)
}

fn part_mut(buffer: &mut [f32], Columns { pitch, range }: Columns) -> MatrixMut<'_> {
    let mut all = MatrixMut::new(buffer, pitch);
    all.take_columns(range.start);
    all.take_columns(range.len())
}
