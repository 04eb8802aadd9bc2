//! `/v1/rerank` on this machine, on rented machines and in batches.

use crate::{
    batch_lines::read_lines_at,
    offline::{EMBEDDING_URL, ModelFrontend, RERANK_URL, ResponseStamp},
    settings::ServedModel,
    tests::{
        fixture::{
            CHAT, DECODER, ENCODER, ENCODER_WIDTH, PATIENCE, TestServer, chat, encoder_parts,
            encoder_weights_with, items, local_models, settings, with,
        },
        rented::remote,
    },
};
use matrixai_answers::ModelShape;
use matrixai_inference::Encoder;
use matrixai_kernels::exact::{InstructionSet, ThreadPool};
use matrixai_model::{
    WeightFile,
    encoder::{EncoderConfig, ScoreActivation},
};
use matrixai_proto::v1;
use matrixai_texts::{FrontendVersion, encoder::EncoderTokenizer, tokenizer::ModelTextFiles};
use serde_json::{Value, json};
use std::{sync::mpsc, thread, time::Instant};

const RERANKER: &str = "test/reranker";
const RENTED: &str = "test/rented";

fn parts() -> (EncoderConfig, ModelTextFiles, WeightFile) {
    let (mut config, texts) = encoder_parts();
    config.features.head = Some(ScoreActivation::Sigmoid);
    let head = [
        ("pooler.dense.weight", vec![ENCODER_WIDTH; 2]),
        ("pooler.dense.bias", vec![ENCODER_WIDTH]),
        ("classifier.weight", vec![1, ENCODER_WIDTH]),
        ("classifier.bias", vec![1]),
    ];
    (config, texts, encoder_weights_with(head.map(|(name, shape)| (name.to_owned(), shape)).into()))
}

/// Starts a server with a decoder, an embedding model, and the same reranker both locally and rented.
fn start() -> TestServer {
    let ((config, texts, weights), mut models) = (parts(), local_models());
    models.push(ServedModel::Encoder {
        name: RERANKER.to_owned(),
        encoder: Encoder::load(&config, std::slice::from_ref(&weights)).unwrap(),
        thread_pool: ThreadPool::new(InstructionSet::fastest(), 1),
        tokenizer: EncoderTokenizer::new(&texts).unwrap(),
        fingerprint: Box::new(|| Ok([4; 32])),
    });
    let shape = ModelShape::Encoder(config);
    models.push(remote(RENTED, (shape, weights), (&texts, 16), &mpsc::channel().0));
    TestServer::with(models, settings(8))
}

fn request(more: Value) -> Value {
    let documents = json!(["dog", { "text": "cat cat" }, "dog", "cat dog ".repeat(20)]);
    with(&json!({ "query": "cat", "documents": documents }), more)
}

#[test]
fn results_are_sorted_and_equal_on_any_machine_and_in_any_batch() {
    let server = start();
    let all = server.post(RERANK_URL, &request(json!({})));
    assert_eq!(all["model"], RERANKER);
    // The last pair is truncated to the context.
    assert_eq!(all["usage"]["total_tokens"], 5 + 6 + 5 + 16);
    let results = items(&all["results"]);
    let score = |result: &Value| result["relevance_score"].as_f64().unwrap();
    assert!(results.is_sorted_by(|a, b| score(a) >= score(b)));
    assert!(1.0 > score(&results[0]) && score(&results[0]) > score(&results[3]));
    let rank = |index: usize| results.iter().position(|of| of["index"] == index).unwrap();
    assert_eq!(rank(2), rank(0) + 1);
    assert_eq!(results[rank(1)]["document"], json!({ "text": "cat cat" }));

    let alone = server.post(RERANK_URL, &request(json!({ "documents": ["cat cat"] })));
    assert_eq!(alone["results"][0]["relevance_score"], results[rank(1)]["relevance_score"]);
    let top = server.post(RERANK_URL, &request(json!({ "top_n": 1, "return_documents": false })));
    let best = json!({ "index": results[0]["index"], "relevance_score": score(&results[0]) });
    assert_eq!(top["results"], json!([best]));

    let rented = server.post(RERANK_URL, &request(json!({ "model": RENTED, "top_n": 9 })));
    assert_eq!(rented["results"], all["results"]);
    let receipt = server.get(&format!("/v1/receipts/{}", rented["id"].as_str().unwrap()));
    assert_eq!(receipt["sequences"], 4);
}

#[test]
fn wrong_models_and_parameters_are_refused() {
    let server = start();
    let refusal =
        |url, body: Value, code| server.call("POST", url, &body.to_string()).error(400, code);
    for (url, body, reason) in [
        (RERANK_URL, request(json!({ "model": ENCODER })), "is not a reranker"),
        (RERANK_URL, request(json!({ "model": DECODER })), "is not a reranker"),
        (EMBEDDING_URL, json!({ "model": RERANKER, "input": "cat" }), "/v1/rerank"),
        (CHAT, chat(json!({ "model": RERANKER })), "/v1/rerank"),
    ] {
        let error = refusal(url, body, "unsupported_model");
        assert!(error["message"].as_str().unwrap().contains(reason), "{error}");
    }
    for (more, code, param) in [
        (json!({ "query": "" }), "invalid_value", "query"),
        (json!({ "documents": [] }), "invalid_value", "documents"),
        (json!({ "documents": vec!["a"; 2049] }), "invalid_value", "documents"),
        (json!({ "documents": ["a", 1] }), "invalid_type", "documents[1]"),
        (json!({ "documents": [{}] }), "missing_required_parameter", "documents[0].text"),
        (json!({ "top_n": -1 }), "invalid_value", "top_n"),
        (json!({ "max_chunks_per_doc": 2 }), "unsupported_parameter", "max_chunks_per_doc"),
    ] {
        assert_eq!(refusal(RERANK_URL, request(more), code)["param"], param);
    }
}

#[test]
fn a_batch_gives_the_response_of_the_route() {
    let server = start();
    let line = json!({ "custom_id": "a", "body": request(json!({})) }).to_string();
    let file = server.upload(&line);
    let body = json!({ "input_file_id": file, "endpoint": RERANK_URL, "completion_window": "24h" });
    let (mut batch, began) = (server.post("/v1/batches", &body), Instant::now());
    while batch["status"] != "completed" {
        assert!(began.elapsed() < PATIENCE, "{batch}");
        thread::yield_now();
        batch = server.get(&format!("/v1/batches/{}", batch["id"].as_str().unwrap()));
    }
    let output = batch["output_file_id"].as_str().unwrap();
    let result = server.get(&format!("/v1/files/{output}/content"));
    assert_eq!(result["response"]["body"], server.post(RERANK_URL, &request(json!({}))));

    let line = json!({ "custom_id": "a", "url": RERANK_URL, "body": {} }).to_string();
    let error = read_lines_at(&line, FrontendVersion::V2).unwrap().remove(0).request.unwrap_err();
    assert!(error.message.ends_with("/v1/completions, /v1/embeddings."), "{}", error.message);
}

#[test]
fn a_response_is_derived_from_one_score_for_each_pair() {
    let (config, texts, _) = parts();
    let shape = ModelShape::Encoder(config);
    let frontend = ModelFrontend::new(&shape, &texts, 16, Default::default()).unwrap();
    let body = request(json!({ "documents": ["dog", "cat"] })).to_string();
    let prepare = |url| frontend.prepare((url, body.as_bytes()), RERANKER, 0);
    assert_eq!(prepare(EMBEDDING_URL).unwrap_err().code, "invalid_url");
    let prepared = prepare(frontend.default_url()).unwrap();
    assert_eq!(prepared.sequences[0].prompt, [1, 3, 2, 4, 2]);
    let respond = |outputs: [Vec<f32>; 2]| {
        let end = v1::AnswerEnd::Stop.into();
        let answers = outputs.map(|embedding| v1::Answer { embedding, end, ..Default::default() });
        let stamp = ResponseStamp { nonce: String::new(), created: 0, fingerprint: String::new() };
        frontend.respond(&prepared, &answers.each_ref(), stamp)
    };
    let best = json!({ "index": 1, "relevance_score": 0.5, "document": { "text": "cat" } });
    assert_eq!(respond([vec![0.25], vec![0.5]]).unwrap()["results"][0], best);
    assert!(
        respond([vec![0.25], vec![]]).is_err() && respond([vec![0.25], vec![f32::NAN]]).is_err()
    );
}
