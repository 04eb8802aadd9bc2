// The products of inference with quantised weights (protocol.md §2.11). Activations are quantised
// to 8 bits, each run of weights that share a scale gives an exact integer sum, and the runs extend
// one chain of fused multiply-adds.
//
// Roofline of the wide tile, 64 x 64 results: a group costs each result 8 dp4a and 4 other
// instructions, and a thread loads one word from shared memory for every 2 dp4a. We expect 30 to
// 50 % of the dp4a peak.
//
// Roofline of the narrow tile, 8 x 32 results, for decoding: DRAM allows 240 tokens/s for 7 billion
// Q4_K weights on an RTX 4090. Decoding four weights takes about 40 instructions, because every
// thread unpacks its group's scales, which may halve that.
#pragma once

// Activation i of a group is about `scale` times signed byte i.
struct ActivationGroup {
    u32 codes[GROUP / 4];
    // The scale times the sum of all codes, and the same for each half of the group.
    Real scale, total, half_totals[2];
};

// Eight threads quantise each group. The groups of a row are adjacent in `to`.
EXACT_KERNEL exact_quantise(View x, ActivationGroup *to) {
    u32 column = 4 * (blockIdx.y * THREADS + threadIdx.x), word = threadIdx.x % 8;
    if (column / 128 * 128 >= x.columns) return;
    Real values[4];
    widen(F32, (const uint8_t *)x.row(blockIdx.x), column, x.columns, values);
    // Magnitudes are ordered like their bit patterns, and a NaN is above all others.
    u32 largest = 0;
    for (Real value : values) largest = max(largest, bits(magnitude(value)));
    for (int half = 4; half > 0; half /= 2) largest = max(largest, __shfl_xor_sync(~0u, largest, half));
    bool is_usable = largest >= (127 - 100) << 23 && is_finite(from_bits(largest));
    Real scale = is_usable ? from_bits(largest) / 127.0f : Real(0), factor = 127.0f / from_bits(largest);
    u32 codes = 0;
    int sum = 0;
#pragma unroll
    for (u32 e = 0; e < 4; e++) {
        int code = is_usable ? (int)(bits(values[e] * factor + ROUNDER) - bits(ROUNDER)) : 0;
        codes |= (code & 0xff) << 8 * e, sum += code;
    }
    for (int half = 2; half > 0; half /= 2) sum += __shfl_xor_sync(~0u, sum, half);
    int other = __shfl_xor_sync(~0u, sum, 4);
    if (column >= x.columns) return;
    ActivationGroup &group = to[(u64)blockIdx.x * (x.columns / GROUP) + column / GROUP];
    group.codes[word] = codes;
    if (word % 4 == 0) group.half_totals[word / 4] = scale * from_integer(sum);
    if (word == 0) {
        group.scale = is_finite(from_bits(largest)) ? scale : from_bits(0x7fc00000);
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
                    if (format != Q8_0) result = fused(outputs.offsets[half][output], tokens.offsets[half][token], result);
                }
        }
    }

    INLINE void compute(const ActivationGroup *activations, const Weights &weights, const Real *bias, const View &out) {
        u32 top = blockIdx.x * DOWN * EACH, first = blockIdx.y * ACROSS * EACH, y = threadIdx.x / ACROSS, x = threadIdx.x % ACROSS;
        u32 groups = weights.columns / GROUP;
        Real results[EACH][EACH] = {};
        for (u32 start = 0; start < groups; start += GROUPS) {
            u32 words = min(GROUPS, groups - start) * GROUP / 4;
            tokens.fill(out.rows - top, words, [&](u32 row, u32 word) {
                const ActivationGroup &group = activations[(u64)(top + row) * groups + start + word / 8];
                return Quad{group.codes[word % 8], group.scale, weights.format == Q6_K ? group.half_totals[word / 4 % 2] : group.total};
            });
            outputs.fill(out.columns - first, words, [&](u32 row, u32 word) {
                return quad(weights.format, weights.row(first + row), start * GROUP + 4 * word);
            });
            __syncthreads();
            if (top + y < out.rows) extend(results, y, x, words, weights.format);
            __syncthreads();
        }
#pragma unroll
        for (u32 i = 0; i < EACH; i++)
            for (u32 j = 0; j < EACH; j++) {
                u32 row = top + y + i * DOWN, column = first + x + j * ACROSS;
                if (row < out.rows && column < out.columns) out.row(row)[column] = bias ? results[i][j] + bias[column] : results[i][j];
            }
    }
};

using WideQuantisedTile = QuantisedTile<16, 4, 4>;
using NarrowQuantisedTile = QuantisedTile<32, 1, 16>;

EXACT_KERNEL exact_quantised(const ActivationGroup *activations, Weights weights, const Real *bias, View out) {
    BLOCK_SHARED(WideQuantisedTile, tile);
    tile.compute(activations, weights, bias, out);
}

EXACT_KERNEL exact_quantised_narrow(const ActivationGroup *activations, Weights weights, const Real *bias, View out) {
    BLOCK_SHARED(NarrowQuantisedTile, tile);
    tile.compute(activations, weights, bias, out);
}
