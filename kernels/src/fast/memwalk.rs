//! The fast implementation of K3 `memwalk`. See the reference for its definition. Groups of lanes
//! are distributed among threads, and each round reads the table that all threads wrote in the
//! previous round.
//!
//! A lane's next address is known when its step ends, 31 steps of other lanes before it is needed,
//! so it is prefetched at once. A load would stall the core after about 350 further instructions,
//! whereas a prefetch never stalls. For the same reason every instruction of a step counts, so the
//! loop is compiled for the detected instruction set.
//!
//! Roofline: a read moves a 64-byte cache line on a CPU or a 32-byte sector on a GPU, and 8 bytes
//! are written. Bandwidth / 40 bytes gives 8 G reads/s on a T4 (320 GB/s), 25 on an RTX 4090
//! (1008), 51 on an A100 (2039) and 84 on an H100 (3350), of which a third to a half can be
//! expected. A CPU core is latency bound: 10 to 20 lines in flight at 80 to 100 ns give at best 100
//! to 250 M reads/s, ignoring TLB misses.

use matrixai_protocol::philox::mix64;

use super::isa::Isa;
use super::thread_group::ThreadGroup;
use crate::cpu::memwalk::{GROUP, first_table, lanes, table_index};
use crate::pages;
use crate::throttle::{OPS_PER_RANDOM_READ, Stopped, ThrottleTicker};

/// The number of steps between writes, in which a lane produces one cache line. It divides every
/// block size.
const STEPS: usize = 8;
/// The number of lanes whose output line is prefetched at each step, so that all lines are cached
/// when they are written.
const LINES: usize = GROUP / STEPS;

pub(super) fn rows<I: Isa>(
    isa: I,
    key: [u32; 2],
    (words, q, rounds): (usize, u32, u32),
    thread_group: &mut ThreadGroup<'_>,
) -> Result<Vec<u64>, Stopped> {
    if words.is_power_of_two() {
        let shift = 64 - words.ilog2();
        all_rounds(isa, key, (words, q, rounds), move |w| (w >> shift) as usize, thread_group)
    } else {
        all_rounds(isa, key, (words, q, rounds), move |w| table_index(w, words), thread_group)
    }
}

/// Runs all rounds. `at` maps a word to the table index that is read next.
fn all_rounds<I: Isa>(
    isa: I,
    key: [u32; 2],
    (words, q, rounds): (usize, u32, u32),
    at: impl Fn(u64) -> usize + Copy + Sync,
    thread_group: &mut ThreadGroup<'_>,
) -> Result<Vec<u64>, Stopped> {
    let block = words >> q;
    let (mut table, mut next) = (pages::zeros(words), pages::zeros(words));
    thread_group.each(
        table.chunks_mut(GROUP * block).enumerate(),
        || (),
        |(), (group, out), ticker| first_table(key, out, block, group, ticker),
    )?;
    for round in 1..=u64::from(rounds) {
        thread_group.each(
            next.chunks_mut(GROUP * block).enumerate(),
            || (),
            |(), (group, out), ticker| {
                isa.run(|| walk(isa, at, &table, (out, block), (group, round), ticker))
            },
        )?;
        std::mem::swap(&mut table, &mut next);
    }
    Ok(table.chunks_exact(block).map(|lane| lane[block - 1]).collect())
}

/// Walks one round of one group, reading `table` and writing the group's part of the next table,
/// `block` words per lane.
#[inline]
fn walk<I: Isa>(
    isa: I,
    at: impl Fn(u64) -> usize,
    table: &[u64],
    (out, block): (&mut [u64], usize),
    (group, round): (usize, u64),
    ticker: &mut ThrottleTicker<'_>,
) -> Result<(), Stopped> {
    let count = out.len() / block;
    let lanes = &mut lanes(table, block, group, round)[..count];
    let mut buffer = [[0; STEPS]; GROUP];
    for from in (0..block).step_by(STEPS) {
        for i in 0..STEPS {
            for (w, words) in lanes.iter_mut().zip(&mut buffer) {
                *w = mix64(*w ^ table[at(*w)]);
                isa.prefetch(&table[at(*w)]);
                words[i] = *w;
            }
            out.iter()
                .skip(i * LINES * block + from)
                .step_by(block)
                .take(LINES)
                .for_each(|line| isa.prefetch(line));
        }
        for (words, out) in buffer.iter().zip(out.chunks_exact_mut(block)) {
            out[from..from + STEPS].copy_from_slice(words);
        }
        ticker.record_ops((count * STEPS) as u64 * OPS_PER_RANDOM_READ)?;
    }
    Ok(())
}
