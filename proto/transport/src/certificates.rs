//! Loads the TLS files at start-up and reloads them periodically, so that renewed certificates need
//! no restart. Invalid files are an error at start-up. Later they are logged, and the previous
//! certificates stay in use.

use crate::node_name;
use rustls::{
    ClientConfig, RootCertStore, ServerConfig,
    client::{WebPkiServerVerifier, danger::ServerCertVerifier as _},
    crypto::{CryptoProvider, ring},
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject as _},
    server::{ClientHello, ResolvesServerCert, WebPkiClientVerifier},
    sign::{CertifiedKey, SingleCertAndKey},
};
use std::{
    fmt, fs, io,
    path::{Path, PathBuf},
    sync::{Arc, PoisonError, RwLock},
    time::Duration,
};

/// The interval between checks for renewed certificate files.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);
/// The ALPN name of HTTP/2, the only protocol on gRPC connections.
const HTTP_2: &[u8] = b"h2";

/// The paths of a process's TLS files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsFiles {
    /// The trusted CA certificates (PEM): the cluster's CA and, during a rotation, its successor.
    pub ca: PathBuf,
    /// This process's own certificate and key; `None` for a process that is only a client.
    pub own: Option<NodeTlsFiles>,
}

/// The paths of a coordinator's own certificate and key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeTlsFiles {
    /// The coordinator's certificate, followed by any intermediate certificates (PEM).
    pub certificate: PathBuf,
    /// The private key (PEM), which must be readable only by its owner.
    pub key: PathBuf,
    /// The node key that the certificate must name.
    pub node: [u8; 32],
}

/// The reason that the TLS files cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A TLS certificate or key file cannot be read.
    #[error("cannot read {path}: {error}")]
    Read {
        /// The path of the TLS file that caused the error.
        path: PathBuf,
        /// The operating system's error.
        error: io::Error,
    },
    /// A private key file is readable by other users.
    #[error("the private key {0} can be read by others: run chmod 600 on it")]
    Exposed(PathBuf),
    /// The contents of a TLS certificate or key file are invalid.
    #[error("{path}: {what}")]
    Content {
        /// The path of the TLS file that caused the error.
        path: PathBuf,
        /// A description of the problem with the file's contents.
        what: String,
    },
}

/// The TLS configurations built from the current files.
#[derive(Clone)]
struct Loaded {
    /// The contents of the TLS files, kept to detect changes.
    bytes: Vec<Vec<u8>>,
    client: Arc<ClientConfig>,
    own: Option<OwnIdentity>,
}

#[derive(Clone)]
struct OwnIdentity {
    grpc: Arc<ServerConfig>,
    key: Arc<CertifiedKey>,
}

/// This process's TLS certificates, always the newest valid ones.
pub struct Certificates {
    files: TlsFiles,
    current: RwLock<Loaded>,
}

impl fmt::Debug for Certificates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Certificates").field("files", &self.files).finish_non_exhaustive()
    }
}

impl Certificates {
    /// Loads the TLS files.
    ///
    /// # Errors
    /// Returns a [`TlsError`] that names the file and its problem.
    pub fn read(files: TlsFiles) -> Result<Arc<Self>, TlsError> {
        let loaded = load(&files, read_files(&files)?)?;
        Ok(Arc::new(Self { files, current: RwLock::new(loaded) }))
    }

    /// Reloads the files and returns whether they changed. New connections use the new
    /// certificates.
    ///
    /// # Errors
    /// Fails like [`Certificates::read`], in which case the current certificates stay in use.
    pub fn refresh(&self) -> Result<bool, TlsError> {
        let bytes = read_files(&self.files)?;
        if bytes == self.current().bytes {
            return Ok(false);
        }
        let loaded = load(&self.files, bytes)?;
        *self.current.write().unwrap_or_else(PoisonError::into_inner) = loaded;
        Ok(true)
    }

    /// Reloads the TLS files periodically, for as long as the async runtime runs.
    pub async fn watch(self: Arc<Self>) {
        let files = format!("{:?}", self.files);
        refresh_periodically(files, move || self.refresh()).await;
    }

    /// Returns the TLS configuration for outgoing connections.
    pub(crate) fn client(&self) -> Arc<ClientConfig> {
        self.current().client
    }

    /// Returns the TLS configuration for gRPC servers, or `None` if this process has no
    /// certificate. A client certificate is optional, but one from another CA is refused.
    pub(crate) fn grpc(&self) -> Option<Arc<ServerConfig>> {
        self.current().own.map(|own| own.grpc)
    }

    /// Returns a TLS configuration for a web server, which always presents the newest certificate
    /// and requests no client certificate. The web server sets the ALPN protocols.
    ///
    /// # Errors
    /// Fails if this process has no certificate of its own.
    pub fn web(self: &Arc<Self>) -> Result<ServerConfig, TlsError> {
        if self.files.own.is_none() {
            return Err(TlsError::Content {
                path: self.files.ca.clone(),
                what: "a server needs a certificate of its own".to_owned(),
            });
        }
        let config =
            ServerConfig::builder_with_provider(provider()).with_protocol_versions(WEB_VERSIONS);
        let config = config.map_err(|error| content_error(&self.files.ca, error))?;
        Ok(config
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(NewestCertificate(Arc::clone(self)))))
    }

    /// Returns the certificate (DER) of the first trusted authority.
    pub fn authority(&self) -> Option<Vec<u8>> {
        Some(certificates(&self.files.ca, self.current().bytes.first()?).ok()?.first()?.to_vec())
    }

    /// Returns the expiry of this process's own certificate, in seconds since the Unix epoch.
    pub fn own_expiry_s(&self) -> Option<i64> {
        expiry_s(self.current().own?.key.cert.first()?)
    }

    /// Returns the latest expiry of the trusted authorities, in seconds since the Unix epoch. During
    /// a rotation, that is the successor's.
    pub fn authority_expiry_s(&self) -> Option<i64> {
        self.authorities().iter().filter_map(expiry_s).max()
    }

    /// Returns the certificates of all trusted authorities.
    pub(crate) fn authorities(&self) -> Vec<CertificateDer<'static>> {
        let pem = self.current().bytes.into_iter().next().unwrap_or_default();
        certificates(&self.files.ca, &pem).unwrap_or_default()
    }

    /// Returns the path of the file with the trusted authorities.
    pub(crate) fn authority_file(&self) -> &Path {
        &self.files.ca
    }

    fn current(&self) -> Loaded {
        self.current.read().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

fn expiry_s(certificate: &CertificateDer<'_>) -> Option<i64> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    Some(parsed.validity().not_after.timestamp())
}

/// A certificate resolver that presents the newest certificate in every handshake.
#[derive(Debug)]
struct NewestCertificate(Arc<Certificates>);

impl ResolvesServerCert for NewestCertificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.0.current().own.map(|own| own.key)
    }
}

pub(crate) const VERSIONS: &[&rustls::SupportedProtocolVersion] = &[&rustls::version::TLS13];
/// Web servers also accept TLS 1.2, because Windows 10 and the `curl.exe` that it ships have no
/// TLS 1.3.
pub(crate) const WEB_VERSIONS: &[&rustls::SupportedProtocolVersion] =
    &[&rustls::version::TLS13, &rustls::version::TLS12];

#[allow(
    deprecated,
    reason = "ring has no post-quantum key exchange, and is our only crypto library"
)]
pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

/// Calls `refresh` at every interval, for as long as the async runtime runs. `files` names the
/// files in the log.
pub(crate) async fn refresh_periodically(
    files: String,
    refresh: impl Fn() -> Result<bool, TlsError> + Clone + Send + 'static,
) {
    // A renewal replaces several files one after another, so a single failed reload is expected and
    // is not logged.
    let mut failed_before = false;
    loop {
        tokio::time::sleep(REFRESH_INTERVAL).await;
        match tokio::task::spawn_blocking(refresh.clone()).await {
            Ok(Ok(true)) => tracing::info!(%files, "loaded renewed TLS certificates"),
            Ok(Err(error)) if failed_before => {
                tracing::error!(%error, "cannot load the renewed TLS certificates; the previous \
                    ones stay in use");
            }
            Ok(Err(_)) => failed_before = true,
            Ok(Ok(false)) => failed_before = false,
            // The async runtime is shutting down, so stop watching the TLS files.
            Err(_) => return,
        }
    }
}

/// Reads the CA file, the certificate file and the key file.
fn read_files(files: &TlsFiles) -> Result<Vec<Vec<u8>>, TlsError> {
    let mut bytes = vec![read_file(&files.ca)?];
    if let Some(NodeTlsFiles { certificate, key, .. }) = &files.own {
        bytes.extend([read_file(certificate)?, read_private_key(key)?]);
    }
    Ok(bytes)
}

pub(crate) fn read_file(path: &Path) -> Result<Vec<u8>, TlsError> {
    fs::read(path).map_err(|error| TlsError::Read { path: path.to_owned(), error })
}

/// Reads a key file, which must be readable only by its owner.
fn read_private_key(path: &Path) -> Result<Vec<u8>, TlsError> {
    if permissions(path)? & 0o077 != 0 {
        return Err(TlsError::Exposed(path.to_owned()));
    }
    read_file(path)
}

/// Returns the mode of a file, or of the target of a symbolic link. It is 0 on Windows.
pub(crate) fn permissions(path: &Path) -> Result<u32, TlsError> {
    let metadata =
        fs::metadata(path).map_err(|error| TlsError::Read { path: path.to_owned(), error })?;
    Ok(matrixai_platform::fs::permission_bits(&metadata).unwrap_or_default())
}

fn load(files: &TlsFiles, bytes: Vec<Vec<u8>>) -> Result<Loaded, TlsError> {
    let mut parts = bytes.iter();
    let mut next = || parts.next().map(Vec::as_slice).unwrap_or_default();
    let mut roots = RootCertStore::empty();
    let authorities = certificates(&files.ca, next())?;
    for certificate in &authorities {
        roots.add(certificate.clone()).map_err(|error| content_error(&files.ca, error))?;
    }
    let roots = Arc::new(roots);
    let fails = |error: &dyn fmt::Display| content_error(&files.ca, error);

    let verifier = WebPkiServerVerifier::builder_with_provider(roots.clone(), provider()).build();
    let verifier = verifier.map_err(|error| fails(&error))?;
    let client = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(VERSIONS)
        .map_err(|error| fails(&error))?
        .with_webpki_verifier(verifier.clone());
    let Some(NodeTlsFiles { certificate: certificate_path, key: key_path, node }) = &files.own
    else {
        let mut client = client.with_no_client_auth();
        client.alpn_protocols = vec![HTTP_2.to_vec()];
        return Ok(Loaded { client: Arc::new(client), own: None, bytes });
    };

    let chain = certificates(certificate_path, next())?;
    verify_own_chain(&verifier, &chain, node).map_err(|error| {
        let key = hex::encode(node);
        content_error(
            certificate_path,
            format!("{error}; this coordinator needs: matrixai certs node {key} --host …"),
        )
    })?;
    let key =
        PrivateKeyDer::from_pem_slice(next()).map_err(|error| content_error(key_path, error))?;
    // This call also rejects a private key that does not match the certificate.
    let key = CertifiedKey::from_der(chain, key, &provider())
        .map_err(|error| content_error(key_path, error))?;
    // The gRPC server presents the authorities too, from which `login` picks one by fingerprint.
    let mut grpc_key = key.clone();
    grpc_key.cert.extend(authorities.into_iter().filter(|one| !key.cert.contains(one)));
    let key = Arc::new(key);
    let mut client =
        client.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key.clone())));
    client.alpn_protocols = vec![HTTP_2.to_vec()];
    let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider())
        .allow_unauthenticated()
        .build();
    let mut grpc = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(VERSIONS)
        .map_err(|error| fails(&error))?
        .with_client_cert_verifier(verifier.map_err(|error| fails(&error))?)
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(grpc_key)));
    grpc.alpn_protocols = vec![HTTP_2.to_vec()];
    Ok(Loaded {
        client: Arc::new(client),
        own: Some(OwnIdentity { grpc: Arc::new(grpc), key }),
        bytes,
    })
}

/// Checks that peers will currently accept this chain for the node, so that the problem is reported
/// here rather than by every peer.
fn verify_own_chain(
    verifier: &WebPkiServerVerifier,
    chain: &[CertificateDer<'static>],
    node: &[u8; 32],
) -> Result<(), rustls::Error> {
    let (first, intermediates) =
        chain.split_first().ok_or(rustls::Error::NoCertificatesPresented)?;
    let name = ServerName::try_from(node_name(node))
        .map_err(|error| rustls::Error::General(error.to_string()))?;
    verifier.verify_server_cert(first, intermediates, &name, &[], UnixTime::now()).map(|_| ())
}

pub(crate) fn certificates(
    path: &Path,
    pem: &[u8],
) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    let found = found.map_err(|error| content_error(path, error))?;
    if found.is_empty() {
        return Err(content_error(path, "holds no certificate in PEM"));
    }
    Ok(found)
}

pub(crate) fn content_error(path: &Path, error: impl fmt::Display) -> TlsError {
    TlsError::Content { path: path.to_owned(), what: error.to_string() }
}
