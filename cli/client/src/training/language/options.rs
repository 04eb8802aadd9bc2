//! The options of training a language model, which are also the `[language]` section of a job file.

use super::reward_syntax;
use crate::training::{InputReader, is_remote_url};
pub use matrixai_protocol::language::Precision;
use serde::{Deserialize, Deserializer};
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

/// The prefix of the names of built-in example datasets.
pub(super) const EXAMPLE_DATA: &str = "example:";

/// The weights that fine-tuning changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TuningMethod {
    /// All weights are trained.
    Full,
    /// Only low-rank adapters (LoRA) are trained.
    Lora,
}

/// The course of the learning rate after the warmup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DecaySchedule {
    /// The rate stays at its peak.
    Constant,
    /// The rate falls linearly to its minimum.
    Linear,
    /// The rate falls to its minimum along half a cosine wave.
    Cosine,
}

/// How the machines of a training job combine their work.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SyncMode {
    /// The machines divide every batch and sum their gradients. The weights do not depend on the
    /// machines.
    Step,
    /// Each machine trains alone for a round, and the weight changes are averaged (DiLoCo).
    Rounds,
}

/// The quantity that a training optimises.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ObjectiveChoice {
    /// The model learns to predict the given texts or answers.
    Sft,
    /// The model learns to prefer the chosen answer of each pair to the rejected one.
    Dpo,
    /// The model samples completions of each prompt, and learns from their rewards.
    Grpo,
}

/// The data, model and hyperparameters of training a language model. Only `data` is required.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LanguageOptions {
    /// The training data: chats or texts in JSON, Parquet, CSV or a spreadsheet, or plain text,
    /// optionally gzipped. `example:stories` selects a built-in dataset. It may also be a directory, a
    /// pattern such as `shards/*.jsonl`, or `hf://datasets/OWNER/NAME/PATH`.
    #[serde(deserialize_with = "first_path")]
    pub data: Option<PathBuf>,
    /// Further data, whose examples follow those of `data`. In a job file, `data` is then a list.
    #[serde(skip)]
    pub more_data: Vec<PathBuf>,
    /// The columns of the data that are not recognised by their names, each as a field and the name of
    /// its column. The fields are `prompt`, `answer`, `chosen`, `rejected`, `system`, `context`,
    /// `messages` and `text`. In a job file, this is a table.
    #[serde(deserialize_with = "table_entries")]
    pub columns: Vec<(String, String)>,
    /// Whether answers continue their prompts as plain text, without the chat template.
    pub raw: bool,
    /// A file with one fixed batch of token ids, one per line, which replaces `data`.
    pub tokens: Option<PathBuf>,
    /// The size of the shards into which the tokens are divided, such as `8MiB`. By default, only data of more
    /// than 256 MiB is divided.
    #[serde(alias = "shard-size", deserialize_with = "size")]
    pub shard_size: Option<u64>,
    /// The maximum sequence length in tokens. The default is 512, 1,024 in DPO and GRPO, and 128
    /// without a base model. In GRPO it limits the prompt.
    pub sequence: Option<u32>,
    /// The fraction of the examples that forms the validation set. The default is 0.05.
    #[serde(
        rename = "held_back",
        alias = "held-back",
        alias = "validation_fraction",
        alias = "validation-fraction"
    )]
    pub validation_fraction: Option<f64>,
    /// The random seed for the initial weights, the validation split and the order of examples.
    pub seed: Option<u64>,

    /// The base model to fine-tune: a directory or a Hugging Face model name. Without it, a small
    /// model is trained from scratch.
    pub model: Option<String>,
    /// The branch, tag or commit of the Hugging Face model. The default is `main`.
    pub revision: Option<String>,
    /// The weights to train. The default is LoRA if there is a base model.
    pub method: Option<TuningMethod>,
    /// The rank of the LoRA adapters. The default is 16.
    pub rank: Option<u32>,
    /// The LoRA alpha, which scales the adapters' output by alpha / rank. The default is 32.
    pub alpha: Option<f64>,
    /// The layers that get LoRA adapters, such as `q_proj`. The default is all linear layers except
    /// the output head.
    pub targets: Option<Vec<String>>,
    /// The directory of a saved LoRA adapter from which training continues.
    pub adapter: Option<PathBuf>,
    /// Whether to save the full model, with the adapters merged into its weights.
    pub merge: bool,
    /// The arithmetic of the products with the base model's weights. The default is f32, and int8
    /// needs LoRA.
    pub precision: Option<Precision>,
    /// Whether the backward pass recomputes each layer's activations, which saves memory and changes
    /// no result. By default it does if the memory requires it.
    pub recompute: Option<bool>,

    /// The objective. The default is GRPO with a reward, DPO for a base model and data with chosen and
    /// rejected answers, and otherwise supervised training.
    pub objective: Option<ObjectiveChoice>,
    /// DPO's β. A larger one keeps the model closer to its start. The default is 0.1.
    pub beta: Option<f64>,
    /// The rewards of GRPO, each with an optional weight, such as `number` or `0.2:length`.
    #[serde(alias = "rewards", deserialize_with = "one_or_more")]
    pub reward: Vec<String>,
    /// The number of completions that GRPO samples for each prompt. The default is 8.
    pub group: Option<u32>,
    /// The maximum number of tokens in a completion. The default is 128.
    #[serde(alias = "max-tokens")]
    pub max_tokens: Option<u32>,
    /// The fuel that the reward programs may use for one prompt. The default is 1,000,000,000.
    #[serde(alias = "reward-fuel")]
    pub reward_fuel: Option<u64>,

    /// The number of transformer layers of a new model. The default is 3 to 6, depending on the
    /// amount of text.
    pub layers: Option<u32>,
    /// The hidden size of a new model. The default is 128 to 384.
    pub width: Option<u32>,
    /// The number of attention heads of a new model. The default is width / 32.
    pub heads: Option<u32>,
    /// The hidden size of a new model's feed-forward layers. The default is 8/3 of the width.
    #[serde(rename = "inner", alias = "ffn_width", alias = "ffn-width")]
    pub ffn_width: Option<u32>,
    /// The maximum vocabulary size of a new model's tokenizer. The default is 512 to 8192.
    pub vocabulary: Option<u32>,

    /// How the machines combine their work. Without it, the planner chooses, except that a job file
    /// or an option that applies only to rounds selects rounds.
    pub sync: Option<SyncMode>,
    /// Whether `sync` is only a job file's default, which DPO and GRPO replace.
    #[serde(skip)]
    pub is_sync_default: bool,
    /// The batch size in examples. The default is 16 in step-synchronous training, and otherwise 4.
    pub batch: Option<u32>,
    /// The number of batches per optimiser step (gradient accumulation).
    pub accumulate: Option<u32>,
    /// The total number of optimiser steps. The default is one epoch, or several for a small
    /// dataset.
    pub steps: Option<u32>,
    /// The number of passes over the examples, as an alternative to `steps`.
    pub epochs: Option<f64>,
    /// The peak learning rate. The default is 2e-4 for LoRA, 5e-5 for full fine-tuning, and 0.384 /
    /// width for a new model. DPO and GRPO have 2e-5 for LoRA and 1e-6 otherwise.
    #[serde(alias = "learning-rate")]
    pub learning_rate: Option<f64>,
    /// The learning rate schedule. The default is cosine decay.
    pub schedule: Option<DecaySchedule>,
    /// The learning rate to which the schedule decays. The default is 0.
    #[serde(alias = "min-rate")]
    pub min_rate: Option<f64>,
    /// The number of warmup steps. The default is 5% of all steps, or 0 with a constant schedule.
    pub warmup: Option<u32>,
    /// The weight decay of all trained weights. The default is 0.01.
    #[serde(alias = "weight-decay")]
    pub weight_decay: Option<f64>,
    /// The decay rates of AdamW's first and second moments. The defaults are 0.9 and 0.999.
    pub betas: Option<Vec<f64>>,
    /// The norm to which gradients are clipped. By default they are not clipped.
    pub clip: Option<f64>,
    /// The number of evaluations without a lower validation loss after which training stops early.
    pub patience: Option<u32>,
}

impl LanguageOptions {
    /// Whether training starts from a pretrained model instead of from scratch.
    pub fn has_base_model(&self) -> bool {
        self.model.is_some() || self.adapter.is_some()
    }

    /// Whether the objective is neither DPO nor GRPO, as far as the options name it.
    pub(super) fn is_supervised(&self) -> bool {
        self.objective.is_none_or(|objective| objective == ObjectiveChoice::Sft)
    }

    /// Resolves the paths relative to a job file's directory. A model that is not a directory there
    /// is left as a Hugging Face name.
    pub(super) fn relative_to(self, directory: &Path, reader: &InputReader) -> Self {
        let resolve = |path: PathBuf| {
            if path.to_string_lossy().starts_with(EXAMPLE_DATA) || is_remote_url(&path) {
                path
            } else {
                directory.join(path)
            }
        };
        let model = self.model.map(|name| match directory.join(&name) {
            path if reader.resolve(&path).exists() || name.starts_with('.') => {
                path.display().to_string()
            }
            _ => name,
        });
        Self {
            model,
            data: self.data.map(resolve),
            more_data: self.more_data.into_iter().map(resolve).collect(),
            tokens: self.tokens.map(resolve),
            adapter: self.adapter.map(resolve),
            reward: self
                .reward
                .iter()
                .map(|text| reward_syntax::relative_to(text, directory))
                .collect(),
            ..self
        }
    }
}

fn first_path<'de, D: Deserializer<'de>>(from: D) -> Result<Option<PathBuf>, D::Error> {
    Ok(one_or_more(from)?.into_iter().next().map(PathBuf::from))
}

fn table_entries<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<(String, String)>, D::Error> {
    Ok(BTreeMap::<String, String>::deserialize(from)?.into_iter().collect())
}

fn one_or_more<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "a text or a list of texts")]
    enum Texts {
        One(String),
        Several(Vec<String>),
    }
    Ok(match Texts::deserialize(from)? {
        Texts::One(text) => vec![text],
        Texts::Several(texts) => texts,
    })
}

fn size<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "a size such as \"8MiB\"")]
    enum Size {
        Bytes(u64),
        Text(String),
    }
    match Size::deserialize(deserializer)? {
        Size::Bytes(bytes) => Ok(Some(bytes)),
        Size::Text(text) => crate::sizes::bytes(&text).map(Some).map_err(serde::de::Error::custom),
    }
}
