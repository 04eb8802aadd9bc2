//! The options of `gateway` and of its subcommands.

use super::{
    infer::MACHINES,
    serve::{AdapterArg, ServedModelArgs, origin, parse_adapter},
};
use clap::{Args, Subcommand, builder::NonEmptyStringValueParser, value_parser};
use matrixai_client::{duration, money::parse_mai};
use matrixai_protocol::jobs::{NAME_BYTES_MAX, is_valid_name};
use std::path::PathBuf;

#[derive(Debug, Args)]
pub(crate) struct GatewayArgs {
    /// Directory of the gateway's models, keys, usage and batches. It is created if necessary.
    #[arg(long, global = true, value_name = "DIRECTORY", env = "MATRIXAI_GATEWAY_DATA")]
    pub(crate) data: Option<PathBuf>,
    /// Listen address, as host:port. Port 0 picks a free port.
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:7650")]
    pub(crate) listen: String,
    /// Certificate chain (PEM) with which to serve HTTPS. A renewed file is loaded within a minute.
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    pub(crate) tls_cert: Option<PathBuf>,
    /// Private key (PEM) of that certificate.
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    pub(crate) tls_key: Option<PathBuf>,
    /// Let the pages of this origin use the gateway from a browser, such as https://chat.example.com,
    /// or * for every origin. May be repeated.
    #[allow(rustdoc::bare_urls, reason = "the comment is the option's help text")]
    #[arg(long = "allow-origin", value_name = "ORIGIN", value_parser = origin)]
    pub(crate) allowed_origins: Vec<String>,
    /// Maximum number of one key's requests that are running or waiting. Further requests are refused
    /// with status 429.
    #[arg(long, value_name = "N", default_value_t = 256, value_parser = value_parser!(u16).range(1..))]
    pub(crate) queue: u16,
    #[command(subcommand)]
    pub(crate) verb: Option<GatewayCommand>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum GatewayCommand {
    /// Add a model that runs on the gateway's host or on other machines.
    Add(Box<AddModelArgs>),
    /// List the models with their state, version, replicas, spending and checks.
    List,
    /// Change a model's price, aliases, budget or replicas, without interrupting it.
    Set(SetModelArgs),
    /// Replace a model's files with a new version, without interrupting it.
    ///
    /// A gateway serves only the files that a model had when it was added or last updated. Without
    /// options, this accepts the present contents of the same paths, or the newest commit of the same
    /// branch on the Hugging Face Hub.
    Update {
        /// Name of the model.
        name: String,
        /// New version: the directory of a model or a LoRA adapter, a GGUF file, or a Hugging Face model
        /// name.
        #[arg(long, value_name = "MODEL", value_parser = NonEmptyStringValueParser::new())]
        model: Option<String>,
        /// Branch, tag or commit of the Hugging Face model.
        #[arg(long)]
        revision: Option<String>,
        /// Replace the LoRA adapter of this name, or add it. May be repeated. The model must run on the
        /// gateway's host.
        #[arg(long = "adapter", value_name = "[NAME=]DIRECTORY", value_parser = parse_adapter)]
        adapters: Vec<AdapterArg>,
    },
    /// Remove a model. Its running requests finish, and its machines are released.
    Remove {
        /// Name of the model.
        name: String,
    },
    /// Manage the API keys and their limits.
    #[command(subcommand)]
    Key(GatewayKeyCommand),
    /// Show the requests, tokens and cost of each key and model by day.
    Usage {
        /// Name of the only key to show.
        name: Option<String>,
        /// Number of days to show, including today.
        #[arg(long, value_name = "N", default_value_t = 30, value_parser = value_parser!(u64).range(1..=3660))]
        days: u64,
    },
}

#[derive(Debug, Args)]
pub(crate) struct AddModelArgs {
    #[command(flatten)]
    pub(crate) served: ServedModelArgs,
    /// Further name by which requests select the model, for clients that ask for a fixed one. May be
    /// repeated.
    #[arg(long = "alias", value_name = "NAME", value_delimiter = ',', value_parser = NonEmptyStringValueParser::new())]
    pub(crate) aliases: Vec<String>,
    /// Amount that a million tokens count towards a key's --daily-budget, in MAI; by default their cost
    /// on busy rented machines, and otherwise 0.
    #[arg(long, value_name = "MAI", value_parser = amount)]
    pub(crate) price: Option<u128>,
    #[command(flatten)]
    pub(crate) market: GatewayMarketArgs,
}

#[derive(Debug, Args)]
// clap does not derive the members of a group that flattens another one.
#[group(id = "gateway_market", multiple = true, conflicts_with = "here", args = [
    "daily_budget", "own_machines", "min_replicas", "max_replicas", "idle_s", "stages", "query", "verifiers", "trust",
    "disclose", "job_name", "plan", "yes",
])]
#[command(next_help_heading = MACHINES)]
pub(crate) struct GatewayMarketArgs {
    /// Maximum cost of the model's machines in a day (UTC), in MAI, including fees and checks.
    #[arg(long, value_name = "MAI", value_parser = amount)]
    pub(crate) daily_budget: Option<u128>,
    /// Use the machines that you own, borrow or rent already, and rent none. Only machines of the same owner check
    /// their answers.
    #[arg(long, visible_alias = "in-house", conflicts_with = "daily_budget")]
    pub(crate) own_machines: bool,
    /// Number of copies of the model that are kept even without requests.
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = value_parser!(u16).range(0..=64))]
    pub(crate) min_replicas: u16,
    /// Maximum number of copies; by default 4, or --min-replicas if that is more. A copy is added when
    /// requests have been waiting for two seconds.
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(1..=64))]
    pub(crate) max_replicas: Option<u16>,
    /// Time without requests after which a copy's machines are released.
    #[arg(long = "idle", value_name = "TIME", default_value = "5m", value_parser = duration::some_seconds)]
    pub(crate) idle_s: u64,
    /// Split the model's layers over this many machines. By default a model is split only if no
    /// machine has enough memory.
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..=16))]
    pub(crate) stages: Option<u32>,
    /// Query that each machine must match, e.g. 'cores >= 8'.
    #[arg(long = "where", value_name = "QUERY")]
    pub(crate) query: Option<String>,
    /// Query that each verifier must match; by default that of --where, because verifiers read the
    /// requests. 'true' allows any machine.
    #[arg(long, value_name = "QUERY", conflicts_with = "own_machines", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) verifiers: Option<String>,
    #[command(flatten)]
    pub(crate) encryption: super::trust::TrustArgs,
    /// Name of the jobs that serve the model, which everybody can see in the ledger; by default
    /// "gateway", which does not reveal the model.
    #[arg(long, value_name = "NAME", value_parser = public_name)]
    pub(crate) job_name: Option<String>,
    /// Dry run: show the plan without adding the model.
    #[arg(long)]
    pub(crate) plan: bool,
    /// Add the model without asking for confirmation.
    #[arg(long, short)]
    pub(crate) yes: bool,
}

#[derive(Debug, Args)]
pub(crate) struct SetModelArgs {
    /// Name of the model.
    pub(crate) name: String,
    /// Give the model this further name. An alias of another model moves to this one. May be repeated.
    #[arg(long = "alias", value_name = "ALIAS", value_delimiter = ',', value_parser = NonEmptyStringValueParser::new())]
    pub(crate) aliases: Vec<String>,
    /// Take this alias from the model. May be repeated.
    #[arg(long = "remove-alias", value_name = "ALIAS", value_delimiter = ',')]
    pub(crate) removed_aliases: Vec<String>,
    /// Amount that a million tokens count towards a key's --daily-budget, in MAI.
    #[arg(long, value_name = "MAI", value_parser = amount)]
    pub(crate) price: Option<u128>,
    /// Maximum cost of the model's machines in a day (UTC), in MAI. Today's spending counts towards it.
    #[arg(long, value_name = "MAI", value_parser = amount)]
    pub(crate) daily_budget: Option<u128>,
    /// Number of copies of the model that are kept even without requests.
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(0..=64))]
    pub(crate) min_replicas: Option<u16>,
    /// Maximum number of copies.
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(1..=64))]
    pub(crate) max_replicas: Option<u16>,
    /// Time without requests after which a copy's machines are released.
    #[arg(long = "idle", value_name = "TIME", value_parser = duration::some_seconds)]
    pub(crate) idle_s: Option<u64>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum GatewayKeyCommand {
    /// Create an API key, and print it. The gateway stores only its hash.
    Add(KeyArgs),
    /// List the keys with their limits and today's usage.
    List,
    /// Change a key's limits or models. The value `none` removes a limit.
    Set(KeyArgs),
    /// Replace a key's secret, also if it is revoked. Its limits, usage and files stay.
    Rotate {
        /// Name of the key.
        name: String,
    },
    /// Refuse a key from now on, and cancel its batches. Its usage record stays.
    Revoke {
        /// Name of the key.
        name: String,
    },
}

#[derive(Debug, Args)]
pub(crate) struct KeyArgs {
    /// Name of the key, such as that of its user or application.
    pub(crate) name: String,
    /// Maximum number of requests in a minute.
    #[arg(long, value_name = "N", value_parser = count_limit)]
    pub(crate) requests_per_minute: Option<OptionalLimit<u64>>,
    /// Maximum number of tokens of prompts and answers in a minute.
    #[arg(long, value_name = "N", value_parser = count_limit)]
    pub(crate) tokens_per_minute: Option<OptionalLimit<u64>>,
    /// Maximum number of tokens of prompts and answers in a day (UTC).
    #[arg(long, value_name = "N", value_parser = count_limit)]
    pub(crate) tokens_per_day: Option<OptionalLimit<u64>>,
    /// Maximum cost of the key's tokens in a day (UTC), in MAI, at each model's --price.
    #[arg(long, value_name = "MAI", value_parser = amount_limit)]
    pub(crate) daily_budget: Option<OptionalLimit<u128>>,
    /// Name of a model that the key may use; by default it may use all. May be repeated.
    #[arg(long = "model", value_name = "NAME")]
    pub(crate) models: Vec<String>,
    /// Let the key use all models again.
    #[arg(long, conflicts_with = "models")]
    pub(crate) all_models: bool,
    /// Let the key see all usage and spending on the gateway's page, and read its metrics.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) admin: Option<bool>,
}

/// A limit, or `none`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OptionalLimit<T>(pub(crate) Option<T>);

fn amount(text: &str) -> Result<u128, String> {
    parse_mai(text).map_err(|error| error.message().to_owned())
}

fn public_name(text: &str) -> Result<String, String> {
    if is_valid_name(text) {
        return Ok(text.to_owned());
    }
    Err(format!("expected 1 to {NAME_BYTES_MAX} bytes without control characters"))
}

fn amount_limit(text: &str) -> Result<OptionalLimit<u128>, String> {
    (text != "none").then(|| amount(text)).transpose().map(OptionalLimit)
}

fn count_limit(text: &str) -> Result<OptionalLimit<u64>, String> {
    let count = || {
        text.parse()
            .ok()
            .filter(|count| *count > 0)
            .ok_or("expected a whole number above 0, or `none`")
    };
    Ok(OptionalLimit((text != "none").then(count).transpose()?))
}
