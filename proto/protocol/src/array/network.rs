//! The networks over which the tasks of a gang reach each other.

use serde::{Deserialize, Serialize};

/// The maximum number of machines that connect to each other before a gang starts, and therefore of
/// machines in a private network. Their 120 links fit into one account's share of a relay.
pub const MESH_MACHINES_MAX: usize = 16;

/// The network that a gang asks for. Variants are serialised by index, so a new one must go last.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum GangNetwork {
    /// The hosts' network if the machines reach each other and their owners allow it, and
    /// otherwise a private one.
    #[default]
    Automatic,
    /// The tasks use their machines' own networks.
    Host,
    /// The tasks' containers get a network of their own, which the workers carry between machines.
    Private,
}

impl GangNetwork {
    /// Returns the network's name on the wire and in job files, which is empty for the default.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Automatic => "",
            Self::Host => "host",
            Self::Private => "private",
        }
    }

    /// Returns the network with this name.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        [Self::Automatic, Self::Host, Self::Private].into_iter().find(|one| one.as_str() == name)
    }
}
