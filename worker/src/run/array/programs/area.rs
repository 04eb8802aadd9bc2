//! The directory in which programs run, the user that they run as, and their cgroup.

use super::{
    dirs::{OwnedDir, Owner, set_owner},
    limits::Limits,
    live_output::LiveOutput,
    process::probe_pid_namespace,
};
use crate::{
    identity::IdentityError,
    keyed_locks::KeyedLocks,
    launcher::{NOBODY, nobody},
};
use matrixai_container::remove;
use std::{
    fs::{self, DirBuilder, Permissions},
    io,
    os::unix::fs::{DirBuilderExt as _, PermissionsExt as _},
    path::PathBuf,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The limit in MiB on task outputs that are waiting to be uploaded. Tasks wait while it is
/// exceeded (backpressure).
const PENDING_OUTPUT_MIB_MAX: u32 = 4_096;
/// The name prefix of the container runtime's directories, which exist even when no task runs.
pub(super) const RUNTIME_DIR_PREFIX: char = 'r';

/// The part of the work area that native programs and containers use.
#[derive(Debug, Clone)]
pub(crate) struct ProgramArea {
    root: Arc<PathBuf>,
    live_output: LiveOutput,
    /// Whether task directories of an earlier worker were found when the work area was opened.
    has_leftovers: Arc<AtomicBool>,
    /// The budget in MiB for outputs waiting to be uploaded.
    output_budget: Arc<Semaphore>,
    /// Whether programs run as another user than the worker.
    as_nobody: bool,
    /// Whether launchers can have their own PID namespace, once that has been probed.
    has_pid_namespaces: Arc<OnceLock<bool>>,
    next_dir_number: Arc<AtomicU64>,
    limits: Limits,
    /// Locks for the Python environments being built, keyed by their future symlink.
    pub(super) environments: Arc<KeyedLocks<PathBuf, ()>>,
}

impl ProgramArea {
    /// Opens the area and empties its directory, whose contents belong to programs of an earlier
    /// worker.
    pub(crate) fn open(root: PathBuf, cores: u32, ram_bytes: u64) -> Result<Self, IdentityError> {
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
        Ok(Self {
            root: Arc::new(root),
            live_output: LiveOutput::new(),
            has_leftovers: Arc::new(AtomicBool::new(has_leftovers)),
            output_budget: Arc::new(Semaphore::new(PENDING_OUTPUT_MIB_MAX as usize)),
            as_nobody: nobody::is_available(),
            has_pid_namespaces: Arc::default(),
            next_dir_number: Arc::default(),
            limits: Limits::new(cores, ram_bytes),
            environments: Arc::default(),
        })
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
