//! Determines which NVIDIA GPUs can be assigned to tasks: those not hidden from the worker,
//! numbered as `nvidia-smi` does. `nvidia-smi` orders GPUs by PCI bus ID, while CUDA orders them by
//! speed unless `CUDA_DEVICE_ORDER` is set, so the launcher sets it for tasks (`launcher/task.rs`).
//! The number of `nvidia-smi` is called a GPU's index here, and CUDA's number its ordinal.

use super::gpu::DRIVER_GPUS_DIR;
use matrixai_devices::mock_driver;
use matrixai_kernels::gpu::{GpuDescription, MockDriver};
use std::{collections::BTreeSet, env, fs, path::Path};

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
pub(super) struct GpuInfo {
    pub(super) model: String,
    pub(super) uuid: String,
    pci_address: String,
}

impl VisibleGpus {
    /// Determines the visible GPUs. `gpus` are those of the driver library, if it is loaded.
    /// Otherwise the worker interprets `CUDA_VISIBLE_DEVICES` itself.
    pub(crate) fn find(gpus: &[GpuDescription]) -> Self {
        let all = installed();
        let Some(mask) = mask() else {
            let count = if gpus.is_empty() { all.len() } else { gpus.len() };
            return Self::All(u32::try_from(count).unwrap_or(u32::MAX));
        };
        let of_driver: Option<BTreeSet<u32>> = gpu_indices(gpus).into_iter().collect();
        let seen = of_driver
            .filter(|seen| !seen.is_empty())
            .or_else(|| visible(&all, &mask, is_ordered_by_bus()));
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

/// Returns the index of each of the driver library's GPUs, or `None` where it is unknown.
pub(crate) fn gpu_indices(gpus: &[GpuDescription]) -> Vec<Option<u32>> {
    indices(&installed(), gpus, mask().as_deref(), is_ordered_by_bus())
}

fn mask() -> Option<String> {
    env::var_os("CUDA_VISIBLE_DEVICES").map(|mask| mask.to_string_lossy().into_owned())
}

fn is_ordered_by_bus() -> bool {
    env::var_os(PCI_BUS_ORDER.0).is_some_and(|order| order == PCI_BUS_ORDER.1)
}

/// Returns the machine's GPUs, including hidden ones. The list is empty on some systems that have
/// GPUs, such as Windows and WSL2.
pub(super) fn installed() -> Vec<GpuInfo> {
    let of_mock = mock_driver().map(|library| MockDriver::gpu_directory(&library));
    of_mock.as_deref().or(DRIVER_GPUS_DIR.map(Path::new)).map(listed).unwrap_or_default()
}

/// Computes [`gpu_indices`]. `all` is the last resort, because it also lists the GPUs that a
/// cgroup denies to the worker, which neither `nvidia-smi` nor CUDA counts.
fn indices(
    all: &[GpuInfo],
    gpus: &[GpuDescription],
    mask: Option<&str>,
    by_bus: bool,
) -> Vec<Option<u32>> {
    // CUDA orders GPUs of the same speed by bus.
    let is_bus_order = by_bus
        || (all.iter().all(|gpu| gpu.model == all[0].model)
            && gpus.iter().all(|gpu| gpu.name == gpus[0].name));
    let index = |gpu: &GpuDescription| -> Option<usize> {
        let Some(mask) = mask else { return Some(gpu.position_on_bus(gpus)) };
        let entry = mask.split(',').nth(gpu.ordinal as usize)?.trim();
        match entry.parse::<usize>() {
            Ok(number) if is_bus_order => Some(number),
            // A MIG instance is only a part of the GPU at its address.
            Err(_) if !entry.starts_with("GPU-") => None,
            Ok(_) | Err(_) => all.iter().position(|of| of.pci_address == gpu.pci_address),
        }
    };
    gpus.iter().map(|gpu| u32::try_from(index(gpu)?).ok()).collect()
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
        let pci_address = position.file_name().unwrap_or_default().to_string_lossy().into_owned();
        GpuInfo { model: field("Model:"), uuid: field("GPU UUID:"), pci_address }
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

    fn info(model: &str, uuid: &str, bus: u8) -> GpuInfo {
        let pci_address = format!("0000:{bus:02x}:00.0");
        GpuInfo { model: model.to_owned(), uuid: uuid.to_owned(), pci_address }
    }

    #[test]
    fn ordinals_are_translated_to_the_numbers_of_nvidia_smi() {
        // Each letter is the model of the GPU in one slot. `seen` has the slot of each ordinal.
        let check = |models: &str, seen: &[u8], mask: Option<&str>, has_list: bool| {
            let all: Vec<_> =
                models.chars().zip(0..).map(|(of, bus)| info(&of.to_string(), "", bus)).collect();
            let describe = |(slot, ordinal): (&u8, u32)| {
                let GpuInfo { model: name, pci_address, .. } = all[usize::from(*slot)].clone();
                GpuDescription { ordinal, name, pci_address, ..GpuDescription::default() }
            };
            let gpus: Vec<_> = seen.iter().zip(0..).map(describe).collect();
            indices(if has_list { &all } else { &[] }, &gpus, mask, false)
        };
        for has_list in [true, false] {
            assert_eq!(check("AB", &[1, 0], None, has_list), [Some(1), Some(0)]);
            assert_eq!(check("AAAA", &[3, 2], Some("3, 2"), has_list), [Some(3), Some(2)]);
            assert_eq!(check("AA", &[1], Some("MIG-1"), has_list), [None]);
        }
        assert_eq!(check("AAB", &[2, 0], Some("0,1"), true), [Some(2), Some(0)]);
        assert_eq!(check("AAB", &[2, 0], Some("0,1"), false), [None, None]);
        assert_eq!(check("AAA", &[2], Some("GPU-2"), true), [Some(2)]);
        // A scheduler's cgroup admits only the last GPU, which then has the number 0.
        assert_eq!(check("AAAA", &[3], Some("0"), true), [Some(0)]);
    }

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
        assert_eq!(listed(dir.path()), [info("A", "GPU-11", 0x01), info("B", "GPU-22", 0x81)]);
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
