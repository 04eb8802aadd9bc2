//! What an image has, read from its unpacked layers before any of it is mounted. No link in it leads out of it.

use crate::{blueprint::ContainerUser, ids::IDS};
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

/// Longest `/etc/passwd` or `/etc/group` that is read, bytes.
const FILE_BYTES_MAX: u64 = 4 << 20;
/// Links that are followed from one layer to another.
const LINKS_MAX: usize = 8;

/// Layers, the lowest first.
#[derive(Debug, Clone, Copy)]
pub struct Stack<'a>(pub &'a [PathBuf]);

impl Stack<'_> {
    /// Whether the image has anything under a path.
    pub fn has(&self, path: &str) -> bool {
        self.find(Path::new(path)).is_some()
    }

    /// Whom an image's `USER` names, as Docker reads it: `USER[:GROUP]`, by names or numbers; root if it is empty.
    ///
    /// # Errors
    /// Says which name the image lacks.
    pub fn user(&self, named: &str) -> Result<ContainerUser, String> {
        let (user, group) = named.split_once(':').unwrap_or((named, ""));
        let user = if user.is_empty() { "0" } else { user };
        let (passwd, groups) = (self.read("/etc/passwd"), self.read("/etc/group"));
        let (users, groups) = (rows(&passwd), rows(&groups));
        let id = |text: &str| text.parse::<u32>().ok();
        let known =
            users.iter().find(|row| row.len() >= 6 && if id(user).is_some() { row[2] == user } else { row[0] == user });
        let is_root = |name: &str| (name == "root").then_some(0);
        let uid = known.and_then(|row| id(row[2])).or(id(user)).or(is_root(user));
        let uid = uid.ok_or_else(|| format!("the image's user {user:?} is not in its /etc/passwd"))?;
        let gid = match group {
            "" => known.and_then(|row| id(row[3])).unwrap_or(0),
            _ => id(group)
                .or_else(|| groups.iter().find(|row| row.len() >= 3 && row[0] == group).and_then(|row| id(row[2])))
                .or(is_root(group))
                .ok_or_else(|| format!("the image's group {group:?} is not in its /etc/group"))?,
        };
        let name = known.filter(|_| group.is_empty()).map(|row| row[0]);
        let member = groups.iter().filter(|row| row.len() >= 4 && row[3].split(',').any(|member| Some(member) == name));
        let groups = member.filter_map(|row| id(row[2])).filter(|gid| *gid < IDS).take(IDS as usize / 64).collect();
        let home = known
            .map(|row| row[5])
            .filter(|home| !home.is_empty())
            .unwrap_or(if uid == 0 && passwd.is_empty() { "/root" } else { "/" });
        // Files of higher ids are unpacked as nobody's, so that is who runs.
        let mapped = |id: u32| if id < IDS { id } else { IDS - 2 };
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

    /// What the topmost layer has that has anything there.
    fn find(&self, path: &Path) -> Option<(OwnedFd, FileType)> {
        let mut path = path.to_owned();
        for _ in 0..LINKS_MAX {
            let found = self.0.iter().rev().find_map(|layer| {
                let (layer, flags) = (File::open(layer).ok()?, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC);
                let open = || {
                    openat2(&layer, &path, flags, Mode::empty(), ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS)
                };
                std::iter::repeat_with(open).take(1_000).find(|opened| !matches!(opened, Err(Errno::AGAIN)))?.ok()
            })?;
            match FileType::from_raw_mode(fstat(&found).ok()?.st_mode) {
                FileType::Symlink => {
                    path = path.parent()?.join(readlinkat(&found, "", Vec::new()).ok()?.to_str().ok()?)
                }
                // A whiteout.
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
        let folder = tempfile::tempdir().unwrap();
        let layers = ["low", "high"].map(|name| folder.path().join(name));
        ["low/store", "high/etc"].iter().for_each(|name| fs::create_dir_all(folder.path().join(name)).unwrap());
        fs::write(layers[0].join("store/passwd"), "short\napp:x:1000:100::/home/app:/bin/sh\n").unwrap();
        symlink("/store/passwd", layers[1].join("etc/passwd")).unwrap();
        fs::write(layers[1].join("etc/group"), "video:x:44:other,app\nstaff:x:50:\n").unwrap();
        symlink("../../../../../../etc/hosts", layers[1].join("out")).unwrap();
        let stack = Stack(&layers);
        let user = |named: &str| stack.user(named).map(|user| (user.uid, user.gid, user.groups, user.home));
        assert_eq!(user("app"), Ok((1_000, 100, vec![44], "/home/app".to_owned())));
        assert_eq!(user("1000:staff"), Ok((1_000, 50, vec![], "/home/app".to_owned())));
        assert_eq!(user("1234"), Ok((1_234, 0, vec![], "/".to_owned())));
        assert_eq!((user("").unwrap().0, user("root:root").unwrap().1, user("1000680000").unwrap().0), (0, 0, 65_534));
        assert!(user("daemon").unwrap_err().contains("not in its /etc/passwd"), "the host has one");
        assert!(stack.has("/store") && !stack.has("/out"));
    }
}
