//! Reading one repository by the OCI distribution specification, with Docker's token flow.

use crate::{
    credentials::Credentials,
    digest::{self, Digest},
    error::{ImageError, fail},
    http::{self, Answer, Http},
    manifest::DOCUMENT_BYTES_MAX,
    name::Repository,
};
use std::{
    collections::BTreeMap,
    io::{self, Read},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};
use ureq::{
    Body,
    http::{Response, Uri},
};

const MANIFEST_TYPES: &str = "application/vnd.oci.image.index.v1+json, application/vnd.oci.image.manifest.v1+json, \
    application/vnd.docker.distribution.manifest.list.v2+json, application/vnd.docker.distribution.manifest.v2+json";
/// For one blob.
const RESUMPTIONS_MAX: u32 = 5;

pub(crate) struct Registry {
    repository: Repository,
    http: Http,
    credentials: Option<Credentials>,
    /// The header that was last accepted.
    authorization: Mutex<Option<String>>,
    /// It has answered something that other credentials might change.
    denied: AtomicBool,
}

/// A blob's bytes, over as many connections as it takes.
struct Download {
    registry: Arc<Registry>,
    digest: Digest,
    body: Box<dyn Read + Send>,
    read_bytes: u64,
    bytes: u64,
    resumptions: u32,
}

impl Registry {
    pub(crate) fn new(
        repository: &Repository,
        http: Http,
        credentials: Option<Credentials>,
    ) -> Result<Arc<Self>, ImageError> {
        repository.check()?;
        let repository = repository.clone();
        Ok(Arc::new(Self { repository, http, credentials, authorization: Mutex::default(), denied: false.into() }))
    }

    pub(crate) fn has_denied(&self) -> bool {
        self.denied.load(Ordering::Relaxed)
    }

    pub(crate) fn is_public(&self) -> bool {
        self.url("").is_ok_and(|url| http::is_public(&url))
    }

    /// By tag or digest. It is not verified here.
    pub(crate) fn manifest(&self, version: &str) -> Result<Vec<u8>, ImageError> {
        self.document(self.get("manifests", version, &[("accept", MANIFEST_TYPES)])?)
    }

    /// It is not verified here.
    pub(crate) fn config(&self, digest: &Digest) -> Result<Vec<u8>, ImageError> {
        self.document(self.get("blobs", &digest::text(digest), &[])?)
    }

    pub(crate) fn blob(self: &Arc<Self>, digest: &Digest, bytes: u64) -> Result<Box<dyn Read + Send>, ImageError> {
        let body = self.tail(digest, 0)?;
        Ok(Box::new(Download { registry: self.clone(), digest: *digest, body, read_bytes: 0, bytes, resumptions: 0 }))
    }

    fn tail(&self, digest: &Digest, from: u64) -> Result<Box<dyn Read + Send>, ImageError> {
        let range = format!("bytes={from}-");
        let headers = [("range", range.as_str())];
        let response = self.get("blobs", &digest::text(digest), if from == 0 { &[] } else { &headers })?;
        let start = match response.status().as_u16() {
            206 => http::header(&response, "content-range")
                .and_then(|range| range.strip_prefix("bytes ")?.split('-').next()?.parse::<u64>().ok()),
            _ => Some(0),
        };
        let Some(known_bytes) = start.and_then(|start| from.checked_sub(start)) else {
            fail!("{} sends another part of a layer than it is asked for", self.repository.registry);
        };
        let mut body = response.into_body().into_reader();
        // A server that knows no ranges begins again.
        match io::copy(&mut body.by_ref().take(known_bytes), &mut io::sink()) {
            Ok(skipped) if skipped == known_bytes => Ok(Box::new(body)),
            _ => fail!("the connection to {} broke again: try later", self.repository.registry),
        }
    }

    fn get(&self, kind: &str, version: &str, headers: &[(&str, &str)]) -> Result<Response<Body>, ImageError> {
        let url = self.url(&format!("{kind}/{version}"))?;
        let held = || self.authorization.lock().unwrap_or_else(PoisonError::into_inner);
        let known = held().clone();
        let Answer { mut response, own } = self.http.get(&url, known.as_deref(), headers)?;
        // Also when a token has run out. Another host's challenge is not answered: it could ask for the password.
        if own
            && response.status() == 401
            && let Some(fresh) = self.authorize(&url, &response)?
        {
            response = self.http.get(&url, Some(&fresh), headers)?.response;
            *held() = Some(fresh);
        }
        self.accepted(response, version)
    }

    fn authorize(&self, url: &Uri, refusal: &Response<Body>) -> Result<Option<String>, ImageError> {
        let basic = match &self.credentials {
            Some(Credentials::Basic(encoded)) => Some(format!("Basic {encoded}")),
            Some(Credentials::Refresh(_)) | None => None,
        };
        let challenges = refusal.headers().get_all("www-authenticate");
        let Some(challenge) = challenges.iter().find_map(|value| bearer(value.to_str().ok()?)) else {
            return Ok(basic);
        };
        let Some(realm) = challenge.get("realm") else { return Ok(basic) };
        // Not the scope that the challenge names: nothing more than this is ever needed.
        let scope = format!("repository:{}:pull", self.repository.name);
        let mut fields = vec![("scope", scope.as_str())];
        fields.extend(challenge.get("service").map(|service| ("service", service.as_str())));
        let response = if let Some(Credentials::Refresh(token)) = &self.credentials {
            fields.extend([("grant_type", "refresh_token"), ("client_id", "matrixai"), ("refresh_token", token)]);
            self.http.post(&http::follow(url, realm)?, &fields)?
        } else {
            let query: Vec<_> = fields.iter().map(|(name, value)| format!("{name}={}", escaped(value))).collect();
            let joint = if realm.contains('?') { '&' } else { '?' };
            let realm = http::follow(url, &format!("{realm}{joint}{}", query.join("&")))?;
            self.http.get(&realm, basic.as_deref(), &[])?.response
        };
        if matches!(response.status().as_u16(), 400..=404) {
            return Ok(None);
        }
        let answer = self.document(self.accepted(response, "a token")?)?;
        let answer: serde_json::Value = serde_json::from_slice(&answer).unwrap_or_default();
        match ["token", "access_token"].iter().find_map(|name| answer[name].as_str().filter(|token| !token.is_empty()))
        {
            Some(token) => Ok(Some(format!("Bearer {token}"))),
            None => fail!("{} asks for a token and gives none: check that it is a registry", self.repository.registry),
        }
    }

    fn accepted(&self, response: Response<Body>, what: &str) -> Result<Response<Body>, ImageError> {
        let Repository { registry, name } = &self.repository;
        let status = response.status().as_u16();
        // Some registries hide what is private behind a 404, and most allow more requests to who logs in.
        self.denied.fetch_or(matches!(status, 401 | 403 | 404 | 429), Ordering::Relaxed);
        match status {
            200 | 206 => Ok(response),
            401 | 403 if self.credentials.is_some() => fail!(
                "{registry} refuses {name} with the stored credentials too: check the name, or run `docker login {registry}` again"
            ),
            401 | 403 => fail!(
                "{registry} has no public image {name}: check the name, or run `docker login {registry}` if it is private"
            ),
            404 => fail!("{registry} does not have {what} of {name}: check the image's name and tag"),
            429 => fail!("{registry} limits how much is pulled from it, and the limit is reached: try later"),
            _ => fail!("{registry} answers {} when asked for {what} of {name}: try later", response.status()),
        }
    }

    fn document(&self, response: Response<Body>) -> Result<Vec<u8>, ImageError> {
        let (registry, mut bytes) = (&self.repository.registry, Vec::new());
        match response.into_body().into_reader().take(DOCUMENT_BYTES_MAX + 1).read_to_end(&mut bytes) {
            Ok(read) if read as u64 <= DOCUMENT_BYTES_MAX => Ok(bytes),
            Ok(_) => {
                fail!("{registry} sends a description of more than {DOCUMENT_BYTES_MAX} bytes, which no image has")
            }
            Err(error) => fail!("the connection to {registry} broke ({error}): try again"),
        }
    }

    fn url(&self, rest: &str) -> Result<Uri, ImageError> {
        let url = format!("{}/v2/{}/{rest}", self.repository.origin(), self.repository.name);
        url.parse().map_err(|_| ImageError(format!("{} is no registry's address", self.repository.registry)))
    }
}

impl Read for Download {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let wanted = (self.bytes - self.read_bytes).min(buffer.len() as u64) as usize;
        if wanted == 0 {
            return Ok(0);
        }
        let mut refusal = None;
        loop {
            let why = match self.body.read(&mut buffer[..wanted]) {
                Ok(0) => refusal.take().unwrap_or_else(|| "the registry sends no more".to_owned()),
                Ok(read) => {
                    self.read_bytes += read as u64;
                    return Ok(read);
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => return Err(error),
                Err(error) => error.to_string(),
            };
            if self.resumptions == RESUMPTIONS_MAX {
                let Self { read_bytes, bytes, .. } = self;
                return Err(io::Error::other(format!("its download ended after {read_bytes} of {bytes} bytes: {why}")));
            }
            self.resumptions += 1;
            self.body = self.registry.tail(&self.digest, self.read_bytes).unwrap_or_else(|error| {
                refusal = Some(error.0);
                Box::new(io::empty())
            });
        }
    }
}

/// The parameters of a `Bearer` challenge (RFC 7235, section 2.1), with their names in small letters.
fn bearer(header: &str) -> Option<BTreeMap<String, String>> {
    let (_, parameters) = header.trim().split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"))?;
    let mut found = BTreeMap::new();
    let (mut field, mut in_quotes) = (String::new(), false);
    let mut letters = parameters.chars().chain([',']);
    while let Some(letter) = letters.next() {
        match letter {
            '"' => in_quotes = !in_quotes,
            '\\' if in_quotes => field.extend(letters.next()),
            ',' if !in_quotes => {
                if let Some((name, value)) = field.split_once('=') {
                    found.entry(name.trim().to_ascii_lowercase()).or_insert_with(|| value.trim().to_owned());
                }
                field.clear();
            }
            letter => field.push(letter),
        }
    }
    Some(found)
}

fn escaped(text: &str) -> String {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
    text.bytes().map(|byte| if plain(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn challenges_are_read() {
        let read = bearer(r#"bearer Realm="https://a.example/t?x=1", scope="a:pull,push",service=b"#).unwrap();
        assert_eq!([&read["realm"], &read["scope"], &read["service"]], ["https://a.example/t?x=1", "a:pull,push", "b"]);
        assert_eq!(bearer(r#"Basic realm="a""#), None);
    }

    #[test]
    fn locations_are_followed_but_never_down_to_plain_http() {
        let from = "https://a.example/v2/x".parse().unwrap();
        let follow = |location| http::follow(&from, location).ok().map(|url| url.to_string());
        assert_eq!(follow("y?z").unwrap(), "https://a.example/v2/y?z");
        assert_eq!(follow("//b.example/y").unwrap(), "https://b.example/y");
        assert_eq!(["http://b.example/", "http://localhost/", "file:///y"].map(follow), [None, None, None]);
    }

    proptest::proptest! {
        #![proptest_config(crate::seeded())]
        #[test]
        fn no_header_panics(text in "(realm|https:|[=,\"\\\\ é/?@:a]){0,16}") {
            bearer(&format!("Bearer {text}"));
            let _ = http::follow(&"https://a.example/b".parse().unwrap(), &text);
        }
    }
}
