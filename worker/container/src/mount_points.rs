//! Creates mount points in a container's rootfs so that an image cannot redirect them.
//!
//! The crun versions that distributions ship follow symlinks in the rootfs while they set up a
//! container (CVE-2026-47766 and others). The shim therefore resolves and creates every destination
//! itself, and gives crun a path without symlinks. The container has not started yet and its layers
//! are read-only, so nothing can change such a path between this check and crun's use of it.

use crate::blueprint::RESERVED_DIR;
use std::{
    ffi::OsString,
    fs::{self, File},
    io,
    os::unix::fs::lchown,
    path::{Component, Path, PathBuf},
};

/// The directories on which crun mounts its own file systems. They come from the shim's layer, and
/// unpacking removes them from all other layers.
pub(crate) const RUNTIME_DIRS: [&str; 3] = ["/dev", "/proc", "/sys"];
/// The maximum number of symlinks followed in one path, as in Linux.
const LINKS_MAX: usize = 40;

/// The assembled root of a container that has not started.
#[derive(Debug)]
pub(crate) struct MountPoints {
    root: PathBuf,
    /// The host UID and GID that own new mount points, or `None` if this process is the container's
    /// root user.
    owner: Option<(u32, u32)>,
    /// The destinations prepared for crun, as pairs of the requested and the resolved path.
    prepared: Vec<(PathBuf, PathBuf)>,
}

impl MountPoints {
    /// Fails unless each of [`RUNTIME_DIRS`] is a real, empty directory. Unpacking guarantees that,
    /// and this check is defence in depth.
    pub(crate) fn new(root: &Path, owner: Option<(u32, u32)>) -> io::Result<Self> {
        let points = Self { root: root.to_owned(), owner, prepared: Vec::new() };
        for name in RUNTIME_DIRS {
            let dir = points.on_host(Path::new(name));
            if !fs::symlink_metadata(&dir)?.is_dir() || fs::read_dir(dir)?.next().is_some() {
                return Err(io::Error::other(format!("a layer of the image supplies {name}")));
            }
        }
        Ok(points)
    }

    /// Converts a container path, which must contain no symlinks, to the path at which the shim
    /// sees it.
    pub(crate) fn on_host(&self, path: &Path) -> PathBuf {
        self.root.join(path.strip_prefix("/").unwrap_or(path))
    }

    /// Resolves a directory as the container would, and creates any missing components. Returns its
    /// symlink-free path in the container.
    pub(crate) fn resolve_dir(&self, path: &Path) -> io::Result<PathBuf> {
        let (mut resolved, mut pending, mut links) = (PathBuf::from("/"), reversed_names(path), 0);
        while let Some(name) = pending.pop() {
            if name == ".." {
                resolved.pop();
                continue;
            }
            let next = resolved.join(name);
            refuse_reserved(&next)?;
            let file = self.on_host(&next);
            match fs::symlink_metadata(&file) {
                Ok(found) if found.is_dir() => resolved = next,
                Ok(found) if found.is_symlink() => {
                    links += 1;
                    if links > LINKS_MAX {
                        return Err(io::Error::other(format!(
                            "the path passes through more than {LINKS_MAX} links"
                        )));
                    }
                    let target = fs::read_link(&file)?;
                    if target.is_absolute() {
                        resolved = PathBuf::from("/");
                    }
                    pending.extend(reversed_names(&target));
                }
                Ok(_) => {
                    return Err(io::Error::other(format!(
                        "{next:?} is not a directory in the image"
                    )));
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    self.create(&file, true)?;
                    resolved = next;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(resolved)
    }

    /// Creates the mount point for a host file or directory, and returns its symlink-free path in
    /// the container. A symlink or special file at the last component is replaced. Symlinks in
    /// parent directories are followed, because `/lib` is one in most images.
    pub(crate) fn prepare(&mut self, destination: &Path, is_dir: bool) -> io::Result<PathBuf> {
        let (Some(parent), Some(name)) = (destination.parent(), destination.file_name()) else {
            return Err(io::Error::other("the mount destination has no file name"));
        };
        let resolved = self.resolve_dir(parent)?.join(name);
        refuse_reserved(&resolved)?;
        // Without this check, symlinks could nest one mount inside another, and crun would create
        // the mount point in a host directory.
        let nested = |one: &Path, other: &Path| (one.starts_with(other), other.starts_with(one));
        for (other, other_resolved) in &self.prepared {
            let (within, around) = nested(&resolved, other_resolved);
            if within != around && (within, around) != nested(destination, other) {
                return Err(io::Error::other(format!(
                    "symlinks in the image make the mount overlap {}",
                    other.display()
                )));
            }
        }
        let file = self.on_host(&resolved);
        match fs::symlink_metadata(&file) {
            Ok(found) if found.is_dir() && !is_dir => {
                return Err(io::Error::other("the mount destination is a directory in the image"));
            }
            Ok(found) if found.is_dir() || found.is_file() && !is_dir => {}
            Ok(_) => fs::remove_file(&file).and_then(|()| self.create(&file, is_dir))?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => self.create(&file, is_dir)?,
            Err(error) => return Err(error),
        }
        self.prepared.push((destination.to_owned(), resolved.clone()));
        Ok(resolved)
    }

    fn create(&self, file: &Path, is_dir: bool) -> io::Result<()> {
        if is_dir { fs::create_dir(file) } else { File::create_new(file).map(drop) }?;
        self.owner.map_or(Ok(()), |(uid, gid)| lchown(file, Some(uid), Some(gid)))
    }
}

fn refuse_reserved(path: &Path) -> io::Result<()> {
    match RUNTIME_DIRS.into_iter().chain([RESERVED_DIR]).find(|reserved| path.starts_with(reserved))
    {
        Some(reserved) => Err(io::Error::other(format!(
            "the path leads into {reserved}, which is reserved for the runtime"
        ))),
        None => Ok(()),
    }
}

/// Returns the components of a path in reverse, so that they can be popped in order.
fn reversed_names(path: &Path) -> Vec<OsString> {
    let names = path
        .components()
        .filter(|part| matches!(part, Component::Normal(_) | Component::ParentDir));
    names.rev().map(|part| part.as_os_str().to_owned()).collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    /// Creates a rootfs with these symlinks, next to an empty directory that represents the host.
    /// `OUTSIDE` in a target is replaced by that directory's absolute path.
    fn root_with(links: &[(&str, &str)]) -> (tempfile::TempDir, io::Result<MountPoints>) {
        let home = tempfile::tempdir().unwrap();
        let (root, outside) = (home.path().join("root"), home.path().join("outside"));
        fs::create_dir(&outside).unwrap();
        for (name, target) in links {
            fs::create_dir_all(root.join(name).parent().unwrap()).unwrap();
            symlink(target.replace("OUTSIDE", outside.to_str().unwrap()), root.join(name)).unwrap();
        }
        for name in ["dev", "proc", "sys"].iter().filter(|name| !root.join(name).is_symlink()) {
            fs::create_dir_all(root.join(name)).unwrap();
        }
        let points = MountPoints::new(&root, None);
        (home, points)
    }

    /// Prepares a file's mount point, and checks that it is a regular file that no link leads to,
    /// and that the host is untouched.
    fn prepared(links: &[(&str, &str)], destination: &str) -> Result<String, String> {
        let (home, points) = root_with(links);
        let mut points = points.map_err(|error| error.to_string())?;
        let resolved = points.prepare(Path::new(destination), false);
        assert_eq!(fs::read_dir(home.path().join("outside")).unwrap().count(), 0, "{links:?}");
        let resolved = resolved.map_err(|error| error.to_string())?;
        let real_root = fs::canonicalize(&points.root).unwrap();
        let file = fs::canonicalize(points.on_host(&resolved)).unwrap();
        assert!(
            file.is_file() && file == real_root.join(resolved.strip_prefix("/").unwrap()),
            "{links:?}"
        );
        Ok(resolved.display().to_string())
    }

    #[test]
    fn a_link_under_the_last_name_is_replaced() {
        for target in
            ["/dev/console", "OUTSIDE/file", "../../outside/file", "/proc/self/root", "hosts"]
        {
            assert_eq!(prepared(&[("etc/hosts", target)], "/etc/hosts").unwrap(), "/etc/hosts");
        }
    }

    #[test]
    fn symlinks_in_parent_directories_are_resolved_within_the_rootfs() {
        assert_eq!(
            prepared(&[("lib", "usr/lib")], "/lib/libcuda.so").unwrap(),
            "/usr/lib/libcuda.so"
        );
        assert_eq!(
            prepared(&[("var/run", "/run")], "/var/run/gpu/socket").unwrap(),
            "/run/gpu/socket"
        );
        assert_eq!(prepared(&[("etc", "../outside")], "/etc/hosts").unwrap(), "/outside/hosts");
        assert!(prepared(&[("etc", "OUTSIDE")], "/etc/hosts").unwrap().ends_with("/outside/hosts"));
    }

    #[test]
    fn no_symlink_leads_into_a_runtime_directory() {
        for target in
            ["/dev", "dev/pts", "/proc/self/root", "x/../sys", "/.matrixai/home", "/dev/../tmp"]
        {
            assert!(
                prepared(&[("etc", target)], "/etc/hosts").unwrap_err().contains("reserved"),
                "{target}"
            );
        }
        assert!(prepared(&[("lib", "/")], "/lib/dev").unwrap_err().contains("reserved"));
        assert!(
            prepared(&[("etc", "etc")], "/etc/hosts").unwrap_err().contains("more than 40 links")
        );
        assert!(
            prepared(&[("etc/hosts/x", "y")], "/etc/hosts")
                .unwrap_err()
                .contains("a directory in the image")
        );
    }

    #[test]
    fn a_layer_that_supplies_a_runtime_directory_is_refused() {
        for link in
            [("dev", "OUTSIDE"), ("dev/console", "OUTSIDE/file"), ("proc", "/"), ("sys/fs", "/")]
        {
            assert!(
                prepared(&[link], "/etc/hosts")
                    .unwrap_err()
                    .contains("a layer of the image supplies"),
                "{link:?}"
            );
        }
    }

    #[test]
    fn links_cannot_lead_one_mount_into_another() {
        let (_home, points) = root_with(&[("etc", "/opt/driver"), ("lib", "opt")]);
        let mut points = points.unwrap();
        points.prepare(Path::new("/opt/driver"), true).unwrap();
        points.prepare(Path::new("/opt/driver/library"), false).unwrap();
        assert!(
            points
                .prepare(Path::new("/etc/hosts"), false)
                .unwrap_err()
                .to_string()
                .contains("overlap")
        );
        assert_eq!(
            points.prepare(Path::new("/lib/other"), false).unwrap(),
            Path::new("/opt/other")
        );
    }
}
