// Measures a device's peak throughput with each kernel's instructions and thread layout, on
// registers only. The speeds of the real kernels are reported next to these peaks.
//
// Roofline: the data sheet peaks of the T4, A100, RTX 4090 and H100 SXM in T operations/s are 130,
// 624, 661 and 1979 for int8 on tensor cores (`mma.sync` reaches about 60% of the last); 32, 78,
// 330 and 268 for `dp4a`; 8.1, 19.5, 82.6 and 66.9 for fused fp32; and half of that for unfused
// fp32.
#include "simt.cuh"

// Each warp has 16 independent accumulators of 16 x 8, which gives 16 * 8192 operations
// per step.
KERNEL void __launch_bounds__(THREADS, 1) peak_mma(u32 *out, u32 steps) {
    u32 seed = threadIdx.x * 0x01010101u + blockIdx.x;
    int sums[16][4] = {};
    for (u32 step = 0; step < steps; step++)
#pragma unroll
        for (u32 i = 0; i < 16; i++) mma_m16n8k32(sums[i], make_uint4(seed, seed + 1, seed + 2, seed + 3), seed + 4, seed + 5);
    u32 all = 0;
#pragma unroll
    for (u32 i = 0; i < 16; i++) all ^= sums[i][0] ^ sums[i][1] ^ sums[i][2] ^ sums[i][3];
    out[blockIdx.x * THREADS + threadIdx.x] = all;
}

// Each thread has 64 accumulators, as in a tile.
template <class Arithmetic> __device__ __forceinline__ void peak(u32 *out, u32 steps) {
    typename Arithmetic::Sum sums[64];
    // As a float, the factor is so small that the sums hardly grow; as bytes, any value works.
    // Every product involves an accumulator, so that it cannot be hoisted out of the loop.
    u32 factor = 0x30000003 + blockIdx.x;
#pragma unroll
    for (u32 i = 0; i < 64; i++) sums[i] = 1 + threadIdx.x;
    for (u32 step = 0; step < steps; step++)
#pragma unroll
        for (u32 i = 0; i < 64; i++) sums[i] = Arithmetic::step(Arithmetic::bits(sums[i]), factor, sums[i]);
    u32 all = 0;
#pragma unroll
    for (u32 i = 0; i < 64; i++) all ^= Arithmetic::bits(sums[i]);
    out[blockIdx.x * THREADS + threadIdx.x] = all;
}

KERNEL void __launch_bounds__(THREADS, 2) peak_dp4a(u32 *out, u32 steps) { peak<Bytes>(out, steps); }
KERNEL void __launch_bounds__(THREADS, 2) peak_rounded(u32 *out, u32 steps) { peak<Rounded>(out, steps); }
KERNEL void __launch_bounds__(THREADS, 2) peak_fused(u32 *out, u32 steps) { peak<Fused>(out, steps); }
