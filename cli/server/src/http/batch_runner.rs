//! Runs the requests of batches through the same code as interactive requests.
//!
//! Engines and routers serve a tenant's sequences in the order of their arrival. The runner therefore limits
//! the sequences that batches have in flight, which is also the most that an interactive request
//! can find ahead of it. Batches use none of the slots of the interactive queue.

use crate::{
    batch_lines::{BatchLine, read_lines},
    batch_store::{BatchJob, LineResult},
    error::{ApiError, ApiResult, excerpt},
    generation::frontend::PreparedGeneration,
    generation::response::ResponseWriter,
    http::{
        caller::Caller,
        embed::{self, PreparedEmbedding},
        generate::{self, Running},
        registry::DecoderHandle,
        transport::{nonce, now, offload, random},
    },
    request::{
        batch::{CHAT_URL, EMBEDDING_URL, RERANK_URL},
        fields::Fields,
    },
};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt as _, stream};
use serde_json::Value;
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::{sync::OwnedSemaphorePermit, time::sleep};

/// The longest pause of a request that waits for a limit or a model, in seconds. A limit may be raised at any time.
const PAUSE_SECONDS_MAX: u32 = 5;

/// A valid request that is ready for its model.
enum Prepared {
    Generation(Box<(DecoderHandle, PreparedGeneration)>),
    Embedding(PreparedEmbedding),
}

/// A function that builds the body of a response, which may take too long for the event loop.
type BuildResponse = Box<dyn FnOnce() -> Value + Send>;

/// Starts a task that runs a batch until it ends. Dropping the requests in flight cancels their sequences.
pub(super) fn start(caller: &Caller, BatchJob { id, endpoint, input, answered, ended }: BatchJob) {
    let caller = Caller { is_batch: true, ..caller.clone() };
    actix_web::rt::spawn(async move {
        tokio::select! {
            biased;
            _ = ended => {}
            ran = run(&caller, (&id, endpoint), input, &answered) => if let Err(error) = ran {
                let fail = move || {
                    caller.tenant.batches.fail_batch(&id, &error, now());
                    Ok(())
                };
                offload(fail).await.ok();
            }
        }
    });
}

/// Runs the requests of a batch, apart from those that were `answered` before a restart.
async fn run(
    caller: &Caller,
    (id, endpoint): (&str, &'static str),
    input: Bytes,
    answered: &BTreeSet<usize>,
) -> ApiResult<()> {
    let (_turn, batch) = (caller.tenant.running_batches.acquire().await, id.to_owned());
    let lines = caller.prepare(move |caller| {
        read_input(&input)
            .inspect(|lines| caller.tenant.batches.begin_batch(&batch, lines.len(), now()))
    });
    let lines = lines.await?.into_iter().enumerate().filter(|(index, _)| !answered.contains(index));
    // Requests are admitted one at a time, so the next one is ready when a sequence ends.
    let admitted = stream::iter(lines)
        .then(async |(index, line)| Ok((admit(caller, &line, endpoint).await, index, line)));
    let finish = async |(mut admitted, index, line): (_, usize, BatchLine)| loop {
        let nonce = nonce()?;
        match compute(caller, admitted, &nonce).await {
            // A gateway's limits and budgets renew, so its batches wait for them.
            Err(ApiError { retry_after_s: Some(seconds), .. }) if caller.tenant.meter.is_some() => {
                sleep(Duration::from_secs(seconds.min(PAUSE_SECONDS_MAX).into())).await;
                admitted = admit(caller, &line, endpoint).await;
            }
            response => {
                let (tenant, id) = (Arc::clone(&caller.tenant), id.to_owned());
                let record = move || {
                    let result =
                        LineResult::new((index, &line), &nonce, response.map(|build| build()));
                    tenant.batches.record(&id, result, now());
                    Ok(())
                };
                return offload(record).await;
            }
        }
    };
    // A request returns its permits before its result is written, and invalid ones have none.
    admitted
        .try_for_each_concurrent(2 * usize::from(caller.tenant.batch_sequences_max), finish)
        .await
}

/// Prepares a request, and waits until its sequences may start. A request with more sequences
/// than the limit takes all permits.
async fn admit(
    caller: &Caller,
    line: &BatchLine,
    endpoint: &'static str,
) -> ApiResult<(Prepared, OwnedSemaphorePermit)> {
    let (url, body) = line.request.clone()?;
    if url != endpoint {
        let message = format!("`url` is {}, but the batch is for {endpoint}.", excerpt(url));
        return Err(ApiError::of_param("mismatched_url", "url", message));
    }
    let prepared = caller.prepare(move |caller| prepare(caller, endpoint, &body)).await?;
    let sequences = match &prepared {
        Prepared::Generation(generation) => generation.1.summary.choices,
        Prepared::Embedding(embedding) => embedding.texts.len(),
    };
    let count = sequences.min(caller.tenant.batch_sequences_max.into()) as u32;
    let permits = Arc::clone(&caller.tenant.batch_sequences).acquire_many_owned(count).await;
    Ok((prepared, permits.map_err(ApiError::internal)?))
}

fn read_input(input: &[u8]) -> ApiResult<Vec<BatchLine>> {
    let lines = match str::from_utf8(input) {
        Ok(text) => read_lines(text.strip_prefix('\u{feff}').unwrap_or(text)),
        Err(error) => {
            let line = input[..error.valid_up_to()].split(|byte| *byte == b'\n').count();
            Err(format!("line {line} is not UTF-8 text"))
        }
    };
    lines.map_err(|reason| {
        let message = format!("The input file is unusable: {reason}.");
        ApiError::of_param("invalid_file", "input_file_id", message)
    })
}

fn prepare(caller: &Caller, endpoint: &str, body: &str) -> ApiResult<Prepared> {
    let mut fields = Fields::parse(body.as_bytes())?;
    let model = fields.string("model")?.map_or_else(|| caller.default_model(endpoint), Ok)?;
    let fields = fields.with("model", model.as_str());
    let seed = u64::from_le_bytes(random()?);
    let (model, prepared) = match endpoint {
        EMBEDDING_URL => return embed::prepare(caller, fields).map(Prepared::Embedding),
        RERANK_URL => return embed::prepare_rerank(caller, fields).map(Prepared::Embedding),
        CHAT_URL => generate::prepare_chat(caller, fields, seed)?,
        _ => generate::prepare_completion(caller, fields, seed)?,
    };
    prepared.summary.options.refuse_streaming()?;
    Ok(Prepared::Generation(Box::new((model, prepared))))
}

async fn compute(
    caller: &Caller,
    admitted: ApiResult<(Prepared, OwnedSemaphorePermit)>,
    nonce: &str,
) -> ApiResult<BuildResponse> {
    Ok(match admitted? {
        (Prepared::Generation(generation), permits) => {
            let running =
                Running::start(caller, *generation, permits, nonce.to_owned(), ResponseWriter::new)
                    .await?;
            Box::new(running.collect().await?)
        }
        (Prepared::Embedding(embedding), permits) => {
            Box::new(embedding.compute(caller, permits, nonce.to_owned()).await?)
        }
    })
}
