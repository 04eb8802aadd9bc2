//! The container runtime, layer cache and GPU descriptions that all containers on this machine
//! share.

use crate::{
    config, hardware,
    run::array::programs::{area::RUNTIME_DIR_PREFIX, dirs::OwnedDir, work_area::WorkArea},
};
use matrixai_container::{CdiDevices, ContainerEdits, HostIds, LayerCache, Runtime};
use matrixai_images::Puller;
use matrixai_proto::envelope::random;
use std::{
    io,
    path::{Path, PathBuf},
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
};

/// The file in the runtime's directory from which shims read the networks to block in addition to
/// the host's own.
pub(super) const BLOCKED_NETWORKS_FILE: &str = "closed-networks";

/// The runtime, caches and settings that all containers share.
#[derive(Debug)]
pub(super) struct ContainerResources {
    pub(super) settings: config::Containers,
    pub(super) runtime: Runtime,
    /// Whether a probe has found that containers need [`HostIds::Fixed`].
    pub(super) fixed_ids: AtomicBool,
    /// The cache of public image layers.
    pub(super) layer_cache: LayerCache,
    pub(super) puller: Puller,
    /// The CDI devices, or the reason why no GPU can be passed to containers. Each probe rereads
    /// them, because a driver update changes them.
    pub(super) devices: Mutex<Result<CdiDevices, String>>,
    /// The GPUs that tasks may use, and the UUIDs of all that the machine has.
    pub(super) gpu_list: Vec<u32>,
    pub(super) uuids: Vec<Option<String>>,
    /// A counter that gives each job its own ID range. It starts at a random value, because a host
    /// may run several workers.
    pub(super) jobs: AtomicU32,
    pub(super) dir: OwnedDir,
}

impl ContainerResources {
    /// Sets up the runtime and the layer cache. `gpu_count` is the number of GPUs that the driver
    /// library reports. This call blocks.
    pub(super) fn find(
        settings: config::Containers,
        layers: &Path,
        work_area: &WorkArea,
        gpu_list: Vec<u32>,
        gpu_count: usize,
    ) -> io::Result<Self> {
        let dir = work_area.programs.create_private_dir(RUNTIME_DIR_PREFIX)?;
        let runtime = match settings.engine.as_os_str().is_empty() {
            true => Runtime::find(&settings.crun, &dir.0)?,
            false => Runtime::with_engine(&settings.engine, &dir.0)?,
        };
        // Under WSL2 the driver lists no GPUs in `/proc`.
        let mut uuids = hardware::uuids();
        uuids.resize(uuids.len().max(gpu_count).max(gpu_list.len()), None);
        Ok(Self {
            runtime,
            fixed_ids: AtomicBool::new(false),
            layer_cache: LayerCache::open(
                &std::path::absolute(layers)?,
                settings.layers_bytes_max,
            )?,
            puller: Puller::new(&settings.registries, &settings.open_networks),
            devices: Mutex::new(Ok(CdiDevices::default())),
            gpu_list,
            uuids,
            jobs: u32::from_le_bytes(random().unwrap_or_default()).into(),
            dir,
            settings,
        })
    }

    /// Returns the user and group IDs of the host that are available to containers.
    pub(super) fn ids(&self) -> HostIds {
        if self.fixed_ids.load(Ordering::Relaxed) { HostIds::Fixed } else { self.runtime.ids }
    }

    /// Reads the Container Device Interface (CDI) descriptions of the GPUs. This call blocks.
    pub(super) fn read_devices(&self) {
        let described =
            CdiDevices::read(&self.settings.cdi.iter().map(PathBuf::from).collect::<Vec<_>>());
        let devices =
            described.map_or_else(CdiDevices::generate, Ok).map_err(|error| error.to_string());
        *self.devices.lock().unwrap_or_else(PoisonError::into_inner) = devices;
    }

    /// Returns the CDI edits for these GPUs, and the container's `CUDA_VISIBLE_DEVICES`. The
    /// container has only these GPUs and numbers them from 0.
    pub(super) fn gpus(&self, indices: &[u32]) -> io::Result<(ContainerEdits, String)> {
        if indices.is_empty() {
            return Ok(Default::default());
        }
        let gpus: Vec<_> = indices
            .iter()
            .map(|number| (*number, self.uuids.get(*number as usize).cloned().flatten()))
            .collect();
        let devices = self.devices.lock().unwrap_or_else(PoisonError::into_inner);
        let edits = devices
            .as_ref()
            .map_err(|reason| io::Error::other(reason.clone()))?
            .edits(&gpus, self.uuids.len())?;
        let names: Vec<String> = gpus
            .into_iter()
            .enumerate()
            .map(|(position, (_, uuid))| uuid.unwrap_or_else(|| position.to_string()))
            .collect();
        Ok((edits, names.join(",")))
    }
}
