//! Sends webhooks in the format of Standard Webhooks, through the address guard. All functions block.

use super::events::timestamp;
use crate::{clock_ms, refusal, store::Queued};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use matrixai_client::Result;
use matrixai_http::{AddressGuard, Network, guarded_agent};
use ring::hmac;
use serde_json::json;
use std::{io, time::Duration};
use ureq::{
    Agent,
    http::Uri,
    unversioned::{
        resolver::Resolver as _,
        transport::{NextTimeout, time},
    },
};

const URL_BYTES_MAX: usize = 2_048;
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(15);
/// One reason covers unknown and private hosts, so that users cannot list the operator's private names.
const UNREACHABLE: &str =
    "its host is unknown, or is in a private network that the portal's operator has not allowed";

#[derive(Debug)]
pub(super) struct Webhooks {
    guard: AddressGuard,
    agent: Agent,
}

impl Webhooks {
    pub(super) fn new(allowed: &[Network]) -> Self {
        Self {
            guard: AddressGuard { open: allowed.to_vec(), exempt: Vec::new() },
            agent: guarded_agent(allowed, Vec::new()),
        }
    }

    /// Checks a new URL without contacting it. This only gives an early error, because the guard checks
    /// the addresses again for every connection.
    pub(super) fn check(&self, url: &str) -> Result<()> {
        let is_valid = |uri: &Uri| {
            matches!(uri.scheme_str(), Some("http" | "https"))
                && uri.authority().is_some_and(|of| !of.as_str().contains('@'))
        };
        let uri = url.parse().ok().filter(|uri| url.len() <= URL_BYTES_MAX && is_valid(uri)).ok_or_else(|| {
            refusal("bad_target", "A webhook needs an http or https URL of at most 2,048 bytes, without a user name or password.")
        })?;
        let timeout =
            NextTimeout { after: time::Duration::Exact(ATTEMPT_TIMEOUT), ..NextTimeout::default() };
        let resolved = self.guard.resolve(&uri, self.agent.config(), timeout);
        resolved.map(drop).map_err(|_| {
            refusal("bad_target", format!("The webhook cannot be used: {UNREACHABLE}."))
        })
    }

    /// Posts a message. A redirect is a failure, and the response's body is never read.
    pub(super) fn send(
        &self,
        url: &str,
        secret: &[u8],
        Queued { id, message }: &Queued,
    ) -> Result<(), String> {
        let mut payload = json!({ "type": message.kind, "timestamp": timestamp(message.at_ms), "summary": message.summary, "data": message.data });
        payload.sort_all_objects();
        let (body, seconds) = (payload.to_string(), clock_ms() / 1_000);
        let request = (self.agent.post(url).content_type("application/json"))
            .header("webhook-id", id)
            .header("webhook-timestamp", seconds.to_string())
            .header("webhook-signature", signature(secret, id, seconds, &body));
        match request.config().timeout_global(Some(ATTEMPT_TIMEOUT)).build().send(&body) {
            Ok(response) if response.status().is_success() => Ok(()),
            Ok(response) => {
                Err(format!("the receiver answered with the status {}", response.status().as_u16()))
            }
            Err(ureq::Error::Timeout(_)) => Err(format!(
                "the receiver did not answer within {} seconds",
                ATTEMPT_TIMEOUT.as_secs()
            )),
            Err(ureq::Error::Io(error)) if error.kind() == io::ErrorKind::ConnectionRefused => {
                Err("the receiver refused the connection".into())
            }
            Err(ureq::Error::Io(error)) if error.kind() == io::ErrorKind::InvalidData => {
                Err(format!("the TLS connection failed: {error}"))
            }
            Err(_) => Err(format!("the connection failed, or {UNREACHABLE}")),
        }
    }
}

/// Returns a secret in the form that the libraries of Standard Webhooks take.
pub(super) fn secret_text(secret: &[u8]) -> String {
    format!("whsec_{}", STANDARD.encode(secret))
}

fn signature(secret: &[u8], id: &str, seconds: u64, body: &str) -> String {
    let tag = hmac::sign(
        &hmac::Key::new(hmac::HMAC_SHA256, secret),
        format!("{id}.{seconds}.{body}").as_bytes(),
    );
    format!("v1,{}", STANDARD.encode(tag))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::notify::events;
    use std::{
        io::{Read as _, Write as _},
        net::TcpListener,
    };

    fn listener() -> (TcpListener, u16) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        (listener, port)
    }

    fn was_contacted(listener: &TcpListener) -> bool {
        listener.set_nonblocking(true).unwrap();
        listener.accept().is_ok()
    }

    fn queued() -> Queued {
        Queued { id: "msg_1".into(), message: events::test(&[1], String::new(), 0) }
    }

    #[test]
    fn the_signature_matches_the_vector_of_the_reference_libraries() {
        let secret = STANDARD.decode("MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw").unwrap();
        let signed = signature(
            &secret,
            "msg_p5jXN8AQM9LWM0D4loKWxJek",
            1_614_265_330,
            r#"{"test": 2432232314}"#,
        );
        assert_eq!(signed, "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=");
    }

    #[test]
    fn a_private_address_is_refused_when_it_is_added_and_when_it_is_used() {
        let ((server, port), webhooks) = (listener(), Webhooks::new(&[]));
        for host in ["127.0.0.1", "localhost", "[::ffff:127.0.0.1]", "2130706433"] {
            let url = format!("http://{host}:{port}/");
            assert_eq!(webhooks.check(&url).unwrap_err().name(), "bad_target");
            assert!(webhooks.send(&url, &[0], &queued()).unwrap_err().contains("private network"));
        }
        assert!(!was_contacted(&server));
    }

    #[test]
    fn a_redirect_is_not_followed() {
        let ((first, port), (second, other_port)) = (listener(), listener());
        let server = std::thread::spawn(move || {
            let (mut stream, mut request) = (first.accept().unwrap().0, Vec::new());
            while !request.ends_with(b"test\"}") {
                let mut byte = [0];
                stream.read_exact(&mut byte).unwrap();
                request.extend(byte);
            }
            write!(stream, "HTTP/1.1 307 Moved\r\nlocation: http://127.0.0.1:{other_port}/\r\ncontent-length: 0\r\n\r\n").unwrap();
        });
        let webhooks = Webhooks::new(&["127.0.0.1".parse().unwrap()]);
        let failure =
            webhooks.send(&format!("http://127.0.0.1:{port}/"), &[0], &queued()).unwrap_err();
        server.join().unwrap();
        assert_eq!(
            (failure.as_str(), was_contacted(&second)),
            ("the receiver answered with the status 307", false)
        );
    }
}
