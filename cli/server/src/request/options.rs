//! The parameters that chat completions and text completions have in common.

use crate::{
    error::{ApiError, ApiResult},
    limits::{CHOICES_PER_PROMPT_MAX, LOGIT_BIASES_MAX, STOP_BYTES_MAX, STOPS_MAX},
    request::fields::{Fields, Param},
};
use matrixai_inference::Sampling;
use matrixai_texts::FrontendVersion;
use serde_json::json;

#[derive(Clone, Debug)]
pub(crate) struct GenerationOptions {
    pub(crate) model: String,
    pub(crate) sampling: Sampling,
    /// The number of choices for each prompt.
    pub(crate) n: u32,
    pub(crate) tokens_max: Option<u32>,
    /// Whether a `tokens_max` beyond the context is lowered instead of refused.
    pub(crate) is_limit_flexible: bool,
    /// The number of alternatives for each token, if log probabilities are requested.
    pub(crate) logprobs: Option<u8>,
    pub(crate) stops: Vec<String>,
    pub(crate) streams: bool,
    /// Whether a stream ends with a chunk that holds the usage.
    pub(crate) streams_usage: bool,
}

impl GenerationOptions {
    /// Reads the common parameters, except for log probabilities, whose parameters differ between
    /// the routes. `default_seed` is used if the request has no seed.
    pub(crate) fn read(fields: &mut Fields, default_seed: u64) -> ApiResult<Self> {
        fields.drop_neutral_options();
        let model = fields.require("model")?.string()?;
        let mut sampling = Sampling {
            temperature: fields.number("temperature", 0.0..=2.0)?.unwrap_or(1.0),
            top_p: fields.number("top_p", 0.0..=1.0)?.unwrap_or(1.0),
            top_k: fields.integer("top_k", 0..=u32::MAX)?.unwrap_or(0),
            seed: fields.take("seed").map_or(Ok(default_seed), read_seed)?,
            presence_penalty: fields.number("presence_penalty", -2.0..=2.0)?.unwrap_or(0.0) as f32,
            frequency_penalty: fields.number("frequency_penalty", -2.0..=2.0)?.unwrap_or(0.0)
                as f32,
            logit_bias: fields.take("logit_bias").map_or(Ok(Vec::new()), read_logit_bias)?,
            ..Sampling::default()
        };
        if fields.version >= FrontendVersion::V2 {
            sampling.min_p = fields.number("min_p", 0.0..=1.0)?.unwrap_or(0.0);
            sampling.repetition_penalty =
                fields.number("repetition_penalty", 0.01..=10.0)?.unwrap_or(1.0) as f32;
        }
        fields.redirect(&[("repeat_penalty", "`repetition_penalty`")])?;
        let streams = fields.boolean("stream")?.unwrap_or(false);
        let streams_usage = match fields.take("stream_options") {
            Some(param) if !streams => return Err(param.invalid("requires `stream` to be true")),
            Some(param) => {
                let mut options = param.object()?;
                let includes_usage = options.boolean("include_usage")?.unwrap_or(false);
                options.boolean("include_obfuscation")?;
                options.drop_neutral("continuous_usage_stats", &json!(false));
                options.finish()?;
                includes_usage
            }
            None => false,
        };
        fields.accept(&["user"]);
        Ok(Self {
            model,
            sampling,
            n: fields.integer("n", 1..=CHOICES_PER_PROMPT_MAX)?.unwrap_or(1),
            tokens_max: read_tokens_max(fields)?,
            is_limit_flexible: false,
            logprobs: None,
            stops: fields.take("stop").map_or(Ok(Vec::new()), read_stops)?,
            streams,
            streams_usage,
        })
    }

    /// Works like [`Self::read`], for an API that has a single answer. Agents send the same token limit
    /// to every model and in every turn, so it is lowered to the rest of the context.
    pub(super) fn read_single(fields: &mut Fields, default_seed: u64) -> ApiResult<Self> {
        fields.accept_default("n", &[json!(1)])?;
        let options = Self { is_limit_flexible: true, ..Self::read(fields, default_seed)? };
        match options.tokens_max {
            Some(0) => Err(ApiError::invalid("max_tokens", "must be at least 1")),
            _ => Ok(options),
        }
    }

    /// Refuses a request for a stream, which a batch cannot deliver.
    pub(crate) fn refuse_streaming(&self) -> ApiResult<()> {
        if self.streams {
            return Err(ApiError::invalid("stream", "must not be true in a batch"));
        }
        Ok(())
    }
}

/// Reads `max_tokens` and its name in `transformers`. lm-evaluation-harness sends both for some
/// tasks, and the lower limit satisfies both.
fn read_tokens_max(fields: &mut Fields) -> ApiResult<Option<u32>> {
    let limit = fields.integer("max_tokens", 0..=u32::MAX)?;
    if fields.version < FrontendVersion::V2 {
        return Ok(limit);
    }
    Ok(limit.into_iter().chain(fields.integer("max_new_tokens", 1..=u32::MAX)?).min())
}

/// Reads a signed or unsigned 64-bit seed. A negative seed stands for its two's complement.
fn read_seed(param: Param) -> ApiResult<u64> {
    let seed = param.value.as_u64().or_else(|| param.value.as_i64().map(i64::cast_unsigned));
    seed.ok_or_else(|| param.mistyped("a 64-bit integer"))
}

fn read_logit_bias(param: Param) -> ApiResult<Vec<(u32, f32)>> {
    let entries = param.value.as_object().ok_or_else(|| param.mistyped("an object"))?;
    if entries.len() > LOGIT_BIASES_MAX {
        return Err(param.invalid(format!("may have at most {LOGIT_BIASES_MAX} entries")));
    }
    let biases = entries.iter().map(|(id, bias)| {
        let bias = bias.as_f64().filter(|bias| bias.abs() <= 100.0)?;
        Some((id.parse().ok()?, bias as f32))
    });
    let biases: Option<_> = biases.collect();
    biases.ok_or_else(|| param.invalid("must map token ids to numbers from -100 to 100"))
}

pub(super) fn read_stops(param: Param) -> ApiResult<Vec<String>> {
    let name = param.path.clone();
    let read = |param: Param| match param.non_empty()?.string()? {
        stop if stop.len() <= STOP_BYTES_MAX => Ok(stop),
        _ => Err(ApiError::invalid(&name, format!("has a string of over {STOP_BYTES_MAX} bytes"))),
    };
    // Forms with a list of stop sequences send an empty string for an unused field.
    let is_used = |stop: &Param| stop.version < FrontendVersion::V2 || stop.value != "";
    param.one_or_list(STOPS_MAX)?.into_iter().filter(is_used).map(read).collect()
}
