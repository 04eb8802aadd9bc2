//! The client of the portal's HTTP API.

use crate::{
    api::{
        self, ErrorBody, GrantRequest, Granted, NotifyReply, NotifyRequest, SignOnProof,
        SignedOnPerson, StartRequest, Started,
    },
    blocking,
};
use matrixai_client::{Client, Error, ErrorKind, Result, Signer};
use matrixai_protocol::access::is_portal_url;
use prost::Message as _;
use serde::{Serialize, de::DeserializeOwned};
use std::time::Duration;
use ureq::{Agent, http::Uri};

/// The time that a call may take, which includes the portal's own retries at the cluster.
const CALL_TIMEOUT: Duration = Duration::from_secs(90);

/// A client of the portal that a cluster names.
#[derive(Debug, Clone)]
pub struct PortalClient {
    url: String,
    agent: Agent,
}

impl PortalClient {
    /// Finds a cluster's portal.
    ///
    /// # Errors
    /// Fails with the name `no_portal` if the cluster has none.
    pub async fn of(client: &Client) -> Result<Self> {
        let url = client.status().await?.portal;
        let Some(uri) = url.parse::<Uri>().ok().filter(|_| is_portal_url(&url)) else {
            return Err(Error::refused(
                "this cluster has no portal for single sign-on and notifications",
            )
            .with_hint(": its administrators name one with `matrixai admin portal URL`")
            .named("no_portal"));
        };
        let agent =
            matrixai_http::user_agent(&uri).map_err(|error| Error::usage(error.to_string()))?;
        Ok(Self { url, agent })
    }

    /// Starts a sign-on. Without a return URL, the browser shows the code for the person to copy.
    ///
    /// # Errors
    /// Fails if the portal is unreachable or offers no sign-on.
    pub async fn start(&self, return_url: Option<String>) -> Result<Started> {
        let started: Started = self.post_json(api::START, &StartRequest { return_url }).await?;
        // The URL is handed to a browser, so it must not name a file or another scheme.
        if !started.url.starts_with(&format!("{}/", self.url)) {
            return Err(Error::refused(format!(
                "the portal at {} has another public_url",
                self.url
            ))
            .with_hint(": its operator must give the same URL to `matrixai admin portal`"));
        }
        Ok(started)
    }

    /// Returns the person who has finished a sign-on.
    ///
    /// # Errors
    /// Fails with the reason for which the sign-on has failed, or if the code is wrong.
    pub async fn identity(&self, proof: &SignOnProof) -> Result<SignedOnPerson> {
        self.post_json(api::IDENTITY, proof).await
    }

    /// Adds a key to one of the person's teams, or renews it.
    ///
    /// # Errors
    /// Fails with the name `key_in_use` if the request must be repeated with a new key.
    pub async fn grant(&self, request: &GrantRequest) -> Result<Granted> {
        self.post_json(api::GRANT, request).await
    }

    /// Signs and sends a request about notifications.
    ///
    /// # Errors
    /// Fails if the portal is unreachable or refuses the request.
    pub async fn notify(
        &self,
        client: &Client,
        signer: &Signer,
        request: &NotifyRequest,
    ) -> Result<NotifyReply> {
        let envelope = client.seal(signer, api::NOTIFY_METHOD, encoded(request)?).await?;
        self.post(api::NOTIFY, "application/x-protobuf", envelope.encode_to_vec()).await
    }

    async fn post_json<T: DeserializeOwned>(
        &self,
        path: &str,
        request: &impl Serialize,
    ) -> Result<T> {
        self.post(path, "application/json", encoded(request)?).await
    }

    async fn post<T: DeserializeOwned>(
        &self,
        path: &str,
        content_type: &'static str,
        body: Vec<u8>,
    ) -> Result<T> {
        let (Self { url, agent }, path) = (self.clone(), path.to_owned());
        let (status, body) = blocking(move || {
            let request = agent.post(format!("{url}{path}")).content_type(content_type).config();
            let request =
                request.timeout_global(Some(CALL_TIMEOUT)).timeout_per_read(Some(CALL_TIMEOUT));
            let response = request.build().send(&body[..]);
            response.and_then(|mut of| Ok((of.status(), of.body_mut().read_to_vec()?))).map_err(
                |error| {
                    Error::new(
                        ErrorKind::Unreachable,
                        format!("cannot reach the portal at {url}: {error}"),
                    )
                    .named("portal_unreachable")
                },
            )
        })
        .await?;
        let unexpected = |_| {
            let text =
                format!("{} answered with the status {status}, and not as a portal", self.url);
            Error::new(ErrorKind::Unreachable, text).named("portal_unreachable")
        };
        if status.is_success() {
            return serde_json::from_slice(&body).map_err(unexpected);
        }
        let ErrorBody { error, message } = serde_json::from_slice(&body).map_err(unexpected)?;
        let kind = match status.as_u16() {
            400 => ErrorKind::Usage,
            500.. => ErrorKind::Unreachable,
            _ => ErrorKind::Refused,
        };
        Err(Error::new(kind, message).named(error))
    }
}

fn encoded(request: &impl Serialize) -> Result<Vec<u8>> {
    serde_json::to_vec(request).map_err(|error| Error::local("encode the request", error))
}
