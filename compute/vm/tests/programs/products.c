// Compares both matrix products with their definitions, across block and tile boundaries.

#include <assert.h>
#include <errno.h>
#include <math.h>
#include <matrixai.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#define ELEMENTS 4096

static float a[ELEMENTS], b[ELEMENTS], c[ELEMENTS];
static int8_t a8[ELEMENTS], b8[ELEMENTS], minimal[140000];
static int32_t c32[ELEMENTS];

static void check(int m, int n, int k, unsigned flags) {
    for (int index = 0; index <= m * n; index++) c[index] = c32[index] = index;
    assert(matrixai_matmul_f32(c, a, b, m, n, k, flags) == 0);
    assert(matrixai_matmul_i8(c32, a8, b8, m, n, k, flags) == 0);
    assert(c[m * n] == m * n && c32[m * n] == m * n);
    for (int index = 0; index < m * n; index++) {
        int row = index / n, column = index % n;
        int32_t integer = flags & MATRIXAI_ACCUMULATE ? index : 0;
        float total = integer, block = 0;
        for (int term = 0; term < k; term++) {
            int left = flags & MATRIXAI_TRANSPOSE_A ? term * m + row : row * k + term;
            int right = flags & MATRIXAI_TRANSPOSE_B ? column * k + term : term * n + column;
            integer += a8[left] * b8[right];
            block = fmaf(a[left], b[right], block);
            if (term % 256 == 255 || term == k - 1) {
                total += block;
                block = 0;
            }
        }
        assert(memcmp(&c[index], &total, sizeof total) == 0 && c32[index] == integer);
    }
}

int main(void) {
    for (int index = 0; index < ELEMENTS; index++) {
        getentropy(&a8[index], 1);
        getentropy(&b8[index], 1);
        a[index] = a8[index] / 7.0f;
        b[index] = b8[index] / 11.0f;
    }
    int shapes[][3] = {{1, 1, 1}, {7, 17, 33}, {3, 5, 800}, {401, 3, 9}, {2, 401, 9}, {97, 1, 1}};
    for (int shape = 0; shape < 6; shape++)
        for (unsigned flags = 0; flags < 8; flags++)
            check(shapes[shape][0], shapes[shape][1], shapes[shape][2], flags);

    // Subnormal numbers are not flushed to zero.
    a[0] = 0x1p-140f, b[0] = 0.5f;
    check(1, 1, 1, 0);

    // Infinity times zero and a NaN with a payload both give the canonical NaN.
    memcpy(a, (uint32_t[]){0x7f800000, 0xffa12345}, 8);
    b[0] = 0;
    assert(matrixai_matmul_f32(c, a, b, 2, 1, 1, 0) == 0);
    assert(memcmp(c, (uint32_t[]){0x7fc00000, 0x7fc00000}, 8) == 0);

    memset(minimal, -128, sizeof minimal);
    assert(matrixai_matmul_i8(c32, minimal, minimal, 1, 1, sizeof minimal, 0) == 0);
    assert((uint32_t)c32[0] == 16384u * sizeof minimal);

    assert(matrixai_matmul_f32(a + 3, a, b, 2, 2, 2, 0) == EINVAL);
    assert(matrixai_matmul_f32(a + 4, a, a + 8, 2, 2, 2, 0) == 0);
    assert(matrixai_matmul_f32(c, (float *)1, b, 2, 2, 2, 0) == EINVAL);
    assert(matrixai_matmul_f32(c, a, b, 2, 2, 0, 0) == EINVAL);
    assert(matrixai_matmul_f32(c, a, b, 2, 2, 2, 8) == EINVAL);
    assert(matrixai_matmul_f32(c, a, b, 1 << 24, 1 << 24, 1 << 24, 0) == EFAULT);
    puts("done");
}
