// Row digests, which sum the mixed positions and values of a row. The sum is independent of order,
// so each thread sums its own values, neighbouring threads combine theirs, and the partial sums
// are added atomically in global memory.
#pragma once
#include "common.cuh"

// Returns the partial digest of COUNT values of a row that are APART columns apart. Each
// value takes 26 integer instructions.
template <u32 COUNT, u32 APART>
__device__ __forceinline__ u64 digest_of(u64 row, u32 column, u32 columns, const u32 (&values)[COUNT]) {
    u64 position = (row << 32 | column) * GOLDEN, sum = 0;
#pragma unroll
    for (u32 i = 0; i < COUNT; i++) {
        u64 mixed = mix64(position ^ values[i]);
        sum += column + i * APART < columns ? mixed : 0;
        position += APART * GOLDEN;
    }
    return sum;
}

// Sums a value over LANES neighbouring threads, and returns the sum to all of them.
template <u32 LANES> __device__ __forceinline__ u64 sum_over(u64 value) {
#pragma unroll
    for (u32 apart = 1; apart < LANES; apart *= 2) value += __shfl_xor_sync(0xffffffff, (unsigned long long)value, apart);
    return value;
}

// The destination of the digests of several products, with `shape.rows` digests per
// product.
struct Digests {
    u64 *sums;
    // The number of the first row, and the number of rows in the whole product.
    u64 first_row, rows_apart;

    __device__ __forceinline__ u64 number(u32 row) const { return first_row + blockIdx.z * rows_apart + row; }
    __device__ __forceinline__ void add(u32 rows, u32 row, u64 sum) const {
        atomicAdd((unsigned long long *)&sums[(u64)blockIdx.z * rows + row], (unsigned long long)sum);
    }
};
