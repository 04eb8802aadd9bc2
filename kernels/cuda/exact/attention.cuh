// Attention and its backward pass in tiles (`tiles.cuh`), without a score matrix in global memory. An
// online softmax would rescale partial sums and so change their bits. One kernel therefore finds each
// query's maximum and total first, and the others recompute the scores.
//
// Roofline: the FMA peak is the limit. With heads of up to 128 elements, the forward pass takes 4
// products where FlashAttention takes 2, and the backward pass 10 instead of 5. Each further 128
// elements repeat the scores once more.
//
// The grid is (heads x 128-element parts of a head) x tiles x sequences. Blocks start in that order,
// so the tiles with the most work are numbered first.
#pragma once

// Two blocks fit on a multiprocessor, so that one multiplies while the other waits at a barrier.
#define TILE_KERNEL KERNEL void __launch_bounds__(THREADS, 2)

// The rows of a sequence whose results a block computes.
struct OwnRows {
    u32 first, count;

    OwnRows() = default;
    // The count is 0 if the block has no work. A decoded token is left to `decoding.cuh`.
    INLINE OwnRows(const Heads &h, const Sequence &of, bool are_keys) {
        u32 tiles = h.is_decoded(of) ? 0 : (of.rows + SIDE - 1) / SIDE;
        first = (are_keys ? blockIdx.y : tiles - 1 - blockIdx.y) * SIDE;
        count = blockIdx.y < tiles ? min(SIDE, of.rows - first) : 0;
    }
};

// The keys that a query sees, of which a query beyond the sequence's rows has none.
struct SeenKeys {
    u32 first, count;

    INLINE SeenKeys(const Heads &h, const Sequence &of, u32 query) : first(h.first_seen(of.position + query)) {
        count = query < of.rows ? h.end_seen(of, of.position + query) - first : 0;
    }
    INLINE bool has(u32 key) const { return key - first < count; }
};

// Writes the statistics of each query.
TILE_KERNEL exact_attention_statistics(Heads h) {
    BLOCK_SHARED(StagedTerms, staged);
    Sequence sequence = h.sequences[blockIdx.z];
    OwnRows own(h, sequence, false);
    if (own.count == 0) return;
    u32 head = blockIdx.x, key_head = h.key_head(head), position = sequence.position + own.first;
    u32 start = h.first_seen(position) / SIDE * SIDE, end = h.end_seen(sequence, position + own.count - 1);
    HeadTile queries = h.rows(h.qkv, sequence, head, own.first, own.count);
    Real tops[4], lanes[4] = {}, totals[4] = {};
    for (Real &top : tops) top = minus_infinity();
#pragma unroll 1
    for (u32 pass = 0; pass < 2; pass++)
        for (u32 first = start, columns; first < end; first += columns) {
            columns = tile_columns(h, first, end);
            Tile scores;
            dot_products(staged, h, queries, h.stored(sequence, key_head, first, columns, false), scores);
            TileThread thread;
            if (!thread.warp_has_rows(own.count)) continue;
            each_result<2>([&](u32 i, u32 half) {
                if (half * SIDE >= columns) return;
                SeenKeys seen(h, sequence, own.first + thread.row(i));
                Real4 scaled = Real4::of([&](u32 e) { return scores[i][4 * half + e] * h.scale; });
                auto is_seen = [&](u32 e) { return seen.has(first + thread.column(4 * half + e)); };
                if (pass == 0)
                    for (u32 e = 0; e < 4; e++) tops[i] = larger(tops[i], is_seen(e) ? scaled.at[e] : minus_infinity());
                else
                    for (u32 e = 0; e < 4; e++) lanes[i] = lanes[i] + exponential(scaled.at[e] - tops[i], is_seen(e));
            });
            if ((first + columns) % PIECE != 0 && first + columns < end) continue;
#pragma unroll
            for (u32 i = 0; i < 4; i++) {
                if (pass == 0) tops[i] = fold_row(tops[i], [](Real a, Real b) { return larger(a, b); });
                else totals[i] = totals[i] + fold_row(lanes[i], [](Real a, Real b) { return a + b; }), lanes[i] = 0;
            }
        }
    // The first four lanes of a row write one query each.
    TileThread thread;
    u32 i = thread.lane();
    auto pick = [&](const Real (&of)[4]) { return i == 0 ? of[0] : i == 1 ? of[1] : i == 2 ? of[2] : of[3]; };
    if (i < 4 && thread.row(i) < own.count) h.softmax(sequence.first_row + own.first + thread.row(i), head) = h.summarise(head, pick(tops), pick(totals));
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

// One block's part of a mixture, which is 128 elements of 64 vectors. The block's own vectors are
// queries or keys, and it sums over the others.
struct MixturePart {
    Sequence sequence;
    OwnRows own;
    // The head of the result, and its first element.
    u32 own_head, element;
    // The first query head, the number of query heads, and the key-value head.
    u32 head, members, key_head;
    // The places of the keys and the values among the heads of `qkv`.
    u32 stored_heads[2];
    // The range of the other vectors.
    u32 start, end;
};

// The part is in shared memory because the products leave no registers for it.
struct MixingMemory {
    StagedTerms staged;
    TileWeights weights;
    MixturePart part;
};

template <Mixture MIXTURE> struct Mixer {
    static constexpr bool OWNS_KEYS = MIXTURE >= KEY_GRADIENT, USES_SLOPES = MIXTURE == QUERY_GRADIENT || MIXTURE == KEY_GRADIENT;
    MixingMemory &memory;
    const Heads &h;
    const View &g, &to;

    // Replaces the weight w of each pair of a query and a key by `next(w, x, is_seen, statistics)`,
    // where x is the pair's product.
    template <class Next> INLINE void weigh(const Tile &products, u32 member, u32 first, u32 columns, Next next) const {
        TileThread thread;
        Sequence sequence = memory.part.sequence;
        OwnRows own = memory.part.own;
        u32 head = memory.part.head + member;
        if (!thread.warp_has_rows(own.count)) return;
        each_result<2>([&](u32 a, u32 half) {
            if (half * SIDE >= columns) return;
            u32 query = OWNS_KEYS ? first + thread.column(4 * half + a) : own.first + thread.row(a);
            SeenKeys seen(h, sequence, query);
            Statistics of = h.softmax(sequence.first_row + min(query, sequence.rows - 1), head);
#pragma unroll
            for (u32 b = 0; b < 4; b++) {
                u32 i = OWNS_KEYS ? b : a, j = 4 * half + (OWNS_KEYS ? a : b);
                Real &weight = memory.weights.row(thread, i)[thread.column(j)];
                weight = next(weight, products[i][j], seen.has(OWNS_KEYS ? own.first + thread.row(i) : first + thread.column(j)), of);
            }
        });
    }

    // Extends the chains by the `columns` other vectors from `first` on. `member` counts the query
    // heads that share a key.
    INLINE void add_tile(u32 member, u32 first, u32 columns, Tile &chains) const {
        const MixturePart &part = memory.part;
        auto of_queries = [&](const View &view) {
            return h.rows(view, part.sequence, part.head + member, OWNS_KEYS ? first : part.own.first, OWNS_KEYS ? columns : part.own.count);
        };
        auto of_keys = [&](bool are_values) {
            if (MIXTURE == OUTPUT) return h.stored(part.sequence, part.key_head, first, columns, are_values);
            return h.rows(h.qkv, part.sequence, part.stored_heads[are_values], OWNS_KEYS ? part.own.first : first, OWNS_KEYS ? part.own.count : columns);
        };
        Tile products;
        auto multiply = [&](const HeadTile &queries, const HeadTile &keys) {
            dot_products(memory.staged, h, OWNS_KEYS ? keys : queries, OWNS_KEYS ? queries : keys, products);
        };
        multiply(of_queries(h.qkv), of_keys(false));
        weigh(products, member, first, columns, [&](const Real &, Real score, bool is_seen, const Statistics &of) {
            return of.normalise(exponential(score * h.scale - of.top, is_seen));
        });
        if (USES_SLOPES) {
            multiply(of_queries(g), of_keys(true));
            weigh(products, member, first, columns, [&](const Real &weight, Real slope, bool is_seen, const Statistics &of) {
                return weight * ((is_seen ? slope : of.mean) - of.mean) * h.scale;
            });
        }
        HeadTile mixed = OWNS_KEYS ? of_queries(USES_SLOPES ? h.qkv : g) : of_keys(!USES_SLOPES);
        add_weighted(memory.staged, h, memory.weights, part.own.count, mixed, part.element, chains);
    }

    // Adds the chains to the totals and restarts them. The totals are kept in the result, because
    // they would take another 32 registers and are needed only once in 256 terms.
    INLINE void end_chains(Tile &chains, bool is_first, bool is_last) const {
        TileThread thread;
        MixturePart part = memory.part;
        each_result<2>([&](u32 i, u32 half) {
            u32 row = part.sequence.first_row + part.own.first + thread.row(i), first = part.element + thread.element(half);
            if (thread.row(i) >= part.own.count || first >= h.width) return;
            Real *at = to.row(row) + part.own_head * h.width + first, factor = MIXTURE == OUTPUT && is_last ? h.softmax(row, part.head).share : Real(1);
            Real4 totals = is_first ? Real4{} : Real4::load(at, h.is_aligned, h.width - first);
            Real4::of([&](u32 e) { return (totals.at[e] + chains[i][4 * half + e]) * factor; }).store(at, h.is_aligned, h.width - first);
        });
        each_result<8>([&](u32 i, u32 j) { chains[i][j] = 0; });
    }

    // Computes this block's part of a mixture whose heads start at the head `first_head` of `to`. A key
    // sums over the queries of all heads that share it, head by head.
    INLINE void run(u32 first_head) const {
        Sequence sequence = h.sequences[blockIdx.z];
        OwnRows own(h, sequence, OWNS_KEYS);
        if (own.count == 0) return;
        if (threadIdx.x == 0) {
            u32 parts = (h.width + SPAN - 1) / SPAN, own_head = blockIdx.x / parts, index = own_head - first_head;
            u32 position = sequence.position + own.first, start = OWNS_KEYS ? own.first : h.first_seen(position) / SIDE * SIDE;
            u32 end = !OWNS_KEYS ? h.end_seen(sequence, position + own.count - 1) : h.window ? min(sequence.rows, own.first + SIDE + h.window) : sequence.rows;
            u32 members = OWNS_KEYS ? h.heads / h.key_heads : 1, key_head = OWNS_KEYS ? index : h.key_head(index), keys = h.heads + key_head;
            memory.part = {sequence, own, own_head, blockIdx.x % parts * SPAN, index * members, members, key_head, {keys, keys + h.key_heads}, start, end};
        }
        __syncthreads();
        const MixturePart &part = memory.part;
        Tile chains = {};
        for (u32 member = 0; member < (OWNS_KEYS ? part.members : 1); member++)
            for (u32 first = part.start, columns; first < part.end; first += columns) {
                columns = tile_columns(h, first, part.end);
                add_tile(member, first, columns, chains);
                if ((first + columns) % CHAIN != 0 && first + columns < part.end) continue;
                end_chains(chains, member == 0 && first / CHAIN * CHAIN <= part.start, first + columns == part.end);
            }
    }
};

TILE_KERNEL exact_attend(Heads h, View to) {
    BLOCK_SHARED(MixingMemory, memory);
    Mixer<OUTPUT>{memory, h, to, to}.run(0);
}

// Writes the gradient of `qkv`. The three parts share a launch, because a few key-value heads alone
// would leave most multiprocessors idle.
TILE_KERNEL exact_attention_gradients(Heads h, View g, View to) {
    BLOCK_SHARED(MixingMemory, memory);
    u32 head = blockIdx.x / ((h.width + SPAN - 1) / SPAN);
    if (head < h.heads) Mixer<QUERY_GRADIENT>{memory, h, g, to}.run(0);
    else if (head < h.heads + h.key_heads) Mixer<KEY_GRADIENT>{memory, h, g, to}.run(h.heads);
    else Mixer<VALUE_GRADIENT>{memory, h, g, to}.run(h.heads + h.key_heads);
}
