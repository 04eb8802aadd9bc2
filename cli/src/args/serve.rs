//! The options of `serve`.

use super::infer::{MACHINES, ModelMarketArgs};
use clap::{Args, builder::NonEmptyStringValueParser, value_parser};
use matrixai_client::{duration, sizes::mebibytes};
use matrixai_devices::DeviceChoice;
use std::path::{Path, PathBuf};

const MODELS: &str = "Models";
const NETWORK: &str = "Network";
const LIMITS: &str = "Limits";

#[derive(Debug, Args)]
pub(crate) struct ServeArgs {
    #[command(flatten)]
    pub(crate) served: ServedModelArgs,
    /// Also serve this embedding model or reranker: a directory or a Hugging Face model name. Needs
    /// --here.
    #[arg(long, value_name = "MODEL", requires = "here", help_heading = MODELS)]
    pub(crate) embedding_model: Option<String>,
    /// Listen address, as host:port. Port 0 picks a free port. An address other than loopback
    /// requires an API key.
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:7650", help_heading = NETWORK)]
    pub(crate) listen: String,
    /// Key that clients must send as a bearer token. Prefer the environment variable, because other
    /// users can see a command line.
    #[arg(long, value_name = "KEY", env = "MATRIXAI_API_KEY", hide_env_values = true, help_heading = NETWORK)]
    pub(crate) api_key: Option<String>,
    /// Also accept requests that are addressed to this host name, for example by a reverse proxy.
    /// May be repeated.
    #[arg(long = "allow-host", value_name = "HOST", value_parser = NonEmptyStringValueParser::new(), help_heading = NETWORK)]
    pub(crate) allowed_hosts: Vec<String>,
    /// Let the pages of this origin use the server from a browser, such as https://chat.example.com or
    /// app://obsidian.md. May be repeated. With an API key, * allows every origin.
    #[allow(rustdoc::bare_urls, reason = "the comment is the option's help text")]
    #[arg(long = "allow-origin", value_name = "ORIGIN", value_parser = origin, help_heading = NETWORK)]
    pub(crate) allowed_origins: Vec<String>,
    /// Maximum number of requests that are running or waiting. Further requests
    /// are refused with status 429.
    #[arg(long, value_name = "N", default_value_t = 256, value_parser = value_parser!(u16).range(1..), help_heading = LIMITS)]
    pub(crate) queue: u16,
    #[command(flatten)]
    pub(crate) market: ModelMarketArgs,
    /// Maximum number of copies of the model on other machines. A copy is added when requests have
    /// been waiting for two seconds.
    #[arg(long, value_name = "N", default_value_t = 4, conflicts_with = "here", value_parser = value_parser!(u16).range(1..=64), help_heading = MACHINES)]
    pub(crate) replicas: u16,
    /// Time without requests after which a copy's machines are released. The next request rents
    /// machines again, and waits for them.
    #[arg(long = "idle", value_name = "TIME", default_value = "5m", conflicts_with = "here", value_parser = duration::some_seconds, help_heading = MACHINES)]
    pub(crate) idle_s: u64,
}

// The options of a model that `serve` and `gateway add` share.
#[derive(Debug, Args)]
pub(crate) struct ServedModelArgs {
    /// Serve on this machine. This needs no cluster and no account.
    #[arg(long, help_heading = MACHINES)]
    pub(crate) here: bool,
    /// Model to serve: the directory of a model or a LoRA adapter, a GGUF file, or a Hugging Face
    /// model name. An embedding model serves only embeddings, and a reranker only reranking.
    #[arg(long, value_name = "MODEL", help_heading = MODELS)]
    pub(crate) model: String,
    /// Branch, tag or commit of the Hugging Face model [default: main].
    #[arg(long, help_heading = MODELS)]
    pub(crate) revision: Option<String>,
    /// Name by which requests select the model; by default its Hugging Face name, or the name of
    /// its directory or file.
    #[arg(long, value_parser = NonEmptyStringValueParser::new(), help_heading = MODELS)]
    pub(crate) name: Option<String>,
    /// Also serve this LoRA adapter of the same base model, under NAME or the name of its
    /// directory. May be repeated. Needs --here.
    #[arg(long = "adapter", requires = "here", value_name = "[NAME=]DIRECTORY", value_parser = parse_adapter, help_heading = MODELS)]
    pub(crate) adapters: Vec<AdapterArg>,
    /// Maximum number of tokens in a prompt and its answer together; by default the model's context
    /// length, up to 8192 on other machines, and with --here up to 32768 and to what the KV cache
    /// holds.
    #[arg(long, value_name = "TOKENS", value_parser = value_parser!(u32).range(2..), help_heading = LIMITS)]
    pub(crate) context: Option<u32>,
    /// Memory that the KV cache may grow to, e.g. 512MiB; by default 2 GiB or one full context,
    /// whichever is more, up to half of the memory that the weights leave free. With --context, the
    /// default always holds one context of that length.
    #[arg(long = "kv-cache", requires = "here", value_name = "SIZE", value_parser = mebibytes, help_heading = LIMITS)]
    pub(crate) kv_cache_mib: Option<u64>,
    /// Maximum number of answers that are generated at the same time on a machine.
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = value_parser!(u16).range(1..=256), help_heading = LIMITS)]
    pub(crate) batch: u16,
    /// Number of threads; by default one per CPU core. Answers do not depend on it.
    #[arg(long, value_name = "N", requires = "here", value_parser = value_parser!(u16).range(1..=1024), help_heading = LIMITS)]
    pub(crate) threads: Option<u16>,
    /// Device for --here: auto (the default), cpu or cuda:N. A GPU is used only if it passes a self-test,
    /// and gives the same results as the CPU.
    #[arg(long, value_name = "DEVICE", requires = "here", help_heading = LIMITS)]
    pub(crate) device: Option<DeviceChoice>,
}

/// A value of `--adapter`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct AdapterArg {
    pub(crate) name: Option<String>,
    pub(crate) directory: PathBuf,
}

/// Parses `[NAME=]DIRECTORY`. A directory whose path contains `=` can be given with a leading `./`.
pub(super) fn parse_adapter(text: &str) -> Result<AdapterArg, String> {
    let (name, directory) = match text.split_once('=') {
        Some((name, directory)) if !text.starts_with(['.', '/']) && !Path::new(name).has_root() => {
            (Some(name), directory)
        }
        _ => (None, text),
    };
    if name == Some("") || directory.is_empty() {
        return Err("expected a directory, or a name and a directory as in support=./lora".into());
    }
    Ok(AdapterArg { name: name.map(str::to_owned), directory: directory.into() })
}

/// Reads an origin in the form in which browsers send it.
pub(super) fn origin(text: &str) -> Result<String, String> {
    let text = text.strip_suffix('/').unwrap_or(text).to_ascii_lowercase();
    let default_port = [("http://", ":80"), ("https://", ":443")]
        .into_iter()
        .find(|(scheme, _)| text.starts_with(scheme));
    let text = default_port.and_then(|(_, port)| text.strip_suffix(port)).unwrap_or(&text);
    let is_host = |host: &str| !host.is_empty() && !host.contains(['/', '*', ' ', '?', '#', ',']);
    if text == "*"
        || text.split_once("://").is_some_and(|(scheme, host)| !scheme.is_empty() && is_host(host))
    {
        return Ok(text.to_owned());
    }
    Err("an origin is a scheme and a host with an optional port, as in http://localhost:3000"
        .to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_adapter_may_have_a_name() {
        for (text, name, directory) in [
            ("lora", None, "lora"),
            ("team/support=runs/rank=8", Some("team/support"), "runs/rank=8"),
            ("./rank=8", None, "./rank=8"),
        ] {
            let expected =
                AdapterArg { name: name.map(str::to_owned), directory: directory.into() };
            assert_eq!(parse_adapter(text), Ok(expected));
        }
        assert!(["", "=lora", "support="].iter().all(|text| parse_adapter(text).is_err()));
    }
}
