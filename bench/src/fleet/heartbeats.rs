//! The heartbeats that simulated machines send to every coordinator of a cluster that tolerates a
//! dishonest one. They use the worker's client, but share their connections.

use crate::{
    Result,
    cluster::{LocalCluster, channel},
    with_context,
};
use futures::future::join_all;
use matrixai_proto::{
    envelope::{HEARTBEAT, Signer},
    heartbeat::HeartbeatClient,
    v1::witness_client::WitnessClient,
    voters::Voters,
};
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::watch,
    time::{Instant, sleep_until, timeout},
};
use tonic::{Code, transport::Channel};

/// The time after which a call fails. It is longer than a worker's, because a call may also wait
/// for its shared connection.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The coordinators that receive a fleet's heartbeats.
#[derive(Debug)]
pub(super) struct Recipients {
    cluster_id: [u8; 32],
    voters: Voters,
    /// One connection to each coordinator, or none if the cluster trusts its coordinators. The
    /// sessions use other connections, whose streams they nearly exhaust.
    connections: Vec<Channel>,
    since: Instant,
}

impl Recipients {
    pub(super) fn of(cluster: &LocalCluster) -> Result<Arc<Self>> {
        let (mut keys, mut connections) = (Vec::new(), Vec::new());
        for coordinator in cluster.coordinators.iter().filter(|_| cluster.tolerates() > 0) {
            let mut key = [0; 32];
            hex::decode_to_slice(&coordinator.ready.node_key, &mut key)
                .map_err(with_context("read a node key"))?;
            keys.push(key);
            connections.push(channel(&coordinator.ready.grpc)?);
        }
        let voters = Voters::new(keys.into_iter(), cluster.tolerates());
        Ok(Arc::new(Self {
            cluster_id: cluster.cluster_id,
            voters,
            connections,
            since: Instant::now(),
        }))
    }
}

/// One machine's heartbeats to all recipients.
#[derive(Debug)]
pub(super) struct Heartbeats {
    recipients: Arc<Recipients>,
    signer: Arc<Signer>,
    clients: Vec<HeartbeatClient>,
}

impl Heartbeats {
    /// Sends the first heartbeat to each recipient. A joining machine waits for the replies, so that
    /// machines join no faster than the coordinators can perform the key exchanges.
    pub(super) async fn start(recipients: &Arc<Recipients>, signer: &Arc<Signer>) -> Self {
        let first = recipients.connections.iter().map(|connection| async move {
            let mut client = HeartbeatClient::new(&recipients.cluster_id, signer.public_key());
            send(recipients, connection, signer, &mut client, false).await;
            client
        });
        let clients = join_all(first).await;
        Self { recipients: Arc::clone(recipients), signer: Arc::clone(signer), clients }
    }

    /// Sends heartbeats until the machine drops the sender of `is_busy`.
    pub(super) async fn run(self, is_busy: watch::Receiver<bool>) {
        let mut loops = Vec::new();
        for (connection, client) in self.recipients.connections.iter().zip(self.clients) {
            loops.push(repeat(&self.recipients, connection, &self.signer, client, is_busy.clone()));
        }
        join_all(loops).await;
    }
}

async fn repeat(
    recipients: &Recipients,
    connection: &Channel,
    signer: &Signer,
    mut client: HeartbeatClient,
    mut is_busy: watch::Receiver<bool>,
) {
    loop {
        let due = recipients.since + Duration::from_millis(client.due_at().unwrap_or(0));
        tokio::select! {
            () = sleep_until(due) => {
                let is_busy = *is_busy.borrow();
                // The call is boxed, so that a pausing machine does not hold its memory.
                Box::pin(send(recipients, connection, signer, &mut client, is_busy)).await;
            }
            changed = is_busy.changed() => match changed {
                Ok(()) => client.resume(),
                Err(_) => return,
            },
        }
    }
}

async fn send(
    recipients: &Recipients,
    connection: &Channel,
    signer: &Signer,
    client: &mut HeartbeatClient,
    is_busy: bool,
) {
    let now = recipients.since.elapsed().as_millis() as u64;
    let request = client.request(is_busy, now, |id, challenge| {
        signer.seal(recipients.cluster_id, HEARTBEAT, id, 0, challenge)
    });
    let mut witness = WitnessClient::new(connection.clone());
    match timeout(TIMEOUT, witness.heartbeat(request)).await {
        Ok(Ok(reply)) => drop(client.on_reply(reply.into_inner(), &recipients.voters)),
        Ok(Err(status)) => client.on_failure(status.code() == Code::Unauthenticated),
        Err(_) => client.on_failure(false),
    }
}
