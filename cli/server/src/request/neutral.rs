//! The parameters of other servers, and of OpenAI's, that are accepted when they change nothing.
//! Clients often send all the parameters that they know, and their users cannot remove them.
//!
//! With any other value, such a parameter stays in the request and is refused by name.

use crate::request::fields::Fields;
use matrixai_texts::FrontendVersion;
use serde_json::{Value, json};

/// The parameters of both routes for generation, by their neutral value.
const ZERO: &str = "top_a min_tokens min_new_tokens min_keep mirostat mirostat_mode \
    dry_multiplier xtc_probability dynatemp_range no_repeat_ngram_size epsilon_cutoff eta_cutoff \
    n_probs priority";
const ONE: &str = "repeat_penalty typical_p typ_p tfs_z length_penalty \
    num_beams guidance_scale";
const FALSE: &str = "use_beam_search early_stopping ignore_eos include_stop_str_in_output \
    return_tokens_as_token_ids return_token_ids";
const TRUE: &str = "skip_special_tokens spaces_between_special_tokens do_sample";
const EMPTY_OBJECT: &str = "extra_body mm_processor_kwargs vllm_xargs";
/// The parameters that concern only caching or speed, and those that only tune a sampler which
/// [`ZERO`] has switched off.
const WITHOUT_EFFECT: &str = "cache_prompt cache_salt cache_control prediction mirostat_tau \
    mirostat_eta dry_base dry_allowed_length dry_penalty_last_n dry_sequence_breakers \
    xtc_threshold dynatemp_exponent";

impl Fields {
    /// Removes the neutral parameters that chats and text completions have in common. This includes
    /// other spellings of a supported parameter's default, so it precedes the reading of those.
    pub(super) fn drop_neutral_options(&mut self) {
        for (names, neutral) in [
            (ZERO, json!(0)),
            (ONE, json!(1)),
            (FALSE, json!(false)),
            (TRUE, json!(true)),
            (EMPTY_OBJECT, json!({})),
            ("top_k", json!(-1)),
            ("logit_bias", json!([])),
            ("stop", json!("")),
        ] {
            self.drop_neutral(names, &neutral);
        }
        self.drop_any(WITHOUT_EFFECT);
        let is_zero = |name| self.peek(name).as_f64() == Some(0.0);
        let is_off = |name| self.peek(name).is_null() || is_zero(name);
        let is_greedy = is_zero("temperature");
        // In llama.cpp, this window also limits the two penalties that this server supports.
        if is_off("presence_penalty") && is_off("frequency_penalty") {
            self.drop_any("repeat_last_n");
        }
        if is_greedy {
            self.drop_neutral("do_sample", &json!(false));
        }
        // A whole response always has the usage.
        if self.peek("stream") != &json!(true) {
            self.drop_any("stream_options");
        }
    }

    /// Removes the neutral parameters of a chat request.
    pub(super) fn drop_neutral_chat_options(&mut self) {
        let choices = self.peek("n").clone();
        for (names, neutral) in [
            ("echo continue_final_message add_special_tokens", json!(false)),
            ("add_generation_prompt", json!(true)),
            ("best_of", json!(1)),
            ("best_of", choices),
            // These values mean the same while there are no `functions`, which are refused.
            ("function_call", json!("none")),
            ("function_call", json!("auto")),
            ("max_tokens max_completion_tokens n_predict", json!(-1)),
            ("prompt_cache_retention", json!("in-memory")),
        ] {
            self.drop_neutral(names, &neutral);
        }
    }

    /// Removes the neutral parameters of a text completion, most of which belong to chats.
    pub(super) fn drop_neutral_completion_options(&mut self) {
        for (names, neutral) in [
            ("store logprobs", json!(false)),
            ("chat_template_kwargs", json!({})),
            ("add_special_tokens", json!(true)),
            ("response_format", json!({ "type": "text" })),
            ("service_tier tool_choice", json!("auto")),
            ("service_tier", json!("default")),
            ("tool_choice", json!("none")),
        ] {
            self.drop_neutral(names, &neutral);
        }
        self.drop_any("metadata safety_identifier prompt_cache_key");
    }

    /// Removes the fields with these space-separated names that have the value `neutral`.
    pub(super) fn drop_neutral(&mut self, names: &str, neutral: &Value) {
        // Clients write both 1 and 1.0.
        self.drop_where(names, |value| {
            value == neutral || (value.is_number() && value.as_f64() == neutral.as_f64())
        });
    }

    /// Removes the fields with these space-separated names, whose values change nothing.
    pub(super) fn drop_any(&mut self, names: &str) {
        self.drop_where(names, |_| true);
    }

    fn drop_where(&mut self, names: &str, is_neutral: impl Fn(&Value) -> bool) {
        if self.version >= FrontendVersion::V2 {
            for name in names.split(' ') {
                if is_neutral(self.peek(name)) {
                    self.take(name);
                }
            }
        }
    }
}
