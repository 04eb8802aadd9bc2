// The attention of one new token over a KV cache. A block handles one head of one sequence, and
// keeps that single row of scores in global memory.
//
// Roofline: each key and value is read once per head and used for one FMA, so memory bandwidth is
// the limit. The heads that share a key-value head meet in L2. A lone sequence has only one block
// per head, which leaves most multiprocessors of a large GPU idle during this kernel.
#pragma once

struct DecodingMemory {
    BlockReduction reduction;
    // The sums of four consecutive chains of keys, for 64 elements of the output.
    Real chains[THREADS / SIDE][SIDE];
};

// The grid is heads x sequences, and `scores` has a row for each block.
EXACT_KERNEL exact_attend_one(Heads h, View scores, View to) {
    BLOCK_SHARED(DecodingMemory, memory);
    Sequence sequence = h.sequences[blockIdx.y];
    if (sequence.rows != 1) return;
    u32 head = blockIdx.x, key_head = h.key_head(head), first = h.first_seen(sequence.position), end = sequence.position + 1;
    const Real *query = h.qkv.row(sequence.first_row) + head * h.width;
    Real *row = scores.row(blockIdx.y * h.heads + head), top;
    for (u32 key = first + threadIdx.x; key < end; key += THREADS) {
        HeadTile keys = h.stored(sequence, key_head, key / PAGE_TOKENS * PAGE_TOKENS, false);
        Real total = 0;
        for (u32 start = 0; start < h.width; start += CHAIN) {
            Real chain = 0;
#pragma unroll 8
            for (u32 e = start; e < min(h.width, start + CHAIN); e++) chain = fused(query[e], keys.at(key % PAGE_TOKENS, e), chain);
            total = total + chain;
        }
        row[key] = total * h.scale;
    }
    Real sum = memory.reduction.exponentiate(row, first, end, top);
    for (u32 key = first + threadIdx.x; key < end; key += THREADS) row[key] = row[key] / sum;
    __syncthreads();

    u32 slot = threadIdx.x / SIDE, own = threadIdx.x % SIDE;
    for (u32 part = 0; part < h.width; part += SIDE) {
        u32 element = part + own;
        Real total = 0;
        for (u32 round = first / CHAIN * CHAIN; round < end; round += THREADS / SIDE * CHAIN) {
            u32 start = round + slot * CHAIN;
            Real chain = 0;
            for (u32 page = start; element < h.width && page < min(end, start + CHAIN); page += PAGE_TOKENS) {
                if (page + PAGE_TOKENS <= first) continue;
                HeadTile values = h.stored(sequence, key_head, page, true);
#pragma unroll 8
                for (u32 key = max(first, page); key < page + values.count; key++) chain = fused(row[key], values.at(key - page, element), chain);
            }
            memory.chains[slot][own] = chain;
            __syncthreads();
            for (const auto &sums : memory.chains) total = total + sums[own];
            __syncthreads();
        }
        if (slot == 0 && element < h.width) to.row(sequence.first_row)[head * h.width + element] = total;
    }
}
