// All kernels of one architecture, compiled for the CPU, and a table of them by name. The driver links one copy for Turing and
// one for Ampere. Only the table is exported, so that the copies cannot be mixed up.
#include "driver.h"
#include <tuple>

namespace {
#include "../exact.cu"
#include "../fgemm.cu"
#include "../fill.cu"
#include "../igemm.cu"
#include "../memwalk.cu"
#include "../peak.cu"
#include "../qmlp.cu"

template <class... Types, size_t... N>
std::function<void()> bound(void (*kernel)(Types...), void **arguments, std::index_sequence<N...>) {
    // The arguments are copied at launch time, as the real driver does.
    return [kernel, values = std::make_tuple(*(Types *)arguments[N]...)] { std::apply(kernel, values); };
}

template <class... Types> Kernel entry(const char *name, void (*kernel)(Types...)) {
    return {name, sizeof...(Types), [kernel](void **arguments) { return bound(kernel, arguments, std::index_sequence_for<Types...>()); }};
}
} // namespace

using namespace exact;

#define ENTRY(NAME) entry(#NAME, NAME)
extern const std::vector<Kernel> TABLE = {
    ENTRY(fgemm_fused), ENTRY(fgemm_rounded), ENTRY(fill_bytes), ENTRY(fill_float_columns), ENTRY(fill_float_rows), ENTRY(igemm_dp4a),
    ENTRY(igemm_mma), ENTRY(memwalk_round), ENTRY(memwalk_table), ENTRY(peak_dp4a), ENTRY(peak_fused), ENTRY(peak_mma),
    ENTRY(peak_rounded), ENTRY(qmlp_digest), ENTRY(qmlp_dp4a), ENTRY(qmlp_mma), ENTRY(exact_adamw), ENTRY(exact_gelu),
    ENTRY(exact_norm), ENTRY(exact_norm_back), ENTRY(exact_product), ENTRY(exact_rotate), ENTRY(exact_softmax), ENTRY(exact_swiglu),
};
