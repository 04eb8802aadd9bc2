//! The known-answer tests of all kernels but the tuned ones (see `product_answers.rs`). They are short
//! enough to precede every signed result.
//!
//! The answers were recorded on the mock driver, whose results the tests of `matrixai-devices`
//! compare with the CPU's. Inputs stay on the device, and a check downloads one word per operator.

use matrixai_protocol::philox::Draw;

use super::arrays::{DeviceArray, DeviceMatrix};
use super::attention::{AttentionScratch, BatchSequence, DeviceAttention, DeviceBatch};
use super::layer_answers::{self, LayerOperands, SharedOperands};
use super::loaded::DeviceError;
use super::optimiser::{DeviceParameters, ExampleDither};
use super::products::{DeviceProduct, ProductOutput};
use super::rows::DeviceNorm;
use super::stream::GpuStream;
use super::weights::DeviceWeights;
use crate::exact::{Activation, AdamStep, PAGE_TOKENS, StoredMatrix, WeightFormat};

/// The length of the array that each case overwrites, and of the inputs.
const WORK: usize = 1024;
const INPUTS: usize = 4 * WORK + 64;
/// The shape of the weight matrix of each format.
const WEIGHTS: [usize; 2] = [3, 256];
/// The number of tokens, which is more than the kernels for decoding take.
const ROWS: usize = 9;
/// The number of tokens that reach the second half of a tile of attention.
const LONG_ROWS: usize = 66;
const IDS: [u32; ROWS] = [2, 0, 1, 2, 2, 0, 1, 1, 2];

/// The name of each group of kernels, its test, and the digest of that test's results.
type Case = (&'static str, fn(&mut Operands, &dyn Fn(&Operands)), u32);

const CASES: &[Case] = &[
    ("matrix products", products, 0x8c9c_543e),
    ("products with stored weights", stored_products, 0x4699_040c),
    ("products in int8", int8_products, 0x5184_4d7e),
    ("attention", attention, 0x0383_2332),
    ("attention over a KV cache", cached_attention, 0xb20e_50a8),
    ("attention in full tiles", long_attention, 0x9686_b6ee),
    ("norms", norms, 0xfc96_dda1),
    ("norms of wide rows", wide_norms, 0x3e75_3fed),
    ("activation functions", activations, 0xfc50_8f7e),
    ("embeddings", embeddings, 0xbc5f_ecce),
    ("the loss", loss, 0x3dcc_2ff3),
    ("the optimiser", optimiser, 0x2c97_1ea1),
    ("subnormal numbers", subnormals, 0xbbab_d9c1),
    ("checksums", checksums, 0x402a_35a1),
    ("the gates of extended layers", gates, 0x90de_f947),
    ("the routing of experts", experts, 0x2246_55a4),
    ("Gated DeltaNet", delta_nets, 0x7283_9473),
];

#[derive(Debug)]
pub(super) struct KnownAnswers {
    operands: Operands,
    digests: DeviceArray<u32>,
}

#[derive(Debug)]
struct Operands {
    on: GpuStream,
    inputs: DeviceArray,
    work: DeviceArray,
    /// The values that a norm saves.
    saved: [DeviceArray; 2],
    /// The array for integer results and quantised activations.
    words: DeviceArray<u32>,
    weights: Vec<DeviceWeights>,
    /// A short and a long pair of batches, each without and with a KV cache.
    batches: [DeviceBatch; 4],
    scratch: AttentionScratch,
    parameters: DeviceParameters,
    layers: LayerOperands,
}

impl KnownAnswers {
    pub(super) fn new(on: GpuStream) -> Self {
        let mut draw = Draw::new(&[0; 32], 0);
        let inputs: Vec<f32> =
            (0..INPUTS).map(|_| f32::from(draw.next_u32() as i16) / 9_001.0).collect();
        let weights = WeightFormat::ALL.map(|format| {
            // The mask keeps every half and every f32 between 2⁻³¹ and 1 in magnitude.
            let half = |_| (draw.next_u32() as u16 & 0xbbff | 0x3000).to_le_bytes();
            let halves = WEIGHTS[0] * format.row_bytes(WEIGHTS[1]).unwrap_or(0) / 2;
            let mut bytes: Vec<u8> = (0..halves).flat_map(half).collect();
            if format == WeightFormat::Mxfp4 {
                bytes
                    .iter_mut()
                    .step_by(format.block().1)
                    .for_each(|scale| *scale = 120 + *scale % 8);
            }
            on.weights(&StoredMatrix::new(format, &bytes, WEIGHTS[1]))
        });
        let mut batches: [DeviceBatch; 4] = Default::default();
        let sequence = |tokens, position, pages| BatchSequence { tokens, position, pages };
        on.load_batch([sequence(&IDS, 0, &[])], &mut batches[0]);
        on.load_batch(
            [sequence(&IDS[1..], 3, &[0]), sequence(&IDS[..1], 20, &[1])],
            &mut batches[1],
        );
        on.load_batch([sequence(&[0; LONG_ROWS], 0, &[])], &mut batches[2]);
        let pages = &[4, 0, 3, 1, 2];
        on.load_batch(
            [sequence(&[0; 2 * ROWS - 1], 244, pages), sequence(&IDS[..1], 259, pages)],
            &mut batches[3],
        );
        let digests = on.zeros(CASES.len());
        let operands = Operands {
            inputs: on.array(&inputs),
            work: on.zeros(WORK),
            saved: Default::default(),
            words: DeviceArray::default(),
            weights: weights.into(),
            batches,
            scratch: AttentionScratch::default(),
            parameters: on.parameters([INPUTS - 37, 37]),
            layers: LayerOperands::new(&on, &inputs),
            on,
        };
        Self { operands, digests }
    }

    /// Runs all tests, and names the first that fails.
    pub(super) fn check(&mut self) -> Result<(), DeviceError> {
        let Self { operands, digests } = self;
        operands.on.fill(digests, 0);
        // The results of the previous check must not stand in for those of a kernel that does nothing.
        let Operands { on, saved: [unit, factors], words, scratch, parameters, .. } = &*operands;
        for array in [unit, factors, &scratch.statistics, &scratch.scores, &parameters.reductions] {
            on.fill(array, 0);
        }
        on.fill(words, 0);
        operands.reset();
        for (index, (_, run, _)) in CASES.iter().enumerate() {
            run(operands, &|operands| {
                operands.on.digest(&operands.work, digests.slice(index..index + 1, 1));
                operands.reset();
            });
        }
        let mut found = [0; CASES.len()];
        if operands.on.download([digests.matrix(1).to(&mut found)]).is_err() {
            return operands.on.synchronise();
        }
        match CASES.iter().zip(found).find(|((.., known), found)| known != found) {
            Some(((name, ..), _)) => Err(DeviceError::WrongAnswer((*name).to_owned())),
            None => Ok(()),
        }
    }
}

impl Operands {
    /// Fills the work array with inputs.
    fn reset(&self) {
        self.on.copy(self.inputs.slice(0..WORK, WORK), self.work.matrix(WORK));
    }
}

/// Views a part of an array that starts at `at`.
fn part(array: &DeviceArray, at: usize, rows: usize, columns: usize) -> DeviceMatrix<'_> {
    array.slice(at..at + rows * columns, columns)
}

/// Adds a hash of another array to the work array's last word, and so to the case's digest.
fn include<T>(of: &Operands, array: &DeviceArray<T>) {
    of.on.digest(array, of.work.slice(WORK - 1..WORK, 1).as_words());
}

/// A device that flushes subnormal inputs or results to zero would lose a dispute about a model
/// that a buyer has chosen for the purpose.
fn subnormals(of: &mut Operands, record: &dyn Fn(&Operands)) {
    let [x, w] = [0, 500].map(|at| part(&of.inputs, at, ROWS, ROWS));
    let [tiny, sums, products, normed, activated] =
        std::array::from_fn(|n| part(&of.work, 100 * n, ROWS, ROWS));
    // The factor is 2⁻¹³², which makes all of these results subnormal.
    let scale = ProductOutput::Scale(f32::from_bits(1 << 17));
    of.on.multiply(DeviceProduct::of(x, w, true), scale, tiny);
    of.on.copy(tiny, sums);
    of.on.add(tiny, sums);
    of.on.multiply(DeviceProduct::of(tiny, w, false), ProductOutput::Overwrite(None), products);
    let weights = w.row_range(0..1);
    let norm = DeviceNorm { weights, bias: None, epsilon: 0.5, has_offset: false };
    of.on.norm(&norm, [tiny, normed], None);
    of.on.activate(Activation::Gelu, tiny, activated);
    record(of);
}

/// A faulty checksum would let every comparison of the variants succeed.
fn checksums(of: &mut Operands, record: &dyn Fn(&Operands)) {
    let sum = part(&of.work, 0, 1, 1).list(1);
    of.on.add_checksum(part(&of.inputs, 0, 1, INPUTS), 1, sum);
    of.on.add_checksum(part(&of.inputs, 0, 3, 40).column_range(2..35), -1, sum);
    record(of);
}

fn products(of: &mut Operands, record: &dyn Fn(&Operands)) {
    let [x, w] = [(1, ROWS), (2_000, 5)].map(|(at, rows)| part(&of.inputs, at, rows, 259));
    let out = |n: usize| part(&of.work, 50 * n, ROWS, 5);
    let bias = ProductOutput::Overwrite(Some(part(&of.inputs, 0, 1, 5)));
    of.on.multiply(DeviceProduct::of(x, w, true), bias, out(0));
    let [left, right] = [ROWS, 5].map(|columns| part(&of.inputs, columns, 21, columns));
    let outputs = [ProductOutput::Accumulate, ProductOutput::Add, ProductOutput::AddScaled(0.3)];
    for (n, output) in outputs.into_iter().enumerate() {
        of.on.multiply(DeviceProduct::over_rows([left, right], None), output, out(n + 1));
    }
    let few = DeviceProduct::of(x.row_range(0..2), w, true);
    of.on.multiply(few, ProductOutput::Scale(0.7), out(4).row_range(0..2));
    record(of);
}

fn stored_products(of: &mut Operands, record: &dyn Fn(&Operands)) {
    for rows in [1, ROWS] {
        let x = part(&of.inputs, 0, rows, WEIGHTS[1]);
        let out = part(&of.work, 0, rows, WEIGHTS[0] * of.weights.len());
        of.on.project(x, of.weights.iter().map(|one| (one.view(), None)), &mut of.words, out);
        include(of, &of.words);
        record(of);
    }
}

fn int8_products(of: &mut Operands, record: &dyn Fn(&Operands)) {
    let [outputs, inputs] = WEIGHTS;
    // The formats are decoded as in the other products, so a floating-point and a quantised one do.
    for (format, is_transposed) in [(WeightFormat::Bf16, true), (WeightFormat::Q4K, false)] {
        let [terms, columns] = if is_transposed { [inputs, outputs] } else { [outputs, inputs] };
        let (x, out) = (part(&of.inputs, 0, 2, terms), part(&of.work, 0, 2, columns));
        let weights = (of.weights[format as usize].view(), is_transposed);
        of.on.multiply_int8(x, weights, None, &mut of.words, out);
        record(of);
    }
}

fn layer<'a>(batch: &'a DeviceBatch, qkv: DeviceMatrix<'a>, width: usize) -> DeviceAttention<'a> {
    let (key_heads, window, is_causal, scale, sinks) = (1, 7, true, 0.2, None);
    DeviceAttention { batch, qkv, cache: None, key_heads, width, window, is_causal, scale, sinks }
}

fn attention(of: &mut Operands, record: &dyn Fn(&Operands)) {
    let [qkv, to] = [0, 300].map(|at| part(&of.work, at, ROWS, 24));
    let (layer, out) = (layer(&of.batches[0], qkv, 6), part(&of.work, 600, ROWS, 12));
    of.on.rope(layer.batch, (qkv.column_range(0..18), 6), part(&of.inputs, 0, ROWS, 4), 1.0);
    of.on.attend(&layer, &mut of.scratch, out);
    of.on.attend_backward(&layer, &mut of.scratch, [out, part(&of.inputs, 900, ROWS, 12)], to);
    record(of);
}

fn cached_attention(of: &mut Operands, record: &dyn Fn(&Operands)) {
    let (cache, sinks) = (part(&of.work, 0, 2, 2 * PAGE_TOKENS * 3), part(&of.inputs, 0, 1, 2));
    let layer = layer(&of.batches[1], part(&of.work, 900, ROWS, 12), 3);
    let layer = DeviceAttention { cache: Some(cache), sinks: Some(sinks), ..layer };
    of.on.rope_and_store_kv(&layer, part(&of.inputs, 0, 21, 2));
    of.on.attend(&layer, &mut of.scratch, part(&of.work, 800, ROWS, 6));
    include(of, &of.scratch.statistics);
    include(of, &of.scratch.scores);
    record(of);
}

/// Takes the paths of real models: aligned loads, both halves of a tile, and several chains.
fn long_attention(of: &mut Operands, record: &dyn Fn(&Operands)) {
    for (batch, rows, width) in [(0, ROWS, 68), (2, LONG_ROWS, 4)] {
        let layer = layer(&of.batches[batch], part(&of.inputs, 0, rows, 3 * width), width);
        let (layer, out) = (DeviceAttention { window: 0, ..layer }, part(&of.work, 0, rows, width));
        let (g, to) = (part(&of.inputs, 2_000, rows, width), &mut of.saved[0]);
        of.on.attend(&layer, &mut of.scratch, out);
        of.on.attend_backward(&layer, &mut of.scratch, [out, g], of.on.shaped(to, rows, 3 * width));
        include(of, &of.saved[0]);
        record(of);
    }
    let cache = Some(part(&of.inputs, 0, 5, 2 * PAGE_TOKENS * 4));
    let layer = layer(&of.batches[3], part(&of.inputs, 3_000, 2 * ROWS, 12), 4);
    let layer = DeviceAttention { cache, window: 0, ..layer };
    of.on.attend(&layer, &mut of.scratch, part(&of.work, 0, 2 * ROWS, 4));
    record(of);
}

fn wide_norms(of: &mut Operands, record: &dyn Fn(&Operands)) {
    for is_centred in [false, true] {
        let [weights, bias, update] = [0, 300, 600].map(|at| part(&of.inputs, at, 1, 300));
        let (bias, has_offset) = (is_centred.then_some(bias), is_centred);
        let [x, y] = [0, 300].map(|at| part(&of.work, at, 1, 300));
        of.on
            .add_and_norm(&DeviceNorm { weights, bias, epsilon: 1e-5, has_offset }, [update, x, y]);
        record(of);
    }
}

fn norms(of: &mut Operands, record: &dyn Fn(&Operands)) {
    for is_centred in [false, true] {
        let [weights, bias] = [0, 37].map(|at| part(&of.inputs, at, 1, 37));
        let (bias, has_offset) = (is_centred.then_some(bias), !is_centred);
        let norm = DeviceNorm { weights, bias, epsilon: 1e-5, has_offset };
        let [x, g] = [0, 300].map(|at| part(&of.work, at, 3, 74));
        of.on.norm(&norm, [x, x], Some(of.saved.each_mut()));
        let factors = Some(of.saved[0].matrix(74));
        of.on.add_column_sums((g, factors), None, part(&of.work, 600, 1, 37));
        of.on.norm_backward(&norm, g, of.saved.each_ref(), is_centred.then_some(x));
        record(of);
    }
}

fn activations(of: &mut Operands, record: &dyn Fn(&Operands)) {
    for function in [Activation::Gelu, Activation::SwiGlu, Activation::GeGlu, Activation::GeluErf] {
        let (x, width) = (part(&of.work, 0, 1, 200), function.output_width(200));
        of.on.activate(function, x, part(&of.work, 200, 1, width));
        if function != Activation::GeluErf {
            of.on.activate_backward(function, x, part(&of.inputs, 900, 1, width));
        }
        record(of);
    }
}

fn embeddings(of: &mut Operands, record: &dyn Fn(&Operands)) {
    let (ids, out) = (of.batches[0].ids(), part(&of.work, 0, 3, WEIGHTS[1]));
    for weights in &of.weights {
        of.on.embed(weights.view(), ids.row_range(0..3), (1.1, true), out);
    }
    record(of);
    let [g, table, sum] =
        [(0, ROWS), (200, 3), (300, ROWS)].map(|(at, rows)| part(&of.work, at, rows, 21));
    of.on.embed_backward(g, ids, 1.1, table);
    of.on.copy_rows((table, Some(ids)), (sum, None));
    of.on.add(g, sum);
    record(of);
}

fn loss(of: &mut Operands, record: &dyn Fn(&Operands)) {
    let (logits, targets) = (part(&of.work, 0, 2, 300), of.batches[0].ids().row_range(0..2));
    of.on.cross_entropy(logits, targets, 0.3, part(&of.work, 600, 1, 2));
    of.on.sum_row_bits(logits, part(&of.work, 700, 2, 2).as_words());
    record(of);
}

fn optimiser(of: &mut Operands, record: &dyn Fn(&Operands)) {
    let (on, parameters, inputs) = (&of.on, &of.parameters, of.inputs.matrix(INPUTS));
    let DeviceParameters { weights, gradients, moments: [first, second], sums, levels, .. } =
        parameters;
    [first, second, levels].into_iter().for_each(|array| on.fill(array, 0));
    on.fill(sums, 0);
    on.copy(inputs, weights.matrix(INPUTS));
    let (betas, rests, corrections) = ([0.9, 0.99], [0.1, 0.01], [0.19, 0.02]);
    let step = AdamStep {
        rate: 0.01,
        betas,
        rests,
        corrections,
        epsilon: 1e-8,
        decay: 0.03,
        clip_factor: 1.0,
    };
    for dither in [1, 1 << 31] {
        on.copy(weights.matrix(INPUTS), gradients.matrix(INPUTS));
        on.round_gradients(
            parameters,
            ExampleDither { batch: 2, limit: 1 << 27, dither, key: 5, first: 9 },
        );
        include(of, sums);
        include(of, gradients);
        include(of, &parameters.digests);
        on.apply_total((parameters, 2), &step, Some(1e-3));
    }
    [weights, first, second, levels].into_iter().for_each(|array| include(of, array));
    include(of, sums);
    record(of);
}

fn gates(of: &mut Operands, record: &dyn Fn(&Operands)) {
    let shared = SharedOperands { on: &of.on, inputs: &of.inputs, work: &of.work };
    layer_answers::apply_gates(shared, &of.batches[0]);
    record(of);
}

fn experts(of: &mut Operands, record: &dyn Fn(&Operands)) {
    of.layers.mix_experts(SharedOperands { on: &of.on, inputs: &of.inputs, work: &of.work });
    record(of);
}

fn delta_nets(of: &mut Operands, record: &dyn Fn(&Operands)) {
    of.layers.run_delta_nets(SharedOperands { on: &of.on, inputs: &of.inputs, work: &of.work });
    record(of);
}
