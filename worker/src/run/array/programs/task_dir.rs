//! Populates a task's directory with its inputs and its checkpoint.

use super::{
    checkpoint::PendingCheckpoint,
    dirs::{OwnedDir, Owner, create_dirs, set_owner},
    inputs::Inputs,
    work_area::WorkArea,
};
use std::{
    fs, io,
    path::{Path, PathBuf},
};

/// Creates a task's directory with its inputs and its checkpoint. It is populated elsewhere and
/// then moved to `path`, because a program could change the parent directory and redirect the
/// writes.
pub(super) fn create_task_dir(
    work_area: &WorkArea,
    path: PathBuf,
    owner: Owner,
    inputs: &Inputs,
    index: u64,
    checkpoint: Option<&PendingCheckpoint>,
) -> io::Result<OwnedDir> {
    // The guard removes the directory if a later step fails.
    let mut dir = OwnedDir(work_area.programs.fresh_path('f'));
    fs::create_dir(&dir.0)?;
    // Inputs may be symlinks. Create all directories before any of them exists, so that nothing
    // is written through one.
    for (name, source) in inputs.for_task(index) {
        let name = if source.is_some() { name.parent().unwrap_or(Path::new("")) } else { name };
        create_dirs(&dir.0, name, owner)?;
    }
    if let Some(checkpoint) = checkpoint {
        checkpoint.install(&dir.0, owner)?;
    }
    for (name, source) in inputs.for_task(index) {
        let Some(source) = source else { continue };
        // Use a hard link, because the program's user may be unable to traverse the source's
        // parent directories.
        match fs::hard_link(source, dir.0.join(name)) {
            // A restored checkpoint is newer than an input of the same name.
            Err(error)
                if error.kind() == io::ErrorKind::AlreadyExists
                    && checkpoint.is_some_and(PendingCheckpoint::resumes) => {}
            linked => linked?,
        }
    }
    set_owner(&dir.0, owner)?;
    fs::rename(&dir.0, &path)?;
    dir.0 = path;
    Ok(dir)
}
