//! Tests that save kept directories to coordinators in memory, and restore them.

use super::{
    ENTRIES_MAX, inputs,
    saver::{SaveHost, Saver, TaskState},
};
use crate::run::array::programs::{
    checkpoint::{
        restoring::{Writer, position, read},
        storing::StoredCheckpoint,
    },
    dirs::OwnedDir,
};
use matrixai_proto::v1::{Checkpoint, CheckpointDirectory, CheckpointFile, CheckpointLink};
use matrixai_protocol::{
    Hash,
    checkpoint::{self, Origin},
    philox::mix64,
    sha256,
};
use matrixai_saves::{segments, tree::KeptDirectory};
use prost::Message as _;
use std::{
    collections::BTreeMap,
    fs::{self, File, Permissions},
    io::{self, Read as _, Write as _},
    os::unix::{
        fs::{MetadataExt as _, PermissionsExt as _, symlink},
        net::UnixListener,
    },
    path::{Path, PathBuf},
    rc::Rc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use tempfile::TempDir;

pub(super) const KEPT: &str = "project";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Entry {
    File { data: Rc<Vec<u8>>, mode: u32, modified: SystemTime },
    Directory { mode: u32 },
    Link(PathBuf),
}

/// The entries of a directory tree by their paths.
pub(super) type Snapshot = BTreeMap<String, Entry>;

/// Reads a directory tree without any of the code under test.
pub(super) fn snapshot(root: &Path) -> Snapshot {
    let (mut entries, mut pending) = (Snapshot::new(), vec![root.to_owned()]);
    while let Some(dir) = pending.pop() {
        for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
            let found = fs::symlink_metadata(&path).unwrap();
            let (mode, modified) = (found.mode() & 0o7777, found.modified().unwrap());
            let entry = if found.is_dir() {
                pending.push(path.clone());
                Entry::Directory { mode }
            } else if found.is_symlink() {
                Entry::Link(fs::read_link(&path).unwrap())
            } else {
                Entry::File { data: Rc::new(fs::read(&path).unwrap()), mode, modified }
            };
            entries.insert(path.strip_prefix(root).unwrap().display().to_string(), entry);
        }
    }
    entries
}

pub(super) fn kept_directory(task_dir: &Path) -> KeptDirectory {
    KeptDirectory { task_dir: task_dir.to_owned(), name: KEPT.to_owned(), as_nobody: false }
}

/// The artifacts and the ledger's newest save. Everything else is deleted at each commit, which is
/// sooner than real coordinators do it.
#[derive(Debug, Default)]
pub(super) struct Coordinators {
    pub(super) artifacts: BTreeMap<Hash, Vec<u8>>,
    newest: Option<Hash>,
}

impl Coordinators {
    pub(super) fn commit(&mut self, hash: Hash) {
        let parts = read(&self.artifacts[&hash], ENTRIES_MAX).unwrap().stored(hash).parts;
        assert!(parts.iter().all(|part| self.artifacts.contains_key(part)), "a part is missing");
        self.artifacts.retain(|artifact, _| *artifact == hash || parts.contains(artifact));
        self.newest = Some(hash);
    }

    /// Creates a task's directory with the newest save, as a worker does.
    pub(super) fn restore(&self, task: &Path) -> io::Result<Option<(Origin, StoredCheckpoint)>> {
        fs::create_dir(task)?;
        let Some(hash) = self.newest else {
            return position(None, None, (task, KEPT), None).map(|()| None);
        };
        let manifest = read(&self.artifacts[&hash], ENTRIES_MAX).map_err(io::Error::other)?;
        let (stored, parts) = ((manifest.origin, manifest.stored(hash)), manifest.parts.clone());
        let mut writer = Writer::new(OwnedDir(task.with_extension("staging")), manifest)?;
        for (part, bytes) in parts {
            let (origin, data) = checkpoint::read(&self.artifacts[&part]).unwrap();
            assert_eq!((origin, data.len()), (stored.0, bytes as usize));
            writer.write(data)?;
        }
        position(Some(&writer.into_restored()), None, (task, KEPT), None)?;
        Ok(Some(stored))
    }
}

/// A host whose task ends after a number of periodic saves.
#[derive(Default)]
struct Host {
    coordinators: Coordinators,
    periodic_saves: u32,
    uploaded_bytes: usize,
    /// A change that the user makes during the first upload.
    during_upload: Option<Box<dyn FnOnce()>>,
    is_refusing: bool,
    log: Vec<String>,
}

impl SaveHost for Host {
    fn now(&self) -> Duration {
        Duration::ZERO
    }

    fn file_clock(&self) -> SystemTime {
        SystemTime::now()
    }

    fn state(&self) -> TaskState {
        if self.periodic_saves > 0 { TaskState::Running } else { TaskState::Ended }
    }

    fn wait_until(&mut self, _: Duration) {
        self.periodic_saves -= 1;
    }

    fn start_upload(&mut self, hash: Hash, artifact: Vec<u8>) {
        self.during_upload.take().into_iter().for_each(|change| change());
        self.uploaded_bytes += artifact.len();
        self.coordinators.artifacts.insert(hash, artifact);
    }

    fn finish_upload(&mut self) -> io::Result<()> {
        if self.is_refusing { Err(io::Error::other("storage_exceeded")) } else { Ok(()) }
    }

    fn commit(&mut self, manifest: Hash, _: u64) -> io::Result<()> {
        self.coordinators.commit(manifest);
        Ok(())
    }

    fn log(&mut self, line: String) {
        self.log.push(line);
    }
}

/// Returns a task's directory and the kept directory in it.
fn task() -> (TempDir, PathBuf) {
    let task = tempfile::tempdir().unwrap();
    let root = task.path().join(KEPT);
    fs::create_dir(&root).unwrap();
    (task, root)
}

fn save(task: &Path, mut host: Host) -> Host {
    Saver::new(kept_directory(task), ([1; 20], 0), None).run(&mut host);
    host
}

fn restored(coordinators: &Coordinators) -> Snapshot {
    let home = tempfile::tempdir().unwrap();
    coordinators.restore(&home.path().join("next")).unwrap();
    snapshot(&home.path().join("next").join(KEPT))
}

fn noise(bytes: u64) -> Vec<u8> {
    (0..bytes / 8).map(|word| mix64(word).to_le_bytes()).collect::<Vec<_>>().into_flattened()
}

#[test]
fn a_save_has_links_modes_times_and_empty_directories_and_names_the_rest() {
    let (task, root) = task();
    fs::create_dir_all(root.join(".git/refs/heads")).unwrap();
    fs::write(root.join("key"), "secret").unwrap();
    fs::set_permissions(root.join("key"), Permissions::from_mode(0o400)).unwrap();
    fs::set_permissions(root.join(".git"), Permissions::from_mode(0o2750)).unwrap();
    let before_1970 = UNIX_EPOCH - Duration::new(5, 7);
    File::create(root.join("empty")).unwrap().set_modified(before_1970).unwrap();
    fs::hard_link(root.join("key"), root.join("same")).unwrap();
    symlink("/usr/bin/python3", root.join("python")).unwrap();
    symlink("..", root.join("up")).unwrap();
    let expected = snapshot(&root);
    UnixListener::bind(root.join("s")).unwrap();
    let host = save(task.path(), Host { periodic_saves: 2, ..Host::default() });
    assert_eq!(restored(&host.coordinators), expected);
    assert_eq!(host.log, ["The save leaves out project/s (it is a socket)."]);
}

#[test]
fn files_may_grow_shrink_and_vanish_while_they_are_read() {
    let (task, root) = task();
    for name in ["a", "b", "c", "d"] {
        fs::write(root.join(name), name.repeat(4)).unwrap();
    }
    let dir = kept_directory(task.path());
    let tree = dir.scan().unwrap();
    let [segment] = segments::split(&tree.files)[..] else { panic!("the files are not together") };
    let (mut reader, mut data) = (segment.reader(&dir), vec![0; 2]);
    reader.read_exact(&mut data).unwrap();
    File::options().write(true).open(root.join("a")).unwrap().set_len(3).unwrap();
    File::options().append(true).open(root.join("b")).unwrap().write_all(b"+").unwrap();
    // A link that takes a file's place is not followed.
    fs::remove_file(root.join("c")).unwrap();
    symlink("d", root.join("c")).unwrap();
    reader.read_to_end(&mut data).unwrap();
    assert_eq!(data, b"aaabbbb+dddd");
    let sizes: Vec<u64> = reader.found.files.iter().map(|file| file.bytes).collect();
    assert_eq!((sizes, reader.found.has_vanished), (vec![3, 5, 4], true));
}

#[test]
fn a_file_that_is_renamed_during_a_save_is_in_that_save() {
    let (task, root) = task();
    fs::write(root.join("notes"), "small").unwrap();
    fs::write(root.join("weights"), noise(2 << 20)).unwrap();
    let (old, new) = (root.join("weights"), root.join("best"));
    let rename = Box::new(move || fs::rename(old, new).unwrap());
    let host = save(task.path(), Host { during_upload: Some(rename), ..Host::default() });
    assert!(restored(&host.coordinators) == snapshot(&root));
}

#[test]
fn the_next_workspace_uploads_only_its_changes() {
    let (task, root) = task();
    fs::write(root.join("weights"), noise(3 << 20)).unwrap();
    let Host { coordinators, uploaded_bytes, .. } =
        save(task.path(), Host { periodic_saves: 1, ..Host::default() });
    assert!((3 << 20..4 << 20).contains(&uploaded_bytes), "{uploaded_bytes}");
    let next = task.path().join("next");
    let stored = coordinators.restore(&next).unwrap();
    fs::write(next.join(KEPT).join("notes"), "new").unwrap();
    let mut host = Host { coordinators, ..Host::default() };
    Saver::new(kept_directory(&next), ([2; 20], 0), stored).run(&mut host);
    assert!(host.uploaded_bytes < 1_000, "{}", host.uploaded_bytes);
    assert!(restored(&host.coordinators) == snapshot(&next.join(KEPT)));
}

#[test]
fn a_failed_save_is_logged_and_replaces_nothing() {
    let (task, root) = task();
    assert_eq!(save(task.path(), Host::default()).coordinators.newest, None, "it is empty");
    fs::write(root.join("a"), "a").unwrap();
    let host = save(task.path(), Host { periodic_saves: 3, is_refusing: true, ..Host::default() });
    let [periodic, last] = &host.log[..] else { panic!("{:?}", host.log) };
    assert!(periodic.starts_with("The directory project could not be saved: storage_exceeded"));
    assert!(last.starts_with("The final save of the directory project failed: storage_exceeded"));
    assert_eq!(host.coordinators.newest, None);

    let (Host { coordinators, .. }, expected) =
        (save(task.path(), Host::default()), snapshot(&root));
    fs::rename(&root, task.path().join("moved")).unwrap();
    symlink("moved", &root).unwrap();
    let host = save(task.path(), Host { coordinators, ..Host::default() });
    assert!(host.log[0].contains("project is not a directory"), "{:?}", host.log);
    assert_eq!(restored(&host.coordinators), expected);
}

#[test]
fn a_hostile_manifest_changes_nothing_outside_the_directory() {
    let outside = tempfile::tempdir().unwrap();
    fs::create_dir(outside.path().join("dir")).unwrap();
    let before = snapshot(outside.path());
    let link = |path: &str| CheckpointLink {
        path: path.into(),
        target: outside.path().join("dir").display().to_string().into(),
    };
    let dir = |path: &str| CheckpointDirectory { path: path.into(), mode: 0o777 };
    let file =
        |path: &str| CheckpointFile { path: path.into(), mode: Some(0o6755), ..Default::default() };
    let restore = |files, directories, links| {
        let manifest =
            Checkpoint { files, directories, links, ..Checkpoint::default() }.encode_to_vec();
        let artifact = [&checkpoint::head(([1; 20], 0))[..], &manifest].concat();
        let (hash, home) = (sha256(&[&artifact]), tempfile::tempdir().unwrap());
        let coordinators =
            Coordinators { artifacts: [(hash, artifact)].into(), newest: Some(hash) };
        let task = home.path().join("task");
        coordinators.restore(&task).map(|_| snapshot(&task.join(KEPT)))
    };
    for (files, directories, links) in [
        (vec![file("a/planted")], vec![], vec![link("a")]),
        (vec![file("a")], vec![], vec![link("a")]),
        (vec![], vec![dir("a")], vec![link("a")]),
        (vec![], vec![dir("a/planted")], vec![link("a")]),
        (vec![], vec![], vec![link("a"), link("a/planted")]),
        (vec![], vec![dir("../planted")], vec![]),
        (vec![], vec![], vec![link("../planted")]),
    ] {
        assert!(restore(files, directories, links).is_err());
        assert_eq!(snapshot(outside.path()), before);
    }
    let found = restore(vec![file("setuid")], vec![], vec![]).unwrap();
    assert!(matches!(found["setuid"], Entry::File { mode: 0o755, .. }));
}

#[test]
fn uploaded_files_neither_replace_restored_ones_nor_pass_through_their_links() {
    let ((_task, root), (_upload, uploaded), (_other, outside)) = (task(), task(), task());
    for dir in ["linked", "src"] {
        fs::create_dir(uploaded.join(dir)).unwrap();
        fs::write(uploaded.join(dir).join("new"), "uploaded").unwrap();
    }
    fs::write(uploaded.join("both"), "uploaded").unwrap();
    fs::write(root.join("both"), "restored").unwrap();
    symlink(&outside, root.join("linked")).unwrap();
    inputs::copy_missing(&uploaded, &root, None).unwrap();
    let text = |path: &str| fs::read_to_string(root.join(path)).unwrap();
    assert_eq!([text("both"), text("src/new")], ["restored", "uploaded"]);
    assert!(snapshot(&outside).is_empty());
}
