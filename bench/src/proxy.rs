//! TCP proxies on loopback, one in front of each coordinator, through which peers and clients
//! connect. A partition holds back traffic without closing connections, as a real network would,
//! and the held bytes are delivered when it heals.

use crate::{Result, with_context};
use std::{
    collections::BTreeSet,
    fs,
    sync::{Arc, Mutex, PoisonError},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{
        TcpListener, TcpStream,
        tcp::{OwnedReadHalf, OwnedWriteHalf},
    },
    sync::watch,
    task::JoinHandle,
};

/// The size of a proxy's buffer for each direction, in bytes.
const BUFFER_BYTES: usize = 64 << 10;

/// The index of a coordinator.
pub type NodeIndex = usize;

/// The pairs of coordinators that cannot reach each other, and the coordinators that clients cannot
/// reach.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Partitions {
    pairs: BTreeSet<(NodeIndex, NodeIndex)>,
    clients: BTreeSet<NodeIndex>,
}

impl Partitions {
    /// Returns the partitions that isolate one coordinator from all peers and clients.
    #[must_use]
    pub fn isolate(node: NodeIndex, count: usize) -> Self {
        let others = (0..count).filter(|other| *other != node);
        let pairs = others.flat_map(|other| [(node, other), (other, node)]).collect();
        Self { pairs, clients: BTreeSet::from([node]) }
    }

    fn blocks(&self, from: Option<NodeIndex>, to: NodeIndex) -> bool {
        from.map_or_else(|| self.clients.contains(&to), |from| self.pairs.contains(&(from, to)))
    }
}

/// The proxies of a cluster, which stop when this value is dropped.
#[derive(Debug)]
pub struct Proxies {
    /// The `host:port` of the proxy in front of each coordinator.
    pub addresses: Vec<String>,
    partitions: watch::Sender<Partitions>,
    /// The coordinators' process IDs. A connection's origin is identified by the process that owns
    /// its socket.
    pids: Arc<Mutex<Vec<u32>>>,
    tasks: Vec<JoinHandle<()>>,
}

impl Proxies {
    /// Starts a proxy in front of each of these addresses.
    ///
    /// # Errors
    /// Fails if no port is free.
    pub async fn start(targets: Vec<String>) -> Result<Self> {
        let (partitions, watched) = watch::channel(Partitions::default());
        let pids = Arc::new(Mutex::new(Vec::new()));
        let (mut addresses, mut tasks) = (Vec::new(), Vec::new());
        for (node, target) in targets.into_iter().enumerate() {
            let listener =
                TcpListener::bind("127.0.0.1:0").await.map_err(with_context("start a proxy"))?;
            let address = listener.local_addr().map_err(with_context("start a proxy"))?;
            addresses.push(address.to_string());
            let proxy = Proxy {
                node,
                target,
                port: address.port(),
                partitions: watched.clone(),
                pids: pids.clone(),
            };
            tasks.push(tokio::spawn(proxy.serve(listener)));
        }
        Ok(Self { addresses, partitions, pids, tasks })
    }

    /// Updates the coordinators' process IDs.
    pub fn set_pids(&self, pids: Vec<u32>) {
        *self.pids.lock().unwrap_or_else(PoisonError::into_inner) = pids;
    }

    /// Replaces the current network partitions. An empty set heals the network.
    pub fn set_partitions(&self, partitions: Partitions) {
        self.partitions.send_replace(partitions);
    }
}

impl Drop for Proxies {
    fn drop(&mut self) {
        for task in &self.tasks {
            task.abort();
        }
    }
}

/// The proxy in front of one coordinator.
struct Proxy {
    node: NodeIndex,
    target: String,
    port: u16,
    partitions: watch::Receiver<Partitions>,
    pids: Arc<Mutex<Vec<u32>>>,
}

impl Proxy {
    async fn serve(self, listener: TcpListener) {
        loop {
            // Ignore connections that closed before they were accepted.
            let Ok((inside, peer)) = listener.accept().await else { continue };
            let pids = self.pids.lock().unwrap_or_else(PoisonError::into_inner).clone();
            let from = owner(peer.port(), self.port, &pids);
            let (target, to, partitions) =
                (self.target.clone(), self.node, self.partitions.clone());
            tokio::spawn(async move {
                // If the coordinator is down, the proxy drops the connection as well.
                let Ok(outside) = TcpStream::connect(&target).await else { return };
                if inside.set_nodelay(true).and(outside.set_nodelay(true)).is_err() {
                    return;
                }
                let ((from_inside, to_inside), (from_outside, to_outside)) =
                    (inside.into_split(), outside.into_split());
                let there = forward(from_inside, to_outside, partitions.clone(), from, to);
                let back = forward(from_outside, to_inside, partitions, from, to);
                // Closing either direction closes both, because gRPC does not half-close
                // connections.
                tokio::select! {
                    () = there => {}
                    () = back => {}
                }
            });
        }
    }
}

/// Forwards bytes, holding them back while the two parties are partitioned.
async fn forward(
    mut reader: OwnedReadHalf,
    mut writer: OwnedWriteHalf,
    mut partitions: watch::Receiver<Partitions>,
    from: Option<NodeIndex>,
    to: NodeIndex,
) {
    let mut buffer = vec![0; BUFFER_BYTES];
    while let Ok(read @ 1..) = reader.read(&mut buffer).await {
        // The wait fails only when the proxies have been dropped.
        if partitions.wait_for(|partitions| !partitions.blocks(from, to)).await.is_err() {
            return;
        }
        if writer.write_all(&buffer[..read]).await.is_err() {
            return;
        }
    }
}

/// Returns the coordinator that owns the socket of the connection from `port` to `to_port`, or
/// `None` for any other process.
fn owner(port: u16, to_port: u16, pids: &[u32]) -> Option<NodeIndex> {
    let table = fs::read_to_string("/proc/net/tcp").ok()?;
    // The fields are the slot number, local address, remote address and so on, and the tenth is the
    // inode.
    let ends = |text: &str, port: u16| text.ends_with(&format!(":{port:04X}"));
    let inode = table.lines().skip(1).find_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let ours = ends(fields.get(1)?, port) && ends(fields.get(2)?, to_port);
        if ours { fields.get(9).map(|inode| (*inode).to_owned()) } else { None }
    })?;
    let name = format!("socket:[{inode}]");
    pids.iter().position(|pid| {
        let Ok(files) = fs::read_dir(format!("/proc/{pid}/fd")) else { return false };
        files.flatten().any(|file| {
            fs::read_link(file.path()).is_ok_and(|link| link.as_os_str() == name.as_str())
        })
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::time::Duration;

    /// Returns whether four bytes arrive within the timeout.
    async fn receives(stream: &mut TcpStream) -> bool {
        let mut bytes = [0; 4];
        tokio::time::timeout(Duration::from_millis(100), stream.read_exact(&mut bytes))
            .await
            .is_ok_and(|read| read.is_ok())
    }

    #[tokio::test]
    async fn a_cut_holds_bytes_and_healing_lets_them_pass() {
        let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let proxies = Proxies::start(vec![server.local_addr().unwrap().to_string()]).await.unwrap();
        // This process plays the role of the other coordinator.
        proxies.set_pids(vec![u32::MAX, std::process::id()]);
        let mut client = TcpStream::connect(&proxies.addresses[0]).await.unwrap();
        let (mut served, _) = server.accept().await.unwrap();
        client.write_all(b"one ").await.unwrap();
        assert!(receives(&mut served).await);
        proxies.set_partitions(Partitions {
            pairs: BTreeSet::from([(1, 0)]),
            clients: BTreeSet::new(),
        });
        client.write_all(b"two ").await.unwrap();
        assert!(!receives(&mut served).await, "what a coordinator sends is held");
        proxies.set_partitions(Partitions::default());
        assert!(receives(&mut served).await, "and comes when the cut heals");
    }

    #[test]
    fn an_isolated_coordinator_hears_nobody() {
        let partitions = Partitions::isolate(1, 3);
        assert!(
            partitions.blocks(Some(0), 1)
                && partitions.blocks(Some(1), 2)
                && partitions.blocks(None, 1)
        );
        assert!(!partitions.blocks(Some(0), 2) && !partitions.blocks(None, 0));
    }
}
