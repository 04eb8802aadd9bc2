// Int8 matrix products on tensor cores. A tile of 128 x 256 is computed by 8 warps of 64 x 64
// each.
//
// The sum over the inner dimension is exact, so both its order and the assignment of columns to
// tensor core positions are free. A thread reads 16 bytes of a row of B at once and feeds them to
// two instructions in place of the bytes that the manual specifies, with A permuted in the same
// way. A chunk of A is already an instruction operand. The columns are assigned so that each
// thread ends up with 16 adjacent ones.
//
// Per panel, a warp issues 64 instructions of 4096 multiplications and 16 loads of 512 bytes.
// Shared memory delivers those in 64 cycles, which is a quarter of the tensor core time on a T4 (8
// warps share 1024 multiplications per cycle) and half of it on an A100 (2048).
#pragma once
#include "tile.cuh"

constexpr u32 MMA_ROWS = 128, MMA_COLUMNS = 256;

// The accumulators of a warp, for 4 x 8 instructions of 16 x 8.
typedef int Sums[4][8][4];

struct MmaLane {
    // `group` and `thread` are the PTX manual's group id and thread id in the group.
    u32 group, thread, row, column;

    __device__ __forceinline__ MmaLane() {
        u32 lane = threadIdx.x % 32, warp = threadIdx.x / 32;
        group = lane / 4, thread = lane % 4;
        row = warp % 2 * 64, column = warp / 2 * 64;
    }

    __device__ __forceinline__ void multiply(const uint4 *panel, Sums &sums) const {
        uint4 a[4][2];
#pragma unroll
        for (u32 i = 0; i < 4; i++)
#pragma unroll
            for (u32 step = 0; step < 2; step++) a[i][step] = panel[left_place(row / 2 + i * 8 + group, thread * 2 + step)];
#pragma unroll
        for (u32 j = 0; j < 8; j++) {
            // Load the column that the tensor core treats as column 8j + group of the warp.
            uint4 b = panel[MMA_ROWS * ROW_CHUNKS + right_place(column + group / 2 * 16 + j * 2 + group % 2, thread)];
#pragma unroll
            for (u32 i = 0; i < 4; i++) mma_m16n8k32(sums[i][j], a[i][0], b.x, b.y);
#pragma unroll
            for (u32 i = 0; i < 4; i++) mma_m16n8k32(sums[i][j], a[i][1], b.z, b.w);
        }
    }

    // Calls `take` for every pair of rows of which this thread holds a part, passing the upper
    // row, the first of its 16 columns and the sums of both rows. The sums are consumed:
    // registers cannot be indexed, so they are shifted down after each pair. Unrolling the
    // loop instead would make it most of the program.
    template <class Take> __device__ __forceinline__ void each_pair(Sums &sums, Take take) const {
#pragma unroll 1
        for (u32 i = 0; i < 4; i++) {
            int values[2][16];
#pragma unroll
            for (u32 e = 0; e < 32; e++) values[e / 16][e % 16] = sums[0][e % 16 / 2][e / 16 * 2 + e % 2];
            take(row + i * 16 + group, column + thread * 16, values);
#pragma unroll
            for (u32 e = 0; e < 96; e++) sums[e / 32][e / 4 % 8][e % 4] = sums[e / 32 + 1][e / 4 % 8][e % 4];
        }
    }
};
