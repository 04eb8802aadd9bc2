// The drilling kernels of one architecture, compiled for the CPU, and a table of them by name. The driver links one copy for
// Turing and one for Ampere. Only the table is exported, so that the copies cannot be mixed up.
#include "driver.h"

namespace {
#include "../fgemm.cu"
#include "../fill.cu"
#include "../igemm.cu"
#include "../memwalk.cu"
#include "../peak.cu"
#include "../qmlp.cu"
} // namespace

extern const std::vector<Kernel> TABLE = {
    ENTRY(fgemm_fused), ENTRY(fgemm_rounded), ENTRY(fill_bytes), ENTRY(fill_float_columns), ENTRY(fill_float_rows), ENTRY(igemm_dp4a),
    ENTRY(igemm_mma), ENTRY(memwalk_round), ENTRY(memwalk_table), ENTRY(peak_dp4a), ENTRY(peak_fused), ENTRY(peak_mma),
    ENTRY(peak_rounded), ENTRY(qmlp_digest), ENTRY(qmlp_dp4a), ENTRY(qmlp_mma),
};
