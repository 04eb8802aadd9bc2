//! Keeps the ledger of a closed network from callers that cannot show a key of it.

use crate::{ingress, shared::Shared};
use http_body::{Body as HttpBody, Frame};
use matrixai_proto::{
    decode_strict,
    envelope::{MEMBER, MEMBER_AHEAD_MS_MAX},
    v1::Envelope,
};
use matrixai_state::{
    Refusal, Signer, State,
    access::KeyStatus,
    ids::{AccountId, Key},
};
use std::{
    pin::Pin,
    task::{Context, Poll},
};
use tonic::{Status, body::Body, codegen::Bytes};

/// The calls that need no claim. They either have a signature of their own, or serve those who cannot have a
/// key of the network yet.
const OPEN_PREFIXES: [&str; 13] = [
    "/grpc.",
    "/matrixai.v1.Agent/",
    "/matrixai.v1.Cluster/GetGenesis",
    "/matrixai.v1.Cluster/GetInstaller",
    "/matrixai.v1.Cluster/GetStatus",
    "/matrixai.v1.Cluster/Init",
    "/matrixai.v1.Cluster/TransferLeader",
    "/matrixai.v1.Gradients/",
    "/matrixai.v1.JoinTokens/",
    "/matrixai.v1.Ledger/",
    "/matrixai.v1.Peer/",
    "/matrixai.v1.Sharing/Knock",
    "/matrixai.v1.Stdin/",
];
/// The number of recent jobs among which a suspended account's disputable ones are looked for.
const JOBS_SCANNED_MAX: usize = 20_000;

/// Returns whether a request for this path must show a claim now.
pub(super) fn is_needed(shared: &Shared, path: &str) -> bool {
    is_closed(shared) && !OPEN_PREFIXES.iter().any(|prefix| path.starts_with(prefix))
}

fn is_closed(shared: &Shared) -> bool {
    shared.stale_view().is_ok_and(|state| state.requires_membership())
}

/// Checks an encoded claim, unless the network is open.
///
/// # Errors
/// Returns UNAUTHENTICATED with the name of the reason, or UNAVAILABLE if that cannot be decided.
pub(crate) async fn check(shared: &Shared, claim: Option<&[u8]>) -> Result<(), Status> {
    if is_closed(shared) { admit(shared, claim).await.map(drop) } else { Ok(()) }
}

/// Returns the verified claim of a member.
pub(super) async fn admit(shared: &Shared, claim: Option<&[u8]>) -> Result<Envelope, Status> {
    let claim = claim.and_then(|bytes| decode_strict::<Envelope>(bytes).ok());
    let claim = claim
        .filter(|claim| claim.method == MEMBER)
        .ok_or_else(|| refusal(&Refusal::NetworkClosed))?;
    let state = shared.stale_view()?;
    ingress::check_signed_claim(&claim, &state)?;
    if claim.expires_ms > shared.ledger_ms(&state).saturating_add(MEMBER_AHEAD_MS_MAX) {
        return Err(Status::unauthenticated(
            "expires_too_far: the claim expires in more than a day; check your clock",
        ));
    }
    // A very recent key may be missing from the stale view.
    if standing(&state, &claim).is_err() {
        standing(&*shared.view().await?, &claim).map_err(|reason| refusal(&reason))?;
    }
    Ok(claim)
}

fn refusal(reason: &Refusal) -> Status {
    Status::unauthenticated(format!("{}: {reason}", reason.name()))
}

/// Checks that the key of a verified claim belongs to the network.
fn standing(state: &State, claim: &Envelope) -> Result<(), Refusal> {
    let key = Key::try_from(claim.key.as_slice()).map_err(|_| Refusal::NetworkClosed)?;
    match state.key_role(&key) {
        Some(Signer::Account(account) | Signer::Delegate(account, _))
            if state.is_suspended(account) && !has_stakes(state, account) =>
        {
            return Err(Refusal::AccountSuspended);
        }
        Some(_) => return Ok(()),
        None => {}
    }
    match state.delegated_key(&key) {
        Some(KeyStatus::Expired(_)) => return Err(Refusal::KeyExpired),
        Some(KeyStatus::Revoked | KeyStatus::Valid(_)) => return Err(Refusal::KeyRevoked),
        None => {}
    }
    let own = AccountId::of_key(state.cluster_id(), &key);
    let recovered =
        claim.payload.as_slice().try_into().ok().and_then(|id| state.account(AccountId(id)));
    if state.is_admitted_without_key(own)
        || recovered.is_some_and(|row| row.recovery_key.as_deref() == Some(&key))
    {
        Ok(())
    } else if state.account_of_key(&key).is_some() {
        Err(Refusal::KeyRetired)
    } else {
        Err(Refusal::NetworkClosed)
    }
}

/// Returns whether an account has work to stop or results to dispute, for which it must be able to read.
fn has_stakes(state: &State, account: AccountId) -> bool {
    let is_disputable = |job| state.owner_of(job) == Some(account) && state.is_disputable(job);
    state.account(account).is_some_and(|row| row.open > 0 || !row.held.is_zero())
        || state.newest_job_ids().take(JOBS_SCANNED_MAX).any(is_disputable)
}

/// A response that ends as soon as its caller no longer belongs to the closed network, because a stream of events
/// could otherwise outlast a revocation for ever.
pub(super) struct GuardedBody {
    body: Body,
    shared: Shared,
    claim: Envelope,
    /// The index of the newest state in which the claim is known to hold.
    checked: u64,
}

impl GuardedBody {
    pub(super) fn new(body: Body, shared: Shared, claim: Envelope) -> Self {
        let checked = shared.stale_view().map_or(0, |state| state.index());
        Self { body, shared, claim, checked }
    }
}

impl HttpBody for GuardedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = std::task::ready!(Pin::new(&mut self.body).poll_frame(context));
        let newer = self.shared.stale_view().ok().filter(|state| state.index() > self.checked);
        if let Some(state) = newer.filter(|state| state.requires_membership()) {
            self.checked = state.index();
            // A view that does not know the key yet is older than the one that has admitted it.
            if let Err(reason) = standing(&state, &self.claim)
                && reason != Refusal::NetworkClosed
            {
                return Poll::Ready(Some(Err(refusal(&reason))));
            }
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}
