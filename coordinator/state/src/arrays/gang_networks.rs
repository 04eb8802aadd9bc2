//! The networks of gangs (`docs/decisions/0048-private-networks.md`): which machines can provide
//! them, and which machines may connect to each other.
//!
//! The ledger cannot know whether two machines reach each other. It places a gang on machines that
//! have at least one kind of network in common, and their workers then choose between the kinds.

use crate::{
    command::arrays::Abilities,
    ids::{JobId, MachineId},
    rows::{
        arrays::{GangMesh, TaskRequirements},
        machines::MachineRow,
    },
    state::State,
};
use matrixai_protocol::array::{GangNetwork, MESH_MACHINES_MAX};

/// A kind of network that a machine can give the tasks of a gang.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NetworkKind {
    Private,
    Host,
}

impl NetworkKind {
    /// The kinds in the order in which a placement tries them. Machines that can fall back to a
    /// private network are certain to connect.
    pub(super) const ALL: [Self; 2] = [Self::Private, Self::Host];

    /// Returns the maximum number of machines that this kind of network can connect.
    pub(super) const fn machines_max(self) -> usize {
        match self {
            Self::Private => MESH_MACHINES_MAX,
            Self::Host => usize::MAX,
        }
    }

    /// Returns whether the gang accepts this kind of network, and the machine provides it.
    pub(super) fn is_provided(
        self,
        state: &State,
        needs: &TaskRequirements<'_>,
        machine: &MachineRow,
    ) -> bool {
        let wanted = state.gang_network(needs.job);
        match self {
            Self::Private => {
                wanted != GangNetwork::Host
                    && state.custodies.get(&needs.job).is_some_and(|custody| custody.container)
                    && state.abilities(machine.id).contains(Abilities::PRIVATE_NETWORKS)
            }
            // The host's network needs the same permission as programs that run on the host.
            Self::Host => {
                wanted != GangNetwork::Private
                    && (!needs.runs_program
                        || machine.programs.allows(needs.owner == machine.owner))
            }
        }
    }
}

/// Returns the mesh of a running gang, or `None` if it has too many machines or one with an earlier
/// worker. Its tasks then use the hosts' network without a check.
pub(super) fn mesh(state: &State, job: JobId) -> Option<GangMesh> {
    let mut ends = Vec::new();
    for (_, lease) in state.array_leases(job) {
        if ends.len() == MESH_MACHINES_MAX
            || !state.abilities(lease.machine).contains(Abilities::STREAMS)
        {
            return None;
        }
        ends.push(lease.end);
    }
    ends.sort_unstable();
    Some(GangMesh { network: state.gang_network(job), ends })
}

/// Stores the network that a new gang has asked for.
pub(super) fn configure(state: &mut State, job: JobId, network: GangNetwork) {
    if network != GangNetwork::Automatic {
        state.arrays.gang_networks.insert(job, network);
    }
}

impl State {
    /// Returns the abilities that a machine's worker has declared.
    pub fn abilities(&self, machine: MachineId) -> Abilities {
        self.machines.abilities().get(&machine).copied().unwrap_or_default()
    }

    /// Returns the network that a gang has asked for.
    pub fn gang_network(&self, job: JobId) -> GangNetwork {
        self.arrays.gang_networks.get(&job).copied().unwrap_or_default()
    }

    /// Returns the end of a machine's range of a gang's tasks, if the machine holds the lease with
    /// this fencing token.
    pub fn gang_member(&self, job: JobId, attempt: u32, machine: MachineId) -> Option<u32> {
        self.arrays.rows.get(&job).filter(|row| row.spec.gang)?;
        let lease = self.arrays.leases.get(&(job, attempt))?;
        (lease.machine == machine).then_some(lease.end)
    }
}
