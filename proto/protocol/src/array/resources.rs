//! The resources that a task requests, and the number of tasks that fit on a machine. A task may
//! have several resource variants, such as one GPU with a few cores, or no GPU with many cores. A
//! machine then runs the mix of variants that best uses its hardware.

use super::{ArrayError, check};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The maximum number of resource variants (alternative resource requests) of a task.
pub const VARIANTS_MAX: usize = 4;
/// The maximum weight of a resource variant, which is one of a task's alternative resource
/// requests.
pub const WEIGHT_MAX: u32 = 1_000;
/// The maximum number of CPU cores that a task may request.
pub const CORES_MAX: u32 = 4_096;
/// The maximum number of GPUs that a task may request.
pub const GPUS_MAX: u32 = 16;
/// One whole GPU, in the hundredths that resource requests use.
pub const GPU_E2: u32 = 100;
/// The maximum number of custom resource types that a task may request or a machine may provide.
pub const RESOURCES_MAX: usize = 16;
/// The maximum length of a custom resource's name, in bytes.
pub const RESOURCE_NAME_BYTES_MAX: usize = 32;
/// The maximum amount of one custom resource.
pub const RESOURCE_MAX: u32 = 1_000_000;

/// The name of the resource for free disk space in GiB, which every worker reports automatically.
pub const DISK_GIB: &str = "disk_gib";

/// The amounts of custom resources by name, such as licences, radios or slots on a shared disk.
/// Cores, memory and GPUs are tracked separately.
pub type Resources = BTreeMap<String, u32>;

/// The maximum length of a machine's host name or address, in bytes.
const HOST_BYTES_MAX: usize = 255;

/// Returns whether the string is empty or has the length and characters of a host name or IP
/// address.
#[must_use]
pub fn is_host(host: &str) -> bool {
    let is_allowed = |byte: u8| {
        byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_' | b':' | b'[' | b']')
    };
    host.len() <= HOST_BYTES_MAX && host.bytes().all(is_allowed)
}

/// Checks the number, names and amounts of custom resources.
///
/// # Errors
/// Reports the first invalid name or the first value that is out of range.
pub fn check_resources(resources: &Resources) -> Result<(), ArrayError> {
    check("the number of resources", resources.len() as u64, 0, RESOURCES_MAX as u64)?;
    let is_allowed = |byte: u8| {
        byte.is_ascii_lowercase() || byte.is_ascii_digit() || matches!(byte, b'_' | b'-')
    };
    for (name, amount) in resources {
        if !(1..=RESOURCE_NAME_BYTES_MAX).contains(&name.len()) || !name.bytes().all(is_allowed) {
            return Err(ArrayError::Resource { name: name.clone() });
        }
        check("the amount of a resource", *amount, 1, RESOURCE_MAX)?;
    }
    Ok(())
}

/// A set of resources with which a task can run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResourceVariant {
    /// The number of CPU cores that the machine provides for tasks.
    pub cores: u32,
    /// The GPU request in hundredths, which is either a fraction of one GPU or a whole number of
    /// GPUs.
    pub gpus_e2: u32,
    /// The custom resources that the task requests.
    pub resources: Resources,
    /// The score of this variant relative to the others. A machine runs the mix of variants with
    /// the highest total score.
    pub weight: u32,
}

impl Default for ResourceVariant {
    /// Requests one CPU core and nothing else.
    fn default() -> Self {
        Self { cores: 1, gpus_e2: 0, resources: Resources::new(), weight: 1 }
    }
}

impl ResourceVariant {
    /// Builds a variant from the fields of a command or assignment, where an unset core count or
    /// weight means 1.
    pub fn from_wire(
        cores: u32,
        gpus_e2: u32,
        resources: impl IntoIterator<Item = (String, u32)>,
        weight: u32,
    ) -> Self {
        Self {
            cores: cores.max(1),
            gpus_e2,
            resources: resources.into_iter().collect(),
            weight: weight.max(1),
        }
    }

    pub(super) fn validate(&self) -> Result<(), ArrayError> {
        check("cores", self.cores, 1, CORES_MAX)?;
        check("weight", self.weight, 1, WEIGHT_MAX)?;
        check_resources(&self.resources)?;
        let whole =
            self.gpus_e2.is_multiple_of(GPU_E2) && self.gpus_e2 <= GPUS_MAX.saturating_mul(GPU_E2);
        if whole || self.gpus_e2 < GPU_E2 { Ok(()) } else { Err(ArrayError::Gpus) }
    }

    /// Returns the resources that are insufficient for even one task of this variant, each as its
    /// name, the requested amount and the available amount.
    pub fn lacks(&self, capacity: &Capacity) -> impl Iterator<Item = (&str, u32, u32)> {
        let gpus = self.gpus_e2.div_ceil(GPU_E2);
        let known = [("cores", self.cores, capacity.cores), ("GPUs", gpus, capacity.gpus)];
        let others = self
            .resources
            .iter()
            .map(|(name, part)| (name.as_str(), *part, capacity.resource(name)));
        known.into_iter().chain(others).filter(|(_, wanted, has)| has < wanted)
    }

    /// Returns the number of tasks of this variant that can run concurrently with the given
    /// capacity.
    pub(super) fn concurrency(&self, capacity: &Capacity) -> u32 {
        let by_cores = capacity.cores / self.cores.max(1);
        let by_gpus = match self.gpus_e2 {
            0 => u32::MAX,
            // A fractional request cannot span two GPUs.
            part if part < GPU_E2 => capacity.gpus.saturating_mul(GPU_E2 / part),
            whole => capacity.gpus / (whole / GPU_E2),
        };
        let parts =
            self.resources.iter().map(|(name, part)| capacity.resource(name) / (*part).max(1));
        parts.fold(by_cores.min(by_gpus), u32::min)
    }
}

/// The resources that a machine provides for tasks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Capacity {
    /// The number of CPU cores that the machine provides for tasks.
    pub cores: u32,
    /// The number of GPUs that the machine provides for tasks.
    pub gpus: u32,
    /// The machine's custom resources.
    pub resources: Resources,
}

impl Capacity {
    fn resource(&self, name: &str) -> u32 {
        self.resources.get(name).copied().unwrap_or(0)
    }

    /// Subtracts the resources of `tasks` tasks, which must fit. A partly used GPU becomes
    /// unavailable to other variants.
    pub(super) fn take(&mut self, variant: &ResourceVariant, tasks: u32) {
        self.cores = self.cores.saturating_sub(tasks.saturating_mul(variant.cores));
        let gpus_used = match variant.gpus_e2 {
            0 => 0,
            part if part < GPU_E2 => tasks.div_ceil(GPU_E2 / part),
            whole => tasks.saturating_mul(whole / GPU_E2),
        };
        self.gpus = self.gpus.saturating_sub(gpus_used);
        for (name, part) in &variant.resources {
            if let Some(left) = self.resources.get_mut(name) {
                *left = left.saturating_sub(tasks.saturating_mul(*part));
            }
        }
    }
}

/// Chooses how many tasks of each variant to run, and returns pairs of variant index and task
/// count. Each variant in turn is allocated first, and the others fill the remaining capacity in
/// descending order of weight. The plan with the highest total weight wins, and ties go to the
/// earlier plan.
pub(super) fn plan(variants: &[&ResourceVariant], capacity: &Capacity) -> Vec<(usize, u32)> {
    let mut by_weight: Vec<usize> = (0..variants.len()).collect();
    by_weight.sort_by_key(|at| {
        variants.get(*at).map_or(0, |variant| u32::MAX.saturating_sub(variant.weight))
    });
    let (mut best, mut best_weight) = (Vec::new(), 0);
    for first in 0..variants.len() {
        let (mut left, mut found, mut weight) = (capacity.clone(), Vec::new(), 0u64);
        for at in std::iter::once(first).chain(by_weight.iter().copied().filter(|at| *at != first))
        {
            let Some(variant) = variants.get(at) else { continue };
            let tasks = variant.concurrency(&left);
            if tasks > 0 {
                left.take(variant, tasks);
                found.push((at, tasks));
                weight =
                    weight.saturating_add(u64::from(tasks).saturating_mul(variant.weight.into()));
            }
        }
        if weight > best_weight {
            (best, best_weight) = (found, weight);
        }
    }
    best
}

#[cfg(test)]
mod tests {
    use super::*;

    fn capacity(cores: u32, gpus: u32) -> Capacity {
        Capacity { cores, gpus, resources: Resources::new() }
    }

    #[test]
    fn tasks_share_cores_and_gpus() {
        let at_once = |cores, gpus_e2| {
            ResourceVariant { cores, gpus_e2, ..ResourceVariant::default() }
                .concurrency(&capacity(8, 2))
        };
        assert_eq!([at_once(1, 0), at_once(3, 0), at_once(9, 0)], [8, 2, 0]);
        // Three tasks that request 0.33 GPUs fit on one GPU, but only two that request 0.40.
        assert_eq!([at_once(1, 33), at_once(1, 40), at_once(1, 60), at_once(4, 33)], [6, 4, 2, 2]);
        assert_eq!([at_once(1, 100), at_once(1, 200), at_once(1, 300)], [2, 1, 0]);
        let licences = |wanted| ResourceVariant {
            resources: [("licence".to_owned(), wanted)].into(),
            ..ResourceVariant::default()
        };
        let with = |wanted, has| {
            let resources = [("licence".to_owned(), has), ("x".to_owned(), 9)].into();
            licences(wanted).concurrency(&Capacity { resources, ..capacity(8, 2) })
        };
        assert_eq!([with(1, 3), with(2, 3), with(4, 3), with(1, 99)], [3, 1, 0, 8]);
        assert_eq!(licences(1).concurrency(&capacity(8, 2)), 0);
        let large = ResourceVariant { cores: 9, gpus_e2: 201, ..licences(1) };
        let lacks: Vec<&str> = large.lacks(&capacity(8, 2)).map(|(name, ..)| name).collect();
        assert_eq!(lacks, ["cores", "GPUs", "licence"]);
        assert_eq!(licences(0).lacks(&capacity(8, 2)).count(), 0);
    }

    #[test]
    fn a_machine_mixes_variants_to_suit_its_hardware() {
        let with_gpu =
            ResourceVariant { cores: 4, gpus_e2: 100, weight: 10, ..ResourceVariant::default() };
        let without = ResourceVariant { cores: 16, ..ResourceVariant::default() };
        let planned = |cores, gpus| plan(&[&with_gpu, &without], &capacity(cores, gpus));
        assert_eq!(planned(64, 2), [(0, 2), (1, 3)]);
        assert_eq!(planned(32, 0), [(1, 2)]);
        assert_eq!(planned(8, 4), [(0, 2)]);
        assert!(planned(3, 4).is_empty());
        // The variant with the higher weight is preferred, regardless of the order in the list.
        let heavy = ResourceVariant { weight: 100, ..without.clone() };
        assert_eq!(plan(&[&with_gpu, &heavy], &capacity(16, 4)), [(1, 1)]);
        // A GPU that is shared among fractional requests cannot serve whole-GPU requests.
        let (part, whole) = (
            ResourceVariant { gpus_e2: 50, ..ResourceVariant::default() },
            ResourceVariant { gpus_e2: 100, ..ResourceVariant::default() },
        );
        assert_eq!(plan(&[&part, &whole], &capacity(3, 2)), [(0, 3)]);
    }
}
