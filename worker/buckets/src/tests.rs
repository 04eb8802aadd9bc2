//! Tests of settings and of faulty buckets, which are mocks on loopback.

use super::{error::Result, *};
use matrixai_proto::v1::{
    BucketInput, BucketObject, BucketSignatures, BucketTransfers, UrlSignature,
};
use proptest::prelude::*;
use std::{
    fs,
    io::{BufRead as _, BufReader, Write as _},
    net::TcpListener,
    sync::mpsc,
    thread,
};

fn settings(variables: &[(&str, &str)]) -> Result<AwsSettings> {
    AwsSettings::read(&|name| {
        variables.iter().find(|(of, _)| *of == name).map(|(_, value)| (*value).to_owned())
    })
}

/// Starts a mock that gives these responses in turn. Returns its address and its requests.
fn mock(responses: Vec<String>) -> (String, mpsc::Receiver<String>) {
    let (listener, (seen, requests)) = (TcpListener::bind("127.0.0.1:0").unwrap(), mpsc::channel());
    let address = listener.local_addr().unwrap().to_string();
    thread::spawn(move || {
        for response in responses {
            let mut stream = listener.accept().unwrap().0;
            let head = BufReader::new(&stream)
                .lines()
                .map(|line| line.unwrap())
                .take_while(|line| !line.is_empty());
            seen.send(head.collect::<Vec<_>>().join("\n")).ok();
            stream.write_all(response.as_bytes()).unwrap();
        }
    });
    (address, requests)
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
fn a_listing_follows_its_pages_and_refuses_keys_that_leave_the_directory() {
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
    assert!(list(vec![page(&["d/../../x"], "")], 9).unwrap_err().to_string().contains("d/../../x"));
}

#[test]
fn variables_override_the_profile_which_may_run_a_program() {
    let home = tempfile::tempdir().unwrap();
    fs::create_dir(home.path().join(".aws")).unwrap();
    let config = "[default]\nregion = eu-west-1\n[profile  r2]\nservices = mine\n# a comment\n\
                  credential_process = echo '{\"AccessKeyId\":\"P\",\"SecretAccessKey\":\"s\",\"SessionToken\":\"t\"}'\n\
                  [services mine]\ns3 =\n  endpoint_url = https://r2.test\n";
    fs::write(home.path().join(".aws/config"), config).unwrap();
    fs::write(
        home.path().join(".aws/credentials"),
        "[default]\r\naws_access_key_id=D\r\naws_secret_access_key=s=\r\n",
    )
    .unwrap();
    let read = |more: &[(&str, &str)]| {
        let found = settings(&[&[("HOME", home.path().to_str().unwrap())], more].concat()).ok()?;
        Some(format!("{} {:?} {:?}", found.credentials?.key(), found.region, found.endpoint))
    };
    assert_eq!(read(&[]).unwrap(), r#"D Some("eu-west-1") None"#);
    assert_eq!(read(&[("AWS_PROFILE", "r2")]).unwrap(), r#"P None Some("https://r2.test")"#);
    assert_eq!(
        read(&[("AWS_ACCESS_KEY_ID", "V"), ("AWS_SECRET_ACCESS_KEY", "s"), ("AWS_REGION", "x")])
            .unwrap(),
        r#"V Some("x") None"#
    );
    assert_eq!(
        [read(&[("AWS_PROFILE", "none")]), read(&[("AWS_ACCESS_KEY_ID", "V")])],
        [None, None]
    );
}

proptest! {
    #[test]
    fn an_accepted_location_addresses_its_own_key(key in "[a./+% ?#\\\\äe2-]{0,12}", text in "[\\[\\]a =\n#]{0,40}") {
        credentials::section(&text, "a");
        if let Ok(location) = format!("s3://b/{key}").parse::<S3Location>() {
            let bucket = Bucket::open(&settings(&[("AWS_ENDPOINT_URL", "http://127.0.0.1:1")]).unwrap(), "b").unwrap();
            let url = bucket.object(&location.key).url;
            prop_assert_eq!(url.strip_prefix("http://127.0.0.1:1/b/").map(|path| path.matches('/').count()), Some(key.matches('/').count()));
            prop_assert!(!url.contains(['?', '#', ' ', '+']));
        }
    }
}
