//! Reads and writes PEFT's `adapter_config.json`, and maps PEFT's module names to a block's linear
//! layers.

use crate::{
    entries::{Entries, file_text, unsupported},
    error::{Result, TextError, quoted},
};
use matrixai_protocol::language::{Decoder, E12, Family, Lora, Projection};
use serde_json::{Value, json};

const ALL: &str = "all-linear";
/// PEFT's default for both the LoRA rank and alpha.
const PEFT_DEFAULT: u32 = 8;
/// The largest alpha that a job may have.
const ALPHA_MAX: u64 = 65_536;
/// Config entries that never affect the computation. Any other unknown entry is accepted only if it
/// is false or empty.
const IGNORED: [&str; 9] = [
    "auto_mapping",
    "eva_config",
    "fan_in_fan_out",
    "inference_mode",
    "layers_pattern",
    "megatron_core",
    "peft_version",
    "qalora_group_size",
    "runtime_config",
];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdapterConfig {
    /// The base model's Hub name or directory. `revision` is its Hub revision.
    pub base: Option<String>,
    pub revision: Option<String>,
    pub rank: u32,
    /// The alpha of plain LoRA, whose scale is alpha / rank, in units of 10⁻¹². The alpha of an
    /// rsLoRA adapter is converted to it.
    pub alpha_e12: u64,
    /// The names of the model's modules that the LoRA adapter applies to, in the form that
    /// [`targets`] resolves. The list is empty if the config selects them by a regular expression or
    /// excludes some, and [`modules_of_tensors`] then finds them.
    pub targets: Vec<String>,
    /// Whether the config asks for dropout, which MatrixAI does not apply.
    pub dropout: bool,
}

/// The way in which a model divides and names the linear layers of a block. A [`Family`] converts
/// to its usual layout, and a [`Decoder`] to its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ModuleLayout {
    Gpt2,
    Llama,
    /// Llama's layout with `qkv_proj` and `gate_up_proj`, as in Phi-3.
    Fused,
}

impl From<Family> for ModuleLayout {
    fn from(family: Family) -> Self {
        match family {
            Family::Gpt2 => Self::Gpt2,
            Family::Llama => Self::Llama,
        }
    }
}

impl From<&Decoder> for ModuleLayout {
    fn from(decoder: &Decoder) -> Self {
        if decoder.features.fused_projections { Self::Fused } else { decoder.family.into() }
    }
}

impl AdapterConfig {
    /// Parses an `adapter_config.json`.
    ///
    /// # Errors
    /// Names the entry that makes the adapter anything other than LoRA or rsLoRA on every block.
    pub fn parse(json: &str) -> Result<Self> {
        let mut entries = Entries::parse(json)?;
        entries.require_one_of("peft_type", &[json!("LORA")])?;
        entries.require_one_of("task_type", &[json!("CAUSAL_LM")])?;
        entries.require_one_of("bias", &[json!("none")])?;
        // Other LoRA initialisation methods, such as PiSSA, change the base model's weights.
        entries.require_one_of(
            "init_lora_weights",
            &[json!(true), json!(false), json!("gaussian"), json!("orthogonal"), json!("eva")],
        )?;
        ["use_dora", "lora_bias"]
            .iter()
            .try_for_each(|name| entries.require_one_of(name, &[json!(false)]))?;
        entries.require_one_of("modules_to_save", &[json!([])])?;
        entries.require_one_of("layers_to_transform", &[json!([])])?;
        if entries.take("target_parameters").is_some_and(|names| names != json!([])) {
            return Err(TextError::new(
                "`target_parameters` adapts the experts of a mixture, but only its attention can have an adapter",
            ));
        }
        let modules = entries.take("target_modules").unwrap_or_default();
        let has_exclusions = entries.take("exclude_modules").is_some_and(|of| of != json!([]));
        let targets = match &modules {
            _ if has_exclusions => Some(Vec::new()),
            Value::Array(names) => {
                names.iter().map(|name| name.as_str().map(str::to_owned)).collect()
            }
            Value::String(pattern) if pattern == ALL => Some(vec![ALL.to_owned()]),
            Value::String(_) => Some(Vec::new()),
            _ => None,
        };
        let rank = entries.integer("r")?.unwrap_or(PEFT_DEFAULT);
        let mut alpha_e12 = entries.e12("lora_alpha")?.unwrap_or(u64::from(PEFT_DEFAULT) * E12);
        // Rank-stabilised LoRA differs only in its scale, alpha / √rank = alpha · √rank / rank.
        if entries.flag("use_rslora")? == Some(true) {
            alpha_e12 = (alpha_e12 as f64 * f64::from(rank).sqrt()).round() as u64;
            if alpha_e12 > ALPHA_MAX * E12 {
                return Err(TextError::new(format!(
                    "with `use_rslora`, `lora_alpha` times the square root of `r` must not exceed \
                     {ALPHA_MAX}"
                )));
            }
        }
        let config = Self {
            base: entries.text("base_model_name_or_path")?.filter(|base| !base.is_empty()),
            revision: entries.text("revision")?,
            rank,
            alpha_e12,
            targets: targets.ok_or_else(|| unsupported("target_modules", &modules))?,
            dropout: entries.any_positive(&["lora_dropout"])?,
        };
        entries.finish(|name, value| {
            IGNORED.contains(&name) || [json!(false), json!({}), json!([])].contains(value)
        })?;
        Ok(config)
    }
}

/// Returns the `adapter_config.json` of a LoRA adapter, using only entries that old PEFT versions
/// also know.
#[must_use]
pub fn config_json(
    lora: &Lora,
    layout: impl Into<ModuleLayout>,
    base: &str,
    revision: Option<&str>,
) -> String {
    let (layout, whole) = (layout.into(), lora.alpha_e12.is_multiple_of(E12));
    let config = json!({
        "peft_type": "LORA",
        "task_type": "CAUSAL_LM",
        "base_model_name_or_path": base,
        "revision": revision,
        "r": lora.rank,
        "lora_alpha": if whole { json!(lora.alpha_e12 / E12) } else { json!(lora.alpha_e12 as f64 / E12 as f64) },
        "lora_dropout": 0.0,
        "target_modules": names(layout, &lora.targets),
        "fan_in_fan_out": layout == ModuleLayout::Gpt2,
        "bias": "none",
        "inference_mode": true,
    });
    file_text(config)
}

/// Returns the paths of the modules that an adapter with tensors of these names applies to.
#[must_use]
pub fn modules_of_tensors<'a>(names: impl Iterator<Item = &'a str>) -> Vec<String> {
    names.filter_map(|name| name.strip_suffix(".lora_A.weight")).map(str::to_owned).collect()
}

/// Resolves module names to projections, in ascending order. As in PEFT, a name matches the end of
/// a layer's path, so GPT-2's `c_proj` matches two layers.
///
/// # Errors
/// Fails if a name matches no projection.
pub fn targets(layout: impl Into<ModuleLayout>, wanted: &[String]) -> Result<Vec<Projection>> {
    let layout = layout.into();
    let ends = |path: &str, end: &str| format!(".{path}").ends_with(&format!(".{end}"));
    let matches_projection = |name: &str, projection: Projection| {
        let path = path(layout, projection);
        name == ALL || ends(path, name) || ends(name, path)
    };
    let all = match layout {
        ModuleLayout::Llama => Family::Llama.projections(),
        ModuleLayout::Gpt2 | ModuleLayout::Fused => Family::Gpt2.projections(),
    };
    if let Some(name) = wanted
        .iter()
        .find(|name| !all.iter().any(|projection| matches_projection(name, *projection)))
    {
        let known = names(layout, all).join(", ");
        return Err(TextError::new(format!(
            "{:?} is not a LoRA target in this model, which has {known}",
            quoted(name)
        )));
    }
    Ok(all
        .iter()
        .copied()
        .filter(|projection| wanted.iter().any(|name| matches_projection(name, *projection)))
        .collect())
}

/// Returns the shortest PEFT module names that match exactly these projections (linear layers).
#[must_use]
pub fn names(layout: impl Into<ModuleLayout>, projections: &[Projection]) -> Vec<&'static str> {
    let layout = layout.into();
    let paths = projections.iter().map(|projection| path(layout, *projection));
    paths
        .map(|path| path.rsplit('.').next().filter(|last| *last != "c_proj").unwrap_or(path))
        .collect()
}

const fn path(layout: ModuleLayout, projection: Projection) -> &'static str {
    use ModuleLayout::{Fused, Gpt2, Llama};
    match (layout, projection) {
        (Gpt2, Projection::Query | Projection::Key | Projection::Value) => "attn.c_attn",
        (Gpt2, Projection::Output) => "attn.c_proj",
        (Gpt2, Projection::Gate | Projection::Up) => "mlp.c_fc",
        (Gpt2, Projection::Down) => "mlp.c_proj",
        (Fused, Projection::Query | Projection::Key | Projection::Value) => "self_attn.qkv_proj",
        (Fused, Projection::Gate | Projection::Up) => "mlp.gate_up_proj",
        (Llama, Projection::Query) => "self_attn.q_proj",
        (Llama, Projection::Key) => "self_attn.k_proj",
        (Llama, Projection::Value) => "self_attn.v_proj",
        (Llama | Fused, Projection::Output) => "self_attn.o_proj",
        (Llama, Projection::Gate) => "mlp.gate_proj",
        (Llama, Projection::Up) => "mlp.up_proj",
        (Llama | Fused, Projection::Down) => "mlp.down_proj",
    }
}
