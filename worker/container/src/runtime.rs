//! What this machine has for containers: crun, and the embedding program in a form that runs in any image.

use crate::{
    blueprint::{Bind, OWN},
    engine::Engine,
    ids::{HostIds, VERB},
    network,
    tools::{output, program},
};
use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    process::Command,
    sync::{Mutex, PoisonError},
};

/// Versions of crun from this one on honour `defaultErrnoRet` in a seccomp profile. Ubuntu 22.04 has 0.17, which does not.
const WITH_DEFAULT_ERRNO: (u32, u32) = (1, 0);
const OWN_PROGRAM: &str = "/proc/self/exe";

/// This machine's architecture as OCI names it.
pub fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// The runtime of this machine.
#[derive(Debug)]
pub struct Runtime {
    /// Its program; empty with an engine.
    pub crun: PathBuf,
    /// Whether that program ignores `defaultErrnoRet` in a seccomp profile, or does not say its version.
    pub crun_ignores_default_errno: bool,
    /// Docker or Podman, where the owner prefers that.
    pub engine: Option<Engine>,
    /// Why it must not run images of others than the machine's owner.
    pub flaw: Option<&'static str>,
    /// What its containers' ids can be.
    pub ids: HostIds,
    /// The loader, if this program has one, and its libraries by the names that it asks for.
    loader: Option<PathBuf>,
    libraries: Vec<(String, PathBuf)>,
    /// Where this program is copied if containers cannot have its own file.
    copy: Mutex<PathBuf>,
}

impl Runtime {
    /// `crun`: its file, or empty to look for it. `folder`: an empty one that is this runtime's.
    ///
    /// # Errors
    /// When there is none, or it cannot be started.
    pub fn find(crun: &Path, folder: &Path) -> io::Result<Self> {
        let named = Some(crun).filter(|crun| !crun.as_os_str().is_empty()).map(std::path::absolute).transpose()?;
        let missing = || {
            io::Error::other("crun is not installed. Install it with `sudo apt install crun`, and restart the worker")
        };
        let crun = named.or_else(|| program("crun")).ok_or_else(missing)?;
        let crun_ignores_default_errno = ignores_default_errno(&output(Command::new(&crun).arg("--version"))?);
        Ok(Self { crun, crun_ignores_default_errno, ids: HostIds::find(), ..Self::with_own_program(folder)? })
    }

    /// The same with the engine at a socket.
    ///
    /// # Errors
    /// As [`Engine::connect`].
    pub fn of_engine(socket: &Path, folder: &Path) -> io::Result<Self> {
        let engine = Engine::connect(socket)?;
        let flaw = (!engine.unprivileged)
            .then_some("the engine is not rootless and does not remap users. Use such an engine, or crun");
        Ok(Self { engine: Some(engine), flaw, ..Self::with_own_program(folder)? })
    }

    fn with_own_program(folder: &Path) -> io::Result<Self> {
        // What `ldd` does. A static program says nothing.
        let traced = output(Command::new(OWN_PROGRAM).args([VERB, "wait"]).env("LD_TRACE_LOADED_OBJECTS", "1"))?;
        let (mut loader, mut libraries) = (None, Vec::new());
        for line in traced.lines().filter_map(|line| Some(line.trim().rsplit_once(" (0x")?.0)) {
            match line.split_once(" => ") {
                Some((name, file)) if !name.contains('/') => libraries.push((name.to_owned(), file.into())),
                // The loader is named by its path, and the system's own library by none.
                Some((_, file)) => loader = Some(file.into()),
                None if line.starts_with('/') => loader = Some(line.into()),
                None => {}
            }
        }
        let copy = Mutex::new(folder.join("program"));
        Ok(Self {
            crun: PathBuf::new(),
            crun_ignores_default_errno: false,
            engine: None,
            flaw: None,
            ids: HostIds::Own,
            loader,
            libraries,
            copy,
        })
    }

    /// Checks that this machine has what the internet in containers needs.
    ///
    /// # Errors
    /// Says what to install.
    pub fn check_internet(&self) -> io::Result<()> {
        if self.engine.is_some() { Ok(()) } else { network::tools().map(drop) }
    }

    /// The command that starts the embedding program in a container, and what it has to see for that. The program brings the host's loader and
    /// libraries, so it needs nothing of an image, as if it were static.
    ///
    /// # Errors
    /// When its file was replaced or is closed to others, and no copy can be made.
    pub fn own_program(&self) -> io::Result<(Vec<String>, Vec<Bind>)> {
        let [program, loader, libraries] = ["program", "loader", "lib"].map(|name| format!("{OWN}/{name}"));
        let mut binds = vec![Bind::shown(self.own_file()?, &program)];
        let Some(file) = &self.loader else { return Ok((vec![program], binds)) };
        binds.push(Bind::shown(file, &loader));
        binds.extend(self.libraries.iter().map(|(name, file)| Bind::shown(file, format!("{libraries}/{name}"))));
        Ok((vec![loader, "--inhibit-cache".to_owned(), "--library-path".to_owned(), libraries, program], binds))
    }

    fn own_file(&self) -> io::Result<PathBuf> {
        let (running, path) = (fs::metadata(OWN_PROGRAM)?, fs::read_link(OWN_PROGRAM)?);
        if fs::metadata(&path).is_ok_and(|found| {
            (found.dev(), found.ino()) == (running.dev(), running.ino()) && found.mode() & 0o005 == 0o005
        }) {
            return Ok(path);
        }
        let copy = self.copy.lock().unwrap_or_else(PoisonError::into_inner);
        if !copy.exists() {
            let new = copy.with_extension("new");
            fs::copy(OWN_PROGRAM, &new)?;
            fs::set_permissions(&new, Permissions::from_mode(0o555))?;
            fs::rename(new, &*copy)?;
        }
        Ok(copy.clone())
    }
}

fn ignores_default_errno(said: &str) -> bool {
    version(said).is_none_or(|version| version < WITH_DEFAULT_ERRNO)
}

/// `crun version 1.8.1`
fn version(said: &str) -> Option<(u32, u32)> {
    let mut numbers = said.lines().next()?.split_whitespace().nth(2)?.split(['.', '-']).map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_compare_as_numbers() {
        let old = ["0.17", "UNKNOWN", "1.8.1\ncommit: x", "1.14.1", "1.21-dirty"]
            .map(|version| ignores_default_errno(&format!("crun version {version}")));
        assert_eq!(old, [true, true, false, false, false]);
        assert_eq!(version("crun version UNKNOWN"), None);
    }
}
