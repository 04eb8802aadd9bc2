//! The work area: the cores, GPUs, memory and other resources that array tasks share.

use super::{
    access::RunningTasks,
    cores::{CoreAllocation, CorePool},
    gpu_pool::{GpuAllocation, GpuPool},
    programs::{ProgramArea, numa_nodes},
};
use crate::{agent::Array, identity::IdentityError};
use matrixai_proto::v1;
use matrixai_protocol::array::{ArraySpec, CORES_MAX, Capacity, ResourceVariant, Resources};
use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError, Weak},
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The resources that array tasks share.
#[derive(Debug, Clone)]
pub(crate) struct WorkArea {
    /// The part of the work area that only native programs and containers use.
    pub(crate) programs: ProgramArea,
    cores: CorePool,
    gpus: GpuPool,
    /// The total amount of each custom resource, and a semaphore for its free amount.
    supply: Arc<Resources>,
    free: Arc<BTreeMap<String, Arc<Semaphore>>>,
    /// The concurrency semaphores of array jobs that limit their tasks per machine.
    task_limits: Arc<Mutex<BTreeMap<[u8; 20], Weak<Semaphore>>>>,
    running_tasks: RunningTasks,
    /// The machine's memory in bytes.
    ram_bytes: u64,
    /// The free memory in MiB for tasks that declare how much they need.
    memory: Arc<Semaphore>,
}

impl WorkArea {
    /// Opens the work area. `root` is the directory in which programs run.
    pub(crate) fn open(
        root: PathBuf,
        (cores, ram_bytes): (u32, u64),
        gpus: &[u32],
        resources: &Resources,
    ) -> Result<Self, IdentityError> {
        let programs = ProgramArea::open(root, cores.max(1), ram_bytes)?;
        let free = resources
            .iter()
            .map(|(name, amount)| (name.clone(), Arc::new(Semaphore::new(*amount as usize))));
        let (supply, free) = (Arc::new(resources.clone()), Arc::new(free.collect()));
        Ok(Self {
            programs,
            cores: CorePool::with_nodes(cores.max(1), &numa_nodes()),
            gpus: GpuPool::new(gpus),
            supply,
            free,
            task_limits: Arc::default(),
            running_tasks: RunningTasks::default(),
            ram_bytes,
            memory: Arc::new(Semaphore::new(mib(ram_bytes) as usize)),
        })
    }

    /// Waits for `wanted` free cores, which stay allocated until the result is dropped.
    pub(super) async fn cores(&self, wanted: u32) -> CoreAllocation {
        self.cores.allocate(wanted).await
    }

    /// Waits until the job's per-machine limit allows another task. Returns `None` if it has no
    /// such limit.
    pub(super) async fn task_permit(&self, array: &Array) -> Option<OwnedSemaphorePermit> {
        let maximum = array.spec.per_machine;
        if maximum == 0 {
            return None;
        }
        let task_limits = {
            let mut known = self.task_limits.lock().unwrap_or_else(PoisonError::into_inner);
            known.retain(|_, task_limits| task_limits.strong_count() > 0);
            known.get(&array.job).and_then(Weak::upgrade).unwrap_or_else(|| {
                let task_limits = Arc::new(Semaphore::new(maximum as usize));
                known.insert(array.job, Arc::downgrade(&task_limits));
                task_limits
            })
        };
        Some(task_limits.acquire_owned().await.expect("the semaphore is never closed"))
    }

    /// Waits for a task's custom resources, which stay allocated until the permits are dropped.
    /// They are acquired in name order to prevent deadlock.
    pub(super) async fn resources(&self, variant: &ResourceVariant) -> Vec<OwnedSemaphorePermit> {
        let mut taken = Vec::new();
        for (name, amount) in &variant.resources {
            if let Some(free) = self.free.get(name) {
                let permit = Arc::clone(free).acquire_many_owned(*amount).await;
                taken.push(permit.expect("the semaphore is never closed"));
            }
        }
        taken
    }

    /// Waits for a task's memory, capped at the machine's total. Gang tasks do not wait, because
    /// they must start together.
    pub(super) async fn memory(&self, spec: &ArraySpec) -> Option<OwnedSemaphorePermit> {
        let wanted = mib(spec.memory_bytes).min(mib(self.ram_bytes));
        if wanted == 0 || spec.gang {
            return None;
        }
        let permit = Arc::clone(&self.memory).acquire_many_owned(wanted).await;
        Some(permit.expect("the semaphore is never closed"))
    }

    /// Returns the machine's capacity that is not allocated and that no task is waiting for.
    pub(crate) fn spare_capacity(&self) -> v1::DeclareRoom {
        let available = |of: &Semaphore| u32::try_from(of.available_permits()).unwrap_or(u32::MAX);
        let resources = self.free.iter().map(|(name, free)| (name.clone(), available(free)));
        v1::DeclareRoom {
            cores: self.cores.free_count(),
            gpus: self.gpus.free_count(),
            memory_bytes: u64::from(available(&self.memory)) << 20,
            resources: v1::Resource::all(
                &resources.filter(|(_, available)| *available > 0).collect::<Resources>(),
            ),
        }
    }

    /// Waits for a task's GPUs, which stay allocated until the result is dropped.
    pub(super) async fn gpus(&self, variant: &ResourceVariant) -> GpuAllocation {
        self.gpus.allocate(variant.gpus_e2).await
    }

    /// Whether the machine has the GPUs and custom resources that a task needs. Cores are not
    /// checked.
    pub(super) fn suffices(&self, spec: &ArraySpec) -> bool {
        spec.concurrency(&self.capacity(CORES_MAX), u64::MAX) > 0
    }

    /// Returns the resource variant (one of the job's alternative resource requests) of each task
    /// that can run concurrently.
    pub(super) fn variants<'a>(&self, spec: &'a ArraySpec) -> Vec<&'a ResourceVariant> {
        // Ignore memory for a gang, whose tasks must all start or they would wait for each other
        // forever.
        let ram_bytes = if spec.gang { u64::MAX } else { self.ram_bytes };
        let variants = spec.concurrent_variants(&self.capacity(self.cores.count()), ram_bytes);
        // If no variant fits, run one task with whatever the machine has.
        if variants.is_empty() { vec![&spec.form] } else { variants }
    }

    fn capacity(&self, cores: u32) -> Capacity {
        Capacity { cores, gpus: self.gpus.count(), resources: (*self.supply).clone() }
    }

    /// Returns the registry of the tasks to which streams can be opened.
    pub(crate) fn running_tasks(&self) -> RunningTasks {
        self.running_tasks.clone()
    }

    pub(super) const fn ram_bytes(&self) -> u64 {
        self.ram_bytes
    }

    pub(super) fn core_count(&self) -> u32 {
        self.cores.count()
    }

    /// Whether no task is running.
    pub(super) fn is_idle(&self) -> bool {
        self.cores.free_count() == self.cores.count()
    }
}

/// Converts bytes to MiB, the unit of the memory semaphores, rounding up.
fn mib(bytes: u64) -> u32 {
    u32::try_from(bytes.div_ceil(1 << 20)).unwrap_or(u32::MAX)
}
