//! The call through which a job's buyer fetches groups from the aggregator and returns their rewards.

use super::{convert, forwarding, read_access};
use crate::{ingress, shared::Shared};
use matrixai_proto::{
    envelope::READ,
    v1::{ExchangeRewardsReply, ExchangeRewardsRequest, ReadClaim, jobs_client::JobsClient},
};
use matrixai_state::ids::JobId;
use std::time::Duration;
use tokio::time::timeout;
use tonic::{Request, Status};

/// The longest time for which a call waits for a group.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout for the aggregator's reply to a forwarded call.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(4);

/// Answers `Jobs.ExchangeRewards`. The reply is empty at once unless the job is training.
///
/// # Errors
/// Returns PERMISSION_DENIED unless the key that signs the job's rewards has signed the claim and is
/// still valid, and UNAVAILABLE if the aggregator does not answer.
pub(super) async fn exchange(
    shared: &Shared,
    request: Request<ExchangeRewardsRequest>,
) -> Result<ExchangeRewardsReply, Status> {
    let (id, state) = (JobId(convert::id("job", &request.get_ref().job)?), shared.stale_view()?);
    let Some(job) = state.step_job(id) else { return Ok(ExchangeRewardsReply::default()) };
    let claim = request.get_ref().claim.as_ref();
    let claim = claim.ok_or_else(|| Status::unauthenticated("the call needs a signed claim"))?;
    if ingress::verify_claim::<ReadClaim>(claim, READ, &state)?.subject != id.0 {
        return Err(Status::unauthenticated("the claim is for a different job than the request"));
    }
    ingress::check_lifetime(claim, &state)?;
    if let Some(status) = read_access::barred(&state, &claim.key) {
        return Err(status);
    }
    let terms = job.spec.language().and_then(|language| language.options.buyer_rewards);
    if !terms
        .is_some_and(|terms| terms.key[..] == claim.key[..] && state.key_role(&terms.key).is_some())
    {
        return Err(Status::permission_denied(
            "only the key that submitted the job can supply its rewards, for as long as it is valid",
        ));
    }
    drop(state);
    if job.aggregator == shared.node()? || forwarding::is_forwarded(&request) {
        let exchange = shared.aggregator().exchange_rewards(id, request.into_inner().rewards);
        return Ok(ExchangeRewardsReply {
            group: timeout(POLL_TIMEOUT, exchange).await.ok().flatten(),
        });
    }
    let unreachable = || Status::unavailable("the job's aggregator does not answer at the moment");
    let mut client =
        JobsClient::new(shared.links().channel(job.aggregator).ok_or_else(unreachable)?);
    let reply = timeout(FORWARD_TIMEOUT, client.exchange_rewards(forwarding::forward(request)));
    Ok(reply.await.map_err(|_| unreachable())??.into_inner())
}
