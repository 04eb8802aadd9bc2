//! A test cluster of three coordinators on threads of this process, each with its own directory and
//! loopback ports, and client helpers.

#![allow(clippy::unwrap_used, dead_code)]

use matrixai_coordinator::{Config, Handle, backup, start};
use matrixai_proto::{
    envelope::{COMMANDS, Signer, random},
    v1::{
        self, Batch, Command, CreateAccount, Envelope, FaucetDraw, Genesis, GenesisNode,
        GetAccountRequest, GetStatusReply, GetStatusRequest, InitRequest, Outcome,
        SaveSnapshotRequest, SubmitReply, SubmitRequest, Transfer, accounts_client::AccountsClient,
        cluster_client::ClusterClient, command::Kind, ledger_client::LedgerClient,
    },
};
use matrixai_transport::ReservedPort;
use prost::Message as _;
use sha2::{Digest as _, Sha256};
use std::{
    future::Future,
    path::Path,
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tonic::{Code, Status, transport::Channel};

/// The time limit for an expected event.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The interval between two polls of a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

const EPOCH_BEATS: u32 = 5;
pub(crate) const BEAT_MS: u64 = 200;
pub(crate) const MACHINE_TIMEOUT_MS: u64 = 2_000;

/// Milliseconds since the Unix epoch.
pub(crate) fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis().try_into().unwrap()
}

/// Polls until the condition returns a value.
pub(crate) async fn eventually<T, F: Future<Output = Option<T>>>(
    what: &str,
    mut look: impl FnMut() -> F,
) -> T {
    let looking = async {
        let mut looks = tokio::time::interval(POLL_INTERVAL);
        loop {
            looks.tick().await;
            if let Some(found) = look().await {
                return found;
            }
        }
    };
    // The time limit also applies to a poll that hangs.
    let found = tokio::time::timeout(TIMEOUT, looking).await;
    found.unwrap_or_else(|_| panic!("this did not happen in time: {what}"))
}

/// Returns the settings of a coordinator on reserved ports, with their reservations. Without them,
/// another test could be assigned one of the ports while this coordinator is stopped.
pub(crate) fn on_reserved_ports(data: &Path) -> (Config, [ReservedPort; 2]) {
    let ports = [ReservedPort::new().unwrap(), ReservedPort::new().unwrap()];
    (listening_on(data, &ports), ports)
}

fn listening_on(data: &Path, ports: &[ReservedPort; 2]) -> Config {
    let mut config = Config::local(data).unwrap();
    [config.listen.grpc, config.listen.web] =
        ports.each_ref().map(|port| port.address().to_string());
    config.relay.port = 0;
    config
}

/// A coordinator's data directory, and its handle while it runs.
pub(crate) struct Member {
    pub(crate) folder: TempDir,
    pub(crate) handle: Option<Handle>,
    /// The address of the coordinator's gRPC server, which is the same after every restart.
    pub(crate) grpc: String,
    ports: [ReservedPort; 2],
}

impl Member {
    pub(crate) fn new() -> Self {
        Self::joining(&[])
    }

    /// Creates a coordinator that waits to be added to the cluster at these addresses.
    pub(crate) fn joining(addresses: &[String]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let (mut config, ports) = on_reserved_ports(folder.path());
        config.join = addresses.to_vec();
        let handle = start(config).unwrap();
        let grpc = handle.ready().grpc.clone();
        Self { folder, handle: Some(handle), grpc, ports }
    }

    /// Returns the settings of a coordinator with another directory at this member's addresses.
    pub(crate) fn replacement(&self, data: &Path) -> Config {
        listening_on(data, &self.ports)
    }

    pub(crate) fn handle(&self) -> &Handle {
        self.handle.as_ref().unwrap()
    }

    pub(crate) fn start(&mut self) {
        self.handle = Some(start(Config::local(self.folder.path()).unwrap()).unwrap());
    }

    pub(crate) fn stop(&mut self) {
        self.handle.take().unwrap().stop().unwrap();
    }
}

/// A test cluster of three coordinators, with its genesis.
pub(crate) struct Cluster {
    pub(crate) runtime: Runtime,
    pub(crate) members: Vec<Member>,
    pub(crate) genesis: Vec<u8>,
    pub(crate) cluster_id: [u8; 32],
}

impl Cluster {
    /// Starts three coordinators that belong to no cluster yet, and builds a genesis for them.
    pub(crate) fn uninitialised() -> Self {
        Self::uninitialised_with(EPOCH_BEATS)
    }

    fn uninitialised_with(epoch_beats: u32) -> Self {
        let runtime = Runtime::new().unwrap();
        let members: Vec<Member> = (0..3).map(|_| Member::new()).collect();
        let node = |(id, member): (u64, &Member)| GenesisNode {
            id,
            key: hex::decode(&member.handle().ready().node_key).unwrap(),
            grpc: member.grpc.clone(),
            web: member.handle().ready().web.clone(),
        };
        let genesis = Genesis {
            format: 1,
            network: "test".to_owned(),
            test_network: true,
            nodes: (1..).zip(&members).map(node).collect(),
            admin_keys: vec![admin().public_key().to_vec()],
            faucet_daily: "1000000".to_owned(),
            faucet_total: "100000000".to_owned(),
            fee_bp: 100,
            beat_ms: BEAT_MS,
            r0: vec![7; 32],
            machine_timeout_ms: MACHINE_TIMEOUT_MS,
            epoch_beats,
            created_ms: now_ms(),
            ..Genesis::default()
        }
        .encode_to_vec();
        let cluster_id =
            Sha256::new_with_prefix("MatrixAI/genesis/v1").chain_update(&genesis).finalize().into();
        Self { runtime, members, genesis, cluster_id }
    }

    /// Starts three coordinators and bootstraps their cluster.
    pub(crate) fn bootstrapped() -> Self {
        Self::bootstrapped_with(EPOCH_BEATS)
    }

    /// Bootstraps a cluster whose epochs last this many rounds of the randomness beacon.
    pub(crate) fn bootstrapped_with(epoch_beats: u32) -> Self {
        let cluster = Self::uninitialised_with(epoch_beats);
        for member in &cluster.members {
            let reply = cluster.runtime.block_on(init(&member.grpc, &cluster.genesis)).unwrap();
            assert_eq!(reply.cluster_id, cluster.cluster_id);
        }
        cluster
    }

    /// Returns the addresses of the running coordinators.
    pub(crate) fn running(&self) -> Vec<String> {
        self.members
            .iter()
            .filter(|member| member.handle.is_some())
            .map(|member| member.grpc.clone())
            .collect()
    }

    /// Returns the zero-based index of the leader, once all running members agree on it.
    pub(crate) fn leader(&self) -> usize {
        let running = self.running();
        let address = self.runtime.block_on(eventually("one leader that all know", || async {
            let mut leaders = Vec::new();
            for address in &running {
                leaders.push(status(address).await.ok()?.leader_grpc);
            }
            let first = leaders.first()?.clone();
            let known = running.contains(&first) && leaders.iter().all(|leader| *leader == first);
            known.then_some(first)
        }));
        self.members.iter().position(|member| member.grpc == address).unwrap()
    }

    /// Signs an envelope of commands.
    pub(crate) fn seal(&self, signer: &Signer, kinds: Vec<Kind>) -> Envelope {
        let commands = kinds.into_iter().map(|kind| Command { kind: Some(kind) }).collect();
        self.seal_payload(
            signer,
            Batch { commands, linked: false, project: String::new() }.encode_to_vec(),
        )
    }

    pub(crate) fn seal_payload(&self, signer: &Signer, payload: Vec<u8>) -> Envelope {
        signer.seal(self.cluster_id, COMMANDS, random().unwrap(), now_ms() + 60_000, payload)
    }

    /// Submits to the leader as a client does, following redirects and retrying with the same
    /// envelope.
    pub(crate) fn submit(&self, envelope: &Envelope) -> SubmitReply {
        self.runtime.block_on(submit_somewhere(&self.running(), envelope))
    }

    /// Submits commands and expects each to succeed.
    pub(crate) fn done(&self, signer: &Signer, kinds: Vec<Kind>) -> SubmitReply {
        let reply = self.submit(&self.seal(signer, kinds));
        assert!(reply.outcomes.iter().all(|outcome| outcome.code == 0), "{:?}", reply.outcomes);
        reply
    }

    /// Submits one command and returns its refusal.
    pub(crate) fn refused(&self, envelope: &Envelope) -> String {
        match &self.submit(envelope).outcomes[..] {
            [Outcome { code, name, .. }] if *code != 0 => name.clone(),
            other => panic!("expected one refusal: {other:?}"),
        }
    }

    /// Opens an account with this balance.
    pub(crate) fn account(&self, amount: u128) -> (Signer, Vec<u8>) {
        let signer = Signer::generate().unwrap();
        let mut kinds = vec![Kind::CreateAccount(CreateAccount::default())];
        if amount > 0 {
            kinds.push(Kind::FaucetDraw(FaucetDraw { amount: amount.to_string() }));
        }
        let reply = self.done(&signer, kinds);
        (signer, reply.outcomes[0].id.clone())
    }

    /// Reads an account's balance from one coordinator, linearizably.
    pub(crate) fn balance(&self, member: usize, account: &[u8]) -> String {
        let address = &self.members[member].grpc;
        self.runtime.block_on(eventually("a linearizable read", || async {
            Some(get_account(address, account).await.ok()?.balance)
        }))
    }
}

/// Returns the cluster's only administrator.
pub(crate) fn admin() -> Signer {
    Signer::from_seed([9; 32]).unwrap()
}

pub(crate) fn transfer(to: &[u8], amount: u128) -> Kind {
    Kind::Transfer(Transfer {
        to: to.to_vec(),
        amount: amount.to_string(),
        memo: "test".to_owned(),
        open: false,
    })
}

/// Bootstraps a local coordinator with a genesis, or confirms that this was already done.
pub(crate) async fn init(address: &str, genesis: &[u8]) -> Result<v1::InitReply, Status> {
    let client = ClusterClient::connect(format!("http://{address}")).await.unwrap();
    init_over(client, genesis).await
}

/// Bootstraps over a connection as an operator does, using the bootstrap key in the coordinator's
/// directory if it still exists.
pub(crate) async fn init_over(
    mut client: ClusterClient<Channel>,
    genesis: &[u8],
) -> Result<v1::InitReply, Status> {
    let status = client.get_status(GetStatusRequest {}).await?.into_inner();
    let claim = status.founding.map(|founding| {
        let seed = hex::decode(std::fs::read_to_string(founding.path).unwrap().trim()).unwrap();
        let founder = Signer::from_seed(seed.try_into().unwrap()).unwrap();
        assert_eq!(founder.public_key(), *founding.key);
        matrixai_coordinator::bootstrap::claim(&founder, &founding.node, genesis)
    });
    Ok(client.init(InitRequest { genesis: genesis.to_vec(), claim }).await?.into_inner())
}

pub(crate) async fn status(address: &str) -> Result<GetStatusReply, Status> {
    let client = ClusterClient::connect(format!("http://{address}")).await;
    let mut client = client.map_err(|error| Status::unavailable(error.to_string()))?;
    Ok(client.get_status(GetStatusRequest {}).await?.into_inner())
}

pub(crate) async fn get_account(address: &str, account: &[u8]) -> Result<v1::Account, Status> {
    let client = AccountsClient::connect(format!("http://{address}")).await;
    let mut client = client.map_err(|error| Status::unavailable(error.to_string()))?;
    Ok(client.get_account(GetAccountRequest { account: account.to_vec() }).await?.into_inner())
}

/// Makes a coordinator take a snapshot, and saves it locally.
pub(crate) async fn save(address: &str, file: &Path) {
    // A process makes only one backup at a time, and the coordinators of all tests share this
    // process.
    static TURN: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
    let _turn = TURN.lock().await;
    let mut client = ClusterClient::connect(format!("http://{address}")).await.unwrap();
    let mut pieces = client.save_snapshot(SaveSnapshotRequest {}).await.unwrap().into_inner();
    let mut bytes = Vec::new();
    while let Some(piece) = pieces.message().await.unwrap() {
        assert_eq!(piece.offset, bytes.len() as u64);
        bytes.extend(piece.data);
    }
    std::fs::write(file, bytes).unwrap();
}

pub(crate) fn node_key(folder: &Path) -> Signer {
    let text = std::fs::read_to_string(folder.join("node.key")).unwrap();
    Signer::from_seed(hex::decode(text.trim()).unwrap().try_into().unwrap()).unwrap()
}

/// Stops all members and restores each from a snapshot, in a new directory but at its old
/// addresses.
pub(crate) fn restore_all(cluster: &mut Cluster, file: &Path) {
    // Stop all members before restoring the first, because a live majority would ignore a restored
    // member.
    cluster.members.iter_mut().for_each(Member::stop);
    for (number, member) in (1..).zip(&mut cluster.members) {
        let (key, new) = (node_key(member.folder.path()), tempfile::tempdir().unwrap());
        // Imitate a freshly formatted, dedicated file system.
        std::fs::create_dir(new.path().join("lost+found")).unwrap();
        assert_eq!(backup::restore(file, new.path(), &key).unwrap(), number);
        member.handle = Some(start(member.replacement(new.path())).unwrap());
        member.folder = new;
    }
}

/// Submits an envelope to the coordinator at this address and to no other.
pub(crate) async fn submit_to(address: &str, envelope: &Envelope) -> Result<SubmitReply, Status> {
    let client = LedgerClient::connect(format!("http://{address}")).await;
    let mut client = client.map_err(|error| Status::unavailable(error.to_string()))?;
    Ok(client.submit(SubmitRequest { envelope: Some(envelope.clone()) }).await?.into_inner())
}

/// Submits to the leader, trying each coordinator in turn until the leader responds.
pub(crate) async fn submit_somewhere(addresses: &[String], envelope: &Envelope) -> SubmitReply {
    let mut next = addresses.iter().cycle();
    eventually("a command at the leader", || {
        let address = next.next().unwrap();
        async move {
            match submit_to(address, envelope).await {
                Ok(reply) => Some(reply),
                // A connection that broke under a request shows as UNKNOWN or CANCELLED.
                Err(status) if is_transient(&status) => None,
                Err(status) => panic!("{status:?}"),
            }
        }
    })
    .await
}

fn is_transient(status: &Status) -> bool {
    // A leader that is transferring its leadership briefly refuses proposals with
    // RESOURCE_EXHAUSTED.
    matches!(
        status.code(),
        Code::Unavailable
            | Code::FailedPrecondition
            | Code::Unknown
            | Code::Cancelled
            | Code::ResourceExhausted
    ) || std::error::Error::source(status).is_some_and(matrixai_transport::closed_gracefully)
}
