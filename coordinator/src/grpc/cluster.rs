//! The `Cluster` service: bootstrap, status, leadership transfer, the event feed, backups, and the
//! log export for auditors.

use super::{convert, forwarding, stopping::UntilShutdown, transfer_slot::TransferSlot};
use crate::{
    bootstrap::BootstrapKey,
    certification, clock, ingress, installer,
    quorum::NoSpace,
    records::Reader,
    shared::{Running, Shared},
};
use matrixai_consensus::Members;
use matrixai_proto::{
    envelope::TRANSFER_LEADER,
    v1::{
        self, ArchiveStatus, AttestedRoot, DiskFull, Event, ExportLogRequest, ExportedEntry,
        FindIdReply, FindIdRequest, GetGenesisReply, GetGenesisRequest, GetPolicyReply,
        GetPolicyRequest, GetStatusReply, GetStatusRequest, InitReply, InitRequest,
        ListEventsReply, ListEventsRequest, NodeStatus, SaveSnapshotRequest, TransferClaim,
        TransferLeaderReply, TransferLeaderRequest, WatchEventsRequest,
        cluster_client::ClusterClient, cluster_server::Cluster,
    },
};
use matrixai_state::{
    Refusal, Signer,
    nodes::{NodeMembership, NodeRow},
};
use std::{
    pin::Pin,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{sync::mpsc, time::timeout};
use tokio_stream::{Stream, wrappers::ReceiverStream};
use tonic::{Request, Response, Status};

/// The maximum number of stream messages queued for a slow reader.
const QUEUED_MESSAGES_MAX: usize = 64;
/// The slots for concurrent log exports, limited because the replica's thread reads their pages. A
/// slow reader is preempted by the next one.
static EXPORTS: [TransferSlot; 8] = [const { TransferSlot::new() }; 8];
/// The maximum number of exported entries queued for a slow reader. Each may be several MiB.
const QUEUED_ENTRIES_MAX: usize = 8;
/// The time after which an export whose reader reads nothing is ended.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum number of topics in one event request, which is more than exist.
const TOPICS_MAX: usize = 32;
/// The maximum size of a genesis, in bytes.
const GENESIS_BYTES_MAX: usize = 64 << 10;

/// The implementation of the `Cluster` gRPC service.
#[derive(Debug)]
pub(crate) struct ClusterService {
    pub(crate) shared: Shared,
}

type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

#[tonic::async_trait]
impl Cluster for ClusterService {
    type WatchEventsStream = ResponseStream<Event>;
    type SaveSnapshotStream = super::snapshots::SnapshotStream;
    type ExportLogStream = ResponseStream<ExportedEntry>;

    async fn init(&self, request: Request<InitRequest>) -> Result<Response<InitReply>, Status> {
        let InitRequest { genesis, claim } = request.into_inner();
        if genesis.len() > GENESIS_BYTES_MAX {
            return Err(Status::invalid_argument(format!(
                "a genesis may be at most {GENESIS_BYTES_MAX} bytes"
            )));
        }
        self.shared.bootstrap(genesis, claim).await?;
        let running = self.shared.running()?;
        Ok(Response::new(InitReply { cluster_id: running.cluster_id.to_vec(), node: running.node }))
    }

    async fn get_status(
        &self,
        _: Request<GetStatusRequest>,
    ) -> Result<Response<GetStatusReply>, Status> {
        Ok(Response::new(status(&self.shared)))
    }

    async fn get_genesis(
        &self,
        _: Request<GetGenesisRequest>,
    ) -> Result<Response<GetGenesisReply>, Status> {
        let genesis = self.shared.genesis()?;
        let cluster_id = self.shared.cluster_id()?.to_vec();
        let era = &self.shared.running()?.era;
        Ok(Response::new(GetGenesisReply {
            genesis: genesis.bytes.clone(),
            cluster_id,
            era: era.clone(),
        }))
    }

    async fn get_policy(
        &self,
        request: Request<GetPolicyRequest>,
    ) -> Result<Response<GetPolicyReply>, Status> {
        let state = self.shared.view_for(request.metadata()).await?;
        Ok(Response::new(convert::policy(&state)))
    }

    async fn transfer_leader(
        &self,
        request: Request<TransferLeaderRequest>,
    ) -> Result<Response<TransferLeaderReply>, Status> {
        let missing = || {
            Status::unauthenticated(
                "the request needs a claim signed by an administrator or operator",
            )
        };
        let claim = request.into_inner().claim.ok_or_else(missing)?;
        let running = self.shared.running()?;
        let state = running.views.borrow().clone();
        let TransferClaim { to } = ingress::verify_claim(&claim, TRANSFER_LEADER, &state)?;
        ingress::check_lifetime(&claim, &state)?;
        let signer = claim.key.as_slice().try_into().ok().and_then(|key| state.key_role(&key));
        let may = matches!(signer, Some(Signer::Account(account)) if state.may_operate(account) && !state.is_suspended(account));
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
        let mut events =
            self.shared.events().subscribe(request.into_inner().from_index).map_err(lagged)?;
        let (sender, stream) = mpsc::channel(QUEUED_MESSAGES_MAX);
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
        Ok(Response::new(Box::pin(UntilShutdown::new(ReceiverStream::new(stream), &self.shared))))
    }

    async fn list_events(
        &self,
        request: Request<ListEventsRequest>,
    ) -> Result<Response<ListEventsReply>, Status> {
        let ListEventsRequest { topics, limit } = request.into_inner();
        if topics.len() > TOPICS_MAX {
            return Err(Status::invalid_argument(format!(
                "a request may list at most {TOPICS_MAX} topics"
            )));
        }
        let wanted = |kind: &str| {
            topics.is_empty() || topics.iter().any(|topic| kind.split('.').next() == Some(topic))
        };
        let events =
            self.shared.events().newest(convert::limit(limit, convert::LIST_DEFAULT), wanted);
        Ok(Response::new(ListEventsReply {
            events: events.iter().map(|logged| wire_event(logged)).collect(),
        }))
    }

    async fn find_id(
        &self,
        request: Request<FindIdRequest>,
    ) -> Result<Response<FindIdReply>, Status> {
        let state = self.shared.view_for(request.metadata()).await?;
        let wanted = request.get_ref().clone();
        let find =
            move |reader: &Reader<'_>| Ok(FindIdReply { ids: convert::ids(reader, &wanted)? });
        let own = self.shared.read_records(Arc::clone(&state), find).await;
        let call = |to, request| async move { ClusterClient::new(to).find_id(request).await };
        forwarding::unless_records_are_missing((&self.shared, &state), (&request, own), call).await
    }

    async fn get_installer(
        &self,
        _: Request<v1::GetInstallerRequest>,
    ) -> Result<Response<v1::GetInstallerReply>, Status> {
        let own = self.shared.peer(self.shared.node()?).ok_or_else(|| {
            Status::unavailable("this coordinator is not a member of the cluster")
        })?;
        let sha256 = installer::hash().await.map_err(|error| {
            Status::internal(format!("cannot read this coordinator's executable: {error}"))
        })?;
        let authority = self
            .shared
            .certificates()
            .and_then(|certificates| certificates.authority())
            .unwrap_or_default();
        let arch = std::env::consts::ARCH.to_owned();
        let bundle = self.shared.bundle().contents().await;
        let program = |(name, sha256): (&str, [u8; 32])| v1::BundledProgram {
            name: name.to_owned(),
            sha256: sha256.to_vec(),
        };
        Ok(Response::new(v1::GetInstallerReply {
            web: own.web,
            sha256: sha256.to_vec(),
            arch,
            authority,
            programs: bundle.programs.into_iter().map(program).collect(),
            bundle_problem: bundle.problem,
        }))
    }

    async fn save_snapshot(
        &self,
        _: Request<SaveSnapshotRequest>,
    ) -> Result<Response<Self::SaveSnapshotStream>, Status> {
        super::snapshots::save(&self.shared).await.map(Response::new)
    }

    async fn export_log(
        &self,
        request: Request<ExportLogRequest>,
    ) -> Result<Response<Self::ExportLogStream>, Status> {
        let ExportLogRequest { from_index, to_index } = request.into_inner();
        let running = self.shared.running()?;
        let (replica, segments) = (running.replica.clone(), running.archive_files.clone());
        // The end index is fixed now, because the stream would otherwise follow a busy log
        // indefinitely.
        let applied = running.status.borrow().applied;
        let end = if to_index == 0 { applied } else { to_index.min(applied) };
        let busy = || {
            Status::resource_exhausted(
                "this coordinator has reached its limit of concurrent log exports: try again \
                 shortly",
            )
        };
        let guard =
            EXPORTS.iter().find_map(|slot| slot.try_acquire(Instant::now())).ok_or_else(busy)?;
        guard.begin(Instant::now());
        let (sender, stream) = mpsc::channel(QUEUED_ENTRIES_MAX);
        let reader = sender.clone();
        let guard = Arc::new(guard);
        let preemption = guard.clone();
        let export = async move {
            let mut next = from_index.max(1);
            while next <= end {
                // Archived entries are read from the archive, which puts no load on the replica's
                // thread.
                if let Some(segment) = segments.containing(next) {
                    match super::archive_files::export(
                        &segments,
                        segment,
                        (next, end),
                        (&sender, &guard),
                    )
                    .await
                    {
                        Some(behind) if behind > next => next = behind,
                        _ => return,
                    }
                    continue;
                }
                let page = match replica.export(next, end).await {
                    Ok(page) => page,
                    Err(status) => {
                        // A send error is ignored because the client may have disconnected.
                        let _ = sender.send(Err(status)).await;
                        return;
                    }
                };
                let Some(last) = page.entries.last().map(|entry| entry.index) else {
                    let begins =
                        segments.oldest_and_newest().map_or(end, |(oldest, _)| oldest.before.index);
                    let reason = format!(
                        "entry {next} is no longer in this coordinator's log, and is not in its \
                         archive, which starts after entry {begins}: ask another coordinator, or \
                         retry once this one has fetched the missing archive files. The log of a \
                         restored cluster starts at its snapshot"
                    );
                    // A send error is ignored because the client may have disconnected.
                    let _ = sender.send(Err(Status::out_of_range(reason))).await;
                    return;
                };
                for entry in page.entries {
                    if !super::archive_files::send_entry(
                        (entry.index, entry.term, entry.data),
                        (&sender, &guard),
                    )
                    .await
                    {
                        return;
                    }
                }
                next = last + 1;
            }
        };
        tokio::spawn(async move {
            tokio::select! {
                () = export => {}
                () = preemption.preempted() => {
                    let reason = "this export was read too slowly and another client needs its \
                        slot: resume after the last entry received";
                    // The reader may have disconnected or may never read this error.
                    let _ = timeout(IDLE_TIMEOUT, reader.send(Err(Status::resource_exhausted(reason)))).await;
                }
            }
        });
        Ok(Response::new(Box::pin(UntilShutdown::new(ReceiverStream::new(stream), &self.shared))))
    }
}

/// Converts an event to its protobuf form.
pub(crate) fn wire_event(logged: &crate::events::LoggedEvent) -> Event {
    Event {
        index: logged.index,
        now_ms: logged.now_ms,
        kind: logged.event.kind.to_owned(),
        subject: logged.event.subject.to_vec(),
        text: logged.event.text.clone(),
    }
}

/// Returns this coordinator's status. It does not need the quorum, because it is often requested
/// when there is none.
pub(crate) fn status(shared: &Shared) -> GetStatusReply {
    let version = env!("CARGO_PKG_VERSION").to_owned();
    let Ok(running) = shared.running() else {
        let (role, now_ms) = ("uninitialised".to_owned(), clock::wall_ms());
        let node = shared.node_signer().public_key().to_vec();
        let founding =
            shared.bootstrap_key().map(|BootstrapKey { key, path, servers: [grpc, web] }| {
                v1::FoundingKey {
                    key: key.to_vec(),
                    path: path.display().to_string(),
                    node,
                    grpc: grpc.clone(),
                    web: web.clone(),
                    reserve_signer: shared.chain().key.address().to_vec(),
                }
            });
        return GetStatusReply { role, now_ms, version, founding, ..GetStatusReply::default() };
    };
    let view = running.status.borrow().clone();
    let state = running.views.borrow().clone();
    let here =
        |row: &&NodeRow| row.status != NodeMembership::Removed || view.members.contains(row.id.0);
    let present = state.nodes().filter(here);
    let nodes = present.map(|row| {
        let id = row.id.0;
        let silence =
            if id == running.node { Some(Duration::ZERO) } else { shared.live().silence(id) };
        let matched = view.progress.iter().find(|of| of.id == id).map_or(0, |of| of.matched);
        let heard_ms = silence
            .map_or(u64::MAX, |silence| u64::try_from(silence.as_millis()).unwrap_or(u64::MAX));
        NodeStatus {
            id,
            grpc: row.grpc.clone(),
            web: row.web.clone(),
            key: row.key.to_vec(),
            heard_ms,
            promotion_ms: state.promotion_ms(row.id).unwrap_or(0),
            standing: membership_status(row, &view.members).to_owned(),
            rules_version: row.rules_version,
            matched,
            lag: if view.progress.is_empty() { 0 } else { view.committed.saturating_sub(matched) },
        }
    });
    let roots = state.digest().map(|row| {
        let root = |attestation: &matrixai_state::roots::EpochAttestation| AttestedRoot {
            node: attestation.node.0,
            epoch: row.epoch,
            index: row.index,
            root: attestation.root.to_vec(),
            segment: attestation.segment.map(Vec::from).unwrap_or_default(),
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
        public_url: shared.config().public.base_url().to_owned(),
        public_grpc: shared.config().public.grpc.clone(),
        roots: roots.unwrap_or_default(),
        sessions: view.sessions,
        log_first: view.log_first,
        snapshot: view.snapshot,
        disk_full: view.disk_full.map(wire_disk_full),
        archive: Some(archive(running)),
        full_folders: shared.metrics().full_disks.all().into_iter().map(wire_disk_full).collect(),
        rules_version: state.rules_version(),
        rules_supported: shared.config().newest_rules(),
        founding: None,
        tolerates: view.tolerates,
        lineage: Some(state.lineage()),
        equivocations: view
            .evidence
            .iter()
            .filter_map(|of| certification::equivocation(&state, &running.era, of))
            .collect(),
        notice: match running.records.missing_tiles(&state) {
            0 => shared.notice().to_owned(),
            tiles => format!(
                "This coordinator lacks {tiles} of the tiles with records of old jobs. {}",
                shared.notice()
            ),
        },
        behind: view.leader == 0 || !shared.has_caught_up(),
        clock_ms: clock::wall_ms(),
        requires_membership: state.requires_membership(),
        portal: state.portal().to_owned(),
        keeps_private: state.rules_version() >= matrixai_state::rules::PRIVATE_JOBS,
    }
}

fn wire_disk_full(no_space: NoSpace) -> DiskFull {
    DiskFull { path: no_space.path.display().to_string(), needed_bytes: no_space.needed }
}

fn archive(running: &Running) -> ArchiveStatus {
    let sealed = *running.archived.borrow();
    let begins =
        running.archive_files.oldest_and_newest().map_or(sealed, |(oldest, _)| oldest.before);
    ArchiveStatus {
        begins_epoch: begins.epoch,
        begins_index: begins.index,
        begins_hash: begins.hash.to_vec(),
        sealed_epoch: sealed.epoch,
        sealed_index: sealed.index,
    }
}

/// Returns a node's membership status, including the transitional states in which Raft has not yet
/// applied the administrators' decision.
fn membership_status(row: &NodeRow, members: &Members) -> &'static str {
    match row.status {
        NodeMembership::Voter if !members.is_voter(row.id.0) => "promoting",
        NodeMembership::Removed => "leaving",
        membership_status => membership_status.as_str(),
    }
}
