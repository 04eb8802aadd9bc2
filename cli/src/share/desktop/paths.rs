//! The files of an installation. They are all in one directory, so that the supervisor finds them
//! beside its own executable whatever the environment at logon is. On Windows that directory is
//! local, because a machine's key must not roam with the user's profile.

use crate::share::{
    files::{NAME, NO_SERVICE, has_contents, remove, set_marker, write_if_changed},
    processes::wait_until,
};
use matrixai_client::{Error, Result};
use matrixai_platform::{
    autostart, console, dirs,
    fs::{create_private_dir_all, rename},
};
use std::{
    env::consts::EXE_SUFFIX,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    time::Duration,
};

/// The lock file that keeps two `share` commands apart.
const LOCK: &str = "share.lock";
/// The extension of an executable that an upgrade has replaced, and that may still be running.
const REPLACED: &str = "replaced";
const EXIT_WAIT: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(in crate::share) struct InstallPaths {
    pub(super) directory: PathBuf,
    pub(in crate::share) program: PathBuf,
    /// The executable of the supervisor, which opens no console window.
    pub(super) launcher: PathBuf,
    pub(in crate::share) settings: PathBuf,
    pub(in crate::share) ca: PathBuf,
    pub(in crate::share) data: PathBuf,
    pub(super) log: PathBuf,
}

impl InstallPaths {
    /// Returns the user's paths, which do not depend on the options.
    pub(in crate::share) fn find(_no_service: bool, _removes: bool) -> Result<Self> {
        let data = dirs::data().ok_or_else(|| {
            Error::usage("this user has no directory to install in: set XDG_DATA_HOME to one")
        })?;
        Ok(Self::inside(data.join(NAME)))
    }

    pub(super) fn inside(directory: PathBuf) -> Self {
        Self {
            program: directory.join(format!("matrixai{EXE_SUFFIX}")),
            launcher: directory.join(format!("matrixai{}", autostart::LAUNCHER_SUFFIX)),
            settings: directory.join("worker.toml"),
            ca: directory.join("ca.pem"),
            data: directory.join("worker"),
            log: directory.join("worker.log"),
            directory,
        }
    }

    /// Whether this user last ran `matrixai share` with `--no-service`.
    pub(in crate::share) fn was_without_service() -> bool {
        Self::find(false, false).is_ok_and(|paths| paths.directory.join(NO_SERVICE).exists())
    }

    pub(in crate::share) fn record_service_choice(&self, no_service: bool) -> Result<()> {
        set_marker(&self.directory.join(NO_SERVICE), no_service)
    }

    /// Takes an exclusive lock that blocks other `share` processes until the returned file is
    /// dropped.
    pub(in crate::share) fn lock(&self) -> Result<File> {
        let locked = create_private_dir_all(&self.directory)
            .and_then(|()| self.open_lock(LOCK))
            .and_then(|file| file.lock().map(|()| file));
        locked.map_err(|error| {
            Error::local(&format!("use the directory {}", self.directory.display()), error)
        })
    }

    /// Opens or creates a lock file, without locking it.
    pub(super) fn open_lock(&self, name: &str) -> io::Result<File> {
        File::options().write(true).create(true).truncate(false).open(self.directory.join(name))
    }

    /// Installs the program and its launcher, and returns whether either has changed.
    pub(in crate::share) fn install_program(&self, program: &[u8]) -> Result<bool> {
        let launcher = autostart::launcher(program)
            .map_err(|error| Error::local("create the launcher", error))?;
        let changed = replace_executable(&self.program, program)?;
        Ok(replace_executable(&self.launcher, &launcher)? || changed)
    }

    /// Returns the executables that upgrades have replaced.
    fn replaced(&self) -> Vec<PathBuf> {
        let entries = fs::read_dir(&self.directory).into_iter().flatten().flatten();
        let paths = entries.map(|entry| entry.path());
        paths.filter(|path| path.extension().is_some_and(|found| found == REPLACED)).collect()
    }

    /// Removes the executables that upgrades have replaced. One that still runs is left for the
    /// next call.
    pub(super) fn remove_replaced(&self) {
        for file in self.replaced() {
            fs::remove_file(file).ok();
        }
    }

    /// Returns the command that the user types to run the installed program.
    pub(in crate::share) fn command(&self) -> String {
        console::quote(&self.program.to_string_lossy()).into_owned()
    }

    /// Removes the programs, the settings, and the directory if it becomes empty.
    pub(in crate::share) fn remove(&self) -> Result<()> {
        self.record_service_choice(false)?;
        [&self.ca, &self.settings].into_iter().try_for_each(|file| remove(file))?;
        if self.launcher != self.program {
            // A supervisor that has released its locks needs a moment to exit. Waiting for that
            // avoids moving its executable to the temporary directory.
            wait_until(EXIT_WAIT, || remove(&self.launcher).is_ok());
        }
        // The program goes last, so that the user can run it again after a failure.
        let programs = [self.launcher.clone(), self.program.clone()];
        for file in self.replaced().iter().chain(&programs).filter(|file| file.exists()) {
            autostart::remove_executable(file)
                .map_err(|error| Error::local(&format!("remove {}", file.display()), error))?;
        }
        remove(&self.directory.join(LOCK))?;
        // The directory stays if it holds the machine's key.
        fs::remove_dir(&self.directory).ok();
        Ok(())
    }
}

/// Replaces an executable that may be running. Windows cannot overwrite such a file, but can rename
/// it. The new file is complete before the old one is moved, so a full disk changes nothing.
fn replace_executable(file: &Path, bytes: &[u8]) -> Result<bool> {
    if has_contents(file, bytes) {
        return Ok(false);
    }
    let staged = file.with_extension("staged");
    write_if_changed(&staged, bytes, 0o755)?;
    let unique = hex::encode(&matrixai_client::transfer::random()?[..8]);
    let replaced = file.with_extension(format!("{unique}.{REPLACED}"));
    let moved = if file.exists() { rename(file, &replaced) } else { Ok(()) };
    moved.and_then(|()| rename(&staged, file)).map_err(|error| {
        // The first failure is the one that the user needs to see.
        rename(&replaced, file).ok();
        fs::remove_file(&staged).ok();
        Error::local(&format!("replace {}", file.display()), error)
    })?;
    Ok(true)
}
