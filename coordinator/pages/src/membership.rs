//! The claims with which visitors show that they belong to a closed network.
//!
//! The pages never verify a claim. They forward it with every call, so that a page can show only what the
//! coordinators would tell that visitor directly.

use crate::{
    cookies,
    problem::sentence,
    site::{Site, ask},
};
use actix_web::{HttpRequest, http::header};
use matrixai_proto::v1::{self, cluster_client::ClusterClient};
use tonic::{Code, Status};

/// The maximum size of a claim, in bytes. A valid one has about 170.
const CLAIM_BYTES_MAX: usize = 512;
/// The paths that a visitor needs to become a member. They show nothing of the ledger, and the commands that
/// they submit have signatures of their own.
const OPEN_PATHS: [&str; 5] =
    ["/sign-in", "/do/open-account", "/do/recover", "/api/submit", "/key/restore"];

/// The reason why a closed network refuses a visitor, or why a delegated key does not act for its account.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Exclusion {
    /// The visitor has no claim, or its key is unknown.
    NotMember,
    KeyExpired,
    KeyRevoked,
    /// Another reason, in the coordinator's words.
    Other(String),
}

impl Exclusion {
    /// Reads the status of a refused call, whose message starts with the refusal's name.
    fn of_status(status: &Status) -> Self {
        match status.message().split_once(": ").unwrap_or(("", status.message())) {
            ("network_closed", _) => Self::NotMember,
            ("key_expired", _) => Self::KeyExpired,
            ("key_revoked", _) => Self::KeyRevoked,
            (_, reason) => Self::Other(sentence(reason)),
        }
    }

    /// Returns the exclusion of the key by which an account was looked up, if that key no longer signs.
    pub(crate) fn of_account(account: &v1::Account) -> Option<Self> {
        match account.key_status.as_str() {
            "expired" => Some(Self::KeyExpired),
            "revoked" => Some(Self::KeyRevoked),
            _ => None,
        }
    }

    /// Returns the explanation for the visitor.
    pub(crate) fn message(&self) -> &str {
        match self {
            Self::NotMember => "This network is closed, so only its members can see its data.",
            Self::KeyExpired => {
                "Your key has expired. Sign in again, or ask an administrator of your team to \
                 renew it."
            }
            Self::KeyRevoked => {
                "Your key was revoked, and cannot be used again. Sign in with a new key."
            }
            Self::Other(reason) => reason,
        }
    }
}

/// Returns the encoded membership claim of a request, from `Authorization: Bearer HEX` or else from the
/// wallet's cookie. The claim is a secret, and must not be logged.
pub fn membership_claim(request: &HttpRequest) -> Option<Vec<u8>> {
    let authorization = request.headers().get(header::AUTHORIZATION);
    // A proxy in front of the pages may use another scheme for its own authentication.
    let bearer = authorization
        .and_then(|value| value.to_str().ok()?.split_once(' '))
        .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
    let claim = match bearer {
        Some((_, token)) => hex::decode(token.trim()).ok(),
        None => cookies::cookie(request, "member"),
    };
    claim.filter(|claim| claim.len() <= CLAIM_BYTES_MAX)
}

/// Asks the cluster whether it accepts the claim that `site` forwards. Returns `None` if it does, or if the
/// network is open.
///
/// # Errors
/// Fails if no coordinator can decide.
pub(crate) async fn exclusion(site: &Site) -> Result<Option<Exclusion>, Status> {
    match ask!(site, ClusterClient.get_policy, v1::GetPolicyRequest {}) {
        Err(status) if status.code() == Code::Unauthenticated => {
            Ok(Some(Exclusion::of_status(&status)))
        }
        answer => answer.map(|_| None),
    }
}

/// Returns whether a closed network serves this path to visitors who are not members.
pub(crate) fn is_open_path(path: &str) -> bool {
    OPEN_PATHS.contains(&path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use actix_web::test::TestRequest;

    #[test]
    fn a_bearer_token_takes_precedence_over_the_cookie_of_this_port() {
        let claim = |authorization: &str| {
            let request = TestRequest::default()
                .insert_header((header::HOST, "pages.example.org:7610"))
                .insert_header((header::COOKIE, "member7611=0c; member7610=0a"))
                .insert_header((header::AUTHORIZATION, authorization));
            membership_claim(&request.to_http_request())
        };
        assert_eq!(claim("bearer 0b"), Some(vec![11]));
        assert_eq!(claim("Basic YTpi"), Some(vec![10]));
        assert_eq!(claim("Bearer nonsense"), None);
        assert_eq!(claim(&format!("Bearer {}", "00".repeat(CLAIM_BYTES_MAX + 1))), None);
    }
}
