//! Converts the data directory that the release of format 6 has recorded for the upgrade tests.

#![allow(clippy::unwrap_used)]

use super::*;
use crate::{
    config::Config, history::History, snapshots::file::FrameWriter, startup::start,
    state_machine::StateMachine,
};
use matrixai_consensus::{Committed, Members};
use matrixai_proto::v1::{GetStatusRequest, cluster_client::ClusterClient};
use matrixai_state::{Movement, snapshot::Chunks};
use std::{fs, process::Command, time::Duration};
use tempfile::TempDir;

/// An unpacked cluster of one coordinator, and its log.
struct Released {
    home: TempDir,
    data: PathBuf,
    entries: Vec<Committed>,
}

impl Released {
    fn unpack() -> Self {
        let home = tempfile::tempdir().unwrap();
        let archive =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("../cli/tests/released/68daf1fa.tar.gz");
        let tar = Command::new("tar").arg("xzf").arg(archive).current_dir(home.path()).status();
        assert!(tar.unwrap().success());
        let (data, mut entries) = (home.path().join("coordinator-1/data"), Vec::new());
        let store = EngineStore::open(&data.join("raft")).unwrap();
        assert!(visit_entries(&store, 0, |entry| entries.push(entry)).unwrap());
        Self { home, data, entries }
    }

    /// Applies the first `count` entries through the module, and saves the snapshot that the release
    /// would have written. Returns its path, the state machine and the movements of money.
    fn snapshot(&self, count: usize) -> (PathBuf, StateMachine, Vec<Movement>) {
        let genesis = State::genesis(&fs::read(self.data.join("genesis")).unwrap()).unwrap();
        let mut machine = StateMachine::starting_under(6, genesis).unwrap();
        let mut movements = Vec::new();
        for entry in &self.entries[..count] {
            movements.extend(machine.apply(entry.index, &entry.data).applied.movements);
        }
        let (term, members) = (self.entries[count - 1].term, Members::new(&[1]).unwrap().encode());
        let path = self.home.path().join(format!("{count}.snapshot"));
        write(&path, &SnapshotHeader::of(machine.state(), term, members), machine.former_chunks());
        (path, machine, movements)
    }

    fn final_snapshot(&self) -> (PathBuf, StateMachine, Vec<Movement>) {
        self.snapshot(self.entries.len())
    }

    fn convert(&self, snapshot: &Path, lose_later_entries: bool) -> Result<Converted, String> {
        Conversion::prepare(snapshot, &self.data, lose_later_entries)?.finish()
    }
}

fn write(path: &Path, header: &SnapshotHeader, chunks: Vec<Vec<u8>>) {
    let mut writer = FrameWriter::create(&OsFiles, path).unwrap();
    writer.frame(&postcard::to_vec(header).unwrap()).unwrap();
    chunks.iter().for_each(|chunk| writer.frame(chunk).unwrap());
    writer.finish().unwrap();
}

#[test]
fn a_conversion_gives_the_state_of_the_modules_migration_on_every_member() {
    let (released, other) = (Released::unpack(), Released::unpack());
    let (snapshot, machine, _) = released.final_snapshot();
    let migrated = machine.into_current_state().unwrap();
    let kept = ["node.key", "ports.json", "history/rows/0.run"];
    let read_kept = || kept.map(|name| fs::read(released.data.join(name)).unwrap());
    let before = read_kept();

    let Converted { era, old_files } = released.convert(&snapshot, false).unwrap();
    assert_eq!(other.convert(&snapshot, false).unwrap().era, era);
    let store = SnapshotStore::open(Arc::new(OsFiles), &released.data.join("snapshots")).unwrap();
    let mut loaded = store.newest(migrated.cluster_id()).unwrap().unwrap();
    assert_eq!((loaded.state.root(), loaded.reference.hash), (migrated.root(), era));
    assert_eq!(loaded.state.state().rules_version(), rules::NEWEST);
    assert_eq!(read_kept(), before);
    assert!(old_files.join("raft").exists() && !released.data.join("raft").exists());
    let error = released.convert(&snapshot, false).unwrap_err();
    assert!(error.contains("already been converted"), "{error}");
}

#[test]
fn a_converted_coordinator_continues_under_the_current_rules() {
    let released = Released::unpack();
    let (snapshot, machine, _) = released.final_snapshot();
    released.convert(&snapshot, false).unwrap();
    // The recorded ports may be in use by other tests.
    fs::remove_file(released.data.join("ports.json")).unwrap();
    let mut config = Config::local(&released.data).unwrap();
    config.relay.port = 0;
    let coordinator = start(config).unwrap();
    let address = format!("http://{}", coordinator.ready().grpc);
    let progress = async {
        let mut client = ClusterClient::connect(address).await.unwrap();
        let mut polls = tokio::time::interval(Duration::from_millis(20));
        loop {
            polls.tick().await;
            if let Ok(status) = client.get_status(GetStatusRequest {}).await
                && status.get_ref().applied > machine.state().index()
            {
                return status.into_inner();
            }
        }
    };
    let status = tokio::runtime::Runtime::new()
        .unwrap()
        .block_on(async { tokio::time::timeout(Duration::from_secs(60), progress).await.unwrap() });
    assert_eq!(status.rules_version, rules::NEWEST);
    let error = released.convert(&snapshot, false).unwrap_err();
    assert!(error.contains("in use"), "{error}");
    coordinator.stop().unwrap();
}

#[tokio::test]
async fn later_commands_are_lost_only_on_request_and_leave_the_statements() {
    let released = Released::unpack();
    let (_, _, all) = released.final_snapshot();
    // The first entry is the leader's empty one.
    let (snapshot, machine, movements) = released.snapshot(1);
    assert!(movements.is_empty());
    let error = released.convert(&snapshot, false).unwrap_err();
    assert!(error.contains("holds a command of a client or a worker"), "{error}");
    assert!(released.data.join("raft").exists() && !released.data.join("stopped").exists());

    released.convert(&snapshot, true).unwrap();
    let history = History::new(&released.data.join("history"), Arc::default());
    history.start(machine.state().cluster_id(), 1, 0).unwrap();
    let statement = history.statement(all[0].account, 0, 10, 1).await.unwrap();
    assert_eq!((statement.records.len(), statement.complete_from), (0, 0));
}

#[test]
fn an_interrupted_conversion_can_be_repeated() {
    let (released, uninterrupted) = (Released::unpack(), Released::unpack());
    let (snapshot, ..) = released.final_snapshot();
    let Conversion { dir, old_files, .. } =
        Conversion::prepare(&snapshot, &released.data, false).unwrap();
    fs::create_dir(&old_files).unwrap();
    dir.mark_stopped().unwrap();
    move_era_files(&dir, &old_files).unwrap();
    drop(dir);
    let era = released.convert(&snapshot, false).unwrap().era;
    assert_eq!(era, uninterrupted.convert(&snapshot, false).unwrap().era);
    assert!(!released.data.join("stopped").exists());
}

#[test]
fn a_wrong_root_and_a_snapshot_of_the_current_release_are_refused() {
    let released = Released::unpack();
    let (snapshot, mut machine, _) = released.snapshot(1);
    let header = SnapshotHeader::of(machine.state(), 1, Members::new(&[1]).unwrap().encode());
    let (root, mut chunks) = (machine.root(), machine.former_chunks());
    let at = chunks[0].windows(root.len()).position(|bytes| bytes == root).unwrap();
    chunks[0][at] ^= 1;
    write(&snapshot, &header, chunks);
    let error = released.convert(&snapshot, true).unwrap_err();
    assert!(error.contains(&matrixai_state::snapshot::SnapshotError::Root.to_string()), "{error}");

    let current = machine.into_current_state().unwrap();
    write(&snapshot, &header, Chunks::new(current, Vec::new()).collect());
    let error = released.convert(&snapshot, true).unwrap_err();
    assert!(error.contains("previous release"), "{error}");
}
