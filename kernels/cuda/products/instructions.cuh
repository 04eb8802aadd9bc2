// Inline PTX for the instructions of the tuned products that CUDA C++ has no function for.
//
// A fragment is a matrix of 8 rows of 16 bytes, of which lane l holds word l % 4 of row l / 4. The
// sums of a 16 x 8 product belong to the rows l / 4 and l / 4 + 8, and to the columns 2 (l % 4) and
// 2 (l % 4) + 1.
#pragma once

constexpr u32 WARP = 32, WARPS = THREADS / WARP;

INLINE u32 own_lane() { return threadIdx.x % WARP; }
INLINE u32 own_warp() { return threadIdx.x / WARP; }

// Hides a value from the compiler, which would otherwise keep everything that follows from it in
// registers for a whole loop.
INLINE u32 opaque(u32 value) {
    asm volatile("mov.b32 %0, %0;" : "+r"(value));
    return value;
}

// Converts the IEEE half in the low 16 bits exactly.
INLINE Real convert_half(u32 half) {
    float value;
    asm("cvt.f32.f16 %0, %1;" : "=f"(value) : "h"((uint16_t)half));
    return value;
}

// Widens the low or the high BF16 number of a word. The result goes straight to a float register,
// whereas CUDA C++ would add a move to the PTX, which the assembler then has to remove.
INLINE Real widen_bfloat(u32 word, bool is_high) {
    float value;
    if (is_high) asm("and.b32 %0, %1, 0xffff0000;" : "=f"(value) : "r"(word));
    else asm("shl.b32 %0, %1, 16;" : "=f"(value) : "r"(word));
    return value;
}

// Loads four fragments from shared memory. Lane 8 i + r gives the address of row r of fragment i.
INLINE void load_fragments(u32 (&to)[4], const void *row) {
    asm volatile("ldmatrix.sync.aligned.m8n8.x4.shared.b16 {%0, %1, %2, %3}, [%4];"
                 : "=r"(to[0]), "=r"(to[1]), "=r"(to[2]), "=r"(to[3])
                 : "r"((u32)__cvta_generic_to_shared(row))
                 : "memory");
}

// An integer sum that starts from the bits of ROUNDER is the float ROUNDER + sum, as long as its
// magnitude stays below 2^22. A subtraction then converts it exactly, at several times the rate of
// a conversion instruction.
constexpr int SUM_BIAS = 0x4b400000;
static_assert(GROUP * 128 * 128 < 1 << 22);
INLINE Real unbiased(int sum) { return from_bits(sum) - ROUNDER; }

INLINE void mma_m8n8k16(int &first, int &second, u32 a, u32 b, int first_start, int second_start) {
    asm("mma.sync.aligned.m8n8k16.row.col.s32.s8.s8.s32 {%0, %1}, {%2}, {%3}, {%4, %5};"
        : "=r"(first), "=r"(second)
        : "r"(a), "r"(b), "r"(first_start), "r"(second_start));
}

// Computes the biased sums of 16 terms for the rows of two fragments and the columns of a third.
INLINE void sum_half_group(int (&sums)[4], u32 upper, u32 lower, u32 b) {
#if __CUDA_ARCH__ >= 800
    asm("mma.sync.aligned.m16n8k16.row.col.s32.s8.s8.s32 {%0, %1, %2, %3}, {%4, %5}, {%6}, {%7, %7, %7, %7};"
        : "=r"(sums[0]), "=r"(sums[1]), "=r"(sums[2]), "=r"(sums[3])
        : "r"(upper), "r"(lower), "r"(b), "r"(SUM_BIAS));
#else
    mma_m8n8k16(sums[0], sums[1], upper, b, SUM_BIAS, SUM_BIAS);
    mma_m8n8k16(sums[2], sums[3], lower, b, SUM_BIAS, SUM_BIAS);
#endif
}

// Computes the biased sums of 32 terms. `a` holds the upper and the lower rows of the first 16
// terms, and then those of the others.
INLINE void sum_group(int (&sums)[4], const u32 (&a)[4], u32 b_first, u32 b_second) {
#if __CUDA_ARCH__ >= 800
    asm("mma.sync.aligned.m16n8k32.row.col.s32.s8.s8.s32 {%0, %1, %2, %3}, {%4, %5, %6, %7}, {%8, %9}, {%10, %10, %10, %10};"
        : "=r"(sums[0]), "=r"(sums[1]), "=r"(sums[2]), "=r"(sums[3])
        : "r"(a[0]), "r"(a[1]), "r"(a[2]), "r"(a[3]), "r"(b_first), "r"(b_second), "r"(SUM_BIAS));
#else
    sum_half_group(sums, a[0], a[1], b_first);
    mma_m8n8k16(sums[0], sums[1], a[2], b_second, sums[0], sums[1]);
    mma_m8n8k16(sums[2], sums[3], a[3], b_second, sums[2], sums[3]);
#endif
}
