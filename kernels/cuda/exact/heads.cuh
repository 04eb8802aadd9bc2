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
    // The position of the first row, and the start of the sequence's page table.
    u32 position, first_page;
};

// Up to 64 vectors, each as wide as a head.
struct HeadTile {
    const Real *data;
    u32 count, vector_step, element_step;

    INLINE Real at(u32 vector, u32 element) const { return data[(u64)vector * vector_step + element * element_step]; }
};

struct Heads {
    // The cache has one row per page. If it is absent, the keys and values are read from `qkv`.
    View qkv, cache;
    const Sequence *sequences;
    const u32 *pages;
    u32 heads, key_heads, width;
    // The number of tokens that a query sees, including its own, or 0 for no limit.
    u32 window, is_causal;
    float scale;

    INLINE u32 key_head(u32 head) const { return head / (heads / key_heads); }
    INLINE u32 first_seen(u32 position) const { return window == 0 || position < window ? 0 : position + 1 - window; }
    INLINE u32 end_seen(const Sequence &of, u32 position) const { return is_causal ? position + 1 : of.rows; }
    INLINE bool sees(const Sequence &of, u32 position, u32 key) const { return first_seen(position) <= key && key < end_seen(of, position); }

    // Returns one head's part of a sequence's rows from `first` on.
    INLINE HeadTile rows(const View &view, const Sequence &of, u32 head, u32 first) const {
        return {view.row(of.first_row + first) + head * width, min(PAGE_TOKENS, of.rows - first), view.stride, 1};
    }

    // Returns the keys or values from a position on, which must be the start of a page.
    INLINE HeadTile stored(const Sequence &of, u32 key_head, u32 first, bool are_values) const {
        if (!cache.data) return rows(qkv, of, heads + (are_values ? key_heads : 0) + key_head, first);
        const Real *part = cache.row(pages[of.first_page + first / PAGE_TOKENS]) + (2 * key_head + are_values) * PAGE_TOKENS * width;
        return {part, min(PAGE_TOKENS, of.position + of.rows - first), are_values ? width : 1, are_values ? 1 : PAGE_TOKENS};
    }
};

// Rotates the pairs (i, i + d / 2) of each head of `x`. A row of `angles` holds d / 2 cosines and
// then d / 2 sines. `sign` is -1 in the backward pass.
EXACT_KERNEL exact_rope(View x, u32 width, View angles, const u32 *positions, float sign) {
    u32 pairs = angles.columns / 2, n = blockIdx.y * THREADS + threadIdx.x, head = n / pairs, i = n % pairs;
    if (head * width >= x.columns) return;
    Real *low = x.row(blockIdx.x) + head * width + i, a = low[0], b = low[pairs];
    const Real *of = angles.row(positions[blockIdx.x]);
    Real cosine = of[i], sine = of[pairs + i] * sign;
    low[0] = a * cosine - b * sine, low[pairs] = b * cosine + a * sine;
}

// Copies each row's keys and values to the cache. A slot is 64 times the page, plus the token's
// place in it.
EXACT_KERNEL exact_store_kv(View kv, u32 width, const u32 *slots, View cache) {
    u32 column = blockIdx.y * THREADS + threadIdx.x, half = kv.columns / 2;
    if (column >= kv.columns) return;
    u32 is_value = column / half, head = column % half / width, element = column % width, token = slots[blockIdx.x] % PAGE_TOKENS;
    Real *part = cache.row(slots[blockIdx.x] / PAGE_TOKENS) + (2 * head + is_value) * PAGE_TOKENS * width;
    part[is_value ? token * width + element : element * PAGE_TOKENS + token] = kv.row(blockIdx.x)[column];
}
