//! Pulling layers that a stranger names, without letting him steer requests into the machine's own networks.

use crate::{
    digest::Digest,
    error::{ImageError, fail, quoted},
    http::{self, Guard, Http},
    name::{self, Repository},
    network::Network,
    registry::{Patience, Registry},
    retry::Pause,
};
use std::io::Read;

/// What a worker pulls with: anonymous, and never through a proxy, whose look-ups could not be checked.
#[derive(Debug, Clone)]
pub struct Puller {
    registries: Vec<String>,
    guard: Guard,
    pause: Pause,
}

impl Puller {
    /// `registries` are those that the machine's owner lists, `open` the networks that he exempts from [`crate::closed_networks`].
    pub fn new(registries: &[String], open: &[Network]) -> Self {
        let registries: Vec<_> = registries.iter().map(|registry| name::registry_name(registry)).collect();
        let exempt = registries
            .iter()
            .filter_map(|registry| Repository { registry: registry.clone(), name: String::new() }.origin().parse().ok())
            .map(|url| http::endpoint(&url))
            // Whoever controls a name could point it anywhere; an address is the owner's own word.
            .filter(|(host, _)| host == "localhost" || name::address(host).is_some())
            .collect();
        Self { registries, guard: Guard { open: open.to_vec(), exempt }, pause: Pause::default() }
    }

    /// The same puller with another way to wait between retries.
    #[must_use]
    pub fn pausing(&self, pause: Pause) -> Self {
        Self { pause, ..self.clone() }
    }

    /// The first `bytes` bytes of a blob, resumed where a connection breaks. They are not hashed: [`crate::unpack`] does that.
    /// Transient failures are retried while the blob is read, and [`crate::is_transient`] recognises the error if they last.
    ///
    /// # Errors
    /// If the registry is not listed, the name is malformed, the registry refuses, or a connection would go to a closed network.
    pub fn blob(
        &self,
        repository: &Repository,
        digest: &Digest,
        bytes: u64,
    ) -> Result<Box<dyn Read + Send>, ImageError> {
        repository.check()?;
        let registry = name::registry_name(&repository.registry);
        if !self.registries.contains(&registry) {
            fail!("this machine does not pull from {}: its owner has not listed that registry", quoted(&registry));
        }
        let repository = Repository { registry, name: repository.name.clone() };
        let http = Http::guarded(self.guard.clone());
        Registry::new(&repository, http, None, self.pause.clone(), Patience::Full)?.blob(digest, bytes)
    }
}
