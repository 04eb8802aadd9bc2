//! Where programs run: folders with their inputs, the cores that all of them share, and the launchers that wait for more.

use super::{
    bundle::Provisions,
    cards::{Cards, Taken},
    checkpoint::Begun,
    cores::{Cores, Own},
    inputs::{Inputs, Newest},
    limits::Limits,
    present::Present,
    slot::{Launcher, try_apart},
};
use crate::{
    agent::Array,
    artifacts::blocking,
    identity::IdentityError,
    launcher::{NOBODY, nobody},
    turns::Turns,
};
use matrixai_container::remove;
use matrixai_proto::v1;
use matrixai_protocol::array::{ArraySpec, CORES_MAX, ResourceVariant, Resources, Capacity};
use std::{
    collections::BTreeMap,
    fs::{self, DirBuilder, Permissions},
    io,
    os::unix::fs::{DirBuilderExt as _, PermissionsExt as _, chown},
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::{
    runtime::Handle,
    sync::{OwnedSemaphorePermit, Semaphore},
};

/// MiB of tasks' files that are not stored yet: tasks wait while there are more.
const ROOM_MIB: u32 = 4_096;
/// How the name of the folder begins that the runtime of containers has, whether or not anything runs.
pub(super) const RUNTIME: char = 'r';
/// How long launchers wait for the next lease.
const KEPT_FOR: Duration = Duration::from_secs(10);

/// The user and group to whom files are given that are to be a program's; none where the worker's own are.
pub(super) type Owner = Option<(u32, u32)>;

/// The folder in which programs run, and the cores that they share.
#[derive(Debug, Clone)]
pub(crate) struct Workplace {
    root: Arc<PathBuf>,
    cores: Cores,
    cards: Cards,
    /// How much there is of everything else, and what is free of it.
    supply: Arc<Resources>,
    free: Arc<BTreeMap<String, Arc<Semaphore>>>,
    /// Of arrays of which only so many tasks run here at once: places for them.
    places: Arc<Mutex<BTreeMap<[u8; 20], Weak<Semaphore>>>>,
    present: Present,
    /// Whether programs were left behind when it was opened.
    littered: Arc<AtomicBool>,
    /// For files that are to be stored, MiB.
    room: Arc<Semaphore>,
    /// Whether programs run as another user than the worker.
    apart: bool,
    /// Whether launchers can have process numbers of their own, once that was tried.
    numbers_apart: Arc<OnceLock<bool>>,
    made: Arc<AtomicU64>,
    kept: Arc<Mutex<Vec<Kept>>>,
    /// Of the machine, bytes.
    ram_bytes: u64,
    /// What is free of it for tasks that say how much they need, MiB.
    memory: Arc<Semaphore>,
    limits: Limits,
    /// The inputs of the array that began last, while a lease has them.
    pub(super) inputs: Arc<Mutex<Option<Newest>>>,
    /// What was made of the bundles of jobs that run here.
    pub(super) provisions: Arc<Turns<[u8; 20], Option<Arc<Provisions>>>>,
    /// Environments that are being built, by the links that they will have.
    pub(super) environments: Arc<Turns<PathBuf, ()>>,
}

/// A launcher without a task. It serves arrays of one account only, since programs could have changed its folder.
#[derive(Debug)]
struct Kept {
    owner: [u8; 20],
    since: Instant,
    launcher: Launcher,
}

impl Workplace {
    /// Empties the folder: whatever is in it belongs to programs that ended with an earlier worker.
    pub(crate) fn open(
        root: PathBuf,
        (cores, ram_bytes): (u32, u64),
        gpus: &[u32],
        resources: &Resources,
    ) -> Result<Self, IdentityError> {
        // Tasks are told where they are, and start somewhere else than this process.
        let root = std::path::absolute(&root).unwrap_or(root);
        let is_tasks = |entry: fs::DirEntry| !entry.file_name().as_encoded_bytes().starts_with(&[RUNTIME as u8]);
        let littered = fs::read_dir(&root).is_ok_and(|entries| entries.flatten().any(is_tasks));
        let cleared = match remove(&root) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => fs::create_dir_all(&root),
        };
        let cleared = cleared.and_then(|()| fs::set_permissions(&root, Permissions::from_mode(0o711)));
        cleared.map_err(IdentityError::io("empty", &root))?;
        let apart = nobody::can_be();
        let limits = Limits::new(cores.max(1), ram_bytes);
        let (cores, room) = (Cores::new(cores.max(1)), Arc::new(Semaphore::new(ROOM_MIB as usize)));
        let (cards, made, kept, inputs) = (Cards::new(gpus), Arc::default(), Arc::default(), Arc::default());
        let free = resources.iter().map(|(name, amount)| (name.clone(), Arc::new(Semaphore::new(*amount as usize))));
        let (supply, free) = (Arc::new(resources.clone()), Arc::new(free.collect()));
        let littered = Arc::new(AtomicBool::new(littered));
        let (root, places, present) = (Arc::new(root), Arc::default(), Present::new());
        let memory = Arc::new(Semaphore::new(mib(ram_bytes) as usize));
        Ok(Self {
            root,
            cores,
            cards,
            supply,
            free,
            places,
            present,
            littered,
            room,
            apart,
            numbers_apart: Arc::default(),
            made,
            kept,
            ram_bytes,
            memory,
            limits,
            inputs,
            provisions: Arc::default(),
            environments: Arc::default(),
        })
    }

    /// Waits for so many cores to be free; they are until the permit is dropped.
    pub(super) async fn cores(&self, wanted: u32) -> Own {
        self.cores.take(wanted).await
    }

    /// Waits until one more task of an array may run here; nothing where all may that there is room for.
    pub(super) async fn place(&self, array: &Array) -> Option<OwnedSemaphorePermit> {
        let most = array.spec.per_machine;
        if most == 0 {
            return None;
        }
        let places = {
            let mut known = self.places.lock().unwrap_or_else(PoisonError::into_inner);
            known.retain(|_, places| places.strong_count() > 0);
            known.get(&array.job).and_then(Weak::upgrade).unwrap_or_else(|| {
                let places = Arc::new(Semaphore::new(most as usize));
                known.insert(array.job, Arc::downgrade(&places));
                places
            })
        };
        Some(places.acquire_owned().await.expect("the semaphore is never closed"))
    }

    /// Waits for what else a task takes; it is its launcher's until this is dropped. All wait in the order of the names, so none for each other.
    pub(super) async fn resources(&self, form: &ResourceVariant) -> Vec<OwnedSemaphorePermit> {
        let mut taken = Vec::new();
        for (name, amount) in &form.resources {
            if let Some(free) = self.free.get(name) {
                let permit = Arc::clone(free).acquire_many_owned(*amount).await;
                taken.push(permit.expect("the semaphore is never closed"));
            }
        }
        taken
    }

    /// Waits for the memory that a task may take, or for all if there is less. A gang's tasks begin together and wait for none.
    pub(super) async fn memory(&self, spec: &ArraySpec) -> Option<OwnedSemaphorePermit> {
        let wanted = mib(spec.memory_bytes).min(mib(self.ram_bytes));
        if wanted == 0 || spec.gang {
            return None;
        }
        let permit = Arc::clone(&self.memory).acquire_many_owned(wanted).await;
        Some(permit.expect("the semaphore is never closed"))
    }

    /// What those who wait for nothing could still have.
    pub(crate) fn room_left(&self) -> v1::DeclareRoom {
        let left = |of: &Semaphore| u32::try_from(of.available_permits()).unwrap_or(u32::MAX);
        let resources = self.free.iter().map(|(name, free)| (name.clone(), left(free)));
        v1::DeclareRoom {
            cores: self.cores.left(),
            gpus: self.cards.left(),
            memory_bytes: u64::from(left(&self.memory)) << 20,
            resources: v1::Resource::all(&resources.filter(|(_, left)| *left > 0).collect::<Resources>()),
        }
    }

    /// Waits for the GPUs of a task to be free; they are its launcher's until this is dropped.
    pub(super) async fn cards(&self, form: &ResourceVariant) -> Taken {
        self.cards.take(form.gpus_e2).await
    }

    /// Whether there are the GPUs that a task takes, and everything else but cores.
    pub(super) fn suffices(&self, spec: &ArraySpec) -> bool {
        spec.concurrency(&self.room_of(CORES_MAX), u64::MAX) > 0
    }

    /// What each of the tasks takes that run at once.
    pub(super) fn forms<'a>(&self, spec: &'a ArraySpec) -> Vec<&'a ResourceVariant> {
        // The tasks of a gang begin together, whatever the ledger thought that there is: they would wait for each other for ever.
        let ram_bytes = if spec.gang { u64::MAX } else { self.ram_bytes };
        let forms = spec.concurrent_variants(&self.room_of(self.cores.count()), ram_bytes);
        // With less than it takes it has all that there is.
        if forms.is_empty() { vec![&spec.form] } else { forms }
    }

    fn room_of(&self, cores: u32) -> Capacity {
        Capacity { cores, gpus: self.cards.count(), resources: (*self.supply).clone() }
    }

    /// Waits until a file may be taken out of its task's folder; others may wait for that until this is dropped.
    pub(super) async fn room_for(&self, bytes: u64) -> OwnedSemaphorePermit {
        let mib = u32::try_from(bytes >> 20).unwrap_or(u32::MAX).saturating_add(1).min(ROOM_MIB);
        let permit = Arc::clone(&self.room).acquire_many_owned(mib).await;
        permit.expect("the semaphore is never closed")
    }

    /// Whether an earlier worker was ended under way. Answers that once.
    pub(crate) fn was_left(&self) -> bool {
        self.littered.swap(false, Ordering::Relaxed)
    }

    /// What its tasks have written so far.
    pub(crate) fn present(&self) -> Present {
        self.present.clone()
    }

    /// A path that nothing has had, and that programs of others cannot guess.
    pub(super) fn fresh(&self, kind: char) -> PathBuf {
        let secret: [u8; 8] = matrixai_proto::envelope::random().unwrap_or_default();
        self.root.join(format!("{kind}{}-{}", self.made.fetch_add(1, Ordering::Relaxed), hex::encode(secret)))
    }

    /// A new folder that no program can enter.
    pub(super) fn closed_folder(&self, kind: char) -> io::Result<TaskFolder> {
        let path = self.fresh(kind);
        DirBuilder::new().mode(0o700).create(&path).map(|()| TaskFolder(path))
    }

    pub(super) const fn ram_bytes(&self) -> u64 {
        self.ram_bytes
    }

    pub(super) fn core_count(&self) -> u32 {
        self.cores.count()
    }

    /// Whether no task runs.
    pub(super) fn is_idle(&self) -> bool {
        self.cores.left() == self.cores.count()
    }

    /// What programs may take.
    pub(super) const fn limits(&self) -> &Limits {
        &self.limits
    }

    /// Whether programs see only those that their launcher started. Blocks the first time.
    pub(super) fn numbers_apart(&self) -> bool {
        *self.numbers_apart.get_or_init(|| {
            let tried = || self.folder().and_then(|folder| try_apart(&folder.0));
            let note = |error: &io::Error| tracing::info!(%error, "programs see the processes of others here");
            self.apart && tried().inspect_err(note).is_ok()
        })
    }

    /// Whether programs run as another user than the worker.
    pub(in crate::run) const fn apart(&self) -> bool {
        self.apart
    }

    /// Whose the files of programs are that run on the machine's own system.
    pub(super) fn owner(&self) -> Owner {
        self.apart.then_some((NOBODY, NOBODY))
    }

    /// A launcher for this array and these GPUs: one that its owner's had before, or a new one.
    pub(super) async fn launcher(&self, array: &Array, provisions: &Provisions, cards: &[u32]) -> io::Result<Launcher> {
        let others: Vec<Kept>;
        let found = {
            let mut kept = self.kept();
            // Those of other accounts end: cores are few, and theirs are taken. So do those that no longer see what a new one would.
            (*kept, others) = std::mem::take(&mut *kept)
                .into_iter()
                .partition(|kept| kept.owner == array.owner && !kept.launcher.hides_too_much());
            let fits = kept.iter().rposition(|kept| kept.launcher.is_of(provisions.container.as_ref(), cards));
            fits.map(|at| kept.remove(at))
        };
        drop(others);
        let mut launcher = match (found, &provisions.container) {
            (Some(found), _) => found.launcher,
            (None, Some(plan)) => Launcher::contain(self, Arc::clone(plan), cards).await?,
            (None, None) => {
                let (workplace, guest) = (self.clone(), array.guest);
                // The runtime whose channel it gets is the caller's.
                blocking(move || Launcher::start(&workplace, guest)).await?
            }
        };
        launcher.serve(array, provisions);
        Ok(launcher)
    }

    /// Keeps a launcher for the next lease, for a while.
    pub(super) fn keep(&self, array: &Array, launcher: Launcher) {
        self.kept().push(Kept { owner: array.owner, since: Instant::now(), launcher });
        let workplace = self.clone();
        tokio::spawn(async move {
            tokio::time::sleep(KEPT_FOR).await;
            workplace.kept().retain(|kept| kept.since.elapsed() < KEPT_FOR);
        });
    }

    fn kept(&self) -> MutexGuard<'_, Vec<Kept>> {
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A new folder, which belongs to whom programs run as.
    pub(super) fn folder(&self) -> io::Result<TaskFolder> {
        self.furnish(self.fresh('t'), self.owner(), &Inputs::default(), 0, None)
    }

    /// Makes a folder with the inputs of the task of an index, and what it goes on from. Programs may change the folder that it is put into: so all
    /// is made elsewhere first, or one of them could have files put where it may not write.
    pub(super) fn furnish(
        &self,
        path: PathBuf,
        owner: Owner,
        inputs: &Inputs,
        index: u64,
        checkpoint: Option<&Begun>,
    ) -> io::Result<TaskFolder> {
        // Removed whatever comes next.
        let mut folder = TaskFolder(self.fresh('f'));
        fs::create_dir(&folder.0)?;
        // Inputs may be symbolic links. All folders are made before any of those exists, so that nothing is written through one.
        for (name, source) in inputs.of(index) {
            let name = if source.is_some() { name.parent().unwrap_or(Path::new("")) } else { name };
            make_folders(&folder.0, name, owner)?;
        }
        if let Some(checkpoint) = checkpoint {
            checkpoint.place(&folder.0, owner)?;
        }
        for (name, source) in inputs.of(index) {
            let Some(source) = source else { continue };
            // Not a link by name: the folders above may be closed to whom the program runs as.
            match fs::hard_link(source, folder.0.join(name)) {
                // A restored checkpoint is newer than an input of the same name.
                Err(error)
                    if error.kind() == io::ErrorKind::AlreadyExists && checkpoint.is_some_and(Begun::resumes) => {}
                linked => linked?,
            }
        }
        give_to(&folder.0, owner)?;
        fs::rename(&folder.0, &path)?;
        folder.0 = path;
        Ok(folder)
    }
}

pub(super) fn give_to(path: &Path, owner: Owner) -> io::Result<()> {
    owner.map_or(Ok(()), |(uid, gid)| chown(path, Some(uid), Some(gid)))
}

/// Makes those folders within each other that are not there, in one that no program can reach yet.
pub(super) fn make_folders(root: &Path, folders: &Path, owner: Owner) -> io::Result<()> {
    let mut at = root.to_owned();
    for name in folders {
        at.push(name);
        if !at.is_dir() {
            fs::create_dir(&at)?;
            give_to(&at, owner)?;
        }
    }
    Ok(())
}

/// Of memory, so much as semaphores count.
fn mib(bytes: u64) -> u32 {
    u32::try_from(bytes.div_ceil(1 << 20)).unwrap_or(u32::MAX)
}

/// A task's folder; removed with all that is in it when this is dropped.
#[derive(Debug)]
pub(super) struct TaskFolder(pub(super) PathBuf);

impl Drop for TaskFolder {
    fn drop(&mut self) {
        // Most are empty, and some were given another name.
        if fs::remove_dir(&self.0).err().is_none_or(|error| error.kind() == io::ErrorKind::NotFound) {
            return;
        }
        let folder = std::mem::take(&mut self.0);
        let empty = move || {
            if let Err(error) = remove(&folder) {
                tracing::warn!(%error, folder = %folder.display(), "a task's folder stays");
            }
        };
        // What a program has left may take long, and others wait for this thread.
        match Handle::try_current() {
            Ok(runtime) => drop(runtime.spawn_blocking(empty)),
            Err(_) => empty(),
        }
    }
}
