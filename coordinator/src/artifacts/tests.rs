//! Tests of the catalog: readers, holders, packed artifacts, the migration and backups.

#![allow(clippy::unwrap_used)]

use super::{objects::PACKED_BYTES_MAX, *};
use matrixai_protocol::sha256;
use matrixai_state::{
    custody::{AccessScope, Contents},
    ids::AccountId,
};
use std::{fs, io::Read as _};

const ALICE: AccountId = AccountId([1; 20]);
const BOB: AccountId = AccountId([2; 20]);
const LARGE: &[u8] = &[7; PACKED_BYTES_MAX as usize + 1];

fn open(root: &Path) -> (Arc<DiskStore>, Arc<Quota>) {
    let disk = DiskStore::local(root, 1 << 20).unwrap();
    let quota = Quota::new(Arc::clone(&disk.objects.catalog));
    (disk, quota)
}

fn put(disk: &Arc<DiskStore>, bytes: &[u8], audience: Audience, holders: &[Holder]) -> Hash {
    let hash = sha256(&[bytes]);
    let claims = Claims { audiences: vec![audience], holders: holders.to_vec() };
    if !disk.objects.renew(&hash, &claims).unwrap() {
        let mut upload = disk.upload(hash, bytes.len() as u64, 0).unwrap();
        upload.write(bytes).unwrap();
        upload.commit_for(Some(&claims)).unwrap();
    }
    hash
}

/// Stores a public artifact at a given ledger time.
pub(super) fn put_at(disk: &Arc<DiskStore>, bytes: &[u8], holder: Holder, at_ms: u64) -> Hash {
    let (hash, objects) = (put(disk, bytes, Audience::Everybody, &[holder]), &disk.objects);
    objects.catalog.write(|catalog| objects.set(catalog, &hash, "stored_ms", at_ms)).unwrap();
    hash
}

const fn of(owner: u8) -> Audience {
    let (owner, vault) = (AccountId([owner; 20]), [7; 16]);
    Audience::Of(AccessScope { owner, vault, contents: Contents::Given })
}

fn readers(disk: &DiskStore, bytes: &[u8]) -> Vec<u8> {
    let readers = disk.objects.readers(&sha256(&[bytes])).unwrap();
    (1..=3).filter(|owner| readers.allows(|scope| Audience::Of(*scope) == of(*owner))).collect()
}

fn contents(disk: &DiskStore, bytes: &[u8]) -> Option<Vec<u8>> {
    let ((mut contents, _), mut read) = (disk.read(&sha256(&[bytes])).unwrap()?, Vec::new());
    contents.read_to_end(&mut read).unwrap();
    Some(read)
}

fn delete(disk: &DiskStore, bytes: &[u8]) {
    assert!(disk.objects.remove_if_before(&sha256(&[bytes]), u64::MAX).unwrap().is_some());
}

#[test]
fn audiences_only_grow_until_their_artifact_is_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let (disk, _) = open(dir.path());
    let uploads: [(&[u8], _); 4] = [
        (b"shared", [of(1), of(2)]),
        (b"public", [Audience::Everybody, of(1)]),
        (b"published", [of(1), Audience::Everybody]),
        (LARGE, [of(1), of(1)]),
    ];
    for (bytes, audiences) in uploads {
        for audience in audiences {
            put(&disk, bytes, audience, &[]);
        }
    }
    drop(disk);

    let (disk, _) = open(dir.path());
    assert_eq!(readers(&disk, b"shared"), [1, 2]);
    assert_eq!(readers(&disk, b"public"), [1, 2, 3], "a public artifact cannot be made private");
    assert_eq!(
        readers(&disk, b"published"),
        [1, 2, 3],
        "anyone who has the bytes can publish them"
    );
    assert_eq!(disk.objects.readers(&sha256(&[LARGE])).unwrap().for_peer(), [of(1).to_wire()]);
    delete(&disk, b"shared");
    assert_eq!(readers(&disk, b"shared"), [0; 0], "a download that has just begun stays private");
    put(&disk, b"shared", of(3), &[]);
    assert_eq!(readers(&disk, b"shared"), [3]);

    fs::remove_file(disk.objects.path(&sha256(&[LARGE]))).unwrap();
    assert_eq!((contents(&disk, LARGE), disk.bytes()), (None, 21));
    put(&disk, LARGE, of(2), &[]);
    assert_eq!(readers(&disk, LARGE), [1, 2], "a lost file keeps its readers");
}

#[test]
fn an_artifact_counts_once_for_each_account_until_its_last_holder_goes() {
    let dir = tempfile::tempdir().unwrap();
    let [first, second] = [1, 2].map(|vault| Holder::of_vault(ALICE, [vault; 16]));
    let (disk, quota) = open(dir.path());
    let hash = put(&disk, &[0; 60], of(1), &[first]);
    put(&disk, &[0; 60], of(1), &[second, Holder::loose(BOB)]);
    let uploading = quota.reserve(ALICE, (&[2; 32], 30), 100).unwrap().unwrap();
    assert_eq!(quota.reserve(ALICE, (&[3; 32], 11), 100).unwrap().unwrap_err(), 90);
    assert!(quota.reserve(ALICE, (&hash, 60), 10).unwrap().is_ok(), "she holds it already");
    assert_eq!(quota.sizes(ALICE).unwrap(), [(first, 60), (second, 60)].into());
    quota.release(&hash, first).unwrap();
    drop((uploading, disk, quota));

    let (disk, quota) = open(dir.path());
    assert_eq!(quota.holders(&hash).unwrap(), [second, Holder::loose(BOB)]);
    assert_eq!(quota.held_by(second).unwrap(), [hash].into());
    assert_eq!(quota.usages().unwrap(), [(ALICE, 60), (BOB, 60)].into());
    put(&disk, &[0; 60], of(1), &[first]);
    delete(&disk, &[0; 60]);
    assert_eq!((quota.usages().unwrap(), disk.bytes()), ([].into(), 0));
}

#[test]
fn a_small_artifact_needs_no_file_and_leaves_no_trace() {
    let dir = tempfile::tempdir().unwrap();
    let ((disk, _), secret) = (open(dir.path()), b"a small secret".as_slice());
    let is_on_disk = || {
        let files = layout::entries(dir.path()).unwrap().into_iter().filter(|of| of.is_file());
        // Closing the database's files in this process releases its locks, which nothing here contends for.
        files.map(|file| fs::read(file).unwrap()).any(|of| of.windows(14).any(|of| of == secret))
    };
    let (small, unpacked) = (put(&disk, secret, of(1), &[]), put(&disk, b"evidence", of(1), &[]));
    assert!(!disk.objects.path(&small).exists() && is_on_disk());
    assert_eq!(contents(&disk, secret).unwrap(), secret);
    disk.objects.unpack(&unpacked).unwrap();
    assert_eq!(fs::read(disk.objects.path(&unpacked)).unwrap(), b"evidence");
    delete(&disk, secret);
    disk.objects.catalog.erase_deleted().unwrap();
    assert_eq!((is_on_disk(), disk.bytes()), (false, 8));
}

/// Writes a store of format 6 with the artifacts "1" to "6".
fn earlier_store(root: &Path) {
    let hashes = ["1", "2", "3", "4", "5", "6"].map(|text| {
        let path = layout::path(root, &sha256(&[text.as_bytes()]));
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, text).unwrap();
        path.file_name().unwrap().to_str().unwrap().to_owned()
    });
    let ([a, b, c, d, e, _], vault) = (&hashes, hex::encode([7; 16]));
    let (missing, subject) = (hex::encode([9; 32]), hex::encode([5; 20]));
    let audiences = format!(
        "{a} {ALICE} {vault} given\n{b} {ALICE} {vault} given\n{b} everybody\n{c} {ALICE} {vault} given\n\
         {c} gone\n\n{d} 0101\n{c} {BOB} {vault} given\n{missing} {BOB} {vault} given\n"
    );
    let taken = format!(
        "{ALICE} {a} 1\n{ALICE} {b} 1\n{ALICE} {c} 1 {subject}\n{BOB} {c} 1 {subject}\n\
         {c} released {ALICE} {subject}\n{BOB} {e} 1 {subject}\n{e} gone\n{BOB} {missing} 1 {subject}\n01"
    );
    fs::write(root.join(AUDIENCES_FILE), audiences).unwrap();
    fs::write(root.join(USAGE_FILE), taken).unwrap();
}

#[test]
fn the_store_of_an_earlier_release_keeps_its_readers_and_holders() {
    let dir = tempfile::tempdir().unwrap();
    earlier_store(dir.path());
    let (disk, quota) = open(dir.path());
    let found = [b"1", b"2", b"3", b"4", b"5"].map(|bytes| readers(&disk, bytes));
    assert_eq!(found, [vec![1], vec![1, 2, 3], vec![2], vec![], vec![1, 2, 3]]);
    let holders = |bytes: &[u8]| quota.holders(&sha256(&[bytes])).unwrap();
    assert_eq!(holders(b"1"), [Holder::of_vault(ALICE, [7; 16])]);
    assert_eq!(holders(b"2"), [Holder::UNKNOWN, Holder::loose(ALICE)]);
    assert_eq!(holders(b"3"), [Holder { account: BOB, subject: [5; 20] }]);
    assert_eq!((holders(b"5"), quota.usage(BOB).unwrap(), disk.bytes()), (vec![], 1, 6));
    // Others may rely on a public artifact whose uploads were not all recorded.
    put(&disk, b"6", of(2), &[Holder::loose(BOB)]);
    assert_eq!(holders(b"6"), [Holder::UNKNOWN, Holder::loose(BOB)]);
}

#[test]
fn an_earlier_release_can_return_until_the_migration_is_finished() {
    let dir = tempfile::tempdir().unwrap();
    earlier_store(dir.path());
    let (disk, _) = open(dir.path());
    let new = put(&disk, b"new", of(2), &[Holder::loose(BOB)]);
    delete(&disk, b"1");
    put(&disk, b"1", of(3), &[]);
    drop(disk);
    // Without the catalog, only what an earlier release reads is left.
    fs::remove_file(dir.path().join(CATALOG_FILE)).unwrap();

    let (disk, quota) = open(dir.path());
    assert_eq!((readers(&disk, b"new"), readers(&disk, b"1")), (vec![2], vec![3]));
    assert_eq!(quota.holders(&new).unwrap(), [Holder::loose(BOB)]);
    disk.objects.finish_migration().unwrap();
    drop((disk, quota));
    assert!(fs::read(dir.path().join(AUDIENCES_FILE)).is_err(), "an earlier release must refuse");
    assert_eq!(readers(&open(dir.path()).0, b"new"), [2]);

    fs::remove_file(dir.path().join(CATALOG_FILE)).unwrap();
    let error = DiskStore::local(dir.path(), 1 << 20).unwrap_err().to_string();
    assert!(error.contains("readers of the stored files are unknown"), "{error}");
}

#[test]
fn a_backup_keeps_the_artifacts_that_are_deleted_and_added_meanwhile() {
    let (dir, backup) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let ((disk, _), holders) = (open(dir.path()), [Holder::loose(ALICE)]);
    put(&disk, b"deleted", of(1), &holders);
    put(&disk, b"shared", of(1), &holders);
    assert!(copy_catalog(dir.path(), backup.path()).unwrap());
    delete(&disk, b"deleted");
    put(&disk, b"shared", of(2), &holders);
    put(&disk, b"added", of(3), &holders);
    update_catalog_copy(dir.path(), backup.path()).unwrap();

    let (copy, quota) = open(backup.path());
    for (bytes, expected) in [("deleted", &[1][..]), ("shared", &[1, 2]), ("added", &[3])] {
        assert_eq!(contents(&copy, bytes.as_bytes()).unwrap(), bytes.as_bytes());
        assert_eq!(readers(&copy, bytes.as_bytes()), expected);
    }
    assert_eq!((copy.bytes(), quota.usage(ALICE).unwrap()), (18, 18));
}

#[test]
fn an_owner_with_too_many_jobs_loses_only_its_own_oldest_ones() {
    let dir = tempfile::tempdir().unwrap();
    let (disk, _) = open(dir.path());
    let hash = put(&disk, b"shared", of(2), &[]);
    let scope = |number: u128| AccessScope {
        owner: ALICE,
        vault: number.to_le_bytes(),
        contents: Contents::Given,
    };
    let many: Vec<_> = (0..32_770).map(scope).map(Audience::Of).collect();
    disk.objects.add_readers(&hash, &many).unwrap();
    let kept = disk.objects.readers(&hash).unwrap();
    assert_eq!((kept.scopes().len(), kept.scopes()[32_767]), (32_769, scope(2)));
    assert_eq!(readers(&disk, b"shared"), [2]);
}
