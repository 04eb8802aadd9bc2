//! The worker's settings, merged in this order: the shipped `default.toml`, the user's file,
//! `MATRIXAI__` environment variables, and flags. An unknown key is an error, since a misspelt
//! limit that was silently ignored could use more of the owner's machine than intended.

mod containers;
mod device;
mod telemetry;

pub use containers::Containers;
pub use device::WorkerDevice;
pub use telemetry::WorkerTelemetry;

use crate::{
    checking::NewBlockCheck,
    coordinators::{COORDINATORS_MAX, saved_addresses},
    hardware::VisibleGpus,
    invitation::parse_hex,
};
use matrixai_protocol::array::{GPUS_MAX, Resources, is_host};
pub use matrixai_transport::settings::ConfigError;
use matrixai_transport::{
    Dialer, ServerIdentity, TlsFiles,
    settings::{Variables, layered},
};
use serde::{Deserialize, Deserializer};
use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

/// The default settings file, which documents every setting.
pub const DEFAULTS: &str = include_str!("default.toml");
/// The file in the data directory that holds the CA certificate of a worker that has joined with a
/// context or a fingerprint. It applies if `tls.ca` is empty.
pub const AUTHORITY_FILE: &str = "cluster-ca.pem";
/// The upper bound of `artifacts.uploads_max`. Each concurrent upload holds one delta in memory.
const UPLOADS_MAX: usize = 64;
/// The smallest allowed value of the setting `gpu_limit`, the share of each GPU's time for
/// benchmarks.
const GPU_LIMIT_MIN: f64 = 0.01;
/// The smallest allowed non-zero value of the setting `own_share`, the share of idle time for solo
/// benchmark work units.
const OWN_SHARE_MIN: f64 = 0.01;

/// The complete configuration of a worker.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// The data directory, which holds all of this worker's persistent state.
    pub data: PathBuf,
    /// The `host:port` addresses of one or more coordinators.
    #[serde(deserialize_with = "list_or_csv")]
    pub join: Vec<String>,
    /// The required cluster ID in hex, or empty to accept the first cluster that answers.
    pub cluster: String,
    /// The key file of the owner's account, used for enrolment. Empty if there is none.
    pub owner_key: PathBuf,
    /// The ID in hex of the account that will enrol this machine, as an alternative to `owner_key`.
    /// Empty if there is none.
    pub owner_account: String,
    /// The invitation code in hex under which the owner sees the pending enrolment, or empty to
    /// generate one.
    pub invitation: String,
    /// The number of cores, possibly fractional, for drilling and training. A value of 0 leaves the
    /// data directory's `limit` file unchanged.
    pub cpu_limit: f64,
    /// The total number of cores that array tasks may use, or 0 for all.
    pub cores: u32,
    /// The accounts whose programs this machine runs.
    pub programs: Programs,
    /// Whether the machine takes part in drilling (verified benchmarking), which measures its
    /// speed.
    pub drills: bool,
    /// The share of idle time spent on benchmark work units that this machine computes alone, if
    /// the cluster produces blocks.
    pub own_share: f64,
    /// The block verifier. This is not a setting: the embedding program supplies it. Without it the
    /// machine writes no blocks.
    #[serde(skip)]
    pub block_check: Option<NewBlockCheck>,
    /// Whether GPUs may be used for verified benchmarks (drilling) and language models.
    pub gpus: bool,
    /// The device on which language models run.
    pub device: WorkerDevice,
    /// The share of each GPU's time used for drilling and language models, above 0 and at most 1.
    pub gpu_limit: f64,
    /// The GPUs that array tasks may use.
    #[serde(deserialize_with = "task_gpus")]
    pub task_gpus: TaskGpus,
    /// The custom resources that array tasks may use.
    #[serde(deserialize_with = "resources")]
    pub resources: TaskResources,
    /// The host name or address at which other machines reach this one. If empty, the local address
    /// of the connection to the coordinators is used.
    #[serde(deserialize_with = "host")]
    pub host: String,
    /// The machine's region, for orders that require one. It is reported once, at enrolment, and
    /// may be empty.
    pub region: String,
    /// The conditions under which the machine pauses or takes no new work.
    pub rest: PauseConfig,
    /// The TLS settings for connections to coordinators.
    pub tls: Tls,
    /// The logging settings.
    pub log: Log,
    /// The settings for metrics and traces.
    pub telemetry: WorkerTelemetry,
    /// The settings for the session with a coordinator.
    pub session: Session,
    /// The settings for the artifact cache and uploads.
    pub artifacts: Artifacts,
    /// The settings for downloading and caching base language models.
    pub models: Models,
    /// The container settings.
    pub containers: Containers,
    /// The settings for transfers from and to buyers' buckets.
    pub buckets: Buckets,
}

/// A machine's custom resources besides cores, memory and GPUs, such as `licence=2`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TaskResources(pub(crate) Resources);

/// The accounts whose programs a worker runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Programs {
    /// The worker runs no programs.
    None,
    /// The worker runs programs of the account that owns the machine.
    Owner,
    /// The worker runs programs of the owner and of accounts that rent the machine.
    Renters,
}

impl Programs {
    /// Whether this setting allows a program of a renter (`guest`), or otherwise of the machine's
    /// owner.
    pub(crate) fn allows(self, guest: bool) -> bool {
        self >= if guest { Self::Renters } else { Self::Owner }
    }

    /// Returns the name of this choice of accounts in the wire protocol.
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Owner => "owner",
            Self::Renters => "renters",
        }
    }
}

/// The GPUs that tasks may use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TaskGpus {
    /// Tasks may use all GPUs of the machine.
    All,
    /// Tasks may use the GPUs with these indices.
    Listed(Vec<u32>),
}

impl TaskGpus {
    /// Returns the indices of the allowed GPUs. Explicitly listed GPUs are assumed to exist, unless
    /// `CUDA_VISIBLE_DEVICES` hides them from the worker.
    pub(crate) fn indices(&self, visible: &VisibleGpus) -> Vec<u32> {
        match (self, visible) {
            (Self::All, VisibleGpus::All(count)) => (0..*count).collect(),
            (Self::All, VisibleGpus::Listed(seen)) => seen.iter().copied().collect(),
            (Self::Listed(indices), VisibleGpus::All(_)) => indices.clone(),
            (Self::Listed(indices), VisibleGpus::Listed(seen)) => {
                indices.iter().copied().filter(|number| seen.contains(number)).collect()
            }
        }
    }

    /// Parses `all`, `none`, or a comma-separated list of GPU indices.
    fn parse(text: &str) -> Option<Self> {
        match text.trim() {
            "all" => Some(Self::All),
            "none" => Some(Self::Listed(Vec::new())),
            list => {
                let indices: BTreeSet<u32> =
                    list.split(',').map(|n| n.trim().parse().ok()).collect::<Option<_>>()?;
                (indices.len() <= GPUS_MAX as usize)
                    .then(|| Self::Listed(indices.into_iter().collect()))
            }
        }
    }
}

/// The conditions under which a worker pauses or drains, in addition to `matrixai worker pause` and
/// `drain`.
#[derive(Debug, Clone, Copy, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PauseConfig {
    /// The hours of the day in which the worker accepts no new work, such as `08:00-18:00`. Empty
    /// for none.
    #[serde(deserialize_with = "hours")]
    pub hours: Option<Hours>,
    /// Whether the worker pauses while the machine runs on battery.
    pub pause_on_battery: bool,
    /// The worker pauses while a CPU sensor is hotter than this many °C. A value of 0 disables the
    /// check.
    pub pause_above_celsius: u32,
    /// The worker pauses until the machine has had no user activity for this many seconds. A value
    /// of 0 disables the check.
    pub pause_while_used_s: u32,
    /// Whether the worker pauses while another program computes on an NVIDIA GPU.
    pub pause_for_gpu_programs: bool,
    /// Whether the worker pauses while the machine's network connection is metered.
    pub pause_on_metered: bool,
    /// The number of seconds after paid work for which the worker may postpone the machine's idle sleep.
    /// With 0, it never does.
    pub keep_awake_s: u32,
}

/// A daily time range in minutes after local midnight. The range may span midnight.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hours {
    /// The first minute of the daily time range, counted from midnight.
    pub from: u16,
    /// The first minute after the daily time range, counted from midnight.
    pub to: u16,
}

impl Hours {
    /// Whether the daily time range contains a minute of the day.
    #[must_use]
    pub const fn contains(self, minute: u16) -> bool {
        if self.from <= self.to {
            self.from <= minute && minute < self.to
        } else {
            minute >= self.from || minute < self.to
        }
    }

    /// Parses a daily time range of the form `HH:MM-HH:MM`.
    fn parse(text: &str) -> Option<Self> {
        let minute = |text: &str| {
            let (hour, minute) = text.trim().split_once(':')?;
            let (hour, minute) = (hour.parse::<u16>().ok()?, minute.parse::<u16>().ok()?);
            (hour < 24 && minute < 60 || (hour, minute) == (24, 0)).then_some(hour * 60 + minute)
        };
        let (from, to) = text.split_once('-')?;
        Some(Self { from: minute(from)?, to: minute(to)? })
    }
}

/// The TLS settings for connections to coordinators.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Tls {
    /// The PEM certificate of the cluster's CA, or empty for plaintext on loopback.
    pub ca: PathBuf,
}

/// The logging settings.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Log {
    /// A log level or a list of `EnvFilter` directives.
    pub level: String,
}

/// The timing of the session with a coordinator.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Session {
    /// The initial delay in ms before reconnecting to a coordinator.
    pub backoff_ms_min: u64,
    /// The maximum delay in ms before reconnecting to a coordinator.
    pub backoff_ms_max: u64,
    /// The timeout in ms for connecting, for the reply to a hello message, and for each chunk of a
    /// transfer.
    pub timeout_ms: u64,
}

/// The settings for the artifact cache and uploads.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Artifacts {
    /// The maximum size of the local artifact cache in bytes.
    pub bytes_max: u64,
    /// The maximum number of concurrent uploads.
    pub uploads_max: usize,
    /// Whether the machine exchanges a job's files with the job's other machines.
    pub share: bool,
}

/// The settings for transfers from and to buyers' buckets.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Buckets {
    /// The private endpoints, as `host:port`, that jobs may reach.
    #[serde(deserialize_with = "list_or_csv")]
    pub endpoints: Vec<String>,
}

/// The settings for downloading and caching base models.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Models {
    /// The address of the model hub, or empty for the default.
    pub hub: String,
    /// A model cache shared with other programs, or empty for a private cache in the data
    /// directory.
    pub folder: PathBuf,
    /// The maximum size in bytes of the private model cache.
    pub bytes_max: u64,
}

impl Config {
    /// Loads and merges all configuration sources. `flags` are dotted keys with their values, e.g.
    /// `("join", "10.0.0.1:7600,10.0.0.2:7600")`.
    ///
    /// # Errors
    /// The [`ConfigError`] names the invalid key, and the file if there is one.
    pub fn load(file: Option<&Path>, flags: &[(&str, String)]) -> Result<Self, ConfigError> {
        Self::layered(file, None, flags)
    }

    /// Merges all sources like [`Config::load`], for a caller that changes the settings before it
    /// calls [`Config::complete`].
    ///
    /// # Errors
    /// Fails if the file is not valid TOML, or if a key is unknown or has the wrong type.
    pub fn merge(file: Option<&Path>, flags: &[(&str, String)]) -> Result<Self, ConfigError> {
        layered(DEFAULTS, file, None, flags)
    }

    /// Adds the addresses and the CA that the data directory remembers, unless they are set, and
    /// validates the result.
    ///
    /// # Errors
    /// The [`ConfigError`] names the invalid key.
    pub fn complete(mut self) -> Result<Self, ConfigError> {
        let (saved, authority) = (saved_addresses(&self.data), self.data.join(AUTHORITY_FILE));
        // The CA of a cluster that never answered says nothing about the next one that is tried.
        if self.tls.ca.as_os_str().is_empty() && !saved.is_empty() && authority.is_file() {
            self.tls.ca = authority;
        }
        if self.join.is_empty() {
            self.join = saved;
        }
        self.validate()?;
        Ok(self)
    }

    /// Returns the default settings with a data directory and coordinators, ignoring the
    /// environment. Intended for embedding and tests.
    ///
    /// # Errors
    /// See [`Config::load`].
    pub fn local(data: &Path, join: &[String]) -> Result<Self, ConfigError> {
        let flags = [("data", data.display().to_string()), ("join", join.join(","))];
        Self::layered(None, Some(Variables::new()), &flags)
    }

    fn layered(
        file: Option<&Path>,
        variables: Option<Variables>,
        flags: &[(&str, String)],
    ) -> Result<Self, ConfigError> {
        layered::<Self>(DEFAULTS, file, variables, flags)?.complete()
    }

    fn validate(&self) -> Result<(), ConfigError> {
        let invalid = |key, what: String| Err(ConfigError::Value { key, what });
        if self.data.as_os_str().is_empty() {
            return invalid(
                "data",
                "is missing: set it to the directory in which this worker stores its state"
                    .to_owned(),
            );
        }
        if self.join.is_empty() {
            let what = "is missing: give the address of any coordinator of the cluster, or the \
                        line of `matrixai login`, and the data directory will remember the cluster";
            return invalid("join", what.to_owned());
        }
        if self.join.len() > COORDINATORS_MAX {
            return invalid(
                "join",
                format!(
                    "lists {} coordinators, but at most {COORDINATORS_MAX} are allowed",
                    self.join.len()
                ),
            );
        }
        for (at, address) in self.join.iter().enumerate() {
            let port = address.rsplit_once(':').filter(|(host, _)| !host.is_empty());
            if !port.is_some_and(|(_, port)| port.parse::<u16>().is_ok_and(|port| port != 0)) {
                return invalid("join", format!("{address:?} is not a valid host:port"));
            }
            if self.join[..at].contains(address) {
                return invalid("join", format!("{address} is listed twice"));
            }
            if self.certificates().is_none() {
                let line = Dialer::default().target(address, ServerIdentity::Host);
                line.map_err(|error| ConfigError::Value { key: "join", what: error.to_string() })?;
            }
        }
        if !self.cluster.is_empty() && crate::identity::parse_hash(&self.cluster).is_none() {
            return invalid(
                "cluster",
                format!("{:?} is not a valid cluster ID: expected 64 hex digits", self.cluster),
            );
        }
        if !self.owner_account.is_empty() && parse_hex::<20>(&self.owner_account).is_none() {
            return invalid(
                "owner_account",
                format!(
                    "{:?} is not a valid account ID: expected 40 hex digits",
                    self.owner_account
                ),
            );
        }
        if !self.owner_account.is_empty() && !self.owner_key.as_os_str().is_empty() {
            return invalid(
                "owner_account",
                "cannot be combined with owner_key: set only one of the two".to_owned(),
            );
        }
        if !self.invitation.is_empty() && parse_hex::<8>(&self.invitation).is_none() {
            return invalid(
                "invitation",
                "is not a valid invitation: expected 16 hex digits".to_owned(),
            );
        }
        if self.cpu_limit != 0.0 {
            crate::throttle::check_limit(self.cpu_limit)
                .map_err(|what| ConfigError::Value { key: "cpu_limit", what: what.to_string() })?;
        }
        if !(GPU_LIMIT_MIN..=1.0).contains(&self.gpu_limit) {
            return invalid(
                "gpu_limit",
                format!(
                    "{} is not a valid share of a GPU's time: use {GPU_LIMIT_MIN} to 1",
                    self.gpu_limit
                ),
            );
        }
        if self.own_share != 0.0 && !(OWN_SHARE_MIN..=1.0).contains(&self.own_share) {
            return invalid(
                "own_share",
                format!(
                    "{} is not a valid share of idle time: use 0, or {OWN_SHARE_MIN} to 1",
                    self.own_share
                ),
            );
        }
        if self.region.len() > crate::hardware::TEXT_BYTES_MAX {
            return invalid(
                "region",
                format!(
                    "is {} bytes long, but at most {} are allowed",
                    self.region.len(),
                    crate::hardware::TEXT_BYTES_MAX
                ),
            );
        }
        if self.session.backoff_ms_min == 0
            || self.session.backoff_ms_max < self.session.backoff_ms_min
        {
            return invalid(
                "session.backoff_ms_max",
                "must be at least backoff_ms_min, which must be above 0".to_owned(),
            );
        }
        if self.session.timeout_ms == 0 {
            return invalid("session.timeout_ms", "must be above 0".to_owned());
        }
        if self.artifacts.bytes_max == 0 {
            return invalid("artifacts.bytes_max", "must be above 0".to_owned());
        }
        if !(1..=UPLOADS_MAX).contains(&self.artifacts.uploads_max) {
            return invalid("artifacts.uploads_max", format!("must be 1 to {UPLOADS_MAX}"));
        }
        self.telemetry.validate()?;
        if let Some(endpoint) =
            self.buckets.endpoints.iter().find(|of| matrixai_buckets::parse_endpoint(of).is_none())
        {
            return Err(ConfigError::Value {
                key: "buckets.endpoints",
                what: format!("write HOST:PORT instead of {endpoint:?}"),
            });
        }
        self.containers.validate()
    }
}

impl Config {
    /// Returns the TLS certificate files, or `None` if connections use plaintext.
    pub(crate) fn certificates(&self) -> Option<TlsFiles> {
        let ca = self.tls.ca.clone();
        (!ca.as_os_str().is_empty()).then_some(TlsFiles { ca, own: None })
    }
}

fn hours<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Hours>, D::Error> {
    let text = String::deserialize(from)?;
    if text.is_empty() {
        return Ok(None);
    }
    let hours = Hours::parse(&text).filter(|hours| hours.from != hours.to);
    let invalid = || {
        serde::de::Error::custom(format!(
            "{text:?} is not a valid range of hours: write it like 08:00-18:00"
        ))
    };
    hours.map(Some).ok_or_else(invalid)
}

fn task_gpus<'de, D: Deserializer<'de>>(from: D) -> Result<TaskGpus, D::Error> {
    let text = String::deserialize(from)?;
    let invalid = || {
        serde::de::Error::custom(format!(
            "{text:?} is not a valid list of GPUs: write all, none, or numbers like 0,2"
        ))
    };
    TaskGpus::parse(&text).ok_or_else(invalid)
}

fn host<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    let text = String::deserialize(from)?;
    let invalid = || {
        serde::de::Error::custom(format!(
            "host = {text:?}: give one name or address, without a port"
        ))
    };
    if is_host(&text) { Ok(text) } else { Err(invalid()) }
}

fn resources<'de, D: Deserializer<'de>>(from: D) -> Result<TaskResources, D::Error> {
    let text = String::deserialize(from)?;
    matrixai_tasks::parse_resources(&text).map(TaskResources).map_err(serde::de::Error::custom)
}

/// Deserialises a list or a comma-separated string, because environment variables and flags cannot
/// hold lists.
fn list_or_csv<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Either {
        List(Vec<String>),
        Text(String),
    }
    let split = |text: &str| -> Vec<String> {
        text.split(',').map(str::trim).filter(|part| !part.is_empty()).map(str::to_owned).collect()
    };
    Ok(match Either::deserialize(from)? {
        Either::List(list) => list.iter().flat_map(|text| split(text)).collect(),
        Either::Text(text) => split(&text),
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
