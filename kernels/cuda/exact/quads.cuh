// Quads, which are four consecutive values that one instruction loads or stores, and the sums of rows that
// a whole block has staged in shared memory.
#pragma once

struct alignas(16) Real4 {
    Real at[4];

    // The address must be a multiple of 16.
    static INLINE Real4 load(const Real *from) {
        float4 values = *(const float4 *)from;
        return {{values.x, values.y, values.z, values.w}};
    }
    INLINE void store(Real *to) const { *(float4 *)to = make_float4(at[0].value, at[1].value, at[2].value, at[3].value); }

    // Loads at most `count` values, and pads them with +0. An aligned quad has all four.
    static INLINE Real4 load(const Real *from, bool is_aligned, u32 count) {
        if (is_aligned) return load(from);
        return of([&](u32 e) { return e < count ? from[e] : Real(0); });
    }

    // Works like `load` for values that are `STEP` apart in global memory that the kernel does not
    // write. It returns +0 unless `exists`, without a branch.
    template <bool ALIGNED, u32 STEP = 1> static INLINE Real4 fetch(const Real *from, bool exists, u32 count) {
        if (!ALIGNED || STEP > 1) return of([&](u32 e) { return exists && (ALIGNED || e < count) ? __ldg(&from[e * STEP].value) : 0.0f; });
        float4 values = exists ? __ldg((const float4 *)from) : make_float4(0, 0, 0, 0);
        return {{values.x, values.y, values.z, values.w}};
    }

    INLINE void store(Real *to, bool is_aligned, u32 count) const {
        if (is_aligned) return store(to);
#pragma unroll
        for (u32 e = 0; e < 4; e++)
            if (e < count) to[e] = at[e];
    }

    template <class Value> static INLINE Real4 of(Value value) { return {{value(0), value(1), value(2), value(3)}}; }
};

// Two pieces of a row. A piece's sum takes 256 dependent steps, each of which would wait for global
// memory if the 16 lanes loaded their own terms.
struct StagedPieces {
    static constexpr u32 LENGTH = 2 * PIECE, QUADS = LENGTH / 4 / THREADS;
    // The padding puts the two halves of the summing warp on different banks.
    alignas(16) Real pieces[2][PIECE + LANES];
    Real sums[2];

    // Calls `work(n, i)` for those of this thread's quads that start at an index i in the range.
    template <class Work> static INLINE void each_quad(u32 start, u32 end, Work work) {
#pragma unroll
        for (u32 n = 0; n < QUADS; n++)
            if (u32 i = 4 * (n * THREADS + threadIdx.x); start <= i && i < end) work(n, i);
    }

    INLINE void put(u32 i, const Real4 &values) { values.store(&pieces[i / PIECE][i % PIECE]); }

    // Gives every thread `total` plus the sums of both pieces within a range that starts at a
    // multiple of 16. `step(x, sum)` returns a lane's sum with the term of x added.
    template <class Step> INLINE Real extend(Real total, u32 start, u32 end, Step step) {
        __syncthreads();
        if (threadIdx.x < 2 * LANES) {
            u32 piece = threadIdx.x / LANES, lane = threadIdx.x % LANES, first = max(start, piece * PIECE) + lane;
            u32 last = min(end, (piece + 1) * PIECE), terms = first < last ? (last - first + LANES - 1) / LANES : 0;
            const Real *values = &pieces[piece][first % PIECE];
            Real own = 0;
#pragma unroll 16
            for (u32 n = 0; n < terms; n++) own = step(values[n * LANES], own);
            own = fold_sum(own);
            if (lane == 0) sums[piece] = own;
        }
        __syncthreads();
        return total + sums[0] + sums[1];
    }
};
