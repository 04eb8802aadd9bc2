//! Tests of models that run on other machines.

use crate::{
    offline::{ModelFrontend, ResponseStamp},
    remote::{RemoteEvent, generate},
    settings::ServedModel,
    tests::{
        fixture::{
            CHAT, COMPLETIONS, CONTEXT, EMBEDDINGS, ENCODER, KEY, PATIENCE, TOKENIZER_FILES,
            TestServer, chat, completion, decoder_weights, frontend, items, prepare, tokenizer,
            with,
        },
        rented::{HELD_SEED, RentedServer, remote_decoder},
    },
};
use actix_web::rt::{System, time::timeout};
use matrixai_answers::ModelShape;
use matrixai_model::gguf;
use matrixai_proto::v1;
use serde_json::{Value, json};
use std::{io::Write, net::TcpStream, thread};
use tokio::sync::mpsc;

#[test]
fn a_remote_model_gives_the_same_responses_as_a_local_one() {
    let (local, rented) = (TestServer::start(1), RentedServer::start());
    let text = local.post(COMPLETIONS, &completion(json!({})))["choices"][0]["text"].take();
    let stop = text.as_str().unwrap().chars().skip(3).find(char::is_ascii_alphabetic).unwrap();
    let format = json!({ "name": "a", "schema": { "enum": ["red", "grün"] } });
    let parameters = json!({ "properties": { "on": { "type": "boolean" } }, "required": ["on"] });
    let tool = json!({ "type": "function", "function": { "name": "f", "parameters": parameters } });
    for (path, body) in [
        (CHAT, chat(json!({ "n": 3, "logprobs": true, "top_logprobs": 2 }))),
        (
            CHAT,
            chat(json!({ "response_format": { "type": "json_schema", "json_schema": format } })),
        ),
        (CHAT, chat(json!({ "tools": [tool], "tool_choice": "required", "max_tokens": 60 }))),
        (COMPLETIONS, completion(json!({ "stop": stop, "logprobs": 1 }))),
        (COMPLETIONS, completion(json!({ "prompt": ["a", "b c"], "echo": true, "logprobs": 1 }))),
        (COMPLETIONS, completion(json!({ "echo": true, "logprobs": 0, "max_tokens": 0 }))),
        (EMBEDDINGS, json!({ "model": ENCODER, "input": ["cat", "dog cat"] })),
    ] {
        let [expected, actual] = [&local, &rented.server].map(|server| {
            let mut response = server.post(path, &body);
            let nonce = response["id"].as_str().map_or("none", |id| id.split_once('-').unwrap().1);
            response = response.to_string().replace(nonce, "").parse().unwrap();
            response["usage"]["prompt_tokens_details"].take();
            with(&response, json!({ "id": null, "created": null }))
        });
        assert_eq!(actual, expected, "{body}");
    }
    let text = |chunks: Vec<Value>| -> String {
        chunks.iter().filter_map(|chunk| chunk["choices"][0]["delta"]["content"].as_str()).collect()
    };
    let expected = &local.post(CHAT, &chat(json!({})))["choices"][0]["message"]["content"];
    assert_eq!(text(rented.server.stream(CHAT, &chat(json!({})))), *expected);
}

#[test]
fn the_id_of_a_remote_response_finds_its_receipts() {
    let RentedServer { server, .. } = RentedServer::start();
    for (path, body) in [
        (CHAT, chat(json!({ "n": 2 }))),
        (COMPLETIONS, completion(json!({ "n": 2 }))),
        (EMBEDDINGS, json!({ "model": ENCODER, "input": ["cat", "dog"] })),
    ] {
        let route = format!("/v1/receipts/{}", server.post(path, &body)["id"].as_str().unwrap());
        assert_eq!(server.get(&route), json!({ "sequences": 2 }));
        server.send(("GET", &route), &[], "").error(401, "invalid_api_key");
    }
    server.call("GET", "/v1/receipts/chatcmpl-0", "").error(404, "receipt_not_found");
}

#[test]
fn a_client_that_disconnects_cancels_its_sequences_on_the_machines() {
    let rented = RentedServer::start();
    for streams in [false, true] {
        let body = chat(json!({ "n": 2, "seed": HELD_SEED, "stream": streams })).to_string();
        let (host, length) = (rented.server.address, body.len());
        let mut client = TcpStream::connect(host).unwrap();
        let headers = format!("Host: {host}\r\nAuthorization: Bearer {KEY}");
        write!(
            client,
            "POST {CHAT} HTTP/1.1\r\n{headers}\r\nContent-Length: {length}\r\n\r\n{body}"
        )
        .unwrap();
        let sequences = [rented.next_held(), rented.next_held()];
        assert!(sequences.iter().all(|sequence| !sequence.0.is_closed()));
        drop(client);
        sequences.into_iter().for_each(|sequence| sequence.await_cancellation());
        // The queue has one slot, which the retry needs.
        rented.server.post(CHAT, &chat(json!({})));
    }
}

#[test]
fn a_failed_sequence_fails_its_request_and_cancels_the_other_choices() {
    let rented = RentedServer::start();
    let (server, body) = (&rented.server, chat(json!({ "n": 2, "seed": HELD_SEED })).to_string());
    thread::scope(|scope| {
        let reply = scope.spawn(|| server.call("POST", CHAT, &body));
        let [first, second] = [rented.next_held(), rented.next_held()];
        first.0.send(RemoteEvent::Failed("no machine is free".to_owned())).unwrap();
        second.await_cancellation();
        let error = reply.join().unwrap().error(503, "model_unavailable");
        assert_eq!(error["message"], "The request failed: no machine is free.");
    });
}

#[test]
fn a_remote_stream_that_is_not_read_is_cancelled() {
    let (frontend, (sender, mut deltas)) = (frontend(tokenizer()), mpsc::channel(8));
    let body = chat(json!({ "max_tokens": 100, "logit_bias": { "0": -100 } }));
    let (choices, _) = prepare(&frontend, &body).unwrap().into_sequences();
    let ServedModel::Remote { model, .. } = remote_decoder(&std::sync::mpsc::channel().0) else {
        panic!("the model is not remote");
    };
    let generated = generate((&*model, &frontend.tokenizer), ("nonce", 0), choices, &sender);
    System::new().block_on(async { timeout(PATIENCE, generated).await }).unwrap();
    let last = std::iter::from_fn(|| deltas.try_recv().ok()).last().unwrap();
    assert_eq!(last.unwrap_err().code, "stream_not_read");
}

#[test]
fn an_offline_response_needs_an_answer_for_every_choice() {
    let shape = ModelShape::Decoder(gguf::decoder(&decoder_weights()).unwrap());
    let frontend =
        ModelFrontend::new(&shape, &TOKENIZER_FILES, CONTEXT, Default::default()).unwrap();
    let body = chat(json!({ "n": 2, "model": "other" })).to_string();
    let request = frontend.prepare((CHAT, body.as_bytes()), "name", 0).unwrap();
    let answer = v1::Answer { end: v1::AnswerEnd::Length.into(), ..Default::default() };
    let stamp = ResponseStamp { nonce: "1".to_owned(), created: 2, fingerprint: "3".to_owned() };
    let response = frontend.respond(&request, &[&answer, &answer], stamp.clone()).unwrap();
    assert_eq!((items(&response["choices"]).len(), &response["model"]), (2, &json!("name")));
    assert!(frontend.respond(&request, &[&answer], stamp).is_err());
}
