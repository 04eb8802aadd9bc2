//! Microbenchmarks that show how close the kernels come to the CPU's limit: the matrix product of
//! pre-packed operands, and a peak loop of the same instructions on registers only.

use matrixai_protocol::philox::mix64;

use super::isa::{Arithmetic, Isa};
use super::product::{
    Block, Layout, aligned, block_rows, fill_bytes, fill_floats, products_at_once,
};
use super::thread_group::ThreadGroup;
use super::{Path, SimdKernels};
use crate::cpu::memwalk::GROUP;
use crate::fill::Tensor;
use crate::pages;
use crate::throttle::{Stopped, ThrottleTicker, Unthrottled};

/// The size of all three dimensions of the benchmark product.
const SIDE: usize = 1024;
/// The number of steps of the peak loop per task, which takes about 10 ms.
const STEPS: u64 = 1 << 22;
/// The size of the `memwalk` benchmark: 2^22 words in 2^10 lanes. The table takes 32 MiB, more than
/// any L2 cache.
const WALK_P: u32 = 22;
const WALK_Q: u32 = 10;

/// A matrix product benchmark with pre-packed operands, generated as in the kernels.
#[derive(Debug)]
pub struct Microbenchmark {
    fast: SimdKernels,
    arithmetic: Arithmetic,
    a: Vec<Block>,
    b: Vec<u32>,
}

impl SimdKernels {
    /// Prepares the benchmark of the int8 product that `igemm` and `qmlp` share.
    #[must_use]
    pub fn int8_benchmark(self) -> Microbenchmark {
        Microbenchmark::new(self, Arithmetic::Bytes)
    }

    /// Prepares the benchmark of the `fgemm` product, with or without FMA.
    #[must_use]
    pub fn float_benchmark(self, fma: bool) -> Microbenchmark {
        Microbenchmark::new(self, if fma { Arithmetic::Fused } else { Arithmetic::Rounded })
    }

    /// Runs a baseline random walk that is tuned only for speed, and returns the number of reads.
    /// It has the same interleaving, threads, reads, writes and prefetches as `memwalk`, but writes
    /// its words sequentially, which is cheapest. `table` and `next` come from `walk_tables`.
    pub fn plain_walk(&self, table: &[u64], next: &mut [u64]) -> u64 {
        on_path!(self.path, isa => self.walk(isa, table, next))
    }

    fn walk<I: Isa>(&self, isa: I, table: &[u64], next: &mut [u64]) -> u64 {
        let (block, shift) = (1usize << (WALK_P - WALK_Q), 64 - WALK_P);
        let reads = next.len() as u64;
        let walk = |(group, out): (usize, &mut [u64])| {
            let mut lanes: [u64; GROUP] =
                std::array::from_fn(|lane| mix64((group * GROUP + lane) as u64));
            for out in out.as_chunks_mut::<GROUP>().0 {
                for (w, out) in lanes.iter_mut().zip(out) {
                    *w = mix64(*w ^ table[(*w >> shift) as usize]);
                    isa.prefetch(&table[(*w >> shift) as usize]);
                    *out = *w;
                }
            }
            Ok(())
        };
        let groups = next.chunks_mut(GROUP * block).enumerate();
        assert_completed(ThreadGroup::new(self.threads, &mut Unthrottled).each(
            groups,
            || (),
            |(), item, _| isa.run(|| walk(item)),
        ));
        reads
    }

    /// Returns parameters that make the `memwalk` memory benchmark run `rounds` rounds and be
    /// comparable to `plain_walk`.
    #[must_use]
    pub fn walk_params(rounds: u32) -> [u32; 8] {
        [WALK_P, WALK_Q, rounds, 0, 0, 0, 0, 0]
    }

    /// Allocates the two tables for `plain_walk` in the same kind of memory as `memwalk` uses, and
    /// fills the first with pseudo-random words.
    #[must_use]
    pub fn walk_tables() -> [Vec<u64>; 2] {
        let mut tables = [0; 2].map(|_| pages::zeros(1 << WALK_P));
        for (word, i) in tables[0].iter_mut().zip(0..) {
            *word = mix64(i);
        }
        tables
    }
}

impl Microbenchmark {
    fn new(fast: SimdKernels, arithmetic: Arithmetic) -> Self {
        let mut benchmark = Self { fast, arithmetic, a: Vec::new(), b: Vec::new() };
        on_path!(fast.path, isa => benchmark.pack(isa));
        benchmark
    }

    /// Computes as many products as the kernels do between two thread synchronisations, without
    /// input generation, packing or digests. Returns the number of operations.
    pub fn product(&mut self) -> u64 {
        on_path!(self.fast.path, isa => self.multiply(isa))
    }

    /// Runs the peak loop on all threads for about as long as `product`, and returns the number of
    /// operations.
    pub fn peak(&mut self) -> u64 {
        on_path!(self.fast.path, isa => self.run_peak_loop(isa))
    }

    fn pack<I: Isa>(&mut self, isa: I) {
        let layout = Layout::<I>::new(self.arithmetic, SIDE);
        let (mut bytes, mut floats) = (vec![0i8; SIDE * SIDE], vec![0u32; SIDE * SIDE]);
        let tensor = Tensor::new([1, 2], 0, 0);
        let b = aligned(&mut self.b, layout.b_words(SIDE));
        let height = block_rows(SIDE, self.fast.threads.max(1));
        self.a.resize_with(SIDE.div_ceil(height), Block::default);
        if self.arithmetic == Arithmetic::Bytes {
            assert_completed(fill_bytes(
                isa,
                &tensor,
                0,
                &mut bytes,
                &mut ThrottleTicker::fast(&mut Unthrottled),
            ));
            for (rows, block) in bytes.chunks(height * SIDE).zip(&mut self.a) {
                layout.pack_a_bytes(isa, rows, block);
            }
            for (rows, panel) in
                bytes.chunks(I::COLUMNS * SIDE).zip(b.chunks_exact_mut(layout.b_panel()))
            {
                isa.pack_b(rows, SIDE, panel);
            }
        } else {
            assert_completed(fill_floats(
                isa,
                &tensor,
                0,
                &mut floats,
                &mut ThrottleTicker::fast(&mut Unthrottled),
            ));
            for (rows, block) in floats.chunks(height * SIDE).zip(&mut self.a) {
                layout.pack_a_floats(rows, block);
            }
            b.copy_from_slice(&floats);
        }
    }

    fn multiply<I: Isa>(&mut self, isa: I) -> u64 {
        let layout = Layout::<I>::new(self.arithmetic, SIDE);
        let mut throttle = Unthrottled;
        let mut thread_group = ThreadGroup::new(self.fast.threads, &mut throttle);
        let together = products_at_once(layout.b_words(SIDE), self.fast.threads);
        let (a, b) = (&self.a, &*aligned(&mut self.b, layout.b_words(SIDE)));
        assert_completed(thread_group.each(
            (0..together).flat_map(|_| a),
            Vec::new,
            |c, a, ticker| {
                layout.multiply(isa, a, (b, SIDE), c, ticker, |group, _| {
                    std::hint::black_box(group.rows().next());
                    Ok(())
                })
            },
        ));
        (2 * SIDE * SIDE * SIDE * together) as u64
    }

    fn run_peak_loop<I: Isa>(&mut self, isa: I) -> u64 {
        let items = 0..self.fast.threads;
        let mut throttle = Unthrottled;
        let mut thread_group = ThreadGroup::new(self.fast.threads, &mut throttle);
        let ops = std::sync::atomic::AtomicU64::new(0);
        assert_completed(thread_group.each(
            items,
            || (),
            |(), _, _| {
                ops.fetch_add(
                    isa.peak(self.arithmetic, STEPS),
                    std::sync::atomic::Ordering::Relaxed,
                );
                Ok(())
            },
        ));
        ops.into_inner()
    }
}

/// Asserts that an unthrottled computation was not cancelled.
fn assert_completed(result: Result<(), Stopped>) {
    debug_assert_eq!(result, Ok(()));
}
