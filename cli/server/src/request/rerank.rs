//! The body of a request to `/v1/rerank`, in the form of Cohere's and Jina's APIs.

use crate::{
    error::ApiResult,
    limits::RERANK_DOCUMENTS_MAX,
    request::fields::{Fields, Param},
};
use serde_json::json;

#[derive(Debug)]
pub(crate) struct RerankRequest {
    pub(crate) model: String,
    pub(crate) query: String,
    pub(crate) documents: Vec<String>,
    /// The maximum number of results in the response.
    pub(crate) top_n: usize,
    pub(crate) returns_documents: bool,
}

impl RerankRequest {
    pub(crate) fn read(mut fields: Fields) -> ApiResult<Self> {
        let model = fields.require("model")?.string()?;
        let query = fields.require("query")?.non_empty()?.string()?;
        let documents = fields.require("documents")?.non_empty()?.list(RERANK_DOCUMENTS_MAX)?;
        let documents = documents.into_iter().map(read_document).collect::<ApiResult<Vec<_>>>()?;
        // As in vLLM, 0 asks for all results.
        let top_n = fields.integer("top_n", 0..=u32::MAX)?.filter(|count| *count > 0);
        let top_n = top_n.map_or(documents.len(), |count| count as usize);
        let returns_documents = fields.boolean("return_documents")?.unwrap_or(true);
        fields.accept(&["user"]);
        fields.accept_default("rank_fields", &[json!(["text"])])?;
        fields.drop_neutral("priority", &json!(0));
        fields.drop_neutral("stream", &json!(false));
        fields.finish()?;
        Ok(Self { model, query, documents, top_n, returns_documents })
    }
}

fn read_document(document: Param) -> ApiResult<String> {
    if document.value.is_string() {
        return document.string();
    }
    if !document.value.is_object() {
        return Err(document.mistyped("a string or an object with `text`"));
    }
    let mut fields = document.object()?;
    let text = fields.require("text")?.string()?;
    fields.finish()?;
    Ok(text)
}
