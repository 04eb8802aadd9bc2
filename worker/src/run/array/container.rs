//! Containers on this machine: whose may run, what they are made of, and what the ledger is told of that.

mod cell;
mod environment;
mod layers;
mod plan;

pub(super) use cell::Cell;
pub(super) use plan::ContainerPlan;

use super::{
    folder::{RUNTIME, TaskFolder, Workplace},
    slot::Launcher,
};
use crate::{
    agent::Array,
    artifacts::blocking,
    config::{self, Config, Programs},
    hardware,
};
use matrixai_container::{CdiDevices, Edits, LayerShelf, Runtime, architecture};
use matrixai_images::Puller;
use matrixai_proto::{envelope::random, v1};
use std::{
    io,
    path::{Path, PathBuf},
    sync::{Arc, atomic::AtomicU32},
};

/// What this machine's owner allows, as far as it can be done here.
#[derive(Debug)]
pub(crate) struct ContainerHost {
    programs: Programs,
    whose: Programs,
    internet: Programs,
    equipment: Option<Arc<Equipment>>,
    /// Why not all containers run that its owner allows.
    pub(crate) missing: Option<String>,
}

/// What all containers share.
#[derive(Debug)]
struct Equipment {
    settings: config::Containers,
    runtime: Runtime,
    /// Layers of public images.
    shelf: LayerShelf,
    puller: Puller,
    /// Or why no GPU can be passed on.
    devices: Result<CdiDevices, String>,
    uuids: Vec<Option<String>>,
    /// Counts jobs, each of which has ids of its own. It begins anywhere: a host may have several workers.
    jobs: AtomicU32,
    _folder: TaskFolder,
}

impl ContainerHost {
    /// Starts an empty container to see whether it can, and says in the log what is missing.
    pub(crate) async fn open(config: &Config, data: &Path, workplace: &Workplace, has_gpus: bool) -> Arc<Self> {
        let (settings, programs) = (&config.containers, config.programs);
        let mut host =
            Self { programs, whose: Programs::None, internet: Programs::None, equipment: None, missing: None };
        let wanted = settings.whose.unwrap_or(programs);
        if wanted == Programs::None {
            return Arc::new(host);
        }
        let tried = Equipment::tried(settings.clone(), data.join("layers"), workplace, has_gpus).await;
        host.missing = tried.as_ref().err().map(ToString::to_string);
        match tried {
            Err(error) if settings.whose.is_some() => tracing::warn!(%error, "no container runs here"),
            Err(error) => tracing::info!(%error, "no container runs here"),
            Ok(equipment) => {
                host.whose = wanted;
                let Runtime { engine, flaw, .. } = &equipment.runtime;
                let flaw = flaw.filter(|_| engine.is_some() || !settings.old_crun);
                if let Some(flaw) = flaw.filter(|_| wanted == Programs::Renters) {
                    tracing::warn!("only its owner's containers run here: {flaw}");
                    (host.whose, host.missing) = (Programs::Owner, Some(flaw.to_owned()));
                }
                // An engine's network has the host's networks in it.
                let most = if engine.is_some() { Programs::Owner } else { host.whose };
                match equipment.runtime.check_internet() {
                    Ok(()) => host.internet = settings.internet.min(most),
                    Err(error) => {
                        tracing::info!(%error, "containers have no internet here, and no environment is built")
                    }
                }
                host.equipment = Some(equipment);
            }
        }
        Arc::new(host)
    }

    /// What the ledger is told, but for GPUs.
    pub(crate) fn features(&self, workplace: &Workplace) -> v1::Features {
        v1::Features {
            containers: self.whose.as_str().to_owned(),
            internet: self.internet.as_str().to_owned(),
            arch: architecture().to_owned(),
            limits: workplace.limits().hold(),
            ..v1::Features::default()
        }
    }

    /// Checks that the machine's owner allows what a bundle wants.
    pub(super) fn admit(&self, array: &Array, container: Option<&v1::Container>) -> Result<(), String> {
        let wants = [
            // The containers of a gang have the machine's network.
            (container.is_none() || array.spec.gang, self.programs, "programs on its own system"),
            (container.is_some(), self.whose, "containers"),
            (container.is_some_and(|of| of.internet || of.environment.is_some()), self.internet, "the internet"),
        ];
        let refused = wants.into_iter().find(|(wanted, whose, _)| *wanted && !whose.admit(array.guest));
        refused.map_or(Ok(()), |(.., what)| Err(format!("this machine's owner does not allow you {what}")))
    }
}

impl Equipment {
    async fn tried(
        settings: config::Containers,
        layers: PathBuf,
        workplace: &Workplace,
        has_gpus: bool,
    ) -> io::Result<Arc<Self>> {
        let folder = workplace.closed_folder(RUNTIME)?;
        let find = move || {
            let runtime = match settings.engine.as_os_str().is_empty() {
                true => Runtime::find(&settings.crun, &folder.0)?,
                false => Runtime::of_engine(&settings.engine, &folder.0)?,
            };
            let shelf = LayerShelf::open(&std::path::absolute(layers)?, settings.layers_bytes_max)?;
            let described = || CdiDevices::read(&settings.cdi.iter().map(PathBuf::from).collect::<Vec<_>>());
            let devices =
                if has_gpus { described().map_or_else(CdiDevices::generate, Ok) } else { Ok(CdiDevices::default()) };
            let devices = devices
                .inspect_err(|error| tracing::warn!(%error, "containers get no GPUs here"))
                .map_err(|error| error.to_string());
            let (puller, jobs) = (
                Puller::new(&settings.registries, &settings.open_networks),
                u32::from_le_bytes(random().unwrap_or_default()).into(),
            );
            Ok::<_, io::Error>(Self {
                settings,
                runtime,
                shelf,
                puller,
                devices,
                uuids: hardware::uuids(),
                jobs,
                _folder: folder,
            })
        };
        let equipment = Arc::new(blocking(find).await?);
        // An engine starts nothing without an image.
        if equipment.runtime.engine.is_none() {
            Launcher::contain(workplace, Arc::new(ContainerPlan::bare(&equipment)), &[])
                .await?
                .try_out(workplace)
                .await?;
        }
        Ok(equipment)
    }

    /// What a container needs for these GPUs, and what `CUDA_VISIBLE_DEVICES` says in it: it has no others, and counts them from 0.
    fn gpus(&self, numbers: &[u32]) -> io::Result<(Edits, String)> {
        if numbers.is_empty() {
            return Ok(Default::default());
        }
        let gpus: Vec<_> =
            numbers.iter().map(|number| (*number, self.uuids.get(*number as usize).cloned().flatten())).collect();
        let edits = self.devices.as_ref().map_err(|why| io::Error::other(why.clone()))?.edits(&gpus)?;
        let names: Vec<String> =
            gpus.into_iter().enumerate().map(|(place, (_, uuid))| uuid.unwrap_or_else(|| place.to_string())).collect();
        Ok((edits, names.join(",")))
    }
}
