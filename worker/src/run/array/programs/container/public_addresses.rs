//! The public addresses from which coordinators see this worker connect. Behind NAT such an address
//! is the router's, and many routers serve their administration pages there to requests from
//! inside. Containers, image pulls and bucket URLs must therefore not reach it.

use matrixai_files::{ORDINARY, Replacement, Survives};
use matrixai_images::Network;
use std::{collections::VecDeque, io, net::IpAddr, path::PathBuf};

/// The number of recent addresses that stay blocked. Coordinators may see different ones, and an
/// earlier one may return.
const ADDRESSES_MAX: usize = 16;

/// The networks that are blocked in addition to those in the host's routing tables.
#[derive(Debug)]
pub(super) struct PublicAddresses {
    /// The file with the list of blocked networks, which the containers' shim processes reread
    /// every second, if the machine has containers.
    file: Option<PathBuf>,
    /// The networks that the setting `containers.closed_networks` blocks.
    configured: Vec<Network>,
    /// The worker's public addresses as reported by coordinators, oldest first.
    observed: VecDeque<Network>,
}

impl PublicAddresses {
    pub(super) fn new(file: Option<PathBuf>, configured: &[Network]) -> Self {
        Self { file, configured: configured.to_vec(), observed: VecDeque::new() }
    }

    /// Blocks an address that a coordinator has reported. Returns whether it is new.
    pub(super) fn block(&mut self, address: IpAddr) -> io::Result<bool> {
        let network: Network = address.to_string().parse().map_err(io::Error::other)?;
        let is_new = !self.observed.contains(&network);
        self.observed.retain(|known| *known != network);
        self.observed.push_back(network);
        if self.observed.len() > ADDRESSES_MAX {
            self.observed.pop_front();
        }
        self.publish().map(|()| is_new)
    }

    /// Applies the blocked networks to this process, and writes them for the containers.
    pub(super) fn publish(&self) -> io::Result<()> {
        let all: Vec<Network> = self.configured.iter().chain(&self.observed).copied().collect();
        let text: String = all.iter().map(|network| format!("{network}\n")).collect();
        Network::set_extra_blocked(all);
        // Replace the file atomically, so that a shim never reads a partial list.
        let Some(file) = &self.file else { return Ok(()) };
        let replacement = Replacement::through(file, file.with_extension("next"), ORDINARY)?;
        replacement.commit_bytes(text.as_bytes(), Survives::Kill).map(drop)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn recent_addresses_and_configured_networks_stay_blocked() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("closed");
        let mut addresses =
            PublicAddresses::new(Some(file.clone()), &["198.51.100.0/24".parse().unwrap()]);
        let mut block = |last: u8| addresses.block(IpAddr::from([203, 0, 113, last])).unwrap();
        assert!((1..=16).all(&mut block));
        assert!(!block(1) && block(17));
        let text = fs::read_to_string(file).unwrap();
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(
            lines[..2],
            ["198.51.100.0/24", "203.0.113.3/32"],
            "the address that was seen longest ago is dropped"
        );
        assert_eq!(lines[15..], ["203.0.113.1/32", "203.0.113.17/32"]);
    }
}
