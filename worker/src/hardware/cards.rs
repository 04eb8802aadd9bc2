//! Which GPUs tasks may be told to use: those of NVIDIA that the worker was not told to hide, by the numbers that `nvidia-smi` gives them. That counts
//! by bus, CUDA by speed unless CUDA_DEVICE_ORDER says otherwise, which tasks are told (`launcher/task.rs`).

use matrixai_kernels::gpu::Gpus;
use matrixai_proto::v1::Features;
use std::{collections::BTreeSet, env, fs, path::Path};

/// Where the driver lists them, each in a folder that is named by its place on the bus.
const LISTED: &str = "/proc/driver/nvidia/gpus";
/// What has CUDA count as `nvidia-smi` does.
pub(crate) const BY_BUS: (&str, &str) = ("CUDA_DEVICE_ORDER", "PCI_BUS_ID");

/// The GPUs of this machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Cards {
    /// Nobody hides any: so many.
    All(u32),
    /// The worker may only use these itself.
    These(BTreeSet<u32>),
}

/// What the driver says of one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Listed {
    model: String,
    uuid: String,
}

impl Cards {
    /// Looks at the driver's list, and at what the worker was told of them.
    pub(crate) fn find(gpus: &Gpus) -> Self {
        let mut all = listed(Path::new(LISTED));
        if all.is_empty() {
            // Some systems list none although the driver has them.
            all.resize(gpus.all().len(), Listed::default());
        }
        let Some(mask) = env::var_os("CUDA_VISIBLE_DEVICES") else {
            return Self::All(u32::try_from(all.len()).unwrap_or(u32::MAX));
        };
        let by_bus = env::var_os(BY_BUS.0).is_some_and(|order| order == BY_BUS.1);
        let seen = visible(&all, &mask.to_string_lossy(), by_bus);
        Self::These(seen.unwrap_or_else(|| {
            tracing::warn!(
                "this worker's CUDA_VISIBLE_DEVICES counts unlike GPUs by their speed, so nobody knows which it hides: tasks get none. Start it with \
                 CUDA_DEVICE_ORDER=PCI_BUS_ID, and the numbers that nvidia-smi shows"
            );
            BTreeSet::new()
        }))
    }
}

/// The UUIDs of this machine's GPUs by their numbers, as far as the driver lists them.
pub(crate) fn uuids() -> Vec<Option<String>> {
    listed(Path::new(LISTED)).into_iter().map(|card| Some(card.uuid).filter(|uuid| uuid.starts_with("GPU-"))).collect()
}

/// Adds what the driver says of the GPUs that tasks may use.
pub(crate) fn with_gpus(features: Features, numbers: &[u32], gpus: &Gpus) -> Features {
    let all = listed(Path::new(LISTED));
    // Where the driver lists none, its library's are all that there are.
    let model_of = |number: &u32| {
        let at = *number as usize;
        all.get(at)
            .map(|card| card.model.as_str())
            .or_else(|| gpus.all().get(at).map(|gpu| gpu.name()))
            .unwrap_or_default()
    };
    let models: BTreeSet<&str> = numbers.iter().map(model_of).collect();
    let memory = |model: &&str| {
        gpus.all().iter().filter(|gpu| gpu.name() == *model).map(|gpu| gpu.memory_bytes()).min().unwrap_or(0)
    };
    let common = models.first().filter(|_| models.len() == 1).copied().unwrap_or_default();
    Features {
        gpus: u32::try_from(numbers.len()).unwrap_or(u32::MAX),
        gpu_model: crate::text::cut(common, super::TEXT_BYTES_MAX).to_owned(),
        gpu_ram_bytes: models.iter().map(memory).min().unwrap_or(0),
        ..features
    }
}

/// The GPUs of a machine in the order of their places on its bus.
fn listed(folder: &Path) -> Vec<Listed> {
    let mut places: Vec<_> = fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path()).collect();
    places.sort_unstable();
    let look = |place: &Path| {
        let text = fs::read_to_string(place.join("information")).unwrap_or_default();
        let says =
            |name: &str| text.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default().trim().to_owned();
        Listed { model: says("Model:"), uuid: says("GPU UUID:") }
    };
    places.iter().map(|place| look(place)).collect()
}

/// Those that CUDA shows with this `CUDA_VISIBLE_DEVICES`: it reads it up to the first that it does not know. None if that counts unlike GPUs by
/// their speed.
fn visible(all: &[Listed], mask: &str, by_bus: bool) -> Option<BTreeSet<u32>> {
    let alike = all.windows(2).all(|pair| matches!(pair, [one, next] if one.model == next.model));
    let mut seen = BTreeSet::new();
    for name in mask.split(',').map(str::trim) {
        let place = match name.parse::<usize>() {
            Ok(_) if !by_bus && !alike => return None,
            Ok(number) => Some(number).filter(|number| *number < all.len()),
            // The beginning of its name will do.
            Err(_) if name.starts_with("GPU-") => all.iter().position(|card| card.uuid.starts_with(name)),
            Err(_) => None,
        };
        let Some(number) = place.and_then(|place| u32::try_from(place).ok()) else { break };
        seen.insert(number);
    }
    Some(seen)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn they_are_counted_by_their_places_on_the_bus() {
        let folder = tempfile::tempdir().unwrap();
        for (place, model, uuid) in [("0000:81:00.0", "B", "GPU-22"), ("0000:01:00.0", "A", "GPU-11")] {
            fs::create_dir(folder.path().join(place)).unwrap();
            let text = format!("Model: \t\t {model}\nIRQ:   \t\t 7\nGPU UUID: \t {uuid}\n");
            fs::write(folder.path().join(place).join("information"), text).unwrap();
        }
        let card = |model: &str, uuid: &str| Listed { model: model.to_owned(), uuid: uuid.to_owned() };
        assert_eq!(listed(folder.path()), [card("A", "GPU-11"), card("B", "GPU-22")]);
        assert_eq!(listed(&folder.path().join("none")), []);
    }

    #[test]
    fn what_is_hidden_from_the_worker_is_hidden_from_tasks() {
        let alike = ["GPU-aa1", "GPU-aa2", "GPU-b"].map(|uuid| Listed { uuid: uuid.to_owned(), ..Listed::default() });
        let seen = |mask: &str| visible(&alike, mask, false).unwrap().into_iter().collect::<Vec<u32>>();
        assert_eq!([seen(""), seen("-1"), seen("1"), seen("2,0")], [vec![], vec![], vec![1], vec![0, 2]]);
        assert_eq!([seen("0,7,1"), seen("GPU-b,GPU-aa2"), seen("MIG-1,0")], [vec![0], vec![1, 2], vec![]]);
        let unlike = ["A", "B"].map(|model| Listed { model: model.to_owned(), ..Listed::default() });
        assert_eq!(visible(&unlike, "1", false), None, "which one CUDA counts second is not known");
        assert_eq!(visible(&unlike, "1", true), Some([1].into()));
    }
}
