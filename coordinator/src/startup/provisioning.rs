//! Provides the certificate of a coordinator that was started with `new_cluster` or `token`, and
//! prepares a coordinator that holds the CA's key to issue join tokens.

use crate::{
    clock,
    config::Config,
    data_dir::{DataDir, PUBLIC, io_error},
    tokens::{
        files::{CERTIFICATE_DAYS, ManagedFiles, TokenError, write},
        redemption::{Redemption, redeem},
        store::{Issuer, LIFETIME_DEFAULT, NodeAddresses, TokenStore},
    },
};
use matrixai_proto::v1::JoinClaim;
use matrixai_protocol::sha256;
use matrixai_transport::{Certificates, HostPort};

/// Makes sure that the managed TLS files exist, if the coordinator uses them. Returns the result of
/// the token that this coordinator redeemed, now or at an earlier start.
pub(super) async fn provide_certificate(
    config: &Config,
    dir: &DataDir,
    [grpc, web]: &[HostPort; 2],
    is_member: bool,
) -> Result<Option<Redemption>, TokenError> {
    if !config.has_managed_certificates() {
        return Ok(None);
    }
    let refused = |message: &str| Err(TokenError::Refused(message.to_owned()));
    if grpc.is_wildcard() || web.is_wildcard() {
        return refused(
            "a certificate cannot name 0.0.0.0 or [::]: give the name or address at which other \
             machines reach this coordinator with --advertise HOST",
        );
    }
    let (files, earlier) = (ManagedFiles::of(&config.data), Redemption::read(&config.data)?);
    // A member's operator may have moved the CA's key to a safer place.
    if config.new_cluster > 0 && !files.ca_key.exists() && !(is_member && files.cert.exists()) {
        if is_member || files.cert.exists() {
            return refused(
                "this coordinator has already joined a cluster: remove --new-cluster, or start \
                 with an empty data directory",
            );
        }
        files.create_authority()?;
    }
    let mut hosts = vec![grpc.host.clone(), web.host.clone()];
    hosts.extend(config.public.hosts());
    hosts.sort();
    hosts.dedup();
    let token = (config.join_token())
        .filter(|token| earlier.as_ref().is_none_or(|earlier| earlier.token_id != token.id()));
    let Some(token) = token else {
        if files.ca_key.exists() && !files.is_certified_by_another_authority(&config.tls.ca) {
            // An issuer certifies itself at every start, so its addresses are free to change.
            let (node_key, tls_key) = (dir.signer().public_key(), files.public_key()?);
            let certificate =
                files.authority()?.certify(&node_key, &tls_key, &hosts, CERTIFICATE_DAYS)?;
            write(&files.cert, certificate.as_bytes(), PUBLIC)?;
        }
        return Ok(earlier);
    };
    if files.ca_key.exists() {
        return refused(
            "this coordinator has a CA of its own: remove --token, or start with an empty data \
             directory",
        );
    }
    if !token.issuer.is_loopback() && (grpc.is_loopback() || web.is_loopback()) {
        return refused(
            "the other coordinators cannot reach a loopback address: give this machine's name or \
             address in --grpc and --web, or listen on 0.0.0.0 and use --advertise HOST",
        );
    }
    let claim = JoinClaim {
        tls_key: files.public_key()?,
        grpc: grpc.to_string(),
        web: web.to_string(),
        hosts,
    };
    let redemption = redeem(&token, (&config.data, is_member), &dir.signer(), &claim).await?;
    tracing::info!(issuer = redemption.issuer, "exchanged the join token for a certificate");
    Ok(Some(redemption))
}

/// Records this coordinator as an issuer if it holds a trusted CA's key. Returns the tokens for the
/// ready line: one for each coordinator that a new cluster still lacks.
pub(super) fn start_issuer(
    config: &Config,
    node: NodeAddresses,
    certificates: Option<&Certificates>,
) -> Result<Vec<String>, TokenError> {
    let files = ManagedFiles::of(&config.data);
    if certificates.is_none() || !files.ca_key.exists() {
        return Ok(Vec::new());
    }
    let Some(authority) = files.authority_certificate(&config.tls.ca) else {
        tracing::warn!(
            "{} is not the key of a CA in {}, so this coordinator issues no join tokens: replace it \
             with the current CA's key, and restart the coordinator",
            files.ca_key.display(),
            config.tls.ca.display()
        );
        return TokenStore::retire(&config.data).map(|()| Vec::new());
    };
    let issuer = Issuer {
        node,
        ca: std::path::absolute(&config.tls.ca).map_err(io_error("resolve", &config.tls.ca))?,
        fingerprint: sha256(&[&authority]),
        cluster_size: config.new_cluster,
    };
    let store = TokenStore::create(&config.data, issuer)?;
    if !config.prints_tokens || store.is_bootstrapped() {
        return Ok(Vec::new());
    }
    let missing = config.new_cluster.saturating_sub(store.coordinators()?.len());
    tracing::info!(
        "start each further coordinator with --token and one of the join tokens in the ready \
         line, which are valid for an hour; then run `matrixai cluster init --data {}` here",
        config.data.display()
    );
    (0..missing).map(|_| Ok(store.issue(LIFETIME_DEFAULT, clock::wall_ms())?.reveal())).collect()
}
