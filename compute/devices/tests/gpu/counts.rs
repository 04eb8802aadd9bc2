//! The work of the kernels, as the mock driver counts it, stays within its targets.
//!
//! With `MATRIXAI_TEST_8B_SHAPES` set, the tests cover a whole layer of Llama 3 8B, and their output
//! gives the figures of the benchmark `gpu-counts`. Otherwise they use one matrix or a smaller model.

use crate::support::driver;
use matrixai_devices::{ComputeDevice, ExactGpu, trials::Trial};
use matrixai_kernels::{
    Unthrottled,
    exact::{
        Factor, InstructionSet, Matrix, MatrixMut, PAGE_TOKENS, ProjectionScratch, StoredMatrix,
        ThreadPool,
        WeightFormat::{self, Bf16, Q4_0, Q4K, Q6K, Q8_0},
    },
    gpu::{
        MockCounts, MockDriver,
        exact::{DeviceArray, Variant},
        list_gpus,
    },
};
use matrixai_protocol::{language::Decoder, philox::Draw};
use serde_json::{Value, json};
use std::io::Write as _;

const WIDTH: usize = 4096;
const KEY_WIDTH: usize = 1024;
const INNER: usize = 14_336;
const TOKENS: usize = 512;
/// The inputs of each product of a layer, and the outputs of the matrices that share them.
type Layer = &'static [(usize, &'static [usize])];
const LLAMA_8B: Layer = &[
    (WIDTH, &[WIDTH, KEY_WIDTH, KEY_WIDTH]),
    (WIDTH, &[WIDTH]),
    (WIDTH, &[INNER, INNER]),
    (INNER, &[WIDTH]),
];
const ATTENTION_OUTPUT: Layer = &[(WIDTH, &[WIDTH])];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Work {
    Decoding,
    Prefill,
    Int8Forward,
    Int8Backward,
}

/// The totals of some products.
#[derive(Debug, Default)]
struct Measurement {
    divisor: usize,
    /// The instructions that the products would take with all their outputs.
    instructions: u64,
    multiply_adds: usize,
    results: usize,
    /// The results whose bits differ from the CPU's.
    differences: usize,
}

fn is_full() -> bool {
    std::env::var_os("MATRIXAI_TEST_8B_SHAPES").is_some()
}

/// Prints a line that the test harness would hide, if figures are being recorded.
fn publish(figures: &Value) {
    if is_full() {
        std::io::stdout().write_all(format!("\n{figures}\n").as_bytes()).unwrap();
    }
}

/// Opens the mock's Ampere, with room for a layer in BF16.
fn ampere(driver: &MockDriver) -> ExactGpu {
    list_gpus(Some(&driver.library())).unwrap();
    driver.inject(&format!("memory {}", 1 << 30)).unwrap();
    ExactGpu::open(1, 1.0).unwrap()
}

/// Repeats a random pattern, whose length is a prime so that nearby rows differ.
fn repeated<T: Copy>(count: usize, value: impl Fn(u32) -> T) -> Vec<T> {
    let mut draw = Draw::new(&[7; 32], count as u32);
    let pattern: Vec<_> = (0..65_521).map(|_| value(draw.next_u32())).collect();
    let mut values = pattern.repeat(count.div_ceil(pattern.len()));
    values.truncate(count);
    values
}

fn weight_bytes(format: WeightFormat, rows: usize, columns: usize) -> Vec<u8> {
    // The mask keeps every scale and every BF16 weight finite and normal.
    let half = |bits: u32| (bits as u16 & 0xbbff | 0x3000).to_le_bytes();
    repeated(rows * format.row_bytes(columns).unwrap() / 2, half).into_flattened()
}

impl Measurement {
    /// Measures a layer's products, but computes only `1 / divisor` of the outputs of each.
    fn of(
        driver: &MockDriver,
        gpu: &ExactGpu,
        (work, format): (Work, WeightFormat),
        layer: Layer,
        divisor: usize,
    ) -> Self {
        let mut measurement = Self { divisor, ..Self::default() };
        // The outputs of the backward pass are the columns of the weights.
        let [row_divisor, column_divisor] =
            if work == Work::Int8Backward { [1, divisor] } else { [divisor, 1] };
        for &(columns, outputs) in layer {
            let columns = columns / column_divisor;
            let bytes: Vec<_> = outputs
                .iter()
                .map(|rows| weight_bytes(format, rows / row_divisor, columns))
                .collect();
            let matrices: Vec<_> =
                bytes.iter().map(|bytes| StoredMatrix::new(format, bytes, columns)).collect();
            // Training multiplies each matrix separately.
            let together =
                if matches!(work, Work::Decoding | Work::Prefill) { matrices.len() } else { 1 };
            matrices
                .chunks(together)
                .for_each(|matrices| measurement.add(driver, gpu, work, matrices));
        }
        measurement
    }

    fn add(
        &mut self,
        driver: &MockDriver,
        gpu: &ExactGpu,
        work: Work,
        matrices: &[StoredMatrix<'_>],
    ) {
        let (rows, columns) =
            (matrices.iter().map(StoredMatrix::rows).sum(), matrices[0].columns());
        let (terms, outputs) =
            if work == Work::Int8Backward { (rows, columns) } else { (columns, rows) };
        let tokens = if work == Work::Decoding { 1 } else { TOKENS };
        let x = repeated(tokens * terms, |bits| f32::from(bits as i16) / 9_001.0);
        let [mut found, mut expected] = [(); 2].map(|()| vec![0.0; tokens * outputs]);

        let (on, groups) = (gpu.stream(), &mut DeviceArray::default());
        let weights: Vec<_> = matrices.iter().map(|matrix| on.weights(matrix)).collect();
        let (input, output) = (on.array(&x), on.zeros(found.len()));
        on.synchronise().unwrap();
        let counts = driver.count(|| {
            let (x, out) = (input.matrix(terms), output.matrix(outputs));
            match work {
                Work::Decoding | Work::Prefill => {
                    on.project(x, weights.iter().map(|of| (of.view(), None)), groups, out)
                }
                _ => on.multiply_int8(
                    x,
                    (weights[0].view(), work == Work::Int8Forward),
                    None,
                    groups,
                    out,
                ),
            }
            on.download([out.to(&mut found)]).unwrap();
        });

        let (mut pool, scratch) =
            (ThreadPool::new(InstructionSet::fastest(), 1), &mut ProjectionScratch::default());
        let (x, out) = (Matrix::new(&x, terms), MatrixMut::new(&mut expected, outputs));
        let mut throttle = Unthrottled;
        let mut cpu = pool.scope(&mut throttle);
        match work {
            Work::Decoding | Work::Prefill => cpu.project(x, matrices, out, scratch),
            Work::Int8Forward => {
                cpu.multiply_int8(x, &[Factor::StoredTransposed(matrices[0])], out, scratch)
            }
            Work::Int8Backward => {
                cpu.multiply_int8(x, &[Factor::Stored(matrices[0])], out, scratch)
            }
        }
        .unwrap();

        // The inputs are quantised once, whereas all other work repeats for each tile of outputs.
        for (kernel, counts) in counts.unwrap() {
            self.instructions += counts.instructions
                * if kernel == "exact_quantise" { 1 } else { self.divisor as u64 };
        }
        self.multiply_adds += tokens * terms * outputs * self.divisor;
        self.results += found.len();
        self.differences +=
            found.iter().zip(&expected).filter(|(a, b)| a.to_bits() != b.to_bits()).count();
    }

    fn per_multiply_add(&self) -> f64 {
        self.instructions as f64 / self.multiply_adds as f64
    }
}

/// Checks the instructions for each multiply-add, including those that quantise.
fn check_products(cases: &[(Work, WeightFormat, f64)]) {
    let Some(driver) = driver() else { return };
    let gpu = ampere(&driver);
    let misses = cases.iter().filter_map(|&(work, format, target)| {
        let measure = |variant, layer, divisor| {
            Measurement::of(&driver, &gpu.forcing(variant), (work, format), layer, divisor)
        };
        let tuned = match (is_full(), work) {
            (true, Work::Decoding) => measure(Variant::Tuned, LLAMA_8B, 1),
            (true, _) => measure(Variant::Tuned, LLAMA_8B, 8),
            (false, _) => measure(Variant::Tuned, ATTENTION_OUTPUT, 16),
        };
        let (instructions, mut differences) = (tuned.per_multiply_add(), tuned.differences);
        if is_full() {
            let baseline = measure(Variant::Baseline, ATTENTION_OUTPUT, 16);
            differences += baseline.differences;
            publish(&json!({
                "work": format!("{work:?}"),
                "format": format!("{format:?}"),
                "instructions": instructions,
                "baseline_instructions": baseline.per_multiply_add(),
                "results": tuned.results + baseline.results,
                "differences": differences,
            }));
        }
        let is_met = instructions > 0.0 && instructions <= target && differences == 0;
        (!is_met).then(|| {
            format!(
                "{work:?} in {format:?}: {instructions} instructions, {differences} differences"
            )
        })
    });
    assert_eq!(misses.collect::<Vec<_>>(), [""; 0]);
}

#[test]
fn decoding_takes_few_instructions() {
    check_products(&[Q4_0, Q4K, Q6K, Q8_0, Bf16].map(|format| (Work::Decoding, format, 3.0)));
}

#[test]
fn a_quantised_prefill_takes_few_instructions() {
    let targets = [(Q4_0, 0.3), (Q4K, 0.3), (Q6K, 0.45), (Q8_0, 0.3)];
    check_products(&targets.map(|(format, target)| (Work::Prefill, format, target)));
}

#[test]
fn training_in_int8_takes_few_instructions() {
    // The forward pass with quantised weights is the product of the prefill.
    check_products(&[
        (Work::Int8Forward, Bf16, 0.3),
        (Work::Int8Backward, Bf16, 0.3),
        (Work::Int8Backward, Q4K, 0.3),
    ]);
}

/// The work of one decoded token.
struct Token {
    sector_bytes: u64,
    kv_cache_bytes: u64,
    kernels: u64,
    host_launches: u64,
    node_updates: u64,
}

/// Measures a token that follows a prompt and the first tokens, from which the graph is recorded.
fn decode(driver: &MockDriver, decoder: Decoder, format: WeightFormat, prompt: usize) -> Token {
    const WARM_UP: usize = 4;
    let device = ComputeDevice::Gpu(ampere(driver).forcing(Variant::Tuned));
    let trial = Trial { decoder, format: Some(format), lengths: vec![prompt], ..Trial::llama() };
    let mut engine = trial.engine(&device, WARM_UP as u32 + 2).unwrap();
    let mut generated = 0;
    while generated < WARM_UP {
        generated += engine.step(&mut Unthrottled).unwrap().len();
    }
    let before = driver.traffic().unwrap();
    let counts = driver.count(|| assert_eq!(engine.step(&mut Unthrottled).unwrap().len(), 1));
    let (counts, after) =
        (counts.unwrap().into_values().sum::<MockCounts>(), driver.traffic().unwrap());
    Token {
        sector_bytes: counts.sectors_read * MockCounts::SECTOR_BYTES,
        kv_cache_bytes: engine.model().page_bytes() * (prompt + WARM_UP) as u64
            / PAGE_TOKENS as u64,
        kernels: counts.launches,
        host_launches: after.launches - before.launches,
        node_updates: after.node_updates - before.node_updates,
    }
}

#[test]
fn a_token_reads_little_more_than_the_weights_and_the_kv_cache() {
    let Some(driver) = driver() else { return };
    // The full model has one of the 32 layers, and the same share of the vocabulary.
    let [width, inner, vocabulary, prompt] =
        if is_full() { [WIDTH, INNER, 128_256 / 32, 128] } else { [2048, 2048, 512, 8] };
    let decoder = Decoder {
        vocabulary: vocabulary as u32,
        positions: 1024,
        width: width as u32,
        heads: width as u32 / 128,
        key_heads: width as u32 / 512,
        head_width: 128,
        inner: inner as u32,
        ..Trial::llama().decoder
    };
    let token = decode(&driver, decoder, Q4K, prompt);
    let weights = width * (2 * width + 2 * (width / 4) + 3 * inner + vocabulary);
    let needed = Q4K.row_bytes(weights).unwrap() as u64 + token.kv_cache_bytes;
    let ratio = token.sector_bytes as f64 / needed as f64;
    publish(
        &json!({"sector_ratio": ratio, "needed_bytes": needed, "kv_cache_bytes": token.kv_cache_bytes}),
    );
    assert!((1.0..=1.15).contains(&ratio), "{ratio}");
}

#[test]
fn the_host_launches_a_token_of_32_layers_at_once() {
    let Some(driver) = driver() else { return };
    let decoder = Decoder { layers: 32, ..Trial::stored(Q4K).decoder };
    let Token { host_launches, kernels, node_updates, .. } = decode(&driver, decoder, Q4K, 8);
    publish(
        &json!({"host_launches": host_launches, "kernels": kernels, "node_updates": node_updates}),
    );
    assert!(host_launches <= 3 && kernels > 32, "{host_launches} launches of {kernels} kernels");
}
