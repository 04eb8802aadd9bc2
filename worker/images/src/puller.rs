//! Pulls layers named by untrusted users, without letting them direct requests into the machine's
//! own networks (SSRF).

use crate::{
    digest::Digest,
    error::{ImageError, fail, quoted},
    http::REDIRECTS,
    name::{self, Repository},
    registry::{Registry, RetryPolicy},
    retry::RetrySleep,
};
use matrixai_http::{AddressGuard, HttpClient, Network, endpoint};
use std::io::Read;

/// The worker's registry client. It is anonymous and never uses a proxy, whose DNS lookups could
/// not be checked.
#[derive(Debug, Clone)]
pub struct Puller {
    registries: Vec<String>,
    guard: AddressGuard,
    pause: RetrySleep,
}

impl Puller {
    /// Creates a puller. `registries` are those that the machine's owner allows, and `open` lists
    /// the networks exempt from [`crate::blocked_networks`].
    pub fn new(registries: &[String], open: &[Network]) -> Self {
        let registries: Vec<_> =
            registries.iter().map(|registry| name::registry_name(registry)).collect();
        let exempt = registries
            .iter()
            .filter_map(|registry| {
                Repository { registry: registry.clone(), name: String::new() }.origin().parse().ok()
            })
            .map(|url| endpoint(&url))
            // Exempt only `localhost` and IP literals, which the owner chose. Whoever controls a
            // DNS name could point it anywhere.
            .filter(|(host, _)| host == "localhost" || name::address(host).is_some())
            .collect();
        Self {
            registries,
            guard: AddressGuard { open: open.to_vec(), exempt },
            pause: RetrySleep::default(),
        }
    }

    /// Returns a copy of this puller that waits between retries with `pause`.
    #[must_use]
    pub fn with_retry_sleep(&self, pause: RetrySleep) -> Self {
        Self { pause, ..self.clone() }
    }

    /// Opens the first `bytes` bytes of a blob, resuming if the connection breaks. The digest is
    /// verified later, by [`crate::unpack`]. Transient failures are retried while the blob is read,
    /// and [`crate::is_transient`] recognises the error if they persist.
    ///
    /// # Errors
    /// Fails if the registry is not allowed, the name is malformed, the registry refuses, or a
    /// connection would go to a blocked network.
    pub fn blob(
        &self,
        repository: &Repository,
        digest: &Digest,
        bytes: u64,
    ) -> Result<Box<dyn Read + Send>, ImageError> {
        repository.check()?;
        let registry = name::registry_name(&repository.registry);
        if !self.registries.contains(&registry) {
            fail!(
                "this machine does not pull from {}: its owner has not listed that registry",
                quoted(&registry)
            );
        }
        let repository = Repository { registry, name: repository.name.clone() };
        let http = HttpClient::guarded(REDIRECTS, self.guard.clone());
        Registry::new(&repository, http, None, self.pause.clone(), RetryPolicy::Full)?
            .blob(digest, bytes)
    }
}
