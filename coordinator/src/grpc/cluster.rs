//! The quorum itself: founding it, its health, its event feed, and its log for auditors.

use super::{convert, market::aside, stopping::Stopping, turn::Desk};
use crate::{
    clock, edge,
    founding::FoundingKey,
    installer,
    quorum::NoSpace,
    shared::{Running, Shared},
};
use matrixai_consensus::Members;
use matrixai_proto::{
    envelope::TRANSFER_LEADER,
    v1::{
        self, ArchiveStatus, AttestedRoot, DiskFull, Event, ExportLogRequest, ExportedEntry, FindIdReply,
        FindIdRequest, GetGenesisReply, GetGenesisRequest, GetPolicyReply, GetPolicyRequest, GetStatusReply,
        GetStatusRequest, InitReply, InitRequest, ListEventsReply, ListEventsRequest, NodeStatus, SaveSnapshotRequest,
        TransferClaim, TransferLeaderReply, TransferLeaderRequest, WatchEventsRequest, cluster_server::Cluster,
    },
};
use matrixai_state::{
    Refusal, Signer,
    nodes::{NodeRow, NodeMembership},
};
use std::{
    pin::Pin,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{sync::mpsc, time::timeout};
use tokio_stream::{Stream, wrappers::ReceiverStream};
use tonic::{Request, Response, Status};

/// Messages of a stream waiting for a slow reader.
const STREAM_MAX: usize = 64;
/// Exports at once: the thread that applies the log reads their pages. Whoever reads slowly makes room for the next.
static EXPORTS: [Desk; 8] = [const { Desk::new() }; 8];
/// Entries of an export that wait for a slow reader; each may have some MiB.
const EXPORTED_WAITING: usize = 8;
/// An export whose reader takes nothing for this long is ended.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// Topics of one request for events: more than there are.
const TOPICS_MAX: usize = 32;
/// Largest genesis, bytes.
const GENESIS_BYTES_MAX: usize = 64 << 10;

/// The service.
#[derive(Debug)]
pub(crate) struct ClusterService {
    pub(crate) shared: Shared,
}

type Stream1<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

#[tonic::async_trait]
impl Cluster for ClusterService {
    type WatchEventsStream = Stream1<Event>;
    type SaveSnapshotStream = super::snapshots::Pieces;
    type ExportLogStream = Stream1<ExportedEntry>;

    async fn init(&self, request: Request<InitRequest>) -> Result<Response<InitReply>, Status> {
        let InitRequest { genesis, claim } = request.into_inner();
        if genesis.len() > GENESIS_BYTES_MAX {
            return Err(Status::invalid_argument(format!("a genesis has at most {GENESIS_BYTES_MAX} bytes")));
        }
        self.shared.found(genesis, claim).await?;
        let running = self.shared.running()?;
        Ok(Response::new(InitReply { cluster_id: running.cluster_id.to_vec(), node: running.node }))
    }

    async fn get_status(&self, _: Request<GetStatusRequest>) -> Result<Response<GetStatusReply>, Status> {
        Ok(Response::new(status(&self.shared)))
    }

    async fn get_genesis(&self, _: Request<GetGenesisRequest>) -> Result<Response<GetGenesisReply>, Status> {
        let genesis = self.shared.genesis()?;
        let cluster_id = self.shared.cluster_id()?.to_vec();
        let era = &self.shared.running()?.era;
        Ok(Response::new(GetGenesisReply { genesis: genesis.bytes.clone(), cluster_id, era: era.clone() }))
    }

    async fn get_policy(&self, request: Request<GetPolicyRequest>) -> Result<Response<GetPolicyReply>, Status> {
        let state = self.shared.view_for(request.metadata()).await?;
        Ok(Response::new(convert::policy(&state)))
    }

    async fn transfer_leader(
        &self,
        request: Request<TransferLeaderRequest>,
    ) -> Result<Response<TransferLeaderReply>, Status> {
        let missing = || Status::unauthenticated("a claim signed by an admin or operator is missing");
        let claim = request.into_inner().claim.ok_or_else(missing)?;
        let running = self.shared.running()?;
        let state = running.views.borrow().clone();
        let TransferClaim { to } = edge::claimed(&claim, TRANSFER_LEADER, &state)?;
        edge::lives_at_most(&claim, &state)?;
        let signer = claim.key.as_slice().try_into().ok().and_then(|key| state.key_role(&key));
        let may = matches!(signer, Some(Signer::Account(account)) if state.may_operate(account));
        if !may {
            return Err(Status::permission_denied(Refusal::NotAllowed.to_string()));
        }
        running.replica.transfer_leader(to).await?;
        Ok(Response::new(TransferLeaderReply {}))
    }

    async fn watch_events(
        &self,
        request: Request<WatchEventsRequest>,
    ) -> Result<Response<Self::WatchEventsStream>, Status> {
        self.shared.running()?;
        let lagged = |error: crate::events::Lagged| Status::out_of_range(error.to_string());
        let mut events = self.shared.events().subscribe(request.into_inner().from_index).map_err(lagged)?;
        let (sender, stream) = mpsc::channel(STREAM_MAX);
        tokio::spawn(async move {
            loop {
                let next = tokio::select! {
                    next = events.next() => next,
                    () = sender.closed() => return,
                };
                let message = match next {
                    Ok(Some(logged)) => Ok(wire_event(&logged)),
                    Ok(None) => return,
                    Err(error) => Err(lagged(error)),
                };
                let last = message.is_err();
                if sender.send(message).await.is_err() || last {
                    return;
                }
            }
        });
        Ok(Response::new(Box::pin(Stopping::new(ReceiverStream::new(stream), &self.shared))))
    }

    async fn list_events(&self, request: Request<ListEventsRequest>) -> Result<Response<ListEventsReply>, Status> {
        let ListEventsRequest { topics, limit } = request.into_inner();
        if topics.len() > TOPICS_MAX {
            return Err(Status::invalid_argument(format!("at most {TOPICS_MAX} topics are asked for at once")));
        }
        let wanted = |kind: &str| topics.is_empty() || topics.iter().any(|topic| kind.split('.').next() == Some(topic));
        let events = self.shared.events().newest(convert::limit(limit, convert::LIST_DEFAULT), wanted);
        Ok(Response::new(ListEventsReply { events: events.iter().map(|logged| wire_event(logged)).collect() }))
    }

    async fn find_id(&self, request: Request<FindIdRequest>) -> Result<Response<FindIdReply>, Status> {
        let state = self.shared.view_for(request.metadata()).await?;
        let FindIdRequest { kind, digits } = request.into_inner();
        let ids = aside(state, move |state| convert::ids(state, &kind, &digits)).await??;
        Ok(Response::new(FindIdReply { ids }))
    }

    async fn get_installer(
        &self,
        _: Request<v1::GetInstallerRequest>,
    ) -> Result<Response<v1::GetInstallerReply>, Status> {
        let own = self
            .shared
            .peer(self.shared.node()?)
            .ok_or_else(|| Status::unavailable("this coordinator is no member"))?;
        let sha256 =
            installer::hash().await.map_err(|error| Status::internal(format!("read this program: {error}")))?;
        let authority =
            self.shared.certificates().and_then(|certificates| certificates.authority()).unwrap_or_default();
        let arch = std::env::consts::ARCH.to_owned();
        Ok(Response::new(v1::GetInstallerReply { web: own.web, sha256: sha256.to_vec(), arch, authority }))
    }

    async fn save_snapshot(
        &self,
        _: Request<SaveSnapshotRequest>,
    ) -> Result<Response<Self::SaveSnapshotStream>, Status> {
        super::snapshots::save(&self.shared).await.map(Response::new)
    }

    async fn export_log(&self, request: Request<ExportLogRequest>) -> Result<Response<Self::ExportLogStream>, Status> {
        let ExportLogRequest { from_index, to_index } = request.into_inner();
        let running = self.shared.running()?;
        let (replica, segments) = (running.replica.clone(), running.segments.clone());
        // The end is fixed now, or the stream would follow a busy log for ever.
        let applied = running.status.borrow().applied;
        let end = if to_index == 0 { applied } else { to_index.min(applied) };
        let busy = || Status::resource_exhausted("as many exports run as this coordinator takes: try again shortly");
        let turn = EXPORTS.iter().find_map(|desk| desk.take(Instant::now())).ok_or_else(busy)?;
        turn.begin(Instant::now());
        let (sender, stream) = mpsc::channel(EXPORTED_WAITING);
        let reader = sender.clone();
        let turn = Arc::new(turn);
        let over = turn.clone();
        let export = async move {
            let mut next = from_index.max(1);
            while next <= end {
                // What is sealed costs the thread that orders the log nothing.
                if let Some(segment) = segments.holding(next) {
                    match super::segments::export(&segments, segment, (next, end), (&sender, &turn)).await {
                        Some(behind) if behind > next => next = behind,
                        _ => return,
                    }
                    continue;
                }
                let page = match replica.export(next, end).await {
                    Ok(page) => page,
                    Err(status) => {
                        // The reader may be gone.
                        let _ = sender.send(Err(status)).await;
                        return;
                    }
                };
                let Some(last) = page.entries.last().map(|entry| entry.index) else {
                    let begins = segments.ends().map_or(end, |(oldest, _)| oldest.before.index);
                    let why = format!(
                        "entry {next} is neither in this coordinator's log any more nor in its segments, which begin behind \
                         entry {begins}: ask another coordinator, or again when it has fetched them; the log of a restored \
                         cluster begins with the snapshot"
                    );
                    // The reader may be gone.
                    let _ = sender.send(Err(Status::out_of_range(why))).await;
                    return;
                };
                for entry in page.entries {
                    if !super::segments::tell((entry.index, entry.term, entry.data), (&sender, &turn)).await {
                        return;
                    }
                }
                next = last + 1;
            }
        };
        tokio::spawn(async move {
            tokio::select! {
                () = export => {}
                () = over.over() => {
                    let why = "this export was read slowly, and somebody else wants one: go on behind the last entry that came";
                    // The reader may be gone, or never take it.
                    let _ = timeout(SILENCE_MAX, reader.send(Err(Status::resource_exhausted(why)))).await;
                }
            }
        });
        Ok(Response::new(Box::pin(Stopping::new(ReceiverStream::new(stream), &self.shared))))
    }
}

/// An event on the wire.
pub(crate) fn wire_event(logged: &crate::events::Logged) -> Event {
    Event {
        index: logged.index,
        now_ms: logged.now_ms,
        kind: logged.event.kind.to_owned(),
        subject: logged.event.subject.to_vec(),
        text: logged.event.text.clone(),
    }
}

/// This coordinator's health; answered without the quorum, since it is asked when there may be none.
pub(crate) fn status(shared: &Shared) -> GetStatusReply {
    let version = env!("CARGO_PKG_VERSION").to_owned();
    let Ok(running) = shared.running() else {
        let (role, now_ms) = ("uninitialised".to_owned(), clock::wall_ms());
        let node = shared.node_signer().public_key().to_vec();
        let founding = shared.founding_key().map(|FoundingKey { key, path, servers: [grpc, web] }| v1::FoundingKey {
            key: key.to_vec(),
            path: path.display().to_string(),
            node,
            grpc: grpc.clone(),
            web: web.clone(),
        });
        return GetStatusReply { role, now_ms, version, founding, ..GetStatusReply::default() };
    };
    let view = running.status.borrow().clone();
    let state = running.views.borrow().clone();
    let here = |row: &&NodeRow| row.status != NodeMembership::Removed || view.members.contains(row.id.0);
    let present = state.nodes().filter(here);
    let nodes = present.map(|row| {
        let id = row.id.0;
        let silence = if id == running.node { Some(Duration::ZERO) } else { shared.live().silence(id) };
        let matched = view.progress.iter().find(|of| of.id == id).map_or(0, |of| of.matched);
        let heard_ms = silence.map_or(u64::MAX, |silence| u64::try_from(silence.as_millis()).unwrap_or(u64::MAX));
        NodeStatus {
            id,
            grpc: row.grpc.clone(),
            web: row.web.clone(),
            heard_ms,
            standing: standing(row, &view.members).to_owned(),
            rules_version: row.rules_version,
            matched,
            lag: if view.progress.is_empty() { 0 } else { view.committed.saturating_sub(matched) },
        }
    });
    let roots = state.digest().map(|row| {
        let root = |said: &matrixai_state::roots::EpochAttestation| AttestedRoot {
            node: said.node.0,
            epoch: row.epoch,
            index: row.index,
            root: said.root.to_vec(),
            segment: said.segment.map(Vec::from).unwrap_or_default(),
        };
        row.attested.iter().map(root).collect()
    });
    GetStatusReply {
        cluster_id: running.cluster_id.to_vec(),
        node: running.node,
        role: view.role.as_str().to_owned(),
        leader: view.leader,
        leader_grpc: shared.peer(view.leader).map(|peer| peer.grpc).unwrap_or_default(),
        term: view.term,
        committed: view.committed,
        applied: view.applied,
        nodes: nodes.collect(),
        now_ms: shared.ledger_ms(&state),
        version,
        roots: roots.unwrap_or_default(),
        sessions: view.sessions,
        log_first: view.log_first,
        snapshot: view.snapshot,
        disk_full: view.disk_full.map(full),
        archive: Some(archive(running)),
        full_folders: shared.metrics().full_disks.all().into_iter().map(full).collect(),
        rules_version: state.rules_version(),
        rules_supported: shared.config().newest_rules(),
        founding: None,
        notice: shared.notice().to_owned(),
        behind: view.leader == 0 || !shared.has_caught_up(),
        clock_ms: clock::wall_ms(),
        keeps_private: state.rules_version() >= matrixai_state::rules::PRIVATE_JOBS,
    }
}

fn full(lacks: NoSpace) -> DiskFull {
    DiskFull { path: lacks.path.display().to_string(), needed_bytes: lacks.needed }
}

fn archive(running: &Running) -> ArchiveStatus {
    let sealed = *running.archived.borrow();
    let begins = running.segments.ends().map_or(sealed, |(oldest, _)| oldest.before);
    ArchiveStatus {
        begins_epoch: begins.epoch,
        begins_index: begins.index,
        begins_hash: begins.hash.to_vec(),
        sealed_epoch: sealed.epoch,
        sealed_index: sealed.index,
    }
}

/// What a node is on the way from what raft has to what the admins want.
fn standing(row: &NodeRow, members: &Members) -> &'static str {
    match row.status {
        NodeMembership::Voter if !members.is_voter(row.id.0) => "promoting",
        NodeMembership::Removed => "leaving",
        standing => standing.as_str(),
    }
}
