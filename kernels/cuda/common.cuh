// The code that all kernels share: the Philox generator, the mixing function and the memory layout
// of matrix operands.
//
// Both operands have their rows along the inner dimension and are split along it into panels 64
// bytes deep (64 int8 or 16 floats). The part of a panel that a thread block needs is therefore
// contiguous, and is copied as one linear run of 16-byte chunks. `fill.cu` generates operands in
// this layout at no extra cost, because a counter-based generator can start anywhere. Rows and
// depth of a tile that lie beyond the matrix are zeros.
//
// The right operand is stored row by row, with four chunks per row. Chunk c of row r is swizzled
// to position c ^ (r / 2 % 4). Eight threads that read one chunk of each of eight consecutive
// rows, or four chunks of two rows, then touch each of the 32 shared memory banks once.
//
// The left operand stores its rows in pairs, r and r + 8 of every 16, as tensor cores expect them.
// A chunk holds 8 bytes of each row, with their words alternating. Chunk c of the eight chunks of
// pair p is swizzled to position c ^ (p % 2), also to avoid bank conflicts.
#pragma once
#include <stdint.h>
#define KERNEL extern "C" __global__
// Declares the thread block's dynamic shared memory.
#define SHARED(TYPE, NAME) extern __shared__ TYPE NAME[]

typedef uint32_t u32;
typedef uint64_t u64;

// The number of 16-byte chunks that a row has in one panel.
constexpr u32 ROW_CHUNKS = 4;
constexpr u64 GOLDEN = 0x9E3779B97F4A7C15;

__device__ __forceinline__ u32 right_place(u32 row, u32 chunk) { return row * ROW_CHUNKS + (chunk ^ (row / 2 % 4)); }
__device__ __forceinline__ u32 left_place(u32 pair, u32 chunk) { return pair * 2 * ROW_CHUNKS + (chunk ^ (pair % 2)); }

// Returns the upper row of a pair. The lower one is 8 rows further down.
__device__ __forceinline__ u32 upper_row(u32 pair) { return pair / 8 * 16 + pair % 8; }

// The finaliser of SplitMix64, which takes 23 integer instructions.
__device__ __forceinline__ u64 mix64(u64 z) {
    z = (z ^ (z >> 30)) * 0xbf58476d1ce4e5b9;
    z = (z ^ (z >> 27)) * 0x94d049bb133111eb;
    return z ^ (z >> 31);
}

// Generates one 16-byte block with Philox4x32-10.
__device__ __forceinline__ uint4 philox(uint2 key, u64 number, u32 stream, u32 tensor) {
    u32 c0 = (u32)number, c1 = (u32)(number >> 32), c2 = stream, c3 = tensor;
#pragma unroll
    for (u32 round = 0; round < 10; round++) {
        u64 a = (u64)0xD2511F53 * c0, b = (u64)0xCD9E8D57 * c2;
        u32 k0 = key.x + round * 0x9E3779B9, k1 = key.y + round * 0xBB67AE85;
        c0 = (u32)(b >> 32) ^ c1 ^ k0;
        c1 = (u32)b;
        c2 = (u32)(a >> 32) ^ c3 ^ k1;
        c3 = (u32)a;
    }
    return make_uint4(c0, c1, c2, c3);
}

// Returns 16 bytes of a tensor from byte `at` on, taken from one Philox block or two
// adjacent ones.
__device__ __forceinline__ uint4 tensor_bytes(uint2 key, u32 stream, u32 tensor, u64 at) {
    uint4 a = philox(key, at / 16, stream, tensor);
    u32 skip = at % 16;
    if (skip == 0) return a;
    uint4 b = philox(key, at / 16 + 1, stream, tensor);
    if (skip & 8) a = make_uint4(a.z, a.w, b.x, b.y), b = make_uint4(b.z, b.w, 0, 0);
    if (skip & 4) a = make_uint4(a.y, a.z, a.w, b.x), b.x = b.y;
    u32 bits = skip % 4 * 8;
    return make_uint4(__funnelshift_r(a.x, a.y, bits), __funnelshift_r(a.y, a.z, bits),
                      __funnelshift_r(a.z, a.w, bits), __funnelshift_r(a.w, b.x, bits));
}
