//! The harness's side of retirement: it stores the tiles as a coordinator does, builds proofs from
//! them, and checks that retirement loses nothing and leaves nothing behind.

use super::snapshot_of;
use matrixai_proto::v1::{self, RecordKind};
use matrixai_protocol::inclusion::MerkleTree;
use matrixai_state::{
    Applied, State,
    disputes::DisputeStage,
    ids::{AgreementId, JobId, OfferId},
    records::{self, Content, TILE_RECORDS, Tile},
};
use prost::Message as _;
use std::collections::{BTreeMap, BTreeSet};

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
/// The gaps between the entries after which everything has retired that can, in ms. The short ones let
/// each subject retire after the one that has pinned it.
const DRAINING_MS: [u64; 8] =
    [HOUR_MS, DAY_MS, 2 * DAY_MS, 2 * DAY_MS, HOUR_MS, HOUR_MS, HOUR_MS, HOUR_MS];

/// The parts of the state in which the id of something that has retired may still occur.
const MAY_NAME_RETIRED: [&str; 10] = [
    // A closed training names the offers under which it has rented its members.
    "jobs",
    // A job that waited for a beacon round is forgotten in that round.
    "awaiting_beat",
    // The records of the open tile.
    "open_tile",
    // The newest 10,000 trades name their orders, jobs and offers.
    "trades",
    // A receipt stays for as long as its block.
    "receipts",
    // A listing names the training that has produced its model.
    "listings",
    // A recurring job names its last run.
    "schedules",
    // A job names up to eight jobs that depend on its tasks.
    "arrays",
    // An order names the offer that it has selected, until it expires.
    "orders",
    // An envelope is kept as it was signed.
    "kept_envelopes",
];

/// A record with its position among all records.
#[derive(Debug, Clone)]
pub struct Placed {
    pub position: u64,
    pub record: v1::Record,
}

/// All records that a state has written.
#[derive(Debug, Clone, Default)]
pub struct RecordStore {
    pub sealed: Vec<Tile>,
    pub all: Vec<Placed>,
    /// The number of jobs whose views were compared with those before their retirement.
    pub compared: usize,
}

impl RecordStore {
    /// Stores the records of an entry. Asserts that they restore what the state has shown before that
    /// entry, and that its commands have changed no recalled job.
    pub fn observe(&mut self, (before, after): (&State, &State), entry: &[u8], applied: &Applied) {
        for tile in &applied.tiles {
            let earlier = self.sealed.last().map(Tile::after).unwrap_or_default();
            assert_eq!(tile.before, earlier, "a tile does not continue the earlier ones");
            self.sealed.push(tile.clone());
        }
        assert_eq!(self.sealed.len() as u64, after.sealed_tiles(), "a tile was not emitted");
        let known = self.all.len();
        if before.records_end() != after.records_end() {
            for tile in applied.tiles.iter().chain(&after.open_tile()) {
                let placed = (tile.number() * TILE_RECORDS..).zip(&tile.records);
                for (position, bytes) in placed.filter(|(at, _)| *at >= before.records_end()) {
                    let record = v1::Record::decode(&bytes[..]).unwrap();
                    self.all.push(Placed { position, record });
                }
            }
            self.compare_restored(before, after, known);
        }
        let jobs = after.job_ids_in(JobId([0; 20])..=JobId([0xff; 20]));
        for job in jobs.filter(|job| after.is_recalled(*job) && !before.is_resident(*job)) {
            // A recall adds some of the recorded rows, so both states get all of them.
            let views = |state: &State| {
                let mut copy = state.clone();
                self.of(job.0).iter().for_each(|placed| copy.restore(&placed.record).unwrap());
                fixed_views(&copy, job)
            };
            let is_named = entry.windows(20).any(|window| window == job.0);
            assert!(!is_named || views(before) == views(after), "a command changed {job}");
        }
    }

    /// Compares the subjects of the records from the one with the index `first` on. A timer can change a
    /// subject in the entry that retires it, so only those without a pending change are compared.
    fn compare_restored(&mut self, before: &State, after: &State, first: usize) {
        let (mut copy, new) = (after.clone(), &self.all[first..]);
        new.iter().for_each(|placed| copy.restore(&placed.record).unwrap());
        for Placed { record, .. } in new {
            records::contents(record).unwrap();
            let id = id_of(record);
            let (job, offer, agreement) = (JobId(id), OfferId(id), AgreementId(id));
            match record.kind() {
                RecordKind::Job if is_at_rest(before, job) && !after.is_recalled(job) => {
                    assert_eq!(fixed_views(before, job), fixed_views(&copy, job));
                    assert_eq!(amendable_views(before, job), amendable_views(&copy, job));
                    self.compared += 1;
                }
                RecordKind::Offer if before.offer(offer).is_some_and(|row| row.status.ended()) => {
                    let views = |of: &State| (of.offer(offer).cloned(), of.is_by_second(offer));
                    assert_eq!(views(before), views(&copy));
                }
                RecordKind::Agreement => {
                    let views = |of: &State| {
                        of.agreement(agreement).map(|row| (row.clone(), of.fault_of(row)))
                    };
                    let (earlier, (row, fault)) = (views(before), views(&copy).unwrap());
                    assert!(row.closed.is_some() && row.locked.is_zero(), "pay is lost: {row:?}");
                    let earlier =
                        earlier.filter(|(of, _)| of.closed.is_some() && of.pay_ms.is_none());
                    assert!(earlier.is_none_or(|earlier| earlier == (row, fault)));
                }
                _ => {}
            }
        }
    }

    /// Returns a subject's records in the order in which they are restored: its newest amendment, its
    /// first record and its parts.
    pub fn of(&self, id: [u8; 20]) -> Vec<&Placed> {
        let all = self.all.iter().filter(|placed| placed.record.id == id);
        let (amendments, others): (Vec<_>, Vec<_>) = all.partition(|placed| is_amendment(placed));
        amendments.last().copied().into_iter().chain(others).collect()
    }

    /// Returns a copy of the state with the rows of all records.
    pub fn restored(&self, state: &State) -> State {
        let mut copy = state.clone();
        // Jobs of one vault share rows, of which the newest must win.
        for placed in self.all.iter().rev() {
            copy.restore(&placed.record).unwrap();
        }
        copy
    }

    /// Builds a `Recall` of a job from these records, with proofs that end in the state's root.
    pub fn recall(&self, state: &State, job: JobId, records: &[&Placed]) -> v1::Recall {
        let tiles: Vec<Tile> = self.sealed.iter().cloned().chain(state.open_tile()).collect();
        let tree = MerkleTree::new(tiles.iter().map(|tile| tile.root).collect());
        let path = |tree: &MerkleTree, at| tree.path(at).into_iter().map(Vec::from).collect();
        let prove = |&&Placed { position, .. }: &&Placed| {
            let (number, place) =
                ((position / TILE_RECORDS) as usize, (position % TILE_RECORDS) as usize);
            let tile = &tiles[number];
            v1::ProvenRecord {
                record: tile.records[place].to_vec(),
                position,
                tile_records: tile.records.len() as u32,
                record_path: path(&MerkleTree::new(tile.leaves()), place),
                tile_path: path(&tree, number),
            }
        };
        let records = records.iter().map(prove).collect();
        v1::Recall { id: job.0.into(), end: state.records_end(), records }
    }

    /// Returns the jobs that have retired.
    pub fn jobs(&self) -> impl Iterator<Item = JobId> {
        let jobs = self.all.iter().filter(|placed| placed.record.kind() == RecordKind::Job);
        jobs.map(|placed| JobId(id_of(&placed.record)))
    }

    /// Lets days pass in a copy of the state. Asserts that its closed jobs then have retired unless they
    /// are needed, and that no part of it names anything that has retired.
    pub fn drain(mut self, mut state: State) -> (Self, State) {
        let closed: Vec<JobId> =
            state.newest_job_ids().filter(|job| state.closed_ms(*job).is_some()).collect();
        if closed.is_empty() && self.all.is_empty() && state.offers().next().is_none() {
            return (self, state);
        }
        for gap_ms in DRAINING_MS {
            let entry = v1::LogEntry {
                now_ms: state.now_ms() + gap_ms,
                rules_version: matrixai_state::rules::NEWEST,
                envelopes: Vec::new(),
            };
            let before = state.clone();
            let applied = state.apply(state.index() + 1, &entry.encode_to_vec());
            state.check_invariants().unwrap_or_else(|broken| panic!("while draining: {broken}"));
            self.observe((&before, &state), &[], &applied);
        }
        let programs = state.newest_job_ids().filter_map(|job| state.program(job));
        let sources = programs.flat_map(|of| of.files_of.iter().chain(&of.each_of));
        let sources: BTreeSet<JobId> = sources.map(|of| JobId(of.job)).collect();
        for job in closed.into_iter().filter(|job| state.is_resident(*job)) {
            let is_needed = sources.contains(&job)
                || state.is_disputable(job)
                || state.escrows().any(|(id, _)| state.dispute(id).unwrap().job == job);
            assert!(is_needed, "job {job} never retires: {}", fixed_views(&state, job));
        }
        self.assert_forgotten(&state);
        (self, state)
    }

    /// Asserts that the ids of retired subjects and of their disputes occur only in the allowed parts.
    pub fn assert_forgotten(&self, state: &State) {
        let mut retired = BTreeMap::new();
        for Placed { record, .. } in &self.all {
            let is_recalled = state.is_recalled(JobId(id_of(record)));
            // A retired machine keeps its main row.
            if matches!(record.kind(), RecordKind::Block | RecordKind::Machine) || is_recalled {
                continue;
            }
            retired.entry(id_of(record)).or_insert(record.kind().as_str_name());
            for content in records::contents(record).unwrap() {
                if let Content::Dispute(row) = content {
                    retired.insert(row.id.0, "a dispute");
                }
            }
        }
        // The first two bytes exclude most windows without a search.
        let start = |id: &[u8]| usize::from(id[0]) << 8 | usize::from(id[1]);
        let mut starts = vec![false; 1 << 16];
        retired.keys().for_each(|id| starts[start(id)] = true);
        for (name, page) in pages(state) {
            let mut windows = page.windows(20).filter(|window| starts[start(window)]);
            let found = windows.find_map(|window| retired.get(window));
            assert!(
                found.is_none() || MAY_NAME_RETIRED.contains(&name),
                "the part {name} still names {found:?}"
            );
        }
    }
}

fn id_of(record: &v1::Record) -> [u8; 20] {
    record.id.as_slice().try_into().unwrap()
}

fn is_amendment(placed: &Placed) -> bool {
    placed.record.kind() == RecordKind::Amendment
}

/// Returns whether a job is closed and no timer will change it.
fn is_at_rest(state: &State, job: JobId) -> bool {
    state.closed_ms(job).is_some()
        && state.array_leases(job).next().is_none()
        && state.hold(job).is_none_or(|hold| !hold.open)
        && state.verification(job).is_none_or(|row| row.open == 0)
        && state.unsampled_reports(job) == 0
        && state
            .disputes_in(job)
            .all(|row| row.stage == DisputeStage::Closed && state.escrow(row.id).is_none())
}

/// Formats everything that the state shows of a job and that no command may change after it retires.
pub fn fixed_views(state: &State, job: JobId) -> String {
    fn all<T>(items: impl Iterator<Item = T>) -> Vec<T> {
        items.collect()
    }
    let rounds = || state.rounds_of(job).map(|row| row.round);
    let array = (
        state.array(job).map(|row| (row, state.resubmit_command(row).encode_to_vec())),
        all(state.array_members(job).map(|(id, row)| (id, row, state.withholds(job, id)))),
        all(state.array_reports(job, 0)),
        all(state.array_partial_reports(job, 0)),
        all(state.array_trials(job)),
        (state.program(job), state.checkpoints_of(job, 0..u64::MAX)),
    );
    let training = (
        state.job(job),
        all(state.rounds_of(job)),
        all(rounds().map(|round| (all(state.tasks_of(job, round)), state.reading(job, round)))),
        all(state.replays_of(job)),
        (state.job_cut(job), state.rollback_rounds(job), state.training_receipt(job)),
        (state.step_summary(job), all(state.share_checks(job))),
    );
    let checks = (
        (state.verification(job), state.reruns(job), state.reported_fuel(job)),
        all(state.answer_checks(job)),
        all(state.provers(job)),
        all(state.disputes_in(job)),
        state.is_refereed(job),
    );
    let members = state.array_members(job);
    let scopes = members.filter_map(|(machine, _)| state.upload_scope(job, machine));
    let access = (
        (state.custody(job), state.trust_terms(job), state.trusted_owners(job)),
        all(scopes.map(|scope| state.effective_scope(&scope))),
        state.mounts(job),
    );
    let money = (state.hold(job), state.royalties(job), state.billed_units(job), state.meter(job));
    format!("{:?}", (array, training, checks, access, money))
}

/// Formats the views of a job that its owner can change with an amendment.
fn amendable_views(state: &State, job: JobId) -> String {
    let keys: Vec<_> = state.account_keys(job).collect();
    format!("{:?}", (state.deletion(job.0), state.bucket_signatures(job), keys))
}

/// The parts of a snapshot: the bytes before its pages, and each page with the number of its part.
pub fn split_snapshot(state: &State) -> (Vec<u8>, Vec<(u8, Vec<u8>)>) {
    let bytes = snapshot_of(state);
    let length = |at: usize| u32::from_le_bytes(bytes[at..at + 4].try_into().unwrap()) as usize;
    let magic = bytes.iter().position(|byte| *byte == 0).unwrap() + 1;
    let mut at = magic + 4 + length(magic);
    let (header, mut pages) = (bytes[..at].to_vec(), Vec::new());
    while at < bytes.len() {
        let end = at + 5 + length(at + 1);
        pages.push((bytes[at], bytes[at + 5..end].to_vec()));
        at = end;
    }
    (header, pages)
}

/// Returns the pages of a state's snapshot, each with the name of its part.
pub fn pages(state: &State) -> Vec<(&'static str, Vec<u8>)> {
    let (names, (_, pages)) = (state.part_hashes(), split_snapshot(state));
    let numbers: BTreeSet<usize> = pages.iter().map(|(number, _)| usize::from(*number)).collect();
    // The names are those of the first parts, and then of the later parts that have pages.
    let always =
        (0..=names.len()).find(|first| first + numbers.range(first..).count() == names.len());
    let listed: Vec<usize> =
        (0..always.unwrap()).chain(numbers.range(always.unwrap()..).copied()).collect();
    let name = |number: u8| names[listed.binary_search(&number.into()).unwrap()].0;
    pages.into_iter().map(|(number, page)| (name(number), page)).collect()
}
