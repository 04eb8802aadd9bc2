//! The new coordinator's side of a join token. The secret is sent only over a connection that was
//! verified against the token's fingerprint, and no private key is ever sent.

use super::{
    files::{ManagedFiles, TokenError, read_json, read_text, write, write_json},
    token::JoinToken,
};
use crate::data_dir::{DataDirError, PUBLIC};
use matrixai_proto::{
    envelope::{JOIN, Signer},
    v1::{JoinClaim, RedeemTokenReply, RedeemTokenRequest, join_tokens_client::JoinTokensClient},
};
use matrixai_protocol::{Hash, sha256};
use matrixai_transport::{
    Certificates, Dialer, ServerIdentity, TlsFiles, certificate_pem, presented_certificates,
};
use prost::Message as _;
use serde::{Deserialize, Serialize};
use std::{
    fmt,
    path::{Path, PathBuf},
    time::Duration,
};

/// The timeout for connecting to the issuer and receiving its reply.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The result of redeeming a token, which is stored so that a restart does not need the issuer.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Redemption {
    /// The hash of the token's secret.
    pub(crate) token_id: Hash,
    /// The issuer's gRPC address.
    pub(crate) issuer: String,
    /// The issuer's public bootstrap key and the path of the private key on the issuer's machine,
    /// if the cluster had not been bootstrapped yet.
    pub(crate) bootstrap_key: Option<([u8; 32], PathBuf)>,
}

impl Redemption {
    /// Returns the stored result, or `None` if this coordinator has never redeemed a token.
    pub(crate) fn read(data: &Path) -> Result<Option<Self>, DataDirError> {
        read_json(&record_path(data))
    }
}

/// Exchanges a token for a certificate, and stores it in the data directory. A coordinator that
/// `is_member` of a cluster keeps its CA.
pub(crate) async fn redeem(
    token: &JoinToken,
    (data, is_member): (&Path, bool),
    node: &Signer,
    claim: &JoinClaim,
) -> Result<Redemption, TokenError> {
    let (files, authority) = (ManagedFiles::of(data), fetch_authority(token).await?);
    if !is_member {
        write(&files.ca, authority.as_bytes(), PUBLIC)?;
    } else if !read_text(&files.ca)?.is_some_and(|trusted| trusted.contains(&authority)) {
        return Err(TokenError::Refused(format!(
            "this coordinator already belongs to a cluster, and {} lacks the CA of the join \
             token: to join the token's cluster, start with an empty data directory",
            files.ca.display()
        )));
    }
    let request = RedeemTokenRequest {
        secret: token.secret.to_vec(),
        claim: Some(node.seal(token.id(), JOIN, [0; 16], 0, claim.encode_to_vec())),
    };
    let reply = tokio::time::timeout(RESPONSE_TIMEOUT, call(token, &files.ca, request)).await;
    let RedeemTokenReply { certificate, founding } =
        reply.map_err(|_| failed(token, &"the request timed out"))??;
    let bootstrap_key = founding.and_then(|founding| {
        Some((<[u8; 32]>::try_from(founding.key).ok()?, PathBuf::from(founding.path)))
    });
    let redemption =
        Redemption { token_id: token.id(), issuer: token.issuer.to_string(), bootstrap_key };
    // The record is written last. After a crash, the next start repeats the same request.
    write(&files.cert, certificate.as_bytes(), PUBLIC)?;
    write_json(&record_path(data), &redemption)?;
    Ok(redemption)
}

/// Returns the CA certificate (PEM) that has the token's fingerprint.
async fn fetch_authority(token: &JoinToken) -> Result<String, TokenError> {
    let chain = presented_certificates(&Dialer::default(), &token.issuer).await;
    let chain = chain.map_err(|error| {
        failed(token, &format_args!("{error}; check that it runs and can be reached from here"))
    })?;
    match chain.iter().find(|der| sha256(&[der.as_slice()]) == token.fingerprint) {
        Some(der) => Ok(certificate_pem(der)),
        None => Err(failed(
            token,
            &"the server has no certificate with the token's fingerprint, so the token belongs to \
              another cluster or someone intercepts the connection",
        )),
    }
}

async fn call(
    token: &JoinToken,
    ca: &Path,
    request: RedeemTokenRequest,
) -> Result<RedeemTokenReply, TokenError> {
    let certificates = Certificates::read(TlsFiles { ca: ca.to_owned(), own: None })
        .map_err(|error| failed(token, &error))?;
    let target = Dialer::new(Some(certificates))
        .target(&token.issuer.to_string(), ServerIdentity::Host)
        .map_err(|error| failed(token, &error))?;
    let reply = JoinTokensClient::new(target.lazy()).redeem_token(request).await;
    reply.map(tonic::Response::into_inner).map_err(|status| failed(token, &status.message()))
}

fn failed(token: &JoinToken, reason: &dyn fmt::Display) -> TokenError {
    TokenError::Refused(format!("cannot join through the coordinator {}: {reason}", token.issuer))
}

fn record_path(data: &Path) -> PathBuf {
    data.join("certs").join("redemption.json")
}
