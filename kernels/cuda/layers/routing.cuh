// The routing of a mixture of experts, and the steps between and after the experts' products
// (`compute/inference/src/experts.rs`). The host never learns the routes, so it never waits for them.
//
// A *route* assigns a token to an expert. Each token has `active` consecutive routes, in ascending order of
// their experts. The products work on rows that are sorted by expert and then by token, and a route's
// *place* is its row in that order.
//
// Roofline: these kernels move a few words for each row that the products read a whole matrix for, so their
// latency is what counts. Choosing takes one comparison for each expert in every thread.
#pragma once

constexpr u32 EXPERTS_MAX = 512;

struct Routes {
    u32 *experts, *places;
    Real *shares;
    u32 tokens, active;
};

// Consecutive sorted rows that belong to one expert.
struct ExpertSegment {
    u32 expert, first_row, rows;
};

// Returns an integer that is ordered like the logit, and is the same for both zeros. One NaN makes all
// shares of its token NaN, so the experts that such a token gets do not matter.
INLINE u32 logit_order(Real logit) {
    u32 word = bits(logit + 0);
    return is_nan(logit) ? 0 : word >> 31 ? ~word : word | 0x80000000;
}

struct RoutingMemory {
    BlockReduction reduction;
    Real powers[EXPERTS_MAX];
    alignas(16) u32 orders[EXPERTS_MAX];
    // The chosen experts in the order of their logits, and in ascending order.
    u32 best[EXPERTS_MAX], chosen[EXPERTS_MAX];
};

// A block chooses the experts of one token, and computes their shares. `factors` may be null. The routes of a
// lone token are already sorted, so the kernel writes their places and segments too if `segments` is present.
EXACT_KERNEL exact_route(View logits, u32 normalises, const Real *factors, Routes routes, ExpertSegment *segments) {
    BLOCK_SHARED(RoutingMemory, memory);
    u32 count = logits.columns;
    for (u32 expert = threadIdx.x; expert < count; expert += THREADS) {
        Real logit = logits.row(blockIdx.x)[expert];
        memory.powers[expert] = logit, memory.orders[expert] = logit_order(logit);
    }
    // The barriers of this reduction also publish the orders.
    Real top, total = memory.reduction.exponentiate(memory.powers, 0, count, top);
    for (u32 expert = threadIdx.x; expert < count; expert += THREADS) {
        u32 own = memory.orders[expert], rank = 0;
        // A tie goes to the lower index.
#pragma unroll 8
        for (u32 other = 0; other < count; other++) rank += memory.orders[other] + (other < expert) > own;
        if (rank < routes.active) memory.best[rank] = expert;
    }
    __syncthreads();
    for (u32 rank = threadIdx.x; rank < routes.active; rank += THREADS) {
        u32 expert = memory.best[rank], lower = 0;
        for (u32 other = 0; other < routes.active; other++) lower += memory.best[other] < expert;
        memory.chosen[lower] = expert, memory.powers[expert] = memory.powers[expert] / total;
    }
    __syncthreads();
    for (u32 own = threadIdx.x; own < routes.active; own += THREADS) {
        Real sum = normalises ? 0.0f : 1.0f;
        for (u32 other = 0; normalises && other < routes.active; other++) sum = sum + memory.powers[memory.chosen[other]];
        u32 expert = memory.chosen[own], route = blockIdx.x * routes.active + own;
        Real share = memory.powers[expert] / sum;
        routes.experts[route] = expert, routes.shares[route] = factors ? share * factors[expert] : share;
        if (segments) routes.places[route] = route, segments[route] = {expert, route, 1};
    }
}

// The shared memory with which a block adds one integer of each thread.
struct BlockScan {
    u32 of_warps[THREADS / 32];

    // Returns the sum over the threads before this one, and leaves the sum over all of them in `total`.
    INLINE u32 before(u32 own, u32 &total) {
        u32 earlier = 0;
#pragma unroll
        for (u32 apart = 1; apart < 32; apart *= 2) {
            u32 other = __shfl_xor_sync(~0u, own, apart);
            earlier += threadIdx.x & apart ? other : 0, own += other;
        }
        if (threadIdx.x % 32 == 0) of_warps[threadIdx.x / 32] = own;
        __syncthreads();
        total = 0;
#pragma unroll
        for (u32 warp = 0; warp < THREADS / 32; warp++) earlier += warp < threadIdx.x / 32 ? of_warps[warp] : 0, total += of_warps[warp];
        return earlier;
    }
};

struct SortingMemory {
    u32 loads[EXPERTS_MAX];
    BlockScan scans[4];
};

// A stable counting sort, with one block for each expert. It writes the routes' places, the token of each sorted
// row, and segments of at most `height` rows. The rest of the `capacity` segments get no rows. Every block counts
// the routes of all experts, which takes less time than a further launch would.
EXACT_KERNEL exact_sort_routes(Routes routes, u32 *sources, ExpertSegment *segments, u32 capacity, u32 height) {
    BLOCK_SHARED(SortingMemory, memory);
    u32 expert = blockIdx.x, count = gridDim.x, all = routes.tokens * routes.active, matches = 0;
    u32 each = (all + THREADS - 1) / THREADS, first = min(all, threadIdx.x * each), end = min(all, first + each);
    for (u32 other = threadIdx.x; other < count; other += THREADS) memory.loads[other] = 0;
    __syncthreads();
    for (u32 route = first; route < end; route++) {
        u32 other = routes.experts[route];
        atomicAdd(&memory.loads[other], 1u), matches += other == expert;
    }
    u32 load, place = memory.scans[0].before(matches, load), lower_rows = 0, lower_segments = 0, all_segments = 0;
    for (u32 other = threadIdx.x; other < count; other += THREADS) {
        u32 rows = memory.loads[other], needed = (rows + height - 1) / height;
        all_segments += needed;
        if (other < expert) lower_rows += rows, lower_segments += needed;
    }
    u32 first_row, first_segment, used;
    memory.scans[1].before(lower_rows, first_row);
    memory.scans[2].before(lower_segments, first_segment);
    memory.scans[3].before(all_segments, used);
    place += first_row;
    for (u32 route = first; matches > 0; route++)
        if (routes.experts[route] == expert) routes.places[route] = place, sources[place++] = route / routes.active, matches--;
    for (u32 n = threadIdx.x; n * height < load; n += THREADS) segments[first_segment + n] = {expert, first_row + n * height, min(height, load - n * height)};
    for (u32 n = used + expert * THREADS + threadIdx.x; n < capacity; n += count * THREADS) segments[n] = {0, 0, 0};
}

// Adds each expert's biases to the gates and values in `x`, and applies the clamped SwiGLU of gpt-oss. The grid
// is routes x 256-column strips.
EXACT_KERNEL exact_clamped_swiglu(View x, Routes routes, View biases, float limit, float steepness, View y) {
    u32 column = strip_column();
    if (column >= y.columns) return;
    u32 place = routes.places[blockIdx.x];
    const Real *input = x.row(place) + column, *bias = biases.row(routes.experts[blockIdx.x]) + column;
    Real gate = input[0] + bias[0], value = input[y.columns] + bias[y.columns];
    // A NaN passes both bounds.
    gate = limit < gate ? Real(limit) : gate, value = limit < value ? Real(limit) : value < -limit ? Real(-limit) : value;
    y.row(place)[column] = (value + 1) * (gate * sigmoid(gate * steepness));
}

// Sums the outputs of each token's experts, with any biases, times their shares. The grid is tokens x 256-column strips.
EXACT_KERNEL exact_sum_experts(View outputs, Routes routes, View biases, View to) {
    u32 column = strip_column();
    if (column >= to.columns) return;
    Real sum = 0;
#pragma unroll 4
    for (u32 route = blockIdx.x * routes.active; route < (blockIdx.x + 1) * routes.active; route++) {
        Real output = outputs.row(routes.places[route])[column];
        sum = fused(routes.shares[route], biases.data ? output + biases.row(routes.experts[route])[column] : output, sum);
    }
    to.row(blockIdx.x)[column] = sum;
}
