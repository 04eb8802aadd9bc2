// The attention of one new token over a KV cache, in four kernels: the scores of each page, the
// softmax of each head, the weighted sum of each chain of 256 values, and the total of those sums.
// Even a lone sequence thus has a block for each page and key-value head.
//
// Roofline: memory bandwidth is the limit. Each key and value is read once for up to 16 query heads
// that share it, and a block has all of its loads in flight before it multiplies. With g such heads
// of 128 elements, the queries, scores and sums add about 3 g % to the bytes of the cache.
#pragma once

constexpr u32 CHAIN_PAGES = CHAIN / PAGE_TOKENS, GROUP_HEADS = 16;

// The keys of a decoded token that make up one chain. The blocks of a sequence are consecutive. Each
// repeats what it needs of its sequence, so that only one load precedes those of the cache.
struct alignas(16) KeyBlock {
    u32 pages[CHAIN_PAGES];
    u32 first_key, position, row, padding;

    INLINE bool is_seen(const Heads &h) const { return first_key + CHAIN > h.first_seen(position); }
};

// The query heads that a block multiplies with one key-value head, as `blockIdx.y` selects them.
struct HeadGroup {
    u32 key_head, first, count;

    INLINE HeadGroup(const Heads &h) {
        u32 shared = h.heads / h.key_heads, groups = (shared + GROUP_HEADS - 1) / GROUP_HEADS, skipped = blockIdx.y % groups * GROUP_HEADS;
        key_head = blockIdx.y / groups, first = key_head * shared + skipped, count = min(GROUP_HEADS, shared - skipped);
    }

    // A thread has the results of one of 64 columns for four heads. This calls `write(head, result)`.
    template <class Write> INLINE void each_head(const Real4 &results, Write write) const {
#pragma unroll
        for (u32 e = 0; e < 4; e++)
            if (u32 head = threadIdx.x / SIDE * 4 + e; head < count) write(first + head, results.at[e]);
    }
};

// The product of a group's factors with lines of 64 columns. The factors are queries and the lines
// are elements of keys, or the factors are attention weights and the lines are values.
template <u32 STAGES> struct LineProduct {
    static constexpr u32 TERMS = STAGES * SIDE, STEP = 16;
    Real4 factors[GROUP_HEADS / 4][TERMS];
    alignas(16) Real lines[SIDE][SIDE];

    // Extends a thread's chains by at most `TERMS` terms. The factors of head i start at
    // `rows + i * stride`. `fetch(stage, line, column)` returns a quad of the line `64 stage + line`,
    // which must be +0 from `terms` on.
    template <class Fetch> INLINE void extend(Real4 &chains, u32 heads, const Real *rows, u64 stride, u32 terms, Fetch fetch) {
        u32 line = threadIdx.x / 16, column = threadIdx.x % 16 * 4, quads = (heads + 3) / 4, own = threadIdx.x / SIDE;
        Real4 fetched[STAGES][4];
        each_result<STAGES>([&](u32 n, u32 stage) { fetched[stage][n] = fetch(stage, line + 16 * n, column); });
        for (u32 n = threadIdx.x; n < quads * TERMS; n += THREADS) {
            u32 first = n / TERMS * 4, term = n % TERMS;
            factors[n / TERMS][term] = Real4::of([&](u32 e) { return first + e < heads && term < terms ? rows[(first + e) * stride + term] : Real(0); });
        }
#pragma unroll
        for (u32 stage = 0; stage < STAGES; stage++) {
            if (stage * SIDE >= terms) break;
#pragma unroll
            for (u32 n = 0; n < 4; n++) fetched[stage][n].store(&lines[line + 16 * n][column]);
            __syncthreads();
            u32 end = own < quads ? min(SIDE, terms - stage * SIDE) : 0;
#pragma unroll 1
            for (u32 start = 0; start < end; start += STEP)
#pragma unroll
                for (u32 k = start; k < start + STEP; k++) {
                    Real4 factor = Real4::load(factors[own][stage * SIDE + k].at);
                    chains = Real4::of([&](u32 e) { return fused(factor.at[e], lines[k][threadIdx.x % SIDE], chains.at[e]); });
                }
            __syncthreads();
        }
    }
};

// Writes the scaled scores of one page, with minus infinity for keys that the token does not see.
// `scores` has a row for each head, and 256 columns for each key block. The grid is pages x groups.
EXACT_KERNEL exact_score_pages(Heads h, const KeyBlock *blocks, View scores) {
    using Product = LineProduct<2>;
    BLOCK_SHARED(Product, product);
    const KeyBlock *own = blocks + blockIdx.x / CHAIN_PAGES;
    KeyBlock block = *own;
    HeadGroup group(h);
    const Real *keys = h.cached(own->pages[blockIdx.x % CHAIN_PAGES], group.key_head, false), *queries = h.qkv.row(block.row) + group.first * h.width;
    if (!block.is_seen(h)) return;
    u32 start = block.first_key + blockIdx.x % CHAIN_PAGES * PAGE_TOKENS, first = h.first_seen(block.position);
    auto sees_any = [&](u32 key, u32 count) { return start + key + count > first && start + key <= block.position; };
    Real4 chains = {}, totals = {};
    for (u32 element = 0; element < h.width && sees_any(0, PAGE_TOKENS); element += Product::TERMS) {
        u32 terms = min(Product::TERMS, h.width - element);
        product.extend(chains, group.count, queries + element, h.width, terms, [&](u32 stage, u32 line, u32 key) {
            u32 term = stage * SIDE + line;
            return term < terms && sees_any(key, 4) ? Real4::load(keys + (element + term) * PAGE_TOKENS + key, h.is_aligned, 4) : Real4{};
        });
        if ((element + terms) % CHAIN != 0 && element + terms < h.width) continue;
        totals = Real4::of([&](u32 e) { return totals.at[e] + chains.at[e]; }), chains = {};
    }
    u32 key = threadIdx.x % SIDE;
    group.each_head(totals, [&](u32 head, Real score) { scores.row(head)[blockIdx.x * PAGE_TOKENS + key] = sees_any(key, 1) ? score * h.scale : minus_infinity(); });
}

struct SoftmaxMemory {
    StagedPieces staged;
    BlockReduction reduction;
};

// Replaces one head's scores by their softmax, and writes its statistics. The scores are processed in
// rounds of two pieces, and the last round of a pass stays in registers for the next pass. The grid is
// sequences x heads.
EXACT_KERNEL exact_softmax_one(Heads h, View scores) {
    constexpr u32 ROUND = StagedPieces::LENGTH;
    BLOCK_SHARED(SoftmaxMemory, memory);
    Sequence sequence = h.sequences[blockIdx.x];
    if (!h.is_decoded(sequence)) return;
    u32 head = blockIdx.y, seen = h.first_seen(sequence.position), origin = seen / PIECE * PIECE;
    u32 start = seen / CHAIN * CHAIN - origin, end = sequence.position / CHAIN * CHAIN + CHAIN - origin, last = (end - 1) / ROUND * ROUND;
    Real *row = scores.row(head) + sequence.table * CHAIN + origin, top = minus_infinity(), total = 0;
    Real4 own[StagedPieces::QUADS] = {};
    auto each_quad = [&](u32 round, auto work) { StagedPieces::each_quad(round == 0 ? start : 0, end - round, work); };
    auto load = [&](u32 round) { each_quad(round, [&](u32 n, u32 i) { own[n] = Real4::load(row + round + i); }); };

    for (u32 round = last + ROUND; round > 0;) {
        load(round -= ROUND);
        each_quad(round, [&](u32 n, u32) {
            for (Real score : own[n].at) top = larger(top, score);
        });
    }
    top = memory.reduction.gather(minus_infinity(), fold_max(top), [](Real a, Real b) { return larger(a, b); });
    for (u32 round = 0; round <= last; round += ROUND) {
        if (round > 0) load(round);
        each_quad(round, [&](u32 n, u32 i) {
            own[n] = Real4::of([&](u32 e) { return exponential(own[n].at[e] - top); });
            memory.staged.put(i, own[n]);
            if (round < last) own[n].store(row + round + i);
        });
        total = memory.staged.extend(total, round == 0 ? start : 0, end - round, [](Real power, Real sum) { return sum + power; });
    }
    Statistics statistics = {top, total, 1 / total};
    for (u32 round = last + ROUND; round > 0;) {
        if ((round -= ROUND) < last) load(round);
        each_quad(round, [&](u32 n, u32 i) { Real4::of([&](u32 e) { return statistics.normalise(own[n].at[e]); }).store(row + round + i); });
    }
    if (threadIdx.x == 0) h.softmax(sequence.first_row, head) = h.summarise(head, top, total);
}

// Writes the weighted sum of one key block's values to its row of `sums`. The grid is key blocks x
// groups x 64-element parts of a head.
TILE_KERNEL exact_attend_one(Heads h, const KeyBlock *blocks, View weights, View sums) {
    BLOCK_SHARED(LineProduct<CHAIN_PAGES>, product);
    KeyBlock block = blocks[blockIdx.x];
    if (!block.is_seen(h)) return;
    HeadGroup group(h);
    u32 first = h.first_seen(block.position), part = blockIdx.z * SIDE, terms = min(CHAIN, block.position + 1 - block.first_key);
    Real4 chains = {};
    product.extend(chains, group.count, weights.row(group.first) + blockIdx.x * CHAIN, weights.stride, terms, [&](u32 page, u32 token, u32 column) {
        u32 key = block.first_key + page * PAGE_TOKENS + token, element = part + column;
        if (key < first || key > block.position || element >= h.width) return Real4{};
        return Real4::load(h.cached(block.pages[page], group.key_head, true) + (token * h.width + element), h.is_aligned, h.width - element);
    });
    if (u32 element = part + threadIdx.x % SIDE; element < h.width)
        group.each_head(chains, [&](u32 head, Real sum) { sums.row(blockIdx.x)[head * h.width + element] = sum; });
}

// Adds the sums of a sequence's key blocks in order. The grid is sequences x 256-column strips.
EXACT_KERNEL exact_join_chains(Heads h, View sums, View to) {
    constexpr u32 IN_FLIGHT = 16;
    Sequence sequence = h.sequences[blockIdx.x];
    u32 column = blockIdx.y * THREADS + threadIdx.x, end = sequence.table + sequence.position / CHAIN + 1;
    if (!h.is_decoded(sequence) || column >= to.columns) return;
    Real total = 0, share = h.softmax(sequence.first_row, column / h.width).share;
    for (u32 block = sequence.table + h.first_seen(sequence.position) / CHAIN; block < end; block += IN_FLIGHT) {
        Real terms[IN_FLIGHT];
#pragma unroll
        for (u32 n = 0; n < IN_FLIGHT; n++) terms[n] = block + n < end ? sums.row(block + n)[column] : Real(0);
        for (Real term : terms) total = total + term;
    }
    to.row(sequence.first_row)[column] = total * share;
}
