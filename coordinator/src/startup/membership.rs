//! The ways in which a coordinator becomes a member of a cluster: by bootstrapping it, by joining
//! it, or by fetching its current members after a long absence.

use super::member::{own_node_id, start_member};
use crate::{
    actors::ActorThreads,
    data_dir::DataDirError,
    join::{self, JoinInfo},
    quorum::Peer,
    shared::Shared,
};
use matrixai_proto::v1::Envelope;
use matrixai_state::State;
use tokio::sync::{mpsc, watch};
use tonic::Status;

/// Bootstraps the cluster of `genesis` if the claim is signed with this coordinator's bootstrap
/// key. If the coordinator already belongs to that cluster, this succeeds without any change.
pub(super) fn bootstrap(
    shared: &Shared,
    genesis: &[u8],
    claim: Option<&Envelope>,
    threads: &mut Option<ActorThreads>,
    fatal: &mpsc::UnboundedSender<String>,
) -> Result<(), Status> {
    if let Ok(running) = shared.running() {
        return if running.genesis.bytes == genesis {
            Ok(())
        } else {
            let ours = hex::encode(running.cluster_id);
            Err(Status::failed_precondition(format!(
                "this coordinator already belongs to cluster {ours}"
            )))
        };
    }
    // The operator has configured a cluster to join, and a client that can reach the port must not
    // override that.
    let Some(bootstrap_key) = shared.bootstrap_key() else {
        let to = shared.config().join.join(", ");
        return Err(Status::failed_precondition(format!(
            "this coordinator is waiting to join the cluster of {to}: to bootstrap a new cluster \
             with it, start it without `join`"
        )));
    };
    bootstrap_key.check(claim, &shared.node_signer().public_key(), genesis)?;
    let state =
        State::genesis(genesis).map_err(|error| Status::invalid_argument(error.to_string()))?;
    own_node_id(shared, &state).map_err(Status::invalid_argument)?;
    let failed = |error: DataDirError| Status::internal(error.to_string());
    shared.data_dir().bind_to_cluster(genesis).map_err(failed)?;
    *threads =
        Some(start_member(shared, genesis, Vec::new(), fatal.clone()).map_err(|reason| {
            // A partly started cluster is fatal for the process.
            let _ = fatal.send(reason.clone());
            Status::internal(reason)
        })?);
    Ok(())
}

/// Waits until the administrators of the cluster to join have added this coordinator.
pub(super) async fn wait_to_join(
    shared: &Shared,
    [grpc, web]: &[String; 2],
) -> Result<JoinInfo, String> {
    let (config, key) = (shared.config(), shared.node_signer().public_key());
    let me = format!("{}@{grpc}@{web}", hex::encode(key));
    join::wait(shared.links(), &config.join, key, &me).await
}

/// Completes a join. The data directory is written before the replica starts, so that a crash
/// leaves a valid directory.
pub(super) fn complete_join(
    shared: &Shared,
    JoinInfo { genesis, era, join_record: seat }: &JoinInfo,
    threads: &mut Option<ActorThreads>,
    fatal: &mpsc::UnboundedSender<String>,
) -> Result<(), String> {
    if shared.running().is_ok() {
        return Ok(());
    }
    State::genesis(genesis).map_err(|error| error.to_string())?;
    let dir = shared.data_dir();
    let begin = || {
        if !era.is_empty() {
            let era = era
                .as_slice()
                .try_into()
                .map_err(|_| "the cluster's era is not a 32-byte hash".to_owned())?;
            dir.save_era(era).map_err(|error| error.to_string())?;
        }
        dir.save_join_record(seat)
            .and_then(|()| dir.bind_to_cluster(genesis))
            .map_err(|error| error.to_string())
    };
    begin()?;
    *threads = Some(start_member(shared, genesis, Vec::new(), fatal.clone())?);
    Ok(())
}

/// Warns the operator if `join` points to a different cluster than the one in the data directory.
/// The check runs in the background, because the `join` addresses may be gone and the cluster needs
/// its member.
pub(super) fn warn_if_wrong_cluster(shared: &Shared, genesis: Vec<u8>) {
    let shared = shared.clone();
    tokio::spawn(async move {
        let addresses = &shared.config().join;
        let answered = tokio::select! {
            answered = join::wrong_cluster_warning(shared.links(), addresses, &genesis) => answered,
            () = shared.stopping() => None,
        };
        if let Some(notice) = answered {
            tracing::error!(notice);
            shared.notify_operator(notice);
        }
    });
}

/// Fetches the current members from the coordinators listed in `introduce`. The list is empty if
/// that setting is.
pub(super) async fn fetch_introduced_members(
    shared: &Shared,
    genesis: &[u8],
    mut stopping: watch::Receiver<bool>,
) -> Result<Vec<Peer>, String> {
    let addresses = &shared.config().introduce;
    if addresses.is_empty() {
        return Ok(Vec::new());
    }
    let era = shared.data_dir().era().map_err(|error| error.to_string())?;
    tokio::select! {
        peers = join::fetch_members(shared.links(), addresses, genesis, &era) => Ok(peers),
        _ = stopping.wait_for(|stopping| *stopping) => Ok(Vec::new()),
    }
}
