// AdamW with gradient clipping (protocol.md §2.9), and the conversion of gradients to integers and
// back (§2.10). The clipping factor and the tensors' levels stay on the device.
//
// Roofline: AdamW moves 32 bytes per parameter and the rounding 20, for about 50 operations each, so
// memory bandwidth is the limit. A billion parameters take at least 32 ms per step and 20 ms per
// example on an RTX 4090.
//
// The parameters are divided into pieces of at most 4,096 values within one tensor. Unless a kernel
// says otherwise, a block handles one piece.
#pragma once

struct Piece {
    u32 start_low, start_high, length, tensor;

    INLINE u64 start() const { return (u64)start_high << 32 | start_low; }
};

struct Tensor {
    u32 first_piece, pieces;
    // The number of values, rounded to f32.
    Real count;
};

// The smallest value that a second moment v counts as, and the mean of (last gradient)^2 / v.
struct Level {
    Real floor, level;
};

struct Parameters {
    Real *weights, *gradients, *first, *second;
    // The integer gradients. While a total is applied, they hold the bits of its gradients.
    u32 *sums;
    const Piece *pieces;
    const Tensor *tensors;
    Level *levels;
    // One sum for each piece and for each tensor.
    Real *piece_sums, *tensor_sums;
    u32 piece_count, tensor_count;
};

// The sums over tensors: of the gradients' squares, of the second moments, and of the squares
// relative to the second moments.
enum Reduction : u32 { SQUARES, SECOND_MOMENTS, RELATIVE_SQUARES };

// Half a warp sums one piece. RELATIVE_SQUARES resets the integer gradients.
EXACT_KERNEL exact_piece_sums(Parameters p, Reduction reduction) {
    HalfWarp half(p.piece_count);
    if (half.is_warp_idle) return;
    Piece piece = p.pieces[half.item];
    Real floor = p.levels[piece.tensor].floor;
    Real total = half.piece_sum(0, piece.length, [&](u32 i, Real sum) {
        u64 at = piece.start() + i;
        if (reduction == SQUARES) return fused(p.gradients[at], p.gradients[at], sum);
        if (reduction == SECOND_MOMENTS) return sum + p.second[at];
        Real g = from_bits(p.sums[at]);
        p.sums[at] = 0;
        return sum + g * g / larger(floor, p.second[at]);
    });
    if (half.exists && half.lane == 0) p.piece_sums[half.item] = total;
}

// A thread adds the pieces of one tensor in order, and stores what follows from their sum.
EXACT_KERNEL exact_tensor_sums(Parameters p, Reduction reduction) {
    u32 index = blockIdx.x * THREADS + threadIdx.x;
    if (index >= p.tensor_count) return;
    Tensor tensor = p.tensors[index];
    Real total = 0;
#pragma unroll 8
    for (u32 i = 0; i < tensor.pieces; i++) total = total + p.piece_sums[tensor.first_piece + i];
    if (reduction == SQUARES) p.tensor_sums[index] = total;
    else if (reduction == SECOND_MOMENTS) p.levels[index].floor = larger(0x1p-100f, total / tensor.count * 0x1p-12f);
    else p.levels[index].level = total / tensor.count;
}

// One thread computes the factor that clips the gradient's norm to `limit`.
EXACT_KERNEL exact_clip(Parameters p, float limit, Real *factor) {
    if (threadIdx.x != 0) return;
    Real square = 0;
    for (u32 i = 0; i < p.tensor_count; i++) square = square + p.tensor_sums[i];
    *factor = smaller(1, limit / (root(square) + 1e-6f));
}

// The fields of `AdamStep` in `kernels/src/exact/rows.rs`.
struct AdamStep {
    Real rate, betas[2], rests[2], corrections[2], epsilon, decay, clip_factor;
};

// Flushes moments below 2^-100 to +0.
INLINE Real flush_tiny(Real x) { return magnitude(x) < 0x1p-100f ? Real(0) : x; }

// Takes one step and resets the gradients to +0. `factor` replaces the step's clipping factor unless
// it is null. `diverged` becomes non-zero if a weight is not finite.
EXACT_KERNEL exact_adamw(Parameters p, AdamStep step, const Real *factor, u32 *diverged) {
    Piece piece = p.pieces[blockIdx.x];
    Real clip_factor = factor ? *factor : step.clip_factor;
    for (u64 at = piece.start() + threadIdx.x; at < piece.start() + piece.length; at += THREADS) {
        Real w = p.weights[at], g = p.gradients[at] * clip_factor;
        Real m = flush_tiny(fused(step.betas[0], p.first[at], step.rests[0] * g));
        Real v = flush_tiny(fused(step.betas[1], p.second[at], step.rests[1] * g * g));
        Real u = (m / step.corrections[0]) / (root(v / step.corrections[1]) + step.epsilon);
        w = fused(-step.rate, fused(step.decay, w, u), w);
        p.weights[at] = w, p.gradients[at] = 0, p.first[at] = m, p.second[at] = v;
        if (!is_finite(w)) atomicOr(diverged, 1u);
    }
}

// The size of an integer step for the parameters of one tensor, given their second moments.
struct GradientScale {
    Real floor, factor, finest;

    INLINE GradientScale(Level of, u32 batch) : floor(0), factor(0), finest(0x1p-26f) {
        if (0 < of.level) floor = of.floor, factor = 0.5f * root(of.level / from_count(batch)), finest = 0x1p-60f;
    }
    INLINE Real of(Real second) const { return smaller(1024, larger(finest, factor * root(larger(floor, second)))); }
};

// The constants of one example. `first` is the position of the first parameter in the whole model.
struct Rounding {
    u32 batch, limit, dither, key, first;
};

// Adds the dithered and rounded gradients to the integer ones, and resets them to +0. A keyed digest
// of the unrounded gradients is added to each tensor's entry of `digests`.
EXACT_KERNEL exact_round(Parameters p, Rounding rounding, u32 *digests) {
    Piece piece = p.pieces[blockIdx.x];
    if (threadIdx.x / 32 * 32 >= piece.length) return;
    GradientScale scale(p.levels[piece.tensor], rounding.batch);
    Real limit = from_count(rounding.limit);
    u32 digest = 0;
    for (u64 at = piece.start() + threadIdx.x; at < piece.start() + piece.length; at += THREADS) {
        Real g = is_nan(p.gradients[at]) ? Real(0) : p.gradients[at] + 0;
        u32 position = (rounding.first + (u32)at) * 0x9E3779B9;
        Real x = g / scale.of(p.second[at]) + from_count((position + rounding.dither) >> 8) * 0x1p-24f;
        p.sums[at] += __float2int_rd(larger(-limit, smaller(limit, x)).value);
        p.gradients[at] = 0;
        digest += mix32(bits(g) ^ (position + rounding.key));
    }
    add_atomically(digests + piece.tensor, digest);
}

// Converts a batch's total to gradients, and replaces the integers with the gradients' bits.
EXACT_KERNEL exact_scale_total(Parameters p, u32 batch) {
    Piece piece = p.pieces[blockIdx.x];
    GradientScale scale(p.levels[piece.tensor], batch);
    for (u64 at = piece.start() + threadIdx.x; at < piece.start() + piece.length; at += THREADS) {
        Real g = from_integer((int)p.sums[at]) * scale.of(p.second[at]);
        p.gradients[at] = g, p.sums[at] = bits(g);
    }
}
