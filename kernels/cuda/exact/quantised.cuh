// The baseline of the products with quantised weights (protocol.md §2.11), and of those in int8
// (§2.9), which quantise any weights as they read them. Activations are quantised to 8 bits, each run
// of weights that share a scale gives an exact integer sum, and the runs extend one chain of fused
// multiply-adds.
//
// These kernels use only ordinary instructions and the simplest decoding. They check the tuned ones
// of `products.cu`, and replace them on a device where those fail.
#pragma once

// Eight threads quantise each group. The groups of a row are adjacent in `to`, and the last is
// padded with zeros.
EXACT_KERNEL exact_quantise(View x, ActivationGroup *to) {
    u32 column = 4 * (blockIdx.y * THREADS + threadIdx.x), word = threadIdx.x % 8;
    if (column / 128 * 128 >= x.columns) return;
    Real values[4];
    load_four((const u32 *)x.row(blockIdx.x), column, x.columns, values);
    // Magnitudes are ordered like their bit patterns, and a NaN is above all others.
    u32 largest = 0;
    for (Real value : values) largest = max(largest, bits(magnitude(value)));
    for (int half = 4; half > 0; half /= 2) largest = max(largest, __shfl_xor_sync(~0u, largest, half));
    Quantiser quantiser(largest);
    Real scale = quantiser.scale();
    u32 codes = 0;
    int sum = 0;
#pragma unroll
    for (u32 e = 0; e < 4; e++) {
        int code = quantiser.code(values[e]);
        codes |= (code & 0xff) << 8 * e, sum += code;
    }
    for (int half = 2; half > 0; half /= 2) sum += __shfl_xor_sync(~0u, sum, half);
    int other = __shfl_xor_sync(~0u, sum, 4);
    if (column / GROUP >= group_count(x.columns)) return;
    ActivationGroup &group = to[(u64)blockIdx.x * group_count(x.columns) + column / GROUP];
    group.codes[word] = codes;
    if (word % 4 == 0) group.half_totals[word / 4] = scale * from_integer(sum);
    if (word == 0) {
        group.scale = quantiser.scale_or_nan();
        group.total = scale * from_integer(sum + other);
    }
}

// GROUPS consecutive groups of SIDE rows. Each half of a group has a scale, and either the weights'
// offset or the activations' total.
template <u32 SIDE, u32 GROUPS> struct CodePanel {
    static constexpr u32 WORDS = GROUPS * GROUP / 4;
    u32 codes[WORDS][SIDE + 1];
    Real scales[2 * GROUPS][SIDE + 1], offsets[2 * GROUPS][SIDE + 1];

    // Consecutive threads decode consecutive words of a row with `decode(row, word)`.
    template <class Decode> INLINE void fill(u32 rows, u32 words, Decode decode) {
#pragma unroll 2
        for (u32 n = threadIdx.x; n < SIDE * WORDS; n += THREADS) {
            u32 row = n / WORDS, word = n % WORDS;
            if (word >= words) continue;
            Quad all = row < rows ? decode(row, word) : Quad{0, 0.0f, 0.0f};
            codes[word][row] = all.codes;
            if (word % 4 == 0) scales[word / 4][row] = all.scale, offsets[word / 4][row] = all.offset;
        }
    }

    // Each thread quantises one group of one output, for the outputs from `first` on and the groups
    // from `start` on. The weights are read twice, so that they need no registers.
    INLINE void requantise(const Weights &weights, bool along_terms, u32 first, u32 start) {
        static_assert(SIDE * GROUPS == THREADS);
        u32 row = threadIdx.x % SIDE, group = threadIdx.x / SIDE, output = first + row, largest = 0;
        auto weight = [&](u32 i) {
            u32 term = (start + group) * GROUP + i, r = along_terms ? output : term, c = along_terms ? term : output;
            Real four[4];
            widen(weights.format, weights, r, c / 4 * 4, r < weights.rows ? weights.columns : 0, four);
            return c % 4 == 0 ? four[0] : c % 4 == 1 ? four[1] : c % 4 == 2 ? four[2] : four[3];
        };
#pragma unroll 1
        for (u32 i = 0; i < GROUP; i++) largest = max(largest, bits(magnitude(weight(i))));
        Quantiser quantiser(largest);
        u32 word = 0;
#pragma unroll 1
        for (u32 i = 0; i < GROUP; i++) {
            word = word >> 8 | (u32)quantiser.code(weight(i)) << 24;
            if (i % 4 == 3) codes[group * GROUP / 4 + i / 4][row] = word;
        }
        scales[2 * group][row] = quantiser.scale_or_nan();
    }
};

// A tile whose threads form rows of ACROSS, and each compute EACH x EACH interleaved results.
template <u32 ACROSS, u32 EACH, u32 GROUPS> struct QuantisedTile {
    static constexpr u32 DOWN = THREADS / ACROSS;
    CodePanel<DOWN * EACH, GROUPS> tokens;
    CodePanel<ACROSS * EACH, GROUPS> outputs;

    INLINE void extend(Real (&results)[EACH][EACH], u32 y, u32 x, u32 words, Format format) const {
        u32 run = format == Q6_K ? 4 : 8;
#pragma unroll 1
        for (u32 first = 0; first < words; first += run) {
            int sums[EACH][EACH] = {};
#pragma unroll 4
            for (u32 word = first; word < first + run; word++) {
                int a[EACH], b[EACH];
                for (u32 i = 0; i < EACH; i++) a[i] = tokens.codes[word][y + i * DOWN], b[i] = outputs.codes[word][x + i * ACROSS];
                for (u32 i = 0; i < EACH; i++)
                    for (u32 j = 0; j < EACH; j++) sums[i][j] = __dp4a(a[i], b[j], sums[i][j]);
            }
#pragma unroll
            for (u32 i = 0; i < EACH; i++)
                for (u32 j = 0; j < EACH; j++) {
                    u32 half = first / 4, token = y + i * DOWN, output = x + j * ACROSS;
                    Real &result = results[i][j];
                    result = fused(outputs.scales[half][output] * tokens.scales[half][token], from_integer(sums[i][j]), result);
                    if (format != Q8_0 && format < IQ4_NL) result = fused(outputs.offsets[half][output], tokens.offsets[half][token], result);
                }
        }
    }

    // `fill(first, start, words)` fills the panel of the outputs, whose codes have this format.
    template <class Fill> INLINE void multiply(const ActivationGroup *activations, u32 groups, Format format, const Real *bias, const View &out, Fill fill) {
        u32 top = blockIdx.x * DOWN * EACH, first = blockIdx.y * ACROSS * EACH, y = threadIdx.x / ACROSS, x = threadIdx.x % ACROSS;
        Real results[EACH][EACH] = {};
        for (u32 start = 0; start < groups; start += GROUPS) {
            u32 words = min(GROUPS, groups - start) * GROUP / 4;
            tokens.fill(out.rows - top, words, [&](u32 row, u32 word) {
                const ActivationGroup &group = activations[(u64)(top + row) * groups + start + word / 8];
                return Quad{group.codes[word % 8], group.scale, format == Q6_K ? group.half_totals[word / 4 % 2] : group.total};
            });
            fill(first, start, words);
            __syncthreads();
            if (top + y < out.rows) extend(results, y, x, words, format);
            __syncthreads();
        }
#pragma unroll
        for (u32 i = 0; i < EACH; i++)
            for (u32 j = 0; j < EACH; j++) {
                u32 row = top + y + i * DOWN, column = first + x + j * ACROSS;
                if (row < out.rows && column < out.columns) out.row(row)[column] = bias ? results[i][j] + bias[column] : results[i][j];
            }
    }

    INLINE void compute(const ActivationGroup *activations, Weights weights, const Real *bias, const Segment *segments, View out) {
        activations += (u64)enter_segment(segments, weights, out) * (weights.columns / GROUP);
        if (blockIdx.x * DOWN * EACH >= out.rows) return;
        multiply(activations, weights.columns / GROUP, weights.format, bias, out, [&](u32 first, u32 start, u32 words) {
            outputs.fill(out.columns - first, words, [&](u32 row, u32 word) {
                return quad(weights.format, weights, first + row, start * GROUP + 4 * word);
            });
        });
    }
};

using WideQuantisedTile = QuantisedTile<16, 4, 4>;
using NarrowQuantisedTile = QuantisedTile<32, 1, 16>;

EXACT_KERNEL exact_quantised(const ActivationGroup *activations, Weights weights, const Real *bias, const Segment *segments, View out) {
    BLOCK_SHARED(WideQuantisedTile, tile);
    tile.compute(activations, weights, bias, segments, out);
}

EXACT_KERNEL exact_quantised_narrow(const ActivationGroup *activations, Weights weights, const Real *bias, const Segment *segments, View out) {
    BLOCK_SHARED(NarrowQuantisedTile, tile);
    tile.compute(activations, weights, bias, segments, out);
}

// `along_terms` says whether the rows of the weights run along the terms of the sums.
EXACT_KERNEL exact_int8(const ActivationGroup *activations, Weights weights, u32 along_terms, const Real *bias, View out) {
    BLOCK_SHARED(WideQuantisedTile, tile);
    u32 groups = group_count(along_terms ? weights.columns : weights.rows);
    tile.multiply(activations, groups, Q8_0, bias, out, [&](u32 first, u32 start, u32) { tile.outputs.requantise(weights, along_terms, first, start); });
}
