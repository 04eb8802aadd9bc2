//! The loop in which every voter works out the findings that the state waits for, and signs them.
//!
//! The state says what is due and counts the findings, so a coordinator that restarts only starts again.

use crate::shared::Shared;
use futures::{StreamExt as _, stream::FuturesUnordered};
use matrixai_proto::{
    envelope::{COMMANDS, random},
    v1::{self, command::Kind},
};
use matrixai_state::{State, ids::NodeId};
use prost::Message as _;
use std::{collections::BTreeMap, fmt::Debug, sync::Arc, time::Duration};
use tokio::time::Instant;

/// The time after which a finding that the state still waits for is worked out again.
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// The lifetime of the envelope with a finding, in ms.
const ENVELOPE_TTL_MS: u64 = 60_000;

/// A failure of the coordinators, which says nothing about any machine.
#[derive(Debug)]
pub(crate) struct Unavailable(pub(crate) String);

impl<E: std::error::Error> From<E> for Unavailable {
    fn from(error: E) -> Self {
        Self(error.to_string())
    }
}

/// A kind of question on which a majority of the voters must agree.
pub(crate) trait Question: Sized + Send + Sync {
    /// The value that tells questions of this kind apart.
    type Key: Ord + Debug + Send;
    /// The number of questions that one coordinator works on at the same time.
    const CONCURRENT_MAX: usize;

    /// Returns the questions that wait for a voter's finding.
    fn due(state: &State, node: NodeId) -> impl Iterator<Item = Self>;

    fn key(&self) -> Self::Key;

    /// Returns the command with this coordinator's finding.
    fn answer(
        &self,
        shared: &Shared,
        state: &State,
    ) -> impl Future<Output = Result<Kind, Unavailable>> + Send;
}

/// Answers the questions of one kind whenever this coordinator is a voter, until it stops.
pub(crate) async fn run<Q: Question>(shared: Shared) {
    shared.initialised().await;
    let (Ok(mut views), Ok(node)) = (shared.subscribe(), shared.node().map(NodeId)) else { return };
    let mut running = FuturesUnordered::new();
    // The time at which each recent question was answered, or `None` while that takes.
    let mut started: BTreeMap<_, Option<Instant>> = BTreeMap::new();
    loop {
        started.retain(|_, ended| ended.is_none_or(|at| at.elapsed() < RETRY_AFTER));
        let state = Arc::clone(&views.borrow_and_update());
        if shared.has_caught_up() && state.voters().any(|voter| voter.id == node) {
            let new = Q::due(&state, node).filter(|due| !started.contains_key(&due.key()));
            for due in new.take(Q::CONCURRENT_MAX - running.len()).collect::<Vec<_>>() {
                started.insert(due.key(), None);
                let (shared, state) = (&shared, Arc::clone(&state));
                running.push(async move {
                    if let Err(Unavailable(error)) = report(shared, &state, &due).await {
                        tracing::warn!(question = ?due.key(), error, "could not report a finding");
                    }
                    due.key()
                });
            }
        }
        drop(state);
        tokio::select! {
            Some(key) = running.next() => drop(started.insert(key, Some(Instant::now()))),
            changed = views.changed() => if changed.is_err() { return },
            () = shared.stopping() => return,
        }
    }
}

async fn report(shared: &Shared, state: &State, due: &impl Question) -> Result<(), Unavailable> {
    submit(shared, due.answer(shared, state).await?).await
}

/// Signs a command with this coordinator's key, and submits it.
pub(crate) async fn submit(shared: &Shared, command: Kind) -> Result<(), Unavailable> {
    Ok(submit_all(shared, vec![command]).await.map(drop)?)
}

/// Signs commands with the node key, submits them in one envelope, and returns their outcomes.
///
/// # Errors
/// Fails like [`Shared::submit_anywhere`].
pub(crate) async fn submit_all(
    shared: &Shared,
    commands: Vec<Kind>,
) -> Result<v1::SubmitReply, tonic::Status> {
    let state = shared.stale_view()?;
    let commands = commands.into_iter().map(|kind| v1::Command { kind: Some(kind) }).collect();
    let payload = v1::Batch { commands, linked: false, project: String::new() }.encode_to_vec();
    let id = random().map_err(|_| tonic::Status::internal("the random source failed"))?;
    let expires_ms = shared.ledger_ms(&state) + ENVELOPE_TTL_MS;
    let envelope =
        shared.node_signer().seal(*state.cluster_id(), COMMANDS, id, expires_ms, payload);
    shared.submit_anywhere(envelope).await
}
