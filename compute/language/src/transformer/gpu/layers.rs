//! The layers of a model on a GPU. Each operation is a few kernel launches, and only token ids go to
//! the device and only losses come back.

mod attention;

use crate::transformer::{
    layers::{Columns, Layers, Normalised},
    micro_batch::MicroBatch,
    store::{ParameterStore, Slot},
};
use matrixai_kernels::{
    Stopped, Throttle,
    exact::{Activation, BLOCK},
    gpu::exact::{
        AttentionScratch, BatchSequence, DeviceArray, DeviceBatch, DeviceMatrix, DeviceNorm,
        DeviceParameters, DeviceProduct, DeviceWeights, GpuStream, ProductOutput, WeightsView,
    },
};
use matrixai_model::plan::{Linear, Norm, Plan, TensorId};
use matrixai_protocol::language::Precision;

/// A tensor that is not trained, on the device.
#[derive(Debug)]
pub(super) enum Frozen {
    Widened(DeviceArray),
    Stored(DeviceWeights),
    /// The tensor is trained, or is not loaded.
    Elsewhere,
}

/// The device arrays of a model besides its parameters and activations.
#[derive(Debug, Default)]
pub(super) struct GpuScratch {
    batch: DeviceBatch,
    /// The ends of the blocks of rows, on the host and on the device.
    ends: (Vec<usize>, DeviceArray<u32>),
    /// The rows of the current targets, followed by their ids.
    targets: DeviceArray<u32>,
    losses: DeviceArray,
    row_bits: DeviceArray<u32>,
    quantised: DeviceArray<u32>,
    attention: AttentionScratch,
    path: PathScratch,
    /// One layer's gradient of its input, and the gradient of a LoRA adapter's inner activations.
    gradients: [DeviceArray; 2],
    /// The token embedding's gradient, which is all +0 between batches.
    pub(super) embedded: DeviceArray,
    /// The window, the rotary width and the RoPE table of each attention configuration.
    pub(super) kinds: Vec<(usize, usize, DeviceArray)>,
}

/// The buffers of one path through a tree of answers.
#[derive(Debug, Default)]
struct PathScratch {
    batch: DeviceBatch,
    /// The attention's input and output, the output's gradient and the input's gradient.
    arrays: [DeviceArray; 4],
}

/// The parameters of a model on a GPU, and their gradients.
#[derive(Clone, Copy)]
pub(super) struct GpuTensors<'a> {
    pub(super) plan: &'a Plan,
    pub(super) store: &'a ParameterStore,
    pub(super) frozen: &'a [Frozen],
    pub(super) parameters: &'a DeviceParameters,
}

pub(in crate::transformer) struct GpuLayers<'a> {
    pub(super) on: &'a GpuStream,
    pub(super) tensors: GpuTensors<'a>,
    pub(super) scratch: &'a mut GpuScratch,
    pub(super) throttle: &'a mut dyn Throttle,
}

impl<'a> GpuTensors<'a> {
    /// Returns a tensor's part of an array of all trainable parameters, unless it is frozen.
    fn trained(self, id: TensorId, all: &'a DeviceArray) -> Option<DeviceMatrix<'a>> {
        let Slot::Trained(range) = &self.store.slots[id] else { return None };
        Some(all.slice(range.clone(), self.columns(id)))
    }

    fn columns(self, id: TensorId) -> usize {
        self.plan.tensors[id].shape.last().copied().unwrap_or(1)
    }

    /// Returns the values of any tensor except a frozen linear layer or token embedding.
    fn values(self, id: TensorId) -> DeviceMatrix<'a> {
        match &self.frozen[id] {
            Frozen::Widened(values) => values.matrix(self.columns(id)),
            _ => self.trained(id, &self.parameters.weights).expect("the tensor is kept as f32"),
        }
    }

    fn weights(self, id: TensorId) -> WeightsView<'a> {
        match &self.frozen[id] {
            Frozen::Stored(weights) => weights.view(),
            _ => self.values(id).into(),
        }
    }

    fn gradient(self, id: TensorId) -> Option<DeviceMatrix<'a>> {
        self.trained(id, &self.parameters.gradients)
    }

    fn norm(self, &Norm { weight, bias, epsilon, has_offset }: &Norm) -> DeviceNorm<'a> {
        let bias = bias.map(|id| self.values(id));
        DeviceNorm { weights: self.values(weight), bias, epsilon, has_offset }
    }
}

impl GpuScratch {
    /// Returns the end row of each block of a blocked sum as a GPU array, which it uploads if it has
    /// changed. Returns `None` if a block ends after every `BLOCK` rows, which is the kernels' default.
    fn ends(&mut self, on: &GpuStream, ends: &[usize]) -> Option<DeviceMatrix<'_, u32>> {
        let rows = ends.last().copied().unwrap_or(0);
        if ends.iter().zip(1..).all(|(&end, blocks)| end == rows.min(blocks * BLOCK)) {
            return None;
        }
        let (known, list) = &mut self.ends;
        if known != ends {
            ends.clone_into(known);
            on.upload(&ends.iter().map(|&end| end as u32).collect::<Vec<_>>(), list);
        }
        Some(list.matrix(1))
    }

    /// Returns the rows and the ids of the current targets.
    fn targets(&self) -> [DeviceMatrix<'_, u32>; 2] {
        let count = self.targets.len() / 2;
        [0..count, count..2 * count].map(|range| self.targets.slice(range, 1))
    }
}

impl GpuLayers<'_> {
    /// Writes the product of `x` with a layer's stored weights or their transpose, plus any bias.
    fn multiply(
        &mut self,
        x: DeviceMatrix<'_>,
        (layer, is_transposed): (&Linear, bool),
        bias: Option<DeviceMatrix<'_>>,
        out: DeviceMatrix<'_>,
    ) {
        let (weights, groups) = (self.tensors.weights(layer.weight), &mut self.scratch.quantised);
        match self.tensors.plan.options.precision {
            Precision::F32 => {
                let product = DeviceProduct::of(x, weights, is_transposed);
                self.on.multiply(product, ProductOutput::Overwrite(bias), out);
            }
            Precision::Int8 => {
                self.on.multiply_int8(x, (weights, is_transposed), bias, groups, out)
            }
        }
    }

    /// Adds leftᵀ · right to a matrix's gradient, unless the matrix is frozen.
    fn add_gradient(
        &self,
        id: TensorId,
        factors: [DeviceMatrix<'_>; 2],
        ends: Option<DeviceMatrix<'_, u32>>,
    ) {
        if let Some(gradient) = self.tensors.gradient(id) {
            self.on.multiply(
                DeviceProduct::over_rows(factors, ends),
                ProductOutput::Accumulate,
                gradient,
            );
        }
    }

    /// Runs the backward pass of a norm. The input's gradient is added to `to`, or replaces `g`.
    fn through_norm(
        &mut self,
        norm: &Norm,
        Normalised { unit, factors }: &Normalised<DeviceArray>,
        (g, to): (DeviceMatrix<'_>, Option<DeviceMatrix<'_>>),
        ends: &[usize],
    ) {
        let ends = self.scratch.ends(self.on, ends);
        for (id, factors) in
            [(Some(norm.weight), Some(unit.matrix(g.columns()))), (norm.bias, None)]
        {
            if let Some(gradient) = id.and_then(|id| self.tensors.gradient(id)) {
                self.on.add_column_sums((g, factors), ends, gradient);
            }
        }
        self.on.norm_backward(&self.tensors.norm(norm), g, [unit, factors], to);
    }

    fn rope(&self, block: usize, qkv: &DeviceArray, sign: f32) {
        let (decoder, batch) = (&self.tensors.plan.decoder, &self.scratch.batch);
        let (_, rotary_width, angles) = &self.scratch.kinds[decoder.layer_kind(block)];
        if *rotary_width > 0 {
            let (width, heads) =
                (decoder.head_width as usize, (decoder.heads + decoder.key_heads) as usize);
            let rotated = qkv.matrix(qkv.len() / batch.rows()).column_range(0..heads * width);
            self.on.rope(batch, (rotated, width), angles.matrix(*rotary_width), sign);
        }
    }

    /// Views a buffer whose rows are as wide as the model.
    fn rows<'b>(&self, buffer: &'b DeviceArray) -> DeviceMatrix<'b> {
        buffer.matrix(self.tensors.plan.width())
    }
}

fn part(buffer: &DeviceArray, Columns { pitch, range }: Columns) -> DeviceMatrix<'_> {
    buffer.matrix(pitch).column_range(range)
}

impl Layers for GpuLayers<'_> {
    type Buffer = DeviceArray;

    fn fit(&mut self, buffer: &mut DeviceArray, length: usize) {
        self.on.fit(buffer, length);
    }

    fn fill(&mut self, buffer: &mut DeviceArray, value: f32) {
        self.on.fill(buffer, value.to_bits());
    }

    fn write(&mut self, values: &[f32], to: &mut DeviceArray) {
        self.on.upload(values, to);
    }

    fn read(&mut self, buffer: &DeviceArray) -> Result<Vec<f32>, Stopped> {
        let mut values = vec![0.0; buffer.len()];
        self.on.download([self.rows(buffer).to(&mut values)])?;
        Ok(values)
    }

    fn row_bits(&mut self, x: &DeviceArray, width: usize) -> Result<Vec<u64>, Stopped> {
        let sums = self.on.shaped(&mut self.scratch.row_bits, x.len() / width, 2);
        let mut words = vec![0; 2 * sums.rows()];
        self.on.sum_row_bits(x.matrix(width), sums);
        self.on.download([sums.to(&mut words)])?;
        Ok(words.chunks(2).map(|sum| u64::from(sum[1]) << 32 | u64::from(sum[0])).collect())
    }

    fn copy(&mut self, x: &DeviceArray, to: &mut DeviceArray) {
        self.on.fit(to, x.len());
        self.on.copy(self.rows(x), self.rows(to));
    }

    fn add(&mut self, x: &DeviceArray, to: &mut DeviceArray) -> Result<(), Stopped> {
        self.on.add(self.rows(x), self.rows(to));
        self.throttle.tick()
    }

    fn begin(&mut self, micro_batch: &MicroBatch) {
        // The kernels do not check ids, so one that is out of range must not reach them.
        let targets = micro_batch.targets.iter().map(|(_, id)| id);
        let vocabulary = self.tensors.plan.decoder.vocabulary;
        assert!(
            micro_batch.ids.iter().chain(targets).all(|&id| id < vocabulary),
            "the ids are known"
        );
        let sequences = micro_batch.sequences.iter().map(|rows| BatchSequence {
            tokens: &micro_batch.ids[rows.clone()],
            position: micro_batch.past(rows),
            pages: &[],
        });
        self.on.load_batch(sequences, &mut self.scratch.batch);
    }

    fn embed(&mut self, micro_batch: &MicroBatch, out: &mut DeviceArray) -> Result<(), Stopped> {
        let (tensors @ GpuTensors { plan, .. }, batch) = (self.tensors, &self.scratch.batch);
        let out = self.on.shaped(out, micro_batch.rows(), plan.width());
        let scale = plan.embedding_scale().unwrap_or(1.0);
        self.on.embed(tensors.weights(plan.embedding), batch.ids(), (scale, false), out);
        if let Some(table) = plan.positions.map(|id| tensors.weights(id)) {
            assert!(batch.end() <= table.rows(), "the model has these positions");
            self.on.embed(table, batch.positions(), (1.0, true), out);
        }
        Ok(())
    }

    fn embed_backward(&mut self, _: &MicroBatch, g: &mut DeviceArray) {
        let (GpuTensors { plan, .. }, batch) = (self.tensors, &self.scratch.batch);
        if self.scratch.embedded.is_empty() {
            return;
        }
        let (g, scale) = (self.rows(g), plan.embedding_scale().unwrap_or(1.0));
        self.on.embed_backward(g, batch.ids(), scale, self.rows(&self.scratch.embedded));
        if let Some(gradient) = plan.positions.and_then(|id| self.tensors.gradient(id)) {
            self.on.embed_backward(g, batch.positions(), scale, gradient);
        }
    }

    fn end_batch(&mut self) {
        if let Some(gradient) = self.tensors.gradient(self.tensors.plan.embedding) {
            self.on.add(self.rows(&self.scratch.embedded), gradient);
            self.on.fill(&self.scratch.embedded, 0);
        }
    }

    fn scale_gradients(&mut self, factor: f32) {
        for gradient in
            self.tensors.store.layout_ids.iter().filter_map(|id| self.tensors.gradient(*id))
        {
            self.on.scale(gradient, factor, gradient);
        }
    }

    fn project(
        &mut self,
        layers: &[Linear],
        x: &DeviceArray,
        (y, columns): (&mut DeviceArray, Columns),
    ) -> Result<(), Stopped> {
        let (y, mut first) = (part(y, columns), 0);
        for layer in layers {
            let bias = layer.bias.map(|id| self.tensors.values(id));
            let y = y.column_range(first..first + layer.outputs);
            self.multiply(x.matrix(layer.inputs), (layer, !layer.is_input_major), bias, y);
            first += layer.outputs;
        }
        Ok(())
    }

    fn adapt(
        &mut self,
        layer: &Linear,
        x: &DeviceArray,
        low_rank: &mut DeviceArray,
        y: Option<(&mut DeviceArray, Columns)>,
    ) -> Result<(), Stopped> {
        let (on, x) = (self.on, x.matrix(layer.inputs));
        let Some(adapter) = layer.adapter else { return Ok(()) };
        let [a, b] = [adapter.a, adapter.b].map(|id| self.tensors.values(id));
        let inner = on.shaped(&mut self.scratch.gradients[1], x.rows(), adapter.rank);
        on.multiply(DeviceProduct::of(x, a, true), ProductOutput::Overwrite(None), inner);
        if let Some((y, columns)) = y {
            let output = ProductOutput::AddScaled(adapter.scale);
            on.multiply(DeviceProduct::of(inner, b, true), output, part(y, columns));
        }
        on.scale(inner, adapter.scale, on.shaped(low_rank, x.rows(), adapter.rank));
        Ok(())
    }

    fn linear_backward(
        &mut self,
        layer: &Linear,
        (x, low_rank): (&DeviceArray, &DeviceArray),
        (g, columns): (&DeviceArray, Columns),
        ends: &[usize],
        (dx, adds): (&mut DeviceArray, bool),
    ) -> Result<(), Stopped> {
        let (on, tensors, x, g) = (self.on, self.tensors, x.matrix(layer.inputs), part(g, columns));
        let dx = on.shaped(dx, g.rows(), layer.inputs);
        let [mut separate, mut inner] = std::mem::take(&mut self.scratch.gradients);
        // A layer's terms must all be summed before they are added to those of other layers.
        let own = if adds { on.shaped(&mut separate, g.rows(), layer.inputs) } else { dx };
        self.multiply(g, (layer, layer.is_input_major), None, own);
        let has_list = self.scratch.ends(on, ends).is_some();
        let ends = has_list.then(|| self.scratch.ends.1.matrix(1));
        self.add_gradient(layer.weight, if layer.is_input_major { [x, g] } else { [g, x] }, ends);
        if let Some(gradient) = layer.bias.and_then(|id| tensors.gradient(id)) {
            on.add_column_sums((g, None), ends, gradient);
        }
        if let Some(adapter) = layer.adapter {
            let [a, b] = [adapter.a, adapter.b].map(|id| tensors.values(id));
            let inner = on.shaped(&mut inner, g.rows(), adapter.rank);
            on.multiply(DeviceProduct::of(g, b, false), ProductOutput::Scale(adapter.scale), inner);
            self.add_gradient(adapter.b, [g, low_rank.matrix(adapter.rank)], ends);
            self.add_gradient(adapter.a, [inner, x], ends);
            on.multiply(DeviceProduct::of(inner, a, false), ProductOutput::Accumulate, own);
        }
        if adds {
            on.add(own, dx);
        }
        self.scratch.gradients = [separate, inner];
        Ok(())
    }

    fn norm(
        &mut self,
        norm: &Norm,
        x: &DeviceArray,
        y: &mut DeviceArray,
        Normalised { unit, factors }: &mut Normalised<DeviceArray>,
    ) -> Result<(), Stopped> {
        self.on.fit(y, x.len());
        self.on.norm(&self.tensors.norm(norm), [self.rows(x), self.rows(y)], Some([unit, factors]));
        Ok(())
    }

    fn norm_backward(
        &mut self,
        norm: &Norm,
        saved: &Normalised<DeviceArray>,
        g: &mut DeviceArray,
        ends: &[usize],
        dx: &mut DeviceArray,
    ) -> Result<(), Stopped> {
        self.through_norm(norm, saved, (self.rows(g), Some(self.rows(dx))), ends);
        self.throttle.tick()
    }

    fn norm_in_place(
        &mut self,
        norm: &Norm,
        (x, columns): (&mut DeviceArray, Columns),
        Normalised { unit, factors }: &mut Normalised<DeviceArray>,
    ) -> Result<(), Stopped> {
        self.on.norm(&self.tensors.norm(norm), [part(x, columns); 2], Some([unit, factors]));
        Ok(())
    }

    fn norm_in_place_backward(
        &mut self,
        norm: &Norm,
        saved: &Normalised<DeviceArray>,
        (g, columns): (&mut DeviceArray, Columns),
        ends: &[usize],
    ) -> Result<(), Stopped> {
        self.through_norm(norm, saved, (part(g, columns), None), ends);
        Ok(())
    }

    fn attend(
        &mut self,
        (block, micro_batch): (usize, &MicroBatch),
        qkv: &mut DeviceArray,
        out: &mut DeviceArray,
    ) -> Result<(), Stopped> {
        self.rope(block, qkv, 1.0);
        self.attend_rotated((block, micro_batch), [qkv, out]);
        Ok(())
    }

    fn attend_backward(
        &mut self,
        (block, micro_batch): (usize, &MicroBatch),
        [qkv, out, g]: [&DeviceArray; 3],
        to: &mut DeviceArray,
    ) -> Result<(), Stopped> {
        self.on.fit(to, qkv.len());
        self.attend_rotated_backward((block, micro_batch), [qkv, out, g, to]);
        self.rope(block, to, -1.0);
        Ok(())
    }

    fn activate(
        &mut self,
        function: Activation,
        (x, width): (&DeviceArray, usize),
        y: &mut DeviceArray,
    ) -> Result<(), Stopped> {
        self.on.activate(function, x.matrix(width), y.matrix(function.output_width(width)));
        Ok(())
    }

    fn activate_backward(
        &mut self,
        function: Activation,
        (x, width): (&mut DeviceArray, usize),
        g: &DeviceArray,
    ) -> Result<(), Stopped> {
        self.on.activate_backward(
            function,
            x.matrix(width),
            g.matrix(function.output_width(width)),
        );
        Ok(())
    }

    fn gather(&mut self, targets: &[(usize, u32)], x: &DeviceArray, to: &mut DeviceArray) {
        let rows = targets.iter().map(|&(row, _)| row as u32);
        let list: Vec<u32> = rows.chain(targets.iter().map(|&(_, id)| id)).collect();
        self.on.upload(&list, &mut self.scratch.targets);
        let (x, [rows, _]) = (self.rows(x), self.scratch.targets());
        self.on.copy_rows((x, Some(rows)), (self.on.shaped(to, targets.len(), x.columns()), None));
    }

    fn cross_entropy(
        &mut self,
        targets: &[(usize, u32)],
        (logits, columns): (&mut DeviceArray, Columns),
        shares: Option<&[f32]>,
        losses: &mut [f32],
    ) -> Result<(), Stopped> {
        self.on.fit(&mut self.scratch.losses, targets.len());
        let ([_, ids], computed) = (self.scratch.targets(), self.scratch.losses.matrix(1));
        let (logits, ones, mut first) = (part(logits, columns), vec![1.0; targets.len()], 0);
        for run in shares.unwrap_or(&ones).chunk_by(|a, b| a.to_bits() == b.to_bits()) {
            let rows = first..first + run.len();
            let [logits, computed] = [logits, computed].map(|all| all.row_range(rows.clone()));
            self.on.cross_entropy(logits, ids.row_range(rows), run[0], computed);
            first += run.len();
        }
        self.on.download([computed.to(losses)])
    }

    fn scatter(&mut self, _: &[(usize, u32)], x: &DeviceArray, to: &mut DeviceArray) {
        let [rows, _] = self.scratch.targets();
        self.on.copy_rows((self.rows(x), None), (self.rows(to), Some(rows)));
    }
}
