//! A cluster with TLS that is founded with join tokens. Each coordinator has a directory of its
//! own, and no file is copied between them.

use super::{COORDINATOR, PROGRAM, Process, person::Person, until};
use matrixai_client::rpc;
use matrixai_proto::v1::{GetInstallerRequest, cluster_client::ClusterClient};
use matrixai_transport::ServerIdentity;
use serde_json::Value;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

pub struct Founded {
    pub coordinators: Vec<Process>,
    /// The user on the first coordinator's machine, whose `account.key` is the administrator's.
    pub operator: Person,
    /// The `ADDRESS#FINGERPRINT` that `cluster init` printed.
    pub login: String,
    pub home: TempDir,
}

impl Founded {
    /// Starts only the first coordinator of a cluster, with additional options.
    pub fn first(options: &[&str]) -> Self {
        let home = tempfile::tempdir().unwrap();
        let operator = Person::newcomer(home.path(), "coordinator-1");
        let first = Process::start(&operator.directory, &[&COORDINATOR[..], options].concat());
        Self { coordinators: vec![first], operator, login: String::new(), home }
    }

    /// Returns the join tokens in the first coordinator's ready line.
    pub fn tokens(&self) -> Vec<String> {
        let tokens = self.coordinators[0].ready["join_tokens"].as_array().into_iter().flatten();
        tokens.map(|token| token.as_str().unwrap().to_owned()).collect()
    }

    /// Starts a coordinator with a token in the directory `name`. If it exits, returns the tail of
    /// its log as the error.
    pub fn attempt_join(&self, name: &str, token: &str) -> Result<Process, String> {
        let args = [&COORDINATOR[..], &["--token", token]].concat();
        Process::attempt(Path::new(PROGRAM), &self.home.path().join(name), &args)
    }

    /// Starts the next coordinator with a token.
    pub fn join(&mut self, token: &str) {
        let name = format!("coordinator-{}", self.coordinators.len() + 1);
        self.coordinators.push(self.attempt_join(&name, token).unwrap());
    }

    /// Starts a coordinator for each token of the first one, and bootstraps the cluster.
    pub fn complete(mut self) -> Self {
        for token in self.tokens() {
            self.join(&token);
        }
        self.init();
        self
    }

    /// Bootstraps the cluster, and logs the operator in.
    pub fn init(&mut self) {
        let founded = self.operator.json("cluster init --data data --test --no-measuring", "");
        founded["login"].as_str().unwrap().clone_into(&mut self.login);
        self.operator.stdout_of("login --name lab", &self.login);
        self.operator.env.push(("MATRIXAI_CLUSTER", "lab".to_owned()));
    }

    /// Returns the fingerprint of the cluster's CA certificate.
    pub fn fingerprint(&self) -> &str {
        self.login.split_once('#').unwrap().1
    }

    /// Returns the path of the cluster's CA certificate.
    pub fn ca(&self) -> PathBuf {
        self.operator.directory.join("data/certs/ca.pem")
    }

    /// Waits until the first coordinator has hashed its executable, which the page "Share a device"
    /// needs. For a debug build on a busy machine, that takes longer than a page waits.
    pub fn wait_for_installer(&self) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let dialer = rpc::dialer(Some(&self.ca())).unwrap();
        runtime.block_on(async {
            let target = dialer.target(&self.coordinators[0].text("grpc"), ServerIdentity::Host);
            let mut cluster = ClusterClient::new(target.unwrap().lazy());
            cluster.get_installer(GetInstallerRequest {}).await.unwrap();
        });
    }

    pub fn status(&self) -> Value {
        self.operator.json("cluster status", "")
    }

    /// Waits until the cluster has a leader and `count` voters that answer.
    pub fn wait_for_voters(&self, count: usize) {
        until(&format!("{count} voters answer"), || {
            let status = self.status();
            let nodes = status["nodes"].as_array().unwrap().iter();
            let voters =
                nodes.filter(|node| node["standing"] == "voter" && node["answers"] == true);
            voters.count() == count && status["leader"] != 0
        });
    }
}
