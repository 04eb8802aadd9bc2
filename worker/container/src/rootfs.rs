//! Assembles a container's rootfs: an overlay of its layers with a writable upper layer, a second
//! overlay for the working directory, and bind mounts from the host.
//!
//! Everything is mounted in the shim's own mount namespace, in the current directory, and under
//! short names because an overlay's mount options must fit in one memory page.

use crate::{
    blueprint::{Bind, Blueprint, RESERVED_DIR},
    error_context, idmap,
    ids::IdMap,
    mount_points::{MountPoints, RUNTIME_DIRS},
    shim::blame_image,
};
use rustix::mount::{MountFlags, mount};
use std::{
    ffi::CString,
    fs::{self, File, Permissions},
    io,
    os::{
        fd::AsRawFd as _,
        unix::fs::{PermissionsExt as _, lchown, symlink},
    },
    path::Path,
};

/// The directory that becomes the container's rootfs.
pub(crate) const ROOT: &str = "root";
/// The topmost read-only layer, which the shim creates. Its entries hide any image contents with
/// the same names.
const SKELETON: &str = "skeleton";

/// The host paths mounted into a container without an image: programs, libraries, and the parts of
/// `/etc` needed for dynamic linking and TLS trust.
const HOST_SYSTEM_PATHS: [&str; 19] = [
    "usr",
    "bin",
    "sbin",
    "lib",
    "lib32",
    "lib64",
    "etc/alternatives",
    "etc/ld.so.cache",
    "etc/ld.so.conf",
    "etc/ld.so.conf.d",
    "etc/ssl/certs",
    "etc/ssl/openssl.cnf",
    "etc/pki/ca-trust",
    "etc/pki/tls/certs",
    "etc/ca-certificates",
    "etc/os-release",
    "etc/pip.conf",
    "etc/protocols",
    "etc/services",
];

/// Mounts the rootfs at [`ROOT`], and returns the helper that prepares crun's mount points in it.
pub(crate) fn assemble(blueprint: &Blueprint) -> io::Result<MountPoints> {
    let shift = match blueprint.ids {
        IdMap::Shifted(first) | IdMap::Fixed(first) => Some(idmap::create_user_namespace(first)?),
        IdMap::Ranged(..) | IdMap::Single => None,
    };
    let layer_shift = shift.as_ref().filter(|_| matches!(blueprint.ids, IdMap::Shifted(_)));
    let container_root_ids = blueprint.ids.on_host(&crate::ContainerUser::default());
    let upper = blueprint.scratch.join("upper");
    let (mut binds, volumes): (Vec<Bind>, Vec<Bind>) =
        blueprint.binds.iter().cloned().partition(|bind| !bind.is_volume());
    binds.push(Bind::read_only(&upper, format!("{RESERVED_DIR}/upper")));
    for dir in ["upper", "upper-work", "made-work"] {
        fs::create_dir(blueprint.scratch.join(dir))?;
    }
    fs::set_permissions(&upper, Permissions::from_mode(0o755))?;
    set_owner(&upper, container_root_ids)?;
    create_skeleton(&mut binds, blueprint.layers.is_empty(), container_root_ids)
        .map_err(error_context("create mount points"))?;

    let mut lower = vec![SKELETON.to_owned()];
    for (number, layer) in blueprint.layers.iter().rev().enumerate() {
        // overlayfs refuses a repeated lower directory, and the higher occurrence would hide the
        // lower one anyway.
        if !blueprint.layers.iter().rev().take(number).any(|above| above == layer) {
            fs::create_dir(number.to_string())?;
            idmap::bind_mount(layer, Path::new(&number.to_string()), false, layer_shift)?;
            lower.push(number.to_string());
        }
    }
    fs::create_dir(ROOT)?;
    mount_overlay(blueprint, "upper", &lower.join(":"), &upper, Path::new(ROOT))?;
    let points =
        MountPoints::new(Path::new(ROOT), container_root_ids).map_err(blame_image(blueprint))?;
    // Copy `/tmp` up into the writable layer now, so that the files that tasks put there can be
    // removed without leaving whiteouts.
    let has_tmp = fs::symlink_metadata(points.on_host(Path::new("/tmp"))).is_ok();
    if let Ok(tmp) = points.resolve_dir(Path::new("/tmp")).map(|tmp| points.on_host(&tmp)) {
        fs::set_permissions(
            &tmp,
            if has_tmp { tmp.metadata()?.permissions() } else { Permissions::from_mode(0o1777) },
        )?;
    }
    // The job's files are mounted on the working directory. It must not be `/`, where they could
    // supply `/dev` and the other mount points.
    let working =
        points.resolve_dir(Path::new(&blueprint.working_dir)).and_then(|dir| match dir.parent() {
            Some(_) => File::open(points.on_host(&dir)),
            None => Err(io::Error::other("it is a symlink to the root directory")),
        });
    let working = working
        .map_err(error_context(format!("create the working directory {}", blueprint.working_dir)));
    let working = working.map_err(blame_image(blueprint))?;
    let working_path = format!("/proc/self/fd/{}", working.as_raw_fd());
    let mut lower = working_path.clone();
    if let Some(files) = &blueprint.files {
        symlink(files, "files")?;
        lower.insert_str(0, "files:");
    }
    mount_overlay(blueprint, "made", &lower, &blueprint.made, Path::new(&working_path))?;
    for bind in &binds {
        let target = Path::new(ROOT).join(bind.target.trim_start_matches('/'));
        idmap::bind_mount(
            &bind.source,
            &target,
            bind.writable,
            shift.as_ref().filter(|_| bind.shifted),
        )?;
    }
    for volume in volumes {
        let at = points.resolve_dir(Path::new(&volume.target)).and_then(|at| {
            at.parent()
                .map(|_| points.on_host(&at))
                .ok_or_else(|| io::Error::other("it is a symlink to the root directory"))
        });
        let at = at.map_err(error_context(format!("create the mount point {}", volume.target)));
        idmap::bind_mount(
            &volume.source,
            &at.map_err(blame_image(blueprint))?,
            volume.writable,
            None,
        )?;
    }
    Ok(points)
}

/// Creates the skeleton layer with a mount point for each bind mount. For a container without an
/// image (`system`), also adds the host's system paths to `binds`.
fn create_skeleton(
    binds: &mut Vec<Bind>,
    system: bool,
    owner: Option<(u32, u32)>,
) -> io::Result<()> {
    let at = |path: &str| Path::new(SKELETON).join(path.trim_start_matches('/'));
    RUNTIME_DIRS.into_iter().try_for_each(|dir| fs::create_dir_all(at(dir)))?;
    if system {
        ["etc", "root", "var/tmp"].into_iter().try_for_each(|dir| fs::create_dir_all(at(dir)))?;
        fs::write(
            at("etc/passwd"),
            "root:x:0:0::/root:/bin/sh\nnobody:x:65534:65534::/:/bin/false\n",
        )?;
        fs::write(at("etc/group"), "root:x:0:\nnogroup:x:65534:\n")?;
        for name in HOST_SYSTEM_PATHS {
            let source = Path::new("/").join(name);
            // Skip paths that are not world-readable on the host, because the container's user may
            // be mapped to their owner.
            if source.metadata().is_ok_and(|found| found.permissions().mode() & 0o004 != 0) {
                binds.push(Bind::read_only(source, name));
            }
        }
    }
    for bind in binds {
        let target = at(&bind.target);
        if bind.source.is_dir() {
            fs::create_dir_all(target)?;
        } else {
            fs::create_dir_all(target.parent().unwrap_or(&target))?;
            File::create(target)?;
        }
    }
    set_owner_recursively(Path::new(SKELETON), owner)
}

fn set_owner(path: &Path, owner: Option<(u32, u32)>) -> io::Result<()> {
    owner.map_or(Ok(()), |(uid, gid)| lchown(path, Some(uid), Some(gid)))
}

fn set_owner_recursively(path: &Path, owner: Option<(u32, u32)>) -> io::Result<()> {
    set_owner(path, owner)?;
    if path.is_dir() {
        fs::read_dir(path)?.try_for_each(|entry| set_owner_recursively(&entry?.path(), owner))
    } else {
        Ok(())
    }
}

/// Mounts an overlay whose writable layer is `upper`. `name` distinguishes the container's two
/// overlays.
fn mount_overlay(
    blueprint: &Blueprint,
    name: &str,
    lower: &str,
    upper: &Path,
    at: &Path,
) -> io::Result<()> {
    // Use symlinks, because host paths may contain commas and colons, which are separators in the
    // mount options.
    symlink(upper, name)?;
    symlink(blueprint.scratch.join(format!("{name}-work")), format!("{name}-work"))?;
    // Without `volatile`, unmounting would sync the whole disk. With `metacopy` off, the upper
    // layer holds complete files.
    let mode = if let IdMap::Shifted(_) | IdMap::Fixed(_) = blueprint.ids {
        "metacopy=off"
    } else {
        "userxattr"
    };
    let options = CString::new(format!(
        "lowerdir={lower},upperdir={name},workdir={name}-work,volatile,index=off,{mode}"
    ))?;
    mount("overlay", at, "overlay", MountFlags::NODEV, options.as_c_str()).map_err(error_context(
        "mount an overlay, which needs Linux 5.12 and a data directory on a local file system \
         such as ext4 or XFS",
    ))
}
