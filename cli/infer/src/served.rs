//! Connects a router to the OpenAI server, and keeps the receipts of its recent responses.

use crate::{budget::DAY_MS, market::MarketTerms, router::Router};
use chrono::{Local, NaiveDateTime, Utc};
use matrixai_answers::{ModelShape, PinnedModel, hashes::result_hash};
use matrixai_client::{Error, Result, inference::InferenceSource};
use matrixai_proto::v1;
use matrixai_protocol::Hash;
use matrixai_server::{ApiError, RemoteEvent, RemoteModel, offline::ModelFrontend};
use matrixai_texts::FrontendVersion;
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Mutex, OnceLock, PoisonError},
};
use tokio::sync::mpsc;

/// The number of sequences whose receipts are kept.
const RECEIPTS_MAX: usize = 20_000;

/// A router as a model of the OpenAI server.
#[derive(Debug)]
pub struct ServedRouter {
    router: Router,
    key: Hash,
    has_only_current_workers: bool,
    receipts: Mutex<RecentReceipts>,
}

/// The receipts of recent responses, which are forgotten whole and oldest first.
#[derive(Debug, Default)]
struct RecentReceipts {
    /// The receipt of each of a response's sequences in order, once the sequence is complete.
    by_nonce: BTreeMap<String, Vec<Arc<OnceLock<Value>>>>,
    nonces: VecDeque<String>,
    sequences: usize,
}

impl RecentReceipts {
    fn add(&mut self, nonce: &str) -> Arc<OnceLock<Value>> {
        let (receipt, own) = (Arc::default(), self.by_nonce.entry(nonce.to_owned()).or_default());
        self.nonces.extend(own.is_empty().then(|| nonce.to_owned()));
        own.push(Arc::clone(&receipt));
        self.sequences += 1;
        while self.sequences > RECEIPTS_MAX
            && let Some(oldest) = self.nonces.pop_front()
        {
            self.sequences -= self.by_nonce.remove(&oldest).map_or(0, |all| all.len());
        }
        receipt
    }

    /// Returns a response's receipts, if all its sequences are complete.
    fn get(&self, nonce: &str) -> Option<Vec<Value>> {
        self.by_nonce.get(nonce)?.iter().map(|receipt| receipt.get().cloned()).collect()
    }
}

impl ServedRouter {
    #[must_use]
    pub fn new(router: Router, model: &PinnedModel, terms: &MarketTerms) -> Self {
        let has_only_current_workers = terms.has_only_current_workers();
        Self { router, key: model.key, has_only_current_workers, receipts: Mutex::default() }
    }
}

impl RemoteModel for ServedRouter {
    fn submit(
        &self,
        nonce: &str,
        tenant: u64,
        request: v1::InferenceRequest,
    ) -> mpsc::UnboundedReceiver<RemoteEvent> {
        let receipt = self
            .receipts
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .add(&format!("{tenant} {nonce}"));
        let key = self.key;
        self.router.submit(tenant, request, move |stages| {
            let stages: Value = stages.iter().map(|stage| describe(&key, stage)).collect();
            receipt.get_or_init(|| json!({ "stages": stages }));
        })
    }

    fn refusal(&self) -> Option<ApiError> {
        self.router.is_spent_for_today().then(|| {
            let wait_ms = DAY_MS - Utc::now().timestamp_millis().cast_unsigned() % DAY_MS;
            let message = "This model's daily budget is spent. It is renewed at midnight UTC.";
            ApiError::new(429, "model_budget_exceeded", message)
                .retry_after(wait_ms.div_ceil(1_000) as u32)
        })
    }

    fn may_have_older_workers(&self) -> bool {
        !self.has_only_current_workers
    }

    fn receipt(&self, nonce: &str, tenant: u64) -> Option<Value> {
        let sequences = self
            .receipts
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .get(&format!("{tenant} {nonce}"))?;
        let key = hex::encode(self.key);
        Some(json!({ "object": "receipt", "model_key": key, "sequences": sequences }))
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
    let now = Local::now().naive_local();
    frontend_at(source.shape(), source.texts(), context, now, FrontendVersion::CURRENT)
}

pub(crate) fn frontend_at(
    shape: &ModelShape,
    texts: &[u8],
    context: usize,
    now: NaiveDateTime,
    version: FrontendVersion,
) -> Result<ModelFrontend> {
    let unusable =
        |reason: String| Error::usage(format!("the model's tokenizer is unusable: {reason}"));
    let texts = serde_json::from_slice(texts).map_err(|error| unusable(error.to_string()))?;
    ModelFrontend::at_version(shape, &texts, context, now, version).map_err(unusable)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn receipts_are_complete_and_in_order_or_absent() {
        let mut recent = RecentReceipts::default();
        let (first, second) = (recent.add("a"), recent.add("a"));
        second.get_or_init(|| json!(2));
        assert_eq!(recent.get("a"), None);
        first.get_or_init(|| json!(1));
        (2..RECEIPTS_MAX).for_each(|number| drop(recent.add(&number.to_string())));
        assert_eq!(recent.get("a"), Some(vec![json!(1), json!(2)]));
        recent.add("b");
        assert_eq!((recent.get("a"), recent.sequences), (None, RECEIPTS_MAX - 1));
    }
}
