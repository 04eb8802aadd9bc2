//! Tests of snapshot files on a real disk: retention, corruption and resumable downloads.

#![allow(clippy::unwrap_used)]

use super::{
    fetch::{CHUNK_BYTES, SnapshotChunk, SnapshotChunkError, SnapshotDownload},
    *,
};
use crate::{
    files::OsFiles,
    state_machine::{ModuleError, Release, RulesModule},
};
use matrixai_proto::v1;
use prost::Message as _;

fn genesis() -> Vec<u8> {
    v1::Genesis {
        format: 1,
        network: "test".to_owned(),
        test_network: true,
        nodes: vec![v1::GenesisNode {
            id: 1,
            key: vec![1; 32],
            grpc: "127.0.0.1:7001".to_owned(),
            web: "127.0.0.1:8001".to_owned(),
        }],
        admin_keys: vec![vec![9; 32]],
        faucet_daily: "1000".to_owned(),
        faucet_total: "100000".to_owned(),
        fee_bp: 100,
        beat_ms: 1_000,
        r0: vec![7; 32],
        machine_timeout_ms: 3_000,
        epoch_beats: 2,
        created_ms: 1_900_000_000_000,
        ..v1::Genesis::default()
    }
    .encode_to_vec()
}

/// Returns a state with `entries` empty entries applied, like those of a new leader.
fn state(entries: u64) -> State {
    let mut state = State::genesis(&genesis()).unwrap();
    for index in 1..=entries {
        state.apply(index, &[]);
    }
    state
}

fn saved(snapshots: &SnapshotStore, entries: u64) -> SnapshotRef {
    let state = state(entries);
    snapshots.save(&SnapshotHeader::of(&state, 3, vec![1, 2, 3]), &state).unwrap()
}

fn open(dir: &Path) -> SnapshotStore {
    SnapshotStore::open(Arc::new(OsFiles), dir).unwrap()
}

fn newest(snapshots: &SnapshotStore) -> Option<LoadedSnapshot> {
    snapshots.newest(state(0).cluster_id()).unwrap()
}

#[test]
fn the_newest_two_are_kept_and_come_back_as_they_were() {
    let temp = tempfile::tempdir().unwrap();
    let snapshots = open(temp.path());
    assert!(newest(&snapshots).is_none());
    let references: Vec<SnapshotRef> = (1..=3).map(|entries| saved(&snapshots, entries)).collect();
    assert_eq!(snapshots.indices().unwrap(), [2, 3]);
    let mut loaded = newest(&snapshots).unwrap();
    assert_eq!((loaded.header.term, loaded.header.members.as_slice()), (3, &[1, 2, 3][..]));
    assert_eq!(loaded.state.root(), state(3).root());
    assert_eq!(loaded.reference, references[2]);
    assert_eq!(SnapshotRef::decode(&references[2].encode()), Some(references[2].clone()));
}

/// If the newest file has a flipped bit or is truncated anywhere, it is quarantined and the
/// previous snapshot is used.
#[test]
fn a_corrupt_snapshot_is_quarantined_and_the_previous_one_is_used() {
    let whole = tempfile::tempdir().unwrap();
    let reference = saved(&open(whole.path()), 2);
    let bytes = std::fs::read(whole.path().join(reference.name())).unwrap();
    for at in (0..bytes.len()).step_by(97) {
        let mut flipped = bytes.clone();
        flipped[at] ^= 1;
        for damaged in [flipped, bytes[..at].to_vec()] {
            let temp = tempfile::tempdir().unwrap();
            let snapshots = open(temp.path());
            saved(&snapshots, 1);
            std::fs::write(temp.path().join(reference.name()), damaged).unwrap();
            let loaded = newest(&snapshots).unwrap();
            assert_eq!(loaded.header.index, 1, "byte {at}");
            assert_eq!(snapshots.indices().unwrap(), [1]);
            assert!(
                OsFiles
                    .list(temp.path())
                    .unwrap()
                    .iter()
                    .any(|name| name.ends_with(QUARANTINE_SUFFIX))
            );
        }
    }
}

#[test]
fn a_module_without_memory_names_the_conversion_and_is_not_taken_for_damage() {
    let of =
        |error: ModuleError| SnapshotStoreError::State { path: "a".into(), error: error.into() };
    let mut module = RulesModule::new(Release::of_rules(6).unwrap()).unwrap();
    assert!(of(module.load(b"no snapshot").unwrap_err()).is_damage());
    let error = of(module.exhaust_memory());
    assert!(!error.is_damage());
    assert!(error.to_string().contains("matrixai cluster snapshot convert"), "{error}");
}

#[test]
fn a_download_resumes_after_an_interruption() {
    let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (from, to) = (open(from.path()), open(to.path()));
    let reference = saved(&from, 5);
    let half = usize::try_from(reference.bytes / 2).unwrap();
    let piece = |offset, len: usize| {
        SnapshotChunk::new(offset, from.read(&reference, offset, len).unwrap())
    };

    let mut download = SnapshotDownload::begin(&to, reference.clone()).unwrap();
    assert_eq!(download.next(), Some(0));
    download.append(&piece(0, half)).unwrap();
    let mut wrong = piece(half as u64, CHUNK_BYTES);
    wrong.bytes[0] ^= 1;
    assert!(
        matches!(download.append(&wrong), Err(SnapshotChunkError::Invalid { .. })),
        "its checksum"
    );
    assert!(
        matches!(download.append(&piece(0, half)), Err(SnapshotChunkError::Invalid { .. })),
        "not the next"
    );
    drop(download);

    let to = open(&to.dir);
    let mut download = SnapshotDownload::begin(&to, reference.clone()).unwrap();
    assert_eq!(download.next(), Some(half as u64), "it goes on where it stopped");
    download.append(&piece(half as u64, CHUNK_BYTES)).unwrap();
    assert_eq!(download.next(), None);
    download.install().unwrap();
    assert_eq!(newest(&to).unwrap().reference, reference);
}

#[test]
fn a_fetched_file_that_is_not_the_named_one_is_not_installed() {
    let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (from, to) = (open(from.path()), open(to.path()));
    let reference = saved(&from, 5);
    let named = SnapshotRef { hash: [1; 32], ..reference.clone() };
    let mut download = SnapshotDownload::begin(&to, named).unwrap();
    download
        .append(&SnapshotChunk::new(0, from.read(&reference, 0, CHUNK_BYTES).unwrap()))
        .unwrap();
    assert!(matches!(download.install(), Err(SnapshotStoreError::Foreign { .. })));
    assert!(newest(&to).is_none());
    assert_eq!(OsFiles.list(&to.dir).unwrap(), [""; 0]);
}
