//! The options of `infer`, and those that it shares with `serve`.

use clap::{Args, value_parser};
use matrixai_devices::DeviceChoice;
use std::path::PathBuf;

const PROMPTS: &str = "Files of prompts";
pub(super) const MACHINES: &str = "Machines";

#[derive(Debug, Args)]
pub(crate) struct InferArgs {
    /// Model that answers: the directory of a model or a LoRA adapter, a GGUF file, a Hugging
    /// Face model name, or catalog:OWNER/NAME. An embedding model gives embeddings, and
    /// a reranker gives scores.
    #[arg(long, value_name = "MODEL")]
    pub(crate) model: Option<String>,
    /// Branch, tag or commit of the Hugging Face model [default: main].
    #[arg(long, requires = "model")]
    pub(crate) revision: Option<String>,
    /// Requests in OpenAI's batch format, a text file with one prompt on each line, or any file that
    /// `train` reads (JSON, CSV, Parquet, Excel), whose prompts are asked without their answers.
    #[arg(long, value_name = "FILE", requires = "model")]
    pub(crate) input: Option<PathBuf>,
    /// Directory for output.jsonl, errors.jsonl and the proof. Without --input, the batch in this
    /// directory is continued. If its job has ended, the missing answers are ordered only after
    /// confirmation, or with --budget, --own-machines or --yes.
    #[arg(long, value_name = "DIRECTORY")]
    pub(crate) out: PathBuf,
    /// Seed from which the requests without a seed get theirs.
    #[arg(long, value_name = "N", default_value_t = 0, requires = "input")]
    pub(crate) seed: u64,
    /// Maximum number of tokens in a prompt and its answer together; by default the model's context
    /// length, up to 32768.
    #[arg(long, value_name = "TOKENS", requires = "input", value_parser = value_parser!(u32).range(2..))]
    pub(crate) context: Option<u32>,
    /// Take the prompts from this column alone. By default they are built as in `train`, from
    /// columns such as `system`, `instruction`, `prompt`, `input`, `messages` or `text`.
    #[arg(long, value_name = "NAME", requires = "input", help_heading = PROMPTS)]
    pub(crate) column: Option<String>,
    /// System message for every prompt. It replaces those of the file.
    #[arg(long, value_name = "TEXT", requires = "input", help_heading = PROMPTS)]
    pub(crate) system: Option<String>,
    /// Maximum number of tokens in each answer [default: 256, or the rest of the context].
    #[arg(long = "max-tokens", value_name = "N", requires = "input", help_heading = PROMPTS)]
    pub(crate) tokens_max: Option<u32>,
    /// Sampling temperature, from 0 to 2; 0 always takes the most probable token [default: 0].
    #[arg(long, value_name = "T", requires = "input", help_heading = PROMPTS)]
    pub(crate) temperature: Option<f64>,
    /// Answer on this machine. This needs no cluster and no account, and gives the same answers.
    #[arg(long, help_heading = MACHINES)]
    pub(crate) here: bool,
    /// Number of threads with --here; by default one per CPU core. Answers do not depend on it.
    #[arg(long, value_name = "N", requires = "here", value_parser = value_parser!(u16).range(1..=1024), help_heading = MACHINES)]
    pub(crate) threads: Option<u16>,
    /// Device for --here: auto (the default), cpu or cuda:N. A GPU is used only if it passes a self-test,
    /// and gives the same results as the CPU.
    #[arg(long, value_name = "DEVICE", requires = "here", help_heading = MACHINES)]
    pub(crate) device: Option<DeviceChoice>,
    #[command(flatten)]
    pub(crate) market: ModelMarketArgs,
    /// Number of machines to rent; by default at least three, so that they can check each other,
    /// and up to 16 for a large batch.
    #[arg(long, value_name = "N", conflicts_with = "here", value_parser = value_parser!(u32).range(1..=64), help_heading = MACHINES)]
    pub(crate) machines: Option<u32>,
    /// Exit once the job is submitted. Without --input, --budget and --own-machines, only write
    /// the answers so far, and order nothing.
    #[arg(long, conflicts_with = "here", help_heading = MACHINES)]
    pub(crate) detach: bool,
}

/// The options for a model on other machines.
#[derive(Debug, Args)]
// clap does not derive the members of a group that flattens another one.
#[group(id = "model_market", multiple = true, conflicts_with = "here", args = [
    "budget", "stages", "query", "verifiers", "trust", "disclose", "own_machines", "plan", "yes",
])]
#[command(next_help_heading = MACHINES)]
pub(crate) struct ModelMarketArgs {
    /// Maximum total cost, in MAI, including fees.
    #[arg(long, value_name = "MAI")]
    pub(crate) budget: Option<String>,
    /// Split the model's layers over this many machines. By default a model is split only if no
    /// machine has enough memory.
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..=16))]
    pub(crate) stages: Option<u32>,
    /// Query that each machine must match, e.g. 'cores >= 8'.
    #[arg(long = "where", value_name = "QUERY")]
    pub(crate) query: Option<String>,
    /// Query that each verifier must match; by default that of --where, because verifiers read the
    /// job's data. 'true' allows any machine.
    #[arg(long, value_name = "QUERY", conflicts_with = "own_machines", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) verifiers: Option<String>,
    #[command(flatten)]
    pub(crate) encryption: super::trust::TrustArgs,
    /// Use the machines that you own, borrow or rent already, and rent none. Only machines of the same owner check
    /// their answers. This is the default without --budget if no machine can be rented.
    #[arg(long, visible_alias = "in-house", conflicts_with = "budget")]
    pub(crate) own_machines: bool,
    /// Dry run: show the plan and its cost without renting anything.
    #[arg(long)]
    pub(crate) plan: bool,
    /// Reserve the money without asking for confirmation.
    #[arg(long, short)]
    pub(crate) yes: bool,
}
