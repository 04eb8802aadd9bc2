//! A cluster that is large enough to tolerate a dishonest coordinator.

use super::{COORDINATOR, Cluster, Process};

impl Cluster {
    /// Bootstraps four coordinators with `--tolerate F`, whose administrators are `operator.key` and `second.key`.
    /// The coordinators keep only ten entries before a snapshot.
    pub fn bootstrap_four(tolerate: &str) -> Self {
        let mut cluster = Self::empty();
        cluster.configure("[snapshots]\ntail_entries = 10\n");
        (0..4).for_each(|_| cluster.start_coordinator(&[]));
        let second = cluster.run(&["account", "key", "--key", "second.key"]);
        let flags = format!(
            "--tolerate {tolerate} --voter-notice 2s --admin-threshold 2 --admin {}",
            second["key"].as_str().unwrap()
        );
        Self::builder().flags(&Vec::from_iter(flags.split(' '))).init(cluster, str::to_owned)
    }

    /// Starts four coordinators with this configuration, which the caller bootstraps with `--no-measuring`.
    pub fn four_waiting(config: &str) -> Self {
        let mut cluster = Self { drills_on_request: true, ..Self::empty() };
        cluster.configure(config);
        (0..4).for_each(|_| cluster.start_coordinator(&[]));
        cluster
    }

    /// Starts a further coordinator with the cluster's configuration file.
    pub fn start_coordinator(&mut self, flags: &[&str]) {
        let directory =
            self.home.path().join(format!("coordinator-{}", self.coordinators.len() + 1));
        let args = [&COORDINATOR[..], &["--config", "../coordinator.toml"], flags].concat();
        self.coordinators.push(Process::start(&directory, &args));
    }

    /// Proposes a change as the first administrator, and approves it as the second.
    pub fn decide(&self, args: &[&str]) {
        let proposed = self.run(&[args, &["--key", "operator.key"]].concat());
        self.run(&[
            "admin",
            "approve",
            proposed["proposal"].as_str().unwrap(),
            "--key",
            "second.key",
        ]);
    }
}
