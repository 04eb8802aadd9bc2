//! Runs launchers in their own PID namespaces (pid_namespaces(7)) where the worker can create them,
//! which requires root outside a restricted container. A program can then see and signal only its
//! launcher's processes, and the kernel kills them all when the launcher exits for any reason.

use super::NOBODY;
use matrixai_container::unshare;
use rustix::{
    mount::{MountFlags, MountPropagationFlags, mount, mount_bind, mount_change},
    thread::UnshareFlags,
};
use std::{
    ffi::CStr,
    fs::{self, Permissions},
    io,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    path::Path,
    process::{Child, Command},
    thread,
};

/// The mode of a temporary directory: world-writable with the sticky bit.
const TMP_DIR_MODE: u32 = 0o1777;

/// Spawns a process as PID 1 of a new PID namespace and, if `offline` is set, without any network.
pub(crate) fn spawn_in_pid_namespace(command: &mut Command, offline: bool) -> io::Result<Child> {
    // Use a temporary thread, because every later child of the thread would join the new namespace
    // too.
    let started = thread::scope(|scope| {
        let first = scope.spawn(|| {
            unshare(UnshareFlags::NEWPID)?;
            if offline {
                unshare(UnshareFlags::NEWNET)?;
            }
            command.spawn()
        });
        first.join()
    });
    started
        .unwrap_or_else(|_| Err(io::Error::other("the thread that spawns the launcher panicked")))
}

/// Mounts a new `/proc`, so that this PID 1 sees only its own namespace's processes. Later mounts
/// on the host still propagate here.
pub(super) fn mount_private_proc() -> io::Result<()> {
    unshare(UnshareFlags::NEWNS)?;
    mount_change("/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)?;
    let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
    Ok(mount("proc", "/proc", "proc", flags, None::<&CStr>)?)
}

/// Gives the launcher's programs a private `/tmp`, `/var/tmp` and `/dev/shm`, because other
/// accounts' programs run as the same user. Their contents are removed with the launcher. The
/// launcher's own directory stays reachable at its path.
pub(super) fn mount_private_tmp() -> io::Result<()> {
    let home = std::env::current_dir()?;
    for (mount_point, backing_dir) in [("/tmp", ".tmp"), ("/var/tmp", ".var-tmp")]
        .map(|(mount_point, backing_dir)| (Path::new(mount_point), backing_dir))
    {
        if !mount_point.is_dir() || mount_point.is_symlink() {
            continue;
        }
        fs::create_dir(backing_dir)?;
        fs::set_permissions(backing_dir, Permissions::from_mode(TMP_DIR_MODE))?;
        mount_bind(backing_dir, mount_point)?;
        if home.starts_with(mount_point) {
            fs::create_dir_all(&home)?;
            mount_bind(".", &home)?;
            // Re-enter the directory through the new mount, as absolute paths do, because files
            // cannot be renamed across mounts.
            std::env::set_current_dir(&home)?;
        }
    }
    let memory = Path::new("/dev/shm");
    if memory.is_dir() {
        mount(
            "tmpfs",
            memory,
            "tmpfs",
            MountFlags::NOSUID | MountFlags::NODEV,
            Some(c"mode=1777"),
        )?;
    }
    Ok(())
}

/// Makes the launcher's directory reachable by its absolute path, which Python uses for scripts. An
/// ancestor directory that `nobody` cannot traverse is covered with an empty tmpfs.
pub(super) fn expose_launcher_dir() -> io::Result<()> {
    let home = std::env::current_dir()?;
    let Some(inaccessible) = inaccessible_ancestor(&home) else { return Ok(()) };
    mount(
        "tmpfs",
        inaccessible,
        "tmpfs",
        MountFlags::NOSUID | MountFlags::NODEV,
        Some(c"mode=711"),
    )?;
    fs::create_dir_all(&home)?;
    let mut created = home.ancestors().skip(1).filter(|dir| dir.starts_with(inaccessible));
    created.try_for_each(|dir| fs::set_permissions(dir, Permissions::from_mode(0o711)))?;
    mount_bind(".", &home)?;
    std::env::set_current_dir(&home)
}

/// Returns the topmost ancestor of a launcher's directory that its programs cannot traverse.
pub(crate) fn inaccessible_ancestor(home: &Path) -> Option<&Path> {
    home.ancestors().skip(1).filter(|dir| is_inaccessible(dir)).last()
}

/// Whether `nobody` cannot traverse a directory: it is not world-executable, and `nobody` is
/// neither its owner nor its group.
pub(crate) fn is_inaccessible(dir: &Path) -> bool {
    fs::metadata(dir).is_ok_and(|found| {
        found.mode() & 0o001 == 0 && ![found.uid(), found.gid()].contains(&NOBODY)
    })
}
