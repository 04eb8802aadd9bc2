//! Tests that list checkpoint directories, split them into parts, and restore them.

use super::{
    chunking::{LinkedFiles, Part, manifest},
    listing::{self, Listing},
    restoring::{Writer, position, read},
};
use crate::run::array::programs::dirs::OwnedDir;
use matrixai_proto::v1::{Checkpoint, CheckpointFile, CheckpointPart};
use matrixai_protocol::{
    checkpoint::{self, FILES_MAX, HEAD_BYTES, Origin},
    philox::mix64,
};
use prost::Message as _;
use std::{
    collections::BTreeSet,
    fs::{self, Permissions},
    io::ErrorKind,
    os::unix::fs::{PermissionsExt as _, symlink},
    path::Path,
    sync::Arc,
};
use tempfile::TempDir;

const ORIGIN: Origin = ([1; 20], 4);

/// Creates a task directory with a checkpoint directory, and a second directory for hard links.
fn task() -> (TempDir, TempDir) {
    let (task, links) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    fs::create_dir_all(task.path().join("a/kept/sub")).unwrap();
    (task, links)
}

fn list(task: &Path, links: Option<&Path>) -> Listing {
    Listing::scan(task, "a/kept", false, links).unwrap()
}

/// Returns deterministic bytes without repetitions.
fn noise(bytes: usize) -> Vec<u8> {
    (0..bytes as u64 / 8).flat_map(|word| mix64(word).to_le_bytes()).collect()
}

/// Splits a task's checkpoint. The returned files stay readable while the returned temporary
/// directory exists.
fn split(task: &Path) -> (LinkedFiles, TempDir, Listing, Vec<Part>) {
    let (links, wanted) = (tempfile::tempdir().unwrap(), Arc::new(()));
    let listing = list(task, Some(links.path()));
    let files = LinkedFiles::new(links.path(), &listing, Arc::downgrade(&wanted));
    let parts = files.split(ORIGIN, &Default::default()).unwrap();
    (files, links, listing, parts)
}

#[test]
fn symlinks_are_not_followed() {
    let (task, outside) = task();
    fs::write(outside.path().join("secret"), "secret").unwrap();
    let checkpoint_dir = task.path().join("a/kept");
    fs::write(checkpoint_dir.join("sub/weights"), "w").unwrap();
    symlink(outside.path().join("secret"), checkpoint_dir.join("link")).unwrap();
    symlink(outside.path(), checkpoint_dir.join("folder")).unwrap();
    assert!(
        std::process::Command::new("mkfifo")
            .arg(checkpoint_dir.join("pipe"))
            .status()
            .unwrap()
            .success()
    );
    let found = list(task.path(), None);
    assert_eq!(
        found.files.iter().map(|file| file.path.as_slice()).collect::<Vec<_>>(),
        [b"sub/weights"]
    );
    // A symlink is not followed in place of the checkpoint directory or of its parent either.
    fs::rename(&checkpoint_dir, task.path().join("b")).unwrap();
    let nothing = |dir: &str| Listing::scan(task.path(), dir, false, None).unwrap_err().kind();
    assert_eq!(nothing("a/kept"), ErrorKind::NotFound, "it does not exist yet");
    symlink(outside.path(), &checkpoint_dir).unwrap();
    assert_eq!(nothing("a/kept"), ErrorKind::NotFound);
    symlink(task.path().join("b"), task.path().join("c")).unwrap();
    assert_eq!(nothing("c/sub"), ErrorKind::NotFound);
}

#[test]
fn every_change_alters_the_fingerprint() {
    let (task, _) = task();
    let (checkpoint_dir, mut seen) = (task.path().join("a/kept"), BTreeSet::new());
    let mut differs =
        |what: &str| assert!(seen.insert(list(task.path(), None).fingerprint()), "{what}");
    differs("there is nothing");
    fs::write(checkpoint_dir.join("weights"), "one").unwrap();
    differs("a file was written");
    fs::write(checkpoint_dir.join("new"), "one").unwrap();
    fs::rename(checkpoint_dir.join("new"), checkpoint_dir.join("weights")).unwrap();
    differs("it was replaced");
    fs::set_permissions(checkpoint_dir.join("weights"), Permissions::from_mode(0o755)).unwrap();
    differs("it became executable");
    fs::rename(checkpoint_dir.join("weights"), checkpoint_dir.join("sub/weights")).unwrap();
    differs("it was moved");
    assert_eq!(listing::marker(task.path(), "a/kept"), None);
    fs::write(task.path().join("a/kept.whole"), "").unwrap();
    assert!(listing::marker(task.path(), "a/kept").is_some());
    assert!(
        !seen.insert(list(task.path(), None).fingerprint()),
        "the marker file is not part of the checkpoint"
    );
}

#[test]
fn an_insertion_changes_only_nearby_parts() {
    let (task, _) = task();
    let checkpoint_dir = task.path().join("a/kept");
    let mut bytes = noise(16 << 20);
    fs::write(checkpoint_dir.join("weights"), &bytes).unwrap();
    let before: BTreeSet<_> = split(task.path()).3.iter().map(|part| part.hash).collect();
    assert!(before.len() > 16, "{}", before.len());
    bytes.splice(5 << 20..5 << 20, *b"inserted");
    fs::write(checkpoint_dir.join("weights"), &bytes).unwrap();
    fs::write(checkpoint_dir.join("zeal"), "a later file").unwrap();
    let after = split(task.path()).3;
    let new = after.iter().filter(|part| !before.contains(&part.hash)).count();
    assert!((1..=4).contains(&new), "{new} of {} parts are new", after.len());
}

#[test]
fn a_checkpoint_is_restored_exactly() {
    let (task, _) = task();
    let checkpoint_dir = task.path().join("a/kept");
    let files = [
        ("sub/weights", noise(3 << 20)),
        ("empty", Vec::new()),
        ("run", b"#!".to_vec()),
        ("sub/z", noise(800)),
    ];
    for (path, bytes) in &files {
        fs::write(checkpoint_dir.join(path), bytes).unwrap();
    }
    fs::set_permissions(checkpoint_dir.join("run"), Permissions::from_mode(0o755)).unwrap();
    let (links, _links_dir, listing, parts) = split(task.path());
    // The hard links keep the files even if the program replaces or removes them.
    fs::remove_dir_all(&checkpoint_dir).unwrap();

    let named =
        [&checkpoint::head(ORIGIN)[..], &manifest(&listing, &parts).encode_to_vec()].concat();
    let found = read(&named, FILES_MAX).unwrap();
    assert_eq!((found.origin, found.parts.len()), (ORIGIN, parts.len()));
    let created = tempfile::tempdir().unwrap();
    let mut writer = Writer::new(OwnedDir(created.path().join("files")), found).unwrap();
    for part in &parts {
        writer
            .write(&links.read(part, ORIGIN, &Default::default()).unwrap()[HEAD_BYTES..])
            .unwrap();
    }
    let next = tempfile::tempdir().unwrap();
    fs::create_dir_all(next.path().join("a/kept")).unwrap();
    fs::write(next.path().join("a/kept/run"), "an input that the program had replaced").unwrap();
    position(Some(&writer.into_restored()), None, (next.path(), "a/kept"), None).unwrap();
    for (path, bytes) in &files {
        assert_eq!(&fs::read(next.path().join("a/kept").join(path)).unwrap(), bytes, "{path}");
    }
    let runs = |path: &str| {
        fs::metadata(next.path().join("a/kept").join(path)).unwrap().permissions().mode() & 0o111
    };
    assert!(runs("run") != 0 && runs("sub/z") == 0);
    assert_eq!(list(next.path(), None).files.len(), files.len());
}

#[test]
fn files_that_are_written_in_place_are_noticed() {
    let (task, _) = task();
    let weights = task.path().join("a/kept/weights");
    fs::write(&weights, noise(1 << 20)).unwrap();
    let (files, _links_dir, _, parts) = split(task.path());
    fs::write(&weights, vec![7; 1 << 20]).unwrap();
    assert_eq!(
        files.read(&parts[0], ORIGIN, &Default::default()).unwrap_err().kind(),
        ErrorKind::UnexpectedEof
    );
    fs::write(&weights, "short").unwrap();
    assert_eq!(
        files.read(&parts[0], ORIGIN, &Default::default()).unwrap_err().kind(),
        ErrorKind::UnexpectedEof
    );
}

#[test]
fn invalid_manifests_are_refused() {
    let file =
        |path: &str, bytes| CheckpointFile { path: path.into(), bytes, ..Default::default() };
    let part = |bytes| CheckpointPart { sha256: vec![3; 32], bytes };
    let refused = |files, parts| {
        let named = [
            &checkpoint::head(ORIGIN)[..],
            &Checkpoint { files, parts, ..Default::default() }.encode_to_vec(),
        ]
        .concat();
        read(&named, FILES_MAX).unwrap_err()
    };
    for path in ["../a", "/etc/passwd", "a/../../b", ""] {
        assert_eq!(refused(vec![file(path, 1)], vec![part(1)]), "has a file outside of its folder");
    }
    let more = "is larger than the limit or than its declared size";
    assert_eq!(refused(vec![file("a", 2)], vec![part(1)]), more);
    assert_eq!(refused(vec![file("a", u64::MAX), file("b", 2)], vec![part(1)]), more);
    assert_eq!(refused(vec![file("a", 0); FILES_MAX + 1], Vec::new()), more);
    let without = CheckpointPart { sha256: vec![3; 5], bytes: 1 };
    assert_eq!(refused(vec![file("a", 1)], vec![without]), "has a part without a hash");
    assert_eq!(read(b"somebody's data", FILES_MAX).unwrap_err(), "is none");
}
