//! Benchmarks the matrix products of a training step against `fgemm`, and then whole steps: `cargo
//! run --release -p matrixai-language --example steps -- [THREADS]`. Each result is the best of all
//! runs that fit in two seconds, and of at least three runs.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

use matrixai_kernels::{
    Compute, SimdKernels, Unthrottled,
    exact::{Floats, InstructionSet, Matrix, MatrixMut, Product, ThreadPool},
};
use matrixai_language::{tokens::Example, transformer::Transformer};
use matrixai_protocol::{
    drilling::{Kernel, Workload},
    language::{AdamW, Decoder, Family, LanguageSpec, RateDecay, RateSchedule},
};
use std::time::Instant;

const SEQUENCES: usize = 4;

fn main() {
    let threads =
        std::env::args().nth(1).map_or(1, |threads| threads.parse().expect("a number of threads"));
    let fast = *SimdKernels::available(threads).first().expect("a CPU with SIMD instructions");
    let unit = Workload::new(Kernel::Fgemm, [2048, 2048, 2048, 1, 1, 0, 0, 0]).unwrap();
    let fgemm = unit.ops() as f64 / seconds(|| fast.run(&unit, &[7; 32], &mut Unthrottled)) / 1e9;
    println!("{}, threads: {threads}; fgemm, fused, 2048³: {fgemm:.1} Gflop/s", fast.name());
    for (decoder, length) in [(llama(3, 128, 4, 344, 256), 64), (llama(6, 384, 6, 1024, 512), 128)]
    {
        println!(
            "{:.1} M parameters, {SEQUENCES} × {length} tokens",
            decoder.parameters() as f64 / 1e6
        );
        let rate = products(&decoder, length, threads);
        println!(
            "  products with packing: {rate:.1} Gflop/s, {:.0}% of fgemm",
            100.0 * rate / fgemm
        );
        steps(decoder, length, threads);
    }
}

fn llama(layers: u32, width: u32, heads: u32, inner: u32, vocabulary: u32) -> Decoder {
    Decoder {
        family: Family::Llama,
        vocabulary,
        positions: 1024,
        width,
        layers,
        heads,
        key_heads: heads,
        head_width: width / heads,
        inner,
        norm_epsilon_e12: 10_000_000,
        rotary_base: 10_000,
        biased: Vec::new(),
        tied: true,
        features: Default::default(),
    }
}

/// Returns the Gflop/s over the forward and both backward products of every linear layer, each
/// layer with its own matrices.
fn products(decoder: &Decoder, length: usize, threads: usize) -> f64 {
    let (rows, ends) =
        (SEQUENCES * length, (1..=SEQUENCES).map(|i| i * length).collect::<Vec<_>>());
    let blocks = (0..decoder.layers)
        .flat_map(|_| decoder.family.projections())
        .map(|&one| decoder.dims(one));
    let sizes =
        blocks.chain([(decoder.width, decoder.vocabulary)]).map(|(i, o)| (i as usize, o as usize));
    let mut layers: Vec<_> =
        sizes.map(|(i, o)| (i, o, [o * i, o * i, rows * i, rows * o].map(numbers))).collect();
    let (mut thread_pool, mut throttle, mut dx) =
        (ThreadPool::new(InstructionSet::fastest(), threads), Unthrottled, Floats::default());
    let mut scope = thread_pool.scope(&mut throttle);
    let time = seconds(|| {
        for (inputs, outputs, [w, _, x, y]) in &mut layers {
            let forward =
                Product::of(Matrix::new(x, *inputs), Matrix::new(w, *inputs).transposed());
            scope.multiply(forward, MatrixMut::new(y, *outputs)).unwrap();
        }
        for (inputs, outputs, [w, dw, x, y]) in layers.iter_mut().rev() {
            let g = Matrix::new(y, *outputs);
            let gradient = Product::of(g.transposed(), Matrix::new(x, *inputs))
                .in_blocks(&ends)
                .accumulating();
            scope.multiply(gradient, MatrixMut::new(dw, *inputs)).unwrap();
            scope
                .multiply(
                    Product::of(g, Matrix::new(w, *inputs)),
                    MatrixMut::new(dx.fit(x.len()), *inputs),
                )
                .unwrap();
        }
    });
    6.0 * decoder.multiplied() as f64 * rows as f64 / time / 1e9
}

fn steps(decoder: Decoder, length: usize, threads: usize) {
    let ids: Vec<u32> =
        (0..(SEQUENCES * (length + 1)) as u32).map(|i| i * i / 7 % decoder.vocabulary).collect();
    let counted: Vec<bool> = (0..=length).map(|i| i > 0).collect();
    let batch: Vec<_> =
        ids.chunks(length + 1).map(|ids| Example { ids, loss_mask: &counted }).collect();
    let schedule = RateSchedule {
        peak_e12: 1,
        floor_e12: 0,
        decline: RateDecay::Constant,
        steps: 1,
        warmup_steps: 0,
        round_warmup_steps: 0,
    };
    let spec = LanguageSpec {
        decoder,
        base: None,
        lora: None,
        optimiser: AdamW::default(),
        schedule,
        sequence: length as u32,
        mean_tokens: length as u32,
        watched: 1,
        patience: 0,
        papers: None,
        options: Default::default(),
    };
    let mut model = Transformer::new(&spec, &[], None, &[7; 32], threads).unwrap();
    let time = seconds(|| model.step(&batch, 1e-3, &mut Unthrottled));
    let rate = spec.example_ops() as f64 * SEQUENCES as f64 / time / 1e9;
    println!(
        "  a whole step: {:.1} ms, {:.0} tokens/s, {rate:.1} Gflop/s",
        time * 1e3,
        (SEQUENCES * length) as f64 / time
    );
}

fn numbers(count: usize) -> Floats {
    let mut numbers = Floats::zeros(count);
    numbers
        .iter_mut()
        .enumerate()
        .for_each(|(i, number)| *number = (i % 1009) as f32 / 1009.0 - 0.5);
    numbers
}

fn seconds<T>(mut work: impl FnMut() -> T) -> f64 {
    let start = Instant::now();
    let times = (0..).take_while(|&run| run < 3 || start.elapsed().as_secs() < 2).map(|_| {
        let began = Instant::now();
        work();
        began.elapsed().as_secs_f64()
    });
    times.fold(f64::INFINITY, f64::min)
}
