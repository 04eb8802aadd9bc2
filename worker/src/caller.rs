//! Opens a link to another machine of a job, after a coordinator has introduced the two. Gangs and
//! the exchange of a job's files both use such links.

use crate::{
    coordinators::{Backoff, Coordinators},
    sealer::Sealer,
};
use matrixai_proto::v1::{
    Envelope, OpenStreamReply, OpenStreamRequest, RelayAccess, StreamClaim, StreamGrant,
    StreamRefusal, query::Kind, streams_client::StreamsClient,
};
use matrixai_streams::{Endpoint, EndpointKey, Link, RelayRoute};
use std::{io, sync::Arc, time::Duration};
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};

/// The timeout of one call to a coordinator.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The shortest and the longest pause between two calls to a machine that is not ready.
pub(crate) const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// A job, the fencing token of this machine's lease, and the end of another machine's tasks.
pub(crate) type CallerKey = ([u8; 20], u32, u32);
/// The channel through which a mesh gets the links that one other machine opens.
pub(crate) type LinkInbox = mpsc::Sender<io::Result<Link>>;

/// Returns the route to the relay that a coordinator has named.
pub fn relay_route(relay: RelayAccess) -> RelayRoute {
    RelayRoute::new(relay.url, relay.discovery_port, relay.ticket)
}

/// The means to call the machine whose last task is `task`.
#[derive(Debug)]
pub(crate) struct Caller {
    pub(crate) coordinators: Arc<Coordinators>,
    pub(crate) sealer: Arc<Sealer>,
    pub(crate) job: [u8; 20],
    pub(crate) attempt: u32,
    pub(crate) task: u32,
    /// The machine to call instead, for the exchange of the job's files.
    pub(crate) peer: Option<[u8; 20]>,
    /// The key that both machines must hold if the job is encrypted.
    pub(crate) cipher: matrixai_encryption::Cipher,
}

impl Caller {
    /// Opens a link. This waits for as long as the other machine is fetching the job's files, or no
    /// coordinator answers.
    pub(crate) async fn call(&self) -> io::Result<Link> {
        let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        loop {
            let key = EndpointKey::generate();
            let OpenStreamReply { answer, relay } = self.introduction(&key).await?;
            if let Some((answer, relay)) = answer.clone().zip(relay) {
                let route = relay_route(relay);
                let endpoint = Endpoint::bind(key, &route, self.coordinators.dialer());
                let addresses: Vec<_> = answer.addresses.iter().flat_map(|at| at.parse()).collect();
                return endpoint.await?.connect(&answer.endpoint, &addresses).await;
            }
            sleep(backoff.next()).await;
            match answer.map(|answer| answer.refusal()) {
                None | Some(StreamRefusal::NotRunning) => {}
                Some(refusal) => return Err(io::Error::other(refusal.as_str_name())),
            }
        }
    }

    /// Asks a coordinator to introduce this machine. The reply is empty if none answers.
    async fn introduction(&self, key: &EndpointKey) -> io::Result<OpenStreamReply> {
        let unsigned = self.cipher.prove_claim(StreamClaim {
            job: self.job.into(),
            task: self.task.into(),
            endpoint: key.public().into(),
            attempt: self.attempt,
            peer: self.peer.map(Vec::from).unwrap_or_default(),
            ..StreamClaim::default()
        });
        let has_key = |reply: &OpenStreamReply| {
            reply.relay.is_none()
                || self.cipher.accepts_answer(&unsigned, &reply.answer.clone().unwrap_or_default())
        };
        let claim = self.sealer.stream(&unsigned).map_err(io::Error::other)?;
        for coordinator in self.coordinators.preferred_first() {
            let mut client = StreamsClient::new(coordinator.channel.clone());
            let call = client.open_stream(OpenStreamRequest { claim: Some(claim.clone()) });
            if let Ok(Ok(reply)) = timeout(CALL_TIMEOUT, call).await
                && has_key(reply.get_ref())
                && self.is_genuine(reply.get_ref(), &claim, key).await
            {
                return Ok(reply.into_inner());
            }
        }
        Ok(OpenStreamReply::default())
    }

    /// Returns whether a reply's endpoint is that of the called machine, if a coordinator could have forged it.
    async fn is_genuine(
        &self,
        reply: &OpenStreamReply,
        claim: &Envelope,
        key: &EndpointKey,
    ) -> bool {
        let is_checked = reply.relay.is_some() && self.coordinators.distrusted().is_some();
        let Some(answer) = reply.answer.as_ref().filter(|_| is_checked) else { return true };
        let cluster = self.sealer.cluster_id();
        let grant: Option<StreamGrant> =
            self.coordinators.confirmed(cluster, Kind::Stream(claim.clone())).await;
        grant.is_some_and(|grant| answer.is_from(&grant.machine_key, cluster, &key.public()))
    }
}
