//! Removing what programs have left, however much and however deep that is.

use crate::{
    ids::{HostIds, IdMap, VERB},
    tools::output,
};
use std::{
    fs::{self, Permissions},
    hash::{BuildHasher as _, RandomState},
    io,
    os::unix::fs::PermissionsExt as _,
    path::Path,
    process::Command,
};

/// What the owner of a folder needs to empty it.
const OWN: u32 = 0o700;

/// Removes a folder with all that is in it, also what a program has closed to its own user. Nobody may write to it any more.
///
/// Folders in it are moved up, emptied there, and so on: neither the stack nor open files nor paths grow with their depth.
///
/// # Errors
/// When something cannot be removed; the rest may be gone then.
pub fn remove(folder: &Path) -> io::Result<()> {
    match remove_own(folder) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            // Other users of a container are the worker's only within a namespace.
            let HostIds::Subordinate(users, groups) = HostIds::find() else { return Err(error) };
            let map = serde_json::to_string(&IdMap::Ranged(users, groups))?;
            output(Command::new("/proc/self/exe").args([VERB, "remove", &map]).arg(folder)).map(drop)
        }
        removed => removed,
    }
}

/// The same with the rights that this process has.
pub(crate) fn remove_own(folder: &Path) -> io::Result<()> {
    // No program could have guessed the names that they get.
    let (secret, mut moved) = (RandomState::new().hash_one(folder), 0u64);
    loop {
        let mut folders = false;
        open_up(folder)?;
        for entry in fs::read_dir(folder)? {
            let entry = entry?;
            if !entry.file_type()?.is_dir() {
                fs::remove_file(entry.path())?;
                continue;
            }
            folders = true;
            open_up(&entry.path())?;
            for within in fs::read_dir(entry.path())? {
                let within = within?;
                if within.file_type()?.is_dir() {
                    open_up(&within.path())?;
                    fs::rename(within.path(), folder.join(format!("{secret}-{moved}")))?;
                    moved += 1;
                } else {
                    fs::remove_file(within.path())?;
                }
            }
            fs::remove_dir(entry.path())?;
        }
        if !folders {
            return fs::remove_dir(folder);
        }
    }
}

fn open_up(folder: &Path) -> io::Result<()> {
    let mode = fs::symlink_metadata(folder)?.permissions().mode();
    if mode & OWN == OWN { Ok(()) } else { fs::set_permissions(folder, Permissions::from_mode(OWN)) }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn depth_closed_folders_and_links_do_not_keep_it() {
        let home = tempfile::tempdir().unwrap();
        let (left, kept) = (home.path().join("left"), home.path().join("kept"));
        fs::create_dir_all(&kept).unwrap();
        fs::write(kept.join("file"), "").unwrap();
        fs::create_dir(&left).unwrap();
        symlink(&kept, left.join("link")).unwrap();
        // Deeper than a path may be long: the innermost first, each is put into the next.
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
