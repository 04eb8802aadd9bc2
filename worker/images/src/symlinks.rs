//! Symlinks that are transferred with a job's input or output files.
//!
//! A symlink is transferred only in its *portable* form: a relative target in which all `..`
//! components come first, and there are no more of them than the link has parent directories. If
//! none of those parents is itself a symlink, such a target cannot leave the tree. Senders convert
//! symlinks to this form, and receivers accept no other.

use matrixai_platform::{fs::canonicalize, names::with_slashes};
use matrixai_protocol::array::is_contained_path;
use std::{
    fs, io,
    path::{Component, Path, PathBuf},
};

/// Returns the portable target of the symlink at `root/path`, or `None` if it leads out of `root`,
/// which must be canonical.
///
/// # Errors
/// Fails if the symlink cannot be read.
pub fn portable_target(root: &Path, path: &str) -> io::Result<Option<String>> {
    let link = root.join(path);
    let parent = link.parent().unwrap_or(root);
    let written = normalised(&parent.join(fs::read_link(&link)?));
    // Keep the written target if it is accurate, so that a chain of symlinks is preserved. It is
    // inaccurate if `..` follows a symlink, or if an absolute target names the root by another
    // path.
    let destination = match canonicalize(&link) {
        Ok(real) if !real.starts_with(root) => return Ok(None),
        Ok(real)
            if !written.starts_with(root)
                || canonicalize(&written).ok().as_ref() != Some(&real) =>
        {
            real
        }
        Ok(_) | Err(_) => written,
    };
    if !destination.starts_with(root) {
        return Ok(None);
    }
    let shared = parent
        .components()
        .zip(destination.components())
        .take_while(|(one, other)| one == other)
        .count();
    let up = parent.components().skip(shared).map(|_| Component::ParentDir);
    let target: PathBuf = up.chain(destination.components().skip(shared)).collect();
    let target =
        target.to_str().map(|target| with_slashes(if target.is_empty() { "." } else { target }));
    Ok(target.filter(|target| destination_of(path, target).is_some()))
}

/// Returns the path, relative to the root, to which the symlink at `path` points, or an empty
/// string for the root itself. Returns `None` if the target is not portable.
pub fn destination_of(path: &str, target: &str) -> Option<String> {
    if !is_contained_path(path) || target.is_empty() {
        return None;
    }
    let mut names: Vec<&str> = path.split('/').collect();
    names.pop();
    if target != "." {
        let mut parts = target.split('/').peekable();
        while parts.next_if_eq(&"..").is_some() {
            names.pop()?;
        }
        for part in parts {
            names.push(is_contained_path(part).then_some(part)?);
        }
    }
    Some(names.join("/"))
        .filter(|destination| destination.is_empty() || is_contained_path(destination))
}

/// Lexically removes `.` and `..` from an absolute path.
fn normalised(path: &Path) -> PathBuf {
    let mut plain = PathBuf::new();
    for part in path.components() {
        match part {
            Component::ParentDir => drop(plain.pop()),
            Component::CurDir => {}
            Component::Normal(_) | Component::RootDir | Component::Prefix(_) => plain.push(part),
        }
    }
    plain
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn only_portable_targets_are_accepted() {
        for (path, target, destination) in
            [("l", "a/b", "a/b"), ("a/l", "../b", "b"), ("a/l", "..", ""), ("a/l", ".", "a")]
        {
            assert_eq!(
                destination_of(path, target).as_deref(),
                Some(destination),
                "{path} -> {target}"
            );
        }
        for target in
            ["", "/", "/etc", "../..", "../../a", "b/..", "b/../../c", "b//c", "./b", "b\n"]
        {
            assert_eq!(destination_of("a/l", target), None, "{target:?}");
        }
        assert_eq!(destination_of("../l", "a"), None);
    }

    #[test]
    fn links_within_the_root_become_portable() {
        let dir = tempfile::tempdir().unwrap();
        let root = fs::canonicalize(dir.path()).unwrap().join("root");
        fs::create_dir_all(root.join("a/deep")).unwrap();
        fs::write(root.join("a/file"), "").unwrap();
        let absolute = root.join("a/file").display().to_string();
        for (path, target, portable) in [
            ("plain", "./a//file", Some("a/file")),
            ("chain", "plain", Some("plain")),
            ("a/deep/absolute", absolute.as_str(), Some("../file")),
            ("a/around", "../../root/a", Some(".")),
            ("dangling", "not/yet", Some("not/yet")),
            ("deep", "a/deep", Some("a/deep")),
            ("up_from_link", "deep/../file", Some("a/file")),
            ("out", "..", None),
            ("through", "out/.", None),
            ("dangling_out", "/no/such/file", None),
        ] {
            symlink(target, root.join(path)).unwrap();
            assert_eq!(portable_target(&root, path).unwrap().as_deref(), portable, "{path}");
        }
    }
}
