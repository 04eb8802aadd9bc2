// The exponential of numbers that a whole head or row shares. The definition takes it from the pinned
// `libm` (protocol.md §2.9), whose `expf` uses the method of FreeBSD's math library. Equal bits need its
// coefficients, its thresholds and its order of operations.
#pragma once

INLINE Real power_of_two(int exponent) { return from_bits((u32)(127 + exponent) << 23); }

// Returns e^x as 2^k e^r, with a rational approximation of e^r.
INLINE Real library_exponential(Real x) {
    u32 size = bits(magnitude(x));
    if (is_nan(x) || size <= 0x39000000) return 1 + x;
    if (x < 0 ? size >= 0x42cff1b5 : size >= 0x42b17218) return x < 0 ? Real(0) : -minus_infinity();
    int k = size > 0x3f851592 ? __float2int_rd((1.4426950216f * magnitude(x) + 0.5f).value) : size > 0x3eb17218;
    if (x < 0) k = -k;
    Real high = x - from_integer(k) * 6.9314575195e-1f, low = from_integer(k) * 1.4286067653e-6f;
    Real r = high - low, square = r * r, c = r - square * (1.6666625440e-1f + square * -2.7667332906e-3f);
    // 2^k may not be a normal number. The first product is exact, so the result is rounded once.
    return (1 + (r * c / (2 - c) - low + high)) * power_of_two(k / 2) * power_of_two(k - k / 2);
}
