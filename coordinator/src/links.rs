//! Lazily created connections to the other coordinators, and the signed claims that authenticate
//! this node on them.
//!
//! These connections carry forwarded commands and artifacts. Raft has separate connections in
//! `actors/peers.rs`, so that a large artifact never delays a heartbeat.

use crate::{artifacts::peers, clock, directory::Directory, quorum::Peer};
use matrixai_proto::membership::{MemberChannel, Membership};
use matrixai_proto::{
    envelope::{self, PEER, Signer},
    v1::{Envelope, PeerClaim},
};
use matrixai_state::{State, ids::Key};
use matrixai_transport::{DialTarget, Dialer, ServerIdentity};
use prost::Message as _;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, OnceLock, PoisonError},
    time::Duration,
};
use tokio::sync::watch;

/// The lifetime of the signed claim that authenticates this coordinator to another, in
/// milliseconds.
const CLAIM_TTL_MS: u64 = 600_000;
/// The TCP connection timeout. Coordinators are expected to be close to each other.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The HTTP/2 keep-alive timeout and interval. TCP alone would take minutes to detect a network
/// partition.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(3);
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(2);

/// The connections to the other coordinators. There are none until the cluster is known.
#[derive(Debug)]
pub(crate) struct Links {
    signer: Signer,
    dialer: Dialer,
    /// A random id that distinguishes this process from another with the same node key.
    process: [u8; 8],
    cluster: OnceLock<Cluster>,
    /// The claim that lets this node forward reads within a closed network.
    membership: Membership,
    /// The channel to each coordinator, with the address that it was created for.
    channels: Mutex<BTreeMap<u64, (String, MemberChannel)>>,
}

#[derive(Debug)]
struct Cluster {
    id: [u8; 32],
    node: u64,
    era: Vec<u8>,
    directory: Arc<Directory>,
    views: watch::Receiver<Arc<State>>,
}

impl Links {
    /// Creates an empty set of links that signs claims with `signer` and connects with `dialer`.
    pub(crate) fn new(signer: Signer, dialer: Dialer) -> Arc<Self> {
        // Start-up has already failed if the system has no random source.
        let process = envelope::random().unwrap_or_default();
        Arc::new(Self {
            signer,
            dialer,
            process,
            cluster: OnceLock::new(),
            membership: Membership::default(),
            channels: Mutex::default(),
        })
    }

    /// Sets the cluster, after which connections can be made.
    ///
    /// # Errors
    /// Fails if the cluster has already been set.
    pub(crate) fn start(
        &self,
        id: [u8; 32],
        node: u64,
        era: Vec<u8>,
        directory: Arc<Directory>,
        views: watch::Receiver<Arc<State>>,
    ) -> Result<(), String> {
        self.membership.set(&self.signer, id, &[]);
        let cluster = Cluster { id, node, era, directory, views };
        self.cluster.set(cluster).map_err(|_| "the peer links have already been started".to_owned())
    }

    /// Returns a channel to another coordinator's current address. This must be called within the
    /// tokio runtime that will drive the channel.
    pub(crate) fn channel(&self, to: u64) -> Option<MemberChannel> {
        let cluster = self.cluster.get().filter(|cluster| cluster.node != to)?;
        self.connection(&cluster.directory.peer(to)?)
    }

    fn connection(&self, to: &Peer) -> Option<MemberChannel> {
        // Poisoning is ignored because the map is always consistent.
        let mut channels = self.channels.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, channel)) = channels.get(&to.id).filter(|(address, _)| *address == to.grpc)
        {
            return Some(channel.clone());
        }
        match self.node_endpoint(to.id, &to.grpc, &to.key) {
            Ok(line) => {
                let channel = self.membership.channel(line.lazy());
                channels.insert(to.id, (to.grpc.clone(), channel.clone()));
                Some(channel)
            }
            Err(reason) => {
                tracing::warn!(reason, "cannot connect to another coordinator");
                None
            }
        }
    }

    /// Returns the endpoint of another coordinator. With TLS, the peer must present a certificate
    /// for its node key.
    ///
    /// # Errors
    /// Fails if the address is invalid, or is not loopback while TLS is off.
    pub(crate) fn node_endpoint(
        &self,
        id: u64,
        grpc: &str,
        key: &Key,
    ) -> Result<DialTarget, String> {
        let line = self.dialer.target(grpc, ServerIdentity::Node(key));
        line.map(with_timeouts).map_err(|error| format!("node {id}'s address: {error}"))
    }

    /// Returns the endpoint of a coordinator whose key is not known yet. With TLS, the peer must
    /// present a certificate for its host name.
    ///
    /// # Errors
    /// Fails like [`Links::node_endpoint`].
    pub(crate) fn host_endpoint(&self, address: &str) -> Result<DialTarget, String> {
        self.dialer
            .target(address, ServerIdentity::Host)
            .map(with_timeouts)
            .map_err(|error| error.to_string())
    }

    /// Returns a signed claim that this coordinator is calling the coordinator `to`. Before the
    /// cluster is known, the claim is empty and invalid.
    pub(crate) fn claim(&self, to: u64) -> Envelope {
        let Some(cluster) = self.cluster.get() else { return Envelope::default() };
        // The later of ledger time and the wall clock is used, because the receiver checks expiry
        // in ledger time and a new node's ledger time lags.
        let now = cluster.views.borrow().now_ms().max(clock::wall_ms());
        // A claim's id is not used for deduplication, so a failure of the random source is
        // harmless.
        let id = envelope::random().unwrap_or_default();
        let (from, era, process) = (cluster.node, cluster.era.clone(), self.process.to_vec());
        let payload = PeerClaim { from, to, era, process }.encode_to_vec();
        self.signer.seal(cluster.id, PEER, id, now.saturating_add(CLAIM_TTL_MS), payload)
    }
}

fn with_timeouts(line: DialTarget) -> DialTarget {
    line.configure(|endpoint| {
        endpoint
            .connect_timeout(CONNECT_TIMEOUT)
            .keep_alive_while_idle(true)
            .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
            .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
    })
}

impl peers::Peers for Links {
    fn others(&self) -> Vec<peers::PeerLink> {
        let Some(cluster) = self.cluster.get() else { return Vec::new() };
        let others = cluster.directory.peers().into_iter().filter(|peer| peer.id != cluster.node);
        let link =
            |peer: Peer| Some(peers::PeerLink { id: peer.id, channel: self.connection(&peer)? });
        others.filter_map(link).collect()
    }

    fn quorum(&self) -> u32 {
        let majority = self.cluster.get().map_or(1, |cluster| cluster.directory.majority());
        u32::try_from(majority).unwrap_or(u32::MAX)
    }

    fn claim(&self, to: u64) -> Envelope {
        Links::claim(self, to)
    }
}
