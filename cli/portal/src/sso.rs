//! Single sign-on, which exchanges a sign-on at the organisation's provider for a delegated key.
//!
//! 1. A program starts a sign-on, keeps its secret id, and sends the person to a link.
//! 2. The person signs on at the provider, whose redirect lets the portal verify an ID token.
//! 3. The portal gives a code to that browser, which passes it to the program by a redirect or by hand.
//! 4. The program presents the id and the code, and has its key added to a team.
//!
//! The program never polls for the result. Otherwise, an attacker could start a sign-on, send the
//! link to a colleague, and collect a key in that colleague's name.

mod provider;
mod revocations;
mod sealing;
mod teams;

pub(crate) use provider::Claims;
pub(crate) use revocations::revocation_status;
pub(crate) use teams::Team;

use crate::{
    api::{
        CODE_PARAMETER, ErrorBody, GrantRequest, Granted, LOOPBACK_PATH, RefusedTeam,
        SIGN_ON_MS_MAX, SignOnProof, SignedOnPerson, Started, TeamChoice,
    },
    blocking, clock_ms, code_digest,
    errors::public_error,
    lock, random, random_code, refusal,
    settings::{SsoSettings, TeamRule},
    shared::Shared,
};
use matrixai_client::{Error, Result, v1};
use matrixai_protocol::sha256;
use openidconnect::url::Url;
use provider::{Provider, RequestSecrets};
use sealing::Sealer;
use serde::Deserialize;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::sync::Semaphore;

/// The path of the links that people open, which is followed by a sign-on's state.
pub(crate) const LINK_PATH: &str = "/sign-on/";
/// The path of the redirect URI that is registered at the provider.
pub(crate) const CALLBACK_PATH: &str = "/callback";
const RETURN_URL_BYTES_MAX: usize = 1_024;
/// The maximum number of requests that wait for the provider at the same time.
const PROVIDER_CALLS_MAX: usize = 32;
/// The maximum number of verified sign-ons of one person that wait for their key.
const WAITING_PER_PERSON_MAX: usize = 8;

/// The query with which the provider redirects the browser to the portal.
#[derive(Deserialize)]
pub(crate) struct Callback {
    #[serde(default)]
    state: String,
    code: Option<String>,
    error: Option<String>,
}

/// The way in which a browser passes on a sign-on's code.
pub(crate) enum Finished {
    Redirect(String),
    Code(String),
}

/// A sign-on that the provider has confirmed.
#[derive(Clone)]
struct Verified {
    claims: Claims,
    /// The positions of the rules that admit the person, one for each team.
    teams: Vec<usize>,
    refused_teams: Vec<RefusedTeam>,
    expires_ms: u64,
}

pub(crate) struct SignOn {
    shared: Arc<Shared>,
    provider: Arc<Provider>,
    provider_calls: Semaphore,
    teams: Arc<[Team]>,
    key_lifetime_ms: u64,
    page_origins: Vec<String>,
    sealer: Sealer,
    /// The verified sign-ons, by the digest of their id and code.
    waiting: Mutex<BTreeMap<String, Verified>>,
}

impl SignOn {
    pub(crate) async fn new(
        shared: Arc<Shared>,
        settings: &SsoSettings,
        rules: &[TeamRule],
        poll_interval: Duration,
    ) -> Result<Self> {
        let teams: Arc<[Team]> = Team::load_all(&shared, rules).await?.into();
        tokio::spawn(revocations::watch(Arc::clone(&shared), Arc::clone(&teams), poll_interval));
        let origins = settings.page_origins.iter().filter_map(|origin| Url::parse(origin).ok());
        Ok(Self {
            provider: Arc::new(Provider::new(settings, &format!("{}{CALLBACK_PATH}", shared.url))?),
            provider_calls: Semaphore::new(PROVIDER_CALLS_MAX),
            teams,
            key_lifetime_ms: settings.key_lifetime_ms,
            page_origins: origins.map(|url| url.origin().ascii_serialization()).collect(),
            sealer: Sealer::new(&random()?),
            waiting: Mutex::default(),
            shared,
        })
    }

    pub(crate) fn is_page_origin(&self, origin: &str) -> bool {
        self.page_origins.iter().any(|listed| listed == origin)
    }

    /// Starts a sign-on. Its state is sealed into the link, so anonymous callers use no memory.
    pub(crate) fn start(&self, return_url: Option<&str>) -> Result<Started> {
        if return_url.is_some_and(|url| !may_return_to(url, &self.page_origins)) {
            return Err(refusal(
                "bad_return_url",
                "The portal does not return to this URL. Its origin must be in the setting sso.page_origins.",
            ));
        }
        let id = hex::encode(random::<32>()?);
        let contents = [&challenge(&id)[..], return_url.unwrap_or_default().as_bytes()].concat();
        let state = self.sealer.seal("state", &contents, clock_ms() + SIGN_ON_MS_MAX);
        Ok(Started { id, url: format!("{}{LINK_PATH}{state}", self.shared.url) })
    }

    /// Returns the provider's URL at which the person signs on.
    pub(crate) async fn authorization_url(&self, state: &str) -> Result<String> {
        self.sealer.open("state", state, clock_ms()).ok_or_else(unknown)?;
        let secrets = self.secrets(state);
        self.ask_provider(move |provider| provider.authorization_url(secrets)).await
    }

    /// Handles the provider's redirect. A return URL also receives a failure, sealed in place of the code.
    pub(crate) async fn finish(&self, callback: Callback) -> Result<Finished> {
        let contents =
            self.sealer.open("state", &callback.state, clock_ms()).ok_or_else(unknown)?;
        let (challenge, return_url) = contents.split_first_chunk::<16>().ok_or_else(unknown)?;
        let outcome = self.verify(callback, challenge).await;
        self.shared.metrics.count_sign_on(outcome.is_err());
        let Ok(mut url) = Url::parse(&String::from_utf8_lossy(return_url)) else {
            return outcome.map(Finished::Code);
        };
        let code = outcome.unwrap_or_else(|error| {
            let body =
                serde_json::to_vec(&public_error(&self.shared, &error).1).unwrap_or_default();
            self.sealer.seal("error", &body, clock_ms() + SIGN_ON_MS_MAX)
        });
        url.query_pairs_mut().append_pair(CODE_PARAMETER, &code);
        Ok(Finished::Redirect(url.into()))
    }

    pub(crate) fn identity(&self, proof: &SignOnProof) -> Result<SignedOnPerson> {
        let (_, Verified { claims, teams, refused_teams, .. }) = self.find(proof)?;
        let choice = |position: usize| {
            let Team { rule, account, .. } = &self.teams[position];
            TeamChoice {
                team: rule.name.clone(),
                account: hex::encode(account),
                role: rule.role.clone(),
            }
        };
        Ok(SignedOnPerson {
            cluster_id: hex::encode(self.shared.client.cluster_id()),
            name: claims.name,
            teams: teams.into_iter().map(choice).collect(),
            refused_teams,
        })
    }

    pub(crate) async fn grant(&self, request: &GrantRequest) -> Result<Granted> {
        let (digest, verified) = self.find(&request.proof)?;
        let team = verified
            .teams
            .iter()
            .map(|position| &self.teams[*position])
            .find(|of| of.rule.name == request.team);
        let team = team.ok_or_else(|| {
            match verified.refused_teams.iter().find(|of| of.team == request.team) {
                Some(refused) => refused.to_error(),
                None => refusal("no_team", "None of your groups belongs to this team."),
            }
        })?;
        let bytes = |text: &str, length: usize| {
            let invalid = || {
                refusal(
                    "bad_request",
                    "A key has 64 hexadecimal digits, and its proof of possession has 128.",
                )
            };
            hex::decode(text).ok().filter(|bytes| bytes.len() == length).ok_or_else(invalid)
        };
        let key = v1::DelegatedKey {
            key: bytes(&request.key, 32)?,
            possession: bytes(&request.possession, 64)?,
            expires_ms: 0,
        };
        // The sign-on is taken first, so that concurrent requests cannot each add a key.
        lock(&self.waiting).remove(&digest).ok_or_else(unknown)?;
        let granted = team.grant(&self.shared, &verified.claims, key, self.key_lifetime_ms).await;
        match &granted {
            Ok(_) => self.shared.metrics.count_grant(false),
            // The client repeats the request with a new key, so the sign-on has not failed.
            Err(error) if error.name() == "key_in_use" => {}
            Err(error) => {
                self.shared.metrics.count_grant(true);
                (self.shared.log)(&format!(
                    "The portal could not grant a key for the team {:?} ({}): {}",
                    team.rule.name,
                    error.name(),
                    error.message()
                ));
            }
        }
        if granted.is_err() {
            lock(&self.waiting).insert(digest, verified);
        }
        granted
    }

    /// Verifies the provider's answer, and returns the code under which the sign-on then waits.
    async fn verify(&self, callback: Callback, challenge: &[u8]) -> Result<String> {
        let Some(authorization_code) = callback.code else {
            // Anybody can write this parameter, so only a standard error code is repeated.
            let is_code = |text: &String| {
                text.len() <= 40
                    && text.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_')
            };
            let reason = callback.error.filter(is_code).unwrap_or_else(|| "no reason".into());
            let error = provider::refused("the sign-on", &reason);
            (self.shared.log)(&format!("A sign-on has failed. {error}"));
            return Err(error);
        };
        let secrets = self.secrets(&callback.state);
        let claims =
            self.ask_provider(move |provider| provider.claims(authorization_code, secrets)).await?;
        if let Some(warning) = &claims.groups_warning {
            (self.shared.log)(warning);
        }
        let (teams, refused_teams) = teams::reconcile(&self.shared, &self.teams, &claims).await?;
        let (code, now_ms, mut waiting) = (random_code()?, clock_ms(), lock(&self.waiting));
        waiting.retain(|_, of| of.expires_ms > now_ms);
        let own = waiting.iter().filter(|(_, of)| of.claims.subject == claims.subject);
        if own.clone().count() >= WAITING_PER_PERSON_MAX
            && let Some(oldest) =
                own.min_by_key(|(_, of)| of.expires_ms).map(|(digest, _)| digest.clone())
        {
            waiting.remove(&oldest);
        }
        waiting.insert(
            code_digest(challenge, &code),
            Verified { claims, teams, refused_teams, expires_ms: now_ms + SIGN_ON_MS_MAX },
        );
        Ok(code)
    }

    fn find(&self, SignOnProof { id, code }: &SignOnProof) -> Result<(String, Verified)> {
        let failure = self.sealer.open("error", code, clock_ms());
        if let Some(ErrorBody { error, message }) =
            failure.and_then(|body| serde_json::from_slice(&body).ok())
        {
            return Err(Error::refused(message).named(error));
        }
        let digest = code_digest(&challenge(id), code);
        let found =
            lock(&self.waiting).get(&digest).filter(|of| of.expires_ms > clock_ms()).cloned();
        found.map(|verified| (digest, verified)).ok_or_else(unknown)
    }

    fn secrets(&self, state: &str) -> RequestSecrets {
        RequestSecrets {
            state: state.to_owned(),
            nonce: self.sealer.derive("nonce", state),
            verifier: self.sealer.derive("verifier", state),
        }
    }

    async fn ask_provider<T: Send + 'static>(
        &self,
        call: impl FnOnce(&Provider) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let _permit = self.provider_calls.try_acquire().map_err(|_| {
            refusal("busy", "Too many people are signing on. Try again in a moment.")
        })?;
        let provider = Arc::clone(&self.provider);
        blocking(move || call(&provider))
            .await
            .inspect_err(|error| (self.shared.log)(&format!("A sign-on has failed. {error}")))
    }
}

/// Returns the public digest of a sign-on's secret id.
fn challenge(id: &str) -> [u8; 16] {
    let digest = sha256(&[id.as_bytes()]);
    std::array::from_fn(|position| digest[position])
}

/// Whether a code may be sent to a URL, which must belong to the pages or to the person's own computer (RFC 8252).
fn may_return_to(text: &str, page_origins: &[String]) -> bool {
    let Ok(url) = Url::parse(text) else { return false };
    let is_loopback = url.scheme() == "http"
        && url.host_str() == Some("127.0.0.1")
        && url.path() == LOOPBACK_PATH;
    let is_plain =
        url.fragment().is_none() && url.username().is_empty() && url.password().is_none();
    let is_page = url.scheme().starts_with("http")
        && page_origins.contains(&url.origin().ascii_serialization());
    text.len() <= RETURN_URL_BYTES_MAX && is_plain && (is_loopback || is_page)
}

fn unknown() -> Error {
    refusal(
        "unknown_sign_on",
        "This sign-on has expired or was already used, or its code is wrong. Start it again.",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_code_returns_only_to_the_pages_or_to_the_command_line() {
        let allowed = |url| may_return_to(url, &["https://pages.example.org".to_owned()]);
        let good = [
            "https://pages.example.org/wallet?next=jobs",
            "http://127.0.0.1:40000/matrixai-sign-on",
        ];
        let bad = [
            "https://pages.example.org.example.com/",
            "https://pages.example.org@example.com/",
            "https://pages.example.org:444/",
            "http://pages.example.org/",
            "https://pages.example.org/#fragment",
            "blob:https://pages.example.org/1",
            "http://127.0.0.1:40000/other",
            "/wallet",
        ];
        assert_eq!((good.map(allowed), bad.map(allowed)), ([true; 2], [false; 8]));
    }
}
