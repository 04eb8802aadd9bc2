//! A bootstrapped cluster for tests, with client helpers.

use crate::common::{init, now_ms, on_reserved_ports, status, submit_somewhere};
use matrixai_coordinator::{Config, Handle, Ready};
use matrixai_proto::{
    envelope::{self, COMMANDS, Signer},
    v1::{
        Batch, Command, CreateAccount, Envelope, FaucetDraw, Genesis, GenesisNode, Outcome,
        command::Kind,
    },
};
use matrixai_transport::ReservedPort;
use prost::Message as _;
use std::{path::PathBuf, time::Duration};
use tempfile::TempDir;
use tonic::transport::Channel;

/// The time limit for any expected event in a test.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// The number of minor units in one MAI, the unit of money.
pub(crate) const MAI: u64 = 1_000_000_000;

/// A test cluster of coordinators that run in this process.
pub(crate) struct Cluster {
    nodes: Vec<Node>,
    pub(crate) id: [u8; 32],
}

struct Node {
    folder: TempDir,
    config: Config,
    handle: Option<Handle>,
    grpc: String,
    web: String,
    _ports: [ReservedPort; 2],
}

impl Cluster {
    /// Starts `count` coordinators that belong to no cluster yet.
    pub(crate) async fn start(count: usize, configure: impl Fn(&mut Config)) -> Self {
        let mut nodes = Vec::new();
        for _ in 0..count {
            let folder = tempfile::tempdir().unwrap();
            let (mut config, ports) = on_reserved_ports(folder.path());
            configure(&mut config);
            let handle = started(config.clone()).await;
            let (grpc, web) = (handle.ready().grpc.clone(), handle.ready().web.clone());
            nodes.push(Node { folder, config, handle: Some(handle), grpc, web, _ports: ports });
        }
        Self { nodes, id: [0; 32] }
    }

    /// Starts three coordinators and bootstraps their cluster.
    pub(crate) async fn bootstrap(configure: impl Fn(&mut Config)) -> Self {
        let mut cluster = Self::start(3, configure).await;
        let genesis = cluster.genesis().encode_to_vec();
        for at in 0..cluster.nodes.len() {
            let reply = init(&cluster.nodes[at].grpc, &genesis).await.unwrap();
            cluster.id = reply.cluster_id.try_into().unwrap();
        }
        cluster
    }

    pub(crate) fn genesis(&self) -> Genesis {
        let nodes = self.nodes.iter().zip(1..).map(|(node, id)| GenesisNode {
            id,
            key: hex::decode(&node.handle.as_ref().unwrap().ready().node_key).unwrap(),
            grpc: node.grpc.clone(),
            web: node.web.clone(),
        });
        Genesis {
            format: 1,
            network: "<i>services</i>".to_owned(),
            test_network: true,
            nodes: nodes.collect(),
            admin_keys: Vec::new(),
            faucet_daily: (100 * MAI).to_string(),
            faucet_total: (1_000 * MAI).to_string(),
            fee_bp: 100,
            beat_ms: 200,
            r0: vec![7; 32],
            machine_timeout_ms: 3_000,
            epoch_beats: 5,
            created_ms: now_ms(),
            ..Genesis::default()
        }
    }

    /// Returns the readiness report of the coordinator at this index.
    pub(crate) fn ready(&self, at: usize) -> &Ready {
        self.nodes[at].handle.as_ref().unwrap().ready()
    }

    /// A connection to the gRPC server of the coordinator at this position.
    pub(crate) fn channel(&self, at: usize) -> Channel {
        Channel::from_shared(format!("http://{}", self.nodes[at].grpc)).unwrap().connect_lazy()
    }

    /// Returns the term on which all coordinators agree, if it has a leader.
    pub(crate) async fn term(&self) -> Option<u64> {
        let mut terms = Vec::new();
        for node in &self.nodes {
            let seen = status(&node.grpc).await.ok().filter(|seen| seen.leader > 0)?;
            terms.push(seen.term);
        }
        let term = *terms.first()?;
        terms.iter().all(|other| *other == term).then_some(term)
    }

    /// Returns the host:port of a coordinator's web server.
    pub(crate) fn web(&self, at: usize) -> &str {
        &self.nodes[at].web
    }

    /// Returns the path at which a coordinator stores an artifact.
    pub(crate) fn artifact(&self, at: usize, sha256: &[u8]) -> PathBuf {
        let name = hex::encode(sha256);
        self.nodes[at].folder.path().join("artifacts").join(&name[..2]).join(name)
    }

    /// Returns a coordinator's artifact directory.
    pub(crate) fn artifacts(&self, at: usize) -> PathBuf {
        self.nodes[at].folder.path().join("artifacts")
    }

    /// Stops a coordinator, keeping its directory and port.
    pub(crate) async fn stop(&mut self, at: usize) {
        let handle = self.nodes[at].handle.take().unwrap();
        tokio::task::spawn_blocking(move || handle.stop()).await.unwrap().unwrap();
    }

    /// Changes the settings of a stopped coordinator.
    pub(crate) fn configure(&mut self, at: usize, change: impl FnOnce(&mut Config)) {
        change(&mut self.nodes[at].config);
    }

    /// Restarts a stopped coordinator with its previous directory and port.
    pub(crate) async fn restart(&mut self, at: usize) {
        let handle = started(self.nodes[at].config.clone()).await;
        assert_eq!(handle.ready().grpc, self.nodes[at].grpc, "a restart keeps the port");
        self.nodes[at].handle = Some(handle);
    }

    /// Signs an envelope of commands with this key.
    pub(crate) fn commands(&self, signer: &Signer, kinds: Vec<Kind>) -> Envelope {
        let commands = kinds.into_iter().map(|kind| Command { kind: Some(kind) }).collect();
        let payload = Batch { commands, linked: false, project: String::new() }.encode_to_vec();
        signer.seal(self.id, COMMANDS, envelope::random().unwrap(), now_ms() + 60_000, payload)
    }

    /// Submits to the leader, trying the coordinators in turn until there is one.
    pub(crate) async fn submit(&self, signer: &Signer, kinds: Vec<Kind>) -> Vec<Outcome> {
        submit_somewhere(&self.addresses(), &self.commands(signer, kinds)).await.outcomes
    }

    /// Returns the `host:port` of every coordinator's gRPC server.
    pub(crate) fn addresses(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.grpc.clone()).collect()
    }

    /// Opens an account with 50 MAI, and returns its key and id.
    pub(crate) async fn account(&self) -> (Signer, Vec<u8>) {
        let signer = Signer::generate().unwrap();
        let draw = FaucetDraw { amount: (50 * MAI).to_string() };
        let kinds = vec![Kind::CreateAccount(CreateAccount::default()), Kind::FaucetDraw(draw)];
        let outcomes = self.submit(&signer, kinds).await;
        assert!(outcomes.iter().all(|outcome| outcome.code == 0), "{outcomes:?}");
        (signer, outcomes[0].id.clone())
    }
}

async fn started(config: Config) -> Handle {
    tokio::task::spawn_blocking(move || matrixai_coordinator::start(config)).await.unwrap().unwrap()
}

/// Waits until a condition holds.
pub(crate) async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let wait = async {
        let mut turn = tokio::time::interval(Duration::from_millis(20));
        while !holds().await {
            turn.tick().await;
        }
    };
    tokio::time::timeout(TIMEOUT, wait)
        .await
        .unwrap_or_else(|_| panic!("{what} did not come about"));
}
