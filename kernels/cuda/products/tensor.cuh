// Products of many tokens with quantised weights, on integer tensor cores. One instruction gives the
// exact sums of a group for 16 outputs and 8 tokens, and ordinary instructions extend the chains. A sum
// takes three or four of those, so they are the limit, and not the tensor cores.
//
// The terms pass in stages. While a block multiplies one stage in shared memory, the loads of the next
// are in flight, which each thread then unpacks into a second buffer. A group takes 48 bytes there, so
// the eight rows of a fragment lie in different banks.
#pragma once

// The warps form rows of ACROSS, and each computes 16 HEIGHT outputs for 8 WIDTH tokens.
template <Steps STEPS, u32 ACROSS, u32 HEIGHT, u32 WIDTH> struct TensorTile {
    static constexpr u32 OUTPUTS = WARPS / ACROSS * HEIGHT * 16, TOKENS = ACROSS * WIDTH * 8;
    // Each thread unpacks one group of weights in each stage, and copies as many 16-byte chunks of one token as a group has.
    static constexpr u32 GROUPS = THREADS / OUTPUTS, GROUP_CHUNKS = sizeof(ActivationGroup) / 16;
    static_assert(TOKENS == OUTPUTS);
    static constexpr u32 RUNS = STEPS == HALVES ? 2 : 1;

    struct Stage {
        WeightGroup weights[GROUPS][OUTPUTS];
        ActivationGroup tokens[GROUPS][TOKENS];
    } stages[2];

    using Chains = Real[HEIGHT][WIDTH][4];

    // The arguments start at the warp's first output and first token.
    static INLINE void extend(Chains &chains, const WeightGroup *weights, const ActivationGroup *tokens) {
        u32 lane = own_lane(), b[(WIDTH + 1) / 2][4];
#pragma unroll
        for (u32 j = 0; j < WIDTH; j += 2) load_fragments(b[j / 2], &tokens[8 * j + lane % 8 + (WIDTH > 1 ? lane / 16 * 8 : 0)].codes[lane / 8 % 2 * 4]);
#pragma unroll
        for (u32 run = 0; run < RUNS; run++) {
            TokenScaling token_scalings[WIDTH][2];
#pragma unroll
            for (u32 j = 0; j < WIDTH; j++)
#pragma unroll
                for (u32 e = 0; e < 2; e++) token_scalings[j][e] = TokenScaling::of(tokens[8 * j + lane % 4 * 2 + e]);
#pragma unroll
            for (u32 i = 0; i < HEIGHT; i++) {
                u32 a[4];
                load_fragments(a, &weights[16 * i + lane % 16].codes[lane / 16 * 4]);
                Scaling scalings[2] = {weights[16 * i + lane / 4].halves[run], weights[16 * i + 8 + lane / 4].halves[run]};
#pragma unroll
                for (u32 j = 0; j < WIDTH; j++) {
                    int sums[4];
                    const u32 *own = &b[j / 2][j % 2 * 2];
                    if (STEPS == HALVES) sum_half_group(sums, a[2 * run], a[2 * run + 1], own[run]);
                    else sum_group(sums, a, own[0], own[1]);
#pragma unroll
                    for (u32 e = 0; e < 4; e++)
                        chains[i][j][e] = extend_chain<STEPS>(chains[i][j][e], unbiased(sums[e]), scalings[e / 2], token_scalings[j][e % 2], run);
                }
            }
            // Without this limit, the assembler starts the products of both halves at once, and spills their sums.
            if (STEPS == HALVES && HEIGHT > 1) __syncwarp();
        }
    }

    INLINE void compute(const Projection &p) {
        Tile<OUTPUTS, TOKENS> tile(p);
        if (tile.is_empty) return;
        u32 groups = p.terms / GROUP, first_output = own_warp() / ACROSS * HEIGHT * 16, first_token = own_warp() % ACROSS * WIDTH * 8;
        Chains chains;
        auto each_result = [&](auto work) {
            u32 lane = opaque(own_lane());
#pragma unroll
            for (u32 n = 0; n < HEIGHT * WIDTH * 4; n++) {
                u32 i = n / 4 / WIDTH, j = n / 4 % WIDTH, e = n % 4;
                work(first_token + 8 * j + lane % 4 * 2 + e % 2, first_output + 16 * i + e / 2 * 8 + lane / 4, chains[i][j][e]);
            }
        };
        // Only requantised weights are multiplied in parts.
        each_result([&](u32 token, u32 output, Real &chain) { chain = STEPS == SIGNED ? tile.start(p, token, output) : Real(0); });

        // The places of missing outputs keep arbitrary values, which reach no result.
        u32 row = threadIdx.x % OUTPUTS, own_group = threadIdx.x / OUTPUTS, token = threadIdx.x / GROUPS, first_chunk = threadIdx.x % GROUPS;
        const uint4 *x = (const uint4 *)(tile.x + (u64)token * p.x_row_bytes) + first_chunk;
        u32 row_groups = row < tile.weights.rows ? groups : 0, token_chunks = token < tile.out.rows ? groups * GROUP_CHUNKS : 0;

        // Each round fetches the stage that starts at group `first`, and multiplies the one before it.
        for (u32 first = 0, side = 0;; first += GROUPS, side ^= 1) {
            StoredGroup stored = {};
            uint4 chunks[GROUP_CHUNKS] = {};
            u32 group = first + own_group;
            bool has_weights = group < row_groups;
            if (has_weights)
                with_format<STEPS>(p.format, [&](Format format) { fetch_group(format, tile.weights, opaque(row), group / BLOCK_GROUPS, group % BLOCK_GROUPS, stored); });
#pragma unroll
            for (u32 n = 0; n < GROUP_CHUNKS; n++)
                if (first * GROUP_CHUNKS + first_chunk + n * GROUPS < token_chunks) chunks[n] = (x + first * GROUP_CHUNKS)[n * GROUPS];

            if (first > 0 && tile.has(first_token, first_output)) {
                const Stage &ready = stages[side ^ 1];
                u32 count = min(GROUPS, groups + GROUPS - first);
                // Unrolling gives the narrow tile independent work, for which the others lack the registers.
#pragma unroll(HEIGHT * RUNS == 1 ? 4 : 1)
                for (u32 i = 0; i < count; i++) extend(chains, &ready.weights[i][first_output], &ready.tokens[i][first_token]);
            }
            if (first >= groups) break;

            Stage &next = stages[side];
            if (has_weights) {
                WeightGroup unpacked;
                with_format<STEPS>(p.format, [&](Format format) { unpacked = unpack_group(format, stored, group % BLOCK_GROUPS); });
                next.weights[own_group][row] = unpacked;
            }
#pragma unroll
            for (u32 n = 0; n < GROUP_CHUNKS; n++) {
                u32 chunk = first_chunk + n * GROUPS;
                ((uint4 *)&next.tokens[chunk / GROUP_CHUNKS][token])[chunk % GROUP_CHUNKS] = chunks[n];
            }
            __syncthreads();
        }
        each_result([&](u32 token, u32 output, Real &chain) { tile.finish(token, output, chain); });
    }
};

// The wide tile has 128 outputs and 128 tokens, and the narrow one 32 of each.
template <Steps STEPS> using WideTensorTile = TensorTile<STEPS, 4, 4, 4>;
template <Steps STEPS> using NarrowTensorTile = TensorTile<STEPS, 4, 1, 1>;

#define TENSOR_KERNEL(NAME, TILE, BLOCKS)                               \
    KERNEL void __launch_bounds__(THREADS, BLOCKS) NAME(Projection p) { \
        __shared__ TILE tile;                                           \
        tile.compute(p);                                                \
    }
TENSOR_KERNEL(exact_tensor_wide_signed, WideTensorTile<SIGNED>, 1)
TENSOR_KERNEL(exact_tensor_wide_offset, WideTensorTile<OFFSET>, 1)
TENSOR_KERNEL(exact_tensor_wide_halves, WideTensorTile<HALVES>, 1)
TENSOR_KERNEL(exact_tensor_narrow_signed, NarrowTensorTile<SIGNED>, 2)
TENSOR_KERNEL(exact_tensor_narrow_offset, NarrowTensorTile<OFFSET>, 2)
TENSOR_KERNEL(exact_tensor_narrow_halves, NarrowTensorTile<HALVES>, 2)
