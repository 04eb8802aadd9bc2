//! Runs etcd for comparison with the coordinators, as three members on the same disk and loopback
//! with default settings (every write is synced). The module defines the gRPC messages that the
//! benchmark needs, with field numbers from etcd's `rpc.proto` and `kv.proto`.

use crate::{Result, cluster, people::EncodedRequest, wire, with_context};
use prost::{Message, bytes::Bytes};
use std::{
    fs,
    path::Path,
    process::{Child, Command, Stdio},
    time::Duration,
};

/// The gRPC path of etcd's put method.
pub const PUT: &str = "/etcdserverpb.KV/Put";
/// The gRPC path of etcd's transaction method.
pub const TXN: &str = "/etcdserverpb.KV/Txn";
const STATUS: &str = "/etcdserverpb.Maintenance/Status";
/// The number of operations per transaction, which is etcd's default limit.
pub const TXN_PUTS: usize = 128;
/// The size of a key in bytes. The benchmark overwrites as many keys as the transfer benchmark has
/// accounts.
const KEY_BYTES: usize = 32;
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(50);

#[derive(Clone, PartialEq, Message)]
struct PutRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct TxnRequest {
    #[prost(message, repeated, tag = "2")]
    success: Vec<RequestOp>,
}

#[derive(Clone, PartialEq, Message)]
struct RequestOp {
    #[prost(message, optional, tag = "2")]
    put: Option<PutRequest>,
}

#[derive(Clone, PartialEq, Message)]
struct ResponseHeader {
    #[prost(uint64, tag = "2")]
    member_id: u64,
    #[prost(int64, tag = "3")]
    revision: i64,
}

/// The response to a put or a transaction, both of which have the header in field 1.
#[derive(Clone, PartialEq, Message)]
struct Response {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
}

#[derive(Clone, PartialEq, Message)]
struct StatusResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
    #[prost(uint64, tag = "4")]
    leader: u64,
}

/// A three-member etcd cluster of child processes.
#[derive(Debug)]
pub struct Etcd {
    members: Vec<Child>,
    /// The client address of each member, as `host:port`.
    pub addresses: Vec<String>,
}

impl Etcd {
    /// Starts three members in directories under `home` and waits until they have a leader.
    ///
    /// # Errors
    /// Fails if `etcd` is not installed or no leader is elected within half a minute.
    pub async fn start(home: &Path) -> Result<Self> {
        let ports = cluster::reserve_ports(6)?;
        let mut clients: Vec<String> =
            ports.iter().map(|port| port.address().to_string()).collect();
        let peers = clients.split_off(3);
        let all: Vec<String> = peers
            .iter()
            .enumerate()
            .map(|(number, peer)| format!("member-{number}=http://{peer}"))
            .collect();
        let mut members = Vec::new();
        for (number, (client, peer)) in clients.iter().zip(&peers).enumerate() {
            let directory = home.join(format!("etcd-{number}"));
            fs::create_dir_all(&directory).map_err(with_context("create etcd's directory"))?;
            let log = fs::File::create(directory.join("log.txt"))
                .map_err(with_context("make etcd's log"))?;
            let child = Command::new("etcd")
                .args(["--name", &format!("member-{number}"), "--data-dir"])
                .arg(directory.join("data"))
                .args(["--listen-client-urls", &format!("http://{client}")])
                .args(["--advertise-client-urls", &format!("http://{client}")])
                .args(["--listen-peer-urls", &format!("http://{peer}")])
                .args(["--initial-advertise-peer-urls", &format!("http://{peer}")])
                .args(["--initial-cluster", &all.join(",")])
                .args(["--initial-cluster-state", "new", "--logger", "zap", "--log-level", "warn"])
                // A run writes more than etcd's default quota of 2 GB.
                .args(["--quota-backend-bytes", "8589934592"])
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(log)
                .spawn()
                .map_err(with_context("start etcd"))?;
            members.push(child);
        }
        let etcd = Self { members, addresses: clients };
        etcd.leader().await?;
        Ok(etcd)
    }

    /// Returns the index of the leader among the addresses.
    ///
    /// # Errors
    /// Fails if no leader is elected within half a minute.
    pub async fn leader(&self) -> Result<usize> {
        let search = async {
            loop {
                for (place, address) in self.addresses.iter().enumerate() {
                    let Ok(channel) = cluster::channel(address) else { continue };
                    let Ok(answer) = wire::unary(channel, STATUS, Bytes::new()).await else {
                        continue;
                    };
                    let Ok(status) = StatusResponse::decode(answer) else { continue };
                    let own = status.header.map_or(0, |header| header.member_id);
                    if status.leader != 0 && status.leader == own {
                        return place;
                    }
                }
                tokio::time::sleep(PAUSE).await;
            }
        };
        tokio::time::timeout(WAIT_TIMEOUT, search)
            .await
            .map_err(|_| "etcd did not elect a leader".to_owned())
    }

    /// Returns the process IDs of the etcd members.
    #[must_use]
    pub fn pids(&self) -> Vec<u32> {
        self.members.iter().map(Child::id).collect()
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        for member in &mut self.members {
            // Errors are ignored, because the process may already have exited.
            let _ = member.kill();
            let _ = member.wait();
        }
    }
}

/// Builds put requests of the same size as our envelopes. Each writes one of `keys` keys, and key
/// and value together have `bytes` bytes.
#[must_use]
pub fn puts(run: u64, count: usize, keys: usize, bytes: usize) -> Vec<EncodedRequest> {
    let mut random = crate::people::Random::new(run, 0);
    (0..count).map(|_| ready(&put(random.below(keys), bytes), 1)).collect()
}

/// Builds transactions of [`TXN_PUTS`] puts each. The keys within a transaction are distinct,
/// because etcd rejects duplicates.
#[must_use]
pub fn transactions(run: u64, count: usize, keys: usize, bytes: usize) -> Vec<EncodedRequest> {
    let mut random = crate::people::Random::new(run, 1);
    let transaction = |_| {
        let first = random.below(keys);
        let operation = |place| RequestOp { put: Some(put((first + place) % keys, bytes)) };
        ready(&TxnRequest { success: (0..TXN_PUTS).map(operation).collect() }, TXN_PUTS as u32)
    };
    (0..count).map(transaction).collect()
}

/// Parses an etcd response and returns the store's revision number.
pub fn revision(answer: &Bytes) -> Result<u64> {
    let response = Response::decode(answer.clone()).map_err(|error| error.to_string())?;
    response
        .header
        .and_then(|header| u64::try_from(header.revision).ok())
        .ok_or_else(|| "no revision".to_owned())
}

fn put(key: usize, bytes: usize) -> PutRequest {
    let key = format!("account/{key:0width$}", width = KEY_BYTES - "account/".len()).into_bytes();
    PutRequest { key, value: vec![b'm'; bytes.saturating_sub(KEY_BYTES)] }
}

fn ready(message: &impl Message, commands: u32) -> EncodedRequest {
    EncodedRequest { request: message.encode_to_vec().into(), commands }
}
