//! Reads and writes PEFT's `adapter_config.json`, and maps PEFT's module names to a block's linear
//! layers.

use crate::{
    entries::{Entries, file_text, unsupported},
    error::{Result, TextError, quoted},
};
use matrixai_protocol::language::{Decoder, E12, Family, Lora, Projection};
use serde_json::{Value, json};

const ALL: &str = "all-linear";
/// The parts of the regular expression that selects modules only in the decoder of a multimodal
/// model. Its towers have modules of the same names, for which an adapter has no weights.
const NESTED_PATTERN: [&str; 2] = [r"model\.language_model\.layers\.\d+\.(", ")"];
/// The modules of a multimodal model that text never passes through.
const TOWERS: [&str; 7] = [
    "audio_tower",
    "embed_audio",
    "embed_vision",
    "mtp",
    "multi_modal_projector",
    "vision_tower",
    "visual",
];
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
    /// [`targets`] resolves. The list is empty if the config excludes some or selects them by a regular
    /// expression other than that of [`config_json`], and [`modules_of_tensors`] then finds them.
    pub targets: Vec<String>,
    /// Whether the config asks for dropout, which MatrixAI does not apply.
    pub dropout: bool,
}

/// The way in which a model divides and names the linear layers of a block. A [`Family`] converts
/// to its usual layout, and a [`Decoder`] to its own.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ModuleLayout {
    naming: ModuleNaming,
    /// The projections that occur in at least one block, in ascending order.
    projections: Vec<Projection>,
    /// Whether the blocks belong to the decoder of a multimodal model.
    is_nested: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ModuleNaming {
    Gpt2,
    Llama,
    /// Llama's names with `qkv_proj` and `gate_up_proj`, as in Phi-3.
    Fused,
}

impl From<Family> for ModuleLayout {
    fn from(family: Family) -> Self {
        let naming = match family {
            Family::Gpt2 => ModuleNaming::Gpt2,
            Family::Llama => ModuleNaming::Llama,
        };
        Self { naming, projections: family.projections().to_vec(), is_nested: false }
    }
}

impl From<&Decoder> for ModuleLayout {
    fn from(decoder: &Decoder) -> Self {
        let usual = Self::from(decoder.family).naming;
        Self {
            naming: if decoder.features.fused_projections { ModuleNaming::Fused } else { usual },
            projections: decoder.projections(),
            is_nested: decoder.features.extensions.nested,
        }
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
            Value::String(pattern) => Some(paths_of_nested_pattern(pattern).unwrap_or_default()),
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
    let (layout, whole): (ModuleLayout, _) = (layout.into(), lora.alpha_e12.is_multiple_of(E12));
    let modules = if layout.is_nested {
        let paths: Vec<_> = lora.targets.iter().map(|of| path(layout.naming, *of)).collect();
        json!(NESTED_PATTERN.join(&paths.join("|").replace('.', r"\.")))
    } else {
        json!(names(layout.clone(), &lora.targets))
    };
    let config = json!({
        "peft_type": "LORA",
        "task_type": "CAUSAL_LM",
        "base_model_name_or_path": base,
        "revision": revision,
        "r": lora.rank,
        "lora_alpha": if whole { json!(lora.alpha_e12 / E12) } else { json!(lora.alpha_e12 as f64 / E12 as f64) },
        "lora_dropout": 0.0,
        "target_modules": modules,
        "fan_in_fan_out": layout.naming == ModuleNaming::Gpt2,
        "bias": "none",
        "inference_mode": true,
    });
    file_text(config)
}

/// Returns the paths of the modules that an adapter with tensors of these names applies to. Those in
/// the towers of a multimodal model are left out, because they have no effect on text.
#[must_use]
pub fn modules_of_tensors<'a>(names: impl Iterator<Item = &'a str>) -> Vec<String> {
    let modules = names.filter_map(|name| name.strip_suffix(".lora_A.weight"));
    modules.filter(|module| !is_in_tower(module)).map(str::to_owned).collect()
}

/// Resolves module names to projections, in ascending order. As in PEFT, a name matches the end of
/// a layer's path, so GPT-2's `c_proj` matches two layers.
///
/// # Errors
/// Fails if a name matches no projection.
pub fn targets(layout: impl Into<ModuleLayout>, wanted: &[String]) -> Result<Vec<Projection>> {
    let layout: ModuleLayout = layout.into();
    let ends = |path: &str, end: &str| format!(".{path}").ends_with(&format!(".{end}"));
    let matches_projection = |name: &str, projection: Projection| {
        let path = path(layout.naming, projection);
        name == ALL || ends(path, name) || (ends(name, path) && !is_in_tower(name))
    };
    let all = &layout.projections;
    if let Some(name) = wanted
        .iter()
        .find(|name| !all.iter().any(|projection| matches_projection(name, *projection)))
    {
        let known = names(layout.clone(), all).join(", ");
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
    let layout: ModuleLayout = layout.into();
    let paths = projections.iter().map(|projection| path(layout.naming, *projection));
    paths
        .map(|path| path.rsplit('.').next().filter(|last| *last != "c_proj").unwrap_or(path))
        .collect()
}

/// Returns the paths in a regular expression that [`config_json`] has written.
fn paths_of_nested_pattern(pattern: &str) -> Option<Vec<String>> {
    let [start, end] = NESTED_PATTERN;
    let paths = pattern.strip_prefix(start)?.strip_suffix(end)?.replace(r"\.", ".");
    let is_known =
        |text: &str| Projection::ALL.iter().any(|of| path(ModuleNaming::Llama, *of) == text);
    paths.split('|').map(|text| is_known(text).then(|| text.to_owned())).collect()
}

fn is_in_tower(module: &str) -> bool {
    module.split('.').any(|part| TOWERS.contains(&part))
}

const fn path(naming: ModuleNaming, projection: Projection) -> &'static str {
    use ModuleNaming::{Fused, Gpt2, Llama};
    match (naming, projection) {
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
        (_, Projection::DeltaInput) => "linear_attn.in_proj_qkv",
        (_, Projection::DeltaGate) => "linear_attn.in_proj_z",
        (_, Projection::DeltaBeta) => "linear_attn.in_proj_b",
        (_, Projection::DeltaDecay) => "linear_attn.in_proj_a",
        (_, Projection::DeltaOutput) => "linear_attn.out_proj",
    }
}
