// Products of f32 activations with activations or with weights of any format. A block stages panels
// of both operands in shared memory, and fetches the next ones into registers while it multiplies.
//
// Roofline of the wide tile, 128 x 64 results: a thread loads 12 values from shared memory for 32
// FMAs, in three 16-byte loads. A panel takes 12 KiB from L2 for 262,144 operations, which is 21
// operations per byte. The FMA units are therefore the limit, and we expect 50 to 70 % of their
// peak. Each result needs two registers, its chain and its total, so the tile cannot be larger.
//
// The narrow tile, 8 x 32 results, is the baseline of `products/float_vector.cuh`.
#pragma once

// The ways in which a product's totals enter the output.
enum Epilogue : u32 { OVERWRITE, ACCUMULATE, ADD, SCALE, ADD_SCALED };

struct ProductArguments {
    Weights left, right;
    View out;
    // The row that OVERWRITE adds to every row, or null.
    const Real *bias;
    // The ends of the chains in ascending order, or null for chains of 256 terms.
    const u32 *ends;
    // The segments of a product with experts, or null.
    const Segment *segments;
    // Whether an operand's rows run along the terms, as those of x and W do in x * W^T.
    u32 left_along_terms, right_along_terms;
    u32 terms;
    Epilogue epilogue;
    float scale;

    INLINE u32 chain_end(u32 chain) const { return min(terms, ends ? ends[chain] : (chain + 1) * CHAIN); }
};

// A part of an operand, with one line per term. The padding spreads a transposing store over the
// banks, and keeps the lines of a wide tile aligned for 16-byte loads.
template <u32 SIDE, u32 TERMS> struct Panel {
    static constexpr u32 QUADS = SIDE * TERMS / 4 / THREADS;
    alignas(16) Real lines[TERMS][SIDE + (SIDE >= 64 ? 4 : 1)];

    // Consecutive threads fetch consecutive values of a row, whichever way the rows run.
    static INLINE void place(u32 n, bool along_terms, u32 &term, u32 &side) {
        u32 first = 4 * (n * THREADS + threadIdx.x);
        term = along_terms ? first % TERMS : first / SIDE, side = along_terms ? first / TERMS : first % SIDE;
    }

    // Fetches terms `start..end`. The zeros beyond them can only turn a chain's -0 into +0, which
    // changes no total.
    static INLINE void fetch(Real (&to)[QUADS][4], const Weights &from, Format format, bool along_terms, u32 first, u32 start, u32 end) {
#pragma unroll
        for (u32 n = 0; n < QUADS; n++) {
            u32 term, side;
            place(n, along_terms, term, side);
            u32 row = along_terms ? first + side : start + term, column = along_terms ? start + term : first + side;
            bool exists = row < (along_terms ? from.rows : end);
            widen(format, from, row, column, !exists ? 0 : along_terms ? end : from.columns, to[n]);
        }
    }

    INLINE void store(const Real (&from)[QUADS][4], bool along_terms) {
#pragma unroll
        for (u32 n = 0; n < QUADS; n++) {
            u32 term, side;
            place(n, along_terms, term, side);
#pragma unroll
            for (u32 e = 0; e < 4; e++) lines[term + (along_terms ? e : 0)][side + (along_terms ? 0 : e)] = from[n][e];
        }
    }
};

// A tile whose threads form rows of ACROSS, and each compute HEIGHT x WIDTH adjacent results.
template <u32 ACROSS, u32 HEIGHT, u32 WIDTH, u32 TERMS> struct ProductTile {
    static constexpr u32 ROWS = THREADS / ACROSS * HEIGHT, COLUMNS = ACROSS * WIDTH;
    using Left = Panel<ROWS, TERMS>;
    using Right = Panel<COLUMNS, TERMS>;
    Left left;
    Right right;

    INLINE void extend(Real (&chains)[HEIGHT][WIDTH], u32 y, u32 x, u32 count) const {
#pragma unroll 1
        for (u32 first = 0; first < count; first += 8) {
#pragma unroll
            for (u32 k = 0; k < 8; k++) {
                Real a[HEIGHT], b[WIDTH];
                for (u32 i = 0; i < HEIGHT; i++) a[i] = left.lines[first + k][y + i];
                for (u32 j = 0; j < WIDTH; j++) b[j] = right.lines[first + k][x + j];
                for (u32 i = 0; i < HEIGHT; i++)
                    for (u32 j = 0; j < WIDTH; j++) chains[i][j] = fused(a[i], b[j], chains[i][j]);
            }
        }
    }

    INLINE void compute(ProductArguments p, Format format) {
        u32 top = blockIdx.x * ROWS, first = blockIdx.y * COLUMNS;
        if (p.segments) {
            p.left.bytes += (u64)enter_segment(p.segments, p.right, p.out) * p.left.row_bytes, p.left.rows = p.out.rows;
            if (top >= p.out.rows) return;
        }
        u32 y = threadIdx.x / ACROSS * HEIGHT, x = threadIdx.x % ACROSS * WIDTH;
        bool has_results = top + y < p.out.rows && first + x < p.out.columns;
        auto each_result = [&](auto work) {
#pragma unroll
            for (u32 i = 0; i < HEIGHT; i++)
#pragma unroll
                for (u32 j = 0; j < WIDTH; j++)
                    if (top + y + i < p.out.rows && first + x + j < p.out.columns) work(i, j, p.out.row(top + y + i)[first + x + j]);
        };
        Real chains[HEIGHT][WIDTH] = {}, totals[HEIGHT][WIDTH] = {}, next_left[Left::QUADS][4], next_right[Right::QUADS][4];
        if (p.epilogue == ACCUMULATE) each_result([&](u32 i, u32 j, Real &out) { totals[i][j] = out; });

        // Each round fetches one panel and multiplies the one before it, which has `count` terms.
        u32 chain = 0, start = 0, end = p.chain_end(0), count = 0;
        for (bool ends_chain = false;;) {
            if (start < p.terms) {
                Left::fetch(next_left, p.left, F32, p.left_along_terms, top, start, end);
                Right::fetch(next_right, p.right, format, p.right_along_terms, first, start, end);
            }
            if (has_results) extend(chains, y, x, count);
            if (ends_chain) {
#pragma unroll
                for (u32 i = 0; i < HEIGHT; i++)
                    for (u32 j = 0; j < WIDTH; j++) totals[i][j] = totals[i][j] + chains[i][j], chains[i][j] = 0;
            }
            if (start >= p.terms) break;
            if (count > 0) __syncthreads();
            left.store(next_left, p.left_along_terms), right.store(next_right, p.right_along_terms);
            __syncthreads();
            count = min(TERMS, end - start), start += count, ends_chain = start == end;
            if (ends_chain && end < p.terms) end = p.chain_end(++chain);
        }

        each_result([&](u32 i, u32 j, Real &out) {
            Real total = totals[i][j];
            if (p.epilogue == ADD) out = out + total;
            else if (p.epilogue == SCALE) out = total * p.scale;
            else if (p.epilogue == ADD_SCALED) out = fused(p.scale, total, out);
            else out = p.bias ? total + p.bias[first + x + j] : total;
        });
    }
};

using WideTile = ProductTile<16, 8, 4, 16>;
using NarrowTile = ProductTile<32, 1, 1, 128>;

EXACT_KERNEL exact_product(ProductArguments p) {
    BLOCK_SHARED(WideTile, tile);
    tile.compute(p, F32);
}

EXACT_KERNEL exact_product_stored(ProductArguments p) {
    BLOCK_SHARED(WideTile, tile);
    tile.compute(p, p.right.format);
}

EXACT_KERNEL exact_product_narrow(ProductArguments p) {
    BLOCK_SHARED(NarrowTile, tile);
    tile.compute(p, p.right.format);
}
