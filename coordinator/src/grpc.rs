//! The gRPC server, which serves all services on one port, with reflection, health checks, and size
//! limits that apply before a message is parsed.

pub(crate) mod accounts;
pub(crate) mod agent;
mod archive_files;
pub(crate) mod artifacts;
pub(crate) mod assignments;
mod attestation;
mod authorisations;
mod blocks;
pub(crate) mod cluster;
pub(crate) mod convert;
mod counted;
pub(crate) mod drilling;
mod endorsements;
mod forwarding;
mod gradients;
mod heartbeats;
pub(crate) mod jobs;
mod join_tokens;
pub(crate) mod ledger;
pub(crate) mod market;
pub(crate) mod membership;
mod message_timeout;
mod peer_processes;
pub(crate) mod power;
pub(crate) mod raft;
mod read_access;
mod reserve;
mod rewards;
mod routes;
mod sharing;
pub(crate) mod snapshots;
mod stdin;
mod stopping;
mod storage;
mod streams;
mod teams;
mod transfer_slot;
pub(crate) mod usage;
mod witness;

pub(crate) use convert::dispute as wire_dispute;

use crate::{actors::FRAME_BYTES_MAX, shared::Shared, stdin::StdinRelay};
use matrixai_proto::v1::storage_server::StorageServer;
use matrixai_proto::{
    DESCRIPTORS,
    v1::{
        accounts_server::AccountsServer, agent_server::AgentServer,
        artifacts_server::ArtifactsServer, blocks_server::BlocksServer,
        cluster_server::ClusterServer, drilling_server::DrillingServer,
        gradients_server::GradientsServer, jobs_server::JobsServer,
        join_tokens_server::JoinTokensServer, ledger_server::LedgerServer,
        market_server::MarketServer, peer_server::PeerServer, power_server::PowerServer,
        reserve_server::ReserveServer, sharing_server::SharingServer, stdin_server::StdinServer,
        streams_server::StreamsServer, teams_server::TeamsServer, witness_server::WitnessServer,
    },
};
use matrixai_streams::Relay;
use matrixai_transport::{ConnectionSlots, Incoming, serve_grpc};
pub(crate) use routes::Routes;
use std::{
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::net::TcpListener;
use tonic::{codegen::Service, transport::Server};
use tonic_health::{ServingStatus, server::HealthReporter};

/// The maximum size of a client request, in bytes. A genesis is at most 64 KiB, and a worker's
/// envelope is far smaller.
const REQUEST_BYTES_MAX: usize = 256 << 10;
/// The maximum size of a message that carries an artifact chunk or a large envelope: 1 MiB plus
/// framing.
const CHUNK_BYTES_MAX: usize = (1 << 20) + (64 << 10);
/// The maximum size of a response in bytes, enough for a list of 1,000 rows.
const RESPONSE_BYTES_MAX: usize = 16 << 20;
/// The maximum number of concurrent requests and streams per connection.
const STREAMS_PER_CONNECTION_MAX: u32 = 1_024;
/// The maximum number of concurrent connections, if the open file limit allows.
const CONNECTIONS_MAX: usize = 65_536;
/// The keep-alive ping interval and timeout. A connection is closed if its peer does not answer a
/// ping in time.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(10);

/// The reason that the gRPC server could not start or stopped.
#[derive(Debug, thiserror::Error)]
pub(crate) enum GrpcError {
    /// The reflection descriptors failed to load, which indicates a build error.
    #[error("cannot set up gRPC reflection: {0}")]
    Reflection(#[from] tonic_reflection::server::Error),
    /// The server stopped with an error.
    #[error("the gRPC server failed: {0}")]
    Serve(#[from] tonic::transport::Error),
}

/// Builds the router of all services. The gRPC server uses it, and the web pages call it
/// in-process. The relay runs for as long as the router exists.
pub(crate) fn services(shared: &Shared, relay: Option<Relay>) -> Result<Routes, GrpcError> {
    let reflection = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(DESCRIPTORS)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    let (reporter, health) = tonic_health::server::health_reporter();
    tokio::spawn(report_health(shared.clone(), reporter));
    macro_rules! service {
        ($server:ident, $module:ident :: $service:ident, $bytes:expr $(, $more:ident: $with:expr)?) => {
            $server::new($module::$service { shared: shared.clone() $(, $more: $with)? })
                .max_decoding_message_size($bytes)
                .max_encoding_message_size(RESPONSE_BYTES_MAX)
        };
    }
    Ok(Routes::new(shared.clone())
        .add(reflection().build_v1()?)
        // Many generic tools still use the older reflection protocol.
        .add(reflection().build_v1alpha()?)
        .add(health)
        .add(service!(ClusterServer, cluster::ClusterService, REQUEST_BYTES_MAX))
        .add(service!(JoinTokensServer, join_tokens::JoinTokensService, REQUEST_BYTES_MAX, redeeming: Arc::default()))
        .add(service!(LedgerServer, ledger::LedgerService, CHUNK_BYTES_MAX))
        .add(service!(AccountsServer, accounts::AccountsService, REQUEST_BYTES_MAX))
        .add(service!(ReserveServer, reserve::ReserveService, REQUEST_BYTES_MAX))
        .add(service!(TeamsServer, teams::TeamsService, REQUEST_BYTES_MAX))
        .add(service!(MarketServer, market::MarketService, REQUEST_BYTES_MAX))
        .add(service!(PowerServer, power::PowerService, REQUEST_BYTES_MAX))
        .add(service!(BlocksServer, blocks::BlocksService, REQUEST_BYTES_MAX, fetching: Arc::default()))
        .add(service!(WitnessServer, witness::WitnessService, REQUEST_BYTES_MAX, heartbeats: Arc::default()))
        .add(service!(JobsServer, jobs::JobsService, REQUEST_BYTES_MAX))
        .add(service!(DrillingServer, drilling::DrillingService, REQUEST_BYTES_MAX))
        .add(service!(ArtifactsServer, artifacts::ArtifactsService, CHUNK_BYTES_MAX))
        .add(service!(StorageServer, storage::StorageService, REQUEST_BYTES_MAX, listing: Arc::new(tokio::sync::Semaphore::new(1))))
.add(service!(StdinServer, stdin::StdinService, CHUNK_BYTES_MAX, relay: StdinRelay::default()))
        .add(service!(StreamsServer, streams::StreamsService, REQUEST_BYTES_MAX, relay: relay))
        .add(service!(GradientsServer, gradients::GradientsService, gradients::MESSAGE_BYTES_MAX))
        .add(service!(SharingServer, sharing::SharingService, REQUEST_BYTES_MAX, pending: Mutex::default()))
        .add(service!(AgentServer, agent::AgentService, REQUEST_BYTES_MAX))
        .add(service!(PeerServer, raft::PeerService, FRAME_BYTES_MAX, processes: Arc::default())))
}

/// Serves gRPC requests until the coordinator stops.
pub(crate) async fn serve(
    shared: Shared,
    routes: Routes,
    listener: TcpListener,
) -> Result<(), GrpcError> {
    let stop = shared.clone();
    // Half of the file descriptors are reserved for the log, the archive and outgoing connections,
    // whatever clients do.
    let slots = ConnectionSlots::new(
        files_max(2).min(CONNECTIONS_MAX),
        shared.config().listen.connections_per_address,
    );
    let incoming = Incoming::new(listener, shared.certificates().cloned(), slots);
    let server = Server::builder()
        .max_concurrent_streams(STREAMS_PER_CONNECTION_MAX)
        .http2_keepalive_interval(Some(KEEP_ALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEP_ALIVE_TIMEOUT));
    let handler = Arc::new(move |request| Service::call(&mut routes.clone(), request));
    serve_grpc(server, handler, incoming, Box::pin(async move { stop.stopping().await })).await?;
    Ok(())
}

/// Returns the process's open file limit divided by `divisor`.
pub(crate) fn files_max(divisor: u64) -> usize {
    let files =
        rustix::process::getrlimit(rustix::process::Resource::Nofile).current.unwrap_or(u64::MAX);
    usize::try_from(files / divisor).unwrap_or(usize::MAX)
}

/// Updates the gRPC health status. The server is healthy when it belongs to a cluster, knows the
/// leader and can write to its disk.
async fn report_health(shared: Shared, reporter: HealthReporter) {
    const WHOLE_SERVER: &str = "";
    reporter.set_service_status(WHOLE_SERVER, ServingStatus::NotServing).await;
    let watch = async {
        shared.initialised().await;
        let Ok(running) = shared.running() else { return };
        let mut status = running.status.clone();
        loop {
            let view = status.borrow_and_update().clone();
            let serving = if view.leader != 0 && view.disk_full.is_none() {
                ServingStatus::Serving
            } else {
                ServingStatus::NotServing
            };
            reporter.set_service_status(WHOLE_SERVER, serving).await;
            if status.changed().await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        () = watch => {}
        () = shared.stopping() => {}
    }
    reporter.set_service_status(WHOLE_SERVER, ServingStatus::NotServing).await;
}
