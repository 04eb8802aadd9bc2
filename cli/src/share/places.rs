//! Where `share` puts things. All have names of their own, so that packages and tarballs of this program stay as they are.

use crate::error::{CliError, Result};
use std::{
    env,
    fs::{self, DirBuilder, File, OpenOptions, Permissions},
    io::{ErrorKind, Write as _},
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _, symlink},
    path::{Path, PathBuf},
};

/// Of the folders and of the service.
pub(super) const NAME: &str = "matrixai-share";
/// Where the Debian package has the program.
const PACKAGED: &str = "/usr/bin/matrixai";
/// In the folder `state`: the note that the owner has asked for no service.
const NO_SERVICE: &str = "no-service";

#[derive(Debug)]
pub(super) struct Places {
    /// Whether these are the system's, not a user's.
    pub(super) system: bool,
    pub(super) program: PathBuf,
    /// The program's name in the usual `PATH`, unless something else has it.
    link: PathBuf,
    pub(super) settings: PathBuf,
    pub(super) ca: PathBuf,
    pub(super) data: PathBuf,
    pub(super) unit: PathBuf,
    /// For the log and the number of a worker that is no service, and for notes on what is to be undone.
    pub(super) state: PathBuf,
}

/// Whether systemd runs this system (sd_booted(3)).
pub(super) fn has_systemd() -> bool {
    Path::new("/run/systemd/system").is_dir()
}

impl Places {
    /// The system's for root where systemd runs, else the user's; never so that two workers share one computer.
    pub(super) fn find(no_service: bool, removes: bool) -> Result<Self> {
        if no_service || !has_systemd() {
            return Self::of_user();
        }
        let (system, user) = (Self::of_system(), Self::of_user());
        if !rustix::process::geteuid().is_root() {
            let is_own = user.as_ref().is_ok_and(|user| user.settings.exists());
            if system.unit.exists() && !is_own {
                return Err(CliError::usage("root has shared this computer: run the same with sudo"));
            }
            return user;
        }
        match user {
            // Root has shared it while there was no systemd.
            Ok(user) if user.settings.exists() && removes => Ok(user),
            Ok(user) if user.settings.exists() => Err(CliError::usage(format!(
                "this computer is shared without a service: `{} share --remove` ends that, then run this again",
                user.command()
            ))),
            _ => Ok(system),
        }
    }

    /// Whether this user has last shared the computer with `--no-service`.
    pub(super) fn was_without_service() -> bool {
        Self::of_user().is_ok_and(|user| user.state.join(NO_SERVICE).exists())
    }

    pub(super) fn note_service(&self, no_service: bool) -> Result<()> {
        let note = self.state.join(NO_SERVICE);
        if no_service { put(&note, b"", 0o644).map(drop) } else { remove(&note) }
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

    /// By the XDG Base Directory Specification, which ignores relative paths.
    fn of_user() -> Result<Self> {
        let named = |variable: &str| env::var(variable).ok().map(PathBuf::from).filter(|path| path.is_absolute());
        let home = named("HOME").ok_or_else(|| CliError::usage("HOME names no folder to install in"))?;
        let folder = |variable: &str, usual: &str| named(variable).unwrap_or_else(|| home.join(usual));
        let (config, data) = (folder("XDG_CONFIG_HOME", ".config"), folder("XDG_DATA_HOME", ".local/share").join(NAME));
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

    /// Keeps every other `share` out for as long as the answer is kept.
    pub(super) fn take(&self) -> Result<File> {
        let failed = |error| CliError::local(&format!("use the folder {}", self.state.display()), error);
        let folder = make(&self.state).and_then(|()| File::open(&self.state)).map_err(failed)?;
        folder.lock().map_err(failed)?;
        Ok(folder)
    }

    /// The program works without its short name, so a failure is none.
    pub(super) fn link(&self) {
        if !Path::new(PACKAGED).exists() {
            self.link.parent().map_or(Ok(()), make).and_then(|()| symlink(&self.program, &self.link)).ok();
        }
    }

    /// What somebody types for the installed program.
    pub(super) fn command(&self) -> String {
        let is_searched = env::split_paths(&env::var_os("PATH").unwrap_or_default())
            .any(|folder| Some(folder.as_path()) == self.link.parent());
        let program = if is_searched && self.is_linked() { Path::new("matrixai") } else { &self.program };
        format!("{}{}", if self.system { "sudo " } else { "" }, program.display())
    }

    fn is_linked(&self) -> bool {
        fs::read_link(&self.link).is_ok_and(|target| target == self.program)
    }

    /// Removes the program and its settings, and the folders that have nothing else.
    pub(super) fn remove(&self) -> Result<()> {
        if self.is_linked() {
            remove(&self.link)?;
        }
        self.note_service(false)?;
        [&self.ca, &self.settings, &self.program].into_iter().try_for_each(|file| remove(file))?;
        for folder in [self.settings.parent(), self.program.parent(), Some(&self.state)].into_iter().flatten() {
            fs::remove_dir(folder).ok();
        }
        Ok(())
    }
}

/// Gives a file these bytes at one stroke, also a program that runs; answers whether it had others.
pub(super) fn put(file: &Path, bytes: &[u8], mode: u32) -> Result<bool> {
    if fs::read(file).is_ok_and(|there| there == bytes) {
        return Ok(false);
    }
    let new = file.with_extension("new");
    let write = || {
        file.parent().map_or(Ok(()), make)?;
        let mut written = OpenOptions::new().write(true).create(true).truncate(true).mode(mode).open(&new)?;
        // Whatever the umask is: containers start this program under other ids.
        written.set_permissions(Permissions::from_mode(mode))?;
        written.write_all(bytes)?;
        written.sync_all()?;
        fs::rename(&new, file)
    };
    write().map(|()| true).map_err(|error| CliError::local(&format!("write {}", file.display()), error))
}

/// Removes a file if it is there.
pub(super) fn remove(file: &Path) -> Result<()> {
    match fs::remove_file(file) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(CliError::local(&format!("remove {}", file.display()), error))
        }
        _ => Ok(()),
    }
}

fn make(folder: &Path) -> std::io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o755).create(folder)
}
