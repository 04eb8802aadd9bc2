//! Removes the directory trees that jobs leave behind, whatever their size or depth.

use crate::{
    ids::{HELPER_SUBCOMMAND, HostIds, IdMap},
    tools::run_for_output,
};
use std::{
    fs::{self, Permissions},
    hash::{BuildHasher as _, RandomState},
    io,
    os::unix::fs::PermissionsExt as _,
    path::Path,
    process::Command,
};

/// The permission bits that the owner of a directory needs to empty it.
const OWNER_RWX: u32 = 0o700;

/// Removes a directory recursively, including entries that a job made inaccessible to its own user.
/// No process may still be writing to it.
///
/// Subdirectories are moved to the top level and emptied there, so that stack use, open files and
/// path lengths do not grow with depth.
///
/// # Errors
/// Fails if an entry cannot be removed. Other entries may already be gone.
pub fn remove(dir: &Path) -> io::Result<()> {
    match remove_own(dir) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            // The worker can remove files of a container's other users only from inside a user
            // namespace that maps them.
            let HostIds::Subordinate(users, groups) = HostIds::detect() else { return Err(error) };
            let map = serde_json::to_string(&IdMap::Ranged(users, groups))?;
            run_for_output(
                Command::new("/proc/self/exe").args([HELPER_SUBCOMMAND, "remove", &map]).arg(dir),
            )
            .map(drop)
        }
        removed => removed,
    }
}

/// Removes a directory recursively with this process's own permissions.
pub(crate) fn remove_own(dir: &Path) -> io::Result<()> {
    // Moved directories get random names, so that a job cannot plant a collision.
    let (secret, mut moved) = (RandomState::new().hash_one(dir), 0u64);
    loop {
        let mut found_dirs = false;
        grant_owner_access(dir)?;
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            if !entry.file_type()?.is_dir() {
                fs::remove_file(entry.path())?;
                continue;
            }
            found_dirs = true;
            grant_owner_access(&entry.path())?;
            for child in fs::read_dir(entry.path())? {
                let child = child?;
                if child.file_type()?.is_dir() {
                    grant_owner_access(&child.path())?;
                    fs::rename(child.path(), dir.join(format!("{secret}-{moved}")))?;
                    moved += 1;
                } else {
                    fs::remove_file(child.path())?;
                }
            }
            fs::remove_dir(entry.path())?;
        }
        if !found_dirs {
            return fs::remove_dir(dir);
        }
    }
}

fn grant_owner_access(dir: &Path) -> io::Result<()> {
    let mode = fs::symlink_metadata(dir)?.permissions().mode();
    if mode & OWNER_RWX == OWNER_RWX {
        Ok(())
    } else {
        fs::set_permissions(dir, Permissions::from_mode(OWNER_RWX))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn deep_trees_inaccessible_directories_and_symlinks_are_removed() {
        let home = tempfile::tempdir().unwrap();
        let (left, kept) = (home.path().join("left"), home.path().join("kept"));
        fs::create_dir_all(&kept).unwrap();
        fs::write(kept.join("file"), "").unwrap();
        fs::create_dir(&left).unwrap();
        symlink(&kept, left.join("link")).unwrap();
        // Build a tree deeper than `PATH_MAX` from the inside out, by moving each directory into a
        // new parent.
        let [top, next] = ["top", "next"].map(|name| left.join(name));
        fs::create_dir(&top).unwrap();
        for _ in 0..6_000 {
            fs::create_dir(&next).unwrap();
            fs::write(next.join("file"), "").unwrap();
            fs::rename(&top, next.join("d")).unwrap();
            fs::rename(&next, &top).unwrap();
        }
        let closed = left.join("closed");
        fs::create_dir_all(closed.join("within")).unwrap();
        fs::set_permissions(closed.join("within"), Permissions::from_mode(0o000)).unwrap();
        fs::set_permissions(&closed, Permissions::from_mode(0o000)).unwrap();
        remove(&left).unwrap();
        assert!(!left.exists() && kept.join("file").exists());
        assert_eq!(remove(&left).unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
