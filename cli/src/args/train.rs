//! The options of `train` and `generate`. The model, data and optimiser options have equivalents in
//! the `[language]` section of a job file.

use super::train_market::MarketOptions;
use clap::{Args, ValueEnum, value_parser};
use matrixai_client::training::language::{
    DecaySchedule, LanguageOptions, ObjectiveChoice, Precision, SyncMode, TuningMethod,
};
use matrixai_devices::DeviceChoice;
use std::path::PathBuf;

const DATA: &str = "Data";
const MODEL: &str = "Model";
const OBJECTIVE: &str = "Preference tuning and reinforcement learning";
const SCRATCH: &str = "Training from scratch";
const OPTIMISER: &str = "Steps and optimiser (AdamW)";

#[derive(Debug, Args)]
pub(crate) struct TrainArgs {
    /// Train locally, with the same arithmetic as the cluster. This needs no cluster, costs nothing
    /// and produces no proof.
    #[arg(long)]
    pub(crate) here: bool,
    /// Output directory; by default the data file's name followed by -model. An existing directory
    /// is replaced only if it holds an earlier language model.
    #[arg(long, value_name = "DIR")]
    pub(crate) out: Option<PathBuf>,
    /// Number of threads for --here; by default one per CPU core. The result does not depend on it.
    #[arg(long, value_name = "N", requires = "here", value_parser = value_parser!(u16).range(1..=1024))]
    pub(crate) threads: Option<u16>,
    /// Device for --here: auto (the default), cpu or cuda:N. A GPU is used only if it passes a self-test,
    /// and gives the same results as the CPU.
    #[arg(long, value_name = "DEVICE", requires = "here")]
    pub(crate) device: Option<DeviceChoice>,
    /// Train a model that predicts this column (name or number) of the --data table, which is a
    /// CSV, Parquet or spreadsheet file.
    #[arg(long, value_name = "COLUMN", requires = "data", conflicts_with_all = ["here", "link", "tensorboard", "metrics"], help_heading = DATA)]
    pub(crate) label: Option<String>,
    #[command(flatten)]
    pub(crate) options: TrainOptions,
    #[command(flatten)]
    pub(crate) rewards: super::train_rewards::RewardArgs,
    #[command(flatten)]
    pub(crate) market: MarketOptions,
    #[command(flatten)]
    pub(crate) table: super::TableArgs,
    #[command(flatten)]
    pub(crate) tracking: super::TrackingArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Method {
    Full,
    Lora,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Schedule {
    Constant,
    Linear,
    Cosine,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum PrecisionArg {
    F32,
    Int8,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum SyncArg {
    Step,
    Rounds,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ObjectiveArg {
    Sft,
    Dpo,
    Grpo,
}

#[derive(Debug, Clone, Default, PartialEq, Args)]
pub(crate) struct TrainOptions {
    /// Training data: chats or texts in JSON, Parquet, CSV or a spreadsheet, or plain text,
    /// optionally gzipped. example:stories selects a built-in dataset. A language model also takes several
    /// files, directories and patterns. hf://datasets/OWNER/NAME/PATH names any of these on the Hugging Face Hub.
    #[arg(long, value_name = "FILE", num_args = 1.., help_heading = DATA)]
    pub(crate) data: Vec<PathBuf>,
    /// Read this column of --data as a field, as in --column prompt=task; may be repeated. The fields
    /// are prompt, answer, chosen, rejected, system, context, messages and text.
    #[arg(long = "column", value_name = "FIELD=NAME", value_parser = column, conflicts_with = "tokens", help_heading = DATA)]
    pub(crate) columns: Vec<(String, String)>,
    /// Train answers as plain continuations of their prompts, without applying the chat template.
    #[arg(long, conflicts_with = "tokens", help_heading = DATA)]
    pub(crate) raw: bool,
    /// Train on one fixed batch of token ids instead of --data. The file has one id per line, batch
    /// × sequence + 1 in total.
    #[arg(long, value_name = "FILE", help_heading = DATA)]
    pub(crate) tokens: Option<PathBuf>,
    /// Maximum sequence length, in tokens; in GRPO, that of a prompt [default: 512, 1024 in DPO and
    /// GRPO, or 128 without a base model].
    #[arg(long, value_name = "N", help_heading = DATA)]
    pub(crate) sequence: Option<u32>,
    /// Fraction of the examples used as the validation set [default: 0.05].
    #[arg(long = "validation-fraction", visible_alias = "held-back", value_name = "FRACTION", help_heading = DATA)]
    pub(crate) held_back: Option<f64>,
    /// Random seed for the initial weights, the validation split and the order of examples. With
    /// --sync step, the same seed gives the same weights on any machines and with --here.
    #[arg(long, value_name = "N", help_heading = DATA)]
    pub(crate) seed: Option<u64>,

    /// Base model to fine-tune: a directory, a GGUF file or a Hugging Face model name. Without it,
    /// a small model is trained from scratch.
    #[arg(long, value_name = "DIR_OR_NAME", help_heading = MODEL)]
    pub(crate) model: Option<String>,
    /// Branch, tag or commit of the Hugging Face model [default: main].
    #[arg(long, help_heading = MODEL)]
    pub(crate) revision: Option<String>,
    /// Train all weights (full) or only LoRA adapters (lora) [default: lora with a base model].
    #[arg(long, value_enum, help_heading = MODEL)]
    pub(crate) method: Option<Method>,
    /// Rank of the LoRA adapters [default: 16].
    #[arg(long, value_name = "N", help_heading = MODEL)]
    pub(crate) rank: Option<u32>,
    /// LoRA alpha: the adapters' output is scaled by alpha / rank [default: 32].
    #[arg(long, value_name = "NUMBER", help_heading = MODEL)]
    pub(crate) alpha: Option<f64>,
    /// Layers that get LoRA adapters, e.g. q_proj,v_proj; by default all linear layers except the
    /// output head.
    #[arg(long, value_name = "NAMES", value_delimiter = ',', help_heading = MODEL)]
    pub(crate) targets: Option<Vec<String>>,
    /// Continue from a LoRA adapter saved by PEFT or by `train`.
    #[arg(long, value_name = "DIR", help_heading = MODEL)]
    pub(crate) adapter: Option<PathBuf>,
    /// Save the full model with the adapters merged into its weights. With --adapter and no data,
    /// merge that adapter without training.
    #[arg(long, help_heading = MODEL)]
    pub(crate) merge: bool,
    /// Arithmetic of the products with the base model's weights. int8 needs LoRA, and is faster on
    /// many machines, with nearly the same loss. Each gives the same bits on every machine [default: f32].
    #[arg(long, value_enum, help_heading = MODEL)]
    pub(crate) precision: Option<PrecisionArg>,
    /// Keep only each layer's input and recompute the other activations in the backward pass, which
    /// needs far less memory and gives the same result. By default this is chosen if memory requires it.
    #[arg(long, overrides_with = "no_recompute", help_heading = MODEL)]
    pub(crate) recompute: bool,
    /// Never recompute activations.
    #[arg(long, overrides_with = "recompute", help_heading = MODEL)]
    pub(crate) no_recompute: bool,
    /// Divide the tokens into shards of this size, which machines fetch as they need them. Data of more than
    /// 256 MiB is always divided, except in DPO and GRPO [default: 8MiB].
    #[arg(long, value_name = "SIZE", value_parser = matrixai_client::sizes::bytes, conflicts_with = "tokens", help_heading = DATA)]
    pub(crate) shard_size: Option<u64>,

    /// Train on given texts and answers (sft), on pairs of a chosen and a rejected answer (dpo), or on
    /// the rewards of the model's own completions (grpo) [default: grpo with --reward, dpo if the data
    /// has such pairs, otherwise sft].
    #[arg(long, value_enum, help_heading = OBJECTIVE)]
    pub(crate) objective: Option<ObjectiveArg>,
    /// DPO's beta; a larger one keeps the model closer to its start [default: 0.1].
    #[arg(long, value_name = "NUMBER", help_heading = OBJECTIVE)]
    pub(crate) beta: Option<f64>,
    /// Reward of a completion: exact or number (compared with the column `answer`), regex:PATTERN, json,
    /// schema:FILE, length, length:TOKENS or a WASI program FILE.wasm. A Python function in FILE.py or
    /// FILE.py:FUNCTION, a script and command:COMMAND run on this computer. Repeat it for a weighted mean, as in --reward number --reward 0.2:length.
    /// The reward last-number is the rule that number had in earlier releases.
    #[arg(long, value_name = "[WEIGHT:]REWARD", allow_hyphen_values = true, help_heading = OBJECTIVE)]
    pub(crate) reward: Vec<String>,
    /// Number of completions that GRPO samples for each prompt [default: 8].
    #[arg(long, value_name = "N", help_heading = OBJECTIVE)]
    pub(crate) group: Option<u32>,
    /// Maximum number of tokens in a completion [default: 128].
    #[arg(long, value_name = "N", help_heading = OBJECTIVE)]
    pub(crate) max_tokens: Option<u32>,
    /// Fuel that the WASI rewards may use for one prompt's completions, about one unit per instruction
    /// [default: 1000000000].
    #[arg(long, value_name = "N", help_heading = OBJECTIVE)]
    pub(crate) reward_fuel: Option<u64>,

    /// Number of transformer layers [default: 3 to 6, depending on the amount of text].
    #[arg(long, value_name = "N", help_heading = SCRATCH)]
    pub(crate) layers: Option<u32>,
    /// Hidden size (embedding dimension) [default: 128 to 384].
    #[arg(long, value_name = "N", help_heading = SCRATCH)]
    pub(crate) width: Option<u32>,
    /// Number of attention heads [default: width / 32].
    #[arg(long, value_name = "N", help_heading = SCRATCH)]
    pub(crate) heads: Option<u32>,
    /// Hidden size of the feed-forward layers [default: 8/3 of the width].
    #[arg(long = "ffn-width", visible_alias = "inner", value_name = "N", help_heading = SCRATCH)]
    pub(crate) inner: Option<u32>,
    /// Maximum vocabulary size of the tokenizer trained on the text [default: 512 to 8192].
    #[arg(long, value_name = "N", help_heading = SCRATCH)]
    pub(crate) vocabulary: Option<u32>,

    /// How the machines combine their work: they divide every batch and sum their gradients (step),
    /// or train separately and average their weights after each round (rounds). By default, the
    /// mode that is predicted to reach the result soonest.
    #[arg(long, value_enum, value_name = "MODE", help_heading = OPTIMISER)]
    pub(crate) sync: Option<SyncArg>,
    /// Batch size, in examples [default: 8 prompts in GRPO, 16 with --sync step, otherwise 4].
    #[arg(long, value_name = "N", help_heading = OPTIMISER)]
    pub(crate) batch: Option<u32>,
    /// Gradient accumulation: number of batches per optimiser step. The result is bit-identical to
    /// using a batch this many times larger.
    #[arg(long, value_name = "N", help_heading = OPTIMISER)]
    pub(crate) accumulate: Option<u32>,
    /// Total number of optimiser steps; by default one epoch, or several for a small dataset.
    #[arg(long, value_name = "N", help_heading = OPTIMISER)]
    pub(crate) steps: Option<u32>,
    /// Number of passes over the examples, instead of --steps.
    #[arg(long, value_name = "NUMBER", help_heading = OPTIMISER)]
    pub(crate) epochs: Option<f64>,
    /// Peak learning rate [default: 2e-4 for lora, 5e-5 for full, 0.384 / width from scratch; in DPO
    /// and GRPO, 2e-5 for lora and 1e-6 for full].
    #[arg(long, value_name = "RATE", help_heading = OPTIMISER)]
    pub(crate) learning_rate: Option<f64>,
    /// Learning rate schedule [default: cosine].
    #[arg(long, value_enum, help_heading = OPTIMISER)]
    pub(crate) schedule: Option<Schedule>,
    /// Learning rate that the schedule decays to [default: 0].
    #[arg(long, value_name = "RATE", help_heading = OPTIMISER)]
    pub(crate) min_rate: Option<f64>,
    /// Number of learning rate warmup steps [default: 5% of all steps, or 0 with a constant
    /// schedule].
    #[arg(long, value_name = "STEPS", help_heading = OPTIMISER)]
    pub(crate) warmup: Option<u32>,
    /// Weight decay, applied to all trained weights [default: 0.01].
    #[arg(long, value_name = "NUMBER", help_heading = OPTIMISER)]
    pub(crate) weight_decay: Option<f64>,
    /// Decay rates of AdamW's first and second moments [default: 0.9,0.999].
    #[arg(long, value_name = "B1,B2", value_delimiter = ',', help_heading = OPTIMISER)]
    pub(crate) betas: Option<Vec<f64>>,
    /// Clip gradients to this norm, e.g. 1.0; by default they are not clipped.
    #[arg(long, value_name = "NORM", help_heading = OPTIMISER)]
    pub(crate) clip: Option<f64>,
    /// Stop early after this many evaluations without a lower validation loss. The model is
    /// evaluated once per round or segment, or 20 times in total with --here.
    #[arg(long, value_name = "N", help_heading = OPTIMISER)]
    pub(crate) patience: Option<u32>,
}

#[derive(Debug, Args)]
pub(crate) struct GenerateArgs {
    /// Directory of a model or a LoRA adapter, a GGUF file, or a Hugging Face model name.
    #[arg(value_name = "DIR_OR_NAME")]
    pub(crate) model: String,
    /// Prompt text; `-` reads up to 4 MiB from standard input. A model with a chat template answers it, and any
    /// other model continues it. Without a prompt or piped input, the model generates text from
    /// scratch.
    pub(crate) prompt: Option<String>,
    /// Hold a conversation: answer each line of standard input, until Ctrl-D or the end of the
    /// input. A prompt argument is the first message.
    #[arg(long, conflicts_with = "raw")]
    pub(crate) chat: bool,
    /// Branch, tag or commit of the Hugging Face model [default: main].
    #[arg(long)]
    pub(crate) revision: Option<String>,
    /// System message to place before the prompt.
    #[arg(long, value_name = "TEXT")]
    pub(crate) system: Option<String>,
    /// Continue the prompt as plain text, without applying the chat template.
    #[arg(long, conflicts_with = "system")]
    pub(crate) raw: bool,
    /// How much a reasoning model thinks before it answers; most models distinguish only none from the
    /// others [default: the model's own].
    #[arg(long, value_name = "LEVEL", value_parser = ["none", "minimal", "low", "medium", "high", "xhigh", "max"], conflicts_with = "raw")]
    pub(crate) reasoning_effort: Option<String>,
    /// Maximum number of tokens to generate; with --chat, for each answer.
    #[arg(long, value_name = "N", default_value_t = 256, value_parser = value_parser!(u32).range(1..=1 << 16))]
    pub(crate) max_tokens: u32,
    /// Sampling temperature; 0 always picks the most likely token.
    #[arg(long, value_name = "NUMBER", default_value_t = 0.6)]
    pub(crate) temperature: f64,
    /// Nucleus sampling: sample only from the most likely tokens whose probabilities add up to this
    /// fraction.
    #[arg(long, value_name = "FRACTION", default_value_t = 0.9)]
    pub(crate) top_p: f64,
    /// Random seed, for reproducible output; by default different on every run.
    #[arg(long, value_name = "N")]
    pub(crate) seed: Option<u64>,
    /// Number of threads; by default one per CPU core.
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(1..=1024))]
    pub(crate) threads: Option<u16>,
    /// Device: auto (the default), cpu or cuda:N. A GPU is used only if it passes a self-test,
    /// and gives the same results as the CPU.
    #[arg(long, value_name = "DEVICE")]
    pub(crate) device: Option<DeviceChoice>,
}

/// Splits a value of `--column` into the field and the name of its column.
fn column(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((field, name)) => Ok((field.to_owned(), name.to_owned())),
        None => Err("write the field before the column's name, as in prompt=task".to_owned()),
    }
}

impl From<TrainOptions> for LanguageOptions {
    fn from(options: TrainOptions) -> Self {
        // The pattern is exhaustive, so that a new option cannot be forgotten here.
        let TrainOptions {
            data,
            columns,
            raw,
            tokens,
            sequence,
            held_back: validation_fraction,
            seed,
            model,
            revision,
            method,
            rank,
            alpha,
            targets,
            adapter,
            merge,
            precision,
            recompute,
            no_recompute,
            shard_size,
            objective,
            beta,
            reward,
            group,
            max_tokens,
            reward_fuel,
            layers,
            width,
            heads,
            inner: ffn_width,
            vocabulary,
            sync,
            batch,
            accumulate,
            steps,
            epochs,
            learning_rate,
            schedule,
            min_rate,
            warmup,
            weight_decay,
            betas,
            clip,
            patience,
        } = options;
        let method = method.map(|method| match method {
            Method::Full => TuningMethod::Full,
            Method::Lora => TuningMethod::Lora,
        });
        let schedule = schedule.map(|schedule| match schedule {
            Schedule::Constant => DecaySchedule::Constant,
            Schedule::Linear => DecaySchedule::Linear,
            Schedule::Cosine => DecaySchedule::Cosine,
        });
        let sync = sync.map(|sync| match sync {
            SyncArg::Step => SyncMode::Step,
            SyncArg::Rounds => SyncMode::Rounds,
        });
        let mut data = data.into_iter();
        Self {
            data: data.next(),
            more_data: data.collect(),
            columns,
            raw,
            shard_size,
            tokens,
            sequence,
            validation_fraction,
            seed,
            model,
            revision,
            method,
            rank,
            alpha,
            targets,
            adapter,
            merge,
            precision: precision.map(|precision| match precision {
                PrecisionArg::F32 => Precision::F32,
                PrecisionArg::Int8 => Precision::Int8,
            }),
            recompute: (recompute || no_recompute).then_some(recompute),
            objective: objective.map(|objective| match objective {
                ObjectiveArg::Sft => ObjectiveChoice::Sft,
                ObjectiveArg::Dpo => ObjectiveChoice::Dpo,
                ObjectiveArg::Grpo => ObjectiveChoice::Grpo,
            }),
            beta,
            reward,
            group,
            max_tokens,
            reward_fuel,
            is_sync_default: false,
            layers,
            width,
            heads,
            ffn_width,
            vocabulary,
            sync,
            batch,
            accumulate,
            steps,
            epochs,
            learning_rate,
            schedule,
            min_rate,
            warmup,
            weight_decay,
            betas,
            clip,
            patience,
        }
    }
}
