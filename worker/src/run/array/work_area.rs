//! The work area in which programs run: their directories, and the cores, GPUs, memory and other
//! resources that they share.

use super::{
    access::RunningTasks,
    cores::{CoreAllocation, CorePool},
    dirs::{OwnedDir, Owner, set_owner},
    gpu_pool::{GpuAllocation, GpuPool},
    limits::Limits,
    live_output::LiveOutput,
    process::probe_pid_namespace,
};
use crate::{
    agent::Array,
    identity::IdentityError,
    keyed_locks::KeyedLocks,
    launcher::{NOBODY, nobody},
};
use matrixai_container::remove;
use matrixai_proto::v1;
use matrixai_protocol::array::{ArraySpec, CORES_MAX, Capacity, ResourceVariant, Resources};
use std::{
    collections::BTreeMap,
    fs::{self, DirBuilder, Permissions},
    io,
    os::unix::fs::{DirBuilderExt as _, PermissionsExt as _},
    path::PathBuf,
    sync::{
        Arc, Mutex, OnceLock, PoisonError, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The limit in MiB on task outputs that are waiting to be uploaded. Tasks wait while it is
/// exceeded (backpressure).
const PENDING_OUTPUT_MIB_MAX: u32 = 4_096;
/// The name prefix of the container runtime's directories, which exist even when no task runs.
pub(super) const RUNTIME_DIR_PREFIX: char = 'r';

/// The directory in which programs run, and the resources that they share.
#[derive(Debug, Clone)]
pub(crate) struct WorkArea {
    root: Arc<PathBuf>,
    cores: CorePool,
    gpus: GpuPool,
    /// The total amount of each custom resource, and a semaphore for its free amount.
    supply: Arc<Resources>,
    free: Arc<BTreeMap<String, Arc<Semaphore>>>,
    /// The concurrency semaphores of array jobs that limit their tasks per machine.
    task_limits: Arc<Mutex<BTreeMap<[u8; 20], Weak<Semaphore>>>>,
    live_output: LiveOutput,
    running_tasks: RunningTasks,
    /// Whether task directories of an earlier worker were found when the work area was opened.
    has_leftovers: Arc<AtomicBool>,
    /// The budget in MiB for outputs waiting to be uploaded.
    output_budget: Arc<Semaphore>,
    /// Whether programs run as another user than the worker.
    as_nobody: bool,
    /// Whether launchers can have their own PID namespace, once that has been probed.
    has_pid_namespaces: Arc<OnceLock<bool>>,
    next_dir_number: Arc<AtomicU64>,

    /// The machine's memory in bytes.
    ram_bytes: u64,
    /// The free memory in MiB for tasks that declare how much they need.
    memory: Arc<Semaphore>,
    limits: Limits,
    /// Locks for the Python environments being built, keyed by their future symlink.
    pub(super) environments: Arc<KeyedLocks<PathBuf, ()>>,
}

impl WorkArea {
    /// Opens the work area and empties its directory, whose contents belong to programs of an
    /// earlier worker.
    pub(crate) fn open(
        root: PathBuf,
        (cores, ram_bytes): (u32, u64),
        gpus: &[u32],
        resources: &Resources,
    ) -> Result<Self, IdentityError> {
        // Use an absolute path, because it is passed to tasks, which start in other directories.
        let root = std::path::absolute(&root).unwrap_or(root);
        let is_tasks = |entry: fs::DirEntry| {
            !entry.file_name().as_encoded_bytes().starts_with(&[RUNTIME_DIR_PREFIX as u8])
        };
        let has_leftovers =
            fs::read_dir(&root).is_ok_and(|entries| entries.flatten().any(is_tasks));
        let cleared = match remove(&root) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => fs::create_dir_all(&root),
        };
        let cleared =
            cleared.and_then(|()| fs::set_permissions(&root, Permissions::from_mode(0o711)));
        cleared.map_err(IdentityError::io("empty", &root))?;
        let as_nobody = nobody::is_available();
        let limits = Limits::new(cores.max(1), ram_bytes);
        let (cores, output_budget) = (
            CorePool::new(cores.max(1)),
            Arc::new(Semaphore::new(PENDING_OUTPUT_MIB_MAX as usize)),
        );

        let free = resources
            .iter()
            .map(|(name, amount)| (name.clone(), Arc::new(Semaphore::new(*amount as usize))));
        let (supply, free) = (Arc::new(resources.clone()), Arc::new(free.collect()));
        let has_leftovers = Arc::new(AtomicBool::new(has_leftovers));
        let (root, task_limits, live_output) = (Arc::new(root), Arc::default(), LiveOutput::new());
        let memory = Arc::new(Semaphore::new(mib(ram_bytes) as usize));
        Ok(Self {
            root,
            cores,
            gpus: GpuPool::new(gpus),
            supply,
            free,
            task_limits,
            live_output,
            running_tasks: RunningTasks::default(),
            has_leftovers,
            output_budget,
            as_nobody,
            has_pid_namespaces: Arc::default(),
            next_dir_number: Arc::default(),
            ram_bytes,
            memory,
            limits,

            environments: Arc::default(),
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

    /// Waits until the upload budget has space for a file of this size. The space is reserved until
    /// the permit is dropped.
    pub(super) async fn reserve_output(&self, bytes: u64) -> OwnedSemaphorePermit {
        let mib = u32::try_from(bytes >> 20)
            .unwrap_or(u32::MAX)
            .saturating_add(1)
            .min(PENDING_OUTPUT_MIB_MAX);
        let permit = Arc::clone(&self.output_budget).acquire_many_owned(mib).await;
        permit.expect("the semaphore is never closed")
    }

    /// Whether an earlier worker exited while tasks were running. Only the first call can return
    /// `true`.
    pub(crate) fn take_crash_flag(&self) -> bool {
        self.has_leftovers.swap(false, Ordering::Relaxed)
    }

    /// Returns the registry of running tasks' live output.
    pub(crate) fn live_output(&self) -> LiveOutput {
        self.live_output.clone()
    }

    /// Returns the registry of the tasks to which streams can be opened.
    pub(crate) fn running_tasks(&self) -> RunningTasks {
        self.running_tasks.clone()
    }

    /// Returns an unused path that other accounts' programs cannot guess.
    pub(super) fn fresh_path(&self, kind: char) -> PathBuf {
        let secret: [u8; 8] = matrixai_proto::envelope::random().unwrap_or_default();
        self.root.join(format!(
            "{kind}{}-{}",
            self.next_dir_number.fetch_add(1, Ordering::Relaxed),
            hex::encode(secret)
        ))
    }

    /// Creates a directory that no program can enter.
    pub(super) fn create_private_dir(&self, kind: char) -> io::Result<OwnedDir> {
        let path = self.fresh_path(kind);
        DirBuilder::new().mode(0o700).create(&path).map(|()| OwnedDir(path))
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

    /// Returns the cgroup limits for programs.
    pub(super) const fn limits(&self) -> &Limits {
        &self.limits
    }

    /// Whether launchers get their own PID namespace. The first call blocks while it probes.
    pub(super) fn has_pid_namespaces(&self) -> bool {
        *self.has_pid_namespaces.get_or_init(|| {
            let tried = || self.create_dir().and_then(|dir| probe_pid_namespace(&dir.0));
            let note = |error: &io::Error| {
                tracing::info!(%error, "PID namespaces are unavailable, \
                so programs can see other processes on this machine")
            };
            self.as_nobody && tried().inspect_err(note).is_ok()
        })
    }

    /// Whether programs run as another user than the worker.
    pub(in crate::run) const fn as_nobody(&self) -> bool {
        self.as_nobody
    }

    /// Returns the owner of the files of programs that run directly on the host.
    pub(super) fn owner(&self) -> Owner {
        self.as_nobody.then_some((NOBODY, NOBODY))
    }

    /// Creates a directory owned by the user that programs run as.
    pub(super) fn create_dir(&self) -> io::Result<OwnedDir> {
        let dir = OwnedDir(self.fresh_path('t'));
        fs::create_dir(&dir.0)?;
        set_owner(&dir.0, self.owner())?;
        Ok(dir)
    }
}

/// Converts bytes to MiB, the unit of the memory semaphores, rounding up.
fn mib(bytes: u64) -> u32 {
    u32::try_from(bytes.div_ceil(1 << 20)).unwrap_or(u32::MAX)
}
