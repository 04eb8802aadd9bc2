//! A directory of files that survive a crash, which is how a gateway keeps its state.

use matrixai_files::{PRIVATE, Replacement, Survives};
use matrixai_platform::{
    daemon::give_to_owner,
    fs::{create_private_dir_all, no_follow, open},
};
use std::{
    fmt,
    fs::{self, File, OpenOptions},
    io::{self, Write as _},
    path::{Path, PathBuf},
    sync::Arc,
};

const PARTIAL: &str = ".part";

/// A directory that only its owner can read, and that is created by the first write. Names must be
/// plain file names, and each file must have one writer at a time.
#[derive(Clone)]
pub struct RecordDirectory {
    path: PathBuf,
    /// Receives every error, including those that the caller can work around.
    report: Arc<dyn Fn(&io::Error) + Send + Sync>,
}

impl RecordDirectory {
    pub fn new(path: PathBuf, report: impl Fn(&io::Error) + Send + Sync + 'static) -> Self {
        Self { path, report: Arc::new(report) }
    }

    #[must_use]
    pub fn child(&self, name: &str) -> Self {
        Self { path: self.path.join(name), report: Arc::clone(&self.report) }
    }

    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Replaces a file atomically.
    ///
    /// # Errors
    /// Every method fails with an error that names the file.
    pub fn put(&self, name: &str, bytes: &[u8], survives: Survives) -> io::Result<()> {
        let write = || {
            self.create()?;
            let partial = self.path.join(format!("{name}{PARTIAL}"));
            let replacement = Replacement::through(&self.path.join(name), partial, PRIVATE)?;
            give_to_owner(&self.path, replacement.file())?;
            replacement.commit_bytes(bytes, survives).map(drop)
        };
        self.reported("write", name, write())
    }

    /// Appends a line that survives the end of the process. It also begins with a line break, so that the
    /// remains of a failed write never run into it.
    ///
    /// # Errors
    /// See [`Self::put`].
    pub fn append_line(&self, name: &str, line: &str) -> io::Result<()> {
        let opened = self.open(name, OpenOptions::new().append(true));
        self.reported(
            "write",
            name,
            opened.and_then(|mut file| file.write_all(format!("\n{line}\n").as_bytes())),
        )
    }

    /// Opens a file whose only purpose is to be locked.
    ///
    /// # Errors
    /// See [`Self::put`].
    pub fn lock_file(&self, name: &str) -> io::Result<File> {
        // Windows cannot lock a file that is open only for appending.
        self.reported("open", name, self.open(name, OpenOptions::new().read(true).append(true)))
    }

    /// Returns a file's contents, or `None` if it does not exist.
    ///
    /// # Errors
    /// See [`Self::put`].
    pub fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        self.reported("read", name, unless_missing(fs::read(self.path.join(name))))
    }

    /// Reads a JSON file, or returns `None` if it does not exist.
    ///
    /// # Errors
    /// Also fails if the file is malformed.
    pub fn read_json<T: serde::de::DeserializeOwned>(&self, name: &str) -> io::Result<Option<T>> {
        let parsed = self.read(name)?.map(|bytes| serde_json::from_slice(&bytes)).transpose();
        self.reported("read", name, parsed.map_err(io::Error::from))
    }

    /// Replaces a JSON file atomically.
    ///
    /// # Errors
    /// See [`Self::put`].
    pub fn put_json(
        &self,
        name: &str,
        value: &impl serde::Serialize,
        survives: Survives,
    ) -> io::Result<()> {
        self.put(name, &serde_json::to_vec_pretty(value)?, survives)
    }

    /// Returns the values of a file that [`Self::append_line`] has written, without incomplete lines.
    ///
    /// # Errors
    /// See [`Self::put`].
    pub fn read_lines<T: serde::de::DeserializeOwned>(&self, name: &str) -> io::Result<Vec<T>> {
        let bytes = self.read(name)?.unwrap_or_default();
        Ok(bytes
            .split(|byte| *byte == b'\n')
            .filter_map(|line| serde_json::from_slice(line).ok())
            .collect())
    }

    /// Gives a file a second name, without copying it.
    ///
    /// # Errors
    /// See [`Self::put`].
    pub fn link(&self, name: &str, other: &str) -> io::Result<()> {
        fs::hard_link(self.path.join(name), self.path.join(other))
    }

    /// Removes a file if it exists.
    ///
    /// # Errors
    /// See [`Self::put`].
    pub fn remove(&self, name: &str) -> io::Result<()> {
        self.reported(
            "remove",
            name,
            unless_missing(fs::remove_file(self.path.join(name))).map(drop),
        )
    }

    /// Returns the sorted names of the files, and removes those that a crash has left incomplete. Nothing
    /// may be writing to the directory.
    ///
    /// # Errors
    /// See [`Self::put`].
    pub fn recover(&self) -> io::Result<Vec<String>> {
        let entries = self.reported("list", "", unless_missing(fs::read_dir(&self.path)))?;
        let names = entries
            .into_iter()
            .flatten()
            .flatten()
            .filter_map(|entry| entry.file_name().into_string().ok());
        let (partial, mut names): (Vec<_>, Vec<_>) =
            names.partition(|name| name.ends_with(PARTIAL));
        partial.iter().try_for_each(|name| self.remove(name))?;
        names.sort_unstable();
        Ok(names)
    }

    fn create(&self) -> io::Result<()> {
        create_private_dir_all(&self.path)
    }

    /// Opens or creates a file.
    fn open(&self, name: &str, options: &mut OpenOptions) -> io::Result<File> {
        self.create()?;
        // Root must not follow a link that the directory's owner has planted.
        let file = open(no_follow(options.create(true)), &self.path.join(name), PRIVATE)?;
        give_to_owner(&self.path, &file).map(|()| file)
    }

    fn reported<T>(&self, action: &str, name: &str, result: io::Result<T>) -> io::Result<T> {
        let named = |error: io::Error| {
            io::Error::new(
                error.kind(),
                format!("cannot {action} {}: {error}", self.path.join(name).display()),
            )
        };
        result.map_err(named).inspect_err(|error| (self.report)(error))
    }
}

impl fmt::Debug for RecordDirectory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.path.fmt(f)
    }
}

fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
