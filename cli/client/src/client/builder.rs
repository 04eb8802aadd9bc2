//! The options with which a client connects.

use super::{Client, rpc};
use crate::{Observer, Result, Silent, cache::cache_dir};
use matrixai_transport::Dialer;
use std::{path::PathBuf, sync::Arc};

/// The options of a connection to a cluster. [`Client::builder`] creates a builder.
#[derive(Debug)]
#[must_use]
pub struct ClientBuilder {
    addresses: Vec<String>,
    transport: Transport,
    observer: Arc<dyn Observer>,
}

/// The source of a connection's TLS settings.
#[derive(Debug)]
enum Transport {
    CaFile(PathBuf),
    Dialer(Dialer),
}

impl Client {
    /// Starts to configure a connection to the coordinators at these `host:port` addresses.
    pub fn builder(addresses: impl IntoIterator<Item = impl Into<String>>) -> ClientBuilder {
        ClientBuilder {
            addresses: addresses.into_iter().map(Into::into).collect(),
            transport: Transport::Dialer(Dialer::default()),
            observer: Arc::new(Silent),
        }
    }
}

impl ClientBuilder {
    /// Uses TLS and trusts the cluster's CA certificate in this PEM file. Without TLS, a client
    /// connects only to loopback addresses.
    pub fn tls_ca(self, file: impl Into<PathBuf>) -> Self {
        Self { transport: Transport::CaFile(file.into()), ..self }
    }

    /// Uses an existing dialer, with its TLS settings, instead of [`Self::tls_ca`].
    pub fn dialer(self, dialer: Dialer) -> Self {
        Self { transport: Transport::Dialer(dialer), ..self }
    }

    /// Reports notices and progress to this observer. By default they are ignored.
    pub fn observer(self, observer: impl Observer + 'static) -> Self {
        Self { observer: Arc::new(observer), ..self }
    }

    /// Connects to the first coordinator that answers.
    ///
    /// # Errors
    /// Fails if an address or the CA certificate is invalid, if no coordinator answers, or with the
    /// name `no_cluster` if the coordinator is not part of a cluster yet.
    pub async fn connect(self) -> Result<Client> {
        let dialer = match self.transport {
            Transport::CaFile(file) => rpc::dialer(Some(&file))?,
            Transport::Dialer(dialer) => dialer,
        };

        Client::unconnected(&self.addresses, dialer, cache_dir(), self.observer)?.connected().await
    }
}
