//! Tests of files, which also run on Windows.

#![allow(clippy::unwrap_used)]

use super::*;
use std::{
    fs,
    io::{Read as _, Seek as _},
};

#[test]
fn positional_access_leaves_the_cursor_where_it_was() {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all_at(b"abcdef", 0).unwrap();
    let mut bytes = [0; 2];
    file.read_exact(&mut bytes).unwrap();
    file.read_exact_at(&mut bytes, 4).unwrap();
    assert_eq!((&bytes, file.stream_position().unwrap()), (b"ef", 2));
    let short = file.read_exact_at(&mut bytes, 5).unwrap_err();
    assert_eq!(short.kind(), io::ErrorKind::UnexpectedEof);
}

#[test]
fn a_file_keeps_its_identity_when_it_is_renamed_over_another() {
    let dir = tempfile::tempdir().unwrap();
    let [first, second] = ["first", "second"].map(|name| dir.path().join(name));
    fs::write(&first, "1").unwrap();
    fs::write(&second, "22").unwrap();
    let before = FileStatus::of_file(&File::open(&first).unwrap()).unwrap();
    assert_ne!(before.identity(), FileStatus::of_path(&second).unwrap().identity());
    let age_s = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() as i64 - before.modified.0;
    assert!((-2..600).contains(&age_s), "{age_s}");
    rename(&first, &second).unwrap();
    let after = FileStatus::of_path(&second).unwrap();
    assert_eq!((after.identity(), after.bytes), (before.identity(), 1));
}

#[test]
fn private_files_and_directories_are_usable_and_have_no_bits_for_others() {
    let dir = tempfile::tempdir().unwrap();
    let (inner, key) = (dir.path().join("a/b"), dir.path().join("a/b/key"));
    create_private_dir_all(&inner).unwrap();
    create_private_dir_all(&inner).unwrap();
    assert_eq!(create_private_dir(&inner).unwrap_err().kind(), io::ErrorKind::AlreadyExists);
    let file = open(File::options().write(true).create_new(true), &key, PRIVATE).unwrap();
    file.write_all_at(b"secret", 0).unwrap();
    assert_eq!(fs::read(&key).unwrap(), b"secret");
    assert!(create_private_dir_all(&key).is_err());
    sync_directory(&inner).unwrap();
    for (path, mode) in [(dir.path().join("a"), 0o700), (inner, 0o700), (key, 0o600)] {
        assert_eq!(permission_bits(&path.metadata().unwrap()), cfg!(unix).then_some(mode));
    }
}

#[test]
fn disk_space_is_known_only_for_existing_paths() {
    let dir = tempfile::tempdir().unwrap();
    let space = disk_space(dir.path()).unwrap();
    assert!(0 < space.free && space.free <= space.total, "{space:?}");
    assert!(disk_space(&dir.path().join("missing")).is_err());
}
