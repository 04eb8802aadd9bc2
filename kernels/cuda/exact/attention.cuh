// Attention and its backward pass in tiles of 64 queries by 64 keys, without a score matrix in
// global memory. An online softmax would rescale partial sums and so change their bits. One kernel
// therefore finds each query's maximum and total first, and the others recompute the scores.
//
// Roofline: a thread loads 8 values from shared memory for 16 FMAs, so we expect 30 to 50 % of the
// FMA peak. With heads of 64 elements, the forward pass takes 4 products where FlashAttention takes
// 2, and the backward pass 10 instead of 5. Each further 64 elements repeat the scores once more.
//
// The grid is tiles x (heads x 64-element parts of a head) x sequences. A thread has the four
// adjacent rows from `4 * (t / 16)` on and the columns `t % 16 + 16 j`, so that it is one lane of
// the softmax's sum.
#pragma once

constexpr u32 SIDE = PAGE_TOKENS, EACH = SIDE / LANES, DEPTH = 16;

// The softmax's maximum and total for one query, and the dot product of its output and that
// output's gradient.
struct Statistics {
    Real top, total, mean;
};

using Scores = Real[EACH][EACH];

INLINE u32 tile_row(u32 i) { return threadIdx.x / LANES * EACH + i; }
INLINE u32 tile_column(u32 j) { return threadIdx.x % LANES + j * LANES; }

template <class Work> INLINE void each_score(Work work) {
#pragma unroll
    for (u32 i = 0; i < EACH; i++)
#pragma unroll
        for (u32 j = 0; j < EACH; j++) work(i, j);
}

// Both operands of a product of tiles, with one line per term.
template <u32 TERMS> struct TilePair {
    alignas(16) Real left[TERMS][SIDE + 4], right[TERMS][SIDE + 4];

    INLINE void extend(Scores &chains, u32 terms) const {
#pragma unroll 4
        for (u32 k = 0; k < terms; k++) {
            Real a[EACH], b[EACH];
            for (u32 i = 0; i < EACH; i++) a[i] = left[k][tile_row(i)], b[i] = right[k][tile_column(i)];
            each_score([&](u32 i, u32 j) { chains[i][j] = fused(a[i], b[j], chains[i][j]); });
        }
    }
};

INLINE void end_chains(Scores &chains, Scores &totals) {
    each_score([&](u32 i, u32 j) { totals[i][j] = totals[i][j] + chains[i][j], chains[i][j] = 0; });
}

INLINE void stage(Real (&lines)[DEPTH][SIDE + 4], const HeadTile &from, u32 start, u32 terms) {
    for (u32 n = threadIdx.x; n < SIDE * DEPTH; n += THREADS) {
        u32 vector = from.element_step == 1 ? n / DEPTH : n % SIDE, term = from.element_step == 1 ? n % DEPTH : n / SIDE;
        if (term < terms) lines[term][vector] = vector < from.count ? from.at(vector, start + term) : Real(0);
    }
}

// Computes the dot product of each vector of one tile with each of another.
INLINE void dot_products(TilePair<DEPTH> &pair, const HeadTile &rows, const HeadTile &columns, u32 width, Scores &totals) {
    Scores chains = {};
    each_score([&](u32 i, u32 j) { totals[i][j] = 0; });
    for (u32 start = 0; start < width; start += DEPTH) {
        u32 terms = min(DEPTH, width - start);
        stage(pair.left, rows, start, terms), stage(pair.right, columns, start, terms);
        __syncthreads();
        if (tile_row(0) < rows.count) pair.extend(chains, terms);
        __syncthreads();
        if ((start + DEPTH) % CHAIN == 0 || start + DEPTH >= width) end_chains(chains, totals);
    }
}

// Whether this block has no work. A single row with a KV cache is left to `exact_attend_one`.
INLINE bool is_idle(const Heads &h, const Sequence &sequence) {
    return blockIdx.x * SIDE >= sequence.rows || (h.cache.data && sequence.rows == 1);
}

// Writes the maximum and the total of each query. `statistics` has one entry per row and head.
EXACT_KERNEL exact_attention_statistics(Heads h, Statistics *statistics) {
    BLOCK_SHARED(TilePair<DEPTH>, pair);
    Sequence sequence = h.sequences[blockIdx.z];
    if (is_idle(h, sequence)) return;
    u32 head = blockIdx.y, top = blockIdx.x * SIDE, position = sequence.position + top;
    HeadTile queries = h.rows(h.qkv, sequence, head, top);
    u32 start = h.first_seen(position) / SIDE * SIDE, end = h.end_seen(sequence, position + queries.count - 1);
    Real tops[EACH], lanes[EACH] = {}, totals[EACH] = {};
    for (Real &top : tops) top = minus_infinity();
#pragma unroll 1
    for (u32 pass = 0; pass < 2; pass++)
        for (u32 first = start; first < end; first += SIDE) {
            Scores scores;
            dot_products(pair, queries, h.stored(sequence, h.key_head(head), first, false), h.width, scores);
            each_score([&](u32 i, u32 j) {
                if (tile_row(i) >= queries.count || !h.sees(sequence, position + tile_row(i), first + tile_column(j))) return;
                Real score = scores[i][j] * h.scale;
                if (pass == 0) tops[i] = larger(tops[i], score);
                else lanes[i] = lanes[i] + exponential(score - tops[i]);
            });
            if ((first + SIDE) % PIECE != 0 && first + SIDE < end) continue;
#pragma unroll
            for (u32 i = 0; i < EACH; i++) {
                if (pass == 0) tops[i] = fold_max(tops[i]);
                else totals[i] = totals[i] + fold_sum(lanes[i]), lanes[i] = 0;
            }
        }
#pragma unroll
    for (u32 i = 0; i < EACH; i++) {
        if (tile_column(0) != 0 || tile_row(i) >= queries.count) continue;
        Statistics &to = statistics[(u64)(sequence.first_row + top + tile_row(i)) * h.heads + head];
        to.top = tops[i], to.total = totals[i];
    }
}

// Writes the mean of each query. Half a warp handles one head of one row.
EXACT_KERNEL exact_attention_means(View out, View g, u32 heads, Statistics *statistics) {
    HalfWarp half(out.rows * heads);
    if (half.is_warp_idle) return;
    u32 width = out.columns / heads, row = half.item / heads, first = half.item % heads * width;
    Real mean = half.sum(width, [&](u32 i, Real sum) { return fused(g.row(row)[first + i], out.row(row)[first + i], sum); });
    if (half.exists && half.lane == 0) statistics[half.item].mean = mean;
}

// The four results are all weighted sums of vectors. With the attention weights P and the scores'
// gradient dS, they are P V, dS K, dS^T Q and P^T g.
enum Mixture { OUTPUT, QUERY_GRADIENT, KEY_GRADIENT, VALUE_GRADIENT };

union MixingMemory {
    TilePair<DEPTH> scoring;
    TilePair<SIDE> mixing;
};

// Computes 64 elements of 64 vectors of a mixture. The block's own vectors are queries or keys, and
// it sums over the others. A key sums over the queries of all heads that share it, head by head.
template <Mixture MIXTURE> INLINE void mix(MixingMemory &memory, const Heads &h, const Statistics *statistics, const View &g, const View &to) {
    constexpr bool OWNS_KEYS = MIXTURE >= KEY_GRADIENT, USES_SLOPES = MIXTURE == QUERY_GRADIENT || MIXTURE == KEY_GRADIENT;
    Sequence sequence = h.sequences[blockIdx.z];
    if (is_idle(h, sequence)) return;
    u32 parts = (h.width + SIDE - 1) / SIDE, own_head = blockIdx.y / parts, element = blockIdx.y % parts * SIDE;
    u32 top = blockIdx.x * SIDE, count = min(SIDE, sequence.rows - top), position = sequence.position + top;
    u32 shared = OWNS_KEYS ? h.heads / h.key_heads : 1, key_head = OWNS_KEYS ? own_head : h.key_head(own_head);
    u32 start = OWNS_KEYS ? top : h.first_seen(position) / SIDE * SIDE;
    u32 end = !OWNS_KEYS ? h.end_seen(sequence, position + count - 1) : h.window ? min(sequence.rows, top + SIDE + h.window) : sequence.rows;
    Scores chains = {}, totals = {};
    for (u32 head = own_head * shared; head < (own_head + 1) * shared; head++)
        for (u32 first = start; first < end; first += SIDE) {
            u32 first_query = OWNS_KEYS ? first : top, first_key = OWNS_KEYS ? top : first;
            HeadTile queries = h.rows(h.qkv, sequence, head, first_query), gradients = h.rows(g, sequence, head, first_query);
            HeadTile keys = h.stored(sequence, key_head, first_key, false), values = h.stored(sequence, key_head, first_key, true);
            Scores scores, slopes;
            dot_products(memory.scoring, OWNS_KEYS ? keys : queries, OWNS_KEYS ? queries : keys, h.width, scores);
            if (USES_SLOPES) dot_products(memory.scoring, OWNS_KEYS ? values : gradients, OWNS_KEYS ? gradients : values, h.width, slopes);
            each_score([&](u32 i, u32 j) {
                u32 query = first_query + (OWNS_KEYS ? tile_column(j) : tile_row(i)), key = first_key + (OWNS_KEYS ? tile_row(i) : tile_column(j));
                Real weight = 0;
                if (query < sequence.rows && h.sees(sequence, sequence.position + query, key)) {
                    const Statistics &of = statistics[(u64)(sequence.first_row + query) * h.heads + head];
                    weight = exponential(scores[i][j] * h.scale - of.top) / of.total;
                    if (USES_SLOPES) weight = weight * (slopes[i][j] - of.mean) * h.scale;
                }
                memory.mixing.left[tile_column(j)][tile_row(i)] = weight;
            });
            HeadTile mixed = MIXTURE == OUTPUT ? values : MIXTURE == QUERY_GRADIENT ? keys : MIXTURE == KEY_GRADIENT ? queries : gradients;
            for (u32 vector = threadIdx.x / SIDE, e = threadIdx.x % SIDE; vector < mixed.count; vector += THREADS / SIDE)
                memory.mixing.right[vector][e] = element + e < h.width ? mixed.at(vector, element + e) : Real(0);
            __syncthreads();
            if (tile_row(0) < count && element + tile_column(0) < h.width) memory.mixing.extend(chains, mixed.count);
            __syncthreads();
            if ((first + SIDE) % CHAIN == 0 || first + SIDE >= end) end_chains(chains, totals);
        }
    each_score([&](u32 i, u32 j) {
        if (tile_row(i) < count && element + tile_column(j) < h.width)
            to.row(sequence.first_row + top + tile_row(i))[own_head * h.width + element + tile_column(j)] = totals[i][j];
    });
}

#define MIXING_KERNEL(NAME, MIXTURE)                                               \
    EXACT_KERNEL NAME(Heads h, const Statistics *statistics, View g, View to) {    \
        BLOCK_SHARED(MixingMemory, memory);                                        \
        mix<MIXTURE>(memory, h, statistics, g, to);                                \
    }
MIXING_KERNEL(exact_attend, OUTPUT)
MIXING_KERNEL(exact_query_gradient, QUERY_GRADIENT)
MIXING_KERNEL(exact_key_gradient, KEY_GRADIENT)
MIXING_KERNEL(exact_value_gradient, VALUE_GRADIENT)
