//! Bind mounts of host directories that are `nodev`, `nosuid`, and optionally read-only and
//! idmapped (mount_setattr(2), Linux 5.12).

use crate::{
    error_context,
    ids::{HELPER_SUBCOMMAND, IDS_PER_CONTAINER, unshare},
};
use rustix::{
    fs::CWD,
    mount::{MoveMountFlags, OpenTreeFlags, move_mount, open_tree},
    thread::UnshareFlags,
};
use std::{
    fs::{self, File},
    io,
    os::{
        fd::{AsFd as _, AsRawFd as _},
        unix::process::CommandExt as _,
    },
    path::Path,
    process::{Command, Stdio},
};

/// Creates a user namespace that maps IDs from 0 to the host IDs from `first`.
pub(crate) fn create_user_namespace(first: u32) -> io::Result<File> {
    let mut command = Command::new("/proc/self/exe");
    command.args([HELPER_SUBCOMMAND, "wait"]).stdin(Stdio::piped());
    #[expect(
        unsafe_code,
        reason = "a namespace needs a process, and this is the only way to act between its fork \
                  and its exec"
    )]
    // SAFETY: the closure makes a single system call, which neither allocates nor locks.
    unsafe {
        command.pre_exec(|| unshare(UnshareFlags::NEWUSER))
    };
    let mut holder = command.spawn().map_err(error_context("create a user namespace"))?;
    let at = |file: &str| format!("/proc/{}/{file}", holder.id());
    let mapped = ["uid_map", "gid_map"]
        .into_iter()
        .try_for_each(|map| fs::write(at(map), format!("0 {first} {IDS_PER_CONTAINER}")));
    let namespace = mapped.and_then(|()| File::open(at("ns/user")));
    holder.kill()?;
    holder.wait()?;
    namespace.map_err(error_context("map ids"))
}

/// Bind-mounts `source` recursively at `target`. With a namespace from [`create_user_namespace`],
/// the mount is idmapped.
pub(crate) fn bind_mount(
    source: &Path,
    target: &Path,
    writable: bool,
    user_namespace: Option<&File>,
) -> io::Result<()> {
    let failed = || error_context(format!("mount {}", source.display()));
    let clone = OpenTreeFlags::OPEN_TREE_CLONE
        | OpenTreeFlags::OPEN_TREE_CLOEXEC
        | OpenTreeFlags::AT_RECURSIVE;
    let tree = open_tree(CWD, source, clone).map_err(io::Error::from).map_err(failed())?;
    let read_only = if writable { 0 } else { libc::MOUNT_ATTR_RDONLY };
    let attributes = libc::mount_attr {
        attr_set: libc::MOUNT_ATTR_NODEV
            | libc::MOUNT_ATTR_NOSUID
            | read_only
            | user_namespace.map_or(0, |_| libc::MOUNT_ATTR_IDMAP),
        attr_clr: 0,
        propagation: 0,
        userns_fd: user_namespace
            .map_or(0, |namespace| namespace.as_raw_fd().unsigned_abs().into()),
    };
    let flags = libc::AT_EMPTY_PATH | libc::AT_RECURSIVE;
    #[expect(unsafe_code, reason = "no safe crate has this call")]
    // SAFETY: the descriptors are open, and path and attributes outlive the call, which only reads
    // them.
    let set = unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            tree.as_raw_fd(),
            c"".as_ptr(),
            flags,
            &raw const attributes,
            size_of_val(&attributes),
        )
    };
    if set != 0 {
        return Err(failed()(io::Error::last_os_error()));
    }
    move_mount(tree.as_fd(), "", CWD, target, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)
        .map_err(io::Error::from)
        .map_err(failed())
}
