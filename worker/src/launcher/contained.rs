//! A launcher as the first process of a container. Between two tasks it takes back what the first has left; where that cannot be done, as when a
//! file of the image was changed, the container is spent and the next task gets a new one.
//!
//! It sees the writable layers of both overlays as they are on disk, which is all that tasks have changed, and removes through the overlays.

use super::{output::Output, wanted::Folder};
use matrixai_container::OWN;
use rustix::{
    fs::{Mode, fchmod},
    io::Errno,
    process::{
        DumpableBehavior, Pid, Signal, WaitOptions, kill_process_group, set_dumpable_behavior, test_kill_process_group,
        wait,
    },
    stdio::{dup2_stderr, dup2_stdout},
};
use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

/// The writable layer of the working folder, in the launcher's folder.
pub(crate) const MADE: &str = "made";
/// Files and folders that are taken back; with more a new container is there sooner.
const LEFT_MAX: usize = 2_048;
/// How far the times of files may be behind the clock: a tick.
const FILE_CLOCK_LAG: Duration = Duration::from_millis(10);
/// What tasks write to that is in memory.
const SHARED_MEMORY: &str = "/dev/shm";

/// Gives this process pipes of its own as outputs, which every user of the container may open as `/dev/stdout`.
pub(super) fn enter() -> io::Result<(Output, Output)> {
    let ((_stdout, to_stdout), (_stderr, to_stderr)) = (io::pipe()?, io::pipe()?);
    [&to_stdout, &to_stderr].into_iter().try_for_each(|pipe| fchmod(pipe, Mode::from_raw_mode(0o666)))?;
    dup2_stdout(to_stdout)?;
    dup2_stderr(to_stderr)?;
    let outputs = (Output::of(1)?, Output::of(2)?);
    // Programs of the same user must not read or change it.
    set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
    Ok(outputs)
}

/// Ends all other processes that this user may end, at once: a fork bomb outruns whoever ends them one by one.
pub(super) fn end_all() {
    // To the system the group of the first process means all.
    kill_process_group(Pid::INIT, Signal::KILL).ok();
}

/// The container that this launcher is in.
#[derive(Debug)]
pub(super) enum Container {
    /// `first`: what was in the root's writable layer before any task.
    Crun { first: BTreeSet<PathBuf> },
    /// It has one task, which has made whatever has changed since then.
    Engine { began: SystemTime },
}

impl Container {
    pub(super) fn of_crun() -> Self {
        Self::Crun { first: entries(&upper()).unwrap_or_default().into_iter().map(|(path, _)| path).collect() }
    }

    pub(super) fn of_engine() -> Self {
        Self::Engine { began: SystemTime::now() - FILE_CLOCK_LAG }
    }

    /// Where a task's files are.
    pub(super) fn folder<'a>(&self, working_dir: &'a Path) -> Folder<'a> {
        match self {
            Self::Crun { .. } => Folder { made: Path::new(MADE), shown: Some(working_dir), since: None },
            Self::Engine { began } => Folder { made: working_dir, shown: Some(working_dir), since: Some(*began) },
        }
    }

    /// Takes back what a task has left; answers whether another can follow.
    pub(super) fn tidy(&self, working_dir: &Path) -> bool {
        let Self::Crun { first } = self else { return false };
        let (none, upper, memory) = (BTreeSet::new(), upper(), Path::new(SHARED_MEMORY));
        let layers = [(&*upper, Path::new("/"), first), (Path::new(MADE), working_dir, &none), (memory, memory, &none)];
        let is_alone =
            matches!(wait(WaitOptions::NOHANG), Err(Errno::CHILD)) && test_kill_process_group(Pid::INIT).is_err();
        is_alone && layers.into_iter().all(|(layer, shown, first)| undo(layer, shown, first).unwrap_or(false))
    }
}

fn upper() -> PathBuf {
    Path::new(OWN).join("upper")
}

/// Removes what a writable layer has beside `first`; answers whether all is as it was. A folder of the image stays in the layer once something
/// was put into it, and whatever else of the image is removed leaves a mark there.
fn undo(layer: &Path, shown: &Path, first: &BTreeSet<PathBuf>) -> io::Result<bool> {
    let mut changed = false;
    for (path, is_folder) in entries(layer)?.into_iter().rev().filter(|(path, _)| !first.contains(path)) {
        changed |= if is_folder {
            fs::remove_dir(shown.join(path)).is_ok()
        } else {
            fs::remove_file(shown.join(path)).map(|()| true)?
        };
    }
    Ok(!changed || entries(layer)?.iter().all(|(path, is_folder)| *is_folder || first.contains(path)))
}

/// All that is in a folder, each folder before what is in it, and whether it is one.
fn entries(folder: &Path) -> io::Result<Vec<(PathBuf, bool)>> {
    let (mut found, mut open) = (Vec::new(), vec![PathBuf::new()]);
    while let Some(at) = open.pop() {
        for entry in fs::read_dir(folder.join(&at))? {
            let entry = entry?;
            let (path, is_folder) = (at.join(entry.file_name()), entry.file_type()?.is_dir());
            open.extend(is_folder.then(|| path.clone()));
            found.push((path, is_folder));
            if found.len() > LEFT_MAX {
                return Err(io::ErrorKind::FileTooLarge.into());
            }
        }
    }
    Ok(found)
}
