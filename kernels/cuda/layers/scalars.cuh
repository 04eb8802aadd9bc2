// The gates that a whole head or row shares. Like the exponential of `exact/libm.cuh`, their logarithm must
// give the bits of the pinned `libm`, and so follows the method of FreeBSD's math library.
#pragma once

// Returns ln(1 + x) for x >= 0. With 1 + x = 2^k (1 + f), it sums a series in f / (2 + f).
INLINE Real library_log1p(Real x) {
    constexpr u32 ROOT_OF_HALF = 0x3f3504f3;
    if (!is_finite(x) || x < 0x1p-24f) return x;
    Real f = x, k = 0, lost = 0;
    if (bits(x) >= 0x3ed413d0) {
        Real sum = 1 + x;
        u32 exponent = (bits(sum) - ROOT_OF_HALF) >> 23;
        // This term restores what the rounding of the sum has lost.
        if (exponent < 25) lost = (exponent < 2 ? x - (sum - 1) : 1 - (sum - x)) / sum;
        f = from_bits(bits(sum) - (exponent << 23)) - 1, k = from_count(exponent);
    }
    Real s = f / (2 + f), second = s * s, fourth = second * second, half_square = 0.5f * f * f;
    Real series = second * (0.66666662693f + fourth * 0.28498786688f) + fourth * (0.40000972152f + fourth * 0.24279078841f);
    return s * (half_square + series) + (k * 9.0580006145e-6f + lost) - half_square + f + k * 6.9313812256e-1f;
}

INLINE Real logistic(Real x) { return 1 / (1 + library_exponential(-x)); }

// Returns the decay of a Gated DeltaNet's state, exp(rate * softplus(x)), or +0 below exp(-40).
INLINE Real state_decay(Real rate, Real x) {
    Real exponent = rate * (20 < x ? x : library_log1p(library_exponential(x)));
    return exponent < -40 ? Real(0) : library_exponential(exponent);
}
