//! Connects a router to the OpenAI server, and keeps the receipts of its recent responses.

use crate::router::Router;
use chrono::{Local, NaiveDateTime};
use matrixai_answers::{ModelShape, PinnedModel, hashes::result_hash};
use matrixai_client::{Error, Result, inference::InferenceSource};
use matrixai_proto::v1;
use matrixai_protocol::Hash;
use matrixai_server::{RemoteEvent, RemoteModel, offline::ModelFrontend};
use serde_json::{Value, json};
use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, PoisonError},
};
use tokio::sync::mpsc;

/// The number of sequences whose receipts are kept.
const RECEIPTS_MAX: usize = 20_000;

/// A router as a model of the OpenAI server.
#[derive(Debug)]
pub struct ServedRouter {
    router: Router,
    key: Hash,
    /// The response's nonce and the receipts of each recent sequence, oldest first.
    receipts: Arc<Mutex<VecDeque<(String, Value)>>>,
}

impl ServedRouter {
    #[must_use]
    pub fn new(router: Router, model: &PinnedModel) -> Self {
        Self { router, key: model.key, receipts: Arc::default() }
    }
}

impl RemoteModel for ServedRouter {
    fn submit(
        &self,
        nonce: &str,
        request: v1::InferenceRequest,
    ) -> mpsc::UnboundedReceiver<RemoteEvent> {
        let (receipts, nonce, key) = (Arc::clone(&self.receipts), nonce.to_owned(), self.key);
        self.router.submit(request, move |stages| {
            let stages = stages.iter().map(|stage| describe(&key, stage)).collect();
            let mut receipts = receipts.lock().unwrap_or_else(PoisonError::into_inner);
            if receipts.len() == RECEIPTS_MAX {
                receipts.pop_front();
            }
            receipts.push_back((nonce, stages));
        })
    }

    fn receipt(&self, nonce: &str) -> Option<Value> {
        let receipts = self.receipts.lock().unwrap_or_else(PoisonError::into_inner);
        let own = receipts
            .iter()
            .filter(|(of, _)| of == nonce)
            .map(|(_, stages)| json!({ "stages": stages }));
        let sequences: Vec<Value> = own.collect();
        (!sequences.is_empty()).then(|| json!({ "object": "receipt", "model_key": hex::encode(self.key), "sequences": sequences }))
    }
}

/// Returns a stage's receipt with the hashes of its answer instead of the answer.
fn describe(key: &Hash, stage: &v1::StageReceipt) -> Value {
    let sealed = stage.sealed.clone().unwrap_or_default();
    let answer = sealed.answer.unwrap_or_default();
    let layers = answer.layers.unwrap_or_default();
    json!({
        "job": hex::encode(&stage.job),
        "machine": hex::encode(&stage.machine),
        "layers": [layers.first, layers.end],
        "request_sha256": hex::encode(&answer.request_sha256),
        "input_sha256": hex::encode(&answer.input_sha256),
        "output_sha256": hex::encode(&answer.output_sha256),
        "result": hex::encode(result_hash(key, &answer)),
        "seal": hex::encode(sealed.seal),
        "evidence": hex::encode(&stage.evidence),
        "signature": hex::encode(&stage.signature),
    })
}

/// Builds the text processing of a model, whose chat template sees the present time.
///
/// # Errors
/// Fails if the model's tokenizer is unsupported.
pub fn frontend_of(source: &InferenceSource, context: usize) -> Result<ModelFrontend> {
    frontend_at(source.shape(), source.texts(), context, Local::now().naive_local())
}

pub(crate) fn frontend_at(
    shape: &ModelShape,
    texts: &[u8],
    context: usize,
    now: NaiveDateTime,
) -> Result<ModelFrontend> {
    let unusable =
        |reason: String| Error::usage(format!("the model's tokenizer is unusable: {reason}"));
    let texts = serde_json::from_slice(texts).map_err(|error| unusable(error.to_string()))?;
    ModelFrontend::new(shape, &texts, context, now).map_err(unusable)
}
