//! Reads the certificates that a server presents, so that a user who knows only the fingerprint of
//! a cluster's CA can obtain its certificate. The handshake is always aborted, so no data is ever
//! exchanged with a server that has not been verified.

use crate::{
    Dialer, HostPort,
    certificates::{VERSIONS, provider},
    proxy,
};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    pki_types::{CertificateDer, ServerName, UnixTime},
};
use std::{
    io,
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio_rustls::TlsConnector;

/// The limit for the TCP and TLS handshakes together.
const TIMEOUT: Duration = Duration::from_secs(5);
const REFUSAL: Error = Error::InvalidCertificate(CertificateError::UnknownIssuer);

/// A verifier that records the server's chain and refuses it.
#[derive(Debug, Default)]
struct ChainRecorder(OnceLock<Vec<Vec<u8>>>);

/// Returns the certificates (DER) that a TLS server presents. Anyone on the network path can forge
/// them, so the caller must compare them with a fingerprint that it trusts. Only the proxy settings
/// of `dialer` are used.
///
/// # Errors
/// Fails if the server cannot be reached within five seconds, or does not speak TLS 1.3.
pub async fn presented_certificates(
    dialer: &Dialer,
    server: &HostPort,
) -> io::Result<Vec<Vec<u8>>> {
    let proxy = dialer.proxy_for(server).map_err(io::Error::other)?;
    let recorder = Arc::new(ChainRecorder::default());
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(VERSIONS)
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(recorder.clone())
        .with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec()];
    let name = ServerName::try_from(server.host.clone()).map_err(io::Error::other)?;
    let handshake = async {
        let stream = proxy::connect(proxy.as_ref(), server).await?;
        TlsConnector::from(Arc::new(config)).connect(name, stream).await
    };
    let ended = tokio::time::timeout(TIMEOUT, handshake).await?;
    match recorder.0.get() {
        Some(chain) => Ok(chain.clone()),
        None => ended.map(|_| Vec::new()),
    }
}

impl ServerCertVerifier for ChainRecorder {
    fn verify_server_cert(
        &self,
        first: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.0.get_or_init(|| [first].into_iter().chain(others).map(|one| one.to_vec()).collect());
        Err(REFUSAL)
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(REFUSAL)
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(REFUSAL)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}
