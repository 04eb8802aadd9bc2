// K4 `qmlp`: the layers of a quantised MLP. Each is an exact product of int8 activations and
// weights, followed by a rounding shift, a clamp and a leaky ReLU. A layer writes its activations
// in the layout that the next layer reads.
//
// Roofline: the kernel does 2 b d^2 D operations, with the same product as `igemm`. A layer reads
// its weights once and does 2 b operations per byte, so it is compute bound from b = 203 (T4), 153
// (A100), 328 (RTX 4090) and 295 (H100). Generating the weights takes 4 integer instructions per
// byte, which is as long as the product at b = 63, 129, 64 and 237 on these GPUs. Class L (b =
// 8192, d = 4096, D = 64, 17.6 T operations) takes 135, 28, 27 and 9 ms at the peaks of 130, 624,
// 661 and 1979 T/s. Class S (b = 256, d = 1024) has 8 tiles, so it occupies only 8 of 40, 108, 128
// or 132 multiprocessors and measures latency.
//
// The peaks come from data sheets, and the rest is calculated.
#include "mma.cuh"
#include "simt.cuh"

// Returns the next layer's int8 input as a byte. The sum plus its rounding term fits in 32
// bits (d <= 65536).
__device__ __forceinline__ u32 activate(int sum, u32 shift) {
    int value = (sum + (1 << (shift - 1))) >> shift;
    value = max(-127, min(127, value));
    return (u32)(value < 0 ? value >> 2 : value) & 0xff;
}

// The sums of padding rows and columns are 0, and so are their activations.
KERNEL void __launch_bounds__(THREADS, 1)
qmlp_mma(const uint4 *x, const uint4 *weights, Shape shape, u32 first_tile, uint4 *y, u32 shift) {
    SHARED(uint4, shared);
    Tile tile = tile_of(first_tile + blockIdx.x, shape, MMA_ROWS, MMA_COLUMNS);
    MmaLane lane;
    Sums sums = {};
    Panels<MMA_ROWS, MMA_COLUMNS>(x, weights, shape, tile, shared).each(shape.panels, [&](const uint4 *panel) { lane.multiply(panel, sums); });
    lane.each_pair(sums, [&](u32 row, u32 column, const int(&values)[2][16]) {
        u32 words[2][4] = {};
#pragma unroll
        for (u32 e = 0; e < 32; e++) words[e / 16][e % 16 / 4] |= activate(values[e / 16][e % 16], shift) << e % 4 * 8;
        row += tile.row, column += tile.column;
        u32 panel = column / 64, pair = row / 16 * 8 + row % 8, chunk = column % 64 / 8;
        if (panel >= shape.panels) return;
        uint4 *to = y + (u64)panel * shape.padded_rows * ROW_CHUNKS;
        to[left_place(pair, chunk)] = make_uint4(words[0][0], words[1][0], words[0][1], words[1][1]);
        to[left_place(pair, chunk + 1)] = make_uint4(words[0][2], words[1][2], words[0][3], words[1][3]);
    });
}

KERNEL void __launch_bounds__(THREADS, 2)
qmlp_dp4a(const uint4 *x, const uint4 *weights, Shape shape, u32 first_tile, uint4 *y, u32 shift) {
    SHARED(uint4, shared);
    Tile tile = tile_of(first_tile + blockIdx.x, shape, SIMT_ROWS, SIMT_COLUMNS);
    SimtLane<Bytes> lane;
    int sums[8][8] = {};
    Panels<SIMT_ROWS, SIMT_COLUMNS>(x, weights, shape, tile, shared).each(shape.panels, [&](const uint4 *panel) { lane.multiply(panel, sums); });
    // This thread's columns are 16 apart, so they lie in every second chunk, four per panel.
    u32 first = tile.column / 64, panel_bytes = shape.padded_rows * 64;
    lane.each_pair(sums, [&](u32 pair, const int(&values)[2][8]) {
        uint8_t *to = (uint8_t *)(y + left_place(tile.row / 2 + pair, lane.column / 8)) + lane.column % 8 / 4 * 8 + lane.column % 4;
#pragma unroll
        for (u32 panel = 0; panel < 2; panel++) {
            if (first + panel >= shape.panels) return;
#pragma unroll
            for (u32 e = 0; e < 8; e++)
                to[(u64)(first + panel) * panel_bytes + e / 2 * 32 + e % 2 * 4] = (uint8_t)activate(values[e % 2][panel * 4 + e / 2], shift);
        }
    });
}

// Computes the digests of the last layer's output, with one warp per pair of rows.
KERNEL void qmlp_digest(const uint4 *y, Shape shape, Digests digests) {
    u32 pair = (blockIdx.x * blockDim.x + threadIdx.x) / 32;
    if (pair >= shape.padded_rows / 2) return;
    u64 sums[2] = {};
    for (u32 chunk = threadIdx.x % 32; chunk < shape.panels * 8; chunk += 32) {
        uint4 both = y[(u64)(chunk / 8) * shape.padded_rows * ROW_CHUNKS + left_place(pair, chunk % 8)];
        u32 words[2][2] = {{both.x, both.z}, {both.y, both.w}};
#pragma unroll
        for (u32 half = 0; half < 2; half++) {
            u32 values[8];
#pragma unroll
            for (u32 i = 0; i < 8; i++) values[i] = (u32)(int)(int8_t)(words[half][i / 4] >> i % 4 * 8);
            sums[half] += digest_of<8, 1>(digests.number(upper_row(pair) + half * 8), chunk * 8, shape.columns, values);
        }
    }
#pragma unroll
    for (u32 half = 0; half < 2; half++) {
        u32 row = upper_row(pair) + half * 8;
        u64 sum = sum_over<32>(sums[half]);
        if (threadIdx.x % 32 == 0 && row < shape.rows) digests.add(shape.rows, row, sum);
    }
}
