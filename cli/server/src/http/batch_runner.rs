//! Runs the requests of batches through the same code as interactive requests.
//!
//! Engines and routers serve sequences in the order of their arrival. The runner therefore limits
//! the sequences that batches have in flight, which is also the most that an interactive request
//! can find ahead of it. Batches use none of the slots of the interactive queue.

use crate::{
    batch_lines::{BatchLine, read_lines},
    batch_store::{BatchJob, BatchStore, LineResult},
    error::{ApiError, ApiResult, excerpt},
    generation::frontend::PreparedGeneration,
    generation::response::ResponseWriter,
    http::{
        embed::{self, PreparedEmbedding},
        generate::{self, Running},
        registry::{DecoderHandle, Registry},
        transport::{nonce, now, offload, random},
    },
    limits::BATCHES_RUNNING_MAX,
    request::{
        batch::{CHAT_URL, EMBEDDING_URL},
        fields::Fields,
    },
};
use actix_web::web::Data;
use bytes::Bytes;
use futures::{StreamExt, stream};
use serde_json::Value;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

pub(super) struct BatchRunner {
    registry: Data<Registry>,
    store: BatchStore,
    /// One permit for each batch that may run. A running batch holds a parsed copy of its input.
    batches: Semaphore,
    /// One permit for each sequence that may be in flight. The semaphore is fair, so the running
    /// batches take turns.
    sequences: Arc<Semaphore>,
    sequences_max: u16,
}

/// A valid request that is ready for its model.
enum Prepared {
    Generation(Box<(DecoderHandle, PreparedGeneration)>),
    Embedding(PreparedEmbedding),
}

/// A function that builds the body of a response, which may take too long for the event loop.
type BuildResponse = Box<dyn FnOnce() -> Value + Send>;

impl BatchRunner {
    pub(super) fn new(registry: Data<Registry>, store: BatchStore, sequences_max: usize) -> Self {
        let sequences_max = u16::try_from(sequences_max).unwrap_or(u16::MAX).max(1);
        let sequences = Arc::new(Semaphore::new(sequences_max.into()));
        let batches = Semaphore::new(BATCHES_RUNNING_MAX);
        Self { registry, store, batches, sequences, sequences_max }
    }

    /// Runs a batch until it ends. Dropping the requests in flight cancels their sequences.
    pub(super) async fn run(&self, BatchJob { id, endpoint, input, ended }: BatchJob) {
        tokio::select! {
            biased;
            _ = ended => {}
            () = self.run_requests(&id, endpoint, input) => {}
        }
    }

    async fn run_requests(&self, id: &str, endpoint: &'static str, input: Bytes) {
        let _turn = self.batches.acquire().await;
        let lines = match offload(move || read_input(&input)).await {
            Ok(lines) => lines,
            Err(error) => return self.store.fail_batch(id, error, now()),
        };
        self.store.begin_batch(id, lines.len(), now());
        // Requests are admitted one at a time, so the next one is ready when a sequence ends.
        let admitted = stream::iter(lines.into_iter().enumerate())
            .then(async |(index, line)| (self.admit(&line, endpoint).await, index, line));
        // A request returns its permits before its result is written, and invalid ones have none.
        let requests_max = 2 * usize::from(self.sequences_max);
        let finish = async |(admitted, index, line)| match finish(admitted, index, line).await {
            Ok(result) => self.store.record(id, result, now()),
            Err(error) => self.store.fail_batch(id, error, now()),
        };
        admitted.for_each_concurrent(requests_max, finish).await;
    }

    /// Prepares a request, and waits until its sequences may start. A request with more sequences
    /// than the limit takes all permits.
    async fn admit(
        &self,
        line: &BatchLine,
        endpoint: &'static str,
    ) -> ApiResult<(Prepared, OwnedSemaphorePermit)> {
        let (registry, (url, body)) = (self.registry.clone(), line.request.clone()?);
        if url != endpoint {
            let message = format!("`url` is {}, but the batch is for {endpoint}.", excerpt(url));
            return Err(ApiError::of_param("mismatched_url", "url", message));
        }
        let prepared = offload(move || prepare(&registry, endpoint, &body)).await?;
        let sequences = match &prepared {
            Prepared::Generation(generation) => generation.1.summary.choices,
            Prepared::Embedding(embedding) => embedding.texts.len(),
        };
        let count = sequences.min(self.sequences_max.into()) as u32;
        let permits = Arc::clone(&self.sequences).acquire_many_owned(count).await;
        Ok((prepared, permits.map_err(ApiError::internal)?))
    }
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

fn prepare(registry: &Registry, endpoint: &str, body: &str) -> ApiResult<Prepared> {
    let mut fields = Fields::parse(body.as_bytes())?;
    let named = fields.string("model")?;
    let fields =
        fields.with("model", named.as_deref().unwrap_or(registry.default_model(endpoint)?));
    let seed = u64::from_le_bytes(random()?);
    let (model, prepared) = match endpoint {
        EMBEDDING_URL => return embed::prepare(registry, fields).map(Prepared::Embedding),
        CHAT_URL => generate::prepare_chat(registry, fields, seed)?,
        _ => generate::prepare_completion(registry, fields, seed)?,
    };
    prepared.summary.options.refuse_streaming()?;
    Ok(Prepared::Generation(Box::new((model, prepared))))
}

/// Computes a request's response, and returns its line of the output file or of the error file.
async fn finish(
    admitted: ApiResult<(Prepared, OwnedSemaphorePermit)>,
    index: usize,
    line: BatchLine,
) -> ApiResult<LineResult> {
    let nonce = nonce()?;
    let response = async {
        Ok::<BuildResponse, _>(match admitted? {
            (Prepared::Generation(generation), permits) => {
                let running =
                    Running::start(*generation, permits, nonce.clone(), ResponseWriter::new)
                        .await?;
                Box::new(running.collect().await?)
            }
            (Prepared::Embedding(embedding), permits) => {
                Box::new(embedding.compute(permits, nonce.clone()).await?)
            }
        })
    };
    let response = response.await;
    offload(move || Ok(LineResult::new((index, &line), &nonce, response.map(|build| build()))))
        .await
}
