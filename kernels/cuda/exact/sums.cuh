// Sums along a row in the order of the definition: each piece of 4,096 values is summed in 16
// lanes, the lanes are reduced pairwise, and the pieces are added in order. Half a warp takes the
// place of one SIMD vector.
#pragma once

constexpr u32 LANES = 16, PIECE = 4096, HALF_WARPS = THREADS / LANES;
// The number of terms of a matrix product that share one chain of fused multiply-adds.
constexpr u32 CHAIN = 256;

// Gives every thread of half a warp the reduction of their values. The whole warp must call it.
template <class Join> INLINE Real fold(Real own, Join join) {
#pragma unroll
    for (int half = LANES / 2; half > 0; half /= 2) own = join(own, __shfl_xor_sync(~0u, own.value, half));
    return own;
}
INLINE Real fold_sum(Real own) { return fold(own, [](Real a, Real b) { return a + b; }); }
INLINE Real fold_max(Real own) { return fold(own, [](Real a, Real b) { return larger(a, b); }); }

// Half a warp that works on one of `count` items, such as rows. A half without an item accesses no
// memory, but takes part in its warp's shuffles.
struct HalfWarp {
    u32 item, lane;
    bool exists, is_warp_idle;

    INLINE HalfWarp(u32 count) : item(blockIdx.x * HALF_WARPS + threadIdx.x / LANES), lane(threadIdx.x % LANES) {
        exists = item < count, is_warp_idle = item / 2 * 2 >= count;
        if (!exists) item = 0;
    }

    template <class Work> INLINE void each(u32 start, u32 end, Work work) const {
        if (!exists) return;
#pragma unroll 4
        for (u32 i = start + lane; i < end; i += LANES) work(i);
    }

    // Sums at most one piece. `step(i, sum)` returns a lane's sum with term i added.
    template <class Step> INLINE Real piece_sum(u32 start, u32 end, Step step) const {
        Real own = 0;
        each(start, end, [&](u32 i) { own = step(i, own); });
        return fold_sum(own);
    }

    // Sums a row, which must have the same length in both halves of the warp.
    template <class Step> INLINE Real sum(u32 length, Step step) const {
        Real total = 0;
#pragma unroll 1
        for (u32 start = 0; start < length; start += PIECE) total = total + piece_sum(start, min(length, start + PIECE), step);
        return total;
    }
};

// The shared memory with which a whole block reduces one long row.
struct BlockReduction {
    Real partial[HALF_WARPS];

    // Joins `start` with the values of all half warps in order.
    template <class Join> INLINE Real gather(Real start, Real own, Join join) {
        if (threadIdx.x % LANES == 0) partial[threadIdx.x / LANES] = own;
        __syncthreads();
#pragma unroll
        for (u32 half = 0; half < HALF_WARPS; half++) start = join(start, partial[half]);
        __syncthreads();
        return start;
    }

    // Replaces `row[first..end]` by the exponentials of its values less their maximum, which is left
    // in `top`, and returns their sum. Thread t must be the last one to have accessed the values
    // `first + t + 256 n`.
    INLINE Real exponentiate(Real *row, u32 first, u32 end, Real &top) {
        top = minus_infinity();
        for (u32 i = first + threadIdx.x; i < end; i += THREADS) top = larger(top, row[i]);
        top = gather(minus_infinity(), fold_max(top), [](Real a, Real b) { return larger(a, b); });
        for (u32 i = first + threadIdx.x; i < end; i += THREADS) row[i] = exponential(row[i] - top);
        __syncthreads();
        Real total = 0;
        for (u32 round = first / PIECE * PIECE; round < end; round += HALF_WARPS * PIECE) {
            u32 start = round + threadIdx.x / LANES * PIECE;
            Real own = 0;
            for (u32 i = start + threadIdx.x % LANES; i < min(end, start + PIECE); i += LANES)
                if (i >= first) own = own + row[i];
            total = gather(total, fold_sum(own), [](Real a, Real b) { return a + b; });
        }
        return total;
    }
};

// Adds the values of a warp's threads to a counter. Integer sums do not depend on their order.
INLINE void add_atomically(u32 *counter, u32 own) {
#pragma unroll
    for (int half = 16; half > 0; half /= 2) own += __shfl_xor_sync(~0u, own, half);
    if (threadIdx.x % 32 == 0) atomicAdd(counter, own);
}
