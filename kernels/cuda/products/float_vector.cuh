// Products of a few tokens with weights in f32, F16 or BF16, which memory bandwidth limits.
//
// A block computes the 32 outputs of a panel. Each lane takes one row and each warp one chain of 256
// terms, so that all lanes read the same activations from shared memory, and the chains are then added
// in order. The number of terms must be a multiple of FLOAT_STEP, and rows in f32 must be aligned to
// 16 bytes.
#pragma once

// The number of terms whose weights a warp has in flight, which is half as many in f32.
constexpr u32 FLOAT_STEP = 64;

template <u32 TOKENS> struct FloatVectorMemory {
    alignas(16) Real x[WARPS][TOKENS][FLOAT_STEP];
    Real chains[WARPS][TOKENS][PANEL_ROWS];
};

// Extends a chain by one weight, of which a word holds two unless they are in f32.
template <Format FORMAT> INLINE Real add_term(Real chain, Real x, u32 word, u32 half) {
    if (FORMAT == F16) return fused(x, convert_half(word >> 16 * half), chain);
    return fused(x, FORMAT == F32 ? from_bits(word) : widen_bfloat(word, half), chain);
}

template <Format FORMAT, u32 TOKENS> INLINE void multiply_float_vector(FloatVectorMemory<TOKENS> &memory, const Projection &p) {
    constexpr u32 PER_WORD = FORMAT == F32 ? 1 : 2, STEP = FLOAT_STEP / 2 * PER_WORD, FIELDS = STEP / PER_WORD / 4, FIELD_STRIDE = FORMAT == F32 ? 1 : PANEL_ROWS;
    Tile<PANEL_ROWS, TOKENS> tile(p);
    if (tile.is_empty) return;
    u32 lane = own_lane(), warp = own_warp();
    // Only panels are padded, and a lane beyond the matrix computes a result that nothing reads.
    const uint4 *row = FORMAT == F32 ? (const uint4 *)tile.weights.f32_row(min(lane, tile.weights.rows - 1)) : (const uint4 *)tile.weights.bytes + lane;
    Real total = 0;
    for (u32 round = 0; round < p.terms; round += WARPS * CHAIN) {
        u32 first = round + warp * CHAIN, end = min(p.terms, first + CHAIN);
        Real chains[TOKENS] = {};
#pragma unroll 1
        for (u32 term = first; term < end; term += STEP) {
            uint4 fields[FIELDS];
            const uint4 *at = row + term / STEP * FIELDS * FIELD_STRIDE;
#pragma unroll
            for (u32 i = 0; i < FIELDS; i++) fields[i] = at[i * FIELD_STRIDE];
#pragma unroll
            for (u32 token = 0; token < TOKENS; token++) {
                const Real *x = (const Real *)(tile.x + (u64)min(token, tile.out.rows - 1) * p.x_row_bytes) + term + lane;
                for (u32 i = 0; i < STEP; i += WARP) memory.x[warp][token][i + lane] = x[i];
            }
            __syncwarp();
#pragma unroll
            for (u32 i = 0; i < STEP; i += 4)
#pragma unroll
                for (u32 token = 0; token < TOKENS; token++) {
                    float4 four = *(const float4 *)&memory.x[warp][token][i];
                    Real x[4] = {four.x, four.y, four.z, four.w};
#pragma unroll
                    for (u32 e = 0; e < 4; e++) {
                        u32 word = (i + e) / PER_WORD;
                        chains[token] = add_term<FORMAT>(chains[token], x[e], word_of(fields[word / 4], word % 4), e % 2);
                    }
                }
            __syncwarp();
        }
        if (round > 0) __syncthreads();
#pragma unroll
        for (u32 token = 0; token < TOKENS; token++) memory.chains[warp][token][lane] = chains[token];
        __syncthreads();
        // A warp without terms has the sum +0, which changes no total.
        if (warp < TOKENS)
#pragma unroll
            for (u32 chain = 0; chain < WARPS; chain++) total = total + memory.chains[chain][warp][lane];
    }
    if (warp < TOKENS) tile.finish(warp, lane, total);
}

#define FLOAT_VECTOR_KERNEL(NAME, FORMAT, TOKENS)                  \
    KERNEL void __launch_bounds__(THREADS, 2) NAME(Projection p) { \
        __shared__ FloatVectorMemory<TOKENS> memory;               \
        multiply_float_vector<FORMAT>(memory, p);                  \
    }
FLOAT_VECTOR_KERNEL(exact_vector_f32, F32, 1)
FLOAT_VECTOR_KERNEL(exact_vector_f16, F16, 1)
FLOAT_VECTOR_KERNEL(exact_vector_bf16, BF16, 1)
FLOAT_VECTOR_KERNEL(exact_vector_f32_four, F32, 4)
FLOAT_VECTOR_KERNEL(exact_vector_f16_four, F16, 4)
FLOAT_VECTOR_KERNEL(exact_vector_bf16_four, BF16, 4)
