//! Submits a command and waits for the ledger's decision. Most reports instead go through the
//! session, where nothing waits for them.

use crate::{
    coordinators::{Backoff, Coordinators},
    sealer::Sealer,
};
use matrixai_proto::{
    envelope::{SignatureError, random},
    forwarding,
    v1::{
        Batch, Command, Envelope, OutcomeQuery, SubmitReply, command::Kind,
        ledger_client::LedgerClient, query,
    },
};
use prost::Message as _;
use std::time::Duration;
use tokio::time::timeout;
use tonic::Status;

/// The timeout of one call to a coordinator.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of passes over all coordinators, which is long enough for a leader election.
const ROUNDS_MAX: u32 = 30;
/// The minimum and maximum backoff between rounds of trying every coordinator.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// The reason why a command did not reach the ledger or was refused.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SubmitError {
    #[error("the ledger refused the command: {name}: {detail}")]
    Refused { name: String, detail: String },
    #[error("no leading coordinator could be reached: {0}")]
    Unanswered(Status),
    #[error("cannot sign a command: {0}")]
    Signature(#[from] SignatureError),
}

/// Tries the coordinators in turn until the leader has accepted or refused the command.
pub(crate) async fn submit(
    coordinators: &Coordinators,
    sealer: &Sealer,
    command: Kind,
) -> Result<(), SubmitError> {
    let batch = Batch { commands: vec![Command { kind: Some(command) }], ..Batch::default() }
        .encode_to_vec();
    // Reuse one envelope for every attempt, so that the command is applied only once.
    let envelope = sealer.commands(random()?, batch);
    let mut last = Status::unavailable("no coordinator address is known");
    let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
    for _ in 0..ROUNDS_MAX {
        for coordinator in coordinators.preferred_first() {
            let mut client = LedgerClient::new(coordinator.channel.clone());
            let call = client.submit(forwarding::submit_request(envelope.clone()));
            match timeout(CALL_TIMEOUT, call).await {
                Ok(Ok(reply)) => {
                    let Some(reply) =
                        confirm(coordinators, sealer, &envelope, reply.into_inner()).await
                    else {
                        last = Status::unavailable(
                            "the other coordinators do not confirm the outcome",
                        );
                        continue;
                    };
                    let refused = reply.outcomes.into_iter().find(|outcome| outcome.code != 0);
                    let refusal = |outcome: matrixai_proto::v1::Outcome| SubmitError::Refused {
                        name: outcome.name,
                        detail: outcome.detail,
                    };
                    return refused.map_or(Ok(()), |outcome| Err(refusal(outcome)));
                }
                Ok(Err(status)) => last = status,
                Err(_) => {
                    last = Status::deadline_exceeded("the coordinator did not respond in time")
                }
            }
        }
        tokio::time::sleep(backoff.next()).await;
    }
    Err(SubmitError::Unanswered(last))
}

/// Returns the outcome that f + 1 voters have recorded, if a coordinator's reply could be a lie.
async fn confirm(
    coordinators: &Coordinators,
    sealer: &Sealer,
    envelope: &Envelope,
    claimed: SubmitReply,
) -> Option<SubmitReply> {
    if coordinators.distrusted().is_none() {
        return Some(claimed);
    }
    let (key, command_id) = (envelope.key.clone(), envelope.command_id.clone());
    let payload_sha256 = matrixai_protocol::sha256(&[&envelope.payload]).to_vec();
    let query = query::Kind::Outcome(OutcomeQuery { key, command_id, payload_sha256 });
    Some(
        coordinators
            .confirmed::<SubmitReply>(sealer.cluster_id(), query)
            .await?
            .explained_by(&claimed),
    )
}
