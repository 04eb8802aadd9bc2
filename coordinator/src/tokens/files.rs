//! The certificates that a coordinator manages itself, in the subdirectory `certs` of its data
//! directory. The CA's files have the names that `matrixai certs` uses, so that command works on
//! the same directory.

use crate::data_dir::{self, DataDirError, PRIVATE, PUBLIC};
use matrixai_transport::authority::{self, Authority, IssueError};
use serde::{Serialize, de::DeserializeOwned};
use std::{
    fs,
    path::{Path, PathBuf},
};

/// The lifetime of the CA and of the certificates that it issues. Nothing renews a certificate
/// unattended, so a shorter lifetime would stop the cluster without warning.
pub(crate) const CERTIFICATE_DAYS: u32 = 3_650;

/// The reason that a join token or a managed certificate cannot be issued or used.
#[derive(Debug, thiserror::Error)]
pub enum TokenError {
    /// A file in the data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// A key or a certificate cannot be created.
    #[error(transparent)]
    Certificate(#[from] IssueError),
    /// The request is not allowed. The message includes the remedy.
    #[error("{0}")]
    Refused(String),
}

/// The paths of the managed TLS files.
#[derive(Debug)]
pub(crate) struct ManagedFiles {
    pub(crate) ca: PathBuf,
    /// The CA's private key, which only an issuer has.
    pub(crate) ca_key: PathBuf,
    pub(crate) cert: PathBuf,
    pub(crate) key: PathBuf,
}

impl ManagedFiles {
    pub(crate) fn of(data: &Path) -> Self {
        let [ca, ca_key, cert, key] = ["ca.pem", "ca.key", "coordinator.pem", "coordinator.key"]
            .map(|name| data.join("certs").join(name));
        Self { ca, ca_key, cert, key }
    }

    /// Creates a CA. Its key is written last, so an interrupted attempt is repeated.
    pub(crate) fn create_authority(&self) -> Result<(), TokenError> {
        let (_, issued) = Authority::create(CERTIFICATE_DAYS)?;
        write(&self.ca, issued.certificate.as_bytes(), PUBLIC)?;
        Ok(write(&self.ca_key, issued.key.as_bytes(), PRIVATE)?)
    }

    /// Loads the CA from its private key.
    pub(crate) fn authority(&self) -> Result<Authority, DataDirError> {
        let pem = read_text(&self.ca_key)?.unwrap_or_default();
        Authority::from_key(&pem).map_err(|error| invalid(&self.ca_key, &error))
    }

    /// Returns the certificate (DER) of the CA whose key is here, if the file `trusted` contains it.
    pub(crate) fn authority_certificate(&self, trusted: &Path) -> Option<Vec<u8>> {
        let (key, trusted) = (read_text(&self.ca_key).ok()??, read_text(trusted).ok()??);
        authority::certificate_of_key(&key, &trusted)
    }

    /// Whether this coordinator's certificate comes from a CA in the file `trusted` whose key is not
    /// here, as it does during and after the replacement of the CA.
    pub(crate) fn is_certified_by_another_authority(&self, trusted: &Path) -> bool {
        let issuer =
            || authority::issuer_of(&read_text(&self.cert).ok()??, &read_text(trusted).ok()??);
        issuer().is_some_and(|issuer| Some(issuer) != self.authority_certificate(trusted))
    }

    /// Returns the public half of this coordinator's TLS key, which is created on first use.
    pub(crate) fn public_key(&self) -> Result<Vec<u8>, TokenError> {
        let pem = match read_text(&self.key)? {
            Some(pem) => pem,
            None => {
                let pem = authority::generate_key()?;
                write(&self.key, pem.as_bytes(), PRIVATE)?;
                pem
            }
        };
        Ok(authority::public_key(&pem).map_err(|error| invalid(&self.key, &error))?)
    }
}

/// Reads a text file, or returns `None` if it does not exist.
pub(crate) fn read_text(path: &Path) -> Result<Option<String>, DataDirError> {
    Ok(data_dir::read(path)?.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()))
}

/// Reads a JSON file, or returns `None` if it does not exist.
pub(crate) fn read_json<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, DataDirError> {
    let Some(bytes) = data_dir::read(path)? else { return Ok(None) };
    serde_json::from_slice(&bytes).map(Some).map_err(|error| invalid(path, &error))
}

/// Durably replaces a JSON file that holds no secret.
pub(crate) fn write_json(path: &Path, value: &impl Serialize) -> Result<(), DataDirError> {
    write(path, &serde_json::to_vec(value).map_err(|error| invalid(path, &error))?, PUBLIC)
}

/// Durably replaces a file, and creates its directory if necessary.
pub(crate) fn write(path: &Path, bytes: &[u8], mode: u32) -> Result<(), DataDirError> {
    let directory = path.parent().unwrap_or(path);
    fs::create_dir_all(directory).map_err(data_dir::io_error("create directory", directory))?;
    data_dir::write(path, bytes, mode)
}

fn invalid(path: &Path, error: &dyn std::error::Error) -> DataDirError {
    DataDirError::Foreign { path: path.to_owned(), what: format!("is not valid: {error}") }
}
