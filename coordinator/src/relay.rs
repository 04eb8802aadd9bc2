//! Forwards an envelope to the leader, on behalf of a client, a worker's session or this node. The
//! envelope is signed, so the relay adds and decides nothing, and the sender retries if it is lost.

use crate::{links::Links, quorum::Peer};
use matrixai_proto::v1::{Envelope, SubmitReply, SubmitRequest, ledger_client::LedgerClient};
use std::{sync::Arc, time::Duration};
use tokio::sync::Semaphore;
use tonic::{Request, Status};

/// The maximum number of envelopes being forwarded at once.
const IN_FLIGHT_MAX: usize = 4_096;
/// The timeout for the leader's reply, long enough for two elections.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Forwards envelopes to the leader.
#[derive(Debug)]
pub(crate) struct Relay {
    links: Arc<Links>,
    in_flight: Semaphore,
}

impl Relay {
    pub(crate) fn new(links: Arc<Links>) -> Self {
        Self { links, in_flight: Semaphore::new(IN_FLIGHT_MAX) }
    }

    /// Submits an envelope to `leader` and returns its reply.
    ///
    /// # Errors
    /// Returns RESOURCE_EXHAUSTED if too many envelopes are in flight, UNAVAILABLE if the leader is
    /// unreachable, or the leader's own error.
    pub(crate) async fn submit(
        &self,
        leader: &Peer,
        envelope: Envelope,
    ) -> Result<SubmitReply, Status> {
        let _permit = self.in_flight.try_acquire().map_err(|_| {
            Status::resource_exhausted(
                "too many commands are being forwarded to the leader: try again shortly",
            )
        })?;
        let channel = self
            .links
            .channel(leader.id)
            .ok_or_else(|| Status::unavailable("the leader is not known"))?;
        let mut request = Request::new(SubmitRequest { envelope: Some(envelope) });
        request.set_timeout(RESPONSE_TIMEOUT);
        let answer =
            tokio::time::timeout(RESPONSE_TIMEOUT, LedgerClient::new(channel).submit(request))
                .await;
        match answer {
            Ok(answer) => answer.map(tonic::Response::into_inner),
            Err(_) => Err(Status::unavailable(format!(
                "the leader at {} did not answer in time",
                leader.grpc
            ))),
        }
    }
}
