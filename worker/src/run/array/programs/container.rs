//! This machine's container support: which accounts may run containers, the shared runtime and
//! caches, and the capabilities declared to the ledger.

mod environment;
pub(super) mod instance;
mod layers;
pub(super) mod plan;
pub(super) mod planning;
mod probe;
mod public_addresses;
mod resources;

use super::{capabilities::Capabilities, work_area::WorkArea};
use crate::{
    agent::Array,
    artifacts::blocking,
    config::{Config, Programs},
    hardware,
};
use matrixai_container::has_tun_devices;
use matrixai_kernels::gpu::GpuDescription;
use matrixai_proto::v1;
use probe::probe;
use resources::ContainerResources;
use std::{
    net::IpAddr,
    path::Path,
    sync::{Arc, PoisonError, Weak},
    time::{Duration, Instant},
};
use tokio::sync::watch;

/// The minimum and maximum exponential backoff for probing a missing capability again.
const RETRY_AFTER_MIN: Duration = Duration::from_secs(15);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(900);

/// The container capabilities that the owner allows and that work on this machine.
#[derive(Debug)]
pub(crate) struct ContainerHost {
    programs: Programs,
    /// The capabilities that the settings allow, and those of them that the last probe confirmed.
    allowed: Capabilities,
    working: watch::Sender<Capabilities>,
    /// The time at which the last probe started. The lock is held while a probe runs.
    probed: tokio::sync::Mutex<Instant>,
    /// The features declared to the ledger that do not depend on starting a test container (a
    /// probe).
    features: v1::Features,
    resources: Option<Arc<ContainerResources>>,
    public_addresses: std::sync::Mutex<public_addresses::PublicAddresses>,
    work_area: WorkArea,
}

impl ContainerHost {
    /// Probes the capabilities that the settings allow, and logs those that do not work. `gpu_list`
    /// holds the GPUs that tasks may use.
    pub(crate) async fn open(
        config: &Config,
        data: &Path,
        work_area: &WorkArea,
        gpu_list: &[u32],
        gpus: &[GpuDescription],
    ) -> Arc<Self> {
        let (settings, programs) = (&config.containers, config.programs);
        let containers = settings.whose.unwrap_or(programs);
        let mut allowed = Capabilities {
            containers,
            internet: settings.internet.min(containers),
            gpus: true,
            missing: None,
        };
        let (mut resources, mut working) = (None, Capabilities::NONE);
        if containers != Programs::None {
            let (settings, layers, shared_workspace) =
                (settings.clone(), data.join("layers"), work_area.clone());
            let (gpu_list, gpu_count) = (gpu_list.to_vec(), gpus.len());
            match blocking(move || {
                ContainerResources::find(settings, &layers, &shared_workspace, gpu_list, gpu_count)
            })
            .await
            {
                Ok(found) => {
                    if found.runtime.engine.is_some() {
                        allowed = with_engine(allowed, found.runtime.isolation_flaw);
                    }
                    resources = Some(Arc::new(found));
                }
                Err(error) => working = Capabilities::unable(&error, None),
            }
        }
        let file = resources.as_ref().map(|of| of.dir.0.join(resources::BLOCKED_NETWORKS_FILE));
        let public_addresses =
            public_addresses::PublicAddresses::new(file, &config.containers.closed_networks);
        // No container, not even a probe, may start without the list of the networks that are closed to it.
        let resources = resources.filter(|_| {
            public_addresses
                .publish()
                .inspect_err(|error| tracing::error!(%error, "failed to write the closed networks"))
                .is_ok()
        });
        if let Some(resources) = &resources {
            working = probe(resources, work_area, &allowed).await;
        }
        match &working.missing {
            Some(missing) if settings.whose.is_some() => tracing::warn!("{missing}"),
            Some(missing) => tracing::info!("{missing}"),
            None => {}
        }
        let features = v1::Features {
            limits: work_area.programs.limits().are_enforced(),
            private_networks: resources.as_ref().is_some_and(|of| of.runtime.engine.is_none())
                && has_tun_devices(),
            ..v1::Features::default()
        };
        let host = Arc::new(Self {
            public_addresses: public_addresses.into(),
            programs,
            allowed,
            working: watch::Sender::new(working),
            probed: tokio::sync::Mutex::new(Instant::now()),
            features: hardware::with_gpus(features, gpu_list, gpus),
            resources,
            work_area: work_area.clone(),
        });
        if host.resources.is_some() {
            tokio::spawn(retry_while_missing(
                Arc::downgrade(&host),
                host.capabilities(),
                host.allowed.clone(),
            ));
        }
        host
    }

    /// Returns a receiver of the currently working capabilities, which is notified when a probe
    /// finds a change.
    pub(crate) fn capabilities(&self) -> watch::Receiver<Capabilities> {
        self.working.subscribe()
    }

    /// Returns the features of this machine to declare to the ledger.
    pub(crate) fn features(&self) -> v1::Features {
        advertised(self.features.clone(), &self.working.borrow(), self.programs)
    }

    /// Probes again, withdrawing capabilities that no longer work and restoring those that work
    /// again.
    pub(crate) async fn probe_again(&self) {
        let (requested_at, Some(resources)) = (Instant::now(), &self.resources) else { return };
        let mut probed = self.probed.lock().await;
        // Leases whose containers fail at the same time share one new probe of the machine's
        // container support.
        if *probed > requested_at {
            return;
        }
        let started = Instant::now();
        let found = probe(resources, &self.work_area, &self.allowed).await;
        *probed = started;
        self.working.send_if_modified(|working| {
            let kinds = |of: &Capabilities| (of.containers, of.internet, of.gpus);
            let changed = kinds(working) != kinds(&found);
            match &found.missing {
                Some(missing) if changed => tracing::warn!("{missing}"),
                None if changed => {
                    tracing::info!("containers work again with everything that the settings allow")
                }
                _ => {}
            }
            *working = found;
            changed
        });
    }

    /// Blocks the public address from which a coordinator sees this worker connect, including for
    /// containers that are already running.
    pub(crate) fn block_public_address(&self, address: IpAddr) {
        if address.is_loopback() {
            return;
        }
        match self.public_addresses.lock().unwrap_or_else(PoisonError::into_inner).block(address) {
            Ok(true) => {
                tracing::info!(%address, "blocked containers from reaching this machine's public \
                    address, as reported by a coordinator")
            }
            Ok(false) => {}
            Err(error) => {
                tracing::error!(%address, %error, "failed to block containers from reaching this \
                    machine's public address")
            }
        }
    }

    /// Whether the machine's owner lets the tasks of this job use the host's network.
    pub(super) fn allows_host(&self, array: &Array) -> bool {
        self.programs.allows(array.guest)
    }

    /// Whether the containers of a gang can get a private network.
    pub(super) const fn has_private_networks(&self) -> bool {
        self.features.private_networks
    }

    /// Checks that the machine's owner allows everything that a job's bundle requires.
    pub(super) fn admit(
        &self,
        array: &Array,
        container: Option<&v1::Container>,
    ) -> Result<(), String> {
        let requirements = [
            // A gang without a mesh uses the host's network, which needs the same permission as
            // native programs.
            (
                container.is_none() || array.spec.gang && array.mesh.is_none(),
                self.programs,
                "to run programs directly on the host",
            ),
            (container.is_some(), self.allowed.containers, "to run containers"),
            (container.is_some_and(needs_internet), self.allowed.internet, "internet access"),
        ];
        let refused = requirements
            .into_iter()
            .find(|(wanted, accounts, _)| *wanted && !accounts.allows(array.guest));
        refused.map_or(Ok(()), |(.., what)| {
            Err(format!("this machine's owner does not allow you {what}"))
        })
    }

    /// Returns the shared runtime for an allowed container, or the reason why the machine cannot
    /// run it at present.
    fn resources_for(&self, container: &v1::Container) -> Result<&Arc<ContainerResources>, String> {
        let working = self.working.borrow();
        let needed = if needs_internet(container) { working.internet } else { working.containers };
        let resources = self.resources.as_ref().filter(|_| needed != Programs::None);
        resources.ok_or_else(|| {
            working
                .missing
                .clone()
                .unwrap_or_else(|| "this machine cannot run containers".to_owned())
        })
    }
}

fn needs_internet(container: &v1::Container) -> bool {
    container.internet || container.environment.is_some()
}

/// Reduces what the settings allow to what is safe with Docker or Podman. `flaw` says why the
/// engine must not run renters' images.
fn with_engine(mut allowed: Capabilities, flaw: Option<&str>) -> Capabilities {
    // An engine's bridge network can reach the host's networks, so only the owner gets internet
    // access.
    allowed.internet = allowed.internet.min(Programs::Owner);
    match flaw.filter(|_| allowed.containers == Programs::Renters) {
        Some(flaw) => Capabilities {
            containers: Programs::Owner,
            ..allowed.lacking("Only the owner's containers run", &flaw, None)
        },
        None => allowed,
    }
}

/// Adds the working capabilities to the features. Orders match GPUs by `Features.gpus`, whether or
/// not their tasks run in containers. GPUs that containers cannot use are therefore omitted, unless
/// renters can only run programs on the host, which can use them.
fn advertised(
    mut features: v1::Features,
    working: &Capabilities,
    programs: Programs,
) -> v1::Features {
    if !working.gpus && working.containers != Programs::None && working.containers >= programs {
        (features.gpus, features.gpu_model, features.gpu_ram_bytes) = Default::default();
    }
    v1::Features {
        containers: working.containers.as_str().to_owned(),
        internet: working.internet.as_str().to_owned(),
        ..features
    }
}

/// Probes again while a capability is missing, since the network may come up later or the owner may
/// install a package. Stops when the host is dropped.
async fn retry_while_missing(
    host: Weak<ContainerHost>,
    mut working: watch::Receiver<Capabilities>,
    allowed: Capabilities,
) {
    while working.wait_for(|working| *working != allowed).await.is_ok() {
        let mut delay = RETRY_AFTER_MIN;
        while *working.borrow() != allowed {
            tokio::time::sleep(delay).await;
            let Some(host) = host.upgrade() else { return };
            host.probe_again().await;
            delay = (delay * 2).min(RETRY_AFTER_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Programs::{None as Nobody, Owner, Renters};

    const ALL: Capabilities =
        Capabilities { containers: Renters, internet: Renters, gpus: true, missing: None };

    #[test]
    fn gpus_that_containers_do_not_get_are_not_advertised_to_their_users() {
        let gpus = |containers, works, programs| {
            let features = v1::Features { gpus: 2, ..v1::Features::default() };
            advertised(features, &Capabilities { containers, gpus: works, ..ALL }, programs).gpus
        };
        assert_eq!(
            [
                gpus(Renters, true, Nobody),
                gpus(Renters, false, Nobody),
                gpus(Renters, false, Renters)
            ],
            [2, 0, 0]
        );
        assert_eq!(
            [gpus(Owner, false, Owner), gpus(Owner, false, Renters), gpus(Nobody, false, Owner)],
            [0, 2, 2]
        );
    }

    #[test]
    fn an_engine_gives_renters_no_internet_and_containers_only_if_it_is_unprivileged() {
        assert_eq!(with_engine(ALL, None), Capabilities { internet: Owner, ..ALL });
        let missing = Some("Only the owner's containers run: it runs as root.".to_owned());
        assert_eq!(
            with_engine(ALL, Some("it runs as root")),
            Capabilities { containers: Owner, internet: Owner, missing, ..ALL }
        );
    }
}
