// Estimates pi from the fraction of random points in a square that fall inside a quarter circle. In
// the virtual machine, getentropy() derives its bytes from the job's seed, so the same seed gives
// the same estimate on every machine.
//
//     clang --target=wasm32-wasi -O2 pi.c -o pi.wasm
//     matrixai run --wasm pi.wasm --seed 1 -- 1000000

#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

// Returns a number in [0, 1) from the high bits of a linear congruential generator.
static double uniform(uint64_t *state) {
    *state = *state * 6364136223846793005u + 1442695040888963407u;
    return (double)(*state >> 11) * 0x1p-53;
}

int main(int argc, char **argv) {
    char *rest = "";
    long long samples = argc > 1 ? strtoll(argv[1], &rest, 10) : 1000000;
    if (argc > 2 || samples < 1 || *rest) {
        fputs("Usage: pi [SAMPLES], where SAMPLES is a positive integer.\n", stderr);
        return 2;
    }
    uint64_t state;
    if (getentropy(&state, sizeof state) != 0) {
        perror("getentropy");
        return 1;
    }
    long long inside = 0;
    for (long long sample = 0; sample < samples; sample++) {
        double x = uniform(&state);
        double y = uniform(&state);
        inside += x * x + y * y < 1;
    }
    printf("pi is about %.6f (%lld samples)\n", 4.0 * inside / samples, samples);
    return 0;
}
