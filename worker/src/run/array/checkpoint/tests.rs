//! Folders as programs leave them, cut into parts and put together again.

use super::{
    cutting::{Files, Part, manifest},
    listing::{self, Listing},
    restoring::{Writer, place, read},
};
use crate::run::array::folder::TaskFolder;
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

const OF: Origin = ([1; 20], 4);

/// A task's folder with a checkpoint folder, and one for links beside it.
fn task() -> (TempDir, TempDir) {
    let (task, links) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    fs::create_dir_all(task.path().join("a/kept/sub")).unwrap();
    (task, links)
}

fn list(task: &Path, links: Option<&Path>) -> Listing {
    Listing::of(task, "a/kept", false, links).unwrap()
}

/// Bytes that are the same each time and never repeat.
fn noise(bytes: usize) -> Vec<u8> {
    (0..bytes as u64 / 8).flat_map(|word| mix64(word).to_le_bytes()).collect()
}

/// Cuts what is there; answers the files, to be read again while the second is not dropped, and the parts.
fn cut(task: &Path) -> (Files, TempDir, Listing, Vec<Part>) {
    let (links, wanted) = (tempfile::tempdir().unwrap(), Arc::new(()));
    let listing = list(task, Some(links.path()));
    let files = Files::new(links.path(), &listing, Arc::downgrade(&wanted));
    let parts = files.cut(OF).unwrap();
    (files, links, listing, parts)
}

#[test]
fn links_lead_nowhere() {
    let (task, outside) = task();
    fs::write(outside.path().join("secret"), "secret").unwrap();
    let kept = task.path().join("a/kept");
    fs::write(kept.join("sub/weights"), "w").unwrap();
    symlink(outside.path().join("secret"), kept.join("link")).unwrap();
    symlink(outside.path(), kept.join("folder")).unwrap();
    assert!(std::process::Command::new("mkfifo").arg(kept.join("pipe")).status().unwrap().success());
    let found = list(task.path(), None);
    assert_eq!(found.files.iter().map(|file| file.path.as_slice()).collect::<Vec<_>>(), [b"sub/weights"]);
    // Nor does one in the place of the folder, or of one above it.
    fs::rename(&kept, task.path().join("b")).unwrap();
    let nothing = |folder: &str| Listing::of(task.path(), folder, false, None).unwrap_err().kind();
    assert_eq!(nothing("a/kept"), ErrorKind::NotFound, "it does not exist yet");
    symlink(outside.path(), &kept).unwrap();
    assert_eq!(nothing("a/kept"), ErrorKind::NotFound);
    symlink(task.path().join("b"), task.path().join("c")).unwrap();
    assert_eq!(nothing("c/sub"), ErrorKind::NotFound);
}

#[test]
fn whatever_changes_is_seen() {
    let (task, _) = task();
    let (kept, mut seen) = (task.path().join("a/kept"), BTreeSet::new());
    let mut differs = |what: &str| assert!(seen.insert(list(task.path(), None).print()), "{what}");
    differs("there is nothing");
    fs::write(kept.join("weights"), "one").unwrap();
    differs("a file was written");
    fs::write(kept.join("new"), "one").unwrap();
    fs::rename(kept.join("new"), kept.join("weights")).unwrap();
    differs("it was replaced");
    fs::set_permissions(kept.join("weights"), Permissions::from_mode(0o755)).unwrap();
    differs("it may be run");
    fs::rename(kept.join("weights"), kept.join("sub/weights")).unwrap();
    differs("it was moved");
    assert_eq!(listing::mark(task.path(), "a/kept"), None);
    fs::write(task.path().join("a/kept.whole"), "").unwrap();
    assert!(listing::mark(task.path(), "a/kept").is_some());
    assert!(!seen.insert(list(task.path(), None).print()), "the mark is no part of it");
}

#[test]
fn an_insertion_costs_the_parts_around_it() {
    let (task, _) = task();
    let kept = task.path().join("a/kept");
    let mut bytes = noise(16 << 20);
    fs::write(kept.join("weights"), &bytes).unwrap();
    let before: BTreeSet<_> = cut(task.path()).3.iter().map(|part| part.hash).collect();
    assert!(before.len() > 16, "{}", before.len());
    bytes.splice(5 << 20..5 << 20, *b"inserted");
    fs::write(kept.join("weights"), &bytes).unwrap();
    fs::write(kept.join("zeal"), "a later file").unwrap();
    let after = cut(task.path()).3;
    let new = after.iter().filter(|part| !before.contains(&part.hash)).count();
    assert!((1..=4).contains(&new), "{new} of {} parts are new", after.len());
}

#[test]
fn a_set_is_found_as_it_was() {
    let (task, _) = task();
    let kept = task.path().join("a/kept");
    let files =
        [("sub/weights", noise(3 << 20)), ("empty", Vec::new()), ("run", b"#!".to_vec()), ("sub/z", noise(800))];
    for (path, bytes) in &files {
        fs::write(kept.join(path), bytes).unwrap();
    }
    fs::set_permissions(kept.join("run"), Permissions::from_mode(0o755)).unwrap();
    let (links, _folder, listing, parts) = cut(task.path());
    // The program goes on: what it replaces or removes is still there.
    fs::remove_dir_all(&kept).unwrap();

    let named = [&checkpoint::head(OF)[..], &manifest(&listing, &parts).encode_to_vec()].concat();
    let (of, (found, named)) = read(&named).unwrap();
    assert_eq!((of, named.len()), (OF, parts.len()));
    let made = tempfile::tempdir().unwrap();
    let mut writer = Writer::new(TaskFolder(made.path().join("files")), &found).unwrap();
    for part in &parts {
        writer.write(&links.read(part, OF).unwrap()[HEAD_BYTES..]).unwrap();
    }
    let next = tempfile::tempdir().unwrap();
    fs::create_dir_all(next.path().join("a/kept")).unwrap();
    fs::write(next.path().join("a/kept/run"), "an input that the program had replaced").unwrap();
    place(Some(&writer.done()), next.path(), "a/kept", None).unwrap();
    for (path, bytes) in &files {
        assert_eq!(&fs::read(next.path().join("a/kept").join(path)).unwrap(), bytes, "{path}");
    }
    let runs = |path: &str| fs::metadata(next.path().join("a/kept").join(path)).unwrap().permissions().mode() & 0o111;
    assert!(runs("run") != 0 && runs("sub/z") == 0);
    assert_eq!(list(next.path(), None).files.len(), files.len());
}

#[test]
fn files_that_are_written_in_place_are_noticed() {
    let (task, _) = task();
    let weights = task.path().join("a/kept/weights");
    fs::write(&weights, noise(1 << 20)).unwrap();
    let (files, _folder, _, parts) = cut(task.path());
    fs::write(&weights, vec![7; 1 << 20]).unwrap();
    assert_eq!(files.read(&parts[0], OF).unwrap_err().kind(), ErrorKind::UnexpectedEof);
    fs::write(&weights, "short").unwrap();
    assert_eq!(files.read(&parts[0], OF).unwrap_err().kind(), ErrorKind::UnexpectedEof);
}

#[test]
fn what_another_machine_names_is_not_believed() {
    let file = |path: &str, bytes| CheckpointFile { path: path.into(), bytes, executable: false };
    let part = |bytes| CheckpointPart { sha256: vec![3; 32], bytes };
    let refused = |files, parts| {
        let named = [&checkpoint::head(OF)[..], &Checkpoint { files, parts }.encode_to_vec()].concat();
        read(&named).unwrap_err()
    };
    for path in ["../a", "/etc/passwd", "a/../../b", ""] {
        assert_eq!(refused(vec![file(path, 1)], vec![part(1)]), "has a file outside of its folder");
    }
    let more = "has more than it may have, or than it says";
    assert_eq!(refused(vec![file("a", 2)], vec![part(1)]), more);
    assert_eq!(refused(vec![file("a", u64::MAX), file("b", 2)], vec![part(1)]), more);
    assert_eq!(refused(vec![file("a", 0); FILES_MAX + 1], Vec::new()), more);
    let without = CheckpointPart { sha256: vec![3; 5], bytes: 1 };
    assert_eq!(refused(vec![file("a", 1)], vec![without]), "has a part without a hash");
    assert_eq!(read(b"somebody's data").unwrap_err(), "is none");
}
