// K1 `igemm`: C[i][j] = sum over q of A[i][q] * B[j][q] for int8, exact in int32. Only the digests
// of C's rows leave the chip.
//
// Roofline: the kernel does 2 m n k T operations. A tile of 128 x 256 reads 384 bytes for 65,536
// operations, or 171 operations per byte. A T4 needs 406 per byte of DRAM, but the eight by five
// tiles that run together share their operands in L2. A digest takes 26 integer instructions per 2
// k operations. With m = n = k = 4096, the times are:
//
//              int8 peak   product   DRAM (operands once)   digests             at best
//   T4         130 T/s     1.06 ms   0.10 ms                0.11 ms (4.1 T/s)   91% of the peak
//   A100       624         0.22      0.02                   0.04    (9.7)       83%
//   RTX 4090   661         0.21      0.03                   0.02    (20.6)      91%
//   H100 SXM   1979        0.07      0.01                   0.03    (16.7)      73%
//
// On the H100, `mma.sync` reaches only about 60% of the peak. Without tensor cores, an instruction
// does four multiplications, which gives at most 4 x the fp32 rate: 32, 78, 330 and 268 T/s.
//
// The peaks come from data sheets, and the rest is calculated.
#include "mma.cuh"
#include "simt.cuh"

KERNEL void __launch_bounds__(THREADS, 1)
igemm_mma(const uint4 *a, const uint4 *b, Shape shape, u32 first_tile, Digests digests) {
    SHARED(uint4, shared);
    Tile tile = tile_of(first_tile + blockIdx.x, shape, MMA_ROWS, MMA_COLUMNS);
    MmaLane lane;
    Sums sums = {};
    Panels<MMA_ROWS, MMA_COLUMNS>(a, b, shape, tile, shared).each(shape.panels, [&](const uint4 *panel) { lane.multiply(panel, sums); });
    lane.each_pair(sums, [&](u32 row, u32 column, const int(&values)[2][16]) {
#pragma unroll
        for (u32 half = 0; half < 2; half++) {
            u32 at = tile.row + row + half * 8;
            u64 sum = digest_of<16, 1>(digests.number(at), tile.column + column, shape.columns, (const u32(&)[16])values[half]);
            sum = sum_over<4>(sum);
            if (lane.thread == 0 && at < shape.rows) digests.add(shape.rows, at, sum);
        }
    });
}

KERNEL void __launch_bounds__(THREADS, 2)
igemm_dp4a(const uint4 *a, const uint4 *b, Shape shape, u32 first_tile, Digests digests) {
    SHARED(uint4, shared);
    Tile tile = tile_of(first_tile + blockIdx.x, shape, SIMT_ROWS, SIMT_COLUMNS);
    SimtLane<Bytes> lane;
    int sums[8][8] = {};
    Panels<SIMT_ROWS, SIMT_COLUMNS>(a, b, shape, tile, shared).each(shape.panels, [&](const uint4 *panel) { lane.multiply(panel, sums); });
    lane.digest(sums, tile, shape, digests);
}
