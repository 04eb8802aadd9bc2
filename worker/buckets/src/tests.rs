//! Tests of faulty buckets, which are mocks on loopback, and the helpers of all tests.
//!
//! In a test build, every function that sends a request or starts a program first calls one of the
//! assertions here. A bug that falls back to a default address therefore fails before it connects.

mod requests;
mod sources;

use super::{error::Result, *};
use matrixai_proto::v1::{
    BucketInput, BucketObject, BucketSignatures, BucketTransfers, UrlSignature,
};
use proptest::prelude::*;
use std::{
    ffi::{OsStr, OsString},
    fs,
    io::{self, BufRead as _, BufReader, Read as _, Write as _},
    net::TcpListener,
    process::Command,
    sync::mpsc,
    thread,
};
use ureq::http::Uri;

/// A search path without programs, so that no test finds the real AWS command line.
const NO_PROGRAMS: &str = "/nonexistent";
/// The number of bytes of a request's body that a mock records.
const RECORDED_BYTES_MAX: u64 = 4 << 10;

pub(crate) fn assert_loopback(url: &Uri) {
    let host = url.host().unwrap_or_default();
    assert!(matrixai_http::is_loopback(host), "a test must not contact {host}");
}

/// Asserts that a command has the variables of a test, with which it finds only the test's programs.
pub(crate) fn assert_confined(command: &Command) {
    let path = command.get_envs().find(|(name, _)| *name == OsStr::new("PATH"));
    let path = path.and_then(|(_, value)| value?.to_str()).unwrap_or_default();
    assert!(path.ends_with(NO_PROGRAMS), "a test must not search the host's programs: {path}");
}

/// Returns the variables of a test. They disable the metadata service unless `more` overrides that.
fn variables(more: &[(&str, &str)]) -> configuration::Variables {
    let mut all = vec![("PATH", NO_PROGRAMS), ("AWS_EC2_METADATA_DISABLED", "true")];
    all.extend_from_slice(more);
    let mut variables = configuration::Variables::new();
    for (name, value) in all {
        variables.insert(OsString::from(name), OsString::from(value));
    }
    variables
}

fn settings(more: &[(&str, &str)]) -> Result<AwsSettings> {
    AwsSettings::read(variables(more))
}

/// Starts a mock that gives these responses in turn. Returns its address and its requests, each with
/// the beginning of its body.
fn mock(responses: Vec<String>) -> (String, mpsc::Receiver<String>) {
    let (listener, (seen, requests)) = (TcpListener::bind("127.0.0.1:0").unwrap(), mpsc::channel());
    let address = listener.local_addr().unwrap().to_string();
    thread::spawn(move || {
        for response in responses {
            let mut stream = listener.accept().unwrap().0;
            seen.send(read_request(&mut stream)).ok();
            stream.write_all(response.as_bytes()).unwrap();
        }
    });
    (address, requests)
}

fn read_request(stream: impl io::Read) -> String {
    let mut reader = BufReader::new(stream);
    let lines = (&mut reader).lines().map_while(io::Result::ok);
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let bytes = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = reader.take(bytes.unwrap_or(0));
    let beginning = io::read_to_string((&mut body).take(RECORDED_BYTES_MAX)).unwrap();
    io::copy(&mut body, &mut io::sink()).unwrap();
    format!("{}\n\n{beginning}", head.join("\n"))
}

fn answer(status: u16, body: &str) -> String {
    response(status, "", body.len(), body)
}

fn response(status: u16, headers: &str, length: usize, body: &str) -> String {
    format!(
        "HTTP/1.1 {status} X\r\nconnection: close\r\n{headers}content-length: {length}\r\n\r\n{body}"
    )
}

/// Downloads an object that should have the entity tag `a` and six bytes.
fn download(address: &str, endpoints: &[String], parts: Vec<Vec<u8>>) -> Result<String> {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("f"), "").unwrap();
    let object = Some(BucketObject {
        bucket: "b".into(),
        key: "f".into(),
        url: format!("http://{address}/b/f"),
    });
    let inputs = vec![BucketInput { object, path: "f".into(), bytes: 6, etag: "a".into(), parts }];
    let transfers = SignedTransfers::new(
        BucketTransfers { inputs, ..Default::default() },
        Transport::guarded(&[], endpoints),
    );
    transfers.sign(BucketSignatures {
        inputs: vec![UrlSignature { query: "q=1".into(), signature: "hidden".into() }],
        ..Default::default()
    });
    transfers
        .download(dir.path(), &|| true)
        .map(|()| fs::read_to_string(dir.path().join("f")).unwrap())
}

#[test]
fn a_download_outlasts_throttling_and_resumes_where_it_was_cut() {
    let (address, requests) = mock(vec![
        response(503, "", 21, "<Code>SlowDown</Code>"),
        response(200, "etag: \"a\"\r\n", 6, "abcd"),
        response(206, "content-range: bytes 4-5/6\r\n", 2, "ef"),
    ]);
    let hash = matrixai_protocol::sha256(&[b"abcdef"]).to_vec();
    assert_eq!(download(&address, std::slice::from_ref(&address), vec![hash]).unwrap(), "abcdef");
    let last = requests.iter().last().unwrap();
    assert!(last.contains("range: bytes=4-5") && last.contains("if-match: \"a\""), "{last}");
}

#[test]
fn retry_after_may_be_a_date() {
    let delay = |value: &str| {
        let (address, _) = mock(vec![response(503, &format!("retry-after: {value}\r\n"), 0, "")]);
        let (client, url) = (
            Transport::guarded(&[], std::slice::from_ref(&address)),
            format!("http://{address}/b/f"),
        );
        match client.call("f", (ureq::http::Method::GET, &url), &[], None) {
            Err(transport::Attempt::Transient(_, delay)) => delay.as_secs(),
            _ => panic!("status 503 is not transient"),
        }
    };
    assert_eq!(["7", "Sun, 06 Nov 1994 08:49:37 GMT"].map(delay), [7, 0]);
    assert!(delay("Fri, 31 Dec 9999 23:59:59 GMT") > 3_600);
}

#[test]
fn a_changed_object_is_refused_even_if_the_server_ignores_the_condition() {
    for (changed, parts) in [
        (response(412, "", 0, ""), Vec::new()),
        (response(200, "etag: \"b\"\r\n", 6, "abcdef"), Vec::new()),
        (response(200, "", 7, "abcdefg"), Vec::new()),
        (response(200, "etag: \"a\"\r\n", 6, "abcdef"), vec![vec![0; 32]]),
    ] {
        let (address, _) = mock(vec![changed]);
        let error = download(&address, std::slice::from_ref(&address), parts).unwrap_err();
        assert_eq!(error.to_string(), "s3://b/f has changed since it was listed");
    }
}

#[test]
fn a_url_reaches_no_private_address_directly_or_by_a_redirect() {
    let (private, requests) = mock(vec![response(200, "", 6, "secret")]);
    assert!(
        download(&private, &[], Vec::new()).unwrap_err().to_string().contains("buckets.endpoints")
    );
    let (allowed, _) =
        mock(vec![response(302, &format!("location: http://{private}/\r\n"), 6, "hidden")]);
    let error = download(&allowed, std::slice::from_ref(&allowed), Vec::new()).unwrap_err();
    assert_eq!(error.to_string(), "s3://b/f: the bucket answers with status 302");
    assert!(requests.try_recv().is_err());
}

#[test]
fn a_listing_follows_its_pages() {
    let page = |keys: &[&str], next: &str| {
        let objects: String = keys
            .iter()
            .map(|key| format!("<Contents><Key>{key}</Key><Size>1</Size></Contents>"))
            .collect();
        let body = format!(
            "<ListBucketResult xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">{objects}<EncodingType>url</EncodingType><NextContinuationToken>{next}</NextContinuationToken></ListBucketResult>"
        );
        response(200, "", body.len(), &body)
    };
    let list = |pages, objects_max| {
        let endpoint = format!("http://{}", mock(pages).0);
        Bucket::open(&settings(&[("AWS_ENDPOINT_URL", &endpoint)])?, "b")?.list("d/", objects_max)
    };
    let pages = || vec![page(&["d/", "d/a+b%2B..c"], "1"), page(&[], "2"), page(&["d/%C3%A4"], "")];
    assert_eq!(
        Vec::from_iter(list(pages(), 9).unwrap().into_iter().map(|of| of.key)),
        ["d/a b+..c", "d/ä"]
    );
    assert!(list(pages(), 1).is_err());
    assert!(list(vec![page(&[], "1"), page(&[], "1")], 9).is_err());
    assert!(list(vec![page(&["other/x"], "")], 9).is_err());
}

proptest! {
    #[test]
    fn an_accepted_location_addresses_its_own_key(key in "[a./+% ?#\\\\äe2-]{0,12}", text in "[\\[\\]a =\n#]{0,40}") {
        configuration::section(&text, "a");
        if let Ok(location) = format!("s3://b/{key}").parse::<S3Location>() {
            let variables = [("AWS_ENDPOINT_URL", "http://127.0.0.1:1"), ("AWS_ACCESS_KEY_ID", "K"), ("AWS_SECRET_ACCESS_KEY", "s")];
            let bucket = Bucket::open(&settings(&variables).unwrap(), "b").unwrap();
            let url = bucket.object(&location.key).url;
            prop_assert_eq!(url.strip_prefix("http://127.0.0.1:1/b/").map(|path| path.matches('/').count()), Some(key.matches('/').count()));
            prop_assert!(!url.contains(['?', '#', ' ', '+']));
        }
    }
}
