//! Loopback HTTP servers for the portal's tests: a receiver of webhooks, and a mock identity provider.

use super::now_ms;
use crate::harness::DEADLINE;
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use matrixai_proto::envelope::Signer;
use matrixai_protocol::sha256;
use serde_json::{Value, json};
use std::{
    collections::BTreeMap,
    io::{self, BufRead as _, BufReader, Read as _, Write as _},
    net::{TcpListener, TcpStream},
    sync::{Arc, Condvar, Mutex, MutexGuard},
    thread,
};

struct Request {
    target: String,
    headers: BTreeMap<String, String>,
    body: String,
}

/// A status, further header lines and a body.
type Response = (u16, String, Value);

/// Serves each connection on a thread, and returns the server's URL. `None` closes a connection without an answer.
fn serve(handler: impl Fn(&str, Request) -> Option<Response> + Send + Sync + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let shared = Arc::new((handler, url.clone()));
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let shared = Arc::clone(&shared);
            thread::spawn(move || {
                let (status, headers, body) = shared.0(&shared.1, read(&stream).ok()?)?;
                let body = body.to_string();
                let head = format!(
                    "HTTP/1.1 {status} -\r\n{headers}content-type: application/json\r\nconnection: close"
                );
                stream
                    .write_all(
                        format!("{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len())
                            .as_bytes(),
                    )
                    .ok()
            });
        }
    });
    url
}

fn read(stream: &TcpStream) -> io::Result<Request> {
    let mut reader = BufReader::new(stream);
    let head: Vec<String> =
        (&mut reader).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    let target = head
        .first()
        .and_then(|line| line.split(' ').nth(1))
        .ok_or(io::ErrorKind::UnexpectedEof)?
        .to_owned();
    let pairs = head.iter().filter_map(|line| line.split_once(": "));
    let headers: BTreeMap<_, _> =
        pairs.map(|(name, value)| (name.to_lowercase(), value.to_owned())).collect();
    let mut body =
        vec![0; headers.get("content-length").and_then(|length| length.parse().ok()).unwrap_or(0)];
    reader.read_exact(&mut body)?;
    Ok(Request { target, headers, body: String::from_utf8_lossy(&body).into_owned() })
}

#[derive(Debug, Default)]
pub(super) struct Inbox {
    /// Whether the receiver fails, alternately with an error status and with a closed connection.
    pub(super) is_down: bool,
    pub(super) attempts: usize,
    /// The path, the id and the payload of each accepted message, including duplicates.
    pub(super) accepted: Vec<(String, String, Value)>,
}

/// A receiver of webhooks.
pub(super) struct Receiver {
    pub(super) url: String,
    inbox: Arc<(Mutex<Inbox>, Condvar)>,
}

impl Receiver {
    pub(super) fn start() -> Self {
        let inbox = Arc::new((Mutex::new(Inbox::default()), Condvar::new()));
        let shared = Arc::clone(&inbox);
        let url = serve(move |_, request| {
            let payload = serde_json::from_str(&request.body).ok()?;
            let mut inbox = shared.0.lock().unwrap();
            inbox.attempts += 1;
            shared.1.notify_all();
            if inbox.is_down {
                return inbox.attempts.is_multiple_of(2).then(|| (503, String::new(), Value::Null));
            }
            inbox.accepted.push((request.target, request.headers["webhook-id"].clone(), payload));
            Some((200, String::new(), Value::Null))
        });
        Self { url, inbox }
    }

    pub(super) fn inbox(&self) -> MutexGuard<'_, Inbox> {
        self.inbox.0.lock().unwrap()
    }

    pub(super) fn wait(
        &self,
        description: &str,
        condition: impl Fn(&Inbox) -> bool,
    ) -> MutexGuard<'_, Inbox> {
        let (inbox, waited) = self
            .inbox
            .1
            .wait_timeout_while(self.inbox(), DEADLINE / 5, |inbox| !condition(inbox))
            .unwrap();
        assert!(
            !waited.timed_out(),
            "timed out waiting for {description}, after {} attempts",
            inbox.attempts
        );
        inbox
    }

    /// Waits for a message of a type at a path, and returns the data of all such messages.
    pub(super) fn data(&self, path: &str, kind: &str) -> Vec<Value> {
        let found = |inbox: &Inbox| {
            let matching = inbox
                .accepted
                .iter()
                .filter(|(at, _, payload)| at == path && payload["type"] == kind);
            Vec::from_iter(matching.map(|(_, _, payload)| payload["data"].clone()))
        };
        found(&self.wait(kind, |inbox| !found(inbox).is_empty()))
    }
}

/// The answers of the mock provider.
pub(super) struct ProviderState {
    /// The claims that are added to the next tokens, or that replace their defaults.
    pub(super) claims: Value,
    /// The response of the UserInfo endpoint.
    pub(super) user_info: Value,
    /// The seeds of the key that signs tokens, and of the one that the provider publishes.
    pub(super) signing_key: u8,
    pub(super) published_key: u8,
}

/// A mock of an OpenID Connect provider that signs on everybody at once, and can issue invalid tokens. It checks PKCE.
pub(super) struct MockProvider {
    pub(super) url: String,
    pub(super) state: Arc<Mutex<ProviderState>>,
}

impl MockProvider {
    pub(super) fn start() -> Self {
        let state = Arc::new(Mutex::new(ProviderState {
            claims: json!({}),
            user_info: Value::Null,
            signing_key: 1,
            published_key: 1,
        }));
        let shared = Arc::clone(&state);
        Self {
            url: serve(move |url, request| Some(answer(url, &request, &shared.lock().unwrap()))),
            state,
        }
    }
}

fn answer(url: &str, request: &Request, state: &ProviderState) -> Response {
    let (path, query) = request.target.split_once('?').unwrap_or((&request.target, &request.body));
    let parameters: BTreeMap<_, _> =
        query.split('&').filter_map(|pair| pair.split_once('=')).collect();
    let key = |seed| Signer::from_seed([seed; 32]).unwrap();
    let body = match path {
        "/.well-known/openid-configuration" => json!({
            "issuer": url, "authorization_endpoint": format!("{url}/authorize"), "token_endpoint": format!("{url}/token"),
            "jwks_uri": format!("{url}/keys"), "response_types_supported": ["code"], "subject_types_supported": ["public"],
            "id_token_signing_alg_values_supported": ["EdDSA"], "userinfo_endpoint": format!("{url}/userinfo"),
        }),
        "/userinfo" if request.headers["authorization"] == "Bearer a" => state.user_info.clone(),
        "/keys" => {
            let x = URL_SAFE_NO_PAD.encode(key(state.published_key).public_key());
            json!({ "keys": [{ "kty": "OKP", "crv": "Ed25519", "use": "sig", "kid": state.published_key.to_string(), "x": x }] })
        }
        "/authorize" => {
            let back = parameters["redirect_uri"].replace("%3A", ":").replace("%2F", "/");
            let code = format!("{}.{}", parameters["nonce"], parameters["code_challenge"]);
            return (
                302,
                format!("location: {back}?state={}&code={code}\r\n", parameters["state"]),
                Value::Null,
            );
        }
        _ => {
            let (nonce, challenge) = parameters["code"].split_once('.').unwrap();
            if URL_SAFE_NO_PAD.encode(sha256(&[parameters["code_verifier"].as_bytes()]))
                != challenge
            {
                return (400, String::new(), json!({ "error": "invalid_grant" }));
            }
            let now_s = now_ms() / 1_000;
            let mut claims = json!({ "iss": url, "aud": "matrixai", "iat": now_s, "exp": now_s + 300, "nonce": nonce });
            claims.as_object_mut().unwrap().extend(state.claims.as_object().unwrap().clone());
            let header = json!({ "alg": "EdDSA", "kid": state.signing_key.to_string() });
            let signed =
                [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
            let signature =
                URL_SAFE_NO_PAD.encode(key(state.signing_key).sign_raw(signed.as_bytes()));
            json!({ "access_token": "a", "token_type": "Bearer", "id_token": format!("{signed}.{signature}") })
        }
    };
    (200, String::new(), body)
}
