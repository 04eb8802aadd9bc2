//! The parts of AWS Signature Version 4 that rusty-s3 lacks: the signature of a POST policy, and that
//! of a request to STS.

use jiff::Timestamp;
use matrixai_protocol::sha256;
use ring::hmac;
use rusty_s3::Credentials;
use ureq::http::Uri;

pub(crate) const ALGORITHM: &str = "AWS4-HMAC-SHA256";
pub(crate) const FORM_TYPE: &str = "application/x-www-form-urlencoded";

/// Signs a text with the key of a scope, which is the date, the region, the service and
/// `aws4_request`. Returns the signature in hexadecimal.
pub(crate) fn signature(credentials: &Credentials, scope: [&str; 4], text: &str) -> String {
    let mac = |key: Vec<u8>, text: &str| {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), text.as_bytes()).as_ref().to_vec()
    };
    let key = scope.into_iter().fold(format!("AWS4{}", credentials.secret()).into_bytes(), mac);
    hex::encode(mac(key, text))
}

/// Returns the headers of a signed request that posts a form to STS. The last one is the signature.
pub(crate) fn sts_headers(
    credentials: &Credentials,
    (url, region): (&Uri, &str),
    form: &str,
    now: Timestamp,
) -> Vec<(&'static str, String)> {
    let (date, time) =
        (now.strftime("%Y%m%d").to_string(), now.strftime("%Y%m%dT%H%M%SZ").to_string());
    let port = url.port_u16().map(|port| format!(":{port}")).unwrap_or_default();
    // The canonical request lists the headers in alphabetical order.
    let mut headers = vec![
        ("content-type", FORM_TYPE.to_owned()),
        ("host", format!("{}{port}", url.host().unwrap_or_default())),
        ("x-amz-date", time.clone()),
    ];
    headers.extend(credentials.token().map(|token| ("x-amz-security-token", token.to_owned())));
    let names = Vec::from_iter(headers.iter().map(|(name, _)| *name)).join(";");
    let lines = Vec::from_iter(headers.iter().map(|(name, value)| format!("{name}:{value}")));
    let hash = |text: &str| hex::encode(sha256(&[text.as_bytes()]));
    let request =
        format!("POST\n{}\n\n{}\n\n{names}\n{}", url.path(), lines.join("\n"), hash(form));
    let scope = [date.as_str(), region, "sts", "aws4_request"];
    let text = format!("{ALGORITHM}\n{time}\n{}\n{}", scope.join("/"), hash(&request));
    let authorization = format!(
        "{ALGORITHM} Credential={}/{}, SignedHeaders={names}, Signature={}",
        credentials.key(),
        scope.join("/"),
        signature(credentials, scope, &text)
    );
    headers.push(("authorization", authorization));
    headers
}
