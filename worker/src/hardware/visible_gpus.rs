//! Determines which NVIDIA GPUs can be assigned to tasks: those not hidden from the worker,
//! numbered as `nvidia-smi` does. `nvidia-smi` orders GPUs by PCI bus ID, while CUDA orders them by
//! speed unless `CUDA_DEVICE_ORDER` is set, so the launcher sets it for tasks (`launcher/task.rs`).

use matrixai_kernels::gpu::Gpus;
use matrixai_proto::v1::Features;
use std::{collections::BTreeSet, env, fs, path::Path};

/// The directory in which the NVIDIA driver lists GPUs, with one subdirectory per PCI address.
const DRIVER_GPUS_DIR: &str = "/proc/driver/nvidia/gpus";
/// The environment variable that makes CUDA number GPUs as `nvidia-smi` does.
pub(crate) const PCI_BUS_ORDER: (&str, &str) = ("CUDA_DEVICE_ORDER", "PCI_BUS_ID");

/// The GPUs visible to the worker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum VisibleGpus {
    /// No GPU is hidden, and the machine has this many.
    All(u32),
    /// Only the GPUs with these indices are visible to the worker.
    Listed(BTreeSet<u32>),
}

/// The driver's description of one GPU.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct GpuInfo {
    model: String,
    uuid: String,
}

impl VisibleGpus {
    /// Determines the visible GPUs from the driver's list and the worker's `CUDA_VISIBLE_DEVICES`.
    pub(crate) fn find(gpus: &Gpus) -> Self {
        let mut all = listed(Path::new(DRIVER_GPUS_DIR));
        if all.is_empty() {
            // On some systems the list in `/proc` is empty although the driver has GPUs.
            all.resize(gpus.all().len(), GpuInfo::default());
        }
        let Some(mask) = env::var_os("CUDA_VISIBLE_DEVICES") else {
            return Self::All(u32::try_from(all.len()).unwrap_or(u32::MAX));
        };
        let by_bus = env::var_os(PCI_BUS_ORDER.0).is_some_and(|order| order == PCI_BUS_ORDER.1);
        let seen = visible(&all, &mask.to_string_lossy(), by_bus);
        Self::Listed(seen.unwrap_or_else(|| {
            tracing::warn!(
                "CUDA_VISIBLE_DEVICES numbers this machine's different GPU models by speed, so \
                 the worker cannot tell which ones are hidden and gives tasks no GPU. Start the \
                 worker with CUDA_DEVICE_ORDER=PCI_BUS_ID and the numbers that nvidia-smi shows"
            );
            BTreeSet::new()
        }))
    }
}

/// Returns the UUIDs of this machine's GPUs by index, where the driver lists them.
pub(crate) fn uuids() -> Vec<Option<String>> {
    listed(Path::new(DRIVER_GPUS_DIR))
        .into_iter()
        .map(|gpu| Some(gpu.uuid).filter(|uuid| uuid.starts_with("GPU-")))
        .collect()
}

/// Adds the count, model and memory of the GPUs that tasks may use to `features`.
pub(crate) fn with_gpus(features: Features, numbers: &[u32], gpus: &Gpus) -> Features {
    let all = listed(Path::new(DRIVER_GPUS_DIR));
    // If `/proc` lists no GPUs, fall back to the devices reported by the driver library.
    let model_of = |number: &u32| {
        let at = *number as usize;
        all.get(at)
            .map(|info| info.model.as_str())
            .or_else(|| gpus.all().get(at).map(|gpu| gpu.name()))
            .unwrap_or_default()
    };
    let models: BTreeSet<&str> = numbers.iter().map(model_of).collect();
    let memory = |model: &&str| {
        gpus.all()
            .iter()
            .filter(|gpu| gpu.name() == *model)
            .map(|gpu| gpu.memory_bytes())
            .min()
            .unwrap_or(0)
    };
    let common = models.first().filter(|_| models.len() == 1).copied().unwrap_or_default();
    Features {
        gpus: u32::try_from(numbers.len()).unwrap_or(u32::MAX),
        gpu_model: crate::text::truncate(common, super::TEXT_BYTES_MAX).to_owned(),
        gpu_ram_bytes: models.iter().map(memory).min().unwrap_or(0),
        ..features
    }
}

/// Lists the machine's GPUs in order of PCI address.
fn listed(dir: &Path) -> Vec<GpuInfo> {
    let mut paths: Vec<_> =
        fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()).collect();
    paths.sort_unstable();
    let read_info = |position: &Path| {
        let text = fs::read_to_string(position.join("information")).unwrap_or_default();
        let field = |name: &str| {
            text.lines()
                .find_map(|line| line.strip_prefix(name))
                .unwrap_or_default()
                .trim()
                .to_owned()
        };
        GpuInfo { model: field("Model:"), uuid: field("GPU UUID:") }
    };
    paths.iter().map(|position| read_info(position)).collect()
}

/// Returns the GPUs that CUDA exposes for this `CUDA_VISIBLE_DEVICES`, which it reads up to the
/// first unknown entry. Returns `None` if the indices refer to different GPU models ordered by
/// speed.
fn visible(all: &[GpuInfo], mask: &str, by_bus: bool) -> Option<BTreeSet<u32>> {
    let same_model =
        all.windows(2).all(|pair| matches!(pair, [one, next] if one.model == next.model));
    let mut seen = BTreeSet::new();
    for name in mask.split(',').map(str::trim) {
        let position = match name.parse::<usize>() {
            Ok(_) if !by_bus && !same_model => return None,
            Ok(number) => Some(number).filter(|number| *number < all.len()),
            // A prefix of a GPU's UUID is sufficient to identify the GPU.
            Err(_) if name.starts_with("GPU-") => {
                all.iter().position(|gpu| gpu.uuid.starts_with(name))
            }
            Err(_) => None,
        };
        let Some(number) = position.and_then(|position| u32::try_from(position).ok()) else {
            break;
        };
        seen.insert(number);
    }
    Some(seen)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn gpus_are_ordered_by_pci_address() {
        let dir = tempfile::tempdir().unwrap();
        for (position, model, uuid) in
            [("0000:81:00.0", "B", "GPU-22"), ("0000:01:00.0", "A", "GPU-11")]
        {
            fs::create_dir(dir.path().join(position)).unwrap();
            let text = format!("Model: \t\t {model}\nIRQ:   \t\t 7\nGPU UUID: \t {uuid}\n");
            fs::write(dir.path().join(position).join("information"), text).unwrap();
        }
        let gpu =
            |model: &str, uuid: &str| GpuInfo { model: model.to_owned(), uuid: uuid.to_owned() };
        assert_eq!(listed(dir.path()), [gpu("A", "GPU-11"), gpu("B", "GPU-22")]);
        assert_eq!(listed(&dir.path().join("none")), []);
    }

    #[test]
    fn gpus_hidden_from_the_worker_are_hidden_from_tasks() {
        let same_model = ["GPU-aa1", "GPU-aa2", "GPU-b"]
            .map(|uuid| GpuInfo { uuid: uuid.to_owned(), ..GpuInfo::default() });
        let seen = |mask: &str| {
            visible(&same_model, mask, false).unwrap().into_iter().collect::<Vec<u32>>()
        };
        assert_eq!(
            [seen(""), seen("-1"), seen("1"), seen("2,0")],
            [vec![], vec![], vec![1], vec![0, 2]]
        );
        assert_eq!(
            [seen("0,7,1"), seen("GPU-b,GPU-aa2"), seen("MIG-1,0")],
            [vec![0], vec![1, 2], vec![]]
        );
        let unlike =
            ["A", "B"].map(|model| GpuInfo { model: model.to_owned(), ..GpuInfo::default() });
        assert_eq!(visible(&unlike, "1", false), None, "which one CUDA counts second is not known");
        assert_eq!(visible(&unlike, "1", true), Some([1].into()));
    }
}
