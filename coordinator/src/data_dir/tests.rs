//! Tests of the data directory.
#![allow(clippy::unwrap_used)]

use super::*;

#[test]
fn a_restart_finds_key_ports_and_cluster() {
    let temp = tempfile::tempdir().unwrap();
    let root = temp.path().join("data");
    let dir = DataDir::open(&root).unwrap();
    let key = dir.signer().public_key();
    assert_eq!(DataDir::public_key(&root).unwrap(), key, "whoever has the folder");
    assert_eq!((dir.genesis().unwrap(), dir.ports().unwrap()), (None, Ports::default()));
    dir.save_ports(Ports { grpc: 5, web: 6 }).unwrap();
    dir.bind_to_cluster(b"genesis").unwrap();
    assert_eq!(fs::metadata(root.join("node.key")).unwrap().permissions().mode() & 0o777, PRIVATE);
    drop(dir);

    let mode = |mode| {
        fs::set_permissions(root.join("node.key"), fs::Permissions::from_mode(mode)).unwrap()
    };
    mode(0o640);
    assert!(DataDir::open(&root).unwrap_err().to_string().contains("chmod 600"));
    mode(PRIVATE);
    let dir = DataDir::open(&root).unwrap();
    assert_eq!(dir.signer().public_key(), key);
    assert_eq!(dir.genesis().unwrap().as_deref(), Some(b"genesis".as_slice()));
    assert_eq!(dir.ports().unwrap(), Ports { grpc: 5, web: 6 });
}

#[test]
fn the_bootstrap_key_is_private_persistent_and_deleted_after_bootstrap() {
    let temp = tempfile::tempdir().unwrap();
    let dir = DataDir::open(temp.path()).unwrap();
    let BootstrapKey { key, path, .. } = dir.bootstrap_key(Default::default()).unwrap();
    assert_ne!(key, dir.signer().public_key());
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, PRIVATE);
    assert_eq!(dir.bootstrap_key(Default::default()).unwrap().key, key, "a restart keeps it");
    dir.bind_to_cluster(b"genesis").unwrap();
    assert!(!path.exists());
    dir.remove_bootstrap_key().unwrap();
}

#[test]
fn one_process_at_a_time() {
    let temp = tempfile::tempdir().unwrap();
    let _held = DataDir::open(temp.path()).unwrap();
    assert!(matches!(DataDir::open(temp.path()), Err(DataDirError::InUse(_))));
}

#[test]
fn foreign_directories_are_refused() {
    let temp = tempfile::tempdir().unwrap();
    fs::write(temp.path().join("thesis.tex"), "x").unwrap();
    let error = DataDir::open(temp.path()).unwrap_err().to_string();
    assert!(error.contains("thesis.tex"), "{error}");

    let temp = tempfile::tempdir().unwrap();
    fs::create_dir(temp.path().join(LOST_AND_FOUND)).unwrap();
    DataDir::open(temp.path()).expect("a disk of its own");

    let temp = tempfile::tempdir().unwrap();
    fs::write(temp.path().join("format"), "matrixai-coordinator 9\n").unwrap();
    let error = DataDir::open(temp.path()).unwrap_err().to_string();
    assert!(error.contains("matrixai-coordinator 9"), "{error}");
}

#[test]
fn data_of_another_cluster_is_refused() {
    let temp = tempfile::tempdir().unwrap();
    let dir = DataDir::open(temp.path()).unwrap();
    dir.bind_to_cluster(b"one").unwrap();
    fs::write(temp.path().join("genesis"), "two").unwrap();
    assert!(dir.genesis().unwrap_err().to_string().contains("another cluster"));
    fs::remove_file(temp.path().join("genesis")).unwrap();
    assert!(dir.genesis().unwrap_err().to_string().contains("missing"));
}
