// The language model operators, bit-identical to their reference definition (protocol.md §2.9).
//
// nvcc fuses `a * b + c` by default and the mock's compiler does not, so the mock alone would
// prove nothing. All arithmetic therefore goes through `Real`, whose operators specify their
// rounding, and a test scans the PTX for any instruction that does not.
//
// This code has never run on a GPU and is not tuned for one.
#include "common.cuh"

#define INLINE __device__ __forceinline__

namespace exact {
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
INLINE Real larger(Real top, Real x) { return top < x ? x : top; }
INLINE Real without_dust(Real x) { return magnitude(x) < 0x1p-100f ? Real(0) : x; }

// Returns e^x for x <= 0. Adding 1.5 * 2^23 rounds to an integer and leaves it in the
// lowest bits.
INLINE Real exponential(Real x) {
    Real rounded = x * 1.44269504f + 12582912.0f, k = rounded - 12582912.0f;
    Real r = (x - k * 0.693359375f) - k * -2.12194440e-4f;
    Real y = fused(fused(1.9875691500e-4f, r, 1.3981999507e-3f), r, 8.3334519073e-3f);
    y = fused(fused(fused(y, r, 4.1665795894e-2f), r, 1.6666665459e-1f), r, 5.0000001201e-1f);
    y = y * (r * r) + r + 1;
    return x < -40 ? Real(0) : y * __uint_as_float((__float_as_uint(rounded.value) + 127) << 23);
}

INLINE Real sigmoid(Real x) {
    Real e = exponential(-magnitude(x));
    return (x < 0 ? e : Real(1)) / (1 + e);
}

// Half a warp handles a row, with each thread as one of the 16 lanes of its sums. A thread
// reads back only what it wrote itself.
constexpr u32 LANES = 16, PIECE = 4096;

// Four arrays of `rows` x `length` values, and the operator's constants.
struct Operands {
    Real *numbers;
    u32 rows, length;
    float constants[10];
};

struct Row {
    Real *a, *b, *c, *d;
    u32 length, lane;
    // Threads beyond the last row access no memory, but take part in their warp's shuffles.
    bool exists;

    INLINE Row(const Operands &all) : length(all.length), lane(threadIdx.x % LANES) {
        u64 row = ((u64)blockIdx.x * blockDim.x + threadIdx.x) / LANES, apart = (u64)all.rows * length;
        exists = row < all.rows;
        a = all.numbers + (exists ? row * length : 0), b = a + apart, c = b + apart, d = c + apart;
    }

    template <class Work> INLINE void each(u32 start, u32 end, Work work) const {
#pragma unroll 1
        for (u32 i = start + lane; exists && i < end; i += LANES) work(i);
    }
    template <class Work> INLINE void each(Work work) const { each(0, length, work); }

    template <class Join> INLINE Real fold(Real own, Join join) const {
        for (int half = LANES / 2; half > 0; half /= 2) own = join(own, __shfl_xor_sync(~0u, own.value, half));
        return own;
    }

    // Returns the sum of x * y, or of x if y is null.
    INLINE Real sum(const Real *x, const Real *y = nullptr) const {
        Real total = 0;
#pragma unroll 1
        for (u32 start = 0; start < length; start += PIECE) {
            Real own = 0;
            each(start, min(length, start + PIECE), [&](u32 i) { own = y ? fused(x[i], y[i], own) : own + x[i]; });
            total = total + fold(own, [](Real a, Real b) { return a + b; });
        }
        return total;
    }
    INLINE Real mean(const Real *x, const Real *y = nullptr) const { return sum(x, y) / (float)length; }
};

// A block of 256 threads computes 64 x 64 results, 16 terms at a time. Each thread
// computes 4 x 4 results that are 16 apart.
constexpr u32 SIDE = 64, TERMS = 16, EACH = SIDE / LANES;

// Computes out += leftT * right, where `left` is terms x rows and `right` is terms x
// columns, in summation blocks that end at `ends`. The zero padding beyond a block's end
// can only turn its sum from -0 into +0, which does not affect any total.
KERNEL void __launch_bounds__(LANES * LANES)
exact_product(const Real *left, const Real *right, Real *out, u32 rows, u32 columns, const u32 *ends, u32 blocks) {
    SHARED(Real, panels);
    Real *a = panels, *b = panels + TERMS * SIDE;
    u32 top = blockIdx.y * SIDE, first = blockIdx.x * SIDE, y = threadIdx.x / LANES, x = threadIdx.x % LANES;
    for (u32 block = 0, start = 0; block < blocks; start = ends[block++]) {
        Real chains[EACH][EACH] = {};
        for (u32 end = ends[block]; start < end; start += TERMS) {
            u64 term = start + y;
#pragma unroll 1
            for (u32 i = x; i < SIDE; i += LANES) {
                a[y * SIDE + i] = term < end && top + i < rows ? left[term * rows + top + i] : Real(0);
                b[y * SIDE + i] = term < end && first + i < columns ? right[term * columns + first + i] : Real(0);
            }
            __syncthreads();
#pragma unroll 4
            for (u32 k = 0; k < TERMS; k++)
                for (u32 i = 0; i < EACH; i++)
                    for (u32 j = 0; j < EACH; j++) chains[i][j] = fused(a[k * SIDE + y + i * LANES], b[k * SIDE + x + j * LANES], chains[i][j]);
            __syncthreads();
        }
#pragma unroll
        for (u32 i = 0; i < EACH * EACH; i++) {
            u64 row = top + y + i / EACH * LANES, column = first + x + i % EACH * LANES;
            if (row < rows && column < columns) out[row * columns + column] = out[row * columns + column] + chains[i / EACH][i % EACH];
        }
    }
}

// Applies LayerNorm or RMSNorm to the input a with the weight b, and writes the normalised
// input to c and the result to d. The constants are whether to centre, and epsilon.
KERNEL void exact_norm(Operands all) {
    Row r(all);
    Real mean = all.constants[0] != 0 ? r.mean(r.a) : Real(0);
    r.each([&](u32 i) { r.c[i] = r.a[i] - mean; });
    Real factor = 1 / root(r.mean(r.c, r.c) + all.constants[1]);
    r.each([&](u32 i) { r.c[i] = r.c[i] * factor, r.d[i] = r.c[i] * r.b[i]; });
}

// The norm's backward pass, which updates the gradient a in place. b is the weight, c the
// normalised input, and d[0] the row's scale factor. The constant is whether to centre.
KERNEL void exact_norm_back(Operands all) {
    Row r(all);
    r.each([&](u32 i) { r.a[i] = r.a[i] * r.b[i]; });
    Real mean = all.constants[0] != 0 ? r.mean(r.a) : Real(0), slope = r.mean(r.a, r.c);
    r.each([&](u32 i) { r.a[i] = (r.a[i] - mean - r.c[i] * slope) * r.d[0]; });
}

// Applies GELU to the input a and writes the result to d. Given the output gradient c, it
// also replaces a with its gradient.
KERNEL void exact_gelu(Operands all) {
    Row r(all);
    r.each([&](u32 i) {
        Real x = r.a[i], square = x * x, s = sigmoid(1.5957691f * (x + 0.044715f * (square * x)));
        r.d[i] = x * s;
        r.a[i] = r.c[i] * (s + x * s * (1 - s) * (1.5957691f * (1 + 0.134145f * square)));
    });
}

// Works like `exact_gelu`, but applies SwiGLU to the two inputs a (gate) and b (up).
KERNEL void exact_swiglu(Operands all) {
    Row r(all);
    r.each([&](u32 i) {
        Real a = r.a[i], b = r.b[i], g = r.c[i], s = sigmoid(a);
        r.d[i] = a * s * b;
        r.a[i] = g * b * s * (1 + a * (1 - s)), r.b[i] = g * (a * s);
    });
}

// Applies RoPE in place to a and b, the halves of a head, with the cosines c and sines d.
// The constant is -1 in the backward pass and 1 otherwise.
KERNEL void exact_rotate(Operands all) {
    Row r(all);
    r.each([&](u32 i) {
        Real a = r.a[i], b = r.b[i], cosine = r.c[i], sine = r.d[i] * all.constants[0];
        r.a[i] = a * cosine - b * sine, r.b[i] = b * cosine + a * sine;
    });
}

// Runs the softmax and its backward pass: the scores a become P, and the gradient b
// changes from dP to dS. D is the dot product of c and d. The constant is the scale.
KERNEL void exact_softmax(Operands all) {
    Row r(all);
    Real scale = all.constants[0], top = __uint_as_float(0xff800000);
    r.each([&](u32 i) { top = larger(top, r.a[i] = r.a[i] * scale); });
    top = r.fold(top, [](Real a, Real b) { return larger(a, b); });
    r.each([&](u32 i) { r.a[i] = exponential(r.a[i] - top); });
    Real total = r.sum(r.a), mean = r.sum(r.c, r.d);
    r.each([&](u32 i) { r.a[i] = r.a[i] / total, r.b[i] = r.a[i] * (r.b[i] - mean) * scale; });
}

// Applies one AdamW step to the weights a with the moments c and d, and resets the
// gradients b to +0. The constants are the fields of `AdamStep` in order.
KERNEL void exact_adamw(Operands all) {
    Row r(all);
    const float *k = all.constants;
    Real rate = k[0], betas[] = {k[1], k[2]}, rests[] = {k[3], k[4]}, corrections[] = {k[5], k[6]};
    Real epsilon = k[7], decay = k[8], clip_factor = k[9];
    r.each([&](u32 i) {
        Real w = r.a[i], g = r.b[i] * clip_factor;
        Real m = without_dust(fused(betas[0], r.c[i], rests[0] * g)), v = without_dust(fused(betas[1], r.d[i], rests[1] * g * g));
        Real u = (m / corrections[0]) / (root(v / corrections[1]) + epsilon);
        r.a[i] = fused(-rate, fused(decay, w, u), w), r.b[i] = 0, r.c[i] = m, r.d[i] = v;
    });
}
} // namespace exact
