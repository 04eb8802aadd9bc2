// The product of one token with quantised weights, which memory bandwidth limits.
//
// A block computes the 32 outputs of a panel, and each lane takes one row. An output is a single chain
// over all groups, but only its two multiply-adds for each group are sequential. The warps therefore
// compute the integer sums of eight groups each at the same time, and then pass the chains from warp
// to warp, while the loads of their next groups are in flight.
#pragma once

struct QuantisedVectorMemory {
    ActivationGroup x[WARPS][BLOCK_GROUPS];
    Real chains[PANEL_ROWS];
};

template <Format FORMAT> INLINE void multiply_quantised_vector(QuantisedVectorMemory &memory, const Projection &p) {
    constexpr Steps STEPS = steps_of(FORMAT);
    constexpr u32 RUNS = STEPS == HALVES ? 2 : 1, RUN_WORDS = GROUP / 4 / RUNS, GROUP_CHUNKS = sizeof(ActivationGroup) / 16;
    Tile<PANEL_ROWS, 1> tile(p);
    if (tile.is_empty) return;
    u32 lane = own_lane(), warp = own_warp(), groups = p.terms / GROUP, spans = (groups + BLOCK_GROUPS - 1) / BLOCK_GROUPS;
    auto each_group = [](u32 count, auto work) {
#pragma unroll
        for (u32 i = 0; i < BLOCK_GROUPS; i++)
            if (has_large_blocks(FORMAT) || i < count) work(i);
    };
    if (warp == 0) memory.chains[lane] = tile.start(p, 0, lane);

    // Each round fetches one span of groups for each warp, and extends the chains by the round before.
    Scaling scalings[BLOCK_GROUPS][RUNS];
    Real sums[BLOCK_GROUPS][RUNS];
    u32 summed_groups = 0, turns = 0;
    for (u32 round = 0;; round += WARPS) {
        u32 span = round + warp, count = span < spans ? min(BLOCK_GROUPS, groups - span * BLOCK_GROUPS) : 0;
        StoredGroup stored[BLOCK_GROUPS];
        uint4 chunk;
        if (lane < count * GROUP_CHUNKS) chunk = ((const uint4 *)tile.x)[span * BLOCK_GROUPS * GROUP_CHUNKS + lane];
        if (count > 0) each_group(count, [&](u32 i) { fetch_group(FORMAT, tile.weights, lane, span, i, stored[i]); });

#pragma unroll 1
        for (u32 turn = 0; turn < turns; turn++) {
            if (turn == warp) {
                Real chain = memory.chains[lane];
                each_group(summed_groups, [&](u32 i) {
                    TokenScaling token = TokenScaling::of(memory.x[warp][i]);
#pragma unroll
                    for (u32 run = 0; run < RUNS; run++) chain = extend_chain<STEPS>(chain, sums[i][run], scalings[i][run], token, run);
                });
                memory.chains[lane] = chain;
            }
            __syncthreads();
        }
        if (round >= spans) break;

        turns = min(WARPS, spans - round), summed_groups = count;
        if (count == 0) continue;
        if (lane < count * GROUP_CHUNKS) ((uint4 *)memory.x[warp])[lane] = chunk;
        __syncwarp();
        each_group(count, [&](u32 i) {
            WeightGroup weights = unpack_group(FORMAT, stored[i], i);
            const uint4 *from = (const uint4 *)memory.x[warp][i].codes, x[2] = {from[0], from[1]};
#pragma unroll
            for (u32 run = 0; run < RUNS; run++) {
                int sum = SUM_BIAS;
#pragma unroll
                for (u32 word = run * RUN_WORDS; word < (run + 1) * RUN_WORDS; word++) sum = __dp4a((int)weights.codes[word], (int)word_of(x[word / 4], word % 4), sum);
                sums[i][run] = unbiased(sum), scalings[i][run] = weights.halves[run];
            }
        });
    }
    if (warp == 0) tile.finish(0, lane, memory.chains[lane]);
}

#define QUANTISED_VECTOR_KERNEL(NAME, FORMAT)                      \
    KERNEL void __launch_bounds__(THREADS, 2) NAME(Projection p) { \
        __shared__ QuantisedVectorMemory memory;                   \
        multiply_quantised_vector<FORMAT>(memory, p);              \
    }
QUANTISED_VECTOR_KERNEL(exact_vector_q4_0, Q4_0)
QUANTISED_VECTOR_KERNEL(exact_vector_q4_1, Q4_1)
QUANTISED_VECTOR_KERNEL(exact_vector_q5_0, Q5_0)
QUANTISED_VECTOR_KERNEL(exact_vector_q5_1, Q5_1)
QUANTISED_VECTOR_KERNEL(exact_vector_q8_0, Q8_0)
QUANTISED_VECTOR_KERNEL(exact_vector_q4_k, Q4_K)
QUANTISED_VECTOR_KERNEL(exact_vector_q5_k, Q5_K)
QUANTISED_VECTOR_KERNEL(exact_vector_q6_k, Q6_K)
QUANTISED_VECTOR_KERNEL(exact_vector_iq4_nl, IQ4_NL)
QUANTISED_VECTOR_KERNEL(exact_vector_iq4_xs, IQ4_XS)
QUANTISED_VECTOR_KERNEL(exact_vector_mxfp4, MXFP4)
QUANTISED_VECTOR_KERNEL(exact_vector_int8, INT8)
