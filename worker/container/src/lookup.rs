//! Looks up files in an image's unpacked layers before they are mounted. Symlinks cannot escape
//! from the image.

use crate::{blueprint::ContainerUser, ids::IDS_PER_CONTAINER};
use rustix::{
    fs::{FileType, Mode, OFlags, ResolveFlags, fstat, openat2, readlinkat},
    io::Errno,
};
use std::{
    fs::File,
    io::Read as _,
    os::fd::{AsRawFd as _, OwnedFd},
    path::{Path, PathBuf},
};

/// The maximum number of bytes read from `/etc/passwd` or `/etc/group`.
const FILE_BYTES_MAX: u64 = 4 << 20;
/// The maximum number of symlinks followed across layers.
const LINKS_MAX: usize = 8;

/// The unpacked layers of an image, lowest first.
#[derive(Debug, Clone, Copy)]
pub struct LayerStack<'a>(pub &'a [PathBuf]);

impl LayerStack<'_> {
    /// Whether a path exists in the image.
    pub fn contains(&self, path: &str) -> bool {
        self.find(Path::new(path)).is_some()
    }

    /// Resolves an image's `USER[:GROUP]` setting as Docker does, by name or number. An empty
    /// setting means root.
    ///
    /// # Errors
    /// Returns a message that names the user or group missing from the image.
    pub fn user(&self, named: &str) -> Result<ContainerUser, String> {
        let (user, group) = named.split_once(':').unwrap_or((named, ""));
        let user = if user.is_empty() { "0" } else { user };
        let (passwd, groups) = (self.read("/etc/passwd"), self.read("/etc/group"));
        let (users, groups) = (rows(&passwd), rows(&groups));
        let id = |text: &str| text.parse::<u32>().ok();
        let known = users.iter().find(|row| {
            row.len() >= 6 && if id(user).is_some() { row[2] == user } else { row[0] == user }
        });
        let is_root = |name: &str| (name == "root").then_some(0);
        let uid = known.and_then(|row| id(row[2])).or(id(user)).or(is_root(user));
        let uid =
            uid.ok_or_else(|| format!("the image's user {user:?} is not in its /etc/passwd"))?;
        let gid = match group {
            "" => known.and_then(|row| id(row[3])).unwrap_or(0),
            _ => id(group)
                .or_else(|| {
                    groups
                        .iter()
                        .find(|row| row.len() >= 3 && row[0] == group)
                        .and_then(|row| id(row[2]))
                })
                .or(is_root(group))
                .ok_or_else(|| format!("the image's group {group:?} is not in its /etc/group"))?,
        };
        let name = known.filter(|_| group.is_empty()).map(|row| row[0]);
        let member = groups
            .iter()
            .filter(|row| row.len() >= 4 && row[3].split(',').any(|member| Some(member) == name));
        let groups = member
            .filter_map(|row| id(row[2]))
            .filter(|gid| *gid < IDS_PER_CONTAINER)
            .take(IDS_PER_CONTAINER as usize / 64)
            .collect();
        let home = known
            .map(|row| row[5])
            .filter(|home| !home.is_empty())
            .unwrap_or(if uid == 0 && passwd.is_empty() { "/root" } else { "/" });
        // Files with IDs outside the mapped range are unpacked as owned by `nobody`, so such a user
        // runs as `nobody` too.
        let mapped = |id: u32| if id < IDS_PER_CONTAINER { id } else { IDS_PER_CONTAINER - 2 };
        Ok(ContainerUser { uid: mapped(uid), gid: mapped(gid), groups, home: home.to_owned() })
    }

    fn read(&self, path: &str) -> String {
        let mut bytes = Vec::new();
        if let Some((found, FileType::RegularFile)) = self.find(Path::new(path))
            && let Ok(file) = File::open(format!("/proc/self/fd/{}", found.as_raw_fd()))
        {
            file.take(FILE_BYTES_MAX).read_to_end(&mut bytes).ok();
        }
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Opens a path in the topmost layer that contains it.
    fn find(&self, path: &Path) -> Option<(OwnedFd, FileType)> {
        let mut path = path.to_owned();
        for _ in 0..LINKS_MAX {
            let found = self.0.iter().rev().find_map(|layer| {
                let (layer, flags) =
                    (File::open(layer).ok()?, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC);
                let open = || {
                    openat2(
                        &layer,
                        &path,
                        flags,
                        Mode::empty(),
                        ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS,
                    )
                };
                std::iter::repeat_with(open)
                    .take(1_000)
                    .find(|opened| !matches!(opened, Err(Errno::AGAIN)))?
                    .ok()
            })?;
            match FileType::from_raw_mode(fstat(&found).ok()?.st_mode) {
                FileType::Symlink => {
                    path =
                        path.parent()?.join(readlinkat(&found, "", Vec::new()).ok()?.to_str().ok()?)
                }
                // A character device is an overlayfs whiteout, which marks a deleted file.
                FileType::CharacterDevice => return None,
                kind => return Some((found, kind)),
            }
        }
        None
    }
}

fn rows(file: &str) -> Vec<Vec<&str>> {
    file.lines().map(|line| line.split(':').collect()).collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::{fs, os::unix::fs::symlink};

    #[test]
    fn users_are_those_of_the_image_wherever_its_links_point() {
        let dir = tempfile::tempdir().unwrap();
        let layers = ["low", "high"].map(|name| dir.path().join(name));
        ["low/store", "high/etc"]
            .iter()
            .for_each(|name| fs::create_dir_all(dir.path().join(name)).unwrap());
        fs::write(layers[0].join("store/passwd"), "short\napp:x:1000:100::/home/app:/bin/sh\n")
            .unwrap();
        symlink("/store/passwd", layers[1].join("etc/passwd")).unwrap();
        fs::write(layers[1].join("etc/group"), "video:x:44:other,app\nstaff:x:50:\n").unwrap();
        symlink("../../../../../../etc/hosts", layers[1].join("out")).unwrap();
        let stack = LayerStack(&layers);
        let user = |named: &str| {
            stack.user(named).map(|user| (user.uid, user.gid, user.groups, user.home))
        };
        assert_eq!(user("app"), Ok((1_000, 100, vec![44], "/home/app".to_owned())));
        assert_eq!(user("1000:staff"), Ok((1_000, 50, vec![], "/home/app".to_owned())));
        assert_eq!(user("1234"), Ok((1_234, 0, vec![], "/".to_owned())));
        assert_eq!(
            (user("").unwrap().0, user("root:root").unwrap().1, user("1000680000").unwrap().0),
            (0, 0, 65_534)
        );
        assert!(user("daemon").unwrap_err().contains("not in its /etc/passwd"), "the host has one");
        assert!(stack.contains("/store") && !stack.contains("/out"));
    }
}
