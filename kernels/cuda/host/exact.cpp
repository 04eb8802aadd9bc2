// The operators of language models, compiled for the CPU, and a table of them by name. They are the same on every architecture.
#include "driver.h"

namespace {
#include "../exact.cu"
} // namespace

using namespace exact;

extern const std::vector<Kernel> EXACT = {
    ENTRY(exact_activate), ENTRY(exact_activate_back), ENTRY(exact_adamw), ENTRY(exact_add), ENTRY(exact_attend),
    ENTRY(exact_attend_one), ENTRY(exact_attention_means), ENTRY(exact_attention_statistics), ENTRY(exact_clip),
    ENTRY(exact_column_sums), ENTRY(exact_copy_rows), ENTRY(exact_cross_entropy), ENTRY(exact_digest), ENTRY(exact_embed),
    ENTRY(exact_embed_back), ENTRY(exact_int8),
    ENTRY(exact_key_gradient), ENTRY(exact_norm), ENTRY(exact_norm_back), ENTRY(exact_piece_sums),
    ENTRY(exact_product), ENTRY(exact_product_narrow), ENTRY(exact_product_stored), ENTRY(exact_quantise), ENTRY(exact_quantised),
    ENTRY(exact_quantised_narrow), ENTRY(exact_query_gradient), ENTRY(exact_rope), ENTRY(exact_round), ENTRY(exact_row_bits),
    ENTRY(exact_scale_total), ENTRY(exact_store_kv), ENTRY(exact_tensor_sums), ENTRY(exact_value_gradient),
};
