//! Tests of the store with the tiles of a real state machine: queries, proofs, faults of the disk, and repair.
#![allow(clippy::unwrap_used)]

mod chain;
mod deletions;
mod usage;

use super::{
    error::RecordError,
    keys::{KEY_BYTES, Key},
    named_jobs::returning_machine,
    recall,
    run::Run,
    store::RecordStore,
    tile_files::{Body, TileFiles},
};
use crate::{
    files::{Files, OsFiles, full::FaultyFiles},
    grpc::convert,
};
use chain::{ANN, BOB, Chain, NODE};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::sha256;
use matrixai_state::{
    State,
    ids::{JobId, MachineId},
    records::MACHINE_ABSENCE_MS,
};
use prost::Message as _;
use std::{
    fs,
    ops::{ControlFlow, Deref},
    path::{Path, PathBuf},
    sync::Arc,
};
use tempfile::TempDir;
use tonic::Code;

/// A store that stops when it is dropped.
struct Opened(Arc<RecordStore>);

impl Opened {
    fn on(dir: &Path, files: impl Files + 'static) -> Self {
        Self(RecordStore::open(dir, Arc::new(files), [7; 32], Arc::default()).unwrap())
    }

    /// Opens a store and writes a chain's tiles, each in a run of its own.
    fn with(dir: &Path, chain: &Chain) -> Self {
        let store = Self::on(dir, OsFiles);
        for tile in &chain.tiles {
            store.add(vec![tile.clone()]);
            store.wait_durable().unwrap();
        }
        store
    }

    /// Fills the gaps from `source`, as the repair task does, and returns the number of tiles taken.
    fn fill_from(&self, source: &RecordStore, view: &State) -> u64 {
        let take = |gap: std::ops::Range<u64>| {
            self.accept(view, gap.clone(), &source.batch(gap).unwrap(), false).unwrap()
        };
        let taken = self.wanted(view.sealed_tiles()).into_iter().rev().map(take).sum();
        self.wait_durable().unwrap();
        taken
    }

    fn find(&self, view: &State, job: JobId) -> Result<bool, RecordError> {
        let mut state = view.clone();
        let is_found = self.reader(view).restore_job(&mut state, job)?;
        assert_eq!(state.array(job).is_some(), is_found);
        Ok(is_found)
    }

    /// Returns the jobs of all pages of a request.
    fn list(&self, view: &State, mut request: v1::ListJobsRequest) -> Vec<JobId> {
        let mut jobs = Vec::new();
        loop {
            let reply = convert::job_list(&self.reader(view), &request).unwrap();
            jobs.extend(reply.jobs.iter().map(|job| JobId(job.id[..].try_into().unwrap())));
            assert_eq!(reply.more, !reply.next_cursor.is_empty());
            if !reply.more {
                return jobs;
            }
            (request.cursor, request.skip) = (reply.next_cursor, 0);
        }
    }
}

impl Deref for Opened {
    type Target = RecordStore;

    fn deref(&self) -> &RecordStore {
        &self.0
    }
}

impl Drop for Opened {
    fn drop(&mut self) {
        self.0.stop();
    }
}

fn tile_file(dir: &TempDir) -> PathBuf {
    dir.path().join("0000000000.tiles")
}

fn flip_byte(path: &Path, offset: usize) {
    let mut bytes = fs::read(path).unwrap();
    bytes[offset] ^= 1;
    fs::write(path, bytes).unwrap();
}

fn newest_first(lists: &[&[JobId]]) -> Vec<JobId> {
    lists.concat().into_iter().rev().collect()
}

#[test]
fn lists_have_every_job_once_and_in_order_wherever_it_is() {
    let (dir, mut chain) = (tempfile::tempdir().unwrap(), Chain::new());
    let sleeper = chain.submit(ANN, "nightly", 1);
    let old = chain.retire(ANN, "nightly", 300);
    let (since_ms, bobs) = (chain.state.now_ms() + 1, chain.retire(BOB, "Nightly-B", 700));
    let (until_ms, others) = (chain.state.now_ms() + 1, chain.retire(ANN, "other", 400));
    let store = Opened::with(dir.path(), &chain);
    // The index is ahead of this view, and then a later tile is only queued.
    let (earlier_view, earlier_jobs) = (chain.state.clone(), newest_first(&[&chain.jobs]));
    let (written, newest) = (chain.tiles.len(), chain.retire(ANN, "nightly", 600));
    store.add(chain.tiles[written..].to_vec());
    let all = || v1::ListJobsRequest { limit: 170, ..Default::default() };
    let anns = || v1::ListJobsRequest { owner: chain.account(ANN).0.into(), ..all() };
    for _ in 0..2 {
        let list = |request| store.list(&chain.state, request);
        assert_eq!(list(all()), newest_first(&[&chain.jobs]));
        assert_eq!(store.list(&earlier_view, all()), earlier_jobs);
        assert_eq!(list(v1::ListJobsRequest { skip: 1_999, ..all() }), [old[0], sleeper[0]]);
        assert_eq!(list(v1::ListJobsRequest { standing: "open".into(), ..anns() }), sleeper);
        assert_eq!(list(v1::ListJobsRequest { standing: "done".into(), ..all() }), []);
        assert_eq!(
            list(v1::ListJobsRequest { since_ms, until_ms, ..all() }),
            newest_first(&[&bobs])
        );
        assert_eq!(
            list(v1::ListJobsRequest { name: "LY-b".into(), ..all() }),
            newest_first(&[&bobs])
        );
        let named = || v1::ListJobsRequest { exact_name: "nightly".into(), ..anns() };
        assert_eq!(list(named()), newest_first(&[&sleeper, &old, &newest]));
        assert_eq!(
            list(v1::ListJobsRequest { state: "cancelled".into(), ..named() }),
            newest_first(&[&old, &newest])
        );
        assert_eq!(
            list(v1::ListJobsRequest { exact_name: "other".into(), ..all() }),
            newest_first(&[&others])
        );
        store.wait_durable().unwrap();
    }
    let reader = store.reader(&chain.state);
    let find = |job: JobId| {
        let (kind, digits) = ("job".into(), job.to_string()[..10].into());
        convert::ids(&reader, &v1::FindIdRequest { kind, digits, owner: anns().owner }).unwrap()
    };
    for job in [sleeper[0], old[0], bobs[0], newest[599]] {
        assert_eq!(find(job), [job.0]);
    }
    for request in [
        v1::ListJobsRequest { cursor: vec![1], ..all() },
        v1::ListJobsRequest { state: "done".into(), ..all() },
    ] {
        assert_eq!(convert::job_list(&reader, &request).unwrap_err().code(), Code::InvalidArgument);
    }
}

#[test]
fn the_state_machine_accepts_the_proof_of_every_tile_in_trees_of_every_size() {
    let (dir, mut chain) = (tempfile::tempdir().unwrap(), Chain::new());
    let (store, mut unrecalled) = (Opened::on(dir.path(), OsFiles), Vec::<Vec<JobId>>::new());
    // Every other tree has an open tile.
    for _ in 0..22 {
        unrecalled.push(chain.retire(ANN, "job", 128));
        store.add(std::mem::take(&mut chain.tiles));
        store.wait_durable().unwrap();
        let jobs: Vec<JobId> = unrecalled.iter_mut().filter_map(Vec::pop).collect();
        chain.recall(&store, &jobs);
        assert!(jobs.iter().all(|job| chain.state.is_recalled(*job)));
    }
}

#[test]
fn a_deletion_after_retirement_is_seen_by_queries_and_by_retention() {
    let (dir, mut chain) = (tempfile::tempdir().unwrap(), Chain::of_tiles(1));
    let (store, job) = (Opened::with(dir.path(), &chain), chain.jobs[0]);
    let (closed_from_ms, recent) = (chain.state.now_ms(), chain.retire(ANN, "recent", 2));
    chain.recall(&store, &[job, recent[0]]);
    let delete = |job: JobId| Kind::DeleteJob(v1::DeleteJob { job: job.0.into() });
    chain.apply(ANN, vec![delete(job), delete(recent[0])]);
    while chain.state.is_recalled(job) {
        chain.apply(NODE, vec![Kind::ReportStorage(Default::default())]);
    }
    let (reader, mut state) = (store.reader(&chain.state), chain.state.clone());
    assert!(reader.restore_job(&mut state, job).unwrap() && state.deletion(job.0).is_some());
    let news = |feed| Vec::from_iter(reader.news(super::Topic::Deletions, feed).unwrap());
    assert_eq!(news(super::Feed::since(0)).len(), 2);
    assert_eq!(news(super::Feed::after(&chain.state)).len(), 0);
    let kept = |closed_from_ms| {
        let mut jobs = Vec::new();
        let mut visit = |state: &State, job| {
            jobs.push(state.array(job).unwrap().id);
            ControlFlow::Continue(())
        };
        reader.visit_jobs(closed_from_ms, &mut visit).map(|()| jobs).unwrap()
    };
    assert_eq!((kept(closed_from_ms), kept(0).len()), (vec![recent[1]], chain.jobs.len() - 2));
}

#[test]
fn a_full_disk_at_any_byte_loses_no_record() {
    let chain = Chain::of_tiles(2);
    let whole = tempfile::tempdir().unwrap();
    drop(Opened::with(whole.path(), &chain));
    let tile_bytes = fs::metadata(tile_file(&whole)).unwrap().len() as i64;
    // The disk fills up in the first tile, in the second one, and in the index.
    for free_bytes in [0, tile_bytes * 3 / 4, tile_bytes + 100] {
        let (dir, files) = (tempfile::tempdir().unwrap(), FaultyFiles::default());
        let store = Opened::on(dir.path(), files.clone());
        files.set_free_bytes(free_bytes);
        store.add(chain.tiles.clone());
        assert!(store.wait_durable().is_err(), "a snapshot must not be saved");
        assert_eq!(store.find(&chain.state, chain.jobs[0]), Ok(true));
        assert_eq!(store.missing_tiles(&chain.state), 2, "a backup would lack these tiles");
        files.set_free_bytes(i64::MAX);
        store.wait_durable().unwrap();
        assert_eq!(store.missing_tiles(&chain.state), 0);
        drop(store);
        let store = Opened::on(dir.path(), OsFiles);
        assert!(chain.jobs.iter().all(|job| store.find(&chain.state, *job) == Ok(true)));
    }
}

#[test]
fn a_replay_repairs_what_a_crash_leaves_at_any_byte_of_a_file() {
    let (chain, whole) = (Chain::of_tiles(3), tempfile::tempdir().unwrap());
    drop(Opened::with(whole.path(), &chain));
    let bytes = fs::read(tile_file(&whole)).unwrap();
    for length in [0, 1, 23, 24, 40, bytes.len() / 2, bytes.len() - 1, bytes.len()] {
        // A power failure can also leave zeros instead of the bytes that were not synced.
        for padded_length in [length, bytes.len()] {
            let (dir, mut torn) = (tempfile::tempdir().unwrap(), bytes[..length].to_vec());
            torn.resize(padded_length, 0);
            fs::write(tile_file(&dir), torn).unwrap();
            fs::create_dir(dir.path().join("index")).unwrap();
            fs::write(dir.path().join("index/0.run"), "half of a merge").unwrap();
            drop(Opened::with(dir.path(), &chain));
            let store = Opened::on(dir.path(), OsFiles);
            assert_eq!(store.list(&chain.state, Default::default()), newest_first(&[&chain.jobs]));
        }
    }
}

#[test]
fn a_coordinator_without_records_denies_nothing_and_accepts_only_true_tiles() {
    let (chain, [full, empty]) =
        (Chain::of_tiles(5), [(); 2].map(|()| tempfile::tempdir().unwrap()));
    let (peer, store, view) =
        (Opened::with(full.path(), &chain), Opened::on(empty.path(), OsFiles), &chain.state);
    let (oldest, unknown) = (chain.jobs[0], JobId([1; 20]));
    assert_eq!(
        [oldest, unknown].map(|job| store.find(view, job)),
        [const { Err(RecordError::Fetching) }; 2]
    );
    assert_eq!(
        convert::job_list(&store.reader(view), &Default::default()).unwrap_err().code(),
        Code::Unavailable
    );
    assert_eq!(
        store.list(view, v1::ListJobsRequest { standing: "open".into(), ..Default::default() }),
        []
    );

    let mut omitting = chain.tiles[4].clone();
    omitting.records.pop();
    let mut rehashed = omitting.clone();
    rehashed.root = matrixai_protocol::training::merkle_root(&rehashed.leaves());
    let truncated =
        Body { number: 4, bytes: Body::encode(&chain.tiles[4]).unwrap().bytes[..99].into() };
    let forged = [&omitting, &rehashed, &chain.tiles[3]].map(|tile| Body::encode(tile).unwrap());
    for body in forged.into_iter().chain([truncated]) {
        assert_eq!(store.accept(view, 0..5, &[body], true), Ok(0));
    }
    assert_eq!(
        (store.missing_tiles(view), store.fill_from(&peer, view), store.missing_tiles(view)),
        (5, 5, 0)
    );
    assert_eq!([oldest, unknown].map(|job| store.find(view, job)), [Ok(true), Ok(false)]);
}

#[test]
fn lost_tiles_leave_the_newer_jobs_usable_and_are_reported() {
    let (dir, mut chain) = (tempfile::tempdir().unwrap(), Chain::of_tiles(3));
    chain.tiles.clear();
    let newer = chain.retire(ANN, "newer", 600);
    let store = Opened::with(dir.path(), &chain);
    store.mark_lost(0..3);
    let reader = store.reader(&chain.state);
    assert_eq!(reader.check_complete_since(0), Err(RecordError::Lost), "no data may expire");
    assert_eq!(store.find(&chain.state, chain.jobs[0]), Err(RecordError::Lost));
    let reply = convert::job_list(&store.reader(&chain.state), &Default::default()).unwrap();
    assert!(reply.is_incomplete && reply.jobs.len() == 100);
    chain.recall(&store, &newer[..1]);
    assert!(chain.state.is_recalled(newer[0]));
}

#[test]
fn a_damaged_tile_is_fetched_again_and_its_neighbours_stay_readable() {
    let chain = Chain::of_tiles(3);
    let (full, view) = (tempfile::tempdir().unwrap(), &chain.state);
    let peer = Opened::with(full.path(), &chain);
    // The first byte is in the header of the first frame, and the other one is in its body.
    for offset in [5, 500] {
        let dir = tempfile::tempdir().unwrap();
        drop(Opened::with(dir.path(), &chain));
        flip_byte(&tile_file(&dir), offset);
        let store = Opened::on(dir.path(), OsFiles);
        assert_eq!(
            [0, 300].map(|at| store.find(view, chain.jobs[at])),
            [Err(RecordError::Fetching), Ok(true)]
        );
        assert_eq!(store.fill_from(&peer, view), 1);
        drop(store);
        assert_eq!(Opened::on(dir.path(), OsFiles).find(view, chain.jobs[0]), Ok(true));
    }
}

#[test]
fn a_damaged_index_is_built_again_from_the_files_of_tiles() {
    let (dir, chain) = (tempfile::tempdir().unwrap(), Chain::of_tiles(1));
    drop(Opened::with(dir.path(), &chain));
    let run = dir.path().join("index/0.run");
    flip_byte(&run, fs::metadata(&run).unwrap().len() as usize - 1);
    let store = Opened::on(dir.path(), OsFiles);
    assert_eq!(store.find(&chain.state, JobId([1; 20])), Err(RecordError::Fetching));
    assert_eq!(store.fill_from(&store, &chain.state), 1);
    assert_eq!(store.list(&chain.state, Default::default()), newest_first(&[&chain.jobs]));
}

#[test]
fn merges_keep_every_key_and_remove_their_inputs() {
    let (dir, files) = (tempfile::tempdir().unwrap(), FaultyFiles::default());
    let index = super::index::Index::open(dir.path(), Arc::new(files.clone()), [7; 32]).unwrap();
    let keys = |tile: u8| (0..100_u8).map(|at| sha256(&[&[tile, at]])).collect::<Vec<Key>>();
    (0..4).for_each(|tile| index.add(&[tile.into()], keys(tile)).unwrap());
    files.fail_writes(1);
    assert!(index.merge(|| false).is_err() && index.merge(|| true).is_err());
    assert_eq!((index.current().runs.len(), OsFiles.list(dir.path()).unwrap().len()), (4, 5));
    assert_eq!([index.merge(|| false), index.merge(|| false)], [Ok(true), Ok(false)]);
    drop(index);
    let index = super::index::Index::open(dir.path(), Arc::new(OsFiles), [7; 32]).unwrap();
    let mut expected: Vec<Key> = (0..4).flat_map(keys).collect();
    expected.sort_unstable_by(|one, other| other.cmp(one));
    let current = index.current();
    let found: Result<Vec<Key>, _> = current.runs[0].keys_from([0xff; KEY_BYTES], None).collect();
    assert_eq!((found, OsFiles.list(dir.path()).unwrap().len()), (Ok(expected), 2));
    let other_era = super::index::Index::open(dir.path(), Arc::new(OsFiles), [8; 32]).unwrap();
    assert!(!other_era.current().tiles.contains(0));
}

#[test]
fn a_run_of_any_depth_is_read_from_any_key() {
    let dir = tempfile::tempdir().unwrap();
    let key = |number: u32| {
        let mut key = [0; KEY_BYTES];
        key[10..14].copy_from_slice(&number.to_be_bytes());
        key
    };
    for count in [0, 1, 128, 129, 128 * 128, 128 * 128 + 1] {
        let keys = || (0..count).rev().map(|number| key(2 * number));
        let run =
            Run::write((0, dir.path().join("run")), Arc::new(OsFiles), keys().map(Ok)).unwrap();
        for last in [0, 1, 255, 256, 257, count, 2 * count + 5].map(key) {
            let found: Vec<Key> = run.keys_from(last, None).map(Result::unwrap).collect();
            assert_eq!(found, keys().filter(|of| *of <= last).collect::<Vec<_>>(), "{count} keys");
        }
    }
}

#[test]
fn no_mutation_of_a_file_or_of_a_tile_from_a_peer_panics_or_passes() {
    let (dir, chain) = (tempfile::tempdir().unwrap(), Chain::of_tiles(2));
    let bodies: Vec<Body> = chain.tiles.iter().map(|tile| Body::encode(tile).unwrap()).collect();
    let files = TileFiles::new(dir.path(), Arc::new(OsFiles));
    bodies.iter().for_each(|body| files.append(body).unwrap());
    let (file, empty) = (fs::read(tile_file(&dir)).unwrap(), tempfile::tempdir().unwrap());
    let store = Opened::on(empty.path(), OsFiles);
    for seed in 0..300_u32 {
        let random = sha256(&[&seed.to_le_bytes()]);
        // Half of the changes hit the first bytes, which have the structure.
        let mutate = |bytes: &[u8]| {
            let span = if seed % 2 == 0 { 160 } else { bytes.len() };
            let mut bytes = bytes.to_vec();
            bytes[u32::from_le_bytes(*random.first_chunk().unwrap()) as usize % span] ^=
                random[4] | 1;
            bytes
        };
        fs::write(tile_file(&dir), mutate(&file)).unwrap();
        files.forget(0);
        let read: Vec<Body> =
            (0..2).filter_map(|number| files.read(number).ok().flatten()).collect();
        assert!(read.len() == 1 && bodies.contains(&read[0]), "seed {seed}");
        let body = Body { number: 1, bytes: mutate(&bodies[1].bytes) };
        // Some bits of the compressed form have no meaning.
        let is_same = body.decode().as_ref() == Ok(&chain.tiles[1]);
        assert_eq!(
            store.accept(&chain.state, 1..2, &[body], false),
            Ok(is_same.into()),
            "seed {seed}"
        );
    }
}

#[test]
fn a_retired_machine_is_shown_and_recalled_from_its_record() {
    let mut chain = Chain::new();
    let inventory = Some(v1::Inventory { cores: 2, ram_bytes: 1 << 30, ..Default::default() });
    let enrol = v1::EnrolMachine { machine_key: vec![4; 32], possession: vec![0; 64], inventory };
    let machine = MachineId(chain.apply(BOB, vec![Kind::EnrolMachine(enrol)])[0].0);
    let declared = v1::DeclareCapacity { cores: 2, programs: "owner".into(), ..Default::default() };
    chain.apply([4; 32], vec![Kind::DeclareCapacity(declared.clone())]);
    let entry = v1::LogEntry {
        now_ms: chain.state.now_ms() + MACHINE_ABSENCE_MS,
        rules_version: matrixai_state::rules::NEWEST,
        envelopes: Vec::new(),
    };
    chain.state.apply(chain.state.index() + 1, &entry.encode_to_vec());
    let commands = [v1::Command { kind: Some(Kind::DeclareCapacity(declared)) }];
    assert_eq!(returning_machine(&chain.state, &[4; 32], &commands), Some(machine));

    let dir = TempDir::new().unwrap();
    let (store, view) = (Opened::with(dir.path(), &chain), chain.state.clone());
    let mut shown = view.clone();
    store.reader(&view).restore_machine(&mut shown, machine).unwrap();
    assert!(view.capacity(machine).is_none() && shown.capacity(machine).is_some());
    let recall = recall::build_machine(&store.reader(&view), machine).unwrap().unwrap();
    chain.apply(NODE, vec![Kind::Recall(recall)]);
    assert!(chain.state.authorisations(machine.0).next().is_some());
    assert_eq!(returning_machine(&chain.state, &[4; 32], &commands), None);
}

#[test]
fn waiting_orders_have_a_cursor_and_a_filter_by_job() {
    let order = |price: u32| v1::PlaceOrder {
        machines: 1,
        price_limit: price.to_string(),
        total_limit: "10".into(),
        duration_s: 60,
        expires_ms: 60_000,
        ..Default::default()
    };
    let (program, rent) = (Some(v1::Program::default()), Some(order(2)));
    let array =
        v1::SubmitArray { name: "job".into(), tasks: 1, program, rent, ..Default::default() };
    let state = convert::tests::state(vec![
        Kind::CreateAccount(Default::default()),
        Kind::FaucetDraw(v1::FaucetDraw { amount: "100".into() }),
        Kind::SubmitArray(Box::new(array)),
        Kind::PlaceOrder(order(2)),
        Kind::PlaceOrder(order(3)),
    ]);
    let dir = TempDir::new().unwrap();
    let store = Opened::on(dir.path(), OsFiles);
    let list = |request: v1::ListOrdersRequest| convert::orders(&store.reader(&state), &request);
    let whole = list(Default::default()).unwrap().orders;
    let first = list(v1::ListOrdersRequest { limit: 2, ..Default::default() }).unwrap();
    let orders_cursor = first.next_orders_cursor;
    let second = list(v1::ListOrdersRequest { orders_cursor, ..Default::default() }).unwrap();
    assert_eq!((first.orders.len(), second.next_orders_cursor.len()), (2, 0));
    assert_eq!([first.orders, second.orders].concat(), whole);

    let job = state.newest_job_ids().next().unwrap().0.to_vec();
    let of_jobs = |jobs| list(v1::ListOrdersRequest { all: true, jobs, ..Default::default() });
    let own = of_jobs(vec![job.clone(), vec![7; 20]]).unwrap().orders;
    assert_eq!(own.into_iter().map(|order| order.id).collect::<Vec<_>>(), [job]);
    assert_eq!(of_jobs(vec![vec![7]]).unwrap_err().code(), Code::InvalidArgument);
}
