/* The host functions of the MatrixAI Virtual Machine (docs/reference/virtual-machine.md).
 *
 * Both functions compute C = A B with native SIMD kernels, and give the same bits on every machine.
 * A has m rows and k columns, B has k rows and n columns, and C has m rows and n columns. All three
 * are contiguous and row-major.
 *
 * They return 0 on success. Otherwise they leave C unchanged and return one of these errors:
 *   EINVAL  A dimension is 0 or above 2^24, a flag is unknown, a pointer is not aligned to its
 *           element type, or C overlaps A or B.
 *   EFAULT  A matrix extends beyond the program's memory.
 */
#ifndef MATRIXAI_H
#define MATRIXAI_H

#ifndef __wasm32__
#error "matrixai.h is for the MatrixAI Virtual Machine. Compile with --target=wasm32-wasi."
#endif

#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

/* A is stored transposed, as k rows of m elements. */
#define MATRIXAI_TRANSPOSE_A 1u
/* B is stored transposed, as n rows of k elements. */
#define MATRIXAI_TRANSPOSE_B 2u
/* The product is added to C instead of replacing it. */
#define MATRIXAI_ACCUMULATE 4u

/* Multiplies floats. Each block of 256 terms is summed from +0 with fused multiply-add, and the
 * block sums are added in order. Every NaN in the result has the bits 0x7fc00000. */
__attribute__((import_module("matrixai"), import_name("matmul_f32")))
int matrixai_matmul_f32(float *c, const float *a, const float *b,
                        uint32_t m, uint32_t n, uint32_t k, uint32_t flags);

/* Multiplies signed bytes exactly. The sums wrap around at 32 bits. */
__attribute__((import_module("matrixai"), import_name("matmul_i8")))
int matrixai_matmul_i8(int32_t *c, const int8_t *a, const int8_t *b,
                       uint32_t m, uint32_t n, uint32_t k, uint32_t flags);

#ifdef __cplusplus
}
#endif

#endif
