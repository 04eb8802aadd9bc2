//! Reranking: the pairs of a request, and the response with their scores. A cross-encoder's score is
//! an embedding with one value, so `embedding` drives the model.

use crate::{
    embedding::EncoderFrontend,
    error::{ApiError, ApiResult},
    limits::PROMPT_TOKENS_MAX,
    request::rerank::RerankRequest,
};
use serde_json::{Value, json};

/// Tokenizes the query with each document. Pairs are truncated to the model's context.
pub(crate) fn pairs(
    frontend: &EncoderFrontend,
    request: &RerankRequest,
) -> ApiResult<Vec<Vec<u32>>> {
    let EncoderFrontend { tokenizer, config, .. } = frontend;
    let failed =
        |param: &str, error| ApiError::invalid(param, format!("cannot be tokenized: {error}"));
    let query =
        tokenizer.encode_query(config, &request.query).map_err(|error| failed("query", error))?;
    let (mut pairs, mut tokens) = (Vec::with_capacity(request.documents.len()), 0);
    for (index, document) in request.documents.iter().enumerate() {
        let pair = tokenizer.encode_pair(config, &query, document);
        let pair = pair.map_err(|error| failed(&format!("documents[{index}]"), error))?;
        tokens += pair.len();
        if tokens > PROMPT_TOKENS_MAX {
            let problem = format!(
                "has more than {PROMPT_TOKENS_MAX} tokens, counting the query once for each \
                 document. Divide it among several requests"
            );
            return Err(ApiError::invalid("documents", problem));
        }
        pairs.push(pair);
    }
    Ok(pairs)
}

/// Returns the score in each output of a cross-encoder, which may come from another machine.
pub(crate) fn scores(outputs: &[Vec<f32>]) -> ApiResult<Vec<f32>> {
    let score = |output: &Vec<f32>| match output[..] {
        [score] if score.is_finite() => Ok(score),
        _ => Err(ApiError::internal("the model's answer is not a score")),
    };
    outputs.iter().map(score).collect()
}

/// Returns the response to a request whose pairs have `tokens` tokens in all. The results are in
/// descending order of their scores, and equal scores keep the order of the documents.
pub(crate) fn response(request: &RerankRequest, tokens: usize, scores: &[f32]) -> Value {
    let mut ranked: Vec<_> = scores.iter().zip(&request.documents).enumerate().collect();
    ranked.sort_by(|(_, (a, _)), (_, (b, _))| b.total_cmp(a));
    let results = ranked.into_iter().take(request.top_n).map(|(index, (score, text))| {
        let mut result = json!({ "index": index, "relevance_score": score });
        if request.returns_documents {
            result["document"] = json!({ "text": text });
        }
        result
    });
    json!({
        "object": "list",
        "results": results.collect::<Value>(),
        "model": request.model,
        "usage": { "prompt_tokens": tokens, "total_tokens": tokens },
    })
}
