//! Tests of artifact retention.

use super::*;
use crate::{
    artifacts::{objects::Claims, quota::Holder, tests::put_at},
    grpc::convert::tests as rows,
    links::Links,
    records::RecordError,
};
use matrixai_proto::{
    envelope::Signer,
    v1::{
        self, AdminAction, CreateAccount, FaucetDraw, Propose, PublishCampaign, admin_action,
        command::Kind,
    },
};
use matrixai_protocol::{drilling::Workload, sha256};
use matrixai_state::{ids::AccountId, jobs::Made};
use matrixai_transport::Dialer;
use prost::Message as _;

const BEFORE_MS: u64 = 70 * DAY_MS;

#[tokio::test]
async fn unreferenced_old_artifacts_are_deleted_and_their_quota_is_released() {
    let dir = tempfile::tempdir().unwrap();
    let links = Links::new(Signer::from_seed([1; 32]).unwrap(), Dialer::default());
    let artifacts = ArtifactStore::open(dir.path(), (1_000, None), links, Arc::default()).unwrap();
    let held = |bytes: &[u8]| {
        matches!(artifacts.disk.presence(&sha256(&[bytes])), Ok(Presence::Complete(_)))
    };
    let alice = AccountId([1; 20]);
    for bytes in [b"old".as_slice(), b"named", b"stored again"] {
        put_at(&artifacts.disk, bytes, Holder::loose(alice), BEFORE_MS - 1);
    }
    assert!(artifacts.disk.objects.renew(&sha256(&[b"stored again"]), &Claims::default()).unwrap());

    let named = |old: &mut BTreeSet<Hash>| {
        assert!(old.remove(&sha256(&[b"named"])));
        Ok(())
    };
    assert_eq!(artifacts.prune(BEFORE_MS, |_| Err(RecordError::Fetching.into())).await.unwrap(), 0);
    assert_eq!(artifacts.prune(BEFORE_MS, named).await.unwrap(), 3);
    assert!(!held(b"old") && held(b"named") && held(b"stored again"));
    assert_eq!(artifacts.quota.usage(alice).unwrap(), 17, "bytes of the two that are left");
    assert_eq!(artifacts.prune(BEFORE_MS, |_| Ok(())).await.unwrap(), 5);
    assert_eq!(artifacts.usage().0, 12);
}

#[test]
fn a_job_that_waits_or_is_repeated_keeps_its_bundle_and_all_parts() {
    let dir = tempfile::tempdir().unwrap();
    let disk = DiskStore::local(dir.path(), 1_000).unwrap();
    for (held, every) in [(true, ""), (false, "0 3 * * *")] {
        let parts = |name: u8| vec![v1::PackPart { sha256: vec![name; 32], bytes: 1 }];
        let layers = vec![v1::ImageLayer { parts: parts(2), ..v1::ImageLayer::default() }];
        let image = Some(v1::Image { layers, name: every.to_owned(), ..v1::Image::default() });
        let bundle = Bundle {
            files: Some(v1::Pack { parts: parts(1), ..v1::Pack::default() }),
            container: Some(v1::Container { image, ..v1::Container::default() }),
            secrets: vec![3; 32],
            ..Bundle::default()
        };
        let bytes = bundle.encode_to_vec();
        let hash = sha256(&[&bytes]);
        let mut upload = disk.upload(hash, bytes.len() as u64, 0).unwrap();
        upload.write(&bytes).unwrap();
        upload.commit().unwrap();
        let array = v1::SubmitArray {
            name: "a".to_owned(),
            tasks: 1,
            program: Some(v1::Program { kind: "bundle".to_owned(), ..v1::Program::default() }),
            custody: Some(v1::Custody {
                vault: vec![7; 16],
                bundle: hash.to_vec(),
                ..v1::Custody::default()
            }),
            held,
            every: every.to_owned(),
            ..v1::SubmitArray::default()
        };
        let state = rows::state(vec![
            Kind::CreateAccount(CreateAccount::default()),
            Kind::SubmitArray(Box::new(array)),
        ]);
        let mut old = BTreeSet::from([hash, [1; 32], [2; 32], [3; 32], [4; 32]]);
        exclude_named(&disk, &Inventory::new(&state, u64::MAX), &mut old).unwrap();
        assert_eq!(old, BTreeSet::from([[4; 32]]), "{every:?}");
    }
}

#[test]
fn a_listing_keeps_its_contents_until_a_period_after_its_withdrawal() {
    let dir = tempfile::tempdir().unwrap();
    let disk = DiskStore::local(dir.path(), 1_000).unwrap();
    let file = |name| v1::ModelFile { sha256: vec![name; 32], ..Default::default() };
    let model = v1::InferenceModel {
        weights: Some(v1::BaseModel { hub: None, files: vec![file(1)] }),
        adapter: Some(v1::Lora { start: Some(file(2)), ..Default::default() }),
        texts: Some(file(3)),
        ..Default::default()
    };
    let parts = vec![v1::PackPart { sha256: vec![4; 32], bytes: 1 }];
    let files = Some(v1::Pack { parts, ..Default::default() });
    let bytes = ListingManifest { files, model: Some(model) }.encode_to_vec();
    let hash = sha256(&[&bytes]);
    let mut upload = disk.upload(hash, bytes.len() as u64, 0).unwrap();
    upload.write(&bytes).unwrap();
    upload.commit().unwrap();
    let [name, kind, licence, price] = ["a", "model", "MIT", "1"].map(str::to_owned);
    let terms = v1::PublishListing {
        name: name.clone(),
        kind,
        licence,
        price,
        manifest: hash.into(),
        vault: vec![7; 16],
        ..Default::default()
    };
    let commands = [
        Kind::CreateAccount(CreateAccount::default()),
        Kind::PublishListing(terms.into()),
        Kind::WithdrawListing(v1::WithdrawListing { name }),
    ];
    let deleted = |applied: usize, before_ms| {
        let mut old: BTreeSet<Hash> = (1..=5).map(|name| [name; 32]).chain([hash]).collect();
        for manifest in manifests(&rows::state(commands[..applied].to_vec()), before_ms) {
            exclude_listing(&disk, &manifest, &mut old).unwrap();
        }
        old.len()
    };
    assert_eq!([deleted(2, u64::MAX), deleted(3, 0), deleted(3, u64::MAX)], [1, 1, 6]);
}

#[test]
fn a_campaign_keeps_its_program() {
    let program = sha256(&[b"program"]);
    let campaign = PublishCampaign {
        kernel: "program".to_owned(),
        params: Workload::of_program(&program, 1, 1, 0).unwrap().params().to_vec(),
        program: program.to_vec(),
        units: 1,
        redundancy: 2,
        reward: "1".to_owned(),
        ..PublishCampaign::default()
    };
    let action = Some(AdminAction { kind: Some(admin_action::Kind::PublishCampaign(campaign)) });
    let state = rows::state(vec![
        Kind::CreateAccount(CreateAccount::default()),
        Kind::FaucetDraw(FaucetDraw { amount: "100".to_owned() }),
        Kind::Propose(Propose { action, expires_ms: 1_000_000 }),
    ]);
    let mut old = BTreeSet::from([program, [8; 32]]);
    exclude_programs(&state, BEFORE_MS, &mut old);
    assert_eq!(old, BTreeSet::from([[8; 32]]));
}

#[test]
fn the_index_of_a_sharded_data_set_names_its_shards() {
    let dir = tempfile::tempdir().unwrap();
    let disk = DiskStore::local(dir.path(), 1_000).unwrap();
    let hashes = safetensors::tensor::TensorView::new(
        safetensors::Dtype::U8,
        vec![2, 32],
        [[1; 32], [2; 32]].as_flattened(),
    )
    .unwrap();
    let index = safetensors::serialize([("shard_hashes", hashes)], None).unwrap();
    let mut upload = disk.upload(sha256(&[&index]), index.len() as u64, 0).unwrap();
    upload.write(&index).unwrap();
    upload.commit().unwrap();
    let mut old = BTreeSet::from([[1; 32], [2; 32], [3; 32]]);
    let stored = read_bytes(&disk, &sha256(&[&index]), DATASET_BYTES_MAX).unwrap().unwrap();
    exclude_shards(&stored, &mut old).unwrap();
    assert_eq!(old, BTreeSet::from([[3; 32]]));
}

#[test]
fn a_training_names_its_data_and_its_results() {
    let state = rows::state(vec![Kind::CreateAccount(CreateAccount::default())]);
    let mut row = rows::settled();
    let made = Made { weights: [5; 32], momentum: [6; 32], watch_correct: 0, watch_total: 0 };
    row.members[0].vote = Some(Vote::Made(made));
    let mut old = BTreeSet::from([row.spec.dataset, [5; 32], [6; 32], [7; 32]]);
    exclude_training_job(&state, &row, &mut old);
    assert_eq!(old, BTreeSet::from([[7; 32]]));
}

#[test]
fn a_job_is_kept_while_open_and_for_a_period_after_closing() {
    let submit = v1::SubmitArray {
        name: "a".to_owned(),
        tasks: 1,
        cores: 1,
        held: true,
        program: Some(v1::Program::default()),
        ..Default::default()
    };
    let mut commands =
        vec![Kind::CreateAccount(CreateAccount::default()), Kind::SubmitArray(Box::new(submit))];
    let open = rows::state(commands.clone());
    let job = open.newest_job_ids().next().unwrap();
    assert!(Inventory::new(&open, u64::MAX).keeps(job));
    commands.push(Kind::CancelJob(v1::CancelJob { job: job.0.into() }));
    let closed = rows::state(commands.clone());
    let closed_ms = closed.closed_ms(job).unwrap();
    assert_eq!(
        [closed_ms, closed_ms + 1].map(|before_ms| Inventory::new(&closed, before_ms).keeps(job)),
        [true, false]
    );
    commands.push(Kind::DeleteJob(v1::DeleteJob { job: job.0.into() }));
    assert!(!Inventory::new(&rows::state(commands), 0).keeps(job));
}
