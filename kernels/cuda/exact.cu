// The operators of language models, bit-identical to their definition (protocol.md §2.9 to §2.11).
//
// nvcc fuses `a * b + c` by default. All arithmetic therefore goes through `Real`, whose operators
// specify their rounding, and a test scans the PTX for any instruction that does not.
//
// The definition fixes the order of every sum, so threads divide the outputs and never a chain.
// Tensor cores cannot multiply floats here, because they do not specify their rounding.
//
// The estimates in the headers are calculated from data sheets:
//
//              FP32 FMA       dp4a         DRAM
//   T4         8.1 Top/s      32 Top/s     320 GB/s
//   RTX 4090   83             165          1,008
#include "common.cuh"

namespace exact {
#include "exact/real.cuh"
#include "exact/sums.cuh"
#include "exact/weights.cuh"

#include "exact/groups.cuh"

#include "exact/product.cuh"
#include "exact/quantised.cuh"

#include "exact/libm.cuh"
#include "exact/quads.cuh"

#include "exact/heads.cuh"
#include "exact/tiles.cuh"

#include "exact/attention.cuh"
#include "exact/decoding.cuh"
#include "exact/optimiser.cuh"
#include "exact/rows.cuh"
} // namespace exact
