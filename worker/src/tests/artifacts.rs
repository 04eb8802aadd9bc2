//! Tests of artifact transfers: resumption, failover to other coordinators, and hash verification.

use super::fake::{CLUSTER, FakeCoordinator, Fault, Store};
use super::run_test;
use crate::artifacts::{ArtifactError, Artifacts, Cache};
use crate::clock::Clock;
use crate::coordinators::Coordinators;
use crate::sealer::Sealer;
use matrixai_proto::envelope::Signer;
use matrixai_protocol::sha256;
use std::{path::Path, sync::Arc, time::Duration};

const TIMEOUT: Duration = Duration::from_secs(20);

fn bytes(len: usize) -> Vec<u8> {
    (0..len).map(|i| (i % 251) as u8).collect()
}

fn artifacts(data: &Path, addresses: &[String]) -> Artifacts {
    let clock = Arc::new(Clock::start());
    clock.observe(super::fake::LEDGER_MS);
    let sealer = Arc::new(Sealer::new(Signer::generate().unwrap(), CLUSTER, clock));
    let coordinators = Arc::new(
        Coordinators::new(addresses, &matrixai_transport::Dialer::default(), TIMEOUT, data)
            .unwrap(),
    );
    Artifacts::new(Arc::new(Cache::open(data, 1 << 20).unwrap()), coordinators, sealer, TIMEOUT)
}

#[test]
fn an_interrupted_download_resumes() {
    run_test(async {
        let data = tempfile::tempdir().unwrap();
        let fake = FakeCoordinator::start(&Arc::default()).await;
        let hash = fake.store.insert(&bytes(3500));
        fake.store
            .get_faults
            .lock()
            .unwrap()
            .extend([Fault::BreakAfterChunk, Fault::BreakAfterChunk]);
        let artifacts = artifacts(data.path(), std::slice::from_ref(&fake.address));
        assert_eq!(artifacts.get(&hash, 3500).await.unwrap()[..], bytes(3500));
        assert_eq!(*fake.store.offsets.lock().unwrap(), [0, 1000, 2000]);
        // The second read comes from the local cache.
        fake.store.artifacts.lock().unwrap().clear();
        assert_eq!(artifacts.get(&hash, 3500).await.unwrap().len(), 3500);
        assert_eq!(fake.store.offsets.lock().unwrap().len(), 3);
    });
}

#[test]
fn wrong_bytes_are_thrown_away_and_fetched_elsewhere() {
    run_test(async {
        let data = tempfile::tempdir().unwrap();
        let store = Arc::new(Store::default());
        let (one, two) =
            (FakeCoordinator::start(&store).await, FakeCoordinator::start(&store).await);
        let hash = store.insert(&bytes(1500));
        store.get_faults.lock().unwrap().extend([Fault::WrongBytes, Fault::NotFound]);
        // Nothing listens on one of the addresses.
        let closed = matrixai_transport::ReservedPort::new().unwrap();
        let unused_address = closed.address().to_string();
        let artifacts =
            artifacts(data.path(), &[unused_address, one.address.clone(), two.address.clone()]);
        assert_eq!(artifacts.get(&hash, 1500).await.unwrap()[..], bytes(1500));
        assert_eq!(*store.offsets.lock().unwrap(), [0, 0, 0]);
    });
}

#[test]
fn missing_or_oversized_artifacts_fail() {
    run_test(async {
        let data = tempfile::tempdir().unwrap();
        let fake = FakeCoordinator::start(&Arc::default()).await;
        let artifacts = artifacts(data.path(), std::slice::from_ref(&fake.address));
        let error = artifacts.get(&[1; 32], 10).await.unwrap_err();
        assert!(matches!(error, ArtifactError::Unavailable { .. }), "{error}");
        let hash = fake.store.insert(&bytes(100));
        let error = artifacts.get(&hash, 99).await.unwrap_err();
        assert!(matches!(error, ArtifactError::TooLarge { found: 100, limit: 99, .. }), "{error}");
    });
}

#[test]
fn an_interrupted_upload_resumes() {
    run_test(async {
        let data = tempfile::tempdir().unwrap();
        let fake = FakeCoordinator::start(&Arc::default()).await;
        *fake.store.put_breaks.lock().unwrap() = 1;
        let artifacts = artifacts(data.path(), std::slice::from_ref(&fake.address));
        let large = bytes(1_200_000);
        let hash = sha256(&[&large]);
        artifacts.put(&hash, large.clone().into()).await.unwrap();
        assert!(fake.store.has(&hash));
        assert_eq!(*fake.store.offsets.lock().unwrap(), [0, 512 << 10]);
        // An uploaded artifact is also cached locally.
        assert_eq!(artifacts.get(&hash, 2_000_000).await.unwrap()[..], large);
        // The artifact is uploaded again, because one coordinator's complete copy is not a quorum.
        artifacts.put(&hash, large.into()).await.unwrap();
        assert_eq!(*fake.store.offsets.lock().unwrap(), [0, 512 << 10, 0]);
    });
}

#[test]
fn a_result_is_stored_although_it_cannot_be_cached() {
    run_test(async {
        let data = tempfile::tempdir().unwrap();
        let fake = FakeCoordinator::start(&Arc::default()).await;
        let artifacts = artifacts(data.path(), std::slice::from_ref(&fake.address));
        let hash = sha256(&[b"result"]);
        // A file takes the place of the directory in which the copy would be cached.
        std::fs::write(data.path().join(hex::encode(&hash[..1])), "").unwrap();
        artifacts.put(&hash, b"result"[..].into()).await.unwrap();
        assert!(fake.store.has(&hash) && artifacts.cached(&hash).await.is_none());
    });
}
