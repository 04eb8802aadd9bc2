// K3 `memwalk`: 2^q lanes walk through a table, and the address of each read depends
// on the previous read. Each thread walks one lane.
//
// Roofline: a read moves a 32-byte sector and a step writes 8 bytes, so bandwidth / 40 bytes
// bounds the steps per second. Random access can be expected to reach 30 to 50% of that. With few
// lanes, the bound is lanes / latency instead (600 to 800 ns, and more if the table exceeds the
// TLB's reach).
//
//              DRAM         / 40 B      2^17 lanes / 0.7 us     2^10 lanes (class S)
//   T4         320 GB/s     8 G/s       40,960 resident: 59 G/s 1.5 G/s
//   A100       2039         51          187 G/s                 1.5
//   RTX 4090   1008         25          187                     1.5
//   H100 SXM   3350         84          187                     1.5
//
// The bandwidths come from data sheets, and the rest is
// calculated.
#include "common.cuh"

// Stores four consecutive words, so that a whole sector is written at once.
__device__ __forceinline__ void store(u64 *to, const u64 (&words)[4]) {
    __stcs((ulonglong2 *)to, make_ulonglong2(words[0], words[1]));
    __stcs((ulonglong2 *)to + 1, make_ulonglong2(words[2], words[3]));
}

// Generates words `from..to` of every lane's block of the initial table. `state` holds
// each lane's current word. Blocks are multiples of 4 words.
KERNEL void memwalk_table(u64 *table, u64 *state, uint2 key, u32 lanes, u32 block, u32 from, u32 to) {
    u32 lane = blockIdx.x * blockDim.x + threadIdx.x;
    if (lane >= lanes) return;
    u64 w = from == 0 ? mix64(((u64)key.y << 32 | key.x) ^ (lane + 1ull) * GOLDEN) : state[lane];
    for (u32 i = from; i < to; i += 4) {
        u64 words[4];
#pragma unroll
        for (u32 e = 0; e < 4; e++) words[e] = w = i + e == 0 ? w : mix64(w + GOLDEN);
        store(table + (u64)lane * block + i, words);
    }
    state[lane] = w;
}

// Runs steps `from..to` of every lane in one round, reading the previous round's table and
// writing the next.
KERNEL void memwalk_round(const u64 *before, u64 *after, u64 *state, u32 round, u32 lanes, u32 block, u32 from, u32 to, u64 words_in_table) {
    u32 lane = blockIdx.x * blockDim.x + threadIdx.x;
    if (lane >= lanes) return;
    // The state holds the last word of this lane's block from the previous round.
    u64 w = from == 0 ? mix64(state[lane] ^ round * GOLDEN ^ lane) : state[lane];
    for (u32 i = from; i < to; i += 4) {
        u64 words[4];
#pragma unroll
        for (u32 e = 0; e < 4; e++) {
            // The load bypasses L1, which is far too small for the table.
            words[e] = w = mix64(w ^ __ldcg((const unsigned long long *)before + __umul64hi(w, words_in_table)));
        }
        store(after + (u64)lane * block + i, words);
    }
    state[lane] = w;
}
