//! Copies files durably between two directory trees, with their permissions and modification times.
//! The artifact store derives retention from those times.

use crate::{
    data_dir::{DataDirError, io_error},
    files::UNFINISHED,
};
use matrixai_files::{PRIVATE, Replacement, Survives};
use std::{
    fs::{self, File, Metadata},
    io::{self, ErrorKind},
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
};

/// Copies files that are named by their paths relative to both trees.
#[derive(Debug)]
pub(super) struct Copier {
    pub(super) source: PathBuf,
    pub(super) target: PathBuf,
    /// An earlier copy of the source, to whose unchanged files the target gets hard links.
    pub(super) earlier: Option<PathBuf>,
}

impl Copier {
    pub(super) fn new(source: &Path, target: &Path) -> Self {
        Self { source: source.to_owned(), target: target.to_owned(), earlier: None }
    }

    /// Returns the finished files in a directory of the source, which may be missing.
    pub(super) fn list(&self, dir: &Path) -> Result<Vec<PathBuf>, DataDirError> {
        let path = self.source.join(dir);
        let entries = match fs::read_dir(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.map_err(io_error("list", &path))?,
        };
        let mut files = Vec::new();
        for entry in entries {
            let entry = entry.map_err(io_error("list", &path))?;
            let name = entry.file_name();
            if !entry.path().is_dir() && !name.to_string_lossy().ends_with(UNFINISHED) {
                files.push(dir.join(name));
            }
        }
        Ok(files)
    }

    /// Copies the files of a directory, without its subdirectories.
    pub(super) fn directory(&self, dir: impl AsRef<Path>) -> Result<(), DataDirError> {
        self.list(dir.as_ref())?.iter().try_for_each(|file| self.file(file))
    }

    /// Copies a file, unless the source no longer has it or the target has it already.
    pub(super) fn file(&self, name: impl AsRef<Path>) -> Result<(), DataDirError> {
        let (from, to) = (self.source.join(&name), self.target.join(&name));
        let mut file = match File::open(&from) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            file => file.map_err(io_error("open", &from))?,
        };
        let metadata = file.metadata().map_err(io_error("stat", &from))?;
        let is_current = |path: &Path| fs::metadata(path).is_ok_and(|of| is_same(&of, &metadata));
        if is_current(&to) {
            return Ok(());
        }
        if let Some(dir) = to.parent().filter(|dir| !dir.exists()) {
            fs::create_dir_all(dir)
                .and_then(|()| matrixai_files::sync_parent(dir))
                .map_err(io_error("create directory", dir))?;
        }
        let earlier = self.earlier.as_ref().map(|earlier| earlier.join(&name));
        // A link fails across file systems, and the file is then copied.
        if earlier.is_some_and(|path| is_current(&path) && fs::hard_link(&path, &to).is_ok()) {
            return matrixai_files::sync_parent(&to).map_err(io_error("sync", &to));
        }
        let mut write = || {
            let copy = Replacement::new(&to, PRIVATE)?;
            io::copy(&mut file, &mut copy.file())?;
            copy.file().set_permissions(metadata.permissions())?;
            copy.file().set_modified(metadata.modified()?)?;
            copy.commit(Survives::PowerLoss).map(drop)
        };
        write().map_err(io_error("write", &to))
    }
}

fn is_same(one: &Metadata, other: &Metadata) -> bool {
    let version = |of: &Metadata| (of.len(), of.mtime(), of.mtime_nsec());
    version(one) == version(other)
}

/// Creates a directory that only its owner can enter, because it holds keys and users' files.
pub(super) fn create_private(dir: &Path) -> Result<(), DataDirError> {
    fs::create_dir_all(dir).map_err(io_error("create directory", dir))?;
    fs::set_permissions(dir, fs::Permissions::from_mode(0o700))
        .map_err(io_error("restrict the permissions of", dir))
}
