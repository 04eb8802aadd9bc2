//! Decides where output files may be written. Their paths and link targets come from an untrusted
//! machine.
//!
//! Nothing is ever written through a symbolic link below the destination, regardless of who created
//! the link.

use crate::{
    Result,
    array::directory::{self, BACKUP_DIR},
    names::DownloadNames,
};
use matrixai_images::symlinks::{destination_of, portable_target};
use matrixai_platform::{fs::canonicalize, names::NameRules};
use std::{
    collections::BTreeSet,
    fs::{self, Metadata},
    io,
    path::{Path, PathBuf},
};

/// The maximum number of symlinks followed to find a link's final target.
const LINK_CHAIN_MAX: usize = 16;

const THROUGH_LINK: &str = "one of its parent directories is a link or a file";
const OCCUPIED: &str = "an entry of another type already has this path";
const LEADS_OUT: &str = "it is a link that leads out of the folder, or through another link";
const SENSITIVE: &str = "it is, or links to, something hidden, a key or a part of an environment";
const RUNS_IMPLICITLY: &str =
    "Windows could run it in place of an installed program; `job fetch` downloads it";
const NO_LINKS: &str = "it is a symbolic link, which Windows lets only privileged users create";
const LINK_RENAMED: &str = "it is a link whose name or target had to be changed on this system";

/// The reason why a task's output file is not written to its local path.
pub(super) type Refusal = &'static str;

#[derive(Debug)]
pub(super) struct Destination {
    pub(super) root: PathBuf,
    rules: NameRules,
    /// The source of all paths that the methods of this type receive.
    pub(super) names: DownloadNames,
    /// The path of the key file in use, set if the download is implicit (`run`, not `job fetch`).
    /// Hidden files and Python environments are then refused too, because tools execute them
    /// unnoticed, and replaced files are backed up.
    implicit_key_path: Option<PathBuf>,
    pub(super) replaced: BTreeSet<String>,
}

impl Destination {
    pub(super) fn new(root: PathBuf, implicit: Option<PathBuf>) -> Self {
        Self::with_rules(NameRules::LOCAL, root, implicit)
    }

    pub(super) fn with_rules(rules: NameRules, root: PathBuf, implicit: Option<PathBuf>) -> Self {
        let names = DownloadNames::new(rules, &root);
        Self { root, rules, names, implicit_key_path: implicit, replaced: BTreeSet::new() }
    }

    /// Checks that this system can have a link at a local path that leads where it did on its machine.
    pub(super) fn check_link_support(&mut self, path: &str, target: &str) -> Result<(), Refusal> {
        if !self.rules.has_links() {
            Err(NO_LINKS)
        } else if self.names.keeps_link(path, &destination_of(path, target).unwrap_or_default()) {
            Ok(())
        } else {
            Err(LINK_RENAMED)
        }
    }

    pub(super) fn check_file(&self, path: &str) -> Result<(), Refusal> {
        if self.implicit_key_path.is_some()
            && !path.contains('/')
            && self.rules.runs_implicitly(path)
        {
            return Err(RUNS_IMPLICITLY);
        }
        match self.inspect(path)? {
            Some(found)
                if found.is_dir() || self.implicit_key_path.is_some() && !found.is_file() =>
            {
                Err(OCCUPIED)
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Checks a directory's path, and returns whether the directory must be created.
    pub(super) fn check_folder(&self, path: &str) -> Result<bool, Refusal> {
        self.inspect(path)?
            .map_or(Ok(true), |found| if found.is_dir() { Ok(false) } else { Err(OCCUPIED) })
    }

    /// Checks that a symlink may be created. `arriving` holds the paths of all links created
    /// together with this one.
    pub(super) fn check_link(
        &self,
        path: &str,
        target: &str,
        arriving: &BTreeSet<&str>,
    ) -> Result<(), Refusal> {
        let is_below_link =
            |path: &str| directory::parent_dirs(path).any(|parent| arriving.contains(parent));
        if is_below_link(path) {
            return Err(THROUGH_LINK);
        }
        match self.inspect(path)? {
            // A local link that points outside was never uploaded to the task, so the output cannot
            // be a newer version of it.
            Some(found) if found.is_dir() || found.is_symlink() && self.follow(path).is_none() => {
                return Err(OCCUPIED);
            }
            Some(_) | None => {}
        }
        let mut named = destination_of(path, target);
        for _ in 0..LINK_CHAIN_MAX {
            let next = named.filter(|named| !is_below_link(named)).ok_or(LEADS_OUT)?;
            match self
                .inspect(&next)
                .map_err(|reason| if reason == THROUGH_LINK { LEADS_OUT } else { reason })?
            {
                Some(found) if found.is_symlink() && !next.is_empty() => named = self.follow(&next),
                Some(_) | None => return Ok(()),
            }
        }
        Err(LEADS_OUT)
    }

    /// Returns the target of an existing link, if that is within the root.
    fn follow(&self, link: &str) -> Option<String> {
        let root = canonicalize(Path::new(".").join(&self.root)).ok()?;
        destination_of(link, &portable_target(&root, link).ok()??)
    }

    /// Returns the metadata of a path, provided that all its parents are real directories or do not
    /// exist yet.
    fn inspect(&self, path: &str) -> Result<Option<Metadata>, Refusal> {
        let (mut at, mut found) = (self.root.clone(), None::<Metadata>);
        for name in Path::new(path) {
            if found.is_some_and(|parent| !parent.is_dir()) {
                return Err(THROUGH_LINK);
            }
            at.push(name);
            found = match fs::symlink_metadata(&at) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => None,
                found => Some(found.map_err(|_| "its path cannot be examined")?),
            };
            if let Some(key) = &self.implicit_key_path {
                let is_key =
                    at == *key || found.as_ref().is_some_and(|found| directory::is_key(&at, found));
                if is_key
                    || directory::is_local_only(&at)
                    || name.as_encoded_bytes().starts_with(b".")
                {
                    return Err(SENSITIVE);
                }
            }
        }
        Ok(found)
    }

    /// Backs up a file or link that an implicit download is about to replace, because the machine
    /// is untrusted and the user may have edited it meanwhile. The first backup of a run removes
    /// those of the previous run.
    pub(super) fn back_up(&mut self, path: &str) -> io::Result<()> {
        let (file, folder) = (self.root.join(path), self.root.join(BACKUP_DIR));
        if self.implicit_key_path.is_none()
            || fs::symlink_metadata(&file).is_err()
            || self.replaced.contains(path)
        {
            return Ok(());
        }
        if self.replaced.is_empty() && folder.exists() {
            fs::remove_dir_all(&folder)?;
        }
        let backup = folder.join(path);
        fs::create_dir_all(backup.parent().unwrap_or(&folder))?;
        fs::write(folder.join(".gitignore"), "*\n")?;
        fs::hard_link(&file, &backup).or_else(|_| fs::copy(file, backup).map(drop))?;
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
        for (path, text) in
            [("me.key", "ab".repeat(32)), ("old", String::new()), ("env/pyvenv.cfg", String::new())]
        {
            fs::write(root.join(path), text).unwrap();
        }
        for (link, target) in
            [("link", "."), ("outside", ".."), ("key", "me.key"), ("loop", "loop")]
        {
            symlink(target, root.join(link)).unwrap();
        }
        folder
    }

    #[test]
    fn implicit_downloads_refuse_sensitive_paths() {
        let folder = project();
        let implicit = Destination::new(folder.path().to_owned(), Some(PathBuf::new()));
        for path in ["old", "new", "out/deep/model.bin"] {
            assert_eq!(implicit.check_file(path), Ok(()), "{path}");
        }
        for path in [
            ".envrc",
            "a/.git/hooks/b",
            "me.key",
            "link",
            "link/a",
            "old/a",
            "env/a",
            "env",
            "__pycache__/a",
        ] {
            assert!(implicit.check_file(path).is_err(), "{path}");
        }
        for target in ["me.key", "key", ".git/hooks/b", "env/a"] {
            assert_eq!(
                implicit.check_link("new", target, &BTreeSet::new()),
                Err(SENSITIVE),
                "{target}"
            );
        }
    }

    #[test]
    fn an_implicit_download_adds_no_program_to_the_current_directory_of_windows() {
        let folder = project();
        let windows = |implicit| {
            Destination::with_rules(NameRules::Windows, folder.path().to_owned(), implicit)
        };
        assert_eq!(windows(Some(PathBuf::new())).check_file("git.bat"), Err(RUNS_IMPLICITLY));
        assert_eq!(windows(Some(PathBuf::new())).check_file("build/tool.exe"), Ok(()));
        assert_eq!(windows(None).check_file("git.bat"), Ok(()));
    }

    #[test]
    fn no_link_lets_a_write_leave_the_destination() {
        let folder = project();
        let explicit = Destination::new(folder.path().to_owned(), None);
        assert_eq!(explicit.check_file(".hidden"), Ok(()));
        assert_eq!(explicit.check_file("outside/a"), Err(THROUGH_LINK));
        assert_eq!(explicit.check_folder("outside/a"), Err(THROUGH_LINK));
        let arriving = BTreeSet::from(["a/b/up", "new"]);
        for (path, target) in [
            ("new", "old"),
            ("a/b/up", "../.."),
            ("new", "not/yet"),
            ("link", "old"),
            ("new", "a/b/up"),
        ] {
            assert_eq!(explicit.check_link(path, target, &arriving), Ok(()), "{path} -> {target}");
        }
        for target in ["..", "/etc", "link/..", "outside", "outside/a", "a/b/up/outside", "loop"] {
            assert_eq!(explicit.check_link("new", target, &arriving), Err(LEADS_OUT), "{target}");
        }
        // Lexically this link stays inside, but its parent is a link to the root.
        assert_eq!(explicit.check_link("a/b/up/escape", "../../old", &arriving), Err(THROUGH_LINK));
        assert_eq!(explicit.check_link("link/escape", "../old", &arriving), Err(THROUGH_LINK));
        assert_eq!(explicit.check_link("outside", "old", &arriving), Err(OCCUPIED));
    }
}
