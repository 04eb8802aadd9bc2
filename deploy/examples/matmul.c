// Multiplies two square matrices with the virtual machine's native kernel, and prints the trace of
// the product. The optional second argument repeats the product, which is useful for timing it.
//
//     clang --target=wasm32-wasi -O2 -I ../../sdk/c matmul.c -o matmul.wasm
//     matrixai run --wasm matmul.wasm -- 512

#include <matrixai.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static float *allocate_matrix(int size) {
    void *matrix;
    if (posix_memalign(&matrix, 64, sizeof(float) * size * size) != 0) {
        fputs("The matrices do not fit. Use a smaller size or a higher memory limit.\n", stderr);
        exit(1);
    }
    return matrix;
}

int main(int argc, char **argv) {
    int size = argc > 1 ? atoi(argv[1]) : 512;
    int repeats = argc > 2 ? atoi(argv[2]) : 1;
    if (argc > 3 || size < 1 || size > 16384 || repeats < 1) {
        fputs("Usage: matmul [SIZE [REPEATS]], where SIZE is between 1 and 16384.\n", stderr);
        return 2;
    }
    float *a = allocate_matrix(size), *b = allocate_matrix(size), *c = allocate_matrix(size);
    for (int index = 0; index < size * size; index++) {
        a[index] = (index % 17) / 17.0f;
        b[index] = (index % 13) / 13.0f;
    }
    for (int repeat = 0; repeat < repeats; repeat++) {
        int error = matrixai_matmul_f32(c, a, b, size, size, size, 0);
        if (error) {
            fprintf(stderr, "The product failed: %s.\n", strerror(error));
            return 1;
        }
    }
    double trace = 0;
    for (int row = 0; row < size; row++) trace += c[row * size + row];
    printf("the trace of the %d x %d product is %.6f\n", size, size, trace);
    return 0;
}
