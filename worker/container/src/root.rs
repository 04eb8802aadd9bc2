//! A container's root: its layers under a writable one, a second overlay for its working folder, and what it sees of the host.
//!
//! All of it is put together in the keeper's own mounts, in the current folder, and with short names: the options of an overlay must fit a page.

use crate::{
    blueprint::{Bind, Blueprint, OWN},
    doing, idmap,
    ids::IdMap,
    keeper::blame_image,
    mount_points::{MountPoints, RUNTIME_FOLDERS},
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

/// The folder that becomes the container's root.
pub(crate) const ROOT: &str = "root";
/// The topmost read-only layer, which is ours: whatever an image has under the names in it is hidden.
const SKELETON: &str = "skeleton";

/// What a container without an image sees of the host: programs, libraries, and of `/etc` what they need to find each other and to trust servers.
const SYSTEM: [&str; 19] = [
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

/// Mounts all of it at [`ROOT`], and returns what prepares the mount points of crun.
pub(crate) fn assemble(blueprint: &Blueprint) -> io::Result<MountPoints> {
    let shift = match blueprint.ids {
        IdMap::Shifted(first) | IdMap::Fixed(first) => Some(idmap::shift(first)?),
        IdMap::Ranged(..) | IdMap::Single => None,
    };
    let layer_shift = shift.as_ref().filter(|_| matches!(blueprint.ids, IdMap::Shifted(_)));
    let root_of_it = blueprint.ids.on_host(&crate::ContainerUser::default());
    let (upper, mut binds) = (blueprint.scratch.join("upper"), blueprint.binds.clone());
    binds.push(Bind::shown(&upper, format!("{OWN}/upper")));
    for folder in ["upper", "upper-work", "made-work"] {
        fs::create_dir(blueprint.scratch.join(folder))?;
    }
    fs::set_permissions(&upper, Permissions::from_mode(0o755))?;
    own(&upper, root_of_it)?;
    skeleton(&mut binds, blueprint.layers.is_empty(), root_of_it).map_err(doing("make mount points"))?;

    let mut lower = vec![SKELETON.to_owned()];
    for (number, layer) in blueprint.layers.iter().rev().enumerate() {
        // An overlay takes no folder twice, and the upper one hides the lower anyway.
        if !blueprint.layers.iter().rev().take(number).any(|above| above == layer) {
            fs::create_dir(number.to_string())?;
            idmap::show(layer, Path::new(&number.to_string()), false, layer_shift)?;
            lower.push(number.to_string());
        }
    }
    fs::create_dir(ROOT)?;
    overlay(blueprint, "upper", &lower.join(":"), &upper, Path::new(ROOT))?;
    let points = MountPoints::of(Path::new(ROOT), root_of_it).map_err(blame_image(blueprint))?;
    // In the writable layer from the start, so that what tasks put there can be taken out again without a trace.
    let has_tmp = fs::symlink_metadata(points.on_host(Path::new("/tmp"))).is_ok();
    if let Ok(tmp) = points.folder(Path::new("/tmp")).map(|tmp| points.on_host(&tmp)) {
        fs::set_permissions(
            &tmp,
            if has_tmp { tmp.metadata()?.permissions() } else { Permissions::from_mode(0o1777) },
        )?;
    }
    // The job's files are mounted there. Over the root they would supply `/dev` and the other mount points.
    let working = points.folder(Path::new(&blueprint.working_dir)).and_then(|folder| match folder.parent() {
        Some(_) => File::open(points.on_host(&folder)),
        None => Err(io::Error::other("it is a link to the root folder")),
    });
    let working = working.map_err(doing(format!("make the working folder {}", blueprint.working_dir)));
    let working = working.map_err(blame_image(blueprint))?;
    let working_path = format!("/proc/self/fd/{}", working.as_raw_fd());
    let mut lower = working_path.clone();
    if let Some(files) = &blueprint.files {
        symlink(files, "files")?;
        lower.insert_str(0, "files:");
    }
    overlay(blueprint, "made", &lower, &blueprint.made, Path::new(&working_path))?;
    for bind in &binds {
        let target = Path::new(ROOT).join(bind.target.trim_start_matches('/'));
        idmap::show(&bind.source, &target, bind.writable, shift.as_ref().filter(|_| bind.shifted))?;
    }
    Ok(points)
}

/// Makes our layer with a place for each bind; without an image also those of the host's system, which are added.
fn skeleton(binds: &mut Vec<Bind>, system: bool, owner: Option<(u32, u32)>) -> io::Result<()> {
    let at = |path: &str| Path::new(SKELETON).join(path.trim_start_matches('/'));
    RUNTIME_FOLDERS.into_iter().try_for_each(|folder| fs::create_dir_all(at(folder)))?;
    if system {
        ["etc", "root", "var/tmp"].into_iter().try_for_each(|folder| fs::create_dir_all(at(folder)))?;
        fs::write(at("etc/passwd"), "root:x:0:0::/root:/bin/sh\nnobody:x:65534:65534::/:/bin/false\n")?;
        fs::write(at("etc/group"), "root:x:0:\nnogroup:x:65534:\n")?;
        for name in SYSTEM {
            let source = Path::new("/").join(name);
            // What others may not read on the host they do not here, where they may be its owner.
            if source.metadata().is_ok_and(|found| found.permissions().mode() & 0o004 != 0) {
                binds.push(Bind::shown(source, name));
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
    own_all(Path::new(SKELETON), owner)
}

fn own(path: &Path, owner: Option<(u32, u32)>) -> io::Result<()> {
    owner.map_or(Ok(()), |(uid, gid)| lchown(path, Some(uid), Some(gid)))
}

fn own_all(path: &Path, owner: Option<(u32, u32)>) -> io::Result<()> {
    own(path, owner)?;
    if path.is_dir() { fs::read_dir(path)?.try_for_each(|entry| own_all(&entry?.path(), owner)) } else { Ok(()) }
}

/// Mounts an overlay whose writable layer is `upper`; `name` tells it from the other one.
fn overlay(blueprint: &Blueprint, name: &str, lower: &str, upper: &Path, at: &Path) -> io::Result<()> {
    // Paths of the host may have commas and colons.
    symlink(upper, name)?;
    symlink(blueprint.scratch.join(format!("{name}-work")), format!("{name}-work"))?;
    // Without `volatile` its end would sync the whole disk; without `metacopy` the writable layer has whole files.
    let mode = if let IdMap::Shifted(_) | IdMap::Fixed(_) = blueprint.ids { "metacopy=off" } else { "userxattr" };
    let options =
        CString::new(format!("lowerdir={lower},upperdir={name},workdir={name}-work,volatile,index=off,{mode}"))?;
    mount("overlay", at, "overlay", MountFlags::NODEV, options.as_c_str()).map_err(doing(
        "mount an overlay, which needs Linux 5.12 and a data folder on a local file system such as ext4 or XFS",
    ))
}
