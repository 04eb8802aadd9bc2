// The operators that work on rows or single values: norms, activation functions, embeddings and the
// loss. Each fuses all of its steps into one kernel.
//
// Roofline: these kernels do at most 60 operations for 8 to 20 bytes, so memory bandwidth is their
// limit. A norm's sum has only 16 lanes, so a row of 4,096 values takes 256 dependent steps. Wide rows
// are therefore staged in shared memory, from which a step takes about 6 cycles.
//
// Unless a kernel says otherwise, its grid is rows x 256-column strips.
#pragma once

INLINE u32 own_column() { return blockIdx.y * THREADS + threadIdx.x; }

// LayerNorm if there is a bias, and RMSNorm otherwise. A row may hold several heads of `width`
// values, which are normalised separately.
struct Norm {
    const Real *weights, *bias;
    u32 width;
    // Whether the factor is 1 + w instead of w.
    u32 has_offset;
    float epsilon;

    INLINE Real weight(u32 i) const { return has_offset ? 1 + weights[i] : weights[i]; }
};

// Half a warp normalises one head. `y` may be `x`. If `unit` is present, it receives the values
// before the weights, and `factors` each head's scale factor.
EXACT_KERNEL exact_norm(View x, Norm norm, View y, View unit, Real *factors) {
    u32 heads = x.columns / norm.width;
    HalfWarp half(x.rows * heads);
    if (half.is_warp_idle) return;
    u32 row = half.item / heads, first = half.item % heads * norm.width;
    const Real *input = x.row(row) + first;
    Real count = from_count(norm.width), mean = 0;
    if (norm.bias) mean = half.sum(norm.width, [&](u32 i, Real sum) { return sum + input[i]; }) / count;
    Real squares = half.sum(norm.width, [&](u32 i, Real sum) { return fused(input[i] - mean, input[i] - mean, sum); });
    Real factor = 1 / root(squares / count + norm.epsilon);
    half.each(0, norm.width, [&](u32 i) {
        Real scaled = (input[i] - mean) * factor, weighted = scaled * norm.weight(i);
        if (unit.data) unit.row(row)[first + i] = scaled;
        y.row(row)[first + i] = norm.bias ? weighted + norm.bias[i] : weighted;
    });
    if (unit.data && half.exists && half.lane == 0) factors[half.item] = factor;
}

// Works like `exact_norm` with a block for each head, which must consist of at most 2,048 aligned
// quads. If `update` is present, it is first added to `x` in place. Without the bound of two blocks,
// the assembler for Blackwell would spill registers to make room for a third.
KERNEL void __launch_bounds__(THREADS, 2) exact_norm_staged(View x, View update, Norm norm, View y, View unit, Real *factors) {
    BLOCK_SHARED(StagedPieces, staged);
    u32 heads = x.columns / norm.width, row = blockIdx.x / heads, first = blockIdx.x % heads * norm.width;
    auto each_quad = [&](auto work) { StagedPieces::each_quad(0, norm.width, work); };
    Real4 own[StagedPieces::QUADS] = {}, other[StagedPieces::QUADS] = {};
    each_quad([&](u32 n, u32 i) { own[n] = Real4::load(x.row(row) + first + i); });
    if (update.data) {
        each_quad([&](u32 n, u32 i) { other[n] = Real4::load(update.row(row) + first + i); });
        each_quad([&](u32 n, u32 i) {
            own[n] = Real4::of([&](u32 e) { return own[n].at[e] + other[n].at[e]; });
            own[n].store(x.row(row) + first + i);
        });
    }
    // The weights arrive while the row is summed.
    each_quad([&](u32 n, u32 i) { other[n] = Real4::load(norm.weights + i); });
    each_quad([&](u32 n, u32 i) { staged.put(i, own[n]); });
    Real count = from_count(norm.width);
    if (norm.bias) {
        Real mean = staged.extend(0, 0, norm.width, [](Real value, Real sum) { return sum + value; }) / count;
        each_quad([&](u32 n, u32 i) { staged.put(i, own[n] = Real4::of([&](u32 e) { return own[n].at[e] - mean; })); });
    }
    Real squares = staged.extend(0, 0, norm.width, [](Real value, Real sum) { return fused(value, value, sum); });
    Real factor = 1 / root(squares / count + norm.epsilon);
    each_quad([&](u32 n, u32 i) {
        Real4 scaled = Real4::of([&](u32 e) { return own[n].at[e] * factor; });
        Real4 result = Real4::of([&](u32 e) { return scaled.at[e] * (norm.has_offset ? 1 + other[n].at[e] : other[n].at[e]); });
        if (unit.data) scaled.store(unit.row(row) + first + i);
        if (norm.bias) result = Real4::of([&, bias = Real4::load(norm.bias + i)](u32 e) { return result.at[e] + bias.at[e]; });
        result.store(y.row(row) + first + i);
    });
    if (unit.data && threadIdx.x == 0) factors[blockIdx.x] = factor;
}

// The backward pass of `exact_norm`. The input's gradient is added to `to` if that is present, and
// replaces `g` otherwise.
EXACT_KERNEL exact_norm_back(View g, Norm norm, View unit, const Real *factors, View to) {
    u32 heads = g.columns / norm.width;
    HalfWarp half(g.rows * heads);
    if (half.is_warp_idle) return;
    u32 row = half.item / heads, first = half.item % heads * norm.width;
    Real *own = g.row(row) + first, count = from_count(norm.width), mean = 0;
    const Real *units = unit.row(row) + first;
    if (norm.bias) mean = half.sum(norm.width, [&](u32 i, Real sum) { return sum + own[i] * norm.weight(i); }) / count;
    Real slope = half.sum(norm.width, [&](u32 i, Real sum) { return fused(own[i] * norm.weight(i), units[i], sum); }) / count;
    half.each(0, norm.width, [&](u32 i) {
        Real gradient = (own[i] * norm.weight(i) - mean - units[i] * slope) * factors[half.item];
        if (to.data) to.row(row)[first + i] = to.row(row)[first + i] + gradient;
        else own[i] = gradient;
    });
}

// Adds the column sums of `g`, or of `g` times `factors`, to the single row `to`. Each head of a
// row counts as a further row. `ends` is as in a product.
EXACT_KERNEL exact_column_sums(View g, View factors, const u32 *ends, View to) {
    u32 column = own_column();
    if (column >= to.columns) return;
    Real total = to.data[column];
    for (u32 chain = 0, row = 0; row < g.rows; chain++) {
        Real sum = 0;
        for (u32 end = min(g.rows, ends ? ends[chain] : row + CHAIN); row < end; row++)
            for (u32 i = column; i < g.columns; i += to.columns)
                sum = factors.data ? fused(g.row(row)[i], factors.row(row)[i], sum) : sum + g.row(row)[i];
        total = total + sum;
    }
    to.data[column] = total;
}

// The input of a gated function holds the gates followed by the values that they multiply.
enum Activation : u32 { GELU, SWIGLU, GEGLU, GELU_ERF };

// Returns GELU in its tanh approximation, and leaves its derivative in `slope`.
INLINE Real gelu(Real x, Real &slope) {
    Real square = x * x, s = sigmoid(1.5957691f * (x + 0.044715f * (square * x)));
    slope = s + x * s * (1 - s) * (1.5957691f * (1 + 0.134145f * square));
    return x * s;
}

// Returns x times the normal distribution function, by formula 7.1.26 of Abramowitz and Stegun.
INLINE Real gelu_erf(Real x) {
    Real z = magnitude(x) * 0.70710678f, t = 1 / fused(z, 0.3275911f, 1);
    Real y = fused(fused(fused(fused(1.061405429f, t, -1.453152027f), t, 1.421413741f), t, -0.284496736f), t, 0.254829592f);
    Real tail = y * t * exponential(0 - z * z) * 0.5f;
    return x * (x < 0 ? tail : 1 - tail);
}

EXACT_KERNEL exact_activate(View x, Activation function, View y) {
    u32 column = own_column();
    if (column >= y.columns) return;
    const Real *at = x.row(blockIdx.x) + column;
    Real a = *at, slope, value = function == SWIGLU ? a * sigmoid(a) : function == GELU_ERF ? gelu_erf(a) : gelu(a, slope);
    y.row(blockIdx.x)[column] = function == SWIGLU || function == GEGLU ? value * at[y.columns] : value;
}

// Replaces the input `x` with its gradient. Only inference uses GELU_ERF, which has no backward pass.
EXACT_KERNEL exact_activate_back(View x, Activation function, View g) {
    u32 column = own_column();
    if (column >= g.columns) return;
    Real *at = x.row(blockIdx.x) + column, a = *at, gradient = g.row(blockIdx.x)[column], slope;
    if (function == SWIGLU) {
        Real s = sigmoid(a);
        at[0] = gradient * at[g.columns] * s * (1 + a * (1 - s)), at[g.columns] = gradient * (a * s);
        return;
    }
    Real value = gelu(a, slope);
    if (function == GELU) at[0] = gradient * slope;
    else at[0] = gradient * at[g.columns] * slope, at[g.columns] = gradient * value;
}

// Adds `x` to `to`. A stride of 0 repeats one row.
EXACT_KERNEL exact_add(View x, View to) {
    u32 column = own_column();
    if (column < to.columns) to.row(blockIdx.x)[column] = to.row(blockIdx.x)[column] + x.row(blockIdx.x)[column];
}

// Copies row `sources[i]` of `x` to row `targets[i]` of `to`. A null list stands for i.
EXACT_KERNEL exact_copy_rows(View x, const u32 *sources, const u32 *targets, View to) {
    u32 column = own_column(), i = blockIdx.x;
    if (column < to.columns) to.row(targets ? targets[i] : i)[column] = x.row(sources ? sources[i] : i)[column];
}

// Writes or adds `scale` times row `ids[i]` of a table to row i. A null list stands for i. A thread
// handles four columns.
EXACT_KERNEL exact_embed(Weights table, const u32 *ids, float scale, u32 adds, View to) {
    u32 column = 4 * own_column();
    if (column >= to.columns) return;
    Real values[4], *out = to.row(blockIdx.x) + column;
    widen(table.format, table, ids ? ids[blockIdx.x] : blockIdx.x, column, to.columns, values);
#pragma unroll
    for (u32 e = 0; e < 4; e++)
        if (column + e < to.columns) out[e] = adds ? out[e] + values[e] * scale : values[e] * scale;
}

// Adds `scale` times row i of `g` to row `ids[i]` of a table, in ascending order of i. The block of
// an id's first row adds all of its rows, which it finds by comparing 256 ids at a time.
EXACT_KERNEL exact_embed_back(View g, const u32 *ids, float scale, View table) {
    u32 column = own_column(), id = ids[blockIdx.x];
    bool has_column = column < g.columns;
    Real sum = 0;
    for (u32 start = 0; start < g.rows; start += THREADS) {
        if (!__syncthreads_or(start + threadIdx.x < g.rows && ids[start + threadIdx.x] == id)) continue;
        for (u32 row = start; row < min(g.rows, start + THREADS); row++) {
            if (ids[row] != id) continue;
            if (row < blockIdx.x) return;
            if (has_column) sum = (row == blockIdx.x ? table.row(id)[column] : sum) + g.row(row)[column] * scale;
        }
    }
    if (has_column) table.row(id)[column] = sum;
}

// A block computes the cross-entropy of one row, and replaces the logits with the gradient of
// `share` times that loss.
EXACT_KERNEL exact_cross_entropy(View logits, const u32 *targets, float share, Real *losses) {
    BLOCK_SHARED(BlockReduction, reduction);
    u32 target = targets[blockIdx.x];
    Real *row = logits.row(blockIdx.x), wanted = row[target], top;
    Real total = reduction.exponentiate(row, 0, logits.columns, top);
    if (threadIdx.x == 0) losses[blockIdx.x] = is_nan(total) ? total : logarithm(total) + top - wanted;
    for (u32 i = threadIdx.x; i < logits.columns; i += THREADS) row[i] = (i == target ? row[i] / total - 1 : row[i] / total) * share;
}

// Half a warp sums the bit patterns of one row, with -0 as +0 and all NaNs alike. The low and the
// high word of the sum go to a row of `sums`.
EXACT_KERNEL exact_row_bits(View x, u32 *sums) {
    HalfWarp half(x.rows);
    if (half.is_warp_idle) return;
    u64 sum = 0;
    half.each(0, x.columns, [&](u32 i) {
        Real value = x.row(half.item)[i];
        sum += is_nan(value) ? 0x7fc00000 : bits(value + 0);
    });
    for (int apart = LANES / 2; apart > 0; apart /= 2) sum += __shfl_xor_sync(~0u, (unsigned long long)sum, apart);
    if (half.exists && half.lane < 2) sums[2 * half.item + half.lane] = sum >> 32 * half.lane;
}

// One block adds a hash of `count` words to `digest`, for the known-answer tests.
EXACT_KERNEL exact_digest(const u32 *words, u32 count, u32 *digest) {
    u32 own = 0;
    for (u32 i = threadIdx.x; i < count; i += THREADS) own += mix32(words[i] ^ mix32(i));
    add_atomically(digest, own);
}

// Adds `factor` times a hash of a matrix to `sum`. Two calls with the factors 1 and -1 compare two
// results without a copy of either. The hash of a value is a bijection, so a single difference always
// shows. All NaNs are alike, as in the protocol. The grid is rows x 4,096-column strips.
EXACT_KERNEL exact_checksum(View x, u32 factor, u32 *sum) {
    u32 first = blockIdx.y * 16 * THREADS, end = min(x.columns, first + 16 * THREADS), own = 0;
    if (first + threadIdx.x / 32 * 32 >= end) return;
    for (u32 column = first + threadIdx.x; column < end; column += THREADS) {
        Real value = x.row(blockIdx.x)[column];
        own += mix32((is_nan(value) ? 0x7fc00000 : bits(value)) ^ mix32(mix32(blockIdx.x + 1) + column));
    }
    add_atomically(sum, factor * own);
}
