//! Tests of `/v1/files`.

use crate::{
    batch_lines::BATCH_BYTES_MAX,
    batch_store::BatchStore,
    limits::{BODY_BYTES_MAX, FILES_MAX, FORM_BYTES_MAX},
    settings::ServerSettings,
    tests::fixture::{KEY, PATIENCE, TestServer, items, settings},
};
use serde_json::{Value, json};
use std::{
    io::{Read, Write},
    net::TcpStream,
};

const FILES: &str = "/v1/files";

fn without_models(batch_store: BatchStore) -> TestServer {
    TestServer::with(Vec::new(), ServerSettings { batch_store, ..settings(1) })
}

#[test]
fn a_file_is_uploaded_read_and_deleted() {
    let (server, content) = (without_models(BatchStore::default()), "é\r\n--x\r\n");
    let id = server.upload(content);
    let route = format!("{FILES}/{id}");
    let file = server.get(&route);
    let described = ["id", "object", "bytes", "filename", "purpose"].map(|name| &file[name]);
    assert_eq!(json!(described), json!([id, "file", content.len(), "input.jsonl", "batch"]));
    assert_eq!(server.call("GET", &format!("{route}/content"), "").text, content);
    let refusal = server.call("POST", &route, "");
    refusal.error(405, "method_not_allowed");
    assert_eq!(refusal.headers["allow"], "GET, DELETE");

    let deleted = server.call("DELETE", &route, "").success();
    assert_eq!(deleted, json!({ "id": id, "object": "file", "deleted": true }));
    for (method, suffix) in [("GET", ""), ("GET", "/content"), ("DELETE", "")] {
        server.call(method, &format!("{route}{suffix}"), "").error(404, "file_not_found");
    }
}

#[test]
fn a_list_of_files_continues_after_a_deleted_one() {
    let server = without_models(BatchStore::default());
    let [a, b, c] = ["a", "b", "c"].map(|content| server.upload(content));
    let list = |query: &str| {
        let page = server.get(&format!("{FILES}?{query}"));
        let ids: Value = items(&page["data"]).iter().map(|file| file["id"].clone()).collect();
        json!([ids, page["has_more"]])
    };
    assert_eq!(list("limit=2"), json!([[c, b], true]));
    assert_eq!(list("order=asc&purpose=batch&limit=3"), json!([[a, b, c], false]));
    assert_eq!(list("purpose=batch_output"), json!([[], false]));
    server.call("DELETE", &format!("{FILES}/{b}"), "").success();
    assert_eq!(list(&format!("after={b}")), json!([[a], false]));
    assert_eq!(list(&format!("after={b}&order=asc")), json!([[c], false]));
    for (query, code) in [
        ("limit=0", "invalid_value"),
        ("limit=many", "invalid_type"),
        ("order=up", "unsupported_value"),
        ("before=x", "unsupported_parameter"),
    ] {
        server.call("GET", &format!("{FILES}?{query}"), "").error(400, code);
    }
}

#[test]
fn an_invalid_upload_is_refused_and_stores_nothing() {
    let server = without_models(BatchStore::default());
    let (purpose, file, long) =
        (("purpose", "batch"), ("file", "{}"), "x".repeat(FORM_BYTES_MAX + 1));
    for (fields, status, code) in [
        (&[purpose][..], 400, "missing_required_parameter"),
        (&[file], 400, "missing_required_parameter"),
        (&[("purpose", "fine-tune"), file], 400, "unsupported_value"),
        (&[purpose, ("file", "")], 400, "invalid_value"),
        (&[purpose, file, file], 400, "invalid_value"),
        (&[purpose, file, ("expires_after[seconds]", "3600")], 400, "unsupported_parameter"),
        (&[purpose; 17], 400, "invalid_body"),
        (&[("purpose", &long), file], 413, "request_too_large"),
    ] {
        server.send_form(fields).error(status, code);
    }
    server.call("POST", FILES, "{}").error(400, "invalid_body");
    let key = ("authorization", &*format!("Bearer {KEY}"));
    let headers = [key, ("content-type", "multipart/form-data; boundary=b")];
    let truncated = "--b\r\nContent-Disposition: form-data; name=\"file\"\r\n\r\n{}";
    server.send(("POST", FILES), &headers, truncated).error(400, "invalid_body");
    assert_eq!(server.get(FILES)["data"], json!([]));
}

#[test]
fn an_upload_has_the_size_limit_of_a_batch() {
    let server = without_models(BatchStore::default());
    let id = server.upload(&" ".repeat(BODY_BYTES_MAX + 1));
    assert_eq!(server.get(&format!("{FILES}/{id}"))["bytes"], BODY_BYTES_MAX + 1);

    let (host, length) = (server.address, BATCH_BYTES_MAX + FORM_BYTES_MAX + 1);
    let mut client = TcpStream::connect(host).unwrap();
    client.set_read_timeout(Some(PATIENCE)).unwrap();
    let headers = format!("Host: {host}\r\nAuthorization: Bearer {KEY}");
    write!(client, "POST {FILES} HTTP/1.1\r\n{headers}\r\nContent-Length: {length}\r\n\r\n")
        .unwrap();
    let mut status = [0; 12];
    client.read_exact(&mut status).unwrap();
    assert_eq!(&status, b"HTTP/1.1 413");
}

#[test]
fn full_storage_refuses_uploads_until_a_file_is_deleted() {
    let (server, content) = (without_models(BatchStore::with_capacity(2500)), "x".repeat(1000));
    let [first, _] = [(); 2].map(|()| server.upload(&content));
    server.send_form(&[("purpose", "batch"), ("file", &content)]).error(413, "storage_full");
    server.call("DELETE", &format!("{FILES}/{first}"), "").success();
    server.upload(&content);

    let store = BatchStore::default();
    let add = || store.add_file((String::new(), store.buffer()), "", 0);
    assert!((0..FILES_MAX).all(|_| add().is_ok()));
    assert_eq!(add().unwrap_err().code, "storage_full");
}

#[test]
fn the_routes_of_files_and_batches_need_the_key_and_refuse_other_sites() {
    let server = without_models(BatchStore::default());
    let key = ("authorization", &*format!("Bearer {KEY}"));
    for route in [
        ("POST", FILES),
        ("GET", FILES),
        ("GET", "/v1/files/a"),
        ("DELETE", "/v1/files/a"),
        ("GET", "/v1/files/a/content"),
        ("POST", "/v1/batches"),
        ("GET", "/v1/batches"),
        ("GET", "/v1/batches/a"),
        ("POST", "/v1/batches/a/cancel"),
    ] {
        server.send(route, &[], "").error(401, "invalid_api_key");
        server.send(route, &[key, ("host", "other.example")], "").error(403, "host_not_allowed");
        server.send(route, &[key, ("origin", "null")], "").error(403, "origin_not_allowed");
    }
}
