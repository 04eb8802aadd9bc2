//! Tests of files and directories that are deleted while the store is running.

use super::{Chain, Opened, newest_first, tile_file};
use crate::{files::OsFiles, records::repair::Stall};
use std::{
    fs,
    time::{Duration, Instant},
};

#[test]
fn the_next_write_recreates_a_deleted_directory() {
    let (full, chain) = (tempfile::tempdir().unwrap(), Chain::of_tiles(3));
    let (peer, view) = (Opened::with(full.path(), &chain), &chain.state);
    for deleted in ["records", "records/index"] {
        let data = tempfile::tempdir().unwrap();
        let dir = data.path().join("records");
        let store = Opened::on(&dir, OsFiles);
        store.add(chain.tiles[..2].to_vec());
        store.wait_durable().unwrap();
        fs::remove_dir_all(data.path().join(deleted)).unwrap();
        store.add(chain.tiles[2..].to_vec());
        store.wait_durable().unwrap();
        assert_eq!((store.missing_tiles(view), store.fill_from(&peer, view)), (2, 2), "{deleted}");
        drop(store);
        let store = Opened::on(&dir, OsFiles);
        assert_eq!(store.list(view, Default::default()), newest_first(&[&chain.jobs]));
    }
}

#[test]
fn deleted_files_are_found_without_a_query_or_a_write() {
    let (full, chain) = (tempfile::tempdir().unwrap(), Chain::of_tiles(2));
    let (peer, view) = (Opened::with(full.path(), &chain), &chain.state);
    for deletes_directory in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let store = Opened::with(dir.path(), &chain);
        store.find_deleted_files(view.sealed_tiles());
        assert_eq!(store.missing_tiles(view), 0);
        match deletes_directory {
            true => fs::remove_dir_all(dir.path()).unwrap(),
            false => fs::remove_file(tile_file(&dir)).unwrap(),
        }
        store.find_deleted_files(view.sealed_tiles());
        assert_eq!((store.missing_tiles(view), store.fill_from(&peer, view)), (2, 2));
        assert_eq!((store.missing_tiles(view), store.find(view, chain.jobs[0])), (0, Ok(true)));
    }
}

#[test]
fn a_repair_warns_once_whenever_it_stops_making_progress() {
    let (mut stall, start) = (Stall::default(), Instant::now());
    let checks = [(0, 0), (0, 20), (5, 21), (4, 30), (4, 39), (4, 40), (4, 99), (3, 100), (3, 110)];
    let warned = checks.into_iter().filter(|(missing, seconds)| {
        stall.needs_warning(*missing, start + Duration::from_secs(*seconds))
    });
    assert_eq!(Vec::from_iter(warned), [(4, 40), (3, 110)]);
}
