//! Checkpoints and deltas, wherever they are: on this disk, with a coordinator, or nowhere. Each is a function of the order and the beacon, so
//! what is lost is computed again, and must come to the hash that the ledger has.

use super::learner::Learner;
use crate::{agent::State, run::Failure};
use matrixai_language::rounds::{
    checkpoint::{DeltaSum, LanguageCheckpoint},
    delta::{self, BadDelta},
};
use matrixai_proto::v1;
use matrixai_protocol::Hash;
use matrixai_training::weights::Weights;
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

/// How long a checkpoint is waited for that a member is to show: so long, and what its bytes take at 10 Mbit/s.
const SHOWING_WAIT: Duration = Duration::from_secs(15);
const LINK_BYTES_PER_S: u64 = 1_250_000;

/// The weights of the checkpoint behind so many rounds.
pub(super) async fn weights(learner: &Learner<'_>, round: u32, hash: &Hash) -> Result<Weights, Failure> {
    if round > 0
        && let Some(weights) = shown(learner, hash).await?
    {
        return Ok(weights);
    }
    Ok(rebuilt(learner, round).await?.weights)
}

/// The same with its outer momentum.
pub(super) async fn checkpoint(
    learner: &Learner<'_>,
    round: u32,
    named: &State,
) -> Result<LanguageCheckpoint, Failure> {
    if round > 0
        && let Some(weights) = shown(learner, &named.weights).await?
        && let Some(momentum) = shown(learner, &named.momentum).await?
    {
        return Ok(LanguageCheckpoint { weights, momentum, diverged_at: None });
    }
    rebuilt(learner, round).await
}

/// The checkpoint behind a round (from 0), of the one before it and these deltas.
pub(super) async fn next(
    learner: &Learner<'_>,
    before: LanguageCheckpoint,
    round: u32,
    deltas: &[Hash],
) -> Result<LanguageCheckpoint, Failure> {
    let mut sum = DeltaSum::new(&learner.course());
    for (virtual_worker, hash) in (0..).zip(deltas) {
        let delta = match found(learner, hash, delta::bytes(learner.course().language)).await {
            Ok(Some(delta)) => delta,
            // That it is too long is a coordinator's word, on which nobody is accused.
            Ok(None) | Err(Failure::BadData(_)) => {
                tracing::warn!(round, virtual_worker, "a delta is lost: it is computed again");
                computed(learner, before.weights.clone(), (round, virtual_worker), hash).await?
            }
            Err(failure) => return Err(failure),
        };
        let added = learner.compute(move |course, _, _| Some(sum.add(course, &delta).map(|()| sum)));
        sum = added.await?.map_err(|BadDelta| Failure::FalseDelta(virtual_worker, *hash))?;
    }
    learner.compute(move |course, _, _| Some(before.next(course, &sum))).await
}

/// Computes the first segment of a round (from 0) that is said to have diverged. That claim takes five bytes and ends the training.
pub(super) async fn confirm_divergence(
    learner: &Learner<'_>,
    round: u32,
    before: &State,
    deltas: &[Hash],
) -> Result<(), Failure> {
    for (virtual_worker, hash) in (0..).zip(deltas) {
        if learner.kept(hash).await.is_some_and(|delta| delta::is_divergence(&delta)) {
            let start = weights(learner, round, &before.weights).await?;
            return computed(learner, start, (round, virtual_worker), hash).await.map(drop);
        }
    }
    Ok(())
}

async fn computed(
    learner: &Learner<'_>,
    start: Weights,
    (round, virtual_worker): (u32, u32),
    hash: &Hash,
) -> Result<Arc<[u8]>, Failure> {
    let segment = learner.segment(Arc::new(start), round, virtual_worker).await?;
    if segment.delta_hash != *hash {
        return Err(Failure::FalseDelta(virtual_worker, *hash));
    }
    let delta: Arc<[u8]> = segment.delta.into();
    learner.keep(Arc::clone(&delta)).await?;
    Ok(delta)
}

/// Goes through the rounds again, from the newest checkpoint before this one that is to be had.
async fn rebuilt(learner: &Learner<'_>, round: u32) -> Result<LanguageCheckpoint, Failure> {
    if round == 0 {
        return Ok(learner.first());
    }
    tracing::warn!(round, "a checkpoint is nowhere: it is made again");
    let chain = learner.chain().await?;
    let chain = chain.get(..=round as usize).ok_or_else(|| Failure::internal("the ledger lacks a round"))?;
    let (mut made, mut from) = (learner.first(), 0);
    for earlier in (1..round).rev() {
        // Coordinators hold none but the newest.
        if let Some(there) = at_hand(learner, &chain[earlier as usize], earlier + 1 == round).await? {
            (made, from) = (there, earlier);
            break;
        }
    }
    for (before, figure) in (from..).zip(&chain[from as usize + 1..]) {
        let deltas: Vec<Hash> = figure.deltas.iter().map(|delta| hash(delta)).collect::<Result<_, _>>()?;
        let unmade = || Failure::BadData(format!("checkpoint {} is not what its deltas give", figure.round));
        made = match next(learner, made, before, &deltas).await {
            // The ledger takes an accusation only for the round that is open.
            Err(Failure::FalseDelta(..)) => return Err(unmade()),
            made => made?,
        };
        if learner.keep_checkpoint(&made).await? != (hash(&figure.weights)?, hash(&figure.momentum)?) {
            return Err(unmade());
        }
    }
    Ok(made)
}

async fn at_hand(
    learner: &Learner<'_>,
    figure: &v1::RoundFigure,
    ask: bool,
) -> Result<Option<LanguageCheckpoint>, Failure> {
    let named = hash(&figure.weights)?;
    if (ask || learner.kept(&named).await.is_some())
        && let Some(weights) = numbers(learner, &named).await?
        && let Some(momentum) = numbers(learner, &hash(&figure.momentum)?).await?
    {
        return Ok(Some(LanguageCheckpoint { weights, momentum, diverged_at: None }));
    }
    Ok(None)
}

/// Numbers that a member may be storing just now.
async fn shown(learner: &Learner<'_>, hash: &Hash) -> Result<Option<Weights>, Failure> {
    let travel = Duration::from_secs(4 * learner.context.spec.parameters() / LINK_BYTES_PER_S);
    let until = Instant::now() + SHOWING_WAIT + travel;
    loop {
        // Each try asks all coordinators several times, with pauses.
        let numbers = numbers(learner, hash).await?;
        if numbers.is_some() || Instant::now() >= until {
            return Ok(numbers);
        }
    }
}

async fn numbers(learner: &Learner<'_>, hash: &Hash) -> Result<Option<Weights>, Failure> {
    let spec = &learner.context.spec;
    let bytes = found(learner, hash, 4 * spec.parameters()).await?;
    bytes.map(|bytes| Weights::from_bytes(spec, &bytes).map_err(Failure::bad_data)).transpose()
}

/// An artifact from this disk or a coordinator, kept from now on.
async fn found(learner: &Learner<'_>, hash: &Hash, bytes_max: u64) -> Result<Option<Arc<[u8]>>, Failure> {
    if let Some(bytes) = learner.kept(hash).await {
        return Ok(Some(bytes));
    }
    match learner.job.fetch(hash, bytes_max).await {
        Ok(bytes) => learner.keep(Arc::clone(&bytes)).await.map(|_| Some(bytes)),
        Err(Failure::LostInput(_)) => Ok(None),
        Err(failure) => Err(failure),
    }
}

fn hash(bytes: &[u8]) -> Result<Hash, Failure> {
    bytes.try_into().map_err(|_| Failure::internal("the ledger's chain has a hash of the wrong length"))
}
