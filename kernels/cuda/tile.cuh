// The tiling of a matrix product: which tile a thread block computes, and how the panels of its
// operands are pipelined into shared memory while earlier ones are multiplied. On Ampere and
// later, the copies bypass the registers and run two panels ahead. Turing loads the next panel
// into registers before it multiplies the current one, and stores it afterwards.
#pragma once
#include "instructions.cuh"

constexpr u32 THREADS = 256;

// The shape of a batch of products, which are consecutive in memory with one per grid z.
struct Shape {
    // The number of rows and columns of C.
    u32 rows, columns;
    // The padded dimensions of the operands, which are multiples of every tile size.
    u32 padded_rows, padded_columns, panels;
};

struct Tile {
    u32 row, column;
};

// Maps a block number to a tile, going down eight tiles before moving one to the right.
// Concurrent blocks then share rows and columns, so that L2 loads each of them only once.
__device__ __forceinline__ Tile tile_of(u32 number, const Shape &shape, u32 tile_rows, u32 tile_columns) {
    u32 down = (shape.rows + tile_rows - 1) / tile_rows, across = (shape.columns + tile_columns - 1) / tile_columns;
    u32 group = number / (8 * across), first = group * 8;
    u32 height = min(8u, down - first), within = number - group * 8 * across;
    return {(first + within % height) * tile_rows, within / height * tile_columns};
}

template <u32 ROWS, u32 COLUMNS> struct Panels {
#if __CUDA_ARCH__ >= 800
    static constexpr u32 STAGES = 3;
#else
    static constexpr u32 STAGES = 2;
#endif
    static constexpr u32 CHUNKS = (ROWS + COLUMNS) * ROW_CHUNKS;
    static constexpr u32 A_EACH = ROWS * ROW_CHUNKS / THREADS, EACH = CHUNKS / THREADS;

    const uint4 *a, *b;
    // The number of chunks between consecutive panels.
    u32 a_step, b_step;
    uint4 *shared;

    __device__ __forceinline__ Panels(const uint4 *a_all, const uint4 *b_all, const Shape &shape, Tile tile, uint4 *shared) : shared(shared) {
        a_step = shape.padded_rows * ROW_CHUNKS;
        b_step = shape.padded_columns * ROW_CHUNKS;
        a = a_all + (u64)blockIdx.z * shape.panels * a_step + tile.row * ROW_CHUNKS + threadIdx.x;
        b = b_all + (u64)blockIdx.z * shape.panels * b_step + tile.column * ROW_CHUNKS + threadIdx.x;
    }

    // Returns the i-th chunk of the next panel that this thread copies.
    __device__ __forceinline__ const uint4 *chunk(u32 i) const { return i < A_EACH ? a + i * THREADS : b + (i - A_EACH) * THREADS; }
    __device__ __forceinline__ void advance() { a += a_step, b += b_step; }

    // Calls `multiply` with each panel in shared memory, which holds ROWS rows of A followed
    // by COLUMNS rows of B.
    template <class Multiply> __device__ __forceinline__ void each(u32 panels, Multiply multiply) {
        u32 reading = 0, writing = 0;
#if __CUDA_ARCH__ >= 800
        auto fetch = [&](bool wanted) {
            if (wanted) {
#pragma unroll
                for (u32 i = 0; i < EACH; i++) copy_async(shared + writing * CHUNKS + i * THREADS + threadIdx.x, chunk(i));
                advance();
            }
            // An empty group is committed too, because waiting counts groups.
            copy_commit();
            writing = writing + 1 == STAGES ? 0 : writing + 1;
        };
        for (u32 ahead = 0; ahead < STAGES - 1; ahead++) fetch(ahead < panels);
        for (u32 panel = 0; panel < panels; panel++) {
            copy_wait<STAGES - 2>();
            // After the barrier, all threads' parts of this panel have arrived, and no thread still
            // reads the previous panel, whose buffer is overwritten next.
            __syncthreads();
            fetch(panel + STAGES - 1 < panels);
            multiply(shared + reading * CHUNKS);
            reading = reading + 1 == STAGES ? 0 : reading + 1;
        }
#else
        uint4 staged[EACH];
        auto load = [&] {
#pragma unroll
            for (u32 i = 0; i < EACH; i++) staged[i] = *chunk(i);
            advance();
        };
        auto store = [&] {
#pragma unroll
            for (u32 i = 0; i < EACH; i++) shared[writing * CHUNKS + i * THREADS + threadIdx.x] = staged[i];
            writing ^= 1;
            __syncthreads();
        };
        load();
        store();
        for (u32 panel = 0; panel < panels; panel++) {
            bool more = panel + 1 < panels;
            if (more) load();
            multiply(shared + reading * CHUNKS);
            reading ^= 1;
            if (more) store();
        }
#endif
    }
};
