//! The paths that `share` installs to. They are distinct from those of packages and tarballs, so
//! such installations are left untouched.

use crate::share::files::{NAME, NO_SERVICE, remove, set_marker, write_if_changed};
use matrixai_client::{Error, Result};
use std::{
    env,
    fs::{self, DirBuilder, File},
    os::unix::fs::{DirBuilderExt as _, symlink},
    path::{Path, PathBuf},
};

/// The path of the binary in the Debian package.
const PACKAGED: &str = "/usr/bin/matrixai";

#[derive(Debug)]
pub(in crate::share) struct InstallPaths {
    /// Whether the worker is installed system-wide instead of for one user.
    pub(super) system: bool,
    pub(in crate::share) program: PathBuf,
    /// The symlink to the binary in a standard `PATH` directory. It is not created if the name is
    /// taken.
    link: PathBuf,
    pub(in crate::share) settings: PathBuf,
    pub(in crate::share) ca: PathBuf,
    pub(in crate::share) data: PathBuf,
    pub(super) unit: PathBuf,
    /// The directory for the log and PID of a worker that is not a service, and for markers of what
    /// to undo on removal.
    pub(super) state: PathBuf,
}

/// Whether systemd runs this system (sd_booted(3)).
pub(super) fn has_systemd() -> bool {
    Path::new("/run/systemd/system").is_dir()
}

impl InstallPaths {
    /// Chooses system paths for root under systemd, and user paths otherwise. Fails if that would
    /// put two workers on one computer.
    pub(in crate::share) fn find(no_service: bool, removes: bool) -> Result<Self> {
        if no_service || !has_systemd() {
            return Self::of_user();
        }
        let (system, user) = (Self::of_system(), Self::of_user());
        if !rustix::process::geteuid().is_root() {
            let is_own = user.as_ref().is_ok_and(|user| user.settings.exists());
            if system.unit.exists() && !is_own {
                return Err(Error::usage(
                    "this computer was shared by root: run the same command with sudo",
                ));
            }
            return user;
        }
        match user {
            // The root user installed the worker earlier, when systemd was not available.
            Ok(user) if user.settings.exists() && removes => Ok(user),
            Ok(user) if user.settings.exists() => Err(Error::usage(format!(
                "this computer is shared without a service: run `{} share --remove` first, then \
                 run this command again",
                user.command()
            ))),
            _ => Ok(system),
        }
    }

    /// Whether this user last ran `matrixai share` with `--no-service`.
    pub(in crate::share) fn was_without_service() -> bool {
        Self::of_user().is_ok_and(|user| user.state.join(NO_SERVICE).exists())
    }

    pub(in crate::share) fn record_service_choice(&self, no_service: bool) -> Result<()> {
        set_marker(&self.state.join(NO_SERVICE), no_service)
    }

    fn of_system() -> Self {
        let own = |folder: &str| Path::new(folder).join(NAME);
        Self {
            system: true,
            program: own("/usr/local/lib").join("matrixai"),
            link: "/usr/local/bin/matrixai".into(),
            settings: own("/etc").join("worker.toml"),
            ca: own("/etc").join("ca.pem"),
            data: own("/var/lib").join("worker"),
            unit: own("/etc/systemd/system").with_extension("service"),
            state: own("/var/lib"),
        }
    }

    /// Returns the user's paths according to the XDG Base Directory Specification, which ignores
    /// relative paths.
    fn of_user() -> Result<Self> {
        let named = |variable: &str| {
            env::var(variable).ok().map(PathBuf::from).filter(|path| path.is_absolute())
        };
        let home = named("HOME").ok_or_else(|| {
            Error::usage("HOME must be set to an absolute path, to have a directory to install in")
        })?;
        let folder =
            |variable: &str, default: &str| named(variable).unwrap_or_else(|| home.join(default));
        let (config, data) = (
            folder("XDG_CONFIG_HOME", ".config"),
            folder("XDG_DATA_HOME", ".local/share").join(NAME),
        );
        Ok(Self {
            system: false,
            program: data.join("matrixai"),
            link: home.join(".local/bin/matrixai"),
            settings: config.join(NAME).join("worker.toml"),
            ca: config.join(NAME).join("ca.pem"),
            data: data.join("worker"),
            unit: config.join("systemd/user").join(NAME).with_extension("service"),
            state: folder("XDG_STATE_HOME", ".local/state").join(NAME),
        })
    }

    /// Takes an exclusive lock that blocks other `share` processes until the returned file is
    /// dropped.
    pub(in crate::share) fn lock(&self) -> Result<File> {
        let failed =
            |error| Error::local(&format!("use the directory {}", self.state.display()), error);
        let folder =
            create_dirs(&self.state).and_then(|()| File::open(&self.state)).map_err(failed)?;
        folder.lock().map_err(failed)?;
        Ok(folder)
    }

    /// Installs the program, even over one that is running, and returns whether it has changed.
    pub(in crate::share) fn install_program(&self, program: &[u8]) -> Result<bool> {
        let changed = write_if_changed(&self.program, program, 0o755)?;
        self.link();
        Ok(changed)
    }

    /// Creates the `PATH` symlink. A failure is ignored, because the binary works without it.
    fn link(&self) {
        if !Path::new(PACKAGED).exists() {
            self.link
                .parent()
                .map_or(Ok(()), create_dirs)
                .and_then(|()| symlink(&self.program, &self.link))
                .ok();
        }
    }

    /// Returns the command that the user types to run the installed binary.
    pub(in crate::share) fn command(&self) -> String {
        let is_in_path = env::split_paths(&env::var_os("PATH").unwrap_or_default())
            .any(|folder| Some(folder.as_path()) == self.link.parent());
        let program =
            if is_in_path && self.is_linked() { Path::new("matrixai") } else { &self.program };
        format!("{}{}", if self.system { "sudo " } else { "" }, program.display())
    }

    fn is_linked(&self) -> bool {
        fs::read_link(&self.link).is_ok_and(|target| target == self.program)
    }

    /// Removes the binary, its settings, and any directories that become empty.
    pub(in crate::share) fn remove(&self) -> Result<()> {
        if self.is_linked() {
            remove(&self.link)?;
        }
        self.record_service_choice(false)?;
        [&self.ca, &self.settings, &self.program].into_iter().try_for_each(|file| remove(file))?;
        for folder in
            [self.settings.parent(), self.program.parent(), Some(&self.state)].into_iter().flatten()
        {
            fs::remove_dir(folder).ok();
        }
        Ok(())
    }
}

pub(in crate::share) fn create_dirs(folder: &Path) -> std::io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o755).create(folder)
}
