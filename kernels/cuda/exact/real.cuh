// Floating-point numbers whose every operation is rounded once, the functions that the definition
// builds from them, and views of matrices.
#pragma once

#define INLINE __device__ __forceinline__
// Declares static shared memory.
#define BLOCK_SHARED(TYPE, NAME) __shared__ TYPE NAME

// Every kernel runs in blocks of this many threads.
constexpr u32 THREADS = 256;
#define EXACT_KERNEL KERNEL void __launch_bounds__(THREADS)

struct Real {
    float value;
    Real() = default;
    INLINE Real(float value) : value(value) {}
};
INLINE Real operator+(Real a, Real b) { return __fadd_rn(a.value, b.value); }
INLINE Real operator-(Real a) { return -a.value; }
INLINE Real operator-(Real a, Real b) { return a + -b; }
INLINE Real operator*(Real a, Real b) { return __fmul_rn(a.value, b.value); }
INLINE Real operator/(Real a, Real b) { return __fdiv_rn(a.value, b.value); }
INLINE bool operator<(Real a, Real b) { return a.value < b.value; }
INLINE Real fused(Real a, Real b, Real c) { return __fmaf_rn(a.value, b.value, c.value); }
INLINE Real root(Real a) { return __fsqrt_rn(a.value); }
INLINE Real magnitude(Real a) { return fabsf(a.value); }
INLINE Real from_integer(int a) { return __int2float_rn(a); }
INLINE Real from_count(u32 a) { return __uint2float_rn(a); }
INLINE Real from_bits(u32 bits) { return __uint_as_float(bits); }
INLINE u32 bits(Real a) { return __float_as_uint(a.value); }
INLINE bool is_nan(Real a) { return bits(magnitude(a)) > 0x7f800000; }
INLINE bool is_finite(Real a) { return bits(magnitude(a)) < 0x7f800000; }
INLINE Real minus_infinity() { return from_bits(0xff800000); }

// Both functions return `bound` if `x` is NaN.
INLINE Real larger(Real bound, Real x) { return bound < x ? x : bound; }
INLINE Real smaller(Real bound, Real x) { return x < bound ? x : bound; }

// Adding 1.5 * 2^23 rounds to the nearest even integer, and leaves that in the lowest bits.
constexpr float ROUNDER = 12582912.0f;

// Returns e^x for x <= 0, and +0 below -40 or if it is masked. That case is a factor of 0, because the
// compiler would turn a choice of the result into a branch, and could not interleave exponentials.
INLINE Real exponential(Real x, bool is_unmasked = true) {
    bool vanishes = x < -40 || !is_unmasked;
    x = vanishes ? Real(-40) : x;
    Real rounded = x * 1.44269504f + ROUNDER, k = rounded - ROUNDER;
    Real r = (x - k * 0.693359375f) - k * -2.12194440e-4f;
    Real y = fused(fused(1.9875691500e-4f, r, 1.3981999507e-3f), r, 8.3334519073e-3f);
    y = fused(fused(fused(y, r, 4.1665795894e-2f), r, 1.6666665459e-1f), r, 5.0000001201e-1f);
    y = y * (r * r) + r + 1;
    return y * from_bits(vanishes ? 0 : (bits(rounded) + 127) << 23);
}

// Returns the natural logarithm of a positive normal number, as `detlog` of protocol.md §2.3 does.
INLINE Real logarithm(Real x) {
    int exponent = (int)(bits(x) >> 23 & 0xff) - 126;
    Real m = from_bits((bits(x) & 0x007fffff) | 0x3f000000);
    if (m < 0.70710678f) exponent--, m = m + m;
    m = m - 1;
    Real e = from_integer(exponent), z = m * m;
    Real y = ((7.0376836292e-2f * m - 1.1514610310e-1f) * m + 1.1676998740e-1f) * m - 1.2420140846e-1f;
    y = ((y * m + 1.4249322787e-1f) * m - 1.6668057665e-1f) * m + 2.0000714765e-1f;
    y = (y * m - 2.4999993993e-1f) * m + 3.3333331174e-1f;
    y = y * m * z + -2.12194440e-4f * e + -0.5f * z;
    return (m + y) + 0.693359375f * e;
}

INLINE Real sigmoid(Real x) {
    Real e = exponential(-magnitude(x));
    return (x < 0 ? e : Real(1)) / (1 + e);
}

// The finaliser of MurmurHash3.
INLINE u32 mix32(u32 x) {
    x = (x ^ x >> 16) * 0x85EBCA6B;
    x = (x ^ x >> 13) * 0xC2B2AE35;
    return x ^ x >> 16;
}

// A row-major matrix whose rows are `stride` elements apart. An absent matrix has no data.
struct View {
    Real *data;
    u32 rows, columns, stride;

    INLINE Real *row(u32 index) const { return data + (u64)index * stride; }
};
