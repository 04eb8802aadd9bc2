//! Starts the coordinators of a test's cluster and bootstraps it.

use super::{COORDINATOR, Cluster, Process};
use serde_json::Value;
use std::env;

/// The environment variable that sets the number of coordinators for tests that ask for none.
/// `.ci/full` sets it to 3, which covers forwarding and replication in every test.
const DEFAULT_SIZE: &str = "MATRIXAI_TEST_COORDINATORS";

/// The options of a cluster. By default it has one coordinator, no TLS and no dispute period, and
/// only the test's own small work units measure its machines.
#[derive(Debug)]
#[must_use]
pub struct ClusterBuilder {
    coordinators: usize,
    tls: bool,
    measuring: bool,
    dispute_s: u64,
    config: Option<String>,
    flags: Vec<String>,
}

impl Cluster {
    pub fn builder() -> ClusterBuilder {
        let coordinators = env::var(DEFAULT_SIZE).map_or(1, |size| {
            size.parse().unwrap_or_else(|_| panic!("{DEFAULT_SIZE} must be a number, not {size:?}"))
        });
        let (config, flags) = (None, Vec::new());
        ClusterBuilder { coordinators, tls: false, measuring: false, dispute_s: 0, config, flags }
    }

    /// Starts a cluster with the default options.
    pub fn start() -> Self {
        Self::builder().start()
    }

    /// Starts three coordinators, for a test that disturbs or compares them.
    pub fn start_replicated() -> Self {
        Self::builder().replicated().start()
    }

    /// Creates the certificate authority with `matrixai certs`, and makes every command trust it.
    pub(super) fn create_ca(&mut self) -> String {
        let ca = self.path_of(&self.run(&["certs", "ca"])["certificate"]);
        self.ca.insert(ca).clone()
    }

    /// Creates the key and the certificate of a coordinator, and returns its TLS options.
    pub(super) fn certify(&self, directory: &str, host: &str) -> Vec<String> {
        let key = self.run(&["coordinator", "key", "--data", &format!("{directory}/data")]);
        let made = self.run(&["certs", "node", key["node_key"].as_str().unwrap(), "--host", host]);
        vec![
            format!("--tls-ca={}", self.ca.as_ref().unwrap()),
            format!("--tls-cert={}", self.path_of(&made["certificate"])),
            format!("--tls-key={}", self.path_of(&made["key"])),
        ]
    }

    fn path_of(&self, printed: &Value) -> String {
        self.home.path().join(printed.as_str().unwrap()).display().to_string()
    }
}

impl ClusterBuilder {
    /// Asks for three coordinators. They are idle most of the time, and still take several times
    /// the CPU time of one.
    pub fn replicated(self) -> Self {
        Self { coordinators: 3, ..self }
    }

    pub fn tls(self) -> Self {
        Self { tls: true, ..self }
    }

    /// Lets the cluster benchmark its machines automatically, which runs dozens of units that each
    /// take seconds on a throttled core.
    pub fn measuring(self) -> Self {
        Self { measuring: true, ..self }
    }

    /// Keeps the machines' earnings locked for this many seconds.
    pub fn dispute_s(self, dispute_s: u64) -> Self {
        Self { dispute_s, ..self }
    }

    /// Sets the coordinators' configuration, which [`Cluster::configure`] can change later.
    pub fn config(self, config: &str) -> Self {
        Self { config: Some(config.to_owned()), ..self }
    }

    /// Adds flags for `cluster init`.
    pub fn flags(mut self, flags: &[&str]) -> Self {
        self.flags.extend(flags.iter().map(|flag| (*flag).to_owned()));
        self
    }

    pub fn start(self) -> Cluster {
        self.start_behind(str::to_owned)
    }

    /// Starts a cluster in which each coordinator advertises the address that `proxy` returns for
    /// its real one.
    pub fn start_behind(self, proxy: impl Fn(&str) -> String) -> Cluster {
        let mut cluster = Cluster::empty();
        let config = self.config.as_ref().map(|config| cluster.configure(config));
        if self.tls {
            cluster.create_ca();
        }
        for number in 1..=self.coordinators {
            let directory = format!("coordinator-{number}");
            let mut options =
                if self.tls { cluster.certify(&directory, "127.0.0.1") } else { Vec::new() };
            options.extend(config.iter().map(|file| format!("--config={}", file.display())));
            let args = Vec::from_iter(
                COORDINATOR.into_iter().chain(options.iter().map(|option| &**option)),
            );
            cluster.coordinators.push(Process::start(&cluster.home.path().join(directory), &args));
        }
        self.init(cluster, proxy)
    }

    /// Bootstraps the coordinators that a cluster has already started.
    pub(super) fn init(self, mut cluster: Cluster, proxy: impl Fn(&str) -> String) -> Cluster {
        let admin = cluster.run(&["account", "key", "--key", "operator.key"]);
        let line = format!(
            "cluster init --test --beat-ms 200 --stake 0 --dispute-s {} --admin {}",
            self.dispute_s,
            admin["key"].as_str().unwrap()
        );
        let nodes = Vec::from_iter(cluster.coordinators.iter().map(|node| {
            format!("{}@{}@{}", node.text("node_key"), proxy(&node.text("grpc")), node.text("web"))
        }));
        let mut init = Vec::from_iter(line.split(' '));
        init.extend((!self.measuring).then_some("--no-measuring"));
        init.extend(self.flags.iter().map(String::as_str));
        init.extend(nodes.iter().flat_map(|node| ["--node", node]));
        cluster.run(&init);
        cluster.drills_on_request = !self.measuring;
        cluster
    }
}
