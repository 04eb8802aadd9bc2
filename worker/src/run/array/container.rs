//! Containers on this machine: whose may run, what they are made of, and what the ledger is told of that.

mod cell;
mod environment;
mod layers;
mod outside;
mod plan;
mod probe;

pub(super) use cell::Cell;
pub(super) use plan::ContainerPlan;

use super::folder::{RUNTIME, TaskFolder, Workplace};
use crate::{
    agent::Array,
    artifacts::blocking,
    config::{self, Config, Programs},
    hardware,
};
use matrixai_container::{CdiDevices, Edits, HostIds, LayerShelf, Runtime, architecture};
use matrixai_images::Puller;
use matrixai_kernels::gpu::Gpus;
use matrixai_proto::{envelope::random, v1};
use outside::OutsideAddresses;
use probe::{Capabilities, probe};
use std::{
    io,
    net::IpAddr,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, PoisonError, Weak,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::sync::watch;

/// The file in the runtime's folder from which keepers read the networks that are closed beside the host's own.
const CLOSED_NETWORKS: &str = "closed-networks";
/// While a capability is missing it is probed again, after pauses that double from the first of these to the second.
const RETRY_AFTER_MIN: Duration = Duration::from_secs(15);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(900);

/// What this machine's owner allows, as far as it can be done here.
#[derive(Debug)]
pub(crate) struct ContainerHost {
    programs: Programs,
    /// The capabilities that the settings allow, and those of them that the last probe confirmed.
    allowed: Capabilities,
    working: watch::Sender<Capabilities>,
    /// When the last probe began. It is locked while one runs.
    probed: tokio::sync::Mutex<Instant>,
    /// The features that no probe changes.
    features: v1::Features,
    equipment: Option<Arc<Equipment>>,
    workplace: Workplace,
}

/// What all containers share.
#[derive(Debug)]
struct Equipment {
    settings: config::Containers,
    runtime: Runtime,
    /// Whether a probe has found that containers need [`HostIds::Fixed`].
    fixed_ids: AtomicBool,
    /// Layers of public images.
    shelf: LayerShelf,
    puller: Puller,
    outside: Mutex<OutsideAddresses>,
    /// Or why no GPU can be passed on. Each probe reads them again, because an update of the driver changes them.
    devices: Mutex<Result<CdiDevices, String>>,
    /// The GPUs that tasks may use, and the UUIDs of all that the machine has.
    cards: Vec<u32>,
    uuids: Vec<Option<String>>,
    /// Counts jobs, each of which has ids of its own. It begins anywhere: a host may have several workers.
    jobs: AtomicU32,
    folder: TaskFolder,
}

impl ContainerHost {
    /// Probes what the settings allow, and says in the log what is missing. `cards` are the GPUs that tasks may use.
    pub(crate) async fn open(
        config: &Config,
        data: &Path,
        workplace: &Workplace,
        cards: &[u32],
        gpus: &Gpus,
    ) -> Arc<Self> {
        let (settings, programs) = (&config.containers, config.programs);
        let containers = settings.whose.unwrap_or(programs);
        let mut allowed =
            Capabilities { containers, internet: settings.internet.min(containers), gpus: true, missing: None };
        let (mut equipment, mut working) = (None, Capabilities::NONE);
        if containers != Programs::None {
            let (settings, layers, place) = (settings.clone(), data.join("layers"), workplace.clone());
            let (cards, gpu_count) = (cards.to_vec(), gpus.all().len());
            match blocking(move || Equipment::find(settings, &layers, &place, cards, gpu_count)).await {
                Ok(found) => {
                    if found.runtime.engine.is_some() {
                        allowed = with_engine(allowed, found.runtime.flaw);
                    }
                    working = probe(equipment.insert(Arc::new(found)), workplace, &allowed).await;
                }
                Err(error) => working = Capabilities::unable(&error, None),
            }
        }
        match &working.missing {
            Some(missing) if settings.whose.is_some() => tracing::warn!("{missing}"),
            Some(missing) => tracing::info!("{missing}"),
            None => {}
        }
        let features = v1::Features {
            arch: architecture().to_owned(),
            limits: workplace.limits().hold(),
            ..v1::Features::default()
        };
        let host = Arc::new(Self {
            programs,
            allowed,
            working: watch::Sender::new(working),
            probed: tokio::sync::Mutex::new(Instant::now()),
            features: hardware::with_gpus(features, cards, gpus),
            equipment,
            workplace: workplace.clone(),
        });
        if host.equipment.is_some() {
            tokio::spawn(retry_while_missing(Arc::downgrade(&host), host.capabilities(), host.allowed.clone()));
        }
        host
    }

    /// The capabilities that work now. The receiver is notified when a probe finds something else.
    pub(crate) fn capabilities(&self) -> watch::Receiver<Capabilities> {
        self.working.subscribe()
    }

    /// The features that are declared to the ledger.
    pub(crate) fn features(&self) -> v1::Features {
        advertised(self.features.clone(), &self.working.borrow(), self.programs)
    }

    /// Probes again, withdraws what no longer works, and restores what works again.
    pub(crate) async fn probe_again(&self) {
        let (asked, Some(equipment)) = (Instant::now(), &self.equipment) else { return };
        let mut probed = self.probed.lock().await;
        // Leases that fail together share one probe.
        if *probed > asked {
            return;
        }
        let began = Instant::now();
        let found = probe(equipment, &self.workplace, &self.allowed).await;
        *probed = began;
        self.working.send_if_modified(|working| {
            let kinds = |of: &Capabilities| (of.containers, of.internet, of.gpus);
            let changed = kinds(working) != kinds(&found);
            match &found.missing {
                Some(missing) if changed => tracing::warn!("{missing}"),
                None if changed => tracing::info!("containers work again with everything that the settings allow"),
                _ => {}
            }
            *working = found;
            changed
        });
    }

    /// Closes the address from which a coordinator sees this worker connect, also to containers that run already.
    pub(crate) fn close_outside_address(&self, address: IpAddr) {
        let Some(equipment) = self.equipment.as_ref().filter(|_| !address.is_loopback()) else { return };
        match equipment.outside.lock().unwrap_or_else(PoisonError::into_inner).close(address) {
            Ok(true) => {
                tracing::info!(%address, "coordinators see this machine at an address that is now closed to containers")
            }
            Ok(false) => {}
            Err(error) => {
                tracing::error!(%address, %error, "this machine's outside address cannot be closed to containers")
            }
        }
    }

    /// Checks that the machine's owner allows what a bundle wants.
    pub(super) fn admit(&self, array: &Array, container: Option<&v1::Container>) -> Result<(), String> {
        let wants = [
            // The containers of a gang have the machine's network.
            (container.is_none() || array.spec.gang, self.programs, "programs on its own system"),
            (container.is_some(), self.allowed.containers, "containers"),
            (container.is_some_and(needs_internet), self.allowed.internet, "the internet"),
        ];
        let refused = wants.into_iter().find(|(wanted, whose, _)| *wanted && !whose.admit(array.guest));
        refused.map_or(Ok(()), |(.., what)| Err(format!("this machine's owner does not allow you {what}")))
    }

    /// The equipment for a container that the owner allows, or why the machine cannot run it at present.
    fn equipment_for(&self, container: &v1::Container) -> Result<&Arc<Equipment>, String> {
        let working = self.working.borrow();
        let needed = if needs_internet(container) { working.internet } else { working.containers };
        let equipment = self.equipment.as_ref().filter(|_| needed != Programs::None);
        equipment.ok_or_else(|| working.missing.clone().unwrap_or_else(|| "no container runs here".to_owned()))
    }
}

fn needs_internet(container: &v1::Container) -> bool {
    container.internet || container.environment.is_some()
}

/// Reduces what the settings allow to what is safe with Docker or Podman. `flaw` says why the engine must not run renters' images.
fn with_engine(mut allowed: Capabilities, flaw: Option<&str>) -> Capabilities {
    // An engine's network has the host's networks in it.
    allowed.internet = allowed.internet.min(Programs::Owner);
    match flaw.filter(|_| allowed.containers == Programs::Renters) {
        Some(flaw) => Capabilities {
            containers: Programs::Owner,
            ..allowed.lacking("Only the owner's containers run", &flaw, None)
        },
        None => allowed,
    }
}

/// Adds what works to the features. Orders find GPUs by `Features.gpus`, whether or not their tasks run in containers. GPUs that containers do
/// not get are therefore left out, unless renters can only run programs on the host, which do get them.
fn advertised(mut features: v1::Features, working: &Capabilities, programs: Programs) -> v1::Features {
    if !working.gpus && working.containers != Programs::None && working.containers >= programs {
        (features.gpus, features.gpu_model, features.gpu_ram_bytes) = Default::default();
    }
    v1::Features {
        containers: working.containers.as_str().to_owned(),
        internet: working.internet.as_str().to_owned(),
        ..features
    }
}

/// Probes again while something is missing, since the network may come up later and the owner may install a package. Ends with the host.
async fn retry_while_missing(
    host: Weak<ContainerHost>,
    mut working: watch::Receiver<Capabilities>,
    allowed: Capabilities,
) {
    while working.wait_for(|working| *working != allowed).await.is_ok() {
        let mut pause = RETRY_AFTER_MIN;
        while *working.borrow() != allowed {
            tokio::time::sleep(pause).await;
            let Some(host) = host.upgrade() else { return };
            host.probe_again().await;
            pause = (pause * 2).min(RETRY_AFTER_MAX);
        }
    }
}

impl Equipment {
    /// `gpu_count` is the number of GPUs that the driver's library shows. Blocks.
    fn find(
        settings: config::Containers,
        layers: &Path,
        workplace: &Workplace,
        cards: Vec<u32>,
        gpu_count: usize,
    ) -> io::Result<Self> {
        let folder = workplace.closed_folder(RUNTIME)?;
        let runtime = match settings.engine.as_os_str().is_empty() {
            true => Runtime::find(&settings.crun, &folder.0)?,
            false => Runtime::of_engine(&settings.engine, &folder.0)?,
        };
        // Under WSL2 the driver lists none.
        let mut uuids = hardware::uuids();
        uuids.resize(uuids.len().max(gpu_count).max(cards.len()), None);
        Ok(Self {
            runtime,
            fixed_ids: AtomicBool::new(false),
            shelf: LayerShelf::open(&std::path::absolute(layers)?, settings.layers_bytes_max)?,
            puller: Puller::new(&settings.registries, &settings.open_networks),
            outside: Mutex::new(OutsideAddresses::new(folder.0.join(CLOSED_NETWORKS), &settings.closed_networks)?),
            devices: Mutex::new(Ok(CdiDevices::default())),
            cards,
            uuids,
            jobs: u32::from_le_bytes(random().unwrap_or_default()).into(),
            folder,
            settings,
        })
    }

    /// The ids that containers can get.
    fn ids(&self) -> HostIds {
        if self.fixed_ids.load(Ordering::Relaxed) { HostIds::Fixed } else { self.runtime.ids }
    }

    /// Reads the CDI descriptions of the GPUs. Blocks.
    fn read_devices(&self) {
        let described = CdiDevices::read(&self.settings.cdi.iter().map(PathBuf::from).collect::<Vec<_>>());
        let devices = described.map_or_else(CdiDevices::generate, Ok).map_err(|error| error.to_string());
        *self.devices.lock().unwrap_or_else(PoisonError::into_inner) = devices;
    }

    /// What a container needs for these GPUs, and what `CUDA_VISIBLE_DEVICES` says in it: it has no others, and counts them from 0.
    fn gpus(&self, numbers: &[u32]) -> io::Result<(Edits, String)> {
        if numbers.is_empty() {
            return Ok(Default::default());
        }
        let gpus: Vec<_> =
            numbers.iter().map(|number| (*number, self.uuids.get(*number as usize).cloned().flatten())).collect();
        let devices = self.devices.lock().unwrap_or_else(PoisonError::into_inner);
        let edits = devices.as_ref().map_err(|why| io::Error::other(why.clone()))?.edits(&gpus, self.uuids.len())?;
        let names: Vec<String> =
            gpus.into_iter().enumerate().map(|(place, (_, uuid))| uuid.unwrap_or_else(|| place.to_string())).collect();
        Ok((edits, names.join(",")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Programs::{None as Nobody, Owner, Renters};

    const ALL: Capabilities = Capabilities { containers: Renters, internet: Renters, gpus: true, missing: None };

    #[test]
    fn gpus_that_containers_do_not_get_are_not_advertised_to_their_users() {
        let gpus = |containers, works, programs| {
            let features = v1::Features { gpus: 2, ..v1::Features::default() };
            advertised(features, &Capabilities { containers, gpus: works, ..ALL }, programs).gpus
        };
        assert_eq!(
            [gpus(Renters, true, Nobody), gpus(Renters, false, Nobody), gpus(Renters, false, Renters)],
            [2, 0, 0]
        );
        assert_eq!([gpus(Owner, false, Owner), gpus(Owner, false, Renters), gpus(Nobody, false, Owner)], [0, 2, 2]);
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
