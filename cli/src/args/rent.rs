//! The options of `rent`, which starts a workspace.

use super::{job::parse_gpus, ssh::PortPair};
use clap::{Args, builder::NonEmptyStringValueParser};
use matrixai_client::{
    duration::{seconds, short_seconds},
    sizes::{gibibytes, mebibytes},
};
use std::path::PathBuf;

#[derive(Debug, Args)]
pub(crate) struct RentArgs {
    /// Container image of the workspace: a name such as python:3.12, a `docker save` archive, or an
    /// OCI directory.
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    pub(crate) image: String,
    /// Name of the job, visible to everyone.
    #[arg(long, default_value = "workspace")]
    pub(crate) name: String,
    /// Rent the best-value machine, billed by the second, for at most this many MAI, including
    /// fees. With 0, only machines that you own or already rent are used.
    #[arg(long, value_name = "MAI", default_value = "1")]
    pub(crate) budget: String,
    /// Maximum rental time, e.g. 30min or 8h [default: as long as the budget lasts].
    #[arg(long = "for", value_name = "TIME", value_parser = seconds)]
    pub(crate) for_s: Option<u64>,
    /// Stop the workspace after this time without a connection, CPU or GPU work, network traffic
    /// and file writes; 0 means never.
    #[arg(long, value_name = "TIME", default_value = "30min", value_parser = short_seconds)]
    pub(crate) idle: u32,
    /// Keep this directory, inside the working directory, for `fetch` or a later `rent --from`. It
    /// is saved every 20 s and when the workspace ends.
    #[arg(long, value_name = "DIR", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) keep: Option<String>,
    /// Start with the final save of this earlier workspace, and keep the directory again. Nothing
    /// is rented if it has no saved files.
    #[arg(long, value_name = "JOB")]
    pub(crate) from: Option<String>,
    /// Upload a file or directory and place it in the working directory; may be repeated.
    /// NAME=PATH places it under another name.
    #[arg(long, value_name = "PATH")]
    pub(crate) input: Vec<PathBuf>,
    /// Mount a volume; may be repeated. It is saved every 20 s and when the workspace ends, unless :ro
    /// at the end makes it read-only.
    #[arg(long, value_name = "NAME:/PATH")]
    pub(crate) volume: Vec<matrixai_client::volumes::VolumeMount>,
    /// Give the workspace internet access, on machines that allow it.
    #[arg(long)]
    pub(crate) internet: bool,
    /// Pass this variable from your environment as a secret; may be repeated.
    #[arg(long, value_name = "NAME")]
    pub(crate) secret: Vec<String>,
    /// Encrypt the workspace so that the coordinators cannot read it, and use only the machines of these owners:
    /// `self`, full account ids or public keys, separated by commas. `none` overrides the context's default.
    #[arg(long, value_name = "OWNER", value_delimiter = ',')]
    pub(crate) trust: Vec<String>,
    /// Number of CPU cores.
    #[arg(long, visible_alias = "cpus", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) cores: u32,
    /// Number of GPUs.
    #[arg(long, default_value_t = 0.0, value_parser = parse_gpus)]
    pub(crate) gpus: f64,
    /// Required memory of each GPU, such as 24GB. Implies one GPU unless --gpus is given.
    #[arg(long, value_name = "RANGE")]
    pub(crate) gpu_memory: Option<String>,
    /// Memory, e.g. 8GiB. The amount is reserved, and enforced as a limit where the machine
    /// supports that.
    #[arg(long = "memory", value_name = "SIZE", default_value = "0", value_parser = mebibytes)]
    pub(crate) memory_mib: u64,
    /// Disk space, e.g. 100GiB; a plain number means GiB [default: the machine's limit].
    #[arg(long = "disk", visible_alias = "disk-gib", value_name = "SIZE", default_value = "0", value_parser = gibibytes, hide_default_value = true)]
    pub(crate) disk_gib: u32,
    /// Query that the machine must match, e.g. 'region == "europe"'.
    #[arg(long = "where", value_name = "QUERY")]
    pub(crate) query: Option<String>,
    /// Forward a port on 127.0.0.1 to the workspace while the shell is open; may be repeated.
    #[arg(long = "port", value_name = "LOCAL:REMOTE", conflicts_with = "detach")]
    pub(crate) ports: Vec<PortPair>,
    /// Print the job id and exit, instead of opening a shell.
    #[arg(short, long)]
    pub(crate) detach: bool,
    /// Rent the machine without asking for confirmation.
    #[arg(short, long)]
    pub(crate) yes: bool,
}
