//! Describes the GPUs that containers and native programs may use. Only Linux workers run those.

pub(crate) use super::visible_gpus::PCI_BUS_ORDER;

use super::visible_gpus::{gpu_indices, installed};
use matrixai_kernels::gpu::GpuDescription;
use matrixai_proto::v1::Features;
use std::collections::BTreeSet;

/// Returns the UUIDs of this machine's GPUs by index, where the driver lists them.
pub(crate) fn uuids() -> Vec<Option<String>> {
    installed()
        .into_iter()
        .map(|gpu| Some(gpu.uuid).filter(|uuid| uuid.starts_with("GPU-")))
        .collect()
}

/// Adds the count, model and memory of the GPUs that tasks may use to `features`.
pub(crate) fn with_gpus(features: Features, numbers: &[u32], gpus: &[GpuDescription]) -> Features {
    let (all, indices) = (installed(), gpu_indices(gpus));
    let model_of = |number: &u32| {
        let described = gpus.iter().zip(&indices).find(|(_, index)| **index == Some(*number));
        described
            .map(|(gpu, _)| gpu.name.as_str())
            .or_else(|| all.get(*number as usize).map(|info| info.model.as_str()))
            .unwrap_or_default()
    };
    let models: BTreeSet<&str> = numbers.iter().map(model_of).collect();
    let memory = |model: &&str| {
        gpus.iter().filter(|gpu| gpu.name == *model).map(|gpu| gpu.memory_bytes).min().unwrap_or(0)
    };
    let common = models.first().filter(|_| models.len() == 1).copied().unwrap_or_default();
    Features {
        gpus: u32::try_from(numbers.len()).unwrap_or(u32::MAX),
        gpu_model: crate::text::truncate(common, super::TEXT_BYTES_MAX).to_owned(),
        gpu_ram_bytes: models.iter().map(memory).min().unwrap_or(0),
        ..features
    }
}
