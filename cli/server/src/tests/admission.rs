//! Tests of access control, of the queue, and of clients that leave or stop reading.

use crate::{
    generation::driver::{Driver, GenerationJob},
    limits::{BODY_BYTES_MAX, BODY_TIME_MAX},
    tests::fixture::{
        CHAT, CONTEXT, KEY, TestServer, chat, engine, frontend, prepare, tokenizer, with,
    },
};
use serde_json::json;
use std::{
    io::{Read, Write},
    net::TcpStream,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::{Semaphore, mpsc};

/// Waits until the health route reports this number of requests in the queue.
fn await_requests(server: &TestServer, count: usize) {
    let deadline = Instant::now() + Duration::from_secs(20);
    while server.get("/health")["requests"] != count {
        assert!(Instant::now() < deadline, "the queue never had {count} requests");
    }
}

#[test]
fn requests_need_the_key_and_must_not_come_from_another_site() {
    let server = TestServer::start(1);
    let (models, key) = (("GET", "/v1/models"), ("authorization", &*format!("bearer {KEY}")));
    for headers in [&[][..], &[("authorization", "Bearer other")], &[("authorization", KEY)]] {
        server.send(models, headers, "").error(401, "invalid_api_key");
    }
    server.send(("POST", CHAT), &[], "{}").error(401, "invalid_api_key");
    server.send(("GET", "/health"), &[], "").success();
    server.send(models, &[key, ("host", "other.example")], "").error(403, "host_not_allowed");
    for origin in ["http://other.example", "http://127.0.0.1:1", "null"] {
        server.send(models, &[key, ("origin", origin)], "").error(403, "origin_not_allowed");
    }
    server.send(models, &[key, ("origin", &format!("http://{}", server.address))], "").success();
}

#[test]
fn an_oversized_body_is_refused_before_it_has_ended() {
    let server = TestServer::start(1);
    let chunk = format!("{:x}\r\n{}", 2 * BODY_BYTES_MAX, " ".repeat(BODY_BYTES_MAX + 1));
    for (header, start) in
        [("Content-Length: 10000000000", ""), ("Transfer-Encoding: chunked", &chunk)]
    {
        let mut client = TcpStream::connect(server.address).unwrap();
        client.set_read_timeout(Some(BODY_TIME_MAX / 2)).unwrap();
        let headers = format!("Host: {}\r\nAuthorization: Bearer {KEY}", server.address);
        let request = format!("POST {CHAT} HTTP/1.1\r\n{headers}\r\n{header}\r\n\r\n{start}");
        client.write_all(request.as_bytes()).unwrap();
        let mut status = [0; 12];
        client.read_exact(&mut status).unwrap();
        assert_eq!(&status, b"HTTP/1.1 413", "{header}");
        assert_eq!(server.get("/health")["requests"], 0);
    }
}

#[test]
fn a_full_queue_refuses_and_a_client_that_disconnects_frees_its_slot() {
    let server = TestServer::start(1);
    // A million tokens keep the engine busy for much longer than the test waits.
    let endless =
        chat(json!({ "n": 128, "max_tokens": CONTEXT - 100, "logit_bias": { "0": -100 } }));
    for streams in [false, true] {
        let body = with(&endless, json!({ "stream": streams })).to_string();
        let (host, length) = (server.address, body.len());
        let mut client = TcpStream::connect(host).unwrap();
        let headers = format!("Host: {host}\r\nAuthorization: Bearer {KEY}");
        let request =
            format!("POST {CHAT} HTTP/1.1\r\n{headers}\r\nContent-Length: {length}\r\n\r\n{body}");
        client.write_all(request.as_bytes()).unwrap();
        if streams {
            client.read_exact(&mut [0; 12]).unwrap();
        }
        await_requests(&server, 1);
        let refusal = server.call("POST", CHAT, &chat(json!({})).to_string());
        refusal.error(429, "queue_full");
        assert_eq!(refusal.headers["retry-after"], "1");

        drop(client);
        await_requests(&server, 0);
        server.post(CHAT, &chat(json!({})));
    }
}

#[test]
fn a_stream_that_is_not_read_is_cancelled_and_others_continue() {
    let (frontend, slots) = (frontend(tokenizer()), Arc::new(Semaphore::new(2)));
    let body = chat(json!({ "n": 2, "max_tokens": 100, "logit_bias": { "0": -100 } }));
    let (jobs, queue) = std::sync::mpsc::channel();
    let [mut unread, mut read] = [8, 1000].map(|capacity| {
        let (deltas, receiver) = mpsc::channel(capacity);
        let choices = prepare(&frontend, &body).unwrap().choices;
        let slot = slots.clone().try_acquire_owned().unwrap();
        jobs.send(GenerationJob { choices, deltas, slot }).unwrap();
        receiver
    });
    drop(jobs);
    Driver::new(engine(), frontend.tokenizer.clone(), Default::default()).run(&queue);

    let last = std::iter::from_fn(|| unread.try_recv().ok()).last().unwrap();
    assert_eq!(last.unwrap_err().code, "stream_not_read");
    let ends = std::iter::from_fn(|| read.try_recv().ok()).filter_map(|delta| delta.unwrap().end);
    assert_eq!(ends.map(|end| end.completion_tokens).collect::<Vec<_>>(), [100, 100]);
    assert_eq!(slots.available_permits(), 2);
}
