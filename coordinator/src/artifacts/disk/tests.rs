//! Artifacts on a disk that breaks off, fills up and forgets.

#![allow(clippy::unwrap_used)]
use super::*;
use std::io::Read as _;
use tempfile::TempDir;

const ROOM: u64 = 1_000;

fn opened(folder: &TempDir) -> Arc<Disk> {
    Disk::open(folder.path(), ROOM).unwrap()
}

fn hash(bytes: &[u8]) -> Hash {
    matrixai_protocol::sha256(&[bytes])
}

fn stored(disk: &Arc<Disk>, bytes: &[u8]) -> Result<(), DiskError> {
    let mut upload = disk.upload(hash(bytes), bytes.len() as u64, 0)?;
    upload.write(bytes)?;
    upload.commit()
}

fn content(disk: &Disk, bytes: &[u8]) -> Option<Vec<u8>> {
    let (mut file, _) = disk.read(&hash(bytes)).unwrap()?;
    let mut read = Vec::new();
    file.read_to_end(&mut read).unwrap();
    Some(read)
}

fn partials(folder: &TempDir) -> usize {
    entries(&folder.path().join(PARTIAL)).unwrap().len()
}

#[test]
fn a_torn_upload_is_gone_on_with_after_a_restart() {
    let folder = tempfile::tempdir().unwrap();
    let bytes = b"0123456789".as_slice();
    let disk = opened(&folder);
    let mut upload = disk.upload(hash(bytes), 10, 0).unwrap();
    upload.write(&bytes[..6]).unwrap();
    assert!(matches!(upload.commit(), Err(DiskError::Short { received: 6, size: 10 })));
    drop(disk);

    let disk = opened(&folder);
    assert_eq!(disk.held(&hash(bytes)).unwrap(), Held::Part(6));
    assert_eq!(disk.bytes(), 6);
    let wrong = disk.upload(hash(bytes), 10, 5).unwrap_err();
    assert!(matches!(wrong, DiskError::WrongOffset { received: 6, offset: 5 }), "{wrong}");
    let mut upload = disk.upload(hash(bytes), 10, 6).unwrap();
    upload.write(&bytes[6..]).unwrap();
    upload.commit().unwrap();
    assert_eq!(content(&disk, bytes).unwrap(), bytes);
    assert_eq!((disk.held(&hash(bytes)).unwrap(), disk.bytes(), partials(&folder)), (Held::Whole(10), 10, 0));
}

#[test]
fn a_beginning_that_changed_on_disk_is_found_at_the_end() {
    let folder = tempfile::tempdir().unwrap();
    let bytes = b"0123456789".as_slice();
    let disk = opened(&folder);
    disk.upload(hash(bytes), 10, 0).unwrap().write(&bytes[..6]).unwrap();
    let partial = entries(&folder.path().join(PARTIAL)).unwrap().remove(0);
    fs::write(&partial, b"\0\0\0\0\0\0").unwrap();
    let mut upload = disk.upload(hash(bytes), 10, 6).unwrap();
    upload.write(&bytes[6..]).unwrap();
    assert!(matches!(upload.commit(), Err(DiskError::WrongHash { .. })));
    assert_eq!((disk.held(&hash(bytes)).unwrap(), disk.bytes()), (Held::Part(0), 0));
}

#[test]
fn wrong_bytes_are_refused_and_leave_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let disk = opened(&folder);
    let mut upload = disk.upload(hash(b"right"), 5, 0).unwrap();
    upload.write(b"wrong").unwrap();
    let error = upload.commit().unwrap_err().to_string();
    assert!(error.contains(&hex::encode(hash(b"right"))), "{error}");
    assert!(content(&disk, b"right").is_none());
    assert_eq!((disk.bytes(), partials(&folder)), (0, 0));

    let mut upload = disk.upload(hash(b"right"), 5, 0).unwrap();
    assert!(matches!(upload.write(b"righteous"), Err(DiskError::TooMuch { size: 5 })));
}

#[test]
fn limits_are_checked_before_a_byte_is_written() {
    let folder = tempfile::tempdir().unwrap();
    let disk = opened(&folder);
    let large = disk.upload([1; 32], ARTIFACT_BYTES_MAX + 1, 0).unwrap_err();
    assert!(matches!(large, DiskError::TooLarge { .. }), "{large}");
    let running = disk.upload([1; 32], 700, 0).unwrap();
    let full = disk.upload([2; 32], 301, 0).unwrap_err();
    assert!(matches!(&full, DiskError::Full { need: 301, free: 300, .. }), "{full}");
    assert!(full.to_string().contains(&folder.path().display().to_string()), "{full}");
    // What a running upload had reserved is free again when it ends without a byte.
    drop(running);
    drop(disk.upload([2; 32], ROOM, 0).unwrap());
    assert_eq!((disk.bytes(), partials(&folder)), (0, 0));
}

#[test]
fn unfinished_uploads_give_way_but_not_to_what_would_not_fit_anyhow() {
    let folder = tempfile::tempdir().unwrap();
    let disk = opened(&folder);
    stored(&disk, &[7; 500]).unwrap();
    disk.upload([1; 32], 400, 0).unwrap().write(&[0; 300]).unwrap();
    assert!(matches!(disk.upload([2; 32], 501, 0), Err(DiskError::Full { free: 200, .. })));
    assert_eq!(disk.held(&[1; 32]).unwrap(), Held::Part(300));
    drop(disk.upload([2; 32], 500, 0).unwrap());
    assert_eq!((disk.held(&[1; 32]).unwrap(), disk.bytes()), (Held::Part(0), 500));
}

#[test]
fn what_a_crash_left_is_swept() {
    let folder = tempfile::tempdir().unwrap();
    let disk = opened(&folder);
    stored(&disk, b"whole").unwrap();
    drop(disk);
    let partial = folder.path().join(PARTIAL);
    let name = |size: u32, bytes: &[u8]| format!("{}.{size}", hex::encode(hash(bytes)));
    fs::write(partial.join(format!("{}.3.temp", hex::encode(hash(b"fetch")))), b"fet").unwrap();
    fs::write(partial.join(name(5, b"whole")), b"who").unwrap();
    fs::write(partial.join(name(3, b"longer")), b"longer").unwrap();
    fs::write(partial.join("no artifact"), b"x").unwrap();
    fs::write(partial.join(name(9, b"resumable")), b"resu").unwrap();

    let disk = opened(&folder);
    assert_eq!((partials(&folder), disk.bytes()), (1, 9));
    assert_eq!(disk.held(&hash(b"resumable")).unwrap(), Held::Part(4));
    assert_eq!(content(&disk, b"whole").unwrap(), b"whole");
}

#[test]
fn of_two_equal_uploads_at_once_one_is_kept_and_counted() {
    let folder = tempfile::tempdir().unwrap();
    let disk = opened(&folder);
    let mut first = disk.upload(hash(b"same"), 4, 0).unwrap();
    first.write(b"sa").unwrap();
    assert!(matches!(disk.upload(hash(b"same"), 4, 2), Err(DiskError::Busy)));
    stored(&disk, b"same").unwrap();
    first.write(b"me").unwrap();
    first.commit().unwrap();
    assert_eq!((content(&disk, b"same").unwrap(), disk.bytes(), partials(&folder)), (b"same".to_vec(), 4, 0));
}

#[test]
fn an_empty_artifact_is_one_too() {
    let folder = tempfile::tempdir().unwrap();
    let disk = opened(&folder);
    stored(&disk, b"").unwrap();
    assert_eq!(disk.held(&hash(b"")).unwrap(), Held::Whole(0));
    disk.discard(&hash(b"")).unwrap();
    assert_eq!(disk.held(&hash(b"")).unwrap(), Held::Part(0));
}
