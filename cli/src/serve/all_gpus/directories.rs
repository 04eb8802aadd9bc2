//! Assigns each GPU the subdirectory `gpu-N` of its machine. GPUs are recognised by their UUIDs, so
//! a machine keeps its GPU if others are added, removed or hidden.

use crate::contexts::{FILE_BYTES_MAX, replace};
use matrixai_client::{Error, Result, text};
use matrixai_kernels::gpu::GpuDescription;
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

/// The file in the data directory that holds the [`Assignments`].
const FILE: &str = "gpus.json";

/// The UUID of the GPU that last used each subdirectory, by the subdirectory's number.
#[derive(Debug, Default)]
pub(super) struct Assignments(BTreeMap<usize, String>);

impl Assignments {
    pub(super) fn read(data: &Path) -> Result<Self> {
        let path = data.join(FILE);
        if !path.exists() {
            return Ok(Self::default());
        }
        serde_json::from_str(&text::read(&path, FILE_BYTES_MAX)?).map(Self).map_err(|error| {
            Error::local(&format!("read {}", path.display()), error)
                .with_hint(": remove that file to number the GPUs afresh")
        })
    }

    pub(super) fn save(&self, data: &Path) -> Result<()> {
        replace(&data.join(FILE), &serde_json::json!(self.0).to_string())
    }

    /// Returns the ordinal and the subdirectory's number of each GPU that is recent enough.
    ///
    /// A new GPU gets its position among the visible ones, which are in the order of the mask if
    /// `is_masked`, and of `nvidia-smi` otherwise. Earlier versions numbered every GPU like that.
    /// A new GPU may thus take over a missing one's machine, as after a cloud server has moved.
    pub(super) fn assign(&mut self, gpus: &[GpuDescription], is_masked: bool) -> Vec<(u32, usize)> {
        let known = |gpu: &GpuDescription| {
            let found = self.0.iter().find(|(_, uuid)| !uuid.is_empty() && **uuid == gpu.uuid);
            found.map(|(number, _)| *number)
        };
        let usable: Vec<_> =
            gpus.iter().filter(|gpu| !gpu.is_too_old).map(|gpu| (gpu, known(gpu))).collect();
        let mut taken: BTreeSet<usize> = usable.iter().filter_map(|(_, known)| *known).collect();
        let mut assigned = Vec::new();
        for (gpu, known) in usable {
            let position = if is_masked { gpu.ordinal as usize } else { gpu.position_on_bus(gpus) };
            let mut candidates = std::iter::once(position).chain(0..);
            let number = known.or_else(|| candidates.find(|number| taken.insert(*number)));
            let number = number.unwrap_or(position);
            self.0.insert(number, gpu.uuid.clone());
            assigned.push((gpu.ordinal, number));
        }
        assigned
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the subdirectories of the GPUs on these buses, which are in the driver's order. The
    /// GPU on bus 0 is too old.
    fn numbers(assignments: &mut Assignments, buses: &[u8], is_masked: bool) -> Vec<usize> {
        let describe = |(bus, ordinal): (&u8, u32)| GpuDescription {
            ordinal,
            uuid: format!("GPU-{bus}"),
            pci_address: format!("0000:{bus:02x}:00.0"),
            is_too_old: *bus == 0,
            ..GpuDescription::default()
        };
        let gpus: Vec<_> = buses.iter().zip(0..).map(describe).collect();
        assignments.assign(&gpus, is_masked).into_iter().map(|(_, number)| number).collect()
    }

    #[test]
    fn new_gpus_get_the_directories_that_earlier_versions_gave_them() {
        assert_eq!(numbers(&mut Assignments::default(), &[2, 1, 0], false), [2, 1]);
        assert_eq!(numbers(&mut Assignments::default(), &[4, 3], true), [0, 1]);
    }

    #[test]
    fn a_gpu_keeps_its_directory_when_the_others_change() {
        let mut assignments = Assignments::default();
        assert_eq!(numbers(&mut assignments, &[2, 3, 4], false), [0, 1, 2]);
        assert_eq!(numbers(&mut assignments, &[4, 3], true), [2, 1]);
        assert_eq!(numbers(&mut assignments, &[1, 2, 3, 4], false), [3, 0, 1, 2]);
        assert_eq!(numbers(&mut assignments, &[2, 5, 4], false), [0, 1, 2], "5 has replaced 3");
    }
}
