//! The issuer's record of its tokens, in the subdirectory `tokens` of its data directory. Each
//! token has a file that is named after the hash of its secret, and the secret itself is not
//! stored.
//!
//! Anyone who can write to the data directory may add a token, even while the coordinator runs.
//! Only the coordinator rewrites a token's file, so the two need no common lock.

use super::{
    files::{CERTIFICATE_DAYS, ManagedFiles, TokenError, read_json, write_json},
    token::JoinToken,
};
use crate::data_dir::{DataDirError, PUBLIC, io_error};
use matrixai_proto::{
    decode_strict,
    envelope::{self, JOIN},
    v1::{Envelope, JoinClaim},
};
use matrixai_protocol::{Hash, sha256};
use matrixai_transport::HostPort;
use serde::{Deserialize, Serialize};
use std::{
    fmt, fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

/// The lifetime of a token unless another one is requested.
pub const LIFETIME_DEFAULT: Duration = Duration::from_secs(3_600);
/// The maximum lifetime of a token.
pub const LIFETIME_MAX: Duration = Duration::from_secs(7 * 86_400);
/// The maximum number of tokens that are neither used nor expired.
pub(super) const VALID_TOKENS_MAX: usize = 64;
/// The time for which an unused token is remembered after its expiry, so that its refusal can give
/// the reason.
const EXPIRED_KEPT_MS: u64 = 7 * 86_400_000;
/// The maximum number of hosts in a requested certificate.
const HOSTS_MAX: usize = 8;
/// The maximum size of a claim's payload, which fits the longest host names.
const CLAIM_BYTES_MAX: usize = 4 << 10;
const NEW_TOKEN_HINT: &str = "`matrixai cluster invite --data DIR` prints a new one on the machine \
                              of the coordinator that issued it";

/// A coordinator's node key and advertised addresses, which `Display` prints as
/// `NODE_KEY@GRPC@WEB`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeAddresses {
    /// The public node key, in hexadecimal.
    pub key: String,
    /// The `host:port` of the gRPC server.
    pub grpc: String,
    /// The `host:port` of the web server.
    pub web: String,
}

/// The description that an issuer writes at each start, for commands on its machine.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Issuer {
    /// The issuer's own key and addresses.
    pub node: NodeAddresses,
    /// The absolute path of the CA certificate.
    pub ca: PathBuf,
    /// The SHA-256 hash of the CA certificate (DER).
    pub fingerprint: Hash,
    /// The number of coordinators with which the cluster is to be bootstrapped.
    pub cluster_size: usize,
}

/// The tokens of one issuer.
#[derive(Debug)]
pub struct TokenStore {
    data: PathBuf,
    issuer: Issuer,
}

#[derive(Debug, Serialize, Deserialize)]
struct TokenRecord {
    expires_ms: u64,
    used: Option<TokenUse>,
}

#[derive(Debug, Serialize, Deserialize)]
struct TokenUse {
    node: NodeAddresses,
    /// The hash of the claim's key and payload, which identifies a repetition of the request.
    request: Hash,
    at_ms: u64,
}

impl TokenStore {
    /// Opens the tokens in a coordinator's data directory, whether or not the coordinator runs.
    ///
    /// # Errors
    /// Fails if the directory cannot be read, or if its coordinator is not an issuer.
    pub fn open(data: &Path) -> Result<Self, TokenError> {
        let (issuer, ca_key) = (read_json(&issuer_path(data))?, ManagedFiles::of(data).ca_key);
        match issuer.filter(|_| ca_key.exists()) {
            Some(issuer) => Ok(Self { data: data.to_owned(), issuer }),
            None => Err(TokenError::Refused(format!(
                "{} is not the data directory of a coordinator that issues join tokens: use the \
                 one that was started with --new-cluster, or put the CA's key into {} and restart \
                 the coordinator",
                data.display(),
                ca_key.display()
            ))),
        }
    }

    /// Records that the coordinator of this data directory is an issuer.
    pub(crate) fn create(data: &Path, issuer: Issuer) -> Result<Self, TokenError> {
        write_json(&issuer_path(data), &issuer)?;
        Ok(Self { data: data.to_owned(), issuer })
    }

    /// Records that the coordinator of this data directory is not an issuer any more.
    pub(crate) fn retire(data: &Path) -> Result<(), TokenError> {
        let path = issuer_path(data);
        if path.exists() {
            fs::remove_file(&path).map_err(io_error("remove", &path))?;
        }
        Ok(())
    }

    /// Returns the description of the issuer.
    pub const fn issuer(&self) -> &Issuer {
        &self.issuer
    }

    /// Whether the issuer belongs to a cluster.
    pub fn is_bootstrapped(&self) -> bool {
        self.data.join("genesis").exists()
    }

    /// Creates a token that is valid for `lifetime` after the wall clock time `now_ms`.
    ///
    /// # Errors
    /// Fails if the lifetime is too long, too many tokens are valid, or a file cannot be written.
    pub fn issue(&self, lifetime: Duration, now_ms: u64) -> Result<JoinToken, TokenError> {
        if lifetime > LIFETIME_MAX {
            return Err(refused("a join token may be valid for at most 7 days"));
        }
        let mut valid_count = 0;
        for (path, record) in self.records()?.iter().filter(|(_, record)| record.used.is_none()) {
            if now_ms < record.expires_ms {
                valid_count += 1;
            } else if now_ms - record.expires_ms > EXPIRED_KEPT_MS {
                fs::remove_file(path).map_err(io_error("remove", path))?;
            }
        }
        if valid_count >= VALID_TOKENS_MAX {
            return Err(refused(format!(
                "{VALID_TOKENS_MAX} join tokens are still valid, which is the limit: use one of \
                 them, or wait until one expires"
            )));
        }
        let token = JoinToken {
            issuer: HostPort::parse(&self.issuer.node.grpc, 0)
                .ok_or_else(|| refused("the coordinator advertises an invalid address"))?,
            fingerprint: self.issuer.fingerprint,
            secret: envelope::random().map_err(|_| refused("the system has no random source"))?,
        };
        let path = self.record_path(&token.id());
        let expires_ms = now_ms.saturating_add(lifetime.as_millis() as u64);
        write_json(&path, &TokenRecord { expires_ms, used: None })?;
        // Root may add a token for a coordinator that runs as another user, whatever its umask is.
        fs::set_permissions(&path, fs::Permissions::from_mode(PUBLIC))
            .map_err(io_error("set the permissions of", &path))?;
        Ok(token)
    }

    /// Returns the coordinator that has used a token, if any.
    ///
    /// # Errors
    /// Fails if the token's file cannot be read.
    pub fn user_of(&self, token: &JoinToken) -> Result<Option<NodeAddresses>, TokenError> {
        let record: Option<TokenRecord> = read_json(&self.record_path(&token.id()))?;
        Ok(record.and_then(|record| record.used).map(|used| used.node))
    }

    /// Returns the issuer, followed by the coordinators that have used its tokens in that order. A
    /// later use replaces an earlier one with the same key or gRPC address, so a further token
    /// corrects a mistake.
    ///
    /// # Errors
    /// Fails if a token's file cannot be read.
    pub fn coordinators(&self) -> Result<Vec<NodeAddresses>, TokenError> {
        let mut uses: Vec<TokenUse> =
            self.records()?.into_iter().filter_map(|(_, record)| record.used).collect();
        uses.sort_by_key(|used| used.at_ms);
        let mut nodes = vec![self.issuer.node.clone()];
        for TokenUse { node, .. } in uses {
            nodes.retain(|earlier| earlier.key != node.key && earlier.grpc != node.grpc);
            nodes.push(node);
        }
        Ok(nodes)
    }

    /// Exchanges a token's secret for a certificate (PEM). The use is on disk before the
    /// certificate is returned. Calls must not overlap, or a token could be used twice.
    pub(crate) fn redeem(
        &self,
        secret: &[u8],
        claim: &Envelope,
        now_ms: u64,
    ) -> Result<String, TokenError> {
        let (id, request) = (sha256(&[secret]), sha256(&[&claim.key, &claim.payload]));
        let path = self.record_path(&id);
        let Some(TokenRecord { expires_ms, used }) = read_json(&path)? else {
            return Err(refused(format!("the join token is not known: {NEW_TOKEN_HINT}")));
        };
        if used.as_ref().is_some_and(|used| used.request != request) {
            return Err(refused(format!("the join token has already been used: {NEW_TOKEN_HINT}")));
        }
        if now_ms >= expires_ms {
            return Err(refused(format!("the join token has expired: {NEW_TOKEN_HINT}")));
        }
        let (node_key, JoinClaim { tls_key, grpc, web, hosts }) = verify_claim(claim, &id)?;
        let (node, own) =
            (NodeAddresses { key: hex::encode(node_key), grpc, web }, &self.issuer.node);
        if node.key == own.key || node.grpc == own.grpc || node.web == own.web {
            return Err(refused(
                "the new coordinator has the node key or an address of the token's issuer: give \
                 it its own --data, --grpc and --web",
            ));
        }
        let authority = ManagedFiles::of(&self.data).authority()?;
        let certificate = authority.certify(&node_key, &tls_key, &hosts, CERTIFICATE_DAYS)?;
        if used.is_none() {
            let used = Some(TokenUse { node, request, at_ms: now_ms });
            write_json(&path, &TokenRecord { expires_ms, used })?;
        }
        Ok(certificate)
    }

    fn records(&self) -> Result<Vec<(PathBuf, TokenRecord)>, DataDirError> {
        let (directory, mut records) = (self.data.join("tokens"), Vec::new());
        for entry in fs::read_dir(&directory).map_err(io_error("list", &directory))? {
            let path = entry.map_err(io_error("list", &directory))?.path();
            if path.extension().is_some_and(|extension| extension == "token")
                && let Some(record) = read_json(&path)?
            {
                records.push((path, record));
            }
        }
        Ok(records)
    }

    fn record_path(&self, id: &Hash) -> PathBuf {
        self.data.join("tokens").join(format!("{}.token", hex::encode(id)))
    }
}

impl fmt::Display for NodeAddresses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}@{}", self.key, self.grpc, self.web)
    }
}

/// Checks that a claim is well-formed and was signed for this token, and returns the signer's node
/// key and the payload.
fn verify_claim(claim: &Envelope, token_id: &Hash) -> Result<([u8; 32], JoinClaim), TokenError> {
    let invalid = |what: &dyn fmt::Display| refused(format!("the join claim is invalid: {what}"));
    if claim.method != JOIN || claim.cluster_id != *token_id {
        return Err(invalid(&"it was not signed for this token"));
    }
    if claim.payload.len() > CLAIM_BYTES_MAX {
        return Err(invalid(&format_args!("it exceeds {CLAIM_BYTES_MAX} bytes")));
    }
    envelope::verify(claim).map_err(|error| invalid(&error))?;
    let node_key = <[u8; 32]>::try_from(claim.key.as_slice()).map_err(|error| invalid(&error))?;
    let payload: JoinClaim = decode_strict(&claim.payload).map_err(|error| invalid(&error))?;
    if payload.hosts.len() > HOSTS_MAX {
        return Err(invalid(&format_args!("it names more than {HOSTS_MAX} hosts")));
    }
    let is_address = |text: &str| HostPort::parse(text, 0).is_some_and(|parsed| parsed.port != 0);
    if !is_address(&payload.grpc) || !is_address(&payload.web) {
        return Err(invalid(&"its addresses must have the form host:port"));
    }
    Ok((node_key, payload))
}

fn issuer_path(data: &Path) -> PathBuf {
    data.join("tokens").join("issuer.json")
}

fn refused(message: impl Into<String>) -> TokenError {
    TokenError::Refused(message.into())
}
