//! The `certs` subcommands, which create a certificate authority and the certificates of
//! coordinators and relays.
//! Existing files are never overwritten.

use crate::{
    args::CertsCommand,
    output::{self, Format},
};
use matrixai_client::{Error, ErrorKind, Result};
use matrixai_platform::fs::open;
use matrixai_transport::{
    Certificates, NodeTlsFiles, TlsFiles,
    authority::{Authority, IssueError, IssuedCertificate},
};
use serde_json::json;
use std::{
    fs,
    io::Write as _,
    net::IpAddr,
    path::{Path, PathBuf},
};

const PRIVATE: u32 = 0o600;
const PUBLIC: u32 = 0o644;
/// The maximum length of a host name and, below, of one of its labels, in bytes (RFC 1035).
const NAME_BYTES_MAX: usize = 253;
const LABEL_BYTES_MAX: usize = 63;
/// The number of node key digits in the names of a coordinator's certificate files.
const NAME_DIGITS: usize = 8;

pub(crate) fn run(subcommand: &CertsCommand, format: Format) -> Result<()> {
    match subcommand {
        CertsCommand::Ca { dir, days } => {
            let (_, issued) = Authority::create(*days).map_err(|error| issue_error(&error))?;
            let (certificate, key) = (dir.join("ca.pem"), dir.join("ca.key"));
            write(&certificate, &key, &issued)?;
            show(
                format,
                &certificate,
                &key,
                "Every client and server needs ca.pem. Keep ca.key secret: anyone who has it can \
                 impersonate any coordinator.",
            );
        }
        CertsCommand::Node { node_key, hosts, dir, days } => {
            let node = matrixai_client::convert::hash(node_key)
                .ok()
                .and_then(|bytes| <[u8; 32]>::try_from(bytes).ok())
                .ok_or_else(|| {
                    Error::usage(format!("`{node_key}` is not a node key: expected 64 hex digits"))
                })?;
            let issued = issue(dir, &node, hosts, *days)?;
            let name = format!("node-{}", hex::encode(node).get(..NAME_DIGITS).unwrap_or_default());
            let (certificate, key) =
                (dir.join(format!("{name}.pem")), dir.join(format!("{name}.key")));
            write(&certificate, &key, &issued)?;
            let own = NodeTlsFiles { certificate: certificate.clone(), key: key.clone(), node };
            // Load the files as a coordinator would, which detects a ca.key that does not belong to
            // ca.pem.
            if let Err(error) =
                Certificates::read(TlsFiles { ca: dir.join("ca.pem"), own: Some(own) })
            {
                // Remove the unusable files that were just created.
                let _ = fs::remove_file(&certificate).and_then(|()| fs::remove_file(&key));
                return Err(Error::usage(format!(
                    "a certificate signed with {} cannot be used: {error}",
                    dir.join("ca.key").display()
                )));
            }
            show(
                format,
                &certificate,
                &key,
                "Start the coordinator with both files and ca.pem: --tls-cert, --tls-key and \
                 --tls-ca.",
            );
        }
        CertsCommand::Relay { hosts, dir, days } => {
            // No coordinator has this node key, so a relay cannot pose as one.
            let issued = issue(dir, &[0; 32], hosts, *days)?;
            let (certificate, key) = (dir.join("relay.pem"), dir.join("relay.key"));
            write(&certificate, &key, &issued)?;
            let usage = "Start `matrixai relay` with both files: --tls-cert and --tls-key.";
            show(format, &certificate, &key, usage);
        }
    }
    Ok(())
}

/// Issues a certificate with the CA's key in `dir`.
fn issue(dir: &Path, node: &[u8; 32], hosts: &[String], days: u32) -> Result<IssuedCertificate> {
    if let Some(invalid) = hosts.iter().find(|host| !is_host(host)) {
        return Err(Error::usage(format!(
            "--host `{invalid}` is neither a host name nor an address"
        )));
    }
    let ca_key = dir.join("ca.key");
    let pem = fs::read_to_string(&ca_key)
        .map_err(|error| Error::local(&format!("read {}", ca_key.display()), error))?;
    let authority = Authority::from_key(&pem).map_err(|error| {
        Error::usage(format!("{} is not a private key: {error}", ca_key.display()))
    })?;
    authority.issue(node, hosts, days).map_err(|error| issue_error(&error))
}

/// Whether `host` is an IP address or a valid host name (RFC 1123).
fn is_host(host: &str) -> bool {
    let of_label = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
    let is_label = |label: &str| {
        (1..=LABEL_BYTES_MAX).contains(&label.len())
            && label.bytes().all(of_label)
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    host.parse::<IpAddr>().is_ok()
        || (host.len() <= NAME_BYTES_MAX && host.split('.').all(is_label))
}

fn show(format: Format, certificate: &Path, key: &Path, what: &str) {
    output::show(format, &json!({ "certificate": certificate, "key": key }), || {
        format!("{}\n{}\n{what}", certificate.display(), key.display())
    });
}

/// Writes a certificate and its key, neither of which may exist yet.
fn write(certificate: &Path, key: &Path, issued: &IssuedCertificate) -> Result<()> {
    if let Some(existing) = [certificate, key].into_iter().find(|path| path.exists()) {
        let what = format!(
            "{} exists already and is not replaced: move it away, or name another --dir",
            existing.display()
        );
        return Err(Error::new(ErrorKind::Local, what));
    }
    create_file(key, &issued.key, PRIVATE)?;
    create_file(certificate, &issued.certificate, PUBLIC)
}

fn create_file(path: &Path, text: &str, mode: u32) -> Result<()> {
    let action = format!("write {}", path.display());
    let failed = |error| Error::local(&action, error);
    let folder = path.parent().map_or_else(|| PathBuf::from("."), Path::to_owned);
    fs::create_dir_all(&folder).map_err(failed)?;
    let mut file =
        open(fs::OpenOptions::new().write(true).create_new(true), path, mode).map_err(failed)?;
    file.write_all(text.as_bytes()).and_then(|()| file.sync_all()).map_err(failed)
}

fn issue_error(error: &IssueError) -> Error {
    Error::usage(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::is_host;

    #[test]
    fn hosts_are_names_or_addresses() {
        for host in ["localhost", "c1.example.org", "10.0.0.1", "::1", "a-b"] {
            assert!(is_host(host), "{host}");
        }
        let (label, name) = ("a".repeat(64), "a.".repeat(130) + "a");
        for host in ["", "a b", "10.0.0.0/8", "a..b", "-a", "a-.b", "a:1", &label, &name] {
            assert!(!is_host(host), "{host}");
        }
    }
}
