//! Exchanges the parts of a job's files and image layers among the job's machines, so that the
//! coordinators send each part about once (`docs/decisions/0063-storage.md`).
//!
//! Rendezvous hashing ranks the machines for each part. The first one downloads it from the
//! coordinators, and the others ask that one. A machine that fails or sends a wrong part is not asked
//! again, so the next in the ranking takes its place.
//!
//! A request is a part's hash and a byte that says whether the peer should download the part if it
//! lacks it. The answer is a length (four bytes, big-endian), which is 0 for none, and the part.

use crate::{
    agent::Array,
    artifacts::{Artifacts, blocking},
    caller::Caller,
    coordinators::Coordinators,
    sealer::Sealer,
};
use matrixai_encryption::Cipher;
use matrixai_proto::v1::{Bundle, OpenStreamRequest, StreamClaim, streams_client::StreamsClient};
use matrixai_protocol::{Hash, array::PACK_PART_BYTES_MAX, ids::machine_id, sha256};
use matrixai_streams::Link;
use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, Mutex, PoisonError, Weak},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    time::{Instant, timeout},
};

/// The size in bytes below which a job's files are not worth any link.
const SHARED_BYTES_MIN: u64 = 32 << 20;
/// The most machines that exchange parts with each other. A larger job has several such groups.
const GROUP_MAX: usize = 16;
const MEMBERS_TTL: Duration = Duration::from_secs(2);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// The time within which a peer must deliver a part, which it may first have to download.
const PART_TIMEOUT: Duration = Duration::from_secs(60);

type MachineId = [u8; 20];

/// The exchanges in which this machine takes part.
#[derive(Debug)]
pub(crate) struct Swarms {
    is_enabled: bool,
    coordinators: Arc<Coordinators>,
    sealer: Arc<Sealer>,
    by_job: Mutex<BTreeMap<[u8; 20], Weak<Swarm>>>,
}

/// The exchange of one job's parts.
#[derive(Debug)]
pub(crate) struct Swarm {
    swarms: Arc<Swarms>,
    job: [u8; 20],
    own: MachineId,
    artifacts: Artifacts,
    cipher: Cipher,
    /// The stored sizes of the job's parts. No other artifact is served.
    parts: BTreeMap<Hash, u32>,
    members: tokio::sync::Mutex<Members>,
}

#[derive(Debug, Default)]
struct Members {
    listed: Option<Instant>,
    /// The other machines. Those that have left the job stay, because they may still have its parts.
    peers: BTreeMap<MachineId, Arc<tokio::sync::Mutex<PeerLink>>>,
}

#[derive(Default)]
enum PeerLink {
    #[default]
    Closed,
    Open(
        Box<dyn AsyncRead + Send + Unpin>,
        Box<dyn AsyncWrite + Send + Unpin>,
        tokio::task::JoinSet<io::Error>,
    ),
    Failed,
}

impl std::fmt::Debug for PeerLink {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PeerLink").finish_non_exhaustive()
    }
}

impl Swarms {
    pub(crate) fn new(
        is_enabled: bool,
        coordinators: &Arc<Coordinators>,
        sealer: &Arc<Sealer>,
    ) -> Arc<Self> {
        Arc::new(Self {
            is_enabled,
            coordinators: Arc::clone(coordinators),
            sealer: Arc::clone(sealer),
            by_job: Mutex::default(),
        })
    }

    /// Starts the exchange of a bundle's parts, unless the owner forbids it or it would gain nothing.
    pub(crate) fn join(
        self: &Arc<Self>,
        array: &Array,
        bundle: &Bundle,
        artifacts: &Artifacts,
        cipher: &Cipher,
    ) -> Option<Arc<Swarm>> {
        let layers =
            bundle.container.iter().flat_map(|of| &of.image).flat_map(|image| &image.layers);
        let all = bundle
            .files
            .iter()
            .flat_map(|pack| &pack.parts)
            .chain(layers.flat_map(|layer| &layer.parts));
        let valid = all.filter(|part| part.bytes <= PACK_PART_BYTES_MAX);
        let parts: BTreeMap<Hash, u32> = valid
            .filter_map(|part| {
                Some((
                    part.sha256.as_slice().try_into().ok()?,
                    cipher.stored_bytes(part.bytes.into()) as u32,
                ))
            })
            .collect();
        if !self.is_enabled
            || array.spec.tasks < 2
            || parts.values().copied().map(u64::from).sum::<u64>() < SHARED_BYTES_MIN
        {
            return None;
        }
        let own = machine_id(self.sealer.cluster_id(), &self.sealer.machine_key());
        let swarm = Arc::new(Swarm {
            swarms: Arc::clone(self),
            job: array.job,
            own,
            artifacts: artifacts.clone(),
            cipher: cipher.clone(),
            parts,
            members: Default::default(),
        });
        let mut by_job = self.by_job.lock().unwrap_or_else(PoisonError::into_inner);
        by_job.retain(|_, swarm| swarm.strong_count() > 0);
        by_job.insert(array.job, Arc::downgrade(&swarm));
        Some(swarm)
    }

    pub(crate) fn find(&self, job: &[u8; 20]) -> Option<Weak<Swarm>> {
        self.by_job
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .get(job)
            .filter(|swarm| swarm.strong_count() > 0)
            .cloned()
    }
}

impl Swarm {
    /// Returns a verified part from the cache or from a peer, or `None` if the caller should download it.
    pub(crate) async fn fetch(&self, hash: &Hash) -> Option<Arc<[u8]>> {
        let bytes = *self.parts.get(hash)?;
        if let Some(part) = self.artifacts.cached(hash).await {
            return Some(part);
        }
        let rank = |machine: &MachineId| sha256(&[machine, hash]);
        let mut peers = Vec::from_iter(self.peers().await);
        peers.sort_by_cached_key(|(machine, _)| rank(machine));
        for (machine, link) in peers {
            // A machine that has joined late asks its successor, which had the part before.
            let is_ahead = rank(&machine) < rank(&self.own);
            let mut link = link.lock().await;
            // The link counts as failed if this future is dropped in the middle of an answer.
            let result = match std::mem::replace(&mut *link, PeerLink::Failed) {
                PeerLink::Failed => continue,
                usable => self.request((machine, usable), (*hash, bytes), is_ahead).await,
            };
            match result {
                Ok((open, part)) => {
                    *link = open;
                    if let Some(part) = &part {
                        self.artifacts.keep(hash, Arc::clone(part)).await.ok();
                    }
                    if part.is_some() || !is_ahead {
                        return part;
                    }
                }
                Err(error) => {
                    tracing::info!(peer = hex::encode(machine), %error, "stopped fetching a job's files from another machine")
                }
            }
        }
        None
    }

    async fn request(
        &self,
        (machine, link): (MachineId, PeerLink),
        (hash, bytes): (Hash, u32),
        downloads: bool,
    ) -> io::Result<(PeerLink, Option<Arc<[u8]>>)> {
        let (mut from, mut to, open) = match link {
            PeerLink::Open(from, to, open) => (from, to, open),
            PeerLink::Closed | PeerLink::Failed => {
                let (coordinators, sealer) =
                    (Arc::clone(&self.swarms.coordinators), Arc::clone(&self.swarms.sealer));
                let caller = Caller {
                    coordinators,
                    sealer,
                    job: self.job,
                    attempt: 0,
                    task: 0,
                    peer: Some(machine),
                    cipher: self.cipher.clone(),
                };
                let (from, to, closed) =
                    timeout(CONNECT_TIMEOUT, caller.call()).await??.into_parts();
                (Box::new(from) as _, Box::new(to) as _, tokio::task::JoinSet::from_iter([closed]))
            }
        };
        let part = timeout(PART_TIMEOUT, exchange((&mut from, &mut to), (hash, bytes), downloads))
            .await??;
        Ok((PeerLink::Open(from, to, open), part))
    }

    /// Returns the other machines of this one's group.
    async fn peers(&self) -> BTreeMap<MachineId, Arc<tokio::sync::Mutex<PeerLink>>> {
        let mut members = self.members.lock().await;
        if members.listed.is_none_or(|at| at.elapsed() > MEMBERS_TTL) {
            let all = self.list().await.unwrap_or_default();
            let group =
                all.chunks(GROUP_MAX).find(|group| group.contains(&self.own)).unwrap_or_default();
            for machine in group.iter().filter(|machine| **machine != self.own) {
                if members.peers.len() < 2 * GROUP_MAX {
                    members.peers.entry(*machine).or_default();
                }
            }
            members.listed = Some(Instant::now());
        }
        members.peers.clone()
    }

    async fn list(&self) -> Option<Vec<MachineId>> {
        let claim = StreamClaim {
            job: self.job.into(),
            endpoint: vec![0; 32],
            peer: self.own.into(),
            ..StreamClaim::default()
        };
        let request = OpenStreamRequest { claim: self.swarms.sealer.stream(&claim).ok() };
        let mut client = StreamsClient::new(
            self.swarms.coordinators.preferred_first().into_iter().next()?.channel.clone(),
        );
        let reply = timeout(CONNECT_TIMEOUT, client.list_peers(request)).await.ok()?.ok()?;
        reply.into_inner().machines.into_iter().map(|machine| machine.try_into().ok()).collect()
    }

    /// Answers a peer's requests until it closes the link or the job has left this machine. An answer
    /// never waits for another peer, so no two machines can wait for each other.
    pub(crate) async fn serve(swarm: Weak<Self>, link: Link) {
        let (mut from, mut to, closed) = link.into_parts();
        let answers = async {
            loop {
                let mut hash = Hash::default();
                from.read_exact(&mut hash).await?;
                let downloads = from.read_u8().await? != 0;
                let swarm = swarm.upgrade().ok_or(io::ErrorKind::NotConnected)?;
                let part = match swarm.parts.get(&hash) {
                    Some(bytes) if downloads => {
                        swarm.artifacts.get(&hash, u64::from(*bytes)).await.ok()
                    }
                    Some(_) => swarm.artifacts.cached(&hash).await,
                    None => None,
                };
                drop(swarm);
                let part = part.unwrap_or_default();
                to.write_u32(part.len().try_into().map_err(io::Error::other)?).await?;
                to.write_all(&part).await?;
            }
        };
        let _: io::Result<()> = tokio::select! {
            failed = answers => failed,
            error = closed => Err(error),
        };
    }
}

/// Asks a peer for the part with this hash and size, and verifies its answer.
async fn exchange(
    (from, to): (&mut (impl AsyncRead + Unpin), &mut (impl AsyncWrite + Unpin)),
    (hash, bytes): (Hash, u32),
    downloads: bool,
) -> io::Result<Option<Arc<[u8]>>> {
    to.write_all(&[&hash[..], &[downloads.into()]].concat()).await?;
    let length = from.read_u32().await?;
    if length == 0 {
        return Ok(None);
    }
    let mut part = vec![0; if length == bytes { bytes as usize } else { 0 }];
    from.read_exact(&mut part).await?;
    let verified = blocking(move || (sha256(&[&part]) == hash).then(|| Arc::from(part))).await;
    verified
        .map(Some)
        .ok_or_else(|| io::Error::other("it sent a part that does not match its hash"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_requested_part_is_accepted() {
        let ask = async |length: u32, part: &[u8]| {
            let answer = [&length.to_be_bytes(), part].concat();
            exchange((&mut &answer[..], &mut Vec::new()), (sha256(&[b"part"]), 4), true).await.ok()
        };
        assert_eq!(ask(4, b"part").await, Some(Some(Arc::from(&b"part"[..]))));
        assert_eq!(ask(0, b"").await, Some(None));
        for (length, part) in [(4, &b"fake"[..]), (4, b"pa"), (5, b"parts"), (u32::MAX, b"part")] {
            assert_eq!(ask(length, part).await, None);
        }
    }
}
