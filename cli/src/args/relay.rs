//! The options of `relay`, which runs a relay without a coordinator.

use clap::Args;
use std::{net::SocketAddr, path::PathBuf};

#[derive(Debug, Args)]
pub(crate) struct RelayArgs {
    /// Listen address, whose port is used for both TCP and UDP. Without a certificate it must be on
    /// loopback.
    #[arg(long, value_name = "IP:PORT", default_value = "0.0.0.0:7690")]
    pub(crate) listen: SocketAddr,
    /// Certificate (PEM) from `certs relay`. Renewed files are reloaded within 30 s.
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    pub(crate) tls_cert: Option<PathBuf>,
    /// Private key (PEM) of the certificate.
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    pub(crate) tls_key: Option<PathBuf>,
    /// Rate in Mbit/s that all relayed streams of one account share, in each direction.
    #[arg(long, value_name = "RATE", default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..=30_000))]
    pub(crate) account_mbit_per_s: u32,
    /// Exit when standard input closes.
    #[arg(long, hide = true)]
    pub(crate) exit_with_parent: bool,
}
