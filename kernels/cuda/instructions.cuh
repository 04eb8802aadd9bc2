// Inline PTX for the instructions that CUDA C++ has no function for.
#pragma once
#include "common.cuh"

// Computes c += a * b for int8 matrices of 8 x 16 and 16 x 8 that are distributed over a
// warp. Without `.satfinite`, the sums are exact.
__device__ __forceinline__ void mma_m8n8k16(int &c0, int &c1, u32 a, u32 b) {
    asm("mma.sync.aligned.m8n8k16.row.col.s32.s8.s8.s32 {%0, %1}, {%2}, {%3}, {%0, %1};" : "+r"(c0), "+r"(c1) : "r"(a), "r"(b));
}

#if __CUDA_ARCH__ >= 800
// Computes c += a * b for int8 matrices of 16 x 32 and 32 x 8.
__device__ __forceinline__ void mma_m16n8k32(int (&c)[4], uint4 a, u32 b0, u32 b1) {
    asm("mma.sync.aligned.m16n8k32.row.col.s32.s8.s8.s32 {%0, %1, %2, %3}, {%4, %5, %6, %7}, {%8, %9}, {%0, %1, %2, %3};"
        : "+r"(c[0]), "+r"(c[1]), "+r"(c[2]), "+r"(c[3])
        : "r"(a.x), "r"(a.y), "r"(a.z), "r"(a.w), "r"(b0), "r"(b1));
}

// Starts an asynchronous copy of 16 bytes to shared memory, bypassing the registers and
// L1.
__device__ __forceinline__ void copy_async(uint4 *shared, const uint4 *global) {
    asm volatile("cp.async.cg.shared.global [%0], [%1], 16;" ::"r"((u32)__cvta_generic_to_shared(shared)), "l"(global) : "memory");
}

// Commits the pending asynchronous copies as a group.
__device__ __forceinline__ void copy_commit() { asm volatile("cp.async.commit_group;" ::: "memory"); }

// Waits until at most PENDING of this thread's copy groups are in flight.
template <int PENDING> __device__ __forceinline__ void copy_wait() { asm volatile("cp.async.wait_group %0;" ::"n"(PENDING) : "memory"); }
#else
// Turing has only the small instruction, so the large one is composed from it. Their
// operand layouts match.
__device__ __forceinline__ void mma_m16n8k32(int (&c)[4], uint4 a, u32 b0, u32 b1) {
    mma_m8n8k16(c[0], c[1], a.x, b0);
    mma_m8n8k16(c[2], c[3], a.y, b0);
    mma_m8n8k16(c[0], c[1], a.z, b1);
    mma_m8n8k16(c[2], c[3], a.w, b1);
}
#endif
