//! Chooses a gang's network. Every machine applies this rule to the same announcements, which
//! include its own, so no other machine can make it grant more than its owner allows.

use prost::Message;

/// The networks that one machine can give the gang, and how to test its host's.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Announcement {
    /// Whether both the job and the machine's owner accept the host's network.
    #[prost(bool, tag = "1")]
    pub(crate) allows_host: bool,
    /// Whether the job accepts a private network, and the machine can provide one.
    #[prost(bool, tag = "2")]
    pub(crate) allows_private: bool,
    /// Whether the job's owner pays for the machine.
    #[prost(bool, tag = "3")]
    pub(crate) is_rented: bool,
    /// The host and the TCP port at which the machine answers with `token`.
    #[prost(string, tag = "4")]
    pub(crate) host: String,
    #[prost(uint32, tag = "5")]
    pub(crate) port: u32,
    #[prost(bytes = "vec", tag = "6")]
    pub(crate) token: Vec<u8>,
    /// Whether the machine has reached the hosts of all others, once it has tried.
    #[prost(bool, optional, tag = "7")]
    pub(crate) reaches_all: Option<bool>,
}

/// The network on which a gang runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ChosenNetwork {
    Host,
    Private,
}

/// Returns the network for machines with these announcements, or the reason why there is none.
pub(super) fn choose(machines: &[Announcement]) -> Result<ChosenNetwork, String> {
    let all = |has: fn(&Announcement) -> bool| machines.iter().all(has);
    if all(|of| of.allows_host && of.reaches_all == Some(true)) {
        Ok(ChosenNetwork::Host)
    } else if all(|of| of.allows_private) {
        Ok(ChosenNetwork::Private)
    } else if all(may_skip_the_check) {
        Ok(ChosenNetwork::Host)
    } else if all(|of| of.allows_host) {
        Err("their hosts do not reach each other, so use --network private".to_owned())
    } else {
        Err("they provide no kind of network in common".to_owned())
    }
}

/// Returns the network for a machine that has no link to the machine of `task`.
pub(super) fn without_links(own: &Announcement, task: u32) -> Result<ChosenNetwork, String> {
    may_skip_the_check(own).then_some(ChosenNetwork::Host).ok_or_else(|| {
        format!("the machine of task {task} is reachable neither directly nor through a relay")
    })
}

/// The check protects money. It does not keep a gang from machines that cost nothing, because their
/// firewalls may pass just the ports that its programs use.
const fn may_skip_the_check(machine: &Announcement) -> bool {
    machine.allows_host && !machine.is_rented
}

#[cfg(test)]
mod tests {
    use super::*;
    use ChosenNetwork::{Host, Private};

    /// Parses a machine from letters: `h`ost allowed, `r`eaches all, `p`rivate allowed, `$` rented.
    fn machine(letters: &str) -> Announcement {
        Announcement {
            allows_host: letters.contains('h'),
            allows_private: letters.contains('p'),
            is_rented: letters.contains('$'),
            reaches_all: Some(letters.contains('r')),
            ..Announcement::default()
        }
    }

    #[test]
    fn the_host_network_needs_every_owners_consent_and_a_check_if_it_is_paid_for() {
        for (machines, expected) in [
            (["hrp$", "hrp$"], Some(Host)),
            (["hrp", "hp"], Some(Private)),
            (["hrp", "rp"], Some(Private)),
            (["h", "h"], Some(Host)),
            (["hr", "h$"], None),
            (["hr", "rp"], None),
        ] {
            assert_eq!(choose(&machines.map(machine)).ok(), expected, "{machines:?}");
        }
        let unlinked = ["hp", "hp$", "p"].map(|own| without_links(&machine(own), 0).ok());
        assert_eq!(unlinked, [Some(Host), None, None]);
    }
}
