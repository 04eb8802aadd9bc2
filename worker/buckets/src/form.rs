//! Browser-style POST uploads, with which one signature allows any key below a prefix. The policy and
//! its signature follow "Authenticating Requests in Browser-Based Uploads Using POST" in the S3 API
//! reference.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use jiff::Timestamp;
use matrixai_proto::v1::FormField;
use ring::hmac;
use rusty_s3::Credentials;
use serde_json::json;

/// Returns the fields of a form that may create objects below `prefix` between two times.
pub(crate) fn sign(
    credentials: &Credentials,
    (bucket, region): (&str, &str),
    prefix: &str,
    [now, end]: [Timestamp; 2],
) -> Vec<FormField> {
    let scope = [&now.strftime("%Y%m%d").to_string(), region, "s3", "aws4_request"];
    let mut fields = vec![
        ("x-amz-algorithm", "AWS4-HMAC-SHA256".to_owned()),
        ("x-amz-credential", format!("{}/{}", credentials.key(), scope.join("/"))),
        ("x-amz-date", now.strftime("%Y%m%dT%H%M%SZ").to_string()),
    ];
    fields.extend(credentials.token().map(|token| ("x-amz-security-token", token.to_owned())));
    let mut conditions = vec![json!({ "bucket": bucket }), json!(["starts-with", "$key", prefix])];
    conditions.extend(fields.iter().map(|(name, value)| json!({ *name: value })));
    let expiration = end.strftime("%Y-%m-%dT%H:%M:%S.000Z").to_string();
    let policy =
        STANDARD.encode(json!({ "expiration": expiration, "conditions": conditions }).to_string());
    let mac = |key: Vec<u8>, text: &str| {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), text.as_bytes()).as_ref().to_vec()
    };
    let key = scope.into_iter().fold(format!("AWS4{}", credentials.secret()).into_bytes(), mac);
    fields.extend([("x-amz-signature", hex::encode(mac(key, &policy))), ("policy", policy)]);
    fields.into_iter().map(|(name, value)| FormField { name: name.to_owned(), value }).collect()
}

/// Returns the parts of a `multipart/form-data` body before and after the file's contents.
pub(crate) fn enclose(fields: &[FormField], key: &str, boundary: &str) -> [String; 2] {
    let named =
        [("key", key)].into_iter().chain(fields.iter().map(|field| (&*field.name, &*field.value)));
    let start =
        |name: &str| format!("--{boundary}\r\nContent-Disposition: form-data; name=\"{name}\"");
    let head: String =
        named.map(|(name, value)| format!("{}\r\n\r\n{value}\r\n", start(name))).collect();
    let file = "; filename=\"file\"\r\nContent-Type: application/octet-stream\r\n\r\n";
    [format!("{head}{}{file}", start("file")), format!("\r\n--{boundary}--\r\n")]
}
