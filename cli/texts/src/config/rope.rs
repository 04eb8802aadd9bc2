//! Reads the RoPE parameters of a `config.json`, and turns each kind of scaling into a factor for
//! the period of every rotated pair.
//!
//! The factors become part of a job's spec, so they are computed with `libm`, which gives the same
//! values on every machine.

use crate::{
    entries::{Entries, object, unsupported},
    error::{Result, TextError, quoted},
};
use matrixai_model::families::{ModelFamily, PartialRope};
use matrixai_protocol::language::{AttentionKind, E12, QueryScaling};
use serde_json::{Map, Value, json};
use std::f64::consts::TAU;

pub(super) const FULL: &str = "full_attention";
pub(super) const SLIDING: &str = "sliding_attention";
const ORIGINAL_POSITIONS: &str = "original_max_position_embeddings";
const FRACTION: &str = "partial_rotary_factor";

/// The RoPE of a model's layers. The windows of both kinds are still 0.
pub(super) struct Rope {
    pub(super) full: AttentionKind,
    pub(super) sliding: AttentionKind,
    /// The context length, which LongRoPE lowers.
    pub(super) positions: u32,
    pub(super) query_scaling: Option<QueryScaling>,
}

/// The values outside a group of RoPE parameters on which the group depends.
#[derive(Clone, Copy)]
struct Surroundings<'a> {
    family: &'a ModelFamily,
    head_width: u32,
    positions: u32,
    original_positions: Option<u32>,
    rotary_fraction: f64,
}

/// The result of RoPE scaling.
struct Scaling {
    period_factors: Vec<f64>,
    magnitude: f64,
}

/// Reads all RoPE entries. `transformers` 4 has `rope_theta` next to `rope_scaling`, and version 5
/// has both in `rope_parameters`. The widths are those of the heads with full attention and of those
/// with a sliding window.
pub(super) fn read(
    entries: &mut Entries,
    family: &ModelFamily,
    [head_width, sliding_width]: [u32; 2],
    positions: u32,
) -> Result<Rope> {
    let default_fraction = match family.partial_rope {
        PartialRope::Leading { default } => default,
        PartialRope::Unsupported | PartialRope::Proportional => 1.0,
    };
    let surroundings = Surroundings {
        family,
        head_width,
        positions,
        original_positions: entries.integer(ORIGINAL_POSITIONS)?.or(family.original_positions),
        rotary_fraction: rotary_fraction(entries, family)?.unwrap_or(default_fraction),
    };
    let (mut parameters, scaling) =
        (entries.group("rope_parameters")?, entries.group("rope_scaling")?);
    if parameters.is_empty() && scaling.is_empty() {
        parameters = object(family.rope_parameters)?;
    }
    let name = if scaling.is_empty() { "rope_parameters" } else { "rope_scaling" };
    let mut sliding = None;
    if let Some(default) = family.local_rope_theta {
        let base = base(entries, "rope_local_base_freq")?.unwrap_or(default);
        let mut groups = Entries::from(parameters);
        parameters = groups.group(FULL)?;
        let local = Surroundings { head_width: sliding_width, ..surroundings };
        sliding = Some(local.kind("rope_parameters", groups.group(SLIDING)?, base)?);
        groups.finish(|_, _| false).map_err(|error| within("rope_parameters", &error))?;
    }
    if scaling.contains_key("type") {
        parameters.remove("rope_type");
    }
    parameters.extend(scaling);
    let base = base(entries, "rope_theta")?.unwrap_or(family.rope_theta);
    let query_scaling =
        surroundings.query_scaling(&mut parameters).map_err(|error| within(name, &error))?;
    let full = surroundings.kind(name, parameters, base)?;
    let sliding = sliding.unwrap_or_else(|| full.clone());
    Ok(Rope { positions: full.1.min(sliding.1), full: full.0, sliding: sliding.0, query_scaling })
}

/// Returns the group of RoPE parameters that describes `kind`. Scaling is written as LongRoPE with
/// equal short and long factors, which is the only form that holds arbitrary factors.
pub(super) fn parameters(kind: &AttentionKind, positions: u32) -> Option<Value> {
    let mut factors: Vec<f64> =
        kind.period_factors_e12.iter().map(|&e12| e12 as f64 / E12 as f64).collect();
    if factors.is_empty() && kind.magnitude_e12 == E12 {
        return None;
    }
    factors.resize(kind.rotary_width as usize / 2, 1.0);
    Some(json!({
        "rope_type": "longrope", "short_factor": factors, "long_factor": factors, "factor": 1.0,
        "attention_factor": kind.magnitude_e12 as f64 / E12 as f64, ORIGINAL_POSITIONS: positions,
    }))
}

impl Surroundings<'_> {
    /// Removes the scaling of the queries from a group of parameters.
    fn query_scaling(&self, group: &mut Map<String, Value>) -> Result<Option<QueryScaling>> {
        const BETA: &str = "llama_4_scaling_beta";
        if !self.family.scales_queries {
            return Ok(None);
        }
        // The original length stays in the group, because YaRN needs it too.
        let mut copy = Entries::from(group.clone());
        group.remove(BETA);
        let Some(beta_e12 @ 1..) = copy.e12(BETA)? else { return Ok(None) };
        let original = self.original_positions.or(copy.integer(ORIGINAL_POSITIONS)?);
        Ok(Some(QueryScaling { beta_e12, period: original.unwrap_or(self.positions) }))
    }

    /// Reads the group of parameters called `name`. The result includes the context length.
    fn kind(
        &self,
        name: &str,
        group: Map<String, Value>,
        base: u64,
    ) -> Result<(AttentionKind, u32)> {
        self.read_group(group.into(), base).map_err(|error| within(name, &error))
    }

    fn read_group(&self, mut group: Entries, default_base: u64) -> Result<(AttentionKind, u32)> {
        for name in self.family.ignored {
            group.take(name);
        }
        let rope_type = group.text("rope_type")?.or(group.text("type")?);
        let is_proportional = self.family.partial_rope == PartialRope::Proportional
            && rope_type.as_deref() == Some("proportional");
        let proportion = if is_proportional { group.positive(FRACTION)? } else { None };
        let fraction = rotary_fraction(&mut group, self.family)?.unwrap_or(self.rotary_fraction);
        let mut kind = AttentionKind::full(
            (f64::from(self.head_width) * fraction) as u32,
            base(&mut group, "rope_theta")?.unwrap_or(default_base),
        );
        let original = self
            .original_positions
            .or(group.integer(ORIGINAL_POSITIONS)?)
            .unwrap_or(self.positions);
        let (pairs, mut positions) = (kind.rotary_width as usize / 2, self.positions);
        let extension = f64::from(self.positions) / f64::from(original);
        let scaling = match rope_type.as_deref() {
            _ if is_proportional => proportional(&mut group, pairs, proportion.unwrap_or(1.0))?,
            None | Some("default") => Scaling { period_factors: Vec::new(), magnitude: 1.0 },
            Some(name) if name == "longrope" || self.family.longrope_aliases.contains(&name) => {
                // Beyond the original length, `transformers` switches the whole sequence to the
                // long factors. A token's result would then depend on the tokens after it.
                positions = positions.min(original);
                longrope(&mut group, pairs, original.into(), extension)?
            }
            Some("linear") => Scaling {
                period_factors: vec![group.required_positive("factor")?; pairs],
                magnitude: 1.0,
            },
            Some("llama3") => llama3(&mut group, &kind, original.into())?,
            Some("yarn") => yarn(&mut group, &kind, original.into())?,
            Some(other) => {
                return Err(TextError::new(format!(
                    "`rope_type` is {:?}; default, linear, llama3, yarn and longrope are supported",
                    quoted(other)
                )));
            }
        };
        // Early YaRN configs record in `finetuned` how the model was trained.
        group.finish(|name, _| name == "finetuned")?;
        let e12 = |number: f64| (number * E12 as f64).round() as u64;
        kind.magnitude_e12 = e12(scaling.magnitude);
        if scaling.period_factors.iter().any(|factor| e12(*factor) != E12) {
            kind.period_factors_e12 = scaling.period_factors.into_iter().map(e12).collect();
        }
        Ok((kind, positions))
    }
}

/// Computes proportional RoPE, which rotates only a proportion of the pairs. The others have the
/// factor 0.
fn proportional(group: &mut Entries, pairs: usize, proportion: f64) -> Result<Scaling> {
    if proportion > 1.0 {
        return Err(unsupported(FRACTION, &json!(proportion)));
    }
    let rotated = (proportion * pairs as f64) as usize;
    let mut period_factors = vec![group.positive("factor")?.unwrap_or(1.0); rotated];
    period_factors.resize(pairs, 0.0);
    Ok(Scaling { period_factors, magnitude: 1.0 })
}

/// Computes Llama 3.1's scaling, which stretches the pairs that complete few turns within the
/// `original` length.
fn llama3(group: &mut Entries, kind: &AttentionKind, original: f64) -> Result<Scaling> {
    let factor = group.required_positive("factor")?;
    let (low, high) =
        (group.required_positive("low_freq_factor")?, group.required_positive("high_freq_factor")?);
    if high < low {
        return Err(TextError::new("`high_freq_factor` must not be below `low_freq_factor`"));
    }
    let factors = (0..kind.rotary_width / 2).map(|pair| {
        let exponent = f64::from(2 * pair) / f64::from(kind.rotary_width);
        let turns = original / (TAU * libm::pow(kind.rotary_base as f64, exponent));
        blend(factor, ((high - turns) / (high - low)).clamp(0.0, 1.0))
    });
    Ok(Scaling { period_factors: factors.collect(), magnitude: 1.0 })
}

/// Computes YaRN's scaling (Peng et al., arXiv 2309.00071).
fn yarn(group: &mut Entries, kind: &AttentionKind, original: f64) -> Result<Scaling> {
    let (factor, width) = (group.required_positive("factor")?, f64::from(kind.rotary_width));
    let pair_with_turns = |turns: f64| {
        width * libm::log(original / (turns * TAU)) / (2.0 * libm::log(kind.rotary_base as f64))
    };
    let mut first = pair_with_turns(group.positive("beta_fast")?.unwrap_or(32.0));
    let mut last = pair_with_turns(group.positive("beta_slow")?.unwrap_or(1.0));
    if group.flag("truncate")? != Some(false) {
        (first, last) = (first.floor(), last.ceil());
    }
    let (first, last) = (first.max(0.0), last.min(width - 1.0));
    let span = if first == last { 0.001 } else { last - first };
    let factors = (0..kind.rotary_width / 2)
        .map(|pair| blend(factor, ((f64::from(pair) - first) / span).clamp(0.0, 1.0)));
    let magnitude = |weight: f64| 1.0 + 0.1 * weight * libm::log(factor.max(1.0));
    let default = match group.positive("mscale")?.zip(group.positive("mscale_all_dim")?) {
        Some((weight, overall)) => magnitude(weight) / magnitude(overall),
        None => magnitude(1.0),
    };
    Ok(Scaling {
        period_factors: factors.collect(),
        magnitude: group.positive("attention_factor")?.unwrap_or(default),
    })
}

/// Computes LongRoPE's scaling (Ding et al., arXiv 2402.13753) for sequences of at most the
/// `original` length. `extension` is the default factor.
fn longrope(group: &mut Entries, pairs: usize, original: f64, extension: f64) -> Result<Scaling> {
    group.take("long_factor");
    let short =
        group.take("short_factor").and_then(|list| serde_json::from_value::<Vec<f64>>(list).ok());
    let period_factors = short.filter(|factors| factors.len() == pairs).ok_or_else(|| {
        TextError::new(format!("`short_factor` must be a list of {pairs} numbers"))
    })?;
    let factor = group.positive("factor")?.unwrap_or(extension).max(1.0);
    let default = (1.0 + libm::log(factor) / libm::log(original)).sqrt();
    Ok(Scaling {
        period_factors,
        magnitude: group.positive("attention_factor")?.unwrap_or(default),
    })
}

/// Returns the period factor of a frequency that is the weighted mean of the original one and the
/// one divided by `factor`. `weight` belongs to the latter.
fn blend(factor: f64, weight: f64) -> f64 {
    1.0 / (1.0 - weight + weight / factor)
}

fn base(entries: &mut Entries, name: &str) -> Result<Option<u64>> {
    let whole = |value: Value| {
        let base = value.as_f64().filter(|base| base.fract() == 0.0);
        base.map(|base| base as u64).ok_or_else(|| unsupported(name, &value))
    };
    entries.take(name).map(whole).transpose()
}

fn rotary_fraction(entries: &mut Entries, family: &ModelFamily) -> Result<Option<f64>> {
    let may_be_partial = matches!(family.partial_rope, PartialRope::Leading { .. });
    match entries.positive(FRACTION)? {
        Some(fraction) if fraction > 1.0 || (fraction < 1.0 && !may_be_partial) => {
            Err(unsupported(FRACTION, &json!(fraction)))
        }
        fraction => Ok(fraction),
    }
}

fn within(group: &str, error: &TextError) -> TextError {
    TextError::new(format!("in `{group}`, {error}"))
}
