//! Tests file descriptor exhaustion. The log's next file uses the reserve, and once that is used
//! up, writes fail until a descriptor is closed. This test has its own binary because it takes
//! every descriptor of its process.

#![allow(clippy::unwrap_used)]

mod common;

use std::fs::File;

use common::append;
use matrixai_consensus::{
    Batch, EngineStore, Identity, LogStore, LogWriter, Members, SnapshotMeta, StoreError, Write,
};
use raft::{
    GetEntriesContext, Storage,
    eraftpb::{Entry, HardState},
};

/// Builds a batch of one-megabyte entries. A log file is full at 64 MiB.
fn batch(first: u64, count: u64) -> Batch {
    let entry = |index: u64| Entry {
        index,
        term: 1,
        data: vec![index as u8; 1 << 20].into(),
        ..Entry::default()
    };
    Batch {
        entries: (first..first + count).map(entry).collect(),
        hard_state: Some(HardState { term: 1, commit: first - 1, ..HardState::default() }),
        ..Batch::default()
    }
}

/// Opens files until the process has no descriptors left.
fn every_descriptor() -> Vec<File> {
    std::iter::from_fn(|| File::open("/dev/null").ok()).collect()
}

/// Writes entries until a write is refused or a new file is started. Returns the refused write and
/// its error.
fn fill_a_file(store: &mut EngineStore, next: &mut u64) -> Option<([Write; 1], StoreError)> {
    let mut writer = store.writer();
    for _ in 0..13 {
        let write = [Write::new(1_000_000 + *next, batch(*next, 5))];
        store.stage(&write[0]).unwrap();
        *next += 5;
        match writer.write(&write) {
            Ok(()) => store.mark_durable(write[0].number()),
            Err(error) => return Some((write, error)),
        }
    }
    None
}

#[test]
fn sockets_that_take_every_descriptor_do_not_end_the_log() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("log");
    let mut store = EngineStore::open(&path).unwrap();
    let bootstrap_batch = Batch {
        snapshot: Some(SnapshotMeta {
            members: Members::new(&[1]).unwrap(),
            ..SnapshotMeta::default()
        }),
        identity: Some(Identity { node: 1, incarnation: 1 }),
        ..Batch::default()
    };
    append(&mut store, &bootstrap_batch).unwrap();
    // The first file has used up the reserve, which the next write would fill again.
    let taken = every_descriptor();
    let mut next = 1;
    assert!(fill_a_file(&mut store, &mut next).is_none());
    let (write, error) = fill_a_file(&mut store, &mut next).unwrap();
    assert_eq!(error, StoreError::NoDescriptors { path: path.clone() });
    let mut writer = store.writer();
    assert_eq!(writer.write(&write), Err(error), "as long as there is none");
    drop(taken);
    writer.write(&write).unwrap();
    store.mark_durable(write[0].number());
    append(&mut store, &batch(next, 5)).unwrap();
    next += 5;

    // Now there is a reserve, and the third file comes out of it.
    let taken = every_descriptor();
    assert!(fill_a_file(&mut store, &mut next).is_none());
    drop((store, writer, taken));
    let store = EngineStore::open(&path).unwrap();
    assert_eq!(store.last_index().unwrap(), next - 1);
    let read = store.entries(next - 1, next, None, GetEntriesContext::empty(false)).unwrap();
    assert_eq!(read[0].data.len(), 1 << 20);
}
