//! A launcher that runs as the init process of a container. Between tasks it removes the files that
//! the previous task created. If that cannot restore the original state, for example after a file
//! of the image was changed, the container is spent and the next task gets a new one.
//!
//! The launcher inspects the upper layers of both overlays, which contain all changes by tasks, and
//! removes files through the overlays.

use super::{output::OutputCapture, selection::TaskDir};
use matrixai_container::RESERVED_DIR;
use rustix::{
    fs::{Mode, fchmod},
    io::Errno,
    process::{
        DumpableBehavior, Pid, Signal, WaitOptions, kill_process_group, set_dumpable_behavior,
        test_kill_process_group, wait,
    },
    stdio::{dup2_stderr, dup2_stdout},
};
use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

/// The name, in the launcher's directory, of the working directory's upper layer.
pub(crate) const WORK_UPPER_DIR: &str = "made";
/// The maximum number of entries to clean up between tasks. With more, starting a new container is
/// faster.
const CLEANUP_ENTRIES_MAX: usize = 2_048;
/// The maximum lag of file timestamps behind the system clock, which is one kernel tick.
const FILE_CLOCK_LAG: Duration = Duration::from_millis(10);
/// The in-memory file system to which tasks can write.
const SHARED_MEMORY: &str = "/dev/shm";

/// Replaces this process's standard output and error with pipes that any user in the container may
/// reopen as `/dev/stdout`.
pub(super) fn enter() -> io::Result<(OutputCapture, OutputCapture)> {
    let ((_stdout, to_stdout), (_stderr, to_stderr)) = (io::pipe()?, io::pipe()?);
    [&to_stdout, &to_stderr]
        .into_iter()
        .try_for_each(|pipe| fchmod(pipe, Mode::from_raw_mode(0o666)))?;
    dup2_stdout(to_stdout)?;
    dup2_stderr(to_stderr)?;
    let outputs = (OutputCapture::open(1)?, OutputCapture::open(2)?);
    // Prevent programs of the same user from reading or tracing this process.
    set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
    Ok(outputs)
}

/// Kills all other processes that this user may signal, in one call, because a fork bomb outruns
/// killing them one by one.
pub(super) fn kill_all() {
    // Signalling process group 1 is `kill(-1)`, which means all processes.
    kill_process_group(Pid::INIT, Signal::KILL).ok();
}

/// The kind of container in which this launcher runs.
#[derive(Debug)]
pub(super) enum Container {
    /// A crun container. `first` lists the entries of the rootfs's upper layer before any task ran.
    Crun { first: BTreeSet<PathBuf> },
    /// A Docker or Podman container, which runs a single task. Every file changed since `started`
    /// is that task's.
    Engine { started: SystemTime },
}

impl Container {
    pub(super) fn crun() -> Self {
        Self::Crun {
            first: entries(&upper())
                .unwrap_or_default()
                .into_iter()
                .map(|(path, _)| path)
                .collect(),
        }
    }

    pub(super) fn engine() -> Self {
        Self::Engine { started: SystemTime::now() - FILE_CLOCK_LAG }
    }

    /// Returns the location of a task's files.
    pub(super) fn task_dir<'a>(&self, working_dir: &'a Path) -> TaskDir<'a> {
        match self {
            Self::Crun { .. } => {
                TaskDir { upper: Path::new(WORK_UPPER_DIR), merged: Some(working_dir), since: None }
            }
            Self::Engine { started } => {
                TaskDir { upper: working_dir, merged: Some(working_dir), since: Some(*started) }
            }
        }
    }

    /// Returns the directories that contain everything that a task writes to disk.
    pub(super) fn written_dirs(&self) -> Vec<PathBuf> {
        match self {
            Self::Crun { .. } => {
                vec![upper(), WORK_UPPER_DIR.into(), Path::new(RESERVED_DIR).join("cache")]
            }
            Self::Engine { .. } => vec!["/".into()],
        }
    }

    /// Removes the files that a task created, and returns whether the container can run another
    /// task.
    pub(super) fn reset(&self, working_dir: &Path) -> bool {
        let Self::Crun { first } = self else { return false };
        let (none, upper, memory) = (BTreeSet::new(), upper(), Path::new(SHARED_MEMORY));
        let layers = [
            (&*upper, Path::new("/"), first),
            (Path::new(WORK_UPPER_DIR), working_dir, &none),
            (memory, memory, &none),
        ];
        let is_alone = matches!(wait(WaitOptions::NOHANG), Err(Errno::CHILD))
            && test_kill_process_group(Pid::INIT).is_err();
        is_alone
            && layers
                .into_iter()
                .all(|(layer, merged, first)| undo(layer, merged, first).unwrap_or(false))
    }
}

fn upper() -> PathBuf {
    Path::new(RESERVED_DIR).join("upper")
}

/// Removes the entries of an upper layer that are not in `first`, and returns whether the original
/// state is restored. Copied-up directories may remain, but removing any other file of the image
/// leaves a whiteout.
fn undo(layer: &Path, merged: &Path, first: &BTreeSet<PathBuf>) -> io::Result<bool> {
    let mut changed = false;
    for (path, is_dir) in
        entries(layer)?.into_iter().rev().filter(|(path, _)| !first.contains(path))
    {
        changed |= if is_dir {
            fs::remove_dir(merged.join(path)).is_ok()
        } else {
            fs::remove_file(merged.join(path)).map(|()| true)?
        };
    }
    Ok(!changed || entries(layer)?.iter().all(|(path, is_dir)| *is_dir || first.contains(path)))
}

/// Lists a directory recursively, parents before their contents, with a flag for each entry that is
/// a directory.
fn entries(dir: &Path) -> io::Result<Vec<(PathBuf, bool)>> {
    let (mut found, mut open) = (Vec::new(), vec![PathBuf::new()]);
    while let Some(at) = open.pop() {
        for entry in fs::read_dir(dir.join(&at))? {
            let entry = entry?;
            let (path, is_dir) = (at.join(entry.file_name()), entry.file_type()?.is_dir());
            open.extend(is_dir.then(|| path.clone()));
            found.push((path, is_dir));
            if found.len() > CLEANUP_ENTRIES_MAX {
                return Err(io::ErrorKind::FileTooLarge.into());
            }
        }
    }
    Ok(found)
}
