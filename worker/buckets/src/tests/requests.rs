//! Tests of the client's own requests, against mocks of the ways in which S3 servers differ.

use super::{answer, mock, read_request, response, settings, sources::Home};
use crate::{Bucket, ListedObject, Presigner, SignedTransfers, Transport, UploadBody};
use jiff::Timestamp;
use matrixai_proto::v1::{BucketSignatures, BucketTransfers};
use std::{io::Write as _, net::TcpListener, sync::Arc, thread, time::Duration};

const GOOGLE_NAMESPACE: &str = "xmlns='http://doc.s3.amazonaws.com/2006-03-01'";
const HOUR: Duration = Duration::from_secs(3_600);
const EXPIRED: &str = "<Error><Code>ExpiredToken</Code></Error>";

/// Opens the bucket `b` of a mock with permanent keys.
fn open(address: &str, more: &[(&str, &str)]) -> Bucket {
    let url = format!("http://{address}");
    let mut all = vec![
        ("AWS_ENDPOINT_URL", url.as_str()),
        ("AWS_ACCESS_KEY_ID", "K"),
        ("AWS_SECRET_ACCESS_KEY", "s"),
    ];
    all.extend_from_slice(more);
    Bucket::open(&settings(&all).unwrap(), "b").unwrap()
}

/// Returns a home whose credential process prints the keys `KEY1`, `KEY2` and so on, without an expiry.
fn home_with_counting_process() -> Home {
    let home = Home::new("[default]\ncredential_process = . \"$HOME/next\"\n");
    home.write("count", "0\n");
    home.write(
        "next",
        "read n < \"$HOME/count\"\nn=$((n + 1))\necho $n > \"$HOME/count\"\n\
         printf '{\"AccessKeyId\":\"KEY%s\",\"SecretAccessKey\":\"s\",\"SessionToken\":\"t\"}' $n\n",
    );
    home
}

fn listing(namespace: &str, keys: &[&str]) -> String {
    let object = |key: &&str| {
        format!("<Contents><Key>{key}</Key><Generation>7</Generation><Size>6</Size></Contents>")
    };
    let objects = Vec::from_iter(keys.iter().map(object)).concat();
    let body = format!(
        "<?xml version='1.0' encoding='UTF-8'?><ListBucketResult {namespace}><Name>b</Name>\
         <IsTruncated>false</IsTruncated>{objects}</ListBucketResult>"
    );
    answer(200, &body)
}

#[test]
fn a_listing_may_have_any_namespace() {
    let pages = [GOOGLE_NAMESPACE, ""].map(|namespace| listing(namespace, &["d/a"]));
    let (address, _) = mock([pages.to_vec(), vec![answer(200, "<html></html>")]].concat());
    let bucket = open(&address, &[]);
    for _ in pages {
        let expected = ListedObject { key: "d/a".into(), bytes: 6, etag: String::new() };
        assert_eq!(bucket.list("d/", 9).unwrap(), [expected]);
    }
    assert!(bucket.list("d/", 9).unwrap_err().to_string().contains("not the listing"));
}

#[test]
fn a_key_that_is_no_path_is_listed_but_never_read() {
    let (address, _) = mock(vec![listing("", &["d/../../x", "d//b", "d/a"])]);
    let bucket = open(&address, &[]);
    let objects = bucket.list("d/", 9).unwrap();
    let is_usable = Vec::from_iter(objects.iter().map(|of| bucket.check_key(&of.key).is_ok()));
    assert_eq!(is_usable, [false, false, true]);
    let error = bucket.read(&objects[0], 0..6, &mut |_| Ok(())).unwrap_err();
    assert!(error.to_string().contains("\"d/../../x\" cannot be the path"), "{error}");
}

#[test]
fn a_transfer_continues_with_new_credentials_after_each_expired_token() {
    let (address, requests) = mock(vec![
        answer(400, ""),
        response(200, "etag: \"a\"\r\n", 6, ""),
        response(200, "", 6, "ab"),
        answer(400, EXPIRED),
        response(206, "content-range: bytes 2-5/6\r\n", 4, "cd"),
        answer(400, EXPIRED),
        answer(400, EXPIRED),
        response(206, "content-range: bytes 4-5/6\r\n", 2, "ef"),
    ]);
    let home = home_with_counting_process();
    let found = home.settings(&[("AWS_ENDPOINT_URL", &format!("http://{address}"))]).unwrap();
    let (bucket, mut contents) = (Bucket::open(&found, "b").unwrap(), Vec::<u8>::new());
    let object = bucket.find("f").unwrap().unwrap();
    bucket.read(&object, 0..6, &mut |bytes| contents.write_all(bytes)).unwrap();
    assert_eq!(contents, b"abcdef");
    let key_number =
        |request: String| request.split_once("=KEY").unwrap().1.chars().next().unwrap();
    assert_eq!(String::from_iter(requests.iter().map(key_number)), "12223334");
}

#[test]
fn a_token_that_cannot_be_renewed_is_refused_without_advice_about_jobs() {
    let (address, _) = mock(vec![answer(400, EXPIRED)]);
    let error = open(&address, &[("AWS_SESSION_TOKEN", "t")]).check("d/").unwrap_err();
    assert_eq!(
        error.to_string(),
        "s3://b/d/: the bucket answers with status 400 ExpiredToken; the credentials have expired: \
         sign in again, or export new credentials"
    );
}

#[test]
fn presigned_requests_are_valid_no_longer_than_their_credentials() {
    let valid_for_s = |remaining_s: i64| {
        let end = Timestamp::from_second(Timestamp::now().as_second() + remaining_s).unwrap();
        let bucket = open("127.0.0.1:1", &[("AWS_CREDENTIAL_EXPIRATION", &end.to_string())]);
        Presigner::new(&bucket, HOUR).map(|presigner| presigner.valid_for_s()).ok()
    };
    assert_eq!([86_400, -1].map(valid_for_s), [Some(3_600), None]);
    assert!(matches!(valid_for_s(900), Some(800..=900)));

    // A machine follows the signatures, unless an older client has not stated their validity.
    let plan = BucketTransfers { lifetime_s: 3_600, ..Default::default() };
    let transfers = SignedTransfers::new(plan, Transport::guarded(&[], &[]));
    let followed = [900, 0].map(|lifetime_s| {
        transfers.sign(BucketSignatures { lifetime_s, ..Default::default() });
        transfers.lifetime_s()
    });
    assert_eq!(followed, [900, 3_600]);
}

#[test]
fn a_server_without_post_uploads_is_detected_with_a_form_that_has_no_file() {
    let (address, requests) = mock([400, 501, 405].map(|status| answer(status, "")).to_vec());
    let bucket = open(&address, &[]);
    let accepted = [(); 3].map(|()| bucket.accepts_forms("out/").unwrap());
    assert_eq!(accepted, [true, false, false]);
    let probe = requests.recv().unwrap();
    assert!(probe.starts_with("POST /b/ ") && probe.contains("name=\"policy\""), "{probe}");
    assert!(!probe.contains("name=\"file\""), "{probe}");
}

#[test]
fn the_addressing_style_decides_where_the_name_of_a_bucket_goes() {
    for (style, endpoint, name, expected) in [
        ("virtual", "http://oss.test", "b", "http://b.oss.test/k"),
        ("virtual", "http://oss.test", "b.c", "http://oss.test/b.c/k"),
        ("virtual", "http://127.0.0.1:1", "b", "http://127.0.0.1:1/b/k"),
        ("path", "http://oss.test", "b", "http://oss.test/b/k"),
        ("auto", "http://oss.test", "b", "http://oss.test/b/k"),
    ] {
        let home = Home::new(&format!("[default]\ns3 =\n  addressing_style = {style}\n"));
        let found = home.settings(&[("AWS_ENDPOINT_URL", endpoint)]).unwrap();
        assert_eq!(Bucket::open(&found, name).unwrap().object("k").url, expected);
    }
}

#[test]
fn a_requester_who_accepts_the_charges_says_so_in_own_and_presigned_requests() {
    let denied = answer(403, "<Error><Code>AccessDenied</Code></Error>");
    let (address, requests) = mock(vec![denied, listing("", &[])]);
    let error = open(&address, &[]).list("d/", 9).unwrap_err().to_string();
    assert!(error.contains("AWS_REQUEST_PAYER=requester"), "{error}");
    let paying = open(&address, &[("AWS_REQUEST_PAYER", "requester")]);
    paying.list("d/", 9).unwrap();
    let presigned = Presigner::new(&paying, HOUR).unwrap().object("d/a", false).query;
    let pays = |text: String| text.contains("x-amz-request-payer=requester");
    assert_eq!(Vec::from_iter(requests.iter().chain([presigned]).map(pays)), [false, true, true]);
}

#[test]
fn a_multipart_upload_is_completed_again_after_an_error_in_a_success() {
    let created = format!(
        "<InitiateMultipartUploadResult {GOOGLE_NAMESPACE}><UploadId>id</UploadId>\
         </InitiateMultipartUploadResult>"
    );
    let (address, requests) = mock(vec![
        answer(200, &created),
        response(200, "etag: one\r\n", 0, ""),
        response(200, "etag: two\r\n", 0, ""),
        answer(200, " \n<Error><Code>InternalError</Code></Error>"),
        answer(200, "<CompleteMultipartUploadResult/>"),
    ]);
    let (file, bytes) = (tempfile::tempfile().unwrap(), (64 << 20) + 1);
    file.set_len(bytes).unwrap();
    open(&address, &[]).write("f", &UploadBody::File(file, bytes)).unwrap();
    let requests: Vec<String> = requests.try_iter().collect();
    assert_eq!(requests.len(), 5);
    for completion in &requests[3..] {
        let is_complete = completion.contains("<ETag>two</ETag><PartNumber>2</PartNumber>");
        assert!(completion.starts_with("POST ") && is_complete, "{completion}");
    }
}

#[test]
fn a_private_certificate_authority_is_trusted_if_a_setting_names_it() {
    let own = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let key = rustls::pki_types::PrivateKeyDer::Pkcs8(own.signing_key.serialize_der().into());
    #[allow(deprecated, reason = "ring is our only crypto library, so it is the default provider")]
    let config = rustls::ServerConfig::builder().with_no_client_auth();
    let config = Arc::new(config.with_single_cert(vec![own.cert.der().clone()], key).unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("https://{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        for socket in listener.incoming().flatten() {
            let connection = rustls::ServerConnection::new(Arc::clone(&config)).unwrap();
            let mut stream = rustls::StreamOwned::new(connection, socket);
            read_request(&mut stream);
            let _ = stream.write_all(answer(200, "").as_bytes()).and_then(|()| stream.flush());
        }
    });
    let home = Home::new("");
    let bundle = home.write("ca.pem", &own.cert.pem());
    home.write(".aws/config", &format!("[profile private]\nca_bundle = {bundle}\n"));
    let check = |name: &str, value: &str| {
        let found = home.settings(&[("AWS_ENDPOINT_URL", &url), (name, value)]).unwrap();
        Bucket::open(&found, "b").and_then(|bucket| bucket.check("")).map_err(|of| of.to_string())
    };
    assert_eq!(check("AWS_CA_BUNDLE", &bundle), Ok(()));
    assert_eq!(check("AWS_PROFILE", "private"), Ok(()));
    let other = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap().cert.pem();
    for (pem, reason) in [(other.as_str(), "cannot be reached"), ("text", "no certificate")] {
        let error = check("AWS_CA_BUNDLE", &home.write("other.pem", pem)).unwrap_err();
        assert!(error.contains(reason), "{error}");
    }
}
