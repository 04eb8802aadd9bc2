//! Sets up the network of a gang's lease, before any of its tasks starts.

use super::{container::plan::ContainerPlan, dirs::OwnedDir, env::ArrayEnv, prepared::PreparedJob};
use crate::{
    agent::Array,
    mesh::{Announcement, ChosenNetwork, Mesh},
    run::{failure::Failure, job::Job},
};
use matrixai_container::{INTERFACE, Networking, PrivateNetwork, address_of, listen_for_devices};
use matrixai_protocol::array::GangNetwork;
use std::{io, sync::Arc};
use tokio::net::UnixDatagram;

/// The variables that tell PyTorch's back ends which interface to use. NCCL would otherwise prefer
/// the one that leads to the internet.
const INTERFACE_VARIABLES: [&str; 2] = ["GLOO_SOCKET_IFNAME", "NCCL_SOCKET_IFNAME"];

/// The network that the containers of a lease get.
#[derive(Debug)]
pub(super) enum LeaseNetwork {
    /// The job is not a gang, so its containers have the network of their plan.
    Planned,
    Host,
    /// A private network for this many tasks, whose devices are sent to a socket in the directory.
    Private {
        tasks: u32,
        socket_dir: OwnedDir,
        _mesh: Mesh,
    },
}

impl LeaseNetwork {
    /// Agrees on a network with the other machines of a gang. For a private network, this replaces
    /// the hosts in `array` with the tasks' addresses.
    pub(super) async fn establish(
        job: &Job,
        env: &ArrayEnv,
        array: &mut Array,
        prepared: &PreparedJob,
    ) -> Result<Self, Failure> {
        if !array.spec.gang || prepared.obstacle.is_some() {
            return Ok(Self::Planned);
        }
        let allows_host = env.programs.containers.allows_host(array);
        let Some((wanted, ends)) = array.mesh.as_deref() else {
            // The job may have been prepared for an earlier lease that had a mesh.
            let forbidden = || Failure::internal("this machine's network is closed to the gang");
            let is_allowed = allows_host || prepared.container.is_none();
            return is_allowed.then_some(Self::Host).ok_or_else(forbidden);
        };
        let own = Announcement {
            allows_host: *wanted != GangNetwork::Private && allows_host,
            allows_private: *wanted != GangNetwork::Host
                && prepared.container.is_some()
                && env.programs.containers.has_private_networks(),
            is_rented: array.agreement.is_some(),
            host: array.hosts.get(array.first as usize).cloned().unwrap_or_default(),
            ..Announcement::default()
        };
        let mut mesh = env.programs.meshes.join((array, &job.cipher), ends, own).await;
        let chosen = mesh.agree().await.map_err(Failure::Unreachable)?;
        tracing::info!(job = hex::encode(array.job), network = ?chosen, "a gang has connected");
        if chosen == ChosenNetwork::Host {
            return Ok(Self::Host);
        }
        let failed = |error: io::Error| {
            Failure::CannotStart(format!("a private network cannot be set up: {error}"))
        };
        let socket_dir = job.env.work_area.programs.create_private_dir('n').map_err(failed)?;
        let socket = listen_for_devices(&socket_dir.0).and_then(UnixDatagram::from_std);
        mesh.carry_packets(socket.map_err(failed)?);
        let tasks = array.spec.chunks().count();
        array.hosts = (0..tasks).map(|task| address_of(task).to_string()).collect();
        Ok(Self::Private { tasks, socket_dir, _mesh: mesh })
    }

    /// Returns the plan of the container in which this task runs.
    pub(super) fn plan_for(&self, task: u64, plan: &Arc<ContainerPlan>) -> Arc<ContainerPlan> {
        match self {
            Self::Planned => Arc::clone(plan),
            Self::Host => {
                let mut plan = ContainerPlan::clone(plan);
                plan.networking = Networking::Host;
                Arc::new(plan)
            }
            Self::Private { tasks, socket_dir, .. } => {
                let (mut plan, socket_dir) = (ContainerPlan::clone(plan), socket_dir.0.clone());
                let task = u32::try_from(task).unwrap_or(*tasks);
                plan.private_network = Some(PrivateNetwork { task, tasks: *tasks, socket_dir });
                INTERFACE_VARIABLES.into_iter().for_each(|name| plan.set(name, INTERFACE));
                Arc::new(plan)
            }
        }
    }
}
