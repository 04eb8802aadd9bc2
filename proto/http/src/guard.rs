//! Keeps the requests of untrusted jobs out of the host's own networks (SSRF).

use crate::{
    network::{Network, blocked_networks},
    redirect::endpoint,
};
use std::{io, net::SocketAddr};
use ureq::{
    config::Config,
    http::Uri,
    unversioned::{
        resolver::{DefaultResolver, ResolvedSocketAddrs, Resolver},
        transport::NextTimeout,
    },
};

/// A resolver that returns only addresses that untrusted jobs may reach. The client dials exactly
/// the checked addresses, which defeats DNS rebinding. A refusal is an I/O error of the kind
/// `PermissionDenied`.
#[derive(Debug, Clone)]
pub struct AddressGuard {
    /// The networks that are exempt from [`blocked_networks`].
    pub open: Vec<Network>,
    /// The host and port pairs that are exempt from the check for blocked networks.
    pub exempt: Vec<(String, u16)>,
}

impl AddressGuard {
    fn allows(&self, closed: &[Network], address: &SocketAddr) -> bool {
        let within =
            |networks: &[Network]| networks.iter().any(|network| network.contains(address.ip()));
        within(&self.open) || !within(closed)
    }
}

impl Resolver for AddressGuard {
    fn resolve(
        &self,
        url: &Uri,
        config: &Config,
        timeout: NextTimeout,
    ) -> Result<ResolvedSocketAddrs, ureq::Error> {
        let all = DefaultResolver::default().resolve(url, config, timeout)?;
        if self.exempt.contains(&endpoint(url)) {
            return Ok(all);
        }
        let closed = blocked_networks();
        let mut allowed = self.empty();
        all.iter()
            .filter(|address| self.allows(&closed, address))
            .for_each(|address| allowed.push(*address));
        if allowed.is_empty() {
            let reason = "its address is in a network that is closed to jobs, unless the \
                          machine's owner allows that network";
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, reason).into());
        }
        Ok(allowed)
    }
}
