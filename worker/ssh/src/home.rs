//! Makes a workspace's working directory its user's home directory.
//!
//! OpenSSH's programs assume that a session starts in the home directory: `scp` turns `~/file` into
//! a relative path, whereas a shell and `rsync` expand it with `HOME`.

use crate::accounts::{PASSWD, User, read_table};
use rustix::process::getuid;
use std::{
    fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::Command,
};

/// The maximum number of entries of the image's home directory that are linked.
const LINKS_MAX: usize = 1_024;

/// Sets the `HOME` of `task` to its working directory, and records that in `/etc/passwd`, where
/// `~user` and programs such as `ssh` look it up. It must be called only inside a container.
///
/// The entries of the previous home directory are linked into the new one, so that the image's
/// `.bashrc` and the tools that it has installed there keep working. A workspace is usable without
/// the links and the record, so a user who may not write them gets only the variable.
pub fn make_working_directory_home(task: &mut Command) {
    let Some(new) = task.get_current_dir().map(Path::to_owned) else { return };
    let old = task.get_envs().find(|(name, _)| *name == "HOME").and_then(|(_, value)| value);
    if let Some(old) = old.map(PathBuf::from) {
        link_entries(&old, &new);
    }
    let passwd = read_table(PASSWD.as_ref()).zip(new.to_str());
    if let Some(text) = passwd.and_then(|(text, new)| with_home(&text, getuid().as_raw(), new)) {
        fs::write(PASSWD, text).ok();
    }
    task.env("HOME", new);
}

/// Links the entries of `old` into `new`, except for the names that `new` already has.
fn link_entries(old: &Path, new: &Path) {
    let [Ok(old), Ok(new)] = [old, new].map(fs::canonicalize) else { return };
    // A user without a home directory has `/`.
    if old == new || old.parent().is_none() {
        return;
    }
    let entries = fs::read_dir(old).into_iter().flatten().flatten().take(LINKS_MAX);
    // A link to a directory that contains the new home directory would form a cycle.
    for entry in entries.filter(|entry| !new.starts_with(entry.path())) {
        symlink(entry.path(), new.join(entry.file_name())).ok();
    }
}

/// Returns `passwd` with another home directory for the user `id`, or `None` if nothing changes.
fn with_home(passwd: &str, id: u32, home: &str) -> Option<String> {
    let replace = |line: &str| {
        let mut fields: Vec<&str> = line.split(':').collect();
        if User::parse(line).is_some_and(|user| user.id == id) {
            fields[5] = home;
        }
        fields.join(":")
    };
    let changed: String = passwd.split_inclusive('\n').map(replace).collect();
    (changed != passwd && !home.contains([':', '\n'])).then_some(changed)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn links_hide_no_file_and_form_no_cycle() {
        let root = tempfile::tempdir().unwrap();
        let (old, new) = (root.path(), root.path().join("code/app"));
        fs::create_dir_all(&new).unwrap();
        for (path, text) in [(".bashrc", "image"), ("notes", "image"), ("code/app/notes", "own")] {
            fs::write(old.join(path), text).unwrap();
        }
        link_entries(old, &new);
        let read = |name| fs::read_to_string(new.join(name)).unwrap();
        assert_eq!([read(".bashrc"), read("notes")], ["image", "own"]);
        link_entries(Path::new("/"), &new);
        assert_eq!(fs::read_dir(&new).unwrap().count(), 2);
    }

    #[test]
    fn only_the_users_home_directory_changes_in_passwd() {
        let passwd = "# users\nroot:x:0:0:root:/root:/bin/bash\napp:x:10:0::/app:/bin/sh";
        assert_eq!(with_home(passwd, 0, "/work"), Some(passwd.replace(":/root:", ":/work:")));
        for (id, home) in [(10, "/app"), (7, "/work"), (0, "/a:b"), (0, "/a\nb")] {
            assert_eq!(with_home(passwd, id, home), None);
        }
    }
}
