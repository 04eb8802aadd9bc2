//! Reads the entries of a `config.json` that describe a mixture of experts.

use super::refusals::{QUANTISATION, quantised};
use crate::{entries::Entries, error::Result};
use matrixai_model::families::MixtureDefaults;
use matrixai_protocol::language::{Decoder, ExpertStorage, Experts, MixtureForm};
use serde_json::json;

const EXPERT_INNER: &str = "moe_intermediate_size";
const SHARED_INNER: &str = "shared_expert_intermediate_size";

/// Gives a dense decoder its experts, if the config enables them.
pub(super) fn read(
    entries: &mut Entries,
    defaults: MixtureDefaults,
    decoder: &mut Decoder,
) -> Result<()> {
    // The versions of `transformers` differ in which of the two names they write.
    let count = entries.integer("num_experts")?.or(entries.integer("num_local_experts")?);
    let (active_entry, active) = defaults.active;
    let experts = Experts {
        count: count.unwrap_or(defaults.count),
        active: entries.integer(active_entry)?.unwrap_or(active),
        normalises: entries.flag("norm_topk_prob")? == Some(true) || defaults.always_normalises,
    };
    let inner = match defaults.inner {
        Some(default) => entries.integer(EXPERT_INNER)?.unwrap_or(default),
        None => decoder.inner,
    };
    if let Some(switch) = defaults.switch
        && entries.flag(switch)? != Some(true)
    {
        return Ok(());
    }
    decoder.features.extensions.mixture = form(entries, defaults.form, decoder.inner)?;
    (decoder.features.experts, decoder.inner) = (Some(experts), inner);
    entries.require_one_of("decoder_sparse_step", &[json!(1)])?;
    entries.require_one_of("mlp_only_layers", &[json!([])])?;
    entries.require_one_of("clip_qkv", &[])?;
    // Qwen3-Coder's config states these properties, which its type always has.
    entries.require_one_of(SHARED_INNER, &[json!(0)])?;
    entries.require_one_of("qkv_bias", &[json!(false)])?;
    entries.require_one_of("use_qk_norm", &[json!(decoder.features.head_norms)])?;
    // These entries affect only training.
    for name in ["output_router_logits", "router_aux_loss_coef", "router_jitter_noise"] {
        entries.take(name);
    }
    Ok(())
}

/// Reads the numbers of the family's form. `dense_inner` is the config's `intermediate_size`.
fn form(entries: &mut Entries, default: MixtureForm, dense_inner: u32) -> Result<MixtureForm> {
    Ok(match default {
        MixtureForm::Plain => MixtureForm::Plain,
        MixtureForm::SharedExpert { inner } => {
            MixtureForm::SharedExpert { inner: entries.integer(SHARED_INNER)?.unwrap_or(inner) }
        }
        MixtureForm::BesideDense { .. } => MixtureForm::BesideDense { inner: dense_inner },
        MixtureForm::Clamped { limit_e12, steepness_e12, storage } => MixtureForm::Clamped {
            limit_e12: entries.e12("swiglu_limit")?.unwrap_or(limit_e12),
            steepness_e12: entries.e12("swiglu_alpha")?.unwrap_or(steepness_e12),
            storage: match entries.take(QUANTISATION) {
                None => storage,
                Some(settings) if settings["quant_method"] == "mxfp4" => ExpertStorage::Mxfp4,
                Some(settings) => return Err(quantised(QUANTISATION, &settings)),
            },
        },
    })
}
