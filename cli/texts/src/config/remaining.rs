//! Judges the entries of a `config.json` that no reader has taken.

use crate::{entries::Entries, error::Result};
use serde_json::json;

/// The ignored entries, which concern storage, initialisation, other model heads or generation. The
/// next two constants list ignored prefixes and suffixes.
const IGNORED: &str = "architectures auto_map bad_words_ids begin_suppress_tokens \
    chunk_size_feed_forward \
     diversity_penalty do_sample dtype early_stopping encoder_no_repeat_ngram_size \
     finetuning_task gradient_checkpointing id2label initializer_range is_decoder is_llama_config \
     label2id length_penalty max_length max_window_layers min_length model_name n_ctx n_special \
     name_or_path no_repeat_ngram_size num_beam_groups num_beams num_labels num_return_sequences \
     output_attentions output_hidden_states output_past output_scores predict_special_tokens \
     prefix pretraining_tp problem_type remove_invalid_values reorder_and_upcast_attn \
     repetition_penalty return_dict return_dict_in_generate suppress_tokens task_specific_params \
     temperature tf_legacy_loss tie_encoder_decoder tokenizer_class top_k top_p torch_dtype \
     torchscript transformers.js_config typical_p use_bfloat16 use_cache attn_implementation \
     cache_implementation full_attn_mod interpolate_factor";
const IGNORED_PREFIXES: [&str; 3] = ["_", "summary_", "unsloth_"];
const IGNORED_SUFFIXES: [&str; 4] = ["_token_id", "_token_ids", "_token_index", "_version"];
/// The flags in a model's `config.json` that must be false, because enabling them changes the
/// computation.
const MUST_BE_FALSE: [&str; 7] = [
    "add_cross_attention",
    "is_encoder_decoder",
    "lm_head_bias",
    "rope_interleaved",
    "scale_attn_by_inverse_layer_idx",
    "use_mrope",
    "use_sliding_window",
];

/// Fails unless these entries are harmless in every model.
pub(super) fn check_remaining(mut entries: Entries) -> Result<()> {
    MUST_BE_FALSE.iter().try_for_each(|name| entries.require_one_of(name, &[json!(false)]))?;
    entries.require_one_of("pruned_heads", &[json!({})])?;
    entries.finish(|name, _| {
        IGNORED.split(' ').any(|harmless| harmless == name)
            || IGNORED_PREFIXES.iter().any(|start| name.starts_with(start))
            || IGNORED_SUFFIXES.iter().any(|end| name.ends_with(end))
    })
}
