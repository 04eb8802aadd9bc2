//! Where kept files may be put. Their paths and link targets come from a stranger's machine.
//!
//! Nothing is ever written through a symbolic link below the destination, whoever has made that link.

use crate::arrayfile::folder;
use matrixai_worker::symlinks::{destination_of, portable_target};
use std::{
    collections::BTreeSet,
    fs::{self, Metadata},
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

/// Where `run` keeps the files that it has replaced. It ignores itself, so it goes neither along nor into a repository.
pub(super) const REPLACED: &str = folder::REPLACED;
/// Links that are followed to find what a link finally names.
const LINK_CHAIN_MAX: usize = 16;

const THROUGH_LINK: &str = "a link or a file is in the place of one of its folders";
const OCCUPIED: &str = "something of another type is in its place";
const LEADS_OUT: &str = "it is a link that leads out of the folder, or through another link";
const SENSITIVE: &str = "it is, or links to, something hidden, a key or a part of an environment";

/// Why a path is not written.
pub(super) type Refusal = &'static str;

#[derive(Debug)]
pub(super) struct Destination {
    pub(super) root: PathBuf,
    /// Set where the user has not asked for the files by `job fetch`: the path of the key file in use. Hidden files and environments are
    /// then refused too, because tools run them unseen, and replaced files are kept.
    unasked: Option<PathBuf>,
    pub(super) replaced: BTreeSet<String>,
}

impl Destination {
    pub(super) const fn new(root: PathBuf, unasked: Option<PathBuf>) -> Self {
        Self { root, unasked, replaced: BTreeSet::new() }
    }

    pub(super) fn check_file(&self, path: &str) -> Result<(), Refusal> {
        match self.inspect(path)? {
            Some(found) if found.is_dir() || self.unasked.is_some() && !found.is_file() => Err(OCCUPIED),
            Some(_) | None => Ok(()),
        }
    }

    /// Returns whether the folder has to be made.
    pub(super) fn check_folder(&self, path: &str) -> Result<bool, Refusal> {
        self.inspect(path)?.map_or(Ok(true), |found| if found.is_dir() { Ok(false) } else { Err(OCCUPIED) })
    }

    /// `arriving`: the paths of all links that are made together with this one.
    pub(super) fn check_link(&self, path: &str, target: &str, arriving: &BTreeSet<&str>) -> Result<(), Refusal> {
        let is_below_link = |path: &str| folder::above(path).any(|parent| arriving.contains(parent));
        if is_below_link(path) {
            return Err(THROUGH_LINK);
        }
        match self.inspect(path)? {
            // A link of the user's that leads elsewhere never went to the task, so this is no newer version of it.
            Some(found) if found.is_dir() || found.is_symlink() && self.follow(path).is_none() => return Err(OCCUPIED),
            Some(_) | None => {}
        }
        let mut named = destination_of(path, target);
        for _ in 0..LINK_CHAIN_MAX {
            let next = named.filter(|named| !is_below_link(named)).ok_or(LEADS_OUT)?;
            match self.inspect(&next).map_err(|why| if why == THROUGH_LINK { LEADS_OUT } else { why })? {
                Some(found) if found.is_symlink() && !next.is_empty() => named = self.follow(&next),
                Some(_) | None => return Ok(()),
            }
        }
        Err(LEADS_OUT)
    }

    /// The path that an existing link names, if that is within the root.
    fn follow(&self, link: &str) -> Option<String> {
        let root = fs::canonicalize(Path::new(".").join(&self.root)).ok()?;
        destination_of(link, &portable_target(&root, link).ok()??)
    }

    /// Returns the metadata of a path, provided that all its parents are real folders or do not exist yet.
    fn inspect(&self, path: &str) -> Result<Option<Metadata>, Refusal> {
        let (mut at, mut found) = (self.root.clone(), None::<Metadata>);
        for name in Path::new(path) {
            if found.is_some_and(|parent| !parent.is_dir()) {
                return Err(THROUGH_LINK);
            }
            at.push(name);
            found = match fs::symlink_metadata(&at) {
                Err(error) if error.kind() == ErrorKind::NotFound => None,
                found => Some(found.map_err(|_| "its place cannot be examined")?),
            };
            if let Some(key) = &self.unasked {
                let is_key = at == *key || found.as_ref().is_some_and(|found| folder::is_key(&at, found));
                if is_key || folder::stays(&at) || name.as_encoded_bytes().starts_with(b".") {
                    return Err(SENSITIVE);
                }
            }
        }
        Ok(found)
    }

    /// Keeps a file or a link that is about to be replaced unasked: the machine may lie, and the user may have changed it meanwhile. The
    /// first one of a run removes those of the run before.
    pub(super) fn set_aside(&mut self, path: &str) -> io::Result<()> {
        let (file, folder) = (self.root.join(path), self.root.join(REPLACED));
        if self.unasked.is_none() || fs::symlink_metadata(&file).is_err() || self.replaced.contains(path) {
            return Ok(());
        }
        if self.replaced.is_empty() && folder.exists() {
            fs::remove_dir_all(&folder)?;
        }
        let kept = folder.join(path);
        fs::create_dir_all(kept.parent().unwrap_or(&folder))?;
        fs::write(folder.join(".gitignore"), "*\n")?;
        fs::hard_link(&file, &kept).or_else(|_| fs::copy(file, kept).map(drop))?;
        self.replaced.insert(path.to_owned());
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    fn project() -> tempfile::TempDir {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path();
        fs::create_dir(root.join("env")).unwrap();
        for (path, text) in [("me.key", "ab".repeat(32)), ("old", String::new()), ("env/pyvenv.cfg", String::new())] {
            fs::write(root.join(path), text).unwrap();
        }
        for (link, target) in [("link", "."), ("outside", ".."), ("key", "me.key"), ("loop", "loop")] {
            symlink(target, root.join(link)).unwrap();
        }
        folder
    }

    #[test]
    fn only_what_is_harmless_comes_back_unasked() {
        let folder = project();
        let unasked = Destination::new(folder.path().to_owned(), Some(PathBuf::new()));
        for path in ["old", "new", "out/deep/model.bin"] {
            assert_eq!(unasked.check_file(path), Ok(()), "{path}");
        }
        for path in [".envrc", "a/.git/hooks/b", "me.key", "link", "link/a", "old/a", "env/a", "env", "__pycache__/a"] {
            assert!(unasked.check_file(path).is_err(), "{path}");
        }
        for target in ["me.key", "key", ".git/hooks/b", "env/a"] {
            assert_eq!(unasked.check_link("new", target, &BTreeSet::new()), Err(SENSITIVE), "{target}");
        }
    }

    #[test]
    fn no_link_lets_a_write_leave_the_destination() {
        let folder = project();
        let asked = Destination::new(folder.path().to_owned(), None);
        assert_eq!(asked.check_file(".hidden"), Ok(()));
        assert_eq!(asked.check_file("outside/a"), Err(THROUGH_LINK));
        assert_eq!(asked.check_folder("outside/a"), Err(THROUGH_LINK));
        let arriving = BTreeSet::from(["a/b/up", "new"]);
        for (path, target) in
            [("new", "old"), ("a/b/up", "../.."), ("new", "not/yet"), ("link", "old"), ("new", "a/b/up")]
        {
            assert_eq!(asked.check_link(path, target, &arriving), Ok(()), "{path} -> {target}");
        }
        for target in ["..", "/etc", "link/..", "outside", "outside/a", "a/b/up/outside", "loop"] {
            assert_eq!(asked.check_link("new", target, &arriving), Err(LEADS_OUT), "{target}");
        }
        // By its text this one stays inside, but its parent is a link to the root.
        assert_eq!(asked.check_link("a/b/up/escape", "../../old", &arriving), Err(THROUGH_LINK));
        assert_eq!(asked.check_link("link/escape", "../old", &arriving), Err(THROUGH_LINK));
        assert_eq!(asked.check_link("outside", "old", &arriving), Err(OCCUPIED));
    }
}
