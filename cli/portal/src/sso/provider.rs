//! The OpenID Connect relying party, which uses the authorization code flow with PKCE and a nonce.
//! All functions block.

use crate::{
    lock, plain, refusal,
    settings::{SsoSettings, is_secure, read_secret},
};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use matrixai_client::{Error, Result, text};
use openidconnect::{
    AdditionalClaims, AuthType, AuthorizationCode, ClaimsVerificationError, ClientId, ClientSecret,
    CsrfToken, EndpointMaybeSet, EndpointNotSet, EndpointSet, HttpRequest, HttpResponse, IssuerUrl,
    Nonce, OAuth2TokenResponse as _, PkceCodeChallenge, PkceCodeVerifier, RedirectUrl,
    RequestTokenError, Scope, TokenResponse as _, UserInfoClaims,
    core::{
        CoreAuthenticationFlow, CoreClient, CoreClientAuthMethod, CoreGenderClaim,
        CoreIdTokenVerifier, CoreJsonWebKeySet, CoreJwsSigningAlgorithm as Algorithm,
        CoreProviderMetadata,
    },
};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::{
    io,
    sync::Mutex,
    time::{Duration, Instant},
};

const CALL_TIMEOUT: Duration = Duration::from_secs(15);
const METADATA_LIFETIME: Duration = Duration::from_secs(300);
const RESPONSE_BYTES_MAX: u64 = 1 << 20;
/// The number of characters that are kept of a name, an address and the cause of an error.
const TEXT_CHARS_MAX: usize = 256;
/// The number of groups or claims that one line of the log names.
const LOGGED_NAMES_MAX: usize = 64;
/// The accepted signatures, which are all asymmetric.
const ALGORITHMS: [Algorithm; 9] = [
    Algorithm::RsaSsaPkcs1V15Sha256,
    Algorithm::RsaSsaPkcs1V15Sha384,
    Algorithm::RsaSsaPkcs1V15Sha512,
    Algorithm::RsaSsaPssSha256,
    Algorithm::RsaSsaPssSha384,
    Algorithm::RsaSsaPssSha512,
    Algorithm::EcdsaP256Sha256,
    Algorithm::EcdsaP384Sha384,
    Algorithm::EdDsa,
];

type RelyingParty = CoreClient<
    EndpointSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointMaybeSet,
    EndpointMaybeSet,
>;

/// The provider's verified statements about a person.
#[derive(Debug, Clone)]
pub(crate) struct Claims {
    pub(crate) issuer: String,
    pub(crate) subject: String,
    pub(crate) name: String,
    pub(crate) email: String,
    pub(crate) is_email_verified: bool,
    pub(crate) groups: Vec<String>,
    /// A line for the log, if the claim with the groups is absent.
    pub(crate) groups_warning: Option<String>,
}

impl Claims {
    /// Returns the list of groups for the log.
    pub(super) fn groups_text(&self) -> String {
        logged_names(self.groups.iter())
    }
}

/// The values that tie the provider's answer to one authorization request.
pub(super) struct RequestSecrets {
    pub(super) state: String,
    pub(super) nonce: String,
    pub(super) verifier: String,
}

#[derive(Debug, Serialize, Deserialize)]
struct OtherClaims {
    #[serde(flatten)]
    all: Map<String, Value>,
}

impl AdditionalClaims for OtherClaims {}

pub(super) struct Provider {
    settings: SsoSettings,
    issuer: IssuerUrl,
    redirect: RedirectUrl,
    secret: Option<ClientSecret>,
    authorities: Option<Vec<u8>>,
    metadata: Mutex<Option<(Instant, CoreProviderMetadata)>>,
}

impl Provider {
    /// Reads the settings' files. The provider is not contacted, so its outage does not stop notifications.
    pub(super) fn new(settings: &SsoSettings, redirect: &str) -> Result<Self> {
        Ok(Self {
            issuer: IssuerUrl::new(settings.issuer.clone())
                .map_err(|error| Error::usage(format!("sso.issuer is invalid: {error}")))?,
            redirect: RedirectUrl::new(redirect.to_owned())
                .map_err(|error| Error::usage(format!("public_url is invalid: {error}")))?,
            secret: settings
                .client_secret_file
                .as_deref()
                .map(read_secret)
                .transpose()?
                .map(ClientSecret::new),
            authorities: settings
                .ca_file
                .as_deref()
                .map(|file| text::bytes_of(file, RESPONSE_BYTES_MAX))
                .transpose()?,
            metadata: Mutex::default(),
            settings: settings.clone(),
        })
    }

    pub(super) fn authorization_url(
        &self,
        RequestSecrets { state, nonce, verifier }: RequestSecrets,
    ) -> Result<String> {
        let scopes =
            self.settings.scopes.iter().filter(|scope| *scope != "openid").cloned().map(Scope::new);
        let party = self.relying_party(self.metadata()?);
        let request = party
            .authorize_url(
                CoreAuthenticationFlow::AuthorizationCode,
                || CsrfToken::new(state),
                || Nonce::new(nonce),
            )
            .add_scopes(scopes)
            .set_pkce_challenge(PkceCodeChallenge::from_code_verifier_sha256(
                &PkceCodeVerifier::new(verifier),
            ));
        Ok(request.url().0.into())
    }

    /// Redeems an authorization code, and verifies the ID token.
    pub(super) fn claims(&self, code: String, secrets: RequestSecrets) -> Result<Claims> {
        let (metadata, http) = (self.metadata()?, |request: HttpRequest| self.send(request));
        let party = self.relying_party(metadata.clone());
        let exchange = party
            .exchange_code(AuthorizationCode::new(code))
            .map_err(|error| unavailable(&error))?;
        let tokens = exchange
            .set_pkce_verifier(PkceCodeVerifier::new(secrets.verifier))
            .request(&http)
            .map_err(|error| match error {
                RequestTokenError::ServerResponse(response) => {
                    refused("the authorization code", &shortened(response.error().as_ref()))
                }
                error => unavailable(&error),
            })?;
        let token = tokens.id_token().ok_or_else(|| invalid("is missing"))?;
        // Sign-ons are rare, so the keys are fetched for each one. A cache would have to be
        // refreshed for a new key, and would still accept a withdrawn one.
        let keys = CoreJsonWebKeySet::fetch(metadata.jwks_uri(), &http)
            .map_err(|error| unavailable(&error))?;
        let client_id = ClientId::new(self.settings.client_id.clone());
        let verifier = CoreIdTokenVerifier::new_public_client(client_id, self.issuer.clone(), keys)
            .set_allowed_algs(ALGORITHMS);
        let subject = token
            .claims(&verifier, &Nonce::new(secrets.nonce))
            .map_err(|error| rejection(&error))?
            .subject()
            .clone();

        // The name of the groups' claim is a setting, so the verified payload is read again without a schema.
        let payload =
            token.to_string().split('.').nth(1).and_then(|part| URL_SAFE_NO_PAD.decode(part).ok());
        let mut all: Value = payload
            .and_then(|bytes| serde_json::from_slice(&bytes).ok())
            .ok_or_else(|| invalid("is malformed"))?;
        if claim(&all, &self.settings.groups_claim).is_none()
            && let Ok(request) =
                party.user_info(tokens.access_token().clone(), Some(subject.clone()))
        {
            let info: UserInfoClaims<OtherClaims, CoreGenderClaim> =
                request.request(&http).map_err(|error| unavailable(&error))?;
            if let (Some(all), Ok(Value::Object(more))) =
                (all.as_object_mut(), serde_json::to_value(info))
            {
                // The flag must not outlive the address to which it refers.
                if more.contains_key("email") {
                    all.remove("email_verified");
                }
                all.extend(more);
            }
        }
        let text = |name: &str| all[name].as_str().map(shortened);
        Ok(Claims {
            issuer: self.settings.issuer.clone(),
            subject: subject.to_string(),
            name: text("name").or_else(|| text("preferred_username")).unwrap_or_default(),
            email: text("email").unwrap_or_default(),
            is_email_verified: all["email_verified"] == true || all["email_verified"] == "true",
            groups: groups(&all, &self.settings.groups_claim),
            groups_warning: claim(&all, &self.settings.groups_claim).is_none().then(|| {
                format!(
                    "The claim {:?} is absent from a sign-on, whose claims are {}. Check sso.groups_claim and sso.scopes.",
                    self.settings.groups_claim,
                    logged_names(all.as_object().into_iter().flat_map(Map::keys))
                )
            }),
        })
    }

    fn metadata(&self) -> Result<CoreProviderMetadata> {
        let cached = lock(&self.metadata).clone();
        if let Some((_, metadata)) = cached.filter(|(read, _)| read.elapsed() < METADATA_LIFETIME) {
            return Ok(metadata);
        }
        let metadata = CoreProviderMetadata::discover(&self.issuer, &|request: HttpRequest| {
            self.send(request)
        })
        .map_err(|error| unavailable(&error))?;
        *lock(&self.metadata) = Some((Instant::now(), metadata.clone()));
        Ok(metadata)
    }

    fn relying_party(&self, metadata: CoreProviderMetadata) -> RelyingParty {
        let methods = metadata.token_endpoint_auth_methods_supported();
        let takes_basic = methods
            .is_none_or(|methods| methods.contains(&CoreClientAuthMethod::ClientSecretBasic));
        CoreClient::from_provider_metadata(
            metadata,
            ClientId::new(self.settings.client_id.clone()),
            self.secret.clone(),
        )
        .set_redirect_uri(self.redirect.clone())
        .set_auth_type(if takes_basic {
            AuthType::BasicAuth
        } else {
            AuthType::RequestBody
        })
    }

    fn send(&self, request: HttpRequest) -> io::Result<HttpResponse> {
        if !is_secure(request.uri()) {
            return Err(io::Error::other("the provider names an endpoint without https"));
        }
        let agent = match &self.authorities {
            Some(pem) => matrixai_http::user_agent_trusting(request.uri(), pem),
            None => matrixai_http::user_agent(request.uri()),
        };
        let agent = agent.map_err(io::Error::other)?;
        let request = agent.configure_request(request).timeout_global(Some(CALL_TIMEOUT)).build();
        let response = if request.body().is_empty() {
            agent.run(request.map(drop))
        } else {
            agent.run(request)
        };
        let (parts, mut body) = response.map_err(io::Error::other)?.into_parts();
        let bytes =
            body.with_config().limit(RESPONSE_BYTES_MAX).read_to_vec().map_err(io::Error::other)?;
        Ok(HttpResponse::from_parts(parts, bytes))
    }
}

/// Returns the claim of this name, or else the nested one whose path has these names between dots.
fn claim<'a>(all: &'a Value, name: &str) -> Option<&'a Value> {
    all.get(name).or_else(|| name.split('.').try_fold(all, |value, part| value.get(part)))
}

fn groups(all: &Value, name: &str) -> Vec<String> {
    match claim(all, name) {
        Some(Value::Array(groups)) => {
            groups.iter().filter_map(Value::as_str).map(str::to_owned).collect()
        }
        Some(Value::String(group)) => vec![group.clone()],
        _ => Vec::new(),
    }
}

fn logged_names<'a>(mut names: impl Iterator<Item = &'a String>) -> String {
    let listed: Vec<String> =
        names.by_ref().take(LOGGED_NAMES_MAX).map(|name| shortened(name)).collect();
    match names.count() {
        0 => format!("{listed:?}"),
        more => format!("{listed:?} and {more} more"),
    }
}

/// Returns the error for the provider's refusal of a request, whose reason is an OAuth error code.
pub(super) fn refused(request: &str, reason: &str) -> Error {
    let remedy = match reason {
        "invalid_client" | "unauthorized_client" => {
            " The operator must check the portal's settings sso.client_id and sso.client_secret_file."
        }
        _ => "",
    };
    refusal(
        "provider_refused",
        format!("The identity provider has refused {request} ({reason}).{remedy}"),
    )
}

fn rejection(error: &ClaimsVerificationError) -> Error {
    invalid(match error {
        ClaimsVerificationError::Expired(_) => {
            "has expired, so the provider's or the portal's clock may be wrong"
        }
        ClaimsVerificationError::InvalidAudience(_) => "was issued for another audience",
        ClaimsVerificationError::InvalidIssuer(_) => "names another issuer",
        ClaimsVerificationError::InvalidNonce(_) => "belongs to another sign-on",
        ClaimsVerificationError::SignatureVerification(_) => {
            "has no valid signature by one of the provider's published keys"
        }
        _ => "is invalid",
    })
}

fn invalid(reason: &str) -> Error {
    refusal("invalid_token", format!("The identity provider's token {reason}."))
}

fn unavailable(error: &(dyn std::error::Error + 'static)) -> Error {
    let causes: Vec<String> =
        std::iter::successors(Some(error), |of| (*of).source()).map(ToString::to_string).collect();
    refusal(
        "provider_unavailable",
        format!("The portal cannot use the identity provider: {}.", shortened(&causes.join(": "))),
    )
}

fn shortened(text: &str) -> String {
    plain(text).chars().take(TEXT_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_are_a_list_or_one_text_under_a_flat_or_nested_name() {
        let all = serde_json::json!({ "one": "a b", "https://example.org/groups": ["c", 1], "realm": { "roles": ["d"] } });
        let found = ["one", "https://example.org/groups", "realm.roles", "realm", "absent"]
            .map(|name| groups(&all, name).join("|"));
        assert_eq!(found, ["a b", "c", "d", "", ""]);
    }
}
