// The two matrix products of attention, in tiles of 64 rows by at most 128 columns.
//
// A thread has 4 x 8 results and loads 12 quads from shared memory for 128 FMAs. The next 16 terms of
// both operands travel from global memory to registers meanwhile. A tile of at most 64 columns skips
// the other half, and so does a warp whose 8 rows lie outside the tile.
//
// Adjacent threads have the same columns and different rows. Both loads of the inner loop then repeat
// their addresses within every four threads, which lets shared memory serve half a warp in one cycle.
#pragma once

constexpr u32 SIDE = PAGE_TOKENS, SPAN = 2 * SIDE, DEPTH = 16;

using Tile = Real[4][8];

// A thread's place in a tile. Every phase of a kernel constructs its own. The compiler would otherwise
// compute the addresses of all phases before the outer loop, and spill them.
struct TileThread {
    u32 index;

    INLINE TileThread() { asm volatile("mov.u32 %0, %%tid.x;" : "=r"(index)); }

    INLINE u32 lane() const { return index % 32 / 2; }
    INLINE u32 row(u32 i) const { return index / 32 * 8 + index % 2 * 4 + i; }
    INLINE bool warp_has_rows(u32 rows) const { return index / 32 * 8 < rows; }
    // A thread's scores are 16 columns apart, so that it is one lane of the softmax's sum.
    INLINE u32 column(u32 j) const { return lane() + j * LANES; }
    // In a weighted sum, a thread has four adjacent elements in each half of the tile.
    INLINE u32 element(u32 half) const { return half * SIDE + lane() * 4; }
};

// Works like `fold` for the 16 threads that share a row.
template <class Join> INLINE Real fold_row(Real own, Join join) {
#pragma unroll
    for (int apart = LANES; apart > 1; apart /= 2) own = join(own, __shfl_xor_sync(~0u, own.value, apart));
    return own;
}

template <u32 COLUMNS, class Work> INLINE void each_result(Work work) {
#pragma unroll
    for (u32 i = 0; i < 4; i++)
#pragma unroll
        for (u32 j = 0; j < COLUMNS; j++) work(i, j);
}

template <bool IS_SET> struct Flag {
    static constexpr bool VALUE = IS_SET;
};

// Calls `work` with a condition as a constant, so that several loads share one branch.
template <class Work> INLINE void with_flag(bool is_set, Work work) {
    if (is_set) work(Flag<true>{});
    else work(Flag<false>{});
}

// The padding of each line avoids bank conflicts.
union alignas(16) StagedTerms {
    struct {
        Real rows[SIDE][DEPTH + 4], columns[SPAN][DEPTH + 4];
    };
    Real vectors[DEPTH][SPAN];
};

// The weights of each warp's rows. The padding puts the rows of adjacent threads on different banks.
struct alignas(16) TileWeights {
    static constexpr u32 ODD_ROWS = 4 * SPAN + LANES;
    Real warps[THREADS / 32][ODD_ROWS + 4 * SPAN];

    INLINE Real *row(TileThread thread, u32 i) { return &warps[thread.index / 32][thread.index % 2 * ODD_ROWS] + i * SPAN; }
};

// Returns the number of columns of the tile that starts at `first`. A tile lies within one chain. A
// head that takes several chains has tiles of 64 columns, whose other half holds the totals.
INLINE u32 tile_columns(const Heads &h, u32 first, u32 end) { return min(end - first, h.width > CHAIN ? SIDE : SPAN - first % SPAN); }

template <u32 COLUMNS> INLINE void extend_dot_products(TileThread thread, const StagedTerms &staged, u32 terms, Tile &chains) {
#pragma unroll 1
    for (u32 k = 0; k < terms; k += 4) {
        Real4 a[4];
#pragma unroll
        for (u32 i = 0; i < 4; i++) a[i] = Real4::load(&staged.rows[thread.row(i)][k]);
#pragma unroll
        for (u32 j = 0; j < COLUMNS; j++) {
            Real4 b = Real4::load(&staged.columns[thread.column(j)][k]);
            each_result<4>([&](u32 e, u32 i) { chains[i][j] = fused(a[i].at[e], b.at[e], chains[i][j]); });
        }
    }
}

// Computes the dot product of each vector of `rows` with each of `columns`.
INLINE void dot_products(StagedTerms &staged, const Heads &h, const HeadTile &rows, const HeadTile &columns, Tile &products) {
    TileThread thread;
    // A warp stages 8 vectors, and each quarter of it two that are 16 banks apart.
    u32 vector = thread.index / 32 * 8 + thread.index / 4 % 2 * 4 + thread.index / 8 % 4, term = thread.index % 4 * 4;
    u32 step = columns.is_transposed ? PAGE_TOKENS : 1, offset = vector * columns.vector_step + term * step;
    const Real *row_at = rows.lower + (vector * rows.vector_step + term), *lower_at = columns.lower + offset, *upper_at = columns.upper + offset;
    Real4 row = {}, lower = {}, upper = {};
    each_result<8>([&](u32 i, u32 j) { products[i][j] = 0; });
    // Each round loads the terms from `next` on, and multiplies the 16 before them.
#pragma unroll 1
    for (u32 next = 0; next < h.width + DEPTH; next += DEPTH) {
        if (next > 0) {
            __syncthreads();
            row.store(&staged.rows[vector][term]);
            lower.store(&staged.columns[vector][term]), upper.store(&staged.columns[SIDE + vector][term]);
            __syncthreads();
        }
        u32 left = h.width - min(h.width, next + term);
        with_flag(h.is_aligned, [&](auto aligned) {
            row = Real4::fetch<decltype(aligned)::VALUE>(row_at, left > 0 && vector < rows.count, left);
            with_flag(columns.is_transposed, [&](auto transposed) {
                constexpr u32 STEP = decltype(transposed)::VALUE ? PAGE_TOKENS : 1;
                lower = Real4::fetch<decltype(aligned)::VALUE, STEP>(lower_at, left > 0 && vector < columns.count, left);
                upper = Real4::fetch<decltype(aligned)::VALUE, STEP>(upper_at, left > 0 && SIDE + vector < columns.count, left);
            });
        });
        row_at += DEPTH, lower_at += DEPTH * step, upper_at += DEPTH * step;
        if (next == 0 || !thread.warp_has_rows(rows.count)) continue;
        u32 terms = min(DEPTH, h.width + DEPTH - next);
        if (columns.count > SIDE) extend_dot_products<8>(thread, staged, terms, products);
        else extend_dot_products<4>(thread, staged, terms, products);
        if (h.width > CHAIN && (next % CHAIN == 0 || next >= h.width))
            each_result<4>([&](u32 i, u32 j) {
                Real &total = products[i][4 + j];
                total = total + products[i][j], products[i][j] = next >= h.width ? total : Real(0);
            });
    }
}

template <u32 HALVES> INLINE void extend_sums(TileThread thread, const StagedTerms &staged, TileWeights &weights, u32 start, u32 terms, Tile &chains) {
#pragma unroll 1
    for (u32 k = 0; k < terms; k += 4) {
        Real4 a[4];
#pragma unroll
        for (u32 i = 0; i < 4; i++) a[i] = Real4::load(weights.row(thread, i) + start + k);
        each_result<HALVES>([&](u32 term, u32 half) {
            Real4 b = Real4::load(&staged.vectors[k + term][thread.element(half)]);
            each_result<4>([&](u32 i, u32 e) { chains[i][4 * half + e] = fused(a[i].at[term], b.at[e], chains[i][4 * half + e]); });
        });
    }
}

// Extends the chains of `rows` rows by the weighted sums of some vectors, for the 128 elements from
// `element` on. The weights must be +0 from the last vector up to a multiple of 4.
INLINE void add_weighted(StagedTerms &staged, const Heads &h, TileWeights &weights, u32 rows, const HeadTile &vectors, u32 element, Tile &chains) {
    TileThread thread;
    u32 vector = thread.index / 32, column = thread.index % 32 * 4;
    u32 left = h.width - min(h.width, element + column), offset = vector * vectors.vector_step + element + column;
    const Real *at = vectors.lower + offset;
    Real4 early = {}, late = {};
#pragma unroll 1
    for (u32 next = 0; next < vectors.count + DEPTH; next += DEPTH) {
        if (next > 0) {
            __syncthreads();
            early.store(&staged.vectors[vector][column]), late.store(&staged.vectors[DEPTH / 2 + vector][column]);
            __syncthreads();
        }
        with_flag(h.is_aligned, [&](auto aligned) {
            early = Real4::fetch<decltype(aligned)::VALUE>(at, left > 0 && next + vector < vectors.count, left);
            late = Real4::fetch<decltype(aligned)::VALUE>(at + DEPTH / 2 * vectors.vector_step, left > 0 && next + DEPTH / 2 + vector < vectors.count, left);
        });
        at = next + DEPTH == SIDE ? vectors.upper + offset : at + DEPTH * vectors.vector_step;
        if (next == 0 || !thread.warp_has_rows(rows)) continue;
        u32 terms = min(DEPTH, vectors.count + DEPTH - next);
        if (element + SIDE < h.width) extend_sums<2>(thread, staged, weights, next - DEPTH, terms, chains);
        else extend_sums<1>(thread, staged, weights, next - DEPTH, terms, chains);
    }
}
