//! A minimal certificate authority, stored in two files, for development and for clusters whose
//! operators have no CA of their own. Keys are ECDSA P-256, because browsers do not accept Ed25519.

use crate::{HostPort, names::NODE_DOMAIN, node_name};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SignatureAlgorithm,
};
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use std::time::{Duration, SystemTime};
use x509_parser::{certificate::X509Certificate, parse_x509_certificate};

/// The time by which certificates are backdated, to tolerate clock skew between machines.
const BACKDATED: Duration = Duration::from_secs(3_600);
const DAY: Duration = Duration::from_secs(86_400);
/// The maximum lifetime of a certificate, in days: a century, which the X.509 format can easily
/// represent.
pub const DAYS_MAX: u32 = 36_525;
/// The length of an uncompressed P-256 point, and the byte with which it starts (SEC 1).
const POINT_BYTES: usize = 65;
const UNCOMPRESSED_POINT: u8 = 4;

/// The reason that a certificate could not be issued.
#[derive(Debug, thiserror::Error)]
pub enum IssueError {
    /// A key or a name is invalid, or the system has no random source.
    #[error(transparent)]
    Certificate(#[from] rcgen::Error),
    /// No host name or address was given.
    #[error("a certificate needs at least one host (--host NAME_OR_ADDRESS)")]
    NoHost,
    /// The certificate's requested lifetime is zero or too long.
    #[error("a certificate's lifetime must be 1 to {DAYS_MAX} days, not {0}")]
    Days(u32),
    /// A requested host is malformed, or is the name of a node key.
    #[error("a certificate cannot be issued for the host {0:?}")]
    Host(String),
    /// The public key to certify has another type.
    #[error("the public key must be an uncompressed P-256 point")]
    PublicKey,
}

/// The public half of a P-256 key whose private half is on another machine.
struct RemoteKey<'a>(&'a [u8]);

impl PublicKeyData for RemoteKey<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

/// A certificate and its private key, in PEM.
#[derive(Debug, Clone)]
pub struct IssuedCertificate {
    /// The certificate, in PEM.
    pub certificate: String,
    /// The certificate's private key, in PKCS #8 PEM.
    pub key: String,
}

/// A certificate authority with its private key.
#[derive(Debug)]
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    /// Creates a new authority with a self-signed certificate that is valid for `days` days.
    ///
    /// # Errors
    /// Returns an [`IssueError`] if the lifetime is invalid or key generation fails.
    pub fn create(days: u32) -> Result<(Self, IssuedCertificate), IssueError> {
        let key = new_key()?;
        let pem = key.serialize_pem();
        let mut params = params(&key)?;
        (params.not_before, params.not_after) = validity(SystemTime::now(), days)?;
        let certificate = params.self_signed(&key)?.pem();
        Ok((Self { issuer: Issuer::new(params, key) }, IssuedCertificate { certificate, key: pem }))
    }

    /// Loads the authority with this private key (PEM). Its name is derived from the key, so
    /// nothing else is needed.
    ///
    /// # Errors
    /// Returns [`IssueError::Certificate`] if the key is invalid.
    pub fn from_key(pem: &str) -> Result<Self, IssueError> {
        let key = KeyPair::from_pem(pem)?;
        Ok(Self { issuer: Issuer::new(params(&key)?, key) })
    }

    /// Issues a certificate, valid from now, for the coordinator with this node key at these hosts
    /// (names or IP addresses).
    ///
    /// # Errors
    /// Returns an [`IssueError`] if the hosts or the lifetime are invalid.
    pub fn issue(
        &self,
        node_key: &[u8; 32],
        hosts: &[String],
        days: u32,
    ) -> Result<IssuedCertificate, IssueError> {
        self.issue_from(SystemTime::now(), node_key, hosts, days)
    }

    /// Issues a certificate like [`Authority::issue`], but valid from the time `from`.
    ///
    /// # Errors
    /// Returns an [`IssueError`] if the hosts or the lifetime are invalid.
    pub fn issue_from(
        &self,
        from: SystemTime,
        node_key: &[u8; 32],
        hosts: &[String],
        days: u32,
    ) -> Result<IssuedCertificate, IssueError> {
        let key = new_key()?;
        let certificate = self.sign(from, node_key, &key, hosts, days)?;
        Ok(IssuedCertificate { certificate, key: key.serialize_pem() })
    }

    /// Issues a certificate (PEM) like [`Authority::issue`], but for a key from [`generate_key`]
    /// that the coordinator keeps to itself. The hosts may come from an untrusted request.
    ///
    /// # Errors
    /// Returns an [`IssueError`] if the public key, the hosts or the lifetime are invalid.
    pub fn certify(
        &self,
        node_key: &[u8; 32],
        public_key: &[u8],
        hosts: &[String],
        days: u32,
    ) -> Result<String, IssueError> {
        if public_key.len() != POINT_BYTES || public_key[0] != UNCOMPRESSED_POINT {
            return Err(IssueError::PublicKey);
        }
        // A host in the node domain would let the requester pose as another coordinator.
        let is_allowed = |host: &String| {
            HostPort::parse_allowing_bare_ipv6(host, 0).is_some_and(|parsed| parsed.host == *host)
                && !host.to_ascii_lowercase().contains(NODE_DOMAIN)
        };
        if let Some(host) = hosts.iter().find(|host| !is_allowed(host)) {
            return Err(IssueError::Host(host.clone()));
        }
        self.sign(SystemTime::now(), node_key, &RemoteKey(public_key), hosts, days)
    }

    fn sign(
        &self,
        from: SystemTime,
        node_key: &[u8; 32],
        key: &impl PublicKeyData,
        hosts: &[String],
        days: u32,
    ) -> Result<String, IssueError> {
        if hosts.is_empty() {
            return Err(IssueError::NoHost);
        }
        let name = node_name(node_key);
        let mut params = CertificateParams::new([hosts, std::slice::from_ref(&name)].concat())?;
        params.distinguished_name =
            named(&format!("MatrixAI coordinator {}", hex::encode(&node_key[..4])));
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        // A coordinator acts as both a TLS server and a TLS client.
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;
        (params.not_before, params.not_after) = validity(from, days)?;
        Ok(params.signed_by(key, &self.issuer)?.pem())
    }
}

/// Generates the private key of a certificate, in PKCS #8 PEM.
///
/// # Errors
/// Fails if the system has no random source.
pub fn generate_key() -> Result<String, IssueError> {
    Ok(new_key()?.serialize_pem())
}

/// Generates a P-256 key, the only kind that [`Authority::certify`] accepts. rcgen's default is another.
fn new_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
}

/// Returns the public half of a private key (PEM), as [`Authority::certify`] takes it.
///
/// # Errors
/// Returns [`IssueError::Certificate`] if the key is invalid.
pub fn public_key(private_key: &str) -> Result<Vec<u8>, IssueError> {
    Ok(KeyPair::from_pem(private_key)?.public_key_raw().to_vec())
}

/// Returns the certificate (DER) in `bundle` (PEM) that belongs to a private key (PEM), if any.
pub fn certificate_of_key(private_key: &str, bundle: &str) -> Option<Vec<u8>> {
    let key = public_key(private_key).ok()?;
    find_certificate(bundle, |of| of.public_key().subject_public_key.data[..] == key[..])
}

/// Returns the certificate (DER) in `bundle` (PEM) that a certificate (PEM) names as its issuer, if
/// any. The signature is not checked.
pub fn issuer_of(certificate: &str, bundle: &str) -> Option<Vec<u8>> {
    let der = CertificateDer::from_pem_slice(certificate.as_bytes()).ok()?;
    let (_, parsed) = parse_x509_certificate(&der).ok()?;
    let issuer = parsed.issuer().as_raw().to_vec();
    find_certificate(bundle, |of| of.subject().as_raw() == issuer.as_slice())
}

fn find_certificate(
    bundle: &str,
    is_wanted: impl Fn(&X509Certificate<'_>) -> bool,
) -> Option<Vec<u8>> {
    CertificateDer::pem_slice_iter(bundle.as_bytes())
        .map_while(Result::ok)
        .map(|der| der.to_vec())
        .find(|der| parse_x509_certificate(der).is_ok_and(|(_, parsed)| is_wanted(&parsed)))
}

/// Returns the parameters of the authority's certificate, without the validity period.
fn params(key: &KeyPair) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::new(Vec::new())?;
    // The name includes part of the key, because chain verification would confuse two authorities
    // with the same name.
    let point = key.public_key_raw();
    let tail = point.get(point.len().saturating_sub(8)..).unwrap_or_default();
    params.distinguished_name = named(&format!("MatrixAI CA {}", hex::encode(tail)));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

fn named(name: &str) -> DistinguishedName {
    let mut distinguished = DistinguishedName::new();
    distinguished.push(DnType::CommonName, name);
    distinguished
}

fn validity(
    from: SystemTime,
    days: u32,
) -> Result<(time::OffsetDateTime, time::OffsetDateTime), IssueError> {
    if !(1..=DAYS_MAX).contains(&days) {
        return Err(IssueError::Days(days));
    }
    Ok(((from - BACKDATED).into(), (from + DAY * days).into()))
}
