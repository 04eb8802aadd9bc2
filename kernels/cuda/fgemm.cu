// K2 `fgemm`: C[i][j] = sum over q of A[i][q] * B[q][j] in fp32, in ascending q. It rounds after
// every product and sum (`rounded`) or once for both (`fused`). Full mantissas in a fixed order
// rule out tensor cores and splitting the sum.
//
// Roofline: the kernel does 2 m n k T operations. A tile of 128 x 128 reads 1 KiB for the 32,768
// operations of one word of depth, which is 32 operations per byte. The T4 needs 25 per byte of
// DRAM, and neighbouring tiles also share their operands in L2. A digest takes 26 integer
// instructions per k fused ones, which is 1% at k = 2600. With m = n = k = 4096 (137 G
// operations), the times are:
//
//              fused peak      fused      rounded (two instructions, so half the peak)
//   T4         8.1 T/s         17.0 ms    33.9 ms
//   A100       19.5            7.0        14.1
//   RTX 4090   82.6            1.7        3.3
//   H100 SXM   66.9            2.1        4.1
//
// The peaks come from data sheets, and the rest is calculated.
// Kernels of this design usually reach 80 to 90% of the peak.
#include "simt.cuh"

template <class Arithmetic>
__device__ __forceinline__ void product(const uint4 *a, const uint4 *b, const Shape &shape, u32 first_tile, const Digests &digests, uint4 *shared) {
    Tile tile = tile_of(first_tile + blockIdx.x, shape, SIMT_ROWS, SIMT_COLUMNS);
    SimtLane<Arithmetic> lane;
    float sums[8][8] = {};
    Panels<SIMT_ROWS, SIMT_COLUMNS>(a, b, shape, tile, shared).each(shape.panels, [&](const uint4 *panel) { lane.multiply(panel, sums); });
    lane.digest(sums, tile, shape, digests);
}

KERNEL void __launch_bounds__(THREADS, 2)
fgemm_rounded(const uint4 *a, const uint4 *b, Shape shape, u32 first_tile, Digests digests) {
    SHARED(uint4, shared);
    product<Rounded>(a, b, shape, first_tile, digests, shared);
}

KERNEL void __launch_bounds__(THREADS, 2)
fgemm_fused(const uint4 *a, const uint4 *b, Shape shape, u32 first_tile, Digests digests) {
    SHARED(uint4, shared);
    product<Fused>(a, b, shape, first_tile, digests, shared);
}
