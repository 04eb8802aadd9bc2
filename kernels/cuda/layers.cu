// The operators of mixtures of experts and of extended layers, for inference. The rules at the top of
// `exact.cu` apply here too. The experts' matrix products are those of the other two modules.
#include "common.cuh"

namespace exact {
#include "exact/real.cuh"
#include "exact/sums.cuh"

#include "exact/libm.cuh"
#include "layers/scalars.cuh"

#include "layers/gates.cuh"

#include "layers/delta.cuh"
#include "layers/routing.cuh"
} // namespace exact
