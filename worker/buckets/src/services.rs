//! Requests temporary credentials from STS, from a container's credential endpoint, and from an EC2
//! instance's metadata service.

use crate::{
    configuration::{Configuration, amazon_endpoint},
    error::{BucketError, Result},
    session::{METADATA_FIELDS, PROCESS_FIELDS, Session},
    sigv4,
    transport::{Attempt, Transport, retrying},
    xml,
};
use jiff::Timestamp;
use matrixai_http::is_loopback;
use rusty_s3::Credentials;
use std::{
    fs::File,
    io::{self, Read as _},
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};
use ureq::http::{Method, Request, Uri};

/// The number of times that a request is repeated after a transient failure.
const RETRIES_MAX: u32 = 2;
/// The largest answer or token file that is read.
const TEXT_BYTES_MAX: u64 = 256 << 10;
/// The address of the credential endpoint on ECS.
const ECS_HOST: &str = "169.254.170.2";
/// The hosts of ECS and of EKS Pod Identity, which may get a container's token over plain HTTP.
const CONTAINER_HOSTS: [&str; 3] = [ECS_HOST, "169.254.170.23", "[fd00:ec2::23]"];

const STS: &str = "AWS STS";
const CONTAINER: &str = "the container's credential endpoint";
const INSTANCE: &str = "the instance's metadata service";

/// Calls an action of STS that returns credentials. The request is signed if there is a `caller`.
pub(crate) fn sts(
    configuration: &Configuration<'_>,
    caller: Option<&Credentials>,
    parameters: &[(&str, &str)],
) -> Result<Session> {
    let region = configuration.region();
    let endpoint = configuration.endpoint("sts").unwrap_or_else(|| amazon_endpoint("sts", region));
    let url = parse_url(STS, &endpoint)?;
    let mut fields = vec!["Version=2011-06-15".to_owned()];
    fields.extend(parameters.iter().map(|(name, value)| format!("{name}={}", encoded(value))));
    let form = fields.join("&");
    let headers = match caller {
        Some(caller) => sigv4::sts_headers(caller, (&url, region), &form, Timestamp::now()),
        None => vec![("content-type", sigv4::FORM_TYPE.to_owned())],
    };
    let transport = configuration.transport(&url)?;
    let answer = exchange(STS, &transport, (Method::POST, &url), &headers, Some(form.as_str()))?;
    Session::read(PROCESS_FIELDS, |name| xml::element(&answer, name))?
        .ok_or_else(|| no_credentials(STS))
}

/// Returns the URL of the container's credential endpoint, if a variable names one.
pub(crate) fn container_url(configuration: &Configuration<'_>) -> Result<Option<Uri>> {
    let named = configuration
        .variable("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI")
        .map(|path| format!("http://{ECS_HOST}{path}"))
        .or_else(|| configuration.variable("AWS_CONTAINER_CREDENTIALS_FULL_URI").map(Into::into));
    let Some(named) = named else { return Ok(None) };
    let url = parse_url(CONTAINER, &named)?;
    let host = url.host().unwrap_or_default();
    if url.scheme_str() != Some("https") && !is_loopback(host) && !CONTAINER_HOSTS.contains(&host) {
        return Err(BucketError::Invalid(format!(
            "{CONTAINER} must use https, or be on loopback or at the address of ECS or EKS: check \
             AWS_CONTAINER_CREDENTIALS_FULL_URI"
        )));
    }
    Ok(Some(url))
}

/// Returns the credentials of the container's role, if a variable names their endpoint.
pub(crate) fn container(configuration: &Configuration<'_>) -> Result<Option<Session>> {
    let Some(url) = container_url(configuration)? else { return Ok(None) };
    let token = match configuration.variable("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE") {
        Some(path) => Some(read_token(path)?),
        None => configuration.variable("AWS_CONTAINER_AUTHORIZATION_TOKEN").map(str::to_owned),
    };
    let headers = Vec::from_iter(token.map(|token| ("authorization", token)));
    let answer =
        exchange(CONTAINER, &Transport::direct(&url), (Method::GET, &url), &headers, None)?;
    from_json(CONTAINER, &answer).map(Some)
}

/// Returns the credentials of the instance's role, with version 2 of the metadata protocol.
pub(crate) fn instance(endpoint: &str) -> Result<Session> {
    let request = |method: Method, path: &str, header: (&str, String)| -> Result<String> {
        let url =
            parse_url(INSTANCE, &format!("{}/latest/{path}", endpoint.trim_end_matches('/')))?;
        let body = (method == Method::PUT).then_some("");
        exchange(INSTANCE, &Transport::direct(&url), (method, &url), &[header], body)
    };
    let lifetime = ("x-aws-ec2-metadata-token-ttl-seconds", "300".to_owned());
    let token = request(Method::PUT, "api/token", lifetime)?;
    let get = |role: &str| {
        let path = format!("meta-data/iam/security-credentials/{role}");
        request(Method::GET, &path, ("x-aws-ec2-metadata-token", token.trim().to_owned()))
    };
    let roles = get("")?;
    let role = roles.lines().next().ok_or_else(|| no_credentials(INSTANCE))?;
    from_json(INSTANCE, &get(role)?)
}

/// Reads a token from a file. Kubernetes replaces such files, so they are read for every request.
pub(crate) fn read_token(path: &str) -> Result<String> {
    match File::open(path).and_then(|file| io::read_to_string(file.take(TEXT_BYTES_MAX))) {
        Ok(token) => Ok(token.trim().to_owned()),
        Err(error) => {
            Err(BucketError::Invalid(format!("the AWS token file {path} cannot be read: {error}")))
        }
    }
}

/// Makes a request to a service, and returns the body of a successful answer.
fn exchange(
    service: &str,
    transport: &Transport,
    (method, url): (Method, &Uri),
    headers: &[(&str, String)],
    body: Option<&str>,
) -> Result<String> {
    #[cfg(test)]
    crate::tests::assert_loopback(url);
    let failures = AtomicU32::new(0);
    retrying(&|| failures.fetch_add(1, Ordering::Relaxed) < RETRIES_MAX, || {
        let mut request = Request::builder().method(method.clone()).uri(url.clone());
        for (name, value) in headers {
            request = request.header(*name, value.as_str());
        }
        let request = request.body(()).map_err(|_| {
            let reason = format!("the token for {service} cannot be sent in an HTTP header");
            Attempt::Final(BucketError::Invalid(reason))
        })?;
        let unreachable = |error: &dyn std::fmt::Display| {
            Attempt::Transient(format!("{service} cannot be reached: {error}"), Duration::ZERO)
        };
        let response = match body {
            Some(body) => transport.agent.run(request.map(|()| body)),
            None => transport.agent.run(request),
        };
        let response = response.map_err(|error| unreachable(&error))?;
        let status = response.status().as_u16();
        let text = io::read_to_string(response.into_body().into_reader().take(TEXT_BYTES_MAX))
            .map_err(|error| unreachable(&error))?;
        if status == 200 {
            return Ok(text);
        }
        let code = xml::error_code(&text);
        let reason = format!("{service} answers with status {status} {code}").trim_end().to_owned();
        if status == 429 || status >= 500 || code == "Throttling" {
            return Err(Attempt::Transient(reason, Duration::ZERO));
        }
        // `Refused` is reserved for buckets, whose callers interpret the status.
        Err(Attempt::Final(BucketError::Invalid(format!(
            "{reason}; check the role and the credentials or the token with which it is assumed"
        ))))
    })
}

fn from_json(service: &str, answer: &str) -> Result<Session> {
    Session::from_json(METADATA_FIELDS, answer.as_bytes()).ok_or_else(|| no_credentials(service))
}

fn no_credentials(service: &str) -> BucketError {
    BucketError::Invalid(format!("the answer of {service} contains no credentials"))
}

fn parse_url(service: &str, text: &str) -> Result<Uri> {
    let url = text.parse::<Uri>().ok();
    url.filter(|url| matches!(url.scheme_str(), Some("http" | "https"))).ok_or_else(|| {
        BucketError::Invalid(format!("the address of {service} must be an http or https URL"))
    })
}

/// Percent-encodes the value of a form's field.
fn encoded(value: &str) -> String {
    let encode = |byte: u8| {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            char::from(byte).to_string()
        } else {
            format!("%{byte:02X}")
        }
    };
    value.bytes().map(encode).collect()
}
