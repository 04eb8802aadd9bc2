//! Settings of a worker, in layers: the shipped `default.toml`, the user's file, `MATRIXAI__` environment variables,
//! flags. A key nobody knows is an error, since a misspelt limit that is silently ignored uses somebody's whole core.

mod containers;
mod watching;

pub use containers::Containers;
pub use watching::Watching;

use crate::{
    checking::NewBlockCheck,
    coordinators::{COORDINATORS_MAX, remembered},
    hardware::Cards,
    invitation::of_hex,
};
use matrixai_protocol::array::{GPUS_MAX, Resources, check_resources, is_host};
pub use matrixai_transport::settings::ConfigError;
use matrixai_transport::{
    Callee, Dialer, Files,
    settings::{Variables, layered},
};
use serde::{Deserialize, Deserializer};
use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

/// Every setting with its default, and what it means.
pub const DEFAULTS: &str = include_str!("default.toml");
/// Most uploads beside the computing: each holds one delta in memory.
const UPLOADS_MAX: usize = 64;
/// Smallest share of a GPU's time.
const GPU_LIMIT_MIN: f64 = 0.01;
/// Least share of idle time for own units, but for none.
const OWN_SHARE_MIN: f64 = 0.01;

/// Everything a worker can be told.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// Folder that holds everything this worker keeps.
    pub data: PathBuf,
    /// `host:port` of coordinators, at least one.
    #[serde(deserialize_with = "listed")]
    pub join: Vec<String>,
    /// Cluster id in hex that the worker insists on; empty for the first that answers.
    pub cluster: String,
    /// Key file of the owner's account, for the enrolment; empty for none.
    pub owner_key: PathBuf,
    /// Instead, the id of the account that is to enrol it, in hex; empty for none.
    pub owner_account: String,
    /// What that account sees it waiting under, in hex; empty to make something up.
    pub invitation: String,
    /// Cores for drilling and training, also a part of one; 0 leaves the data folder's `limit` file as it is.
    pub cpu_limit: f64,
    /// Cores that arrays' tasks may use together; 0: all.
    pub cores: u32,
    /// Whose programs it runs.
    pub programs: Programs,
    /// Whether it drills, which measures it.
    pub drills: bool,
    /// Share of its idle time that goes to units of its own, where the cluster has blocks.
    pub own_share: f64,
    /// No setting: the program around the worker puts it here. Without it the machine writes no blocks.
    #[serde(skip)]
    pub block_check: Option<NewBlockCheck>,
    /// Whether GPUs may drill.
    pub gpus: bool,
    /// Share of each GPU's time for drilling, above 0 and at most 1.
    pub gpu_limit: f64,
    /// GPUs that arrays' tasks may use.
    #[serde(deserialize_with = "task_gpus")]
    pub task_gpus: TaskGpus,
    /// What else arrays' tasks may use.
    #[serde(deserialize_with = "resources")]
    pub resources: TaskResources,
    /// Under which name or address others reach this machine; empty for the address that it speaks to the coordinators from.
    #[serde(deserialize_with = "host")]
    pub host: String,
    /// Where the machine stands, for orders that ask for it (told once, at the enrolment); empty to say nothing.
    pub region: String,
    /// When it does not work.
    pub rest: Rest,
    /// Trust in coordinators.
    pub tls: Tls,
    /// Logging.
    pub log: Log,
    /// Metrics and traces.
    pub telemetry: Watching,
    /// The session with a coordinator.
    pub session: Session,
    /// Artifacts on this disk and on their way.
    pub artifacts: Artifacts,
    /// Base models of language models.
    pub models: Models,
    /// Containers.
    pub containers: Containers,
}

/// What a machine has besides cores, memory and GPUs, such as `licence=2`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TaskResources(pub(crate) Resources);

/// Whose programs a worker runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Programs {
    /// Nobody's.
    None,
    /// Those of the account that owns the machine.
    Owner,
    /// Those of who rents it, too.
    Renters,
}

impl Programs {
    /// Whether they include those of a guest, or else of the machine's owner.
    pub(crate) fn admit(self, guest: bool) -> bool {
        self >= if guest { Self::Renters } else { Self::Owner }
    }

    /// The wire's name.
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Owner => "owner",
            Self::Renters => "renters",
        }
    }
}

/// GPUs that tasks may use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TaskGpus {
    /// As many as there are.
    All,
    /// Those with these numbers.
    These(Vec<u32>),
}

impl TaskGpus {
    /// Their numbers on a machine with these GPUs. Whoever names some is believed that they are there, but not against what hides them.
    pub(crate) fn numbers(&self, there: &Cards) -> Vec<u32> {
        match (self, there) {
            (Self::All, Cards::All(count)) => (0..*count).collect(),
            (Self::All, Cards::These(seen)) => seen.iter().copied().collect(),
            (Self::These(numbers), Cards::All(_)) => numbers.clone(),
            (Self::These(numbers), Cards::These(seen)) => {
                numbers.iter().copied().filter(|number| seen.contains(number)).collect()
            }
        }
    }

    /// `all`, `none`, or numbers with commas.
    fn parse(text: &str) -> Option<Self> {
        match text.trim() {
            "all" => Some(Self::All),
            "none" => Some(Self::These(Vec::new())),
            list => {
                let numbers: BTreeSet<u32> = list.split(',').map(|n| n.trim().parse().ok()).collect::<Option<_>>()?;
                (numbers.len() <= GPUS_MAX as usize).then(|| Self::These(numbers.into_iter().collect()))
            }
        }
    }
}

/// When a worker does not work, besides what `matrixai worker pause` and `drain` tell it.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rest {
    /// Hours of the day in which it takes nothing new, `08:00-18:00`; empty for none.
    #[serde(deserialize_with = "hours")]
    pub hours: Option<Hours>,
    /// Whether it is paused while the machine runs on its battery.
    pub pause_on_battery: bool,
    /// It is paused while a sensor of the processor is hotter than this, °C; 0: never.
    pub pause_above_celsius: u32,
    /// It is paused until nobody has used the machine for so long, seconds; 0: people are no reason.
    pub pause_while_used_s: u32,
    /// Whether it is paused while another program computes on an NVIDIA GPU.
    pub pause_for_gpu_programs: bool,
    /// Whether it is paused while the machine's connection is metered.
    pub pause_on_metered: bool,
}

/// A part of every day, in minutes from midnight by the machine's clock; it may go over midnight.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hours {
    /// Its first minute.
    pub from: u16,
    /// The minute behind its last.
    pub to: u16,
}

impl Hours {
    /// Whether a minute of the day is in it.
    #[must_use]
    pub const fn contains(self, minute: u16) -> bool {
        if self.from <= self.to {
            self.from <= minute && minute < self.to
        } else {
            minute >= self.from || minute < self.to
        }
    }

    /// From `HH:MM-HH:MM`.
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

/// Trust in coordinators.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Tls {
    /// Certificate (PEM) of the cluster's CA; empty for plaintext on loopback.
    pub ca: PathBuf,
}

/// Logging.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Log {
    /// A level or an env-filter list.
    pub level: String,
}

/// The session with a coordinator; milliseconds.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Session {
    /// First pause before another dial.
    pub backoff_ms_min: u64,
    /// Longest pause before another dial.
    pub backoff_ms_max: u64,
    /// Longest wait for a dial, a hello's answer or a chunk.
    pub timeout_ms: u64,
}

/// Artifacts on this disk and on their way.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Artifacts {
    /// Most bytes kept on this disk.
    pub bytes_max: u64,
    /// Most uploads at a time.
    pub uploads_max: usize,
}

/// Where base models come from, and where they are kept.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Models {
    /// Address of the hub; empty: the usual one.
    pub hub: String,
    /// A cache that others use, too; empty: one in the data folder.
    pub folder: PathBuf,
    /// Most bytes in the latter.
    pub bytes_max: u64,
}

impl Config {
    /// Reads all layers. `flags` are dotted keys with their values, e.g. `("join", "10.0.0.1:7600,10.0.0.2:7600")`.
    ///
    /// # Errors
    /// [`ConfigError`] names the key, and the file where there is one.
    pub fn load(file: Option<&Path>, flags: &[(&str, String)]) -> Result<Self, ConfigError> {
        Self::layered(file, None, flags)
    }

    /// The shipped settings with a data folder and coordinators, whatever the environment says: for embedding and tests.
    ///
    /// # Errors
    /// As [`Config::load`].
    pub fn local(data: &Path, join: &[String]) -> Result<Self, ConfigError> {
        let flags = [("data", data.display().to_string()), ("join", join.join(","))];
        Self::layered(None, Some(Variables::new()), &flags)
    }

    fn layered(
        file: Option<&Path>,
        variables: Option<Variables>,
        flags: &[(&str, String)],
    ) -> Result<Self, ConfigError> {
        let mut config: Self = layered(DEFAULTS, file, variables, flags)?;
        if config.join.is_empty() {
            config.join = remembered(&config.data);
        }
        config.validate()?;
        Ok(config)
    }

    fn validate(&self) -> Result<(), ConfigError> {
        let wrong = |key, what: String| Err(ConfigError::Value { key, what });
        if self.data.as_os_str().is_empty() {
            return wrong("data", "is missing: the folder that this worker keeps everything in".to_owned());
        }
        if self.join.is_empty() {
            let what = "is missing: any of the cluster's coordinators will do, and the data folder remembers them all";
            return wrong("join", what.to_owned());
        }
        if self.join.len() > COORDINATORS_MAX {
            return wrong("join", format!("names {} coordinators, at most {COORDINATORS_MAX}", self.join.len()));
        }
        for (at, address) in self.join.iter().enumerate() {
            let port = address.rsplit_once(':').filter(|(host, _)| !host.is_empty());
            if !port.is_some_and(|(_, port)| port.parse::<u16>().is_ok_and(|port| port != 0)) {
                return wrong("join", format!("{address:?} is no host:port"));
            }
            if self.join[..at].contains(address) {
                return wrong("join", format!("{address} is named twice"));
            }
            if self.certificates().is_none() {
                let line = Dialer::default().line(address, Callee::Host);
                line.map_err(|error| ConfigError::Value { key: "join", what: error.to_string() })?;
            }
        }
        if !self.cluster.is_empty() && crate::identity::parse_hash(&self.cluster).is_none() {
            return wrong("cluster", format!("{:?} is no cluster id: 64 hex digits", self.cluster));
        }
        if !self.owner_account.is_empty() && of_hex::<20>(&self.owner_account).is_none() {
            return wrong("owner_account", format!("{:?} is no account's id: 40 hex digits", self.owner_account));
        }
        if !self.owner_account.is_empty() && !self.owner_key.as_os_str().is_empty() {
            return wrong(
                "owner_account",
                "is for a worker without its owner's key file: name one of the two".to_owned(),
            );
        }
        if !self.invitation.is_empty() && of_hex::<8>(&self.invitation).is_none() {
            return wrong("invitation", "is no invitation: 16 hex digits".to_owned());
        }
        if self.cpu_limit != 0.0 {
            crate::pace::check_limit(self.cpu_limit)
                .map_err(|what| ConfigError::Value { key: "cpu_limit", what: what.to_string() })?;
        }
        if !(GPU_LIMIT_MIN..=1.0).contains(&self.gpu_limit) {
            return wrong("gpu_limit", format!("{} is no share of a GPU's time: {GPU_LIMIT_MIN} to 1", self.gpu_limit));
        }
        if self.own_share != 0.0 && !(OWN_SHARE_MIN..=1.0).contains(&self.own_share) {
            return wrong(
                "own_share",
                format!("{} is no share of idle time: 0, or {OWN_SHARE_MIN} to 1", self.own_share),
            );
        }
        if self.region.len() > crate::hardware::TEXT_BYTES_MAX {
            return wrong(
                "region",
                format!("{} bytes, at most {}", self.region.len(), crate::hardware::TEXT_BYTES_MAX),
            );
        }
        if self.session.backoff_ms_min == 0 || self.session.backoff_ms_max < self.session.backoff_ms_min {
            return wrong("session.backoff_ms_max", "must be at least backoff_ms_min, and that above 0".to_owned());
        }
        if self.session.timeout_ms == 0 {
            return wrong("session.timeout_ms", "0 ms would never reach anybody".to_owned());
        }
        if self.artifacts.bytes_max == 0 {
            return wrong("artifacts.bytes_max", "0 bytes would keep nothing".to_owned());
        }
        if !(1..=UPLOADS_MAX).contains(&self.artifacts.uploads_max) {
            return wrong("artifacts.uploads_max", format!("must be 1 to {UPLOADS_MAX}"));
        }
        self.telemetry.validate()?;
        self.containers.validate()
    }
}

impl Config {
    /// The files of TLS; none where plaintext is spoken.
    pub(crate) fn certificates(&self) -> Option<Files> {
        let ca = self.tls.ca.clone();
        (!ca.as_os_str().is_empty()).then_some(Files { ca, own: None })
    }
}

fn hours<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Hours>, D::Error> {
    let text = String::deserialize(from)?;
    if text.is_empty() {
        return Ok(None);
    }
    let hours = Hours::parse(&text).filter(|hours| hours.from != hours.to);
    let wrong = || serde::de::Error::custom(format!("{text:?} are no hours: write them like 08:00-18:00"));
    hours.map(Some).ok_or_else(wrong)
}

fn task_gpus<'de, D: Deserializer<'de>>(from: D) -> Result<TaskGpus, D::Error> {
    let text = String::deserialize(from)?;
    let wrong = || serde::de::Error::custom(format!("{text:?} names no GPUs: write all, none, or numbers like 0,2"));
    TaskGpus::parse(&text).ok_or_else(wrong)
}

fn host<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    let text = String::deserialize(from)?;
    let wrong = || serde::de::Error::custom(format!("host = {text:?}: give one name or address, without a port"));
    if is_host(&text) { Ok(text) } else { Err(wrong()) }
}

fn resources<'de, D: Deserializer<'de>>(from: D) -> Result<TaskResources, D::Error> {
    let text = String::deserialize(from)?;
    parse_resources(&text).map(TaskResources).map_err(serde::de::Error::custom)
}

/// Reads `licence=2,radio=1`; nothing of an empty text.
///
/// # Errors
/// Says what is no resource.
pub fn parse_resources(text: &str) -> Result<Resources, String> {
    let mut resources = Resources::new();
    for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        let one = part.split_once('=').and_then(|(name, amount)| Some((name.trim(), amount.trim().parse().ok()?)));
        let (name, amount) =
            one.ok_or_else(|| format!("{part:?} is no resource: write NAME=AMOUNT, like licence=2"))?;
        if resources.insert(name.to_owned(), amount).is_some() {
            return Err(format!("the resource {name:?} is there twice"));
        }
    }
    check_resources(&resources).map_err(|error| error.to_string())?;
    Ok(resources)
}

/// A list, or one string with commas: variables and flags cannot hold lists.
fn listed<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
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
mod tests {
    use super::*;
    use std::fs;

    fn load(toml: &str, variables: &[(&str, &str)], flags: &[(&str, &str)]) -> Result<Config, ConfigError> {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("worker.toml");
        fs::write(&file, toml).unwrap();
        let variables = variables.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        let flags: Vec<_> = flags.iter().map(|(key, value)| (*key, (*value).to_owned())).collect();
        Config::layered(Some(&file), Some(variables), &flags)
    }

    fn refused(toml: &str) -> String {
        load(toml, &[], &[]).unwrap_err().to_string()
    }

    #[test]
    fn later_layers_win() {
        let toml = "data = \"/a\"\njoin = [\"127.0.0.1:1\", \"127.0.0.1:2\"]\n[session]\ntimeout_ms = 5\n";
        let config = load(toml, &[], &[]).unwrap();
        assert_eq!(config.join, ["127.0.0.1:1", "127.0.0.1:2"]);
        let variables = [("MATRIXAI__JOIN", "127.0.0.1:3,127.0.0.1:4"), ("MATRIXAI__SESSION__TIMEOUT_MS", "6")];
        let config = load(toml, &variables, &[("cpu_limit", "0.25"), ("data", "/b")]).unwrap();
        assert_eq!(config.join, ["127.0.0.1:3", "127.0.0.1:4"]);
        assert_eq!((config.cpu_limit, config.session.timeout_ms), (0.25, 6));
        assert_eq!(config.data, Path::new("/b"));
    }

    #[test]
    fn unknown_keys_are_refused_in_every_layer() {
        assert!(refused("data = \"/a\"\njoin = \"127.0.0.1:1\"\nspeed = 1\n").contains("speed"));
        assert!(refused("data = \"/a\"\njoin = \"127.0.0.1:1\"\n[log]\ncolour = 1\n").contains("colour"));
        let error = load("data = \"/a\"\njoin = \"127.0.0.1:1\"\n", &[("MATRIXAI__CPU_LIMMIT", "1")], &[]).unwrap_err();
        assert!(error.to_string().contains("cpu_limmit"), "{error}");
    }

    #[test]
    fn values_that_cannot_work_are_named() {
        assert!(refused("join = \"127.0.0.1:1\"\n").contains("data"));
        assert!(refused("data = \"/a\"\n").contains("join"));
        assert!(refused("data = \"/a\"\njoin = \"127.0.0.1:1, 127.0.0.1:1\"\n").contains("twice"));
        assert!(refused("data = \"/a\"\njoin = \"h\"\n").contains("host:port"));
        assert!(refused("data = \"/a\"\njoin = \"h:0\"\n").contains("host:port"));
        assert!(refused("data = \"/a\"\njoin = \"127.0.0.1:1\"\ncpu_limit = 1025\n").contains("cpu_limit"));
        assert!(refused("data = \"/a\"\njoin = \"127.0.0.1:1\"\ncpu_limit = -1.0\n").contains("cpu_limit"));
        assert!(refused("data = \"/a\"\njoin = \"127.0.0.1:1\"\nown_share = 1.5\n").contains("own_share"));
        assert!(refused("data = \"/a\"\njoin = \"127.0.0.1:1\"\ngpu_limit = 0.0\n").contains("gpu_limit"));
        assert!(refused("data = \"/a\"\njoin = \"127.0.0.1:1\"\ncluster = \"ab\"\n").contains("cluster"));
        assert!(
            refused("data = \"/a\"\njoin = \"127.0.0.1:1\"\n[artifacts]\nuploads_max = 0\n").contains("uploads_max")
        );
    }

    #[test]
    fn the_shipped_settings_need_only_a_folder_and_an_address() {
        let config = Config::local(Path::new("/a"), &["127.0.0.1:1".to_owned()]).unwrap();
        assert_eq!((config.cpu_limit, config.artifacts.uploads_max), (0.0, 4));
    }

    #[test]
    fn tasks_may_use_some_cards() {
        let toml = |gpus: &str| format!("data = \"/a\"\njoin = \"127.0.0.1:1\"\ntask_gpus = \"{gpus}\"\n");
        let numbers = |gpus: &str, there: &Cards| load(&toml(gpus), &[], &[]).unwrap().task_gpus.numbers(there);
        let all = ["all", "none", "3, 1,3"].map(|gpus| numbers(gpus, &Cards::All(2)));
        assert_eq!(all, [vec![0, 1], vec![], vec![1, 3]]);
        let seen = Cards::These([1, 2].into());
        assert_eq!(["all", "3, 1,3"].map(|gpus| numbers(gpus, &seen)), [vec![1, 2], vec![1]]);
        for wrong in ["", "1;2", "-1", "every"] {
            assert!(refused(&toml(wrong)).contains("like 0,2"), "{wrong}");
        }
    }

    #[test]
    fn a_machine_may_have_other_resources() {
        let toml = |text: &str| format!("data = \"/a\"\njoin = \"127.0.0.1:1\"\nresources = \"{text}\"\n");
        let found = load(&toml("licence = 2, radio=1"), &[], &[]).unwrap().resources.0;
        assert_eq!(found, [("licence".to_owned(), 2), ("radio".to_owned(), 1)].into());
        for (wrong, why) in [
            ("licence", "like licence=2"),
            ("a=x", "like licence=2"),
            ("a=1,a=2", "twice"),
            ("A=1", "a-z"),
            ("a=0", "1 to"),
        ] {
            assert!(refused(&toml(wrong)).contains(why), "{wrong}");
        }
    }

    #[test]
    fn hours_may_go_over_midnight() {
        let toml = |hours: &str| format!("data = \"/a\"\njoin = \"127.0.0.1:1\"\n[rest]\nhours = \"{hours}\"\n");
        let within = |hours: &str, minutes: [u16; 3]| {
            let hours = load(&toml(hours), &[], &[]).unwrap().rest.hours.unwrap();
            minutes.map(|minute| hours.contains(minute))
        };
        assert_eq!(within("08:00-18:30", [479, 480, 1_109]), [false, true, true]);
        assert_eq!(within("08:00-18:30", [1_110, 0, 1_439]), [false; 3]);
        assert_eq!(within("22:00-07:00", [1_320, 0, 420]), [true, true, false]);
        assert_eq!(within("22:00-24:00", [1_439, 0, 1_319]), [true, false, false]);
        assert!(load(&toml(""), &[], &[]).unwrap().rest.hours.is_none());
        for wrong in ["8-18", "08:00", "25:00-26:00", "08:60-09:00", "08:00-08:00", "-"] {
            assert!(refused(&toml(wrong)).contains("08:00-18:00"), "{wrong}");
        }
    }

    #[test]
    fn coordinators_elsewhere_need_tls() {
        let elsewhere = "data = \"/a\"\njoin = \"127.0.0.1:1,192.0.2.1:7600\"\n";
        let refused = load(elsewhere, &[], &[]).unwrap_err().to_string();
        assert!(refused.contains("192.0.2.1:7600") && refused.contains("need TLS"), "{refused}");
        let config = load(elsewhere, &[("MATRIXAI__TLS__CA", "ca.pem")], &[]).unwrap();
        assert_eq!(config.certificates(), Some(Files { ca: "ca.pem".into(), own: None }));
    }
}
