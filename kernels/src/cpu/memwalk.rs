//! K3 `memwalk`: dependent random reads from a large table (§1.5). Its parameters are p, q, R and
//! e: the table has N = 2^p · (1 + e/32) words, and there are 2^q lanes and R rounds.
//!
//! In the initial table, lane l owns a block of B words. The first is mix64(key ^ (l+1)G), and each
//! further one is the mix of its predecessor plus G. In round r, lane l starts with w = mix64(last
//! word of its block ^ rG ^ l). It then computes w = mix64(w ^ T[w N >> 64]) B times and writes the
//! values in order to its block of the next table. Row l is the last word of lane l.
//!
//! Each step of a lane waits for memory, but lanes are independent. Up to 32 are interleaved, so
//! that the core keeps as many reads in flight as it can. Roofline: 10 to 20 outstanding cache
//! lines of 64 B at 80 to 100 ns give at best 100 to 250 M reads/s, and 20 to 60 M reads/s with TLB
//! misses. Results go through a small buffer of at least one cache line per lane, because the
//! lanes' blocks are a power of two apart and single-word writes would conflict in one cache set.

use matrixai_protocol::philox::{GOLDEN, mix64};

use crate::throttle::{OPS_PER_MIX, OPS_PER_RANDOM_READ, Stopped, ThrottleTicker};

/// The number of lanes (independent chains of random reads) that the memory benchmark interleaves.
pub(crate) const GROUP: usize = 32;
/// The number of steps between writes. It divides every block size, which is a power of two of at
/// least 128 words or a multiple of 32.
const STEPS: usize = 16;

/// A buffer for the next `STEPS` words that each lane of an interleaved group writes to the table.
type Buffer = [[u64; STEPS]; GROUP];

/// Maps `w` to the index that a lane reads next in a table of `words` words. For a power of two,
/// that is the top bits of `w`.
#[inline]
pub(crate) fn table_index(w: u64, words: usize) -> usize {
    ((u128::from(w) * words as u128) >> 64) as usize
}

pub(super) fn rows(
    key: [u32; 2],
    words: usize,
    q: u32,
    rounds: u32,
    ticker: &mut ThrottleTicker<'_>,
) -> Result<Vec<u64>, Stopped> {
    let block = words >> q;
    let mut table = vec![0u64; words];
    let mut next = vec![0u64; words];
    for (group, out) in table.chunks_mut(GROUP * block).enumerate() {
        first_table(key, out, block, group, ticker)?;
    }
    for round in 1..=u64::from(rounds) {
        for (group, out) in next.chunks_mut(GROUP * block).enumerate() {
            walk(&table, out, block, group, round, ticker)?;
        }
        std::mem::swap(&mut table, &mut next);
    }
    Ok(table.chunks_exact(block).map(|lane| lane[block - 1]).collect())
}

/// Generates the part of the memory benchmark's initial table that belongs to one group of lanes.
pub(crate) fn first_table(
    key: [u32; 2],
    out: &mut [u64],
    block: usize,
    group: usize,
    ticker: &mut ThrottleTicker<'_>,
) -> Result<(), Stopped> {
    let key = u64::from(key[1]) << 32 | u64::from(key[0]);
    // The state starts one G early, so that the first word is computed like all others.
    let mut lanes = group_of(group, |lane| {
        (key ^ lane.wrapping_add(1).wrapping_mul(GOLDEN)).wrapping_sub(GOLDEN)
    });
    advance(&mut lanes, out, block, OPS_PER_MIX, ticker, |lanes| {
        lanes.iter_mut().for_each(|w| *w = mix64(w.wrapping_add(GOLDEN)));
    })
}

/// Returns the state in which the lanes of a group start a round.
pub(crate) fn lanes(table: &[u64], block: usize, group: usize, round: u64) -> [u64; GROUP] {
    group_of(group, |lane| {
        // The last group may have fewer lanes, and the start values of the missing ones are unused.
        let last = table.get((lane as usize + 1) * block - 1).copied().unwrap_or_default();
        mix64(last ^ round.wrapping_mul(GOLDEN) ^ lane)
    })
}

/// Walks one round of one group, reading `table` and writing the group's part of the next.
fn walk(
    table: &[u64],
    out: &mut [u64],
    block: usize,
    group: usize,
    round: u64,
    ticker: &mut ThrottleTicker<'_>,
) -> Result<(), Stopped> {
    let mut lanes = lanes(table, block, group, round);
    let mut read = [0; GROUP];
    advance(&mut lanes, out, block, OPS_PER_RANDOM_READ, ticker, |lanes| {
        // All reads are issued first, so that the core's out-of-order window holds only reads while
        // it waits for memory.
        for (read, w) in read.iter_mut().zip(lanes.iter()) {
            *read = table[table_index(*w, table.len())];
        }
        for (w, read) in lanes.iter_mut().zip(read) {
            *w = mix64(*w ^ read);
        }
    })
}

fn group_of(group: usize, start: impl Fn(u64) -> u64) -> [u64; GROUP] {
    std::array::from_fn(|lane| start((group * GROUP + lane) as u64))
}

/// Runs all steps of each lane that has a block in `out`, and writes the resulting words in order.
fn advance(
    lanes: &mut [u64; GROUP],
    out: &mut [u64],
    block: usize,
    ops_per_step: u64,
    ticker: &mut ThrottleTicker<'_>,
    mut step: impl FnMut(&mut [u64]),
) -> Result<(), Stopped> {
    let count = out.len() / block;
    let lanes = &mut lanes[..count];
    let mut buffer: Buffer = [[0; STEPS]; GROUP];
    for from in (0..block).step_by(STEPS) {
        for i in 0..STEPS {
            step(lanes);
            for (words, w) in buffer.iter_mut().zip(lanes.iter()) {
                words[i] = *w;
            }
        }
        for (words, out) in buffer.iter().zip(out.chunks_exact_mut(block)) {
            out[from..from + STEPS].copy_from_slice(words);
        }
        ticker.record_ops((count * STEPS) as u64 * ops_per_step)?;
    }
    Ok(())
}
