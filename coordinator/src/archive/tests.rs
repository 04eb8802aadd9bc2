//! Tests of archive files: sealing, reopening, corruption, fetching, retention, packing and a full
//! disk.

#![allow(clippy::unwrap_used)]

use super::{store::ArchiveDownload, *};
use crate::files::{FilesError, OsFiles, full::FaultyFiles};
use matrixai_protocol::Hash;
use std::{fs, path::Path, sync::Arc};

const CLUSTER: Hash = [7; 32];
/// The number of entries per epoch in these tests.
const EPOCH: u64 = 5;

fn entry(index: u64) -> ArchiveEntry {
    ArchiveEntry { index, term: 1 + index / 4, data: vec![index as u8; (index * 13 % 50) as usize] }
}

fn open(dir: &Path) -> Archive {
    Archive::open(Arc::new(OsFiles), dir, CLUSTER).unwrap().with_part_bytes(200)
}

/// Appends entries up to `through`, closing an epoch at every fifth entry.
fn fill(archive: &mut Archive, through: u64) {
    for index in archive.next_index()..=through {
        archive.record_closing(index.div_ceil(EPOCH), index.div_ceil(EPOCH) * EPOCH);
        archive.append(&entry(index)).unwrap();
    }
}

fn read(archive: &Archive, epoch: u64) -> Result<Vec<ArchiveEntry>, ArchiveReadError> {
    archive.sealed_files().entries(&archive.sealed_files().get(epoch).unwrap()).collect()
}

#[test]
fn sealed_files_survive_a_restart_and_unsealed_entries_are_requested_again() {
    let temp = tempfile::tempdir().unwrap();
    let mut archive = open(temp.path());
    fill(&mut archive, 18);
    let head = archive.head();
    assert_eq!((head.epoch, head.index, archive.next_index()), (3, 15, 19));
    // Simulates a crash, which leaves the unfinished file's parts on disk.
    drop(archive);
    let mut archive = open(temp.path());
    assert_eq!((archive.head(), archive.next_index()), (head, 16));
    assert!(
        !fs::read_dir(temp.path())
            .unwrap()
            .any(|file| file.unwrap().path().extension().unwrap() == "new")
    );
    for epoch in 1..=3 {
        let wanted: Vec<ArchiveEntry> = (epoch * EPOCH - 4..=epoch * EPOCH).map(entry).collect();
        assert_eq!(read(&archive, epoch).unwrap(), wanted);
    }
    assert_eq!(archive.sealed_files().containing(6).unwrap().epoch(), 2);
    assert_eq!(archive.sealed_files().containing(16), None);
    // The same entries give the same hash, regardless of part sizes and restarts.
    fill(&mut archive, 20);
    let other = tempfile::tempdir().unwrap();
    let mut at_once = Archive::open(Arc::new(OsFiles), other.path(), CLUSTER).unwrap();
    fill(&mut at_once, 20);
    assert_eq!(at_once.head(), archive.head());
    assert!(
        archive.sealed_files().get(4).unwrap().parts > at_once.sealed_files().get(4).unwrap().parts
    );
}

#[test]
fn the_hash_covers_every_entry_and_the_previous_file() {
    let hash = |change: fn(&mut ArchiveEntry), before: ArchiveHead| {
        let mut hasher = ArchiveHasher::after(before);
        for index in before.index + 1..=before.index + EPOCH {
            let mut entry = entry(index);
            if index == before.index + 3 {
                change(&mut entry);
            }
            hasher.push(index, &hasher::entry_hash(&entry));
        }
        hasher.sealed().head.hash
    };
    let genesis = ArchiveHead::genesis(CLUSTER);
    let honest = hash(|_| {}, genesis);
    let changes: [fn(&mut ArchiveEntry); 2] = [|entry| entry.term += 1, |entry| entry.data.push(0)];
    for change in changes {
        assert_ne!(hash(change, genesis), honest);
    }
    assert_ne!(hash(|_| {}, ArchiveHead { hash: [8; 32], ..genesis }), honest);
    assert_ne!(hash(|_| {}, ArchiveHead { epoch: 1, ..genesis }), honest);
}

#[test]
fn a_corrupt_file_is_quarantined_and_fetched_again() {
    let temp = tempfile::tempdir().unwrap();
    let mut archive = open(temp.path());
    fill(&mut archive, 20);
    let good = archive.sealed_files().get(2).unwrap();
    let sent: Vec<Vec<u8>> = archive.sealed_files().bytes(&good).collect::<Result<_, _>>().unwrap();
    let bytes = sent.concat();

    // Corruption inside a file is found when it is read. Corruption of the seal is found when the
    // directory is opened.
    let path = temp.path().join("000000000002-0000.seg");
    let mut flipped = fs::read(&path).unwrap();
    flipped[180] ^= 1;
    fs::write(&path, flipped).unwrap();
    assert!(matches!(read(&archive, 2), Err(ArchiveReadError::Damaged { .. })));
    archive.sealed_files().quarantine(2).unwrap();
    let last = archive.sealed_files().get(3).unwrap().parts - 1;
    let path = temp.path().join(format!("000000000003-{last:04}.seg"));
    let cut = fs::read(&path).unwrap();
    fs::write(&path, &cut[..cut.len() - 1]).unwrap();
    let archive = open(temp.path());
    assert_eq!(archive.head().epoch, 4);
    assert_eq!((archive.sealed_files().get(2), archive.sealed_files().get(3)), (None, None));
    assert!(temp.path().join("000000000002-0000.seg.damaged").exists());

    // The newest missing file is fetched first, using the hash stored in its successor, and then
    // the one before it.
    let (epoch, expected) = archive.sealed_files().missing(1, 4).unwrap();
    assert_eq!((epoch, expected), (3, Some(archive.sealed_files().get(4).unwrap().before.hash)));
    let elsewhere = tempfile::tempdir().unwrap();
    let mut other = open(elsewhere.path());
    fill(&mut other, 20);
    for epoch in [3, 2] {
        let (missing, expected) = archive.sealed_files().missing(1, 4).unwrap();
        assert_eq!(missing, epoch);
        let from = other.sealed_files().get(epoch).unwrap();
        let mut incoming =
            ArchiveDownload::new(archive.sealed_files().clone(), epoch, expected.unwrap());
        for piece in other.sealed_files().bytes(&from) {
            piece.unwrap().chunks(17).for_each(|piece| incoming.push(piece).unwrap());
        }
        assert_eq!(incoming.finish().unwrap().sealed, from.sealed);
    }
    assert_eq!(archive.sealed_files().missing(1, 4), None);
    assert_eq!(read(&archive, 2).unwrap().len(), 5);

    // A file with the wrong hash, a corrupt file and a truncated file are all rejected.
    archive.sealed_files().quarantine(2).unwrap();
    let incoming = |hash| ArchiveDownload::new(archive.sealed_files().clone(), 2, hash);
    let differs = incoming([1; 32]).push(&bytes).unwrap_err();
    assert!(matches!(differs, ArchiveError::HashMismatch { .. }), "{differs}");
    let mut damaged = bytes.clone();
    damaged[150] ^= 1;
    assert!(matches!(
        incoming(good.sealed.head.hash).push(&damaged),
        Err(ArchiveError::Damaged(_))
    ));
    let mut half = incoming(good.sealed.head.hash);
    half.push(&bytes[..bytes.len() - 1]).unwrap();
    assert!(matches!(half.finish(), Err(ArchiveError::Damaged(_))));
    assert_eq!(archive.sealed_files().get(2), None);
    assert!(
        !fs::read_dir(temp.path())
            .unwrap()
            .any(|file| file.unwrap().path().extension().unwrap() == "new")
    );
}

#[test]
fn a_member_resumes_archiving_after_its_snapshot() {
    let temp = tempfile::tempdir().unwrap();
    let mut archive = open(temp.path());
    fill(&mut archive, 5);
    archive.record_closing(4, 20);
    assert!(archive.next_closing_unknown());
    let elsewhere = tempfile::tempdir().unwrap();
    let mut all = open(elsewhere.path());
    fill(&mut all, 20);
    archive.skip_to(all.head());
    assert!(!archive.next_closing_unknown());
    fill(&mut archive, 25);
    fill(&mut all, 25);
    assert_eq!(archive.head(), all.head());
    assert_eq!(
        archive.sealed_files().missing(1, archive.head().epoch).unwrap(),
        (4, Some(all.sealed_files().get(4).unwrap().sealed.head.hash))
    );
}

#[test]
fn retention_keeps_only_the_newest_files() {
    let temp = tempfile::tempdir().unwrap();
    let mut archive = open(temp.path());
    fill(&mut archive, 30);
    archive.sealed_files().keep_newest(2).unwrap();
    let (oldest, newest) = archive.sealed_files().oldest_and_newest().unwrap();
    assert_eq!((oldest.epoch(), newest.epoch(), archive.sealed_files().size().0), (5, 6, 2));
    let names: Vec<_> =
        fs::read_dir(temp.path()).unwrap().map(|file| file.unwrap().file_name()).collect();
    assert_eq!(names.len() as u32, oldest.parts + newest.parts);
    assert_eq!(open(temp.path()).head(), newest.sealed.head);
}

#[test]
fn a_full_disk_costs_the_unfinished_segment_only() {
    let temp = tempfile::tempdir().unwrap();
    let disk = FaultyFiles::default();
    let mut archive =
        Archive::open(Arc::new(disk.clone()), temp.path(), CLUSTER).unwrap().with_part_bytes(200);
    fill(&mut archive, 8);
    disk.set_free_bytes(100);
    archive.record_closing(2, 10);
    let failed = (9..=10).map(|index| archive.append(&entry(index))).find_map(Result::err).unwrap();
    assert!(matches!(failed, FilesError::NoSpace { .. }), "{failed}");
    assert_eq!((archive.head().epoch, archive.next_index()), (1, 6));
    disk.set_free_bytes(i64::MAX);
    fill(&mut archive, 10);
    assert_eq!(read(&archive, 2).unwrap().len(), 5);
}

/// Returns an archive whose files have one part each, so that they can be packed.
fn packable(files: Arc<dyn crate::files::Files>, dir: &Path, epochs: u64) -> Archive {
    let mut archive = Archive::open(files, dir, CLUSTER).unwrap();
    fill(&mut archive, epochs * EPOCH);
    archive
}

fn names(dir: &Path) -> Vec<String> {
    crate::files::Files::list(&OsFiles, dir).unwrap()
}

/// Returns the epochs up to `epochs` that a freshly opened archive cannot read back.
fn lost(dir: &Path, epochs: u64) -> Vec<u64> {
    let archive = open(dir);
    let intact = |epoch: u64| {
        let wanted: Vec<ArchiveEntry> = (epoch * EPOCH - 4..=epoch * EPOCH).map(entry).collect();
        archive.sealed_files().get(epoch).is_some() && read(&archive, epoch) == Ok(wanted)
    };
    (1..=epochs).filter(|epoch| !intact(*epoch)).collect()
}

const PACK: &str = "0000000001.pack";

#[test]
fn older_segments_move_into_one_pack_and_keep_their_bytes() {
    let temp = tempfile::tempdir().unwrap();
    let archive = packable(Arc::new(OsFiles), temp.path(), 20);
    let (shelf, file) =
        (archive.sealed_files(), fs::read(temp.path().join("000000000003-0000.seg")).unwrap());
    // These readers start before the files are packed: one in this process, and an audit as if in
    // another.
    let mut early = shelf.bytes(&shelf.get(3).unwrap());
    assert_eq!(early.next(), Some(Ok(file.clone())));
    let (audit, _) = SealedFiles::inspect(Arc::new(OsFiles), temp.path(), CLUSTER).unwrap();

    assert_eq!((shelf.pack(), shelf.pack()), (Ok(18), Ok(0)));
    assert_eq!(early.next(), None);
    for reader in [&**shelf, &audit] {
        assert_eq!(reader.bytes(&reader.get(3).unwrap()).collect::<Vec<_>>(), [Ok(file.clone())]);
    }
    drop(archive);
    assert_eq!(packable(Arc::new(OsFiles), temp.path(), 30).sealed_files().pack(), Ok(10));
    assert_eq!(names(temp.path()), ["000000000029-0000.seg", "000000000030-0000.seg", PACK]);
    assert_eq!(lost(temp.path(), 30), [0u64; 0]);

    open(temp.path()).sealed_files().keep_newest(3).unwrap();
    assert!(temp.path().join(PACK).exists(), "the pack still holds segment 28");
    open(temp.path()).sealed_files().keep_newest(2).unwrap();
    assert_eq!(names(temp.path()).len(), 2);
}

#[test]
fn a_crash_at_any_byte_of_a_pack_loses_nothing() {
    let packed = tempfile::tempdir().unwrap();
    packable(Arc::new(OsFiles), packed.path(), 4).sealed_files().pack().unwrap();
    let pack = fs::read(packed.path().join(PACK)).unwrap();
    for length in (0..pack.len()).step_by(97).chain([pack.len()]) {
        // The original files are removed only after the pack is synced, so they all still exist.
        let temp = tempfile::tempdir().unwrap();
        drop(packable(Arc::new(OsFiles), temp.path(), 4));
        fs::write(temp.path().join(PACK), &pack[..length]).unwrap();
        assert_eq!(open(temp.path()).sealed_files().pack(), Ok(2), "{length}");
        assert_eq!(lost(temp.path(), 4), [0u64; 0], "{length}");
    }
}

#[test]
fn damage_in_a_pack_costs_one_segment_which_a_peer_replaces() {
    let (temp, peer) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let peer = packable(Arc::new(OsFiles), peer.path(), 6);
    peer.sealed_files().pack().unwrap();
    packable(Arc::new(OsFiles), temp.path(), 6).sealed_files().pack().unwrap();
    let (path, pack) = (temp.path().join(PACK), fs::read(temp.path().join(PACK)).unwrap());
    // The offsets hit the first record's magic number, length, header and compressed entries.
    for at in [0, 9, 60, 300] {
        let mut corrupt = pack.clone();
        corrupt[at] ^= 1;
        fs::write(&path, corrupt).unwrap();
        assert_eq!(lost(temp.path(), 6), [1], "{at}");
    }
    let archive = open(temp.path());
    archive.sealed_files().on_read_error(1, &read(&archive, 1).unwrap_err());
    let (epoch, hash) = archive.sealed_files().missing(1, 6).unwrap();
    let mut incoming = ArchiveDownload::new(archive.sealed_files().clone(), epoch, hash.unwrap());
    peer.sealed_files()
        .bytes(&peer.sealed_files().get(epoch).unwrap())
        .for_each(|piece| incoming.push(&piece.unwrap()).unwrap());
    incoming.finish().unwrap();
    assert_eq!(archive.sealed_files().pack(), Ok(1));
    assert_eq!(lost(temp.path(), 6), [0u64; 0]);
}

#[test]
fn packing_skips_damaged_segments_and_outlasts_a_full_disk() {
    let (temp, disk) = (tempfile::tempdir().unwrap(), FaultyFiles::default());
    let archive = packable(Arc::new(disk.clone()), temp.path(), 6);
    let path = temp.path().join("000000000002-0000.seg");
    let mut corrupt = fs::read(&path).unwrap();
    corrupt[200] ^= 1;
    fs::write(&path, corrupt).unwrap();
    disk.set_free_bytes(10);
    for _ in 0..3 {
        assert!(matches!(archive.sealed_files().pack(), Err(FilesError::NoSpace { .. })));
    }
    disk.set_free_bytes(i64::MAX);
    assert_eq!(archive.sealed_files().pack(), Ok(3));
    assert_eq!(lost(temp.path(), 6), [2]);
    assert_eq!(names(temp.path()).iter().filter(|name| name.ends_with(".pack")).count(), 1);
}

#[test]
fn a_full_pack_is_not_scanned_at_start_up_and_its_damage_is_found_on_use() {
    let temp = tempfile::tempdir().unwrap();
    packable(Arc::new(OsFiles), temp.path(), 8).sealed_files().pack().unwrap();
    // A pack with a torn end is never extended, so the next files start a second one.
    let (path, mut pack) = (temp.path().join(PACK), fs::read(temp.path().join(PACK)).unwrap());
    pack.push(0);
    fs::write(&path, &pack).unwrap();
    packable(Arc::new(OsFiles), temp.path(), 12).sealed_files().pack().unwrap();
    assert_eq!(lost(temp.path(), 12), [0u64; 0]);
    assert!(path.with_extension("spans").exists());

    let magic = pack[..8].to_vec();
    let third = (0..pack.len()).filter(|at| pack[*at..].starts_with(&magic)).nth(2).unwrap();
    pack[third + 20] ^= 1;
    fs::write(&path, &pack).unwrap();
    let archive = open(temp.path());
    let files = archive.sealed_files();
    assert_eq!(files.missing(1, 12), None, "the start-up relied on the stored spans");
    assert_eq!(files.after(2).unwrap().epoch(), 4);
    assert_eq!(files.missing(1, 12), Some((3, Some(files.get(4).unwrap().before.hash))));
    for index in 1..=12 * EPOCH {
        let epoch = Some(index.div_ceil(EPOCH)).filter(|epoch| *epoch != 3);
        assert_eq!(files.containing(index).map(|file| file.epoch()), epoch);
    }

    fs::write(path.with_extension("spans"), b"corrupt").unwrap();
    assert_eq!(open(temp.path()).sealed_files().missing(1, 12).unwrap().0, 3);
    open(temp.path()).sealed_files().keep_newest(3).unwrap();
    assert!(!path.exists() && !path.with_extension("spans").exists());
}
