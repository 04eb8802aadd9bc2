// Matrix products on ordinary CUDA cores, in tiles of 128 x 128 with 8 x 8 accumulators per
// thread. Each accumulator sums in the order of the inner dimension, as `fgemm` requires. A word
// is a float or four int8.
//
// Per 16-byte chunk, a thread does 16 loads for 256 multiply-adds. Its rows and columns are 16
// apart, so that eight adjacent threads read eight consecutive rows, which avoids bank conflicts.
#pragma once
#include "digest.cuh"
#include "tile.cuh"

constexpr u32 SIMT_ROWS = 128, SIMT_COLUMNS = 128, SIMT_APART = 16;

// The number of words of depth processed at a time. It is four if there are enough
// registers; Turing uses some of them to stage the next panel.
#if __CUDA_ARCH__ >= 800
constexpr u32 DEPTH = 4;
#else
constexpr u32 DEPTH = 2;
#endif

struct Bytes {
    static constexpr u32 WORDS = DEPTH;
    typedef int Sum;
    static __device__ __forceinline__ int step(u32 a, u32 b, int sum) { return __dp4a((int)a, (int)b, sum); }
    static __device__ __forceinline__ u32 bits(int sum) { return (u32)sum; }
};

// The intrinsics make each rounding explicit, because the compiler would fuse a plain
// product and sum.
struct Rounded {
    // The unfused products need their own registers.
    static constexpr u32 WORDS = 2;
    typedef float Sum;
    static __device__ __forceinline__ float step(u32 a, u32 b, float sum) {
        return __fadd_rn(sum, __fmul_rn(__uint_as_float(a), __uint_as_float(b)));
    }
    static __device__ __forceinline__ u32 bits(float sum) { return __float_as_uint(sum); }
};

struct Fused {
    static constexpr u32 WORDS = DEPTH;
    typedef float Sum;
    static __device__ __forceinline__ float step(u32 a, u32 b, float sum) { return __fmaf_rn(__uint_as_float(a), __uint_as_float(b), sum); }
    static __device__ __forceinline__ u32 bits(float sum) { return __float_as_uint(sum); }
};

template <class Arithmetic> struct SimtLane {
    typedef typename Arithmetic::Sum Sum;
    static constexpr u32 WORDS = Arithmetic::WORDS;
    // This thread's first row pair and first column. A warp is arranged as 4 x 8 threads.
    u32 pair, column;

    __device__ __forceinline__ SimtLane() {
        u32 lane = threadIdx.x % 32, warp = threadIdx.x / 32;
        pair = warp / 2 * 4 + lane / 8, column = warp % 2 * 8 + lane % 8;
    }

    // Loads WORDS words of a column's chunk.
    static __device__ __forceinline__ void load(const uint4 *chunk, u32 piece, u32 (&to)[WORDS]) {
        if constexpr (WORDS == 4) {
            uint4 from = *chunk;
            to[0] = from.x, to[1] = from.y, to[2] = from.z, to[3] = from.w;
        } else {
            uint2 from = ((const uint2 *)chunk)[piece];
            to[0] = from.x, to[1] = from.y;
        }
    }

    __device__ __forceinline__ void multiply(const uint4 *panel, Sum (&sums)[8][8]) const {
        // If this loop were unrolled, it would not fit in the instruction cache.
#pragma unroll 1
        for (u32 at = 0; at < 16; at += WORDS) {
            u32 left[8][WORDS];
#pragma unroll
            for (u32 e = 0; e < 2 * WORDS; e++) {
                u32 i = e % 4 * 2, word = e / 4 * 2;
                uint4 both = panel[left_place(pair + e % 4 * SIMT_APART, (at + word) / 2)];
                left[i][word] = both.x, left[i + 1][word] = both.y, left[i][word + 1] = both.z, left[i + 1][word + 1] = both.w;
            }
#pragma unroll
            for (u32 j = 0; j < 8; j++) {
                u32 right[WORDS];
                load(panel + SIMT_ROWS * ROW_CHUNKS + right_place(column + j * SIMT_APART, at / 4), at / 2 % 2, right);
#pragma unroll
                for (u32 word = 0; word < WORDS; word++)
#pragma unroll
                    for (u32 i = 0; i < 8; i++) sums[i][j] = Arithmetic::step(left[i][word], right[word], sums[i][j]);
            }
        }
    }

    // Calls `take` for each of this thread's row pairs with the sums of both rows. The sums
    // are consumed, as in `mma.cuh`.
    template <class Take> __device__ __forceinline__ void each_pair(Sum (&sums)[8][8], Take take) const {
#pragma unroll 1
        for (u32 i = 0; i < 4; i++) {
            take(pair + i * SIMT_APART, (const Sum(&)[2][8])sums);
#pragma unroll
            for (u32 e = 0; e < 48; e++) sums[e / 8][e % 8] = sums[e / 8 + 2][e % 8];
        }
    }

    __device__ __forceinline__ void digest(Sum (&sums)[8][8], Tile tile, const Shape &shape, const Digests &digests) const {
        each_pair(sums, [&](u32 pair, const Sum(&values)[2][8]) {
#pragma unroll
            for (u32 half = 0; half < 2; half++) {
                u32 bits[8], row = tile.row + upper_row(pair) + half * 8;
#pragma unroll
                for (u32 j = 0; j < 8; j++) bits[j] = Arithmetic::bits(values[half][j]);
                u64 sum = digest_of<8, SIMT_APART>(digests.number(row), tile.column + column, shape.columns, bits);
                sum = sum_over<8>(sum);
                if (threadIdx.x % 8 == 0 && row < shape.rows) digests.add(shape.rows, row, sum);
            }
        });
    }
};
