//! The machine's container runtime (crun or an engine), and the mounts that let the embedding
//! program run inside any image.

use crate::{
    blueprint::{Bind, RESERVED_DIR},
    engine::Engine,
    ids::{HELPER_SUBCOMMAND, HostIds},
    network,
    tools::{find_program, run_for_output},
};
use matrixai_files::{PRIVATE, Replacement, Survives};
use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    process::Command,
    sync::{Mutex, PoisonError},
};

/// The first crun version that honours `defaultErrnoRet` in a seccomp profile. Ubuntu 22.04 ships
/// 0.17, which does not.
const WITH_DEFAULT_ERRNO: (u32, u32) = (1, 0);
const OWN_PROGRAM: &str = "/proc/self/exe";

/// Returns this machine's CPU architecture under its OCI name.
pub fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// The container runtime of this machine.
#[derive(Debug)]
pub struct Runtime {
    /// The path of crun, or an empty path if an engine is used.
    pub crun: PathBuf,
    /// Whether crun ignores `defaultErrnoRet` in a seccomp profile, or does not report its version.
    pub crun_ignores_default_errno: bool,
    /// The Docker or Podman engine, if the owner configured one.
    pub engine: Option<Engine>,
    /// The reason, if any, why this runtime is unsafe for images of accounts other than the
    /// machine's owner.
    pub isolation_flaw: Option<&'static str>,
    /// The user and group IDs of the host that are available to containers.
    pub ids: HostIds,
    /// This program's dynamic loader, if it has one, and its shared libraries by soname.
    loader: Option<PathBuf>,
    libraries: Vec<(String, PathBuf)>,
    /// The path to which this program is copied if its own executable cannot be mounted into
    /// containers.
    copy: Mutex<PathBuf>,
}

impl Runtime {
    /// Locates crun. `crun` is its path, or empty to search for it. `dir` is an empty directory for
    /// this runtime's own use.
    ///
    /// # Errors
    /// Fails if crun is not installed or cannot be started.
    pub fn find(crun: &Path, dir: &Path) -> io::Result<Self> {
        let named = Some(crun)
            .filter(|crun| !crun.as_os_str().is_empty())
            .map(std::path::absolute)
            .transpose()?;
        let missing = || {
            io::Error::other(
                "crun is not installed. Install it with `sudo apt install crun`, and restart the \
                 worker",
            )
        };
        let crun = named.or_else(|| find_program("crun")).ok_or_else(missing)?;
        let crun_ignores_default_errno =
            ignores_default_errno(&run_for_output(Command::new(&crun).arg("--version"))?);
        Ok(Self {
            crun,
            crun_ignores_default_errno,
            ids: HostIds::detect(),
            ..Self::with_own_program(dir)?
        })
    }

    /// Creates a runtime that uses the Docker or Podman engine at `socket`.
    ///
    /// # Errors
    /// See [`Engine::connect`].
    pub fn with_engine(socket: &Path, dir: &Path) -> io::Result<Self> {
        let engine = Engine::connect(socket)?;
        let isolation_flaw = (!engine.unprivileged).then_some(
            "the engine is not rootless and does not remap users. Use such an engine, or crun",
        );
        Ok(Self { engine: Some(engine), isolation_flaw, ..Self::with_own_program(dir)? })
    }

    fn with_own_program(dir: &Path) -> io::Result<Self> {
        // List the shared libraries as `ldd` does. A statically linked program prints nothing.
        let traced = run_for_output(
            Command::new(OWN_PROGRAM)
                .args([HELPER_SUBCOMMAND, "wait"])
                .env("LD_TRACE_LOADED_OBJECTS", "1"),
        )?;
        let (mut loader, mut libraries) = (None, Vec::new());
        for line in traced.lines().filter_map(|line| Some(line.trim().rsplit_once(" (0x")?.0)) {
            match line.split_once(" => ") {
                Some((name, file)) if !name.contains('/') => {
                    libraries.push((name.to_owned(), file.into()))
                }
                // The loader is listed by its path, and the vDSO has no path.
                Some((_, file)) => loader = Some(file.into()),
                None if line.starts_with('/') => loader = Some(line.into()),
                None => {}
            }
        }
        let copy = Mutex::new(dir.join("program"));
        Ok(Self {
            crun: PathBuf::new(),
            crun_ignores_default_errno: false,
            engine: None,
            isolation_flaw: None,
            ids: HostIds::Own,
            loader,
            libraries,
            copy,
        })
    }

    /// Checks that the programs needed for internet access from containers are installed.
    ///
    /// # Errors
    /// The error names the packages to install.
    pub fn check_internet(&self) -> io::Result<()> {
        if self.engine.is_some() { Ok(()) } else { network::tools().map(drop) }
    }

    /// Returns the command that starts the embedding program in a container, and the bind mounts
    /// that it needs. The mounts include the host's loader and libraries, so the program depends on
    /// nothing in the image.
    ///
    /// # Errors
    /// Fails if the executable was replaced or is not world-executable, and it cannot be copied.
    pub fn own_program(&self) -> io::Result<(Vec<String>, Vec<Bind>)> {
        let [program, loader, libraries] =
            ["program", "loader", "lib"].map(|name| format!("{RESERVED_DIR}/{name}"));
        let mut binds = vec![Bind::read_only(self.own_file()?, &program)];
        let Some(file) = &self.loader else { return Ok((vec![program], binds)) };
        binds.push(Bind::read_only(file, &loader));
        binds.extend(
            self.libraries
                .iter()
                .map(|(name, file)| Bind::read_only(file, format!("{libraries}/{name}"))),
        );
        Ok((
            vec![
                loader,
                "--inhibit-cache".to_owned(),
                "--library-path".to_owned(),
                libraries,
                program,
            ],
            binds,
        ))
    }

    fn own_file(&self) -> io::Result<PathBuf> {
        let (running, path) = (fs::metadata(OWN_PROGRAM)?, fs::read_link(OWN_PROGRAM)?);
        if fs::metadata(&path).is_ok_and(|found| {
            (found.dev(), found.ino()) == (running.dev(), running.ino())
                && found.mode() & 0o005 == 0o005
        }) {
            return Ok(path);
        }
        let copy = self.copy.lock().unwrap_or_else(PoisonError::into_inner);
        if !copy.exists() {
            let replacement = Replacement::through(&copy, copy.with_extension("new"), PRIVATE)?;
            io::copy(&mut fs::File::open(OWN_PROGRAM)?, &mut replacement.file())?;
            replacement.file().set_permissions(Permissions::from_mode(0o555))?;
            replacement.commit(Survives::Kill)?;
        }
        Ok(copy.clone())
    }
}

fn ignores_default_errno(version_output: &str) -> bool {
    version(version_output).is_none_or(|version| version < WITH_DEFAULT_ERRNO)
}

/// Parses the major and minor version from output such as `crun version 1.8.1`.
fn version(version_output: &str) -> Option<(u32, u32)> {
    let mut numbers =
        version_output.lines().next()?.split_whitespace().nth(2)?.split(['.', '-']).map(str::parse);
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
