// The tuned variants of the matrix products in `exact.cu`, which give the same bits. They are a
// module of their own, so that a device whose driver cannot compile them keeps the baseline.
//
// All of them compute x * W^T for up to three matrices W of one format. The grid is tiles of tokens
// x tiles of outputs x segments, so that blocks which run together share their weights in L2.
#include "common.cuh"

namespace exact {
#include "exact/real.cuh"
#include "exact/sums.cuh"
#include "exact/weights.cuh"

#include "exact/groups.cuh"
#include "products/instructions.cuh"
#include "products/projection.cuh"
#include "products/unpack.cuh"

#include "products/float_vector.cuh"
#include "products/quantised_vector.cuh"
#include "products/requantise.cuh"
#include "products/tensor.cuh"
} // namespace exact
