//! The options of `train` and `generate`. Those about model, data and optimiser are also the part `[language]` of a job file.

use super::train_market::MarketWishes;
use clap::{Args, ValueEnum, value_parser};
use serde::Deserialize;
use std::path::{Path, PathBuf};

const DATA: &str = "Data";
const MODEL: &str = "Model";
const SCRATCH: &str = "Without a base model";
const OPTIMISER: &str = "Steps and optimiser (AdamW)";
/// What data that is built in begins with.
pub(crate) const EXAMPLE_DATA: &str = "example:";

#[derive(Debug, Args)]
pub(crate) struct TrainArgs {
    /// Train on this machine alone, in the same arithmetic: no cluster, no cost, no proof.
    #[arg(long)]
    pub(crate) here: bool,
    /// Folder for the result; by default the data's name with -model. Only an earlier language model there can be replaced.
    #[arg(long, value_name = "FOLDER")]
    pub(crate) out: Option<PathBuf>,
    /// Threads of --here; by default one a core. They change no bit.
    #[arg(long, value_name = "N", requires = "here", value_parser = value_parser!(u16).range(1..=1024))]
    pub(crate) threads: Option<u16>,
    /// Learn this column, by its name or number, of the table that --data is: CSV, Parquet or a spreadsheet.
    #[arg(long, value_name = "COLUMN", requires = "data", conflicts_with_all = ["here", "link"], help_heading = DATA)]
    pub(crate) label: Option<String>,
    #[command(flatten)]
    pub(crate) wishes: TrainWishes,
    #[command(flatten)]
    pub(crate) market: MarketWishes,
    #[command(flatten)]
    pub(crate) table: super::TableArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Method {
    Full,
    Lora,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Schedule {
    Constant,
    Linear,
    Cosine,
}

#[derive(Debug, Clone, Default, PartialEq, Args, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct TrainWishes {
    /// The training data: chats or texts in JSON, Parquet, CSV or a spreadsheet, or plain text, also as .gz; or example:stories.
    #[arg(long, value_name = "FILE", help_heading = DATA)]
    pub(crate) data: Option<PathBuf>,
    /// Token ids instead, one a line, batch × sequence + 1 of them: every step takes this batch.
    #[arg(long, value_name = "FILE", help_heading = DATA)]
    pub(crate) tokens: Option<PathBuf>,
    /// Most tokens of an example: 512 by default, 128 without a base model.
    #[arg(long, value_name = "N", help_heading = DATA)]
    pub(crate) sequence: Option<u32>,
    /// Share of the examples that is only evaluated: 0.05 by default.
    #[arg(long, value_name = "SHARE", help_heading = DATA)]
    #[serde(alias = "held-back")]
    pub(crate) held_back: Option<f64>,
    /// Seed of first weights, of what is held back, and of the examples' order.
    #[arg(long, value_name = "N", help_heading = DATA)]
    pub(crate) seed: Option<u64>,

    /// The base model: a folder, or its name at Hugging Face. Without one, a small model is trained from scratch.
    #[arg(long, value_name = "FOLDER_OR_NAME", help_heading = MODEL)]
    pub(crate) model: Option<String>,
    /// Its branch, tag or commit: main by default.
    #[arg(long, help_heading = MODEL)]
    pub(crate) revision: Option<String>,
    /// Train all weights, or adapters beside them: lora by default with a base model.
    #[arg(long, value_enum, help_heading = MODEL)]
    pub(crate) method: Option<Method>,
    /// Rank of the adapters: 16 by default.
    #[arg(long, value_name = "N", help_heading = MODEL)]
    pub(crate) rank: Option<u32>,
    /// Adapters count alpha / rank times: alpha is 32 by default.
    #[arg(long, value_name = "NUMBER", help_heading = MODEL)]
    pub(crate) alpha: Option<f64>,
    /// Layers that get adapters, such as q_proj,v_proj: by default all linear ones but the head.
    #[arg(long, value_name = "NAMES", value_delimiter = ',', help_heading = MODEL)]
    pub(crate) targets: Option<Vec<String>>,
    /// Go on from an adapter that peft or this verb has saved.
    #[arg(long, value_name = "FOLDER", help_heading = MODEL)]
    pub(crate) adapter: Option<PathBuf>,
    /// Save the whole model with the adapters added in. With --adapter and no data, merge that adapter without training.
    #[arg(long, help_heading = MODEL)]
    pub(crate) merge: bool,

    /// Blocks: 3 to 6 by default, by the text's size.
    #[arg(long, value_name = "N", help_heading = SCRATCH)]
    pub(crate) layers: Option<u32>,
    /// Numbers a token: 128 to 384 by default.
    #[arg(long, value_name = "N", help_heading = SCRATCH)]
    pub(crate) width: Option<u32>,
    /// Heads of attention: width / 32 by default.
    #[arg(long, value_name = "N", help_heading = SCRATCH)]
    pub(crate) heads: Option<u32>,
    /// Width of the feed-forward part: 8/3 of the width by default.
    #[arg(long, value_name = "N", help_heading = SCRATCH)]
    pub(crate) inner: Option<u32>,
    /// Most tokens of the tokenizer that is made from the text: 512 to 8192 by default.
    #[arg(long, value_name = "N", help_heading = SCRATCH)]
    pub(crate) vocabulary: Option<u32>,

    /// Examples a step: 4 by default.
    #[arg(long, value_name = "N", help_heading = OPTIMISER)]
    pub(crate) batch: Option<u32>,
    /// Batches a step: the same bits as a batch so many times as large.
    #[arg(long, value_name = "N", help_heading = OPTIMISER)]
    pub(crate) accumulate: Option<u32>,
    /// Steps in all: by default one pass over the examples, or several over few.
    #[arg(long, value_name = "N", help_heading = OPTIMISER)]
    pub(crate) steps: Option<u32>,
    /// Passes over the examples, instead of --steps.
    #[arg(long, value_name = "NUMBER", help_heading = OPTIMISER)]
    pub(crate) epochs: Option<f64>,
    /// The highest rate: by default 2e-4 for lora, 5e-5 for full, and 0.384 / width from scratch.
    #[arg(long, value_name = "RATE", help_heading = OPTIMISER)]
    #[serde(alias = "learning-rate")]
    pub(crate) learning_rate: Option<f64>,
    /// How the rate falls: cosine by default.
    #[arg(long, value_enum, help_heading = OPTIMISER)]
    pub(crate) schedule: Option<Schedule>,
    /// The rate that it falls towards: 0 by default.
    #[arg(long, value_name = "RATE", help_heading = OPTIMISER)]
    #[serde(alias = "min-rate")]
    pub(crate) min_rate: Option<f64>,
    /// Steps over which the rate rises: by default a twentieth of all, and none if it is constant.
    #[arg(long, value_name = "STEPS", help_heading = OPTIMISER)]
    pub(crate) warmup: Option<u32>,
    /// Decay of all trained weights: 0.01 by default.
    #[arg(long, value_name = "NUMBER", help_heading = OPTIMISER)]
    #[serde(alias = "weight-decay")]
    pub(crate) weight_decay: Option<f64>,
    /// Decay of the two moments: 0.9,0.999 by default.
    #[arg(long, value_name = "B1,B2", value_delimiter = ',', help_heading = OPTIMISER)]
    pub(crate) betas: Option<Vec<f64>>,
    /// Largest norm of a gradient: by default none is clipped.
    #[arg(long, value_name = "NORM", help_heading = OPTIMISER)]
    pub(crate) clip: Option<f64>,
    /// End after so many evaluations without a lower held-back loss. There is one a round, or 20 in all with --here.
    #[arg(long, value_name = "N", help_heading = OPTIMISER)]
    pub(crate) patience: Option<u32>,
}

#[derive(Debug, Args)]
pub(crate) struct GenerateArgs {
    /// The folder of a model or an adapter, or the name of a model at Hugging Face.
    #[arg(value_name = "FOLDER_OR_NAME")]
    pub(crate) model: String,
    /// The prompt, which a model with a chat template answers and any other continues; `-` reads the standard input. Without a prompt or piped
    /// input, the model begins a text of its own.
    pub(crate) prompt: Option<String>,
    /// The model's branch, tag or commit: main by default.
    #[arg(long)]
    pub(crate) revision: Option<String>,
    /// A system message before the prompt.
    #[arg(long, value_name = "TEXT", requires = "prompt")]
    pub(crate) system: Option<String>,
    /// Continue the prompt as it stands, without the chat template.
    #[arg(long, conflicts_with = "system")]
    pub(crate) raw: bool,
    /// Most tokens that it writes.
    #[arg(long, value_name = "N", default_value_t = 256, value_parser = value_parser!(u32).range(1..=1 << 16))]
    pub(crate) max_tokens: u32,
    /// How much is left to chance; 0 always takes the likeliest token.
    #[arg(long, value_name = "NUMBER", default_value_t = 0.6)]
    pub(crate) temperature: f64,
    /// Draw only from the likeliest tokens that make up this share.
    #[arg(long, value_name = "SHARE", default_value_t = 0.9)]
    pub(crate) top_p: f64,
    /// The same seed gives the same text; by default it is another each time.
    #[arg(long, value_name = "N")]
    pub(crate) seed: Option<u64>,
    /// Threads; by default one a core.
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(1..=1024))]
    pub(crate) threads: Option<u16>,
}

impl TrainWishes {
    /// The same with its paths taken from a job file's folder. A model that is no folder there stays a name.
    pub(crate) fn relative_to(self, folder: &Path) -> Self {
        let placed =
            |path: PathBuf| if path.to_string_lossy().starts_with(EXAMPLE_DATA) { path } else { folder.join(path) };
        let model = self.model.map(|name| match folder.join(&name) {
            path if path.exists() || name.starts_with('.') => path.display().to_string(),
            _ => name,
        });
        Self {
            model,
            data: self.data.map(placed),
            tokens: self.tokens.map(placed),
            adapter: self.adapter.map(placed),
            ..self
        }
    }
}
