//! Tests of the disk store with interrupted uploads, a full disk and crashes.

#![allow(clippy::unwrap_used)]
use super::*;
use std::io::Read as _;
use tempfile::TempDir;

const CAPACITY: u64 = 1_000;

fn opened(dir: &TempDir) -> Arc<DiskStore> {
    DiskStore::local(dir.path(), CAPACITY).unwrap()
}

fn hash(bytes: &[u8]) -> Hash {
    matrixai_protocol::sha256(&[bytes])
}

fn stored(disk: &Arc<DiskStore>, bytes: &[u8]) -> Result<(), DiskError> {
    let mut upload = disk.upload(hash(bytes), bytes.len() as u64, 0)?;
    upload.write(bytes)?;
    upload.commit()
}

fn content(disk: &DiskStore, bytes: &[u8]) -> Option<Vec<u8>> {
    let (mut file, _) = disk.read(&hash(bytes)).unwrap()?;
    let mut read = Vec::new();
    file.read_to_end(&mut read).unwrap();
    Some(read)
}

fn partials(dir: &TempDir) -> usize {
    entries(&dir.path().join(PARTIAL)).unwrap().len()
}

#[test]
fn an_interrupted_upload_resumes_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let bytes = b"0123456789".as_slice();
    let disk = opened(&dir);
    let mut upload = disk.upload(hash(bytes), 10, 0).unwrap();
    upload.write(&bytes[..6]).unwrap();
    assert!(matches!(upload.commit(), Err(DiskError::Incomplete { received: 6, size: 10 })));
    drop(disk);

    let disk = opened(&dir);
    assert_eq!(disk.presence(&hash(bytes)).unwrap(), Presence::Partial(6));
    assert_eq!(disk.bytes(), 6);
    let wrong = disk.upload(hash(bytes), 10, 5).unwrap_err();
    assert!(matches!(wrong, DiskError::WrongOffset { received: 6, offset: 5 }), "{wrong}");
    let mut upload = disk.upload(hash(bytes), 10, 6).unwrap();
    upload.write(&bytes[6..]).unwrap();
    upload.commit().unwrap();
    assert_eq!(content(&disk, bytes).unwrap(), bytes);
    assert_eq!(
        (disk.presence(&hash(bytes)).unwrap(), disk.bytes(), partials(&dir)),
        (Presence::Complete(10), 10, 0)
    );
}

#[test]
fn a_corrupt_partial_file_is_detected_on_commit() {
    let dir = tempfile::tempdir().unwrap();
    let bytes = b"0123456789".as_slice();
    let disk = opened(&dir);
    disk.upload(hash(bytes), 10, 0).unwrap().write(&bytes[..6]).unwrap();
    let partial = entries(&dir.path().join(PARTIAL)).unwrap().remove(0);
    fs::write(&partial, b"\0\0\0\0\0\0").unwrap();
    let mut upload = disk.upload(hash(bytes), 10, 6).unwrap();
    upload.write(&bytes[6..]).unwrap();
    assert!(matches!(upload.commit(), Err(DiskError::WrongHash { .. })));
    assert_eq!((disk.presence(&hash(bytes)).unwrap(), disk.bytes()), (Presence::Partial(0), 0));
}

#[test]
fn wrong_bytes_are_refused_and_leave_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let disk = opened(&dir);
    let mut upload = disk.upload(hash(b"right"), 5, 0).unwrap();
    upload.write(b"wrong").unwrap();
    let error = upload.commit().unwrap_err().to_string();
    assert!(error.contains(&hex::encode(hash(b"right"))), "{error}");
    assert!(content(&disk, b"right").is_none());
    assert_eq!((disk.bytes(), partials(&dir)), (0, 0));

    let mut upload = disk.upload(hash(b"right"), 5, 0).unwrap();
    assert!(matches!(upload.write(b"righteous"), Err(DiskError::ExceedsDeclaredSize { size: 5 })));
}

#[test]
fn limits_are_checked_before_a_byte_is_written() {
    let dir = tempfile::tempdir().unwrap();
    let disk = opened(&dir);
    let large = disk.upload([1; 32], MODEL_BYTES_MAX + 1, 0).unwrap_err();
    assert!(matches!(large, DiskError::TooLarge { .. }), "{large}");
    // The largest model file is refused only because this store is too small for it.
    let model = disk.upload([1; 32], MODEL_BYTES_MAX, 0).unwrap_err();
    assert!(matches!(model, DiskError::Full { need: MODEL_BYTES_MAX, .. }), "{model}");
    assert!(model.to_string().contains("artifacts.bytes_max"), "{model}");
    let running = disk.upload([1; 32], 700, 0).unwrap();
    let full = disk.upload([2; 32], 301, 0).unwrap_err();
    assert!(matches!(&full, DiskError::Full { need: 301, free: 300, .. }), "{full}");
    assert!(full.to_string().contains(&dir.path().display().to_string()), "{full}");
    // An upload that ends without writing anything releases its reservation.
    drop(running);
    drop(disk.upload([2; 32], CAPACITY, 0).unwrap());
    assert_eq!((disk.bytes(), partials(&dir)), (0, 0));
}

#[test]
fn partial_uploads_are_evicted_only_if_the_new_upload_then_fits() {
    let dir = tempfile::tempdir().unwrap();
    let disk = opened(&dir);
    stored(&disk, &[7; 500]).unwrap();
    disk.upload([1; 32], 400, 0).unwrap().write(&[0; 300]).unwrap();
    assert!(matches!(disk.upload([2; 32], 501, 0), Err(DiskError::Full { free: 200, .. })));
    assert_eq!(disk.presence(&[1; 32]).unwrap(), Presence::Partial(300));
    drop(disk.upload([2; 32], 500, 0).unwrap());
    assert_eq!((disk.presence(&[1; 32]).unwrap(), disk.bytes()), (Presence::Partial(0), 500));
}

#[test]
fn leftovers_of_a_crash_are_removed() {
    let dir = tempfile::tempdir().unwrap();
    let disk = opened(&dir);
    stored(&disk, b"whole").unwrap();
    drop(disk);
    let partial = dir.path().join(PARTIAL);
    let name = |size: u32, bytes: &[u8]| format!("{}.{size}", hex::encode(hash(bytes)));
    fs::write(partial.join(format!("{}.3.temp", hex::encode(hash(b"fetch")))), b"fet").unwrap();
    fs::write(partial.join(name(5, b"whole")), b"who").unwrap();
    fs::write(partial.join(name(3, b"longer")), b"longer").unwrap();
    fs::write(partial.join("no artifact"), b"x").unwrap();
    fs::write(partial.join(name(9, b"resumable")), b"resu").unwrap();

    let disk = opened(&dir);
    assert_eq!((partials(&dir), disk.bytes()), (1, 9));
    assert_eq!(disk.presence(&hash(b"resumable")).unwrap(), Presence::Partial(4));
    assert_eq!(content(&disk, b"whole").unwrap(), b"whole");
}

#[test]
fn of_two_equal_uploads_at_once_one_is_kept_and_counted() {
    let dir = tempfile::tempdir().unwrap();
    let disk = opened(&dir);
    let mut first = disk.upload(hash(b"same"), 4, 0).unwrap();
    first.write(b"sa").unwrap();
    assert!(matches!(disk.upload(hash(b"same"), 4, 2), Err(DiskError::Busy)));
    stored(&disk, b"same").unwrap();
    first.write(b"me").unwrap();
    first.commit().unwrap();
    assert_eq!(
        (content(&disk, b"same").unwrap(), disk.bytes(), partials(&dir)),
        (b"same".to_vec(), 4, 0)
    );
}

#[test]
fn an_empty_artifact_can_be_stored() {
    let dir = tempfile::tempdir().unwrap();
    let disk = opened(&dir);
    stored(&disk, b"").unwrap();
    assert_eq!(disk.presence(&hash(b"")).unwrap(), Presence::Complete(0));
    disk.objects.discard(&hash(b"")).unwrap();
    assert_eq!(disk.presence(&hash(b"")).unwrap(), Presence::Partial(0));
}
