// The places of an attention layer's queries, keys and values, and the kernels that prepare them.
// Both kernels read and write each value once, so memory bandwidth is their limit.
//
// A row of `qkv` holds one token's queries, keys and values. A page of the KV cache holds 64 tokens.
// For each key-value head, it has the keys with one line per element, so that threads that score
// consecutive keys read consecutive words, and then the values with one line per token.
#pragma once

constexpr u32 PAGE_TOKENS = 64;

// Consecutive rows of the batch that belong to one sequence.
struct Sequence {
    u32 first_row, rows;
    // The position of the first row, and the start of the sequence's page table. A single row with a
    // KV cache has key blocks (`decoding.cuh`) instead, and `table` is the index of the first.
    u32 position, table;
};

// Up to 128 vectors, each as wide as a head, in halves of 64 that may lie in different pages.
struct HeadTile {
    const Real *lower, *upper;
    u32 count, vector_step;
    // Whether a vector's elements are 64 values apart, as those of cached keys are, or adjacent.
    bool is_transposed;
};

// The softmax of one query.
struct alignas(16) Statistics {
    // The maximum of the scores, the sum of the exponentials, and its reciprocal.
    Real top, total, reciprocal;
    union {
        // In the forward pass, the factor by which the head's sink scales the output.
        Real share;
        // In the backward pass, the dot product of the output and its gradient.
        Real mean;
    };

    // Divides an exponential by the total with the CPU's instructions (`Divisor` in `softmax.rs`).
    // They round correctly, and have no slow path for the zeros of masked keys.
    INLINE Real normalise(Real power) const {
        Real quotient = power * reciprocal;
        quotient = fused(fused(quotient, -total, power), reciprocal, quotient);
        return fused(fused(quotient, -total, power), reciprocal, quotient);
    }
};

struct Heads {
    // The cache has one row per page. If it is absent, the keys and values are read from `qkv`.
    View qkv, cache;
    const Sequence *sequences;
    const u32 *pages;
    // The sink of each query head, or null.
    const Real *sinks;
    // One entry for each row and head.
    Statistics *statistics;
    u32 heads, key_heads, width;
    // The number of tokens that a query sees, including its own, or 0 for no limit.
    u32 window, is_causal;
    // Whether every head of every operand consists of aligned quads.
    u32 is_aligned;
    u32 padding;
    float scale;

    INLINE u32 key_head(u32 head) const { return head / (heads / key_heads); }
    INLINE u32 first_seen(u32 position) const { return window == 0 || position < window ? 0 : position + 1 - window; }
    INLINE u32 end_seen(const Sequence &of, u32 position) const { return is_causal ? position + 1 : of.rows; }
    INLINE bool is_decoded(const Sequence &of) const { return cache.data && of.rows == 1; }
    INLINE Statistics &softmax(u32 row, u32 head) const { return statistics[(u64)row * heads + head]; }

    INLINE Statistics summarise(u32 head, Real top, Real total) const {
        return {top, total, 1 / total, {sinks ? total / (total + library_exponential(sinks[head] - top)) : Real(1)}};
    }

    // Returns one key-value head's keys or values in a page.
    INLINE Real *cached(u32 page, u32 key_head, bool are_values) const { return cache.row(page) + (2 * key_head + are_values) * PAGE_TOKENS * width; }

    // Returns one head's part of `count` rows of a sequence from `first` on.
    INLINE HeadTile rows(const View &view, const Sequence &of, u32 head, u32 first, u32 count) const {
        const Real *lower = view.row(of.first_row + first) + head * width;
        return {lower, lower + PAGE_TOKENS * view.stride, count, view.stride, false};
    }

    // Returns `count` keys or values from a position on, which must be the start of a page.
    INLINE HeadTile stored(const Sequence &of, u32 key_head, u32 first, u32 count, bool are_values) const {
        if (!cache.data) return rows(qkv, of, heads + (are_values ? key_heads : 0) + key_head, first, count);
        const u32 *table = pages + of.table + first / PAGE_TOKENS;
        const Real *lower = cached(table[0], key_head, are_values), *upper = cached(table[count > PAGE_TOKENS], key_head, are_values);
        return {lower, upper, count, are_values ? width : 1, !are_values};
    }
};

// Rotates pair i of a head, which consists of the elements i and i + d / 2. `angles` holds d / 2
// cosines and then d / 2 sines.
INLINE void rotate(Real &low, Real &high, const Real *angles, u32 pairs, u32 i, Real sign) {
    Real a = low, b = high, cosine = angles[i], sine = angles[pairs + i] * sign;
    low = a * cosine - b * sine, high = b * cosine + a * sine;
}

// Rotates each head of `x`. `angles` has a row for each position. `sign` is -1 in the backward pass.
EXACT_KERNEL exact_rope(View x, u32 width, View angles, const u32 *positions, float sign) {
    u32 pairs = angles.columns / 2, n = blockIdx.y * THREADS + threadIdx.x, head = n / pairs, i = n % pairs;
    if (head * width >= x.columns) return;
    Real *low = x.row(blockIdx.x) + head * width + i;
    rotate(low[0], low[pairs], angles.row(positions[blockIdx.x]), pairs, i, sign);
}

// Rotates each row's queries and keys in place, unless `angles` is absent, and copies its keys and
// values to the cache. A slot is 64 times the page, plus the token's place in it.
EXACT_KERNEL exact_store_kv(Heads h, View angles, const u32 *positions, const u32 *slots) {
    u32 column = blockIdx.y * THREADS + threadIdx.x, head = column / h.width, element = column % h.width;
    bool is_query = head < h.heads, is_value = head >= h.heads + h.key_heads;
    u32 pairs = is_value ? 0 : angles.columns / 2;
    // The thread of a pair's first element handles the second too.
    if (column >= h.qkv.columns || (element >= pairs && (is_query || element < 2 * pairs))) return;
    u32 slot = slots[blockIdx.x], token = slot % PAGE_TOKENS;
    Real *own = h.qkv.row(blockIdx.x) + column, low = *own, high = 0;
    if (element < pairs) {
        high = own[pairs];
        rotate(low, high, angles.row(positions[blockIdx.x]), pairs, element, 1);
        own[0] = low, own[pairs] = high;
    }
    if (is_query) return;
    Real *part = h.cached(slot / PAGE_TOKENS, head - h.heads - (is_value ? h.key_heads : 0), is_value);
    part[is_value ? token * h.width + element : element * PAGE_TOKENS + token] = low;
    if (element < pairs) part[(element + pairs) * PAGE_TOKENS + token] = high;
}
