//! Tests of replacements in temporary directories.
#![allow(clippy::unwrap_used)]

use super::*;
use tempfile::TempDir;

/// Returns a directory, and the path of its only file, which contains `old`.
fn directory_with_file() -> (TempDir, PathBuf) {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("file");
    fs::write(&path, "old").unwrap();
    (directory, path)
}

/// Returns a file's text and the number of entries in its directory.
fn state(path: &Path) -> (String, usize) {
    (fs::read_to_string(path).unwrap(), fs::read_dir(path.parent().unwrap()).unwrap().count())
}

#[test]
fn the_destination_changes_only_at_the_commit() {
    for survives in [Survives::Kill, Survives::PowerLoss] {
        let (_directory, path) = directory_with_file();
        let mut replacement = Replacement::new(&path, ORDINARY).unwrap();
        replacement.write_all(b"new").unwrap();
        assert_eq!(state(&path), ("old".to_owned(), 2));
        replacement.commit(survives).unwrap().write_all(b" and more").unwrap();
        assert_eq!(state(&path), ("new and more".to_owned(), 1));
    }
}

#[test]
fn a_failure_leaves_no_temporary_file() {
    let (directory, path) = directory_with_file();
    drop(Replacement::new(&path, ORDINARY).unwrap());
    let interrupted = |new: &Path| fs::write(new, "ne").and(Err(ErrorKind::StorageFull.into()));
    assert_eq!(replace_entry(&path, interrupted).unwrap_err().kind(), ErrorKind::StorageFull);
    assert_eq!(state(&path), ("old".to_owned(), 1));

    // A file cannot be renamed over a directory.
    let occupied = directory.path().join("occupied");
    fs::create_dir(&occupied).unwrap();
    assert!(replace(&occupied, b"new", ORDINARY, Survives::PowerLoss).is_err());
    assert_eq!(state(&path), ("old".to_owned(), 2));
}

#[test]
fn concurrent_writers_do_not_disturb_each_other() {
    let (_directory, path) = directory_with_file();
    let [first, second] = [(); 2].map(|()| Replacement::new(&path, ORDINARY).unwrap());
    second.commit_bytes(b"the second", Survives::Kill).unwrap();
    assert_eq!(state(&path), ("the second".to_owned(), 2));
    first.commit_bytes(b"first", Survives::Kill).unwrap();
    assert_eq!(state(&path), ("first".to_owned(), 1));
}

#[test]
fn a_temporary_name_has_the_given_prefix() {
    let (_directory, path) = directory_with_file();
    let replacement = Replacement::with_prefix(&path, "own-", ORDINARY).unwrap();
    let name = replacement.temporary_path().file_name().unwrap().to_str().unwrap();
    assert!(name.starts_with("own-") && name.ends_with(TEMPORARY_SUFFIX), "{name}");
}

#[test]
fn the_longest_names_and_relative_paths_are_supported() {
    let directory = TempDir::new().unwrap();
    replace(&directory.path().join("n".repeat(255)), b"new", ORDINARY, Survives::Kill).unwrap();
    sync_parent(Path::new("file")).unwrap();
    assert!(sync_parent(&directory.path().join("missing/file")).is_err());
}

#[cfg(unix)]
#[test]
fn a_private_file_is_private_from_its_creation_even_after_a_crash() {
    use std::os::unix::fs::PermissionsExt as _;
    let (_directory, path) = directory_with_file();
    let leftover = path.with_extension("new");
    fs::write(&leftover, "left over").unwrap();
    fs::set_permissions(&leftover, fs::Permissions::from_mode(0o666)).unwrap();
    let shared_bits = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o077;

    let replacement = Replacement::through(&path, leftover.clone(), PRIVATE).unwrap();
    assert_eq!(shared_bits(&leftover), 0);
    replacement.commit_bytes(b"secret", Survives::PowerLoss).unwrap();
    assert_eq!((state(&path), shared_bits(&path)), (("secret".to_owned(), 1), 0));
}

#[cfg(unix)]
#[test]
fn symbolic_links_are_replaced_and_not_followed() {
    let (directory, target) = directory_with_file();
    let [path, temporary] = ["link", "link.new"].map(|name| directory.path().join(name));
    for link in [&path, &temporary] {
        replace_entry(link, |new| std::os::unix::fs::symlink(&target, new)).unwrap();
    }
    let replacement = Replacement::through(&path, temporary, ORDINARY).unwrap();
    replacement.commit_bytes(b"new", Survives::Kill).unwrap();
    assert_eq!([state(&target), state(&path)], [("old".to_owned(), 2), ("new".to_owned(), 2)]);
}
