//! Tests of `/v1/batches`.

use crate::{
    batch_store::BatchStore,
    limits::{BATCHES_KEPT_MAX, BATCHES_UNFINISHED_MAX, RETRY_WINDOW_SECONDS},
    request::batch::{BatchRequest, Repetition},
    settings::ServerSettings,
    tests::{
        fixture::{
            CHAT, COMPLETIONS, EMBEDDINGS, ENCODER, KEY, PATIENCE, TestServer, chat, completion,
            items, local_models, settings, with,
        },
        rented::{BATCH_SEQUENCES_MAX, HELD_SEED, RentedServer},
    },
};
use serde_json::{Value, json};
use std::time::Instant;

const BATCHES: &str = "/v1/batches";

/// Returns a batch file whose requests have their positions as their ids.
fn input(url: &str, bodies: &[Value]) -> String {
    let line = |(index, body): (usize, &Value)| {
        let id = index.to_string();
        json!({ "custom_id": id, "method": "POST", "url": url, "body": body })
    };
    bodies.iter().enumerate().map(|request| line(request).to_string() + "\n").collect()
}

fn creation(file: &str, endpoint: &str) -> Value {
    json!({ "input_file_id": file, "endpoint": endpoint, "completion_window": "24h" })
}

/// Creates a batch, and returns its route.
fn create(server: &TestServer, endpoint: &str, input: &str) -> String {
    let batch = server.post(BATCHES, &creation(&server.upload(input), endpoint));
    assert_eq!(batch["status"], "validating");
    format!("{BATCHES}/{}", batch["id"].as_str().unwrap())
}

fn poll(server: &TestServer, route: &str, is_reached: impl Fn(&Value) -> bool) -> Value {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let batch = server.get(route);
        if is_reached(&batch) {
            return batch;
        }
        assert!(Instant::now() < deadline, "{batch}");
    }
}

fn await_status(server: &TestServer, route: &str, status: &str) -> Value {
    poll(server, route, |batch| batch["status"] == status)
}

fn lines(server: &TestServer, file: &Value) -> Vec<Value> {
    let route = format!("/v1/files/{}/content", file.as_str().unwrap());
    server.call("GET", &route, "").text.lines().map(|line| line.parse().unwrap()).collect()
}

fn column(lines: &[Value], pointer: &str) -> Value {
    lines.iter().map(|line| line.pointer(pointer).unwrap().clone()).collect()
}

#[test]
fn a_batch_gives_the_responses_of_its_route_in_the_order_of_the_input() {
    let (local, rented) = (TestServer::start(1), RentedServer::start());
    // Later requests are shorter, so they finish first. Some exceed the limit on sequences.
    let chats =
        (0..10).map(|at| chat(json!({ "seed": at, "n": 1 + at % 5, "max_tokens": 20 - at })));
    let embeddings = ["cat", "dog"].map(|text| json!({ "model": ENCODER, "input": [text, "cat"] }));
    for (url, bodies, field) in [
        (CHAT, chats.collect(), "choices"),
        (COMPLETIONS, vec![completion(json!({}))], "choices"),
        (EMBEDDINGS, embeddings.to_vec(), "data"),
    ] {
        let expected: Vec<Value> = bodies.iter().map(|body| local.post(url, body)).collect();
        let tokens = column(&expected, "/usage/total_tokens");
        let tokens: u64 = items(&tokens).iter().filter_map(Value::as_u64).sum();
        for server in [&local, &rented.server] {
            let batch =
                await_status(server, &create(server, url, &input(url, &bodies)), "completed");
            let counts = json!({ "total": bodies.len(), "completed": bodies.len(), "failed": 0 });
            assert_eq!(batch["request_counts"], counts);
            assert_eq!(batch["usage"]["total_tokens"], tokens);
            assert!(batch["error_file_id"].is_null() && batch["completed_at"].is_i64());
            let output = lines(server, &batch["output_file_id"]);
            let actual = column(&output, &format!("/response/body/{field}"));
            assert_eq!(actual, column(&expected, &format!("/{field}")));
        }
    }
}

#[test]
fn a_bad_line_fails_alone_and_an_unusable_file_fails_the_batch() {
    let server = TestServer::start(1);
    let changes = [
        json!({ "model": null }),
        json!({ "model": "other" }),
        json!({ "stream": true }),
        json!({ "temperature": 3 }),
        json!({ "model": "base" }),
    ];
    let other = json!({ "custom_id": "other", "url": COMPLETIONS, "body": completion(json!({})) });
    let text = format!("\u{feff}{}\n[1\n{other}", input(CHAT, &changes.map(chat)));
    let batch = await_status(&server, &create(&server, CHAT, &text), "completed");
    assert_eq!(batch["request_counts"], json!({ "total": 7, "completed": 2, "failed": 5 }));
    let output = lines(&server, &batch["output_file_id"]);
    assert_eq!(column(&output, "/response/body/model"), json!(["test/decoder", "base"]));
    let errors = lines(&server, &batch["error_file_id"]);
    assert_eq!(column(&errors, "/error/line"), json!([2, 3, 4, 7, 8]));
    let codes = "model_not_found invalid_value invalid_value invalid_json_line mismatched_url";
    assert_eq!(column(&errors, "/error/code"), codes.split(' ').collect::<Value>());

    let batch = await_status(&server, &create(&server, CHAT, " \n"), "failed");
    assert_eq!(batch["errors"]["data"][0]["code"], "invalid_file");
}

#[test]
fn an_invalid_batch_is_refused_and_valid_ones_are_listed_newest_first() {
    let server = TestServer::start(1);
    let [first, second] = [(); 2].map(|()| {
        let route = create(&server, CHAT, &input(CHAT, &[chat(json!({}))]));
        await_status(&server, &route, "completed")
    });
    let valid = creation(first["input_file_id"].as_str().unwrap(), CHAT);
    for (change, status, code) in [
        (json!({ "input_file_id": "file-0" }), 404, "file_not_found"),
        (json!({ "input_file_id": first["output_file_id"] }), 400, "invalid_value"),
        (json!({ "endpoint": "/v1/responses" }), 400, "unsupported_value"),
        (json!({ "completion_window": "1h" }), 400, "unsupported_value"),
        (json!({ "metadata": { "a": 1 } }), 400, "invalid_value"),
        (json!({ "output_expires_after": {} }), 400, "unsupported_parameter"),
    ] {
        server.call("POST", BATCHES, &with(&valid, change).to_string()).error(status, code);
    }
    let empty = TestServer::with(Vec::new(), settings(1));
    empty.call("POST", BATCHES, &valid.to_string()).error(400, "unsupported_model");
    server.call("GET", "/v1/batches/a", "").error(404, "batch_not_found");
    server.call("POST", "/v1/batches/a/cancel", "").error(404, "batch_not_found");
    let cancel = format!("{BATCHES}/{}/cancel", first["id"].as_str().unwrap());
    server.call("POST", &cancel, "").error(409, "batch_not_cancellable");

    let page = server.get("/v1/batches?limit=1");
    assert_eq!((&page["data"], &page["has_more"]), (&json!([second]), &json!(true)));
    let page = server.get(&format!("{BATCHES}?after={}", page["last_id"].as_str().unwrap()));
    assert_eq!((&page["data"], &page["has_more"]), (&json!([first]), &json!(false)));
}

#[test]
fn a_batch_leaves_room_for_interactive_requests_and_keeps_its_answers_when_cancelled() {
    let rented = RentedServer::start();
    let (server, bodies) = (&rented.server, vec![chat(json!({ "seed": HELD_SEED })); 10]);
    let route = create(server, CHAT, &input(CHAT, &bodies));
    let [first, second, third] = [(); BATCH_SEQUENCES_MAX].map(|()| rented.next_held());
    server.post(CHAT, &chat(json!({})));
    assert!(!rented.has_further_held());

    // The second answer has to wait for the first one, which never comes.
    second.answer();
    let fourth = rented.next_held();
    let batch = poll(server, &route, |batch| batch["request_counts"]["completed"] == 1);
    assert_eq!(batch["status"], "in_progress");
    let batch = server.call("POST", &format!("{route}/cancel"), "").success();
    [first, third, fourth].into_iter().for_each(|sequence| sequence.await_cancellation());
    assert_eq!(batch["status"], "cancelled");
    assert_eq!(batch["request_counts"], json!({ "total": 10, "completed": 1, "failed": 0 }));
    assert_eq!(column(&lines(server, &batch["output_file_id"]), "/custom_id"), json!(["1"]));
    assert_eq!(server.call("POST", &format!("{route}/cancel"), "").success(), batch);
    assert!(!rented.has_further_held());

    // The cancelled requests have returned their permits.
    await_status(
        server,
        &create(server, CHAT, &input(CHAT, &[chat(json!({ "n": 3 }))])),
        "completed",
    );
}

#[test]
fn closing_the_store_returns_the_results_that_no_client_has_read() {
    let rented = RentedServer::start();
    let (server, quick) = (&rented.server, chat(json!({})));
    let bodies = [quick, chat(json!({ "seed": HELD_SEED }))];
    let read = await_status(server, &create(server, CHAT, &input(CHAT, &bodies[..1])), "completed");
    let line = lines(server, &read["output_file_id"]).remove(0);
    server.get(&format!("/v1/receipts/{}", line["response"]["body"]["id"].as_str().unwrap()));
    let route = create(server, CHAT, &input(CHAT, &bodies));
    let running = poll(server, &route, |batch| batch["request_counts"]["completed"] == 1);

    let unread = rented.store.close();
    assert_eq!(unread.len(), 1);
    assert_eq!(unread[0].0, format!("{}_output.jsonl", running["id"].as_str().unwrap()));
    assert_eq!(serde_json::from_slice::<Value>(unread[0].1.as_ref()).unwrap()["custom_id"], "0");
}

#[test]
fn a_batch_whose_results_fill_the_storage_fails_and_keeps_those_that_fit() {
    let text = input(CHAT, &vec![chat(json!({})); 20]);
    let batch_store = BatchStore::with_capacity(text.len() + 2000);
    let server = TestServer::with(local_models(), ServerSettings { batch_store, ..settings(1) });
    let batch = await_status(&server, &create(&server, CHAT, &text), "failed");
    assert_eq!(batch["errors"]["data"][0]["code"], "storage_full");
    assert_eq!(
        batch["request_counts"]["completed"],
        lines(&server, &batch["output_file_id"]).len()
    );
}

#[test]
fn a_repeated_creation_returns_the_same_batch_and_computes_nothing() {
    let rented = RentedServer::start();
    let file = rented.server.upload(&input(CHAT, &[chat(json!({ "seed": HELD_SEED }))]));
    let (body, key) = (creation(&file, CHAT), ("authorization", &*format!("Bearer {KEY}")));
    let other = with(&body, json!({ "metadata": { "run": "2" } }));
    let send = |header, body: &Value| {
        rented.server.send(("POST", BATCHES), &[key, header], &body.to_string())
    };
    let id = |header, body| send(header, body).success()["id"].take();
    let [attempt, retry] = ["0", "1"].map(|count| ("x-stainless-retry-count", count));
    let idempotent = ("idempotency-key", "a");

    let first = id(attempt, &body);
    assert_eq!(id(retry, &body), first);
    let second = id(idempotent, &body);
    let third = id(retry, &other);
    assert!(first != second && second != third && first != third);
    send(idempotent, &other).error(409, "idempotency_key_reused");
    send(("idempotency-key", ""), &body).error(400, "invalid_value");
    rented.server.call("DELETE", &format!("/v1/files/{file}"), "").success();
    assert_eq!(id(idempotent, &body), second);

    (0..3).for_each(|_| rented.next_held().answer());
    for id in [first, second, third] {
        await_status(&rented.server, &format!("{BATCHES}/{}", id.as_str().unwrap()), "completed");
    }
    assert!(!rented.has_further_held());
}

#[test]
fn the_store_limits_batches_and_forgets_old_ones() {
    let store = BatchStore::default();
    let file = store.add_file((String::new(), store.buffer()), "", 0).unwrap();
    let create = |repetition, now| {
        let input_file_id = file["id"].as_str().unwrap().to_owned();
        let request = BatchRequest { input_file_id, endpoint: CHAT, metadata: None };
        store.create_batch((request, repetition), "", now).map(|(_, job)| job.map(|job| job.id))
    };
    let oldest = create(Repetition::None, 0).unwrap().unwrap();
    assert_eq!(create(Repetition::Retry, RETRY_WINDOW_SECONDS), Ok(None));
    let now = RETRY_WINDOW_SECONDS + 1;
    // A retry matches neither a batch that is too old nor a cancelled one.
    let cancelled: Vec<String> = (0..BATCHES_KEPT_MAX)
        .map(|_| create(Repetition::Retry, now).unwrap().unwrap())
        .inspect(|id| drop(store.cancel_batch(id, now).unwrap()))
        .collect();
    let is_kept =
        [&oldest, &cancelled[0], &cancelled[1]].map(|id| store.describe_batch(id).is_ok());
    assert_eq!(is_kept, [true, false, true]);

    assert!((1..BATCHES_UNFINISHED_MAX).all(|_| create(Repetition::None, now).is_ok()));
    assert_eq!(create(Repetition::None, now).unwrap_err().code, "too_many_batches");
}
