//! A web server's own certificate, which any CA may have issued. Browsers are its only clients, so
//! it need not name a node key. Like the cluster's certificates, it is reloaded periodically.

use crate::certificates::{
    TlsError, WEB_VERSIONS, certificates, content_error, permissions, provider, read_file,
    refresh_periodically,
};
use rustls::{
    ServerConfig,
    pki_types::{PrivateKeyDer, pem::PemObject as _},
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};
use std::{
    fmt,
    path::{Path, PathBuf},
    sync::{Arc, PoisonError, RwLock},
};

/// The newest valid contents of a certificate file and its key file.
pub struct WebCertificate {
    certificate: PathBuf,
    key: PathBuf,
    current: RwLock<Arc<CertifiedKey>>,
}

impl WebCertificate {
    /// Loads a certificate chain and its private key (PEM).
    ///
    /// # Errors
    /// Returns a [`TlsError`] that names the file and its problem.
    pub fn read(certificate: &Path, key: &Path) -> Result<Arc<Self>, TlsError> {
        let current = RwLock::new(load(certificate, key)?);
        Ok(Arc::new(Self { certificate: certificate.to_owned(), key: key.to_owned(), current }))
    }

    /// Reloads the files and returns whether the certificate changed.
    ///
    /// # Errors
    /// Fails like [`WebCertificate::read`], in which case the current certificate stays in use.
    pub fn refresh(&self) -> Result<bool, TlsError> {
        let loaded = load(&self.certificate, &self.key)?;
        let mut current = self.current.write().unwrap_or_else(PoisonError::into_inner);
        let has_changed = current.cert != loaded.cert;
        *current = loaded;
        Ok(has_changed)
    }

    /// Reloads the files periodically, for as long as the async runtime runs.
    pub async fn watch(self: Arc<Self>) {
        let files = self.certificate.display().to_string();
        refresh_periodically(files, move || self.refresh()).await;
    }

    /// Returns a TLS configuration that always presents the newest certificate. The web server sets
    /// the ALPN protocols.
    ///
    /// # Errors
    /// Fails if the cryptography library does not support TLS 1.2 and 1.3.
    pub fn server_config(self: Arc<Self>) -> Result<ServerConfig, TlsError> {
        let config = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(WEB_VERSIONS)
            .map_err(|error| content_error(&self.certificate, error))?;
        Ok(config.with_no_client_auth().with_cert_resolver(self))
    }
}

impl ResolvesServerCert for WebCertificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.current.read().unwrap_or_else(PoisonError::into_inner).clone())
    }
}

impl fmt::Debug for WebCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WebCertificate")
            .field("certificate", &self.certificate)
            .finish_non_exhaustive()
    }
}

/// Reads a key file, which its group may read too. ACME clients and systemd's credentials give a
/// service its key in that way, because the file stays root's.
fn read_key(path: &Path) -> Result<Vec<u8>, TlsError> {
    if permissions(path)? & 0o027 != 0 {
        let what = "the private key is open to all users, or its group can change it: run chmod \
                    640 or chmod 600 on it";
        return Err(content_error(path, what));
    }
    read_file(path)
}

fn load(certificate: &Path, key: &Path) -> Result<Arc<CertifiedKey>, TlsError> {
    let chain = certificates(certificate, &read_file(certificate)?)?;
    let private = PrivateKeyDer::from_pem_slice(&read_key(key)?)
        .map_err(|error| content_error(key, error))?;
    let certified = CertifiedKey::from_der(chain, private, &provider()).map_err(|error| {
        content_error(key, format!("is not a usable key for {} ({error})", certificate.display()))
    })?;
    Ok(Arc::new(certified))
}
