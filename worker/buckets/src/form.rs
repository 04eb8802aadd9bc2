//! Browser-style POST uploads, with which one signature allows any key below a prefix. The policy and
//! its signature follow "Authenticating Requests in Browser-Based Uploads Using POST" in the S3 API
//! reference.

use crate::sigv4;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use jiff::Timestamp;
use matrixai_proto::v1::FormField;
use rusty_s3::Credentials;
use serde_json::json;

/// Returns the fields of a form that may create objects below `prefix` between two times.
pub(crate) fn sign(
    credentials: &Credentials,
    (bucket, region): (&str, &str),
    prefix: &str,
    [now, end]: [Timestamp; 2],
) -> Vec<FormField> {
    let date = now.strftime("%Y%m%d").to_string();
    let scope = [date.as_str(), region, "s3", "aws4_request"];
    let mut fields = vec![
        ("x-amz-algorithm", sigv4::ALGORITHM.to_owned()),
        ("x-amz-credential", format!("{}/{}", credentials.key(), scope.join("/"))),
        ("x-amz-date", now.strftime("%Y%m%dT%H%M%SZ").to_string()),
    ];
    fields.extend(credentials.token().map(|token| ("x-amz-security-token", token.to_owned())));
    let mut conditions = vec![json!({ "bucket": bucket }), json!(["starts-with", "$key", prefix])];
    conditions.extend(fields.iter().map(|(name, value)| json!({ *name: value })));
    let expiration = end.strftime("%Y-%m-%dT%H:%M:%S.000Z").to_string();
    let policy =
        STANDARD.encode(json!({ "expiration": expiration, "conditions": conditions }).to_string());
    let signature = sigv4::signature(credentials, scope, &policy);
    fields.extend([("x-amz-signature", signature), ("policy", policy)]);
    fields.into_iter().map(|(name, value)| FormField { name: name.to_owned(), value }).collect()
}

/// Returns the parts of a `multipart/form-data` body before and after the file's contents.
pub(crate) fn enclose(fields: &[FormField], key: &str, boundary: &str) -> [String; 2] {
    let (head, start) = (text_parts(fields, key, boundary), part_start("file", boundary));
    let file = "; filename=\"file\"\r\nContent-Type: application/octet-stream\r\n\r\n";
    [format!("{head}{start}{file}"), format!("\r\n--{boundary}--\r\n")]
}

/// Returns a `multipart/form-data` body that has the fields but no file.
pub(crate) fn without_file(fields: &[FormField], key: &str, boundary: &str) -> String {
    format!("{}--{boundary}--\r\n", text_parts(fields, key, boundary))
}

fn text_parts(fields: &[FormField], key: &str, boundary: &str) -> String {
    let named =
        [("key", key)].into_iter().chain(fields.iter().map(|field| (&*field.name, &*field.value)));
    named
        .map(|(name, value)| format!("{}\r\n\r\n{value}\r\n", part_start(name, boundary)))
        .collect()
}

fn part_start(name: &str, boundary: &str) -> String {
    format!("--{boundary}\r\nContent-Disposition: form-data; name=\"{name}\"")
}
