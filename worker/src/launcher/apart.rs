//! Launchers with process numbers of their own (pid_namespaces(7)), where the worker may make them: as root, outside of narrow containers. A
//! program sees and reaches no process but those of its launcher, and the system ends whatever is left of them when the launcher ends,
//! however that came about.

use super::NOBODY;
use rustix::{
    mount::{MountFlags, MountPropagationFlags, mount, mount_bind, mount_change},
    thread::{UnshareFlags, unshare_unsafe},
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

/// Everybody makes files in it, and nobody removes others'.
const OPEN: u32 = 0o1777;

/// Starts a process that is the first one of a new numbering.
pub(crate) fn start(command: &mut Command) -> io::Result<Child> {
    // Whatever else the thread started would be numbered there, too: so it ends.
    let started = thread::scope(|scope| {
        let first = scope.spawn(|| {
            leave(UnshareFlags::NEWPID)?;
            command.spawn()
        });
        first.join()
    });
    started.unwrap_or_else(|_| Err(io::Error::other("the thread that starts it has ended")))
}

/// Has the first process of a numbering see no other one. What the system mounts later is seen as before.
pub(super) fn see_only_own() -> io::Result<()> {
    leave(UnshareFlags::NEWNS)?;
    mount_change("/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)?;
    let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
    Ok(mount("proc", "/proc", "proc", flags, None::<&CStr>)?)
}

/// Gives what a launcher starts folders of its own where programs put aside what nobody else is to see: others run as the same user. What is there
/// goes with the launcher. Its own folder, this one, stays where it was.
pub(super) fn have_own_places() -> io::Result<()> {
    let home = std::env::current_dir()?;
    for (place, kept) in [("/tmp", ".tmp"), ("/var/tmp", ".var-tmp")].map(|(place, kept)| (Path::new(place), kept)) {
        if !place.is_dir() || place.is_symlink() {
            continue;
        }
        fs::create_dir(kept)?;
        fs::set_permissions(kept, Permissions::from_mode(OPEN))?;
        mount_bind(kept, place)?;
        if home.starts_with(place) {
            fs::create_dir_all(&home)?;
            mount_bind(".", &home)?;
            // By the way that absolute paths go, too: nothing can be renamed from one mount to another.
            std::env::set_current_dir(&home)?;
        }
    }
    let memory = Path::new("/dev/shm");
    if memory.is_dir() {
        mount("tmpfs", memory, "tmpfs", MountFlags::NOSUID | MountFlags::NODEV, Some(c"mode=1777"))?;
    }
    Ok(())
}

/// Makes this folder one that others reach by its path, as Python does with its scripts. A folder above it that is closed to them anyway is
/// covered by an empty one.
pub(super) fn open_way_home() -> io::Result<()> {
    let home = std::env::current_dir()?;
    let Some(closed) = covered(&home) else { return Ok(()) };
    mount("tmpfs", closed, "tmpfs", MountFlags::NOSUID | MountFlags::NODEV, Some(c"mode=711"))?;
    fs::create_dir_all(&home)?;
    let mut made = home.ancestors().skip(1).filter(|folder| folder.starts_with(closed));
    made.try_for_each(|folder| fs::set_permissions(folder, Permissions::from_mode(0o711)))?;
    mount_bind(".", &home)?;
    std::env::set_current_dir(&home)
}

/// The topmost folder above a launcher's own that is closed to its programs now.
pub(crate) fn covered(home: &Path) -> Option<&Path> {
    home.ancestors().skip(1).filter(|folder| is_closed(folder)).last()
}

/// For `nobody` only what everybody may do counts, unless he has a share in the folder.
pub(crate) fn is_closed(folder: &Path) -> bool {
    fs::metadata(folder).is_ok_and(|found| found.mode() & 0o001 == 0 && ![found.uid(), found.gid()].contains(&NOBODY))
}

/// Leaves what this thread has in common with others.
fn leave(what: UnshareFlags) -> io::Result<()> {
    debug_assert!(!what.contains(UnshareFlags::FILES));
    #[expect(unsafe_code, reason = "the system's call has no other form")]
    // SAFETY: only descriptors that were left could harm other threads.
    unsafe { unshare_unsafe(what) }?;
    Ok(())
}
