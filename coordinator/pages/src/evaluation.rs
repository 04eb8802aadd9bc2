//! Training and validation curves of a tabular model. The ledger has validation metrics only for
//! the first and the last round, so `matrixai open` fetches the data set and some checkpoints, and
//! evaluates them on the user's computer.

mod progress;

pub(crate) use progress::Evaluation;

use crate::{
    host::{CheckpointFit, LocalAgent},
    output,
    request_context::RequestContext,
    site::Site,
};
use actix_web::web::{self, Data};
use matrixai_proto::v1;
use matrixai_protocol::sha256;
use std::time::Duration;

/// The maximum number of checkpoints to evaluate, spread evenly over the rounds.
const CHECKPOINTS_MAX: usize = 24;
/// The largest data set, and the most bytes of all checkpoints together, that are fetched for a
/// chart.
const BYTES_MAX: usize = 64 << 20;
/// How long a page waits for an evaluation that has just begun, before it is sent without the
/// curves.
const PAGE_WAIT: Duration = Duration::from_secs(2);

/// Returns the evaluation of a finished tabular training job, which the first call starts. Returns
/// `None` on a coordinator.
pub(crate) async fn get_or_start(context: &RequestContext, job: &v1::Job) -> Option<Evaluation> {
    let spec = job
        .spec
        .clone()
        .filter(|spec| spec.language.is_none() && spec.dataset_bytes <= BYTES_MAX as u64)?;
    if context.site.agent.is_none() || job.closed_ms == 0 || job.rounds.is_empty() {
        return None;
    }
    let (site, key) = (context.site.clone(), sha256(&[&job.id]));
    let mut known = context.site.evaluations.lock().await;
    if let Some(evaluation) = known.get(&key) {
        return Some(evaluation);
    }
    known.insert(key, Evaluation::Running);
    drop(known);
    let request = |hash: &[u8]| v1::GetRequest {
        sha256: hash.to_vec(),
        offset: 0,
        claim: context.claim(hash),
    };
    let dataset = request(&spec.dataset);
    let checkpoints =
        spread(job.rounds.len()).map(|at| (job.rounds[at].round, request(&job.rounds[at].weights)));
    let checkpoints = checkpoints.collect();
    // The evaluation is a task of its own, so that it goes on when the page has been sent.
    let task = actix_web::rt::spawn(async move {
        let fits = evaluate(site.clone(), spec, dataset, checkpoints).await.unwrap_or_default();
        let done = Evaluation::Done(fits.into());
        site.evaluations.lock().await.insert(key, done.clone());
        done
    });
    Some(
        tokio::time::timeout(PAGE_WAIT, task)
            .await
            .ok()
            .and_then(Result::ok)
            .unwrap_or(Evaluation::Running),
    )
}

async fn evaluate(
    site: Data<Site>,
    spec: v1::TrainingSpec,
    dataset: v1::GetRequest,
    checkpoints: Vec<(u32, v1::GetRequest)>,
) -> Option<Vec<CheckpointFit>> {
    let _permit = site.evaluators.acquire().await;
    let dataset = output::artifact(&site, dataset, BYTES_MAX).await.ok()?;
    let (mut fetched, mut bytes_left) = (Vec::new(), BYTES_MAX);
    // The newest come first, so that the final model is among those that fit into the limit.
    for (round, request) in checkpoints.into_iter().rev() {
        if let Ok(weights) = output::artifact(&site, request, bytes_left).await {
            bytes_left -= weights.len();
            fetched.insert(0, (round, weights));
        }
    }
    let site = site.clone();
    let evaluate = move || {
        site.agent
            .as_deref()
            .and_then(|agent| LocalAgent::evaluate(agent, &spec, &dataset, &fetched))
    };
    web::block(evaluate).await.ok()?
}

/// Returns at most [`CHECKPOINTS_MAX`] evenly spaced indices out of `count`, in ascending order and
/// including the first and the last.
fn spread(count: usize) -> impl Iterator<Item = usize> {
    let taken = count.min(CHECKPOINTS_MAX);
    (0..taken).map(move |at| at * (count - 1) / (taken - 1).max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_and_the_last_checkpoint_are_always_evaluated() {
        assert_eq!(
            [0, 1, 3].map(|count| spread(count).collect::<Vec<_>>()),
            [vec![], vec![0], vec![0, 1, 2]]
        );
        let many: Vec<usize> = spread(1_001).collect();
        assert_eq!((many.len(), many[0], many[CHECKPOINTS_MAX - 1]), (CHECKPOINTS_MAX, 0, 1_000));
    }
}
