// The workloads of bench/vm.py. The arguments are a workload's name and its number of rounds.

#include <fcntl.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>
#ifdef HOST_KERNELS
#include <matrixai.h>
#endif

#define COUNT (1 << 18)

static uint32_t numbers[COUNT];

static int compare(const void *left, const void *right) {
    uint32_t a = *(const uint32_t *)left, b = *(const uint32_t *)right;
    return (a > b) - (a < b);
}

static uint32_t sort(uint32_t state) {
    for (int index = 0; index < 20000; index++) numbers[index] = state = state * 69069 + 1;
    qsort(numbers, 20000, sizeof *numbers, compare);
    return numbers[10000];
}

static uint32_t sieve(uint32_t primes) {
    memset(numbers, 0, sizeof numbers);
    for (int number = 2; number < COUNT; number++) {
        if (numbers[number]) continue;
        primes++;
        for (int multiple = 2 * number; multiple < COUNT; multiple += number) numbers[multiple] = 1;
    }
    return primes;
}

static uint32_t mandelbrot(uint32_t steps) {
    for (int pixel = 0; pixel < 10000; pixel++) {
        double real = pixel % 100 / 40.0 - 2, imaginary = pixel / 100 / 40.0 - 1.25, x = 0, y = 0;
        for (int step = 0; step < 200 && x * x + y * y < 4; step++, steps++) {
            double next = x * x - y * y + real;
            y = 2 * x * y + imaginary;
            x = next;
        }
    }
    return steps;
}

static uint32_t file_io(uint32_t bytes) {
    int fd = open("file", O_CREAT | O_TRUNC | O_RDWR, 0666);
    bytes += write(fd, numbers, sizeof numbers);
    bytes += pread(fd, numbers, sizeof numbers, 0);
    return bytes + close(fd);
}

static uint32_t directories(uint32_t count) {
    return count + (mkdir("old", 0777) == 0 && rename("old", "new") == 0 && rmdir("new") == 0);
}

static uint32_t entropy(uint32_t sum) { return getentropy(numbers, 256) ? 0 : sum + numbers[0]; }

#ifdef HOST_KERNELS
static uint32_t int8_product(uint32_t sum) {
    static int8_t factor[COUNT] = {3};
    if (matrixai_matmul_i8((int32_t *)numbers, factor, factor, 512, 512, 512, 0)) abort();
    return sum + numbers[0];
}
#endif

static const struct {
    const char *name;
    uint32_t (*round)(uint32_t);
} workloads[] = {
    {"sort", sort},       {"sieve", sieve},             {"mandelbrot", mandelbrot},
    {"file-io", file_io}, {"directories", directories}, {"entropy", entropy},
#ifdef HOST_KERNELS
    {"int8-product", int8_product},
#endif
};

int main(int argc, char **argv) {
    for (size_t index = 0; argc == 3 && index < sizeof workloads / sizeof *workloads; index++) {
        if (strcmp(argv[1], workloads[index].name) != 0) continue;
        uint32_t result = 0;
        for (int left = atoi(argv[2]); left > 0; left--) result = workloads[index].round(result);
        printf("%u\n", result);
        return 0;
    }
    return 2;
}
