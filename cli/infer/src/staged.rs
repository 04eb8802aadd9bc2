//! Answers a batch's sequences through a router, for a model that is split into stages. The buyer
//! relays the hidden states, so such a batch runs only while the buyer's process does.

use crate::{batch::Batch, market::Notifier, router::Router};
use futures::{StreamExt as _, stream};
use matrixai_client::Result;
use matrixai_proto::v1;
use matrixai_server::RemoteEvent;
use std::cell::Cell;
use tokio::sync::oneshot;

/// The number of sequences that are given to the router at a time.
const SUBMITTED_MAX: usize = 1_024;

/// Submits every missing sequence once, and waits for the verdicts on the sampled ones. A sequence
/// that fails stays missing, and the first such failure is reported.
pub(crate) async fn answer(
    router: &Router,
    batch: &mut Batch,
    (progress, notify): (&dyn Fn(&Batch), &Notifier),
) -> Result<()> {
    let has_failed = Cell::new(false);
    let one = async |request: v1::InferenceRequest| {
        let ((sender, receipts), position) = (oneshot::channel(), request.position);
        let mut events = router.submit(0, request, |stages| drop(sender.send(stages)));
        while let Some(event) = events.recv().await {
            if let RemoteEvent::Failed(reason) = event
                && !has_failed.replace(true)
            {
                notify(&format!("A request has failed, and stays unanswered for now: {reason}"));
            }
        }
        receipts.await.ok().map(|stages| v1::ProvenAnswer { position, stages })
    };
    let mut answers = stream::iter(batch.missing()).map(one).buffer_unordered(SUBMITTED_MAX);
    loop {
        tokio::select! {
            biased;
            error = router.failure() => return Err(error),
            next = answers.next() => match next {
                Some(answer) => batch.add(answer.into_iter().collect())?,
                None => break,
            },
        }
        progress(batch);
    }
    router.settle().await;
    Ok(())
}
