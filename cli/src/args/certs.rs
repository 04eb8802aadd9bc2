//! Arguments of the `certs` subcommands.

use clap::Subcommand;
use matrixai_client::duration::days;
use std::path::PathBuf;

#[derive(Debug, Subcommand)]
pub(crate) enum CertsCommand {
    /// Create a certificate authority (CA).
    ///
    /// This writes DIR/ca.pem, which every client and server needs, and the signing key DIR/ca.key,
    /// which must stay on this machine.
    Ca {
        /// Directory in which to store the CA.
        #[arg(long, default_value = "certs")]
        dir: PathBuf,
        /// Validity period of the CA certificate, e.g. 365d.
        #[arg(long = "valid", alias = "days", value_name = "TIME", default_value = "3650d", value_parser = days)]
        days: u32,
    },
    /// Create a coordinator's certificate, signed by the CA: DIR/node-….pem and DIR/node-….key.
    Node {
        /// Node key of the coordinator (64 hex digits), as printed by `matrixai coordinator key`.
        node_key: String,
        /// Host names and IP addresses of the coordinator, comma-separated.
        #[arg(long = "host", required = true, value_delimiter = ',')]
        hosts: Vec<String>,
        /// Directory that contains the CA and receives the new certificate.
        #[arg(long, default_value = "certs")]
        dir: PathBuf,
        /// Validity period of the certificate, e.g. 90d.
        #[arg(long = "valid", alias = "days", value_name = "TIME", default_value = "365d", value_parser = days)]
        days: u32,
    },
    /// Create the certificate of a `matrixai relay`, signed by the CA: DIR/relay.pem and
    /// DIR/relay.key.
    Relay {
        /// Host names and IP addresses of the relay, comma-separated.
        #[arg(long = "host", required = true, value_delimiter = ',')]
        hosts: Vec<String>,
        /// Directory that contains the CA and receives the new certificate.
        #[arg(long, default_value = "certs")]
        dir: PathBuf,
        /// Validity period of the certificate, e.g. 90d.
        #[arg(long = "valid", value_name = "TIME", default_value = "365d", value_parser = days)]
        days: u32,
    },
}
