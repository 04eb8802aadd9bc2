//! The outbox of reports to the ledger. Each report is resent under the same command ID until it is
//! acknowledged, so a ledger that already has it answers with the original outcome. Acknowledged
//! reports are remembered for a while, in case a lagging coordinator sends their assignment again.

use matrixai_protocol::sha256;
use std::{
    collections::{BTreeMap, VecDeque},
    ops::RangeInclusive,
};

/// The ID of a command, unique per machine key.
pub type CommandId = [u8; 16];

/// The part number of a report that says its assignment failed. Other part numbers index an
/// assignment's results.
pub const FAILED_PART: u32 = u32::MAX;

/// The initial and maximum delays in ms before an unacknowledged report is resent.
pub(super) const RETRY_MS_MIN: u64 = 2_000;
pub(super) const RETRY_MS_MAX: u64 = 16_000;
/// The delay in ms before resending after a failed relay, which may mean that the coordinators are
/// electing a leader.
pub(super) const RELAY_RETRY_MS: u64 = 250;
/// The maximum number of unacknowledged batches or array reports. The oldest is dropped beyond
/// that.
const WAITING_MAX: usize = 4_096;
/// The maximum number of acknowledged reports that are remembered.
const SETTLED_MAX: usize = 2_048;
/// The maximum numbers of benchmark (drilling) reports and of array job reports in one signed
/// envelope.
const BATCH_REPORTS_MAX: usize = 32;
const ARRAY_BATCH_REPORTS_MAX: usize = 256;
/// The time in ms for which the first array report waits to be batched with reports of near-instant
/// leases.
const ARRAYS_GATHER_MS: u64 = 5;
/// The maximum number of times that a report is resent under a new command ID after a transient
/// refusal.
const GENERATIONS_MAX: u32 = 8;
/// Transient refusals, which concern the envelope and not the report. A new envelope sent a little
/// later may succeed.
const TRANSIENT_REFUSALS: [&str; 4] = ["expired", "expires_too_far", "window_full", "id_reused"];
/// Refusals by a limit that is refilled over time, so that the same report succeeds later.
const RATE_REFUSALS: [&str; 3] = ["rate_limited", "log_budget", "unfunded_budget"];

/// A report to the ledger: an encoded batch of commands.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// The key of the assignment that the report belongs to.
    pub key: String,
    /// The index among the assignment's reports: the virtual worker or the checkpoint for a
    /// training job, otherwise 0.
    pub part: u32,
    /// The canonical encoding of the report's commands as a protobuf `Batch`.
    pub payload: Vec<u8>,
}

/// The ledger's outcome for one command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Verdict {
    /// The refusal code, or 0 on success.
    pub code: u32,
    pub name: String,
    pub detail: String,
}

/// Reports that are sent in one envelope under one command ID until the envelope is acknowledged.
#[derive(Debug)]
struct ReportBatch {
    /// The reports that are sent together. If there are several, each contains exactly one command.
    reports: Vec<Report>,
    generation: u32,
    tries: u32,
    due_ms: u64,
}

/// A report that has not been added to a batch yet.
#[derive(Debug)]
struct UnbatchedReport {
    report: Report,
    generation: u32,
    due_ms: u64,
}

#[derive(Debug)]
pub(super) struct Outbox {
    machine_key: [u8; 32],
    waiting: BTreeMap<CommandId, ReportBatch>,
    /// The command IDs in order of creation, so that the oldest batch can be evicted.
    order: VecDeque<CommandId>,
    /// Reports waiting to be batched, at most [`BATCH_REPORTS_MAX`].
    unbatched: Vec<UnbatchedReport>,
    /// Array reports in order. Those that arrive while an array batch is in flight form the next
    /// batch.
    arrays: VecDeque<UnbatchedReport>,
    array_batch: Option<CommandId>,
    settled: BTreeMap<(String, u32), Report>,
    settled_order: VecDeque<(String, u32)>,
}

impl Outbox {
    pub(super) fn new(machine_key: [u8; 32]) -> Self {
        Self {
            machine_key,
            waiting: BTreeMap::new(),
            order: VecDeque::new(),
            unbatched: Vec::new(),
            arrays: VecDeque::new(),
            array_batch: None,
            settled: BTreeMap::new(),
            settled_order: VecDeque::new(),
        }
    }

    /// Adds a report to be sent at `due_ms`, or earlier if it can join another batch. A duplicate
    /// is ignored. Returns the reports that were evicted to make space.
    pub(super) fn add(&mut self, report: Report, due_ms: u64) -> Vec<Report> {
        self.insert(report, 0, due_ms)
    }

    fn insert(&mut self, report: Report, generation: u32, due_ms: u64) -> Vec<Report> {
        let is_array = report.key.starts_with(ARRAY_KEY_PREFIX);
        if !is_array && !is_batchable(&report.key) {
            return self.add_batch(vec![report], generation, due_ms);
        }
        if self.reports().any(|other| (&other.key, other.part) == (&report.key, report.part)) {
            return Vec::new();
        }
        let unbatched = UnbatchedReport { report, generation, due_ms };
        if is_array {
            // Resent reports go before all that came after them, because the ledger counts chunks in
            // order. Those have been sent fewer times.
            let first = self
                .arrays
                .iter()
                .position(|other| other.generation < generation)
                .filter(|_| generation > 0);
            self.arrays.insert(first.unwrap_or(self.arrays.len()), unbatched);
            let oldest =
                if self.arrays.len() > WAITING_MAX { self.arrays.pop_front() } else { None };
            return oldest.into_iter().map(|unbatched| unbatched.report).collect();
        }
        self.unbatched.push(unbatched);
        if self.unbatched.len() < BATCH_REPORTS_MAX { Vec::new() } else { self.seal(due_ms) }
    }

    /// Groups all unbatched reports into batches, one per generation.
    fn seal(&mut self, due_ms: u64) -> Vec<Report> {
        let mut generations: BTreeMap<u32, Vec<Report>> = BTreeMap::new();
        for unbatched in std::mem::take(&mut self.unbatched) {
            generations.entry(unbatched.generation).or_default().push(unbatched.report);
        }
        generations
            .into_iter()
            .flat_map(|(generation, reports)| self.add_batch(reports, generation, due_ms))
            .collect()
    }

    /// Batches the waiting array reports, unless an array batch is in flight or `more` reports are
    /// expected shortly.
    fn seal_arrays(&mut self, now: u64, more: bool) {
        let gathers =
            self.arrays.front().is_some_and(|first| now < first.due_ms + ARRAYS_GATHER_MS);
        let gathers = more && gathers && self.arrays.len() < ARRAY_BATCH_REPORTS_MAX;
        if gathers || self.array_batch.is_some_and(|id| self.waiting.contains_key(&id)) {
            return;
        }
        let generation = self.arrays.front().map_or(0, |first| first.generation);
        let ready = |unbatched: &&UnbatchedReport| {
            unbatched.due_ms <= now && unbatched.generation == generation
        };
        // A batch that is refused repeatedly may exceed the burst of its owner's rate limit.
        let reports_max = if generation > 1 { 1 } else { ARRAY_BATCH_REPORTS_MAX };
        let count = self.arrays.iter().take(reports_max).take_while(ready).count();
        if count > 0 {
            let reports: Vec<Report> =
                self.arrays.drain(..count).map(|unbatched| unbatched.report).collect();
            let id = command_id(&self.machine_key, &reports, generation);
            self.array_batch = Some(id);
            self.order.push_back(id);
            self.waiting.insert(id, ReportBatch { reports, generation, tries: 0, due_ms: now });
        }
    }

    fn add_batch(&mut self, reports: Vec<Report>, generation: u32, due_ms: u64) -> Vec<Report> {
        let id = command_id(&self.machine_key, &reports, generation);
        self.waiting.entry(id).or_insert_with(|| {
            self.order.push_back(id);
            ReportBatch { reports, generation, tries: 0, due_ms }
        });
        if self.waiting.len() <= WAITING_MAX {
            return Vec::new();
        }
        while let Some(oldest) = self.order.pop_front() {
            if let Some(lost) = self.waiting.remove(&oldest) {
                return lost.reports;
            }
        }
        Vec::new()
    }

    /// Returns the batches that are due, each merged into one report with its command ID, and
    /// schedules their retries with exponential backoff. `more` says that further array reports
    /// will arrive within milliseconds.
    pub(super) fn due(&mut self, now: u64, more: bool) -> Vec<(CommandId, Report)> {
        if self.unbatched.iter().any(|unbatched| unbatched.due_ms <= now) {
            self.seal(now);
        }
        self.seal_arrays(now, more);
        let mut due = Vec::new();
        for (id, batch) in &mut self.waiting {
            if batch.due_ms <= now {
                let pause = (RETRY_MS_MIN << batch.tries.min(8)).min(RETRY_MS_MAX);
                batch.tries += 1;
                batch.due_ms = now + pause;
                due.extend(merge(&batch.reports).map(|report| (*id, report)));
            }
        }
        due
    }

    /// Makes every batch due for a new session, since messages sent on the old one may be lost.
    pub(super) fn make_due(&mut self, now: u64) {
        for batch in self.waiting.values_mut() {
            (batch.due_ms, batch.tries) = (now, 0);
        }
    }

    /// Handles an acknowledgement with one verdict per command, or none if the relay failed.
    /// Returns the settled reports, each with its first refusal if any. The other reports are
    /// resent later.
    pub(super) fn acked(
        &mut self,
        id: &CommandId,
        verdicts: &[Verdict],
        now: u64,
    ) -> Vec<(Report, Option<Verdict>)> {
        let Some(mut batch) = self.waiting.remove(id) else { return Vec::new() };
        if verdicts.is_empty() {
            batch.due_ms = batch.due_ms.min(now + RELAY_RETRY_MS);
            self.waiting.insert(*id, batch);
            return Vec::new();
        }
        self.order.retain(|other| other != id);
        let alone = batch.reports.len() == 1;
        let mut done = Vec::new();
        for (at, report) in batch.reports.into_iter().enumerate() {
            let mut own = if alone {
                verdicts.iter()
            } else {
                verdicts.get(at..=at).unwrap_or(verdicts).iter()
            };
            let refused = own.find(|verdict| verdict.code != 0);
            let transient =
                refused.is_some_and(|verdict| TRANSIENT_REFUSALS.contains(&verdict.name.as_str()));
            // An array lease may have no deadline, so dropping its report would stall the job.
            let is_rate_limited = refused
                .is_some_and(|verdict| RATE_REFUSALS.contains(&verdict.name.as_str()))
                && !is_batchable(&report.key);
            if is_rate_limited || transient && batch.generation < GENERATIONS_MAX {
                // Use a new command ID, because the ledger would only repeat the refusal for the
                // old one.
                self.insert(report, batch.generation + 1, now + RETRY_MS_MIN);
                continue;
            }
            self.settle(report.clone());
            done.push((report, refused.cloned()));
        }
        done
    }

    /// Returns all unacknowledged reports.
    fn reports(&self) -> impl Iterator<Item = &Report> {
        let unbatched =
            self.unbatched.iter().chain(&self.arrays).map(|unbatched| &unbatched.report);
        self.waiting.values().flat_map(|batch| &batch.reports).chain(unbatched)
    }

    fn settle(&mut self, report: Report) {
        let name = (report.key.clone(), report.part);
        if self.settled.insert(name.clone(), report).is_none() {
            self.settled_order.push_back(name);
        }
        if self.settled_order.len() > 2 * SETTLED_MAX {
            // Compact the order list, since most of its entries refer to reports that were already
            // forgotten.
            self.settled_order.retain(|name| self.settled.contains_key(name));
        }
        while self.settled.len() > SETTLED_MAX {
            let Some(oldest) = self.settled_order.pop_front() else { return };
            self.settled.remove(&oldest);
        }
    }

    /// Resends all acknowledged reports of an assignment that was assigned again.
    pub(super) fn resend(&mut self, key: &str, now: u64) {
        let again: Vec<Report> =
            self.settled.range(key_range(key)).map(|(_, report)| report.clone()).collect();
        for report in again {
            self.add(report, now);
        }
    }

    /// Forgets the acknowledged reports of a withdrawn assignment.
    pub(super) fn forget(&mut self, key: &str) {
        let names: Vec<(String, u32)> =
            self.settled.range(key_range(key)).map(|(name, _)| name.clone()).collect();
        for name in names {
            self.settled.remove(&name);
        }
    }

    /// Returns all reports of an assignment, acknowledged or not.
    pub(super) fn reports_for(&self, key: &str) -> impl Iterator<Item = &Report> {
        let settled = self.settled.range(key_range(key)).map(|(_, report)| report);
        self.reports().filter(move |report| report.key == key).chain(settled)
    }

    /// Returns the sorted part numbers of all reports of an assignment.
    pub(super) fn parts(&self, key: &str) -> Vec<u32> {
        let mut parts: Vec<u32> = self.reports_for(key).map(|report| report.part).collect();
        parts.sort_unstable();
        parts.dedup();
        parts
    }

    /// Returns the keys of the assignments that have unacknowledged reports.
    pub(super) fn keys(&self) -> impl Iterator<Item = &str> {
        self.reports().map(|report| report.key.as_str())
    }
}

/// Returns the range of `(key, part)` pairs that covers all reports of an assignment.
fn key_range(key: &str) -> RangeInclusive<(String, u32)> {
    (key.to_owned(), 0)..=(key.to_owned(), u32::MAX)
}

/// The prefix of the assignment keys of array leases.
pub(super) const ARRAY_KEY_PREFIX: &str = "array/";

/// Whether a report may share an envelope with others. Drilling commitments and their openings may,
/// because the ledger handles them idempotently under any command ID.
pub(super) fn is_batchable(key: &str) -> bool {
    ["drill/", "reveal/"].iter().any(|kind| key.starts_with(kind))
}

/// Merges a batch into one report named after the first. Concatenated protobuf `Batch` encodings
/// form a valid `Batch`.
fn merge(reports: &[Report]) -> Option<Report> {
    let payload = reports.iter().flat_map(|report| &report.payload).copied().collect();
    reports.first().map(|first| Report { payload, ..first.clone() })
}

/// Derives a deterministic command ID from a batch. A report that is sent alone therefore keeps its
/// ID across restarts.
fn command_id(machine_key: &[u8; 32], reports: &[Report], generation: u32) -> CommandId {
    let generation = generation.to_le_bytes();
    let mut names: Vec<Vec<u8>> = Vec::with_capacity(reports.len());
    for report in reports {
        names.push([&report.part.to_le_bytes(), report.key.as_bytes()].concat());
    }
    let names = names.join(&b'\n');
    let hash = sha256(&[b"MatrixAI/worker/report/v1", machine_key, &generation, &names]);
    let mut id = [0; 16];
    id.copy_from_slice(&hash[..16]);
    id
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn report(key: &str, part: u32) -> Report {
        Report { key: key.to_owned(), part, payload: vec![1] }
    }

    #[test]
    fn more_reports_than_fit_push_out_the_oldest() {
        let mut outbox = Outbox::new([1; 32]);
        for part in 0..WAITING_MAX as u32 {
            assert_eq!(outbox.add(report("a", part), 0), []);
        }
        assert_eq!(outbox.add(report("b", 0), 0), [report("a", 0)]);
        assert_eq!(outbox.add(report("b", 0), 0), [], "a duplicate is ignored");
    }

    #[test]
    fn acknowledged_reports_are_remembered_in_bounds() {
        let mut outbox = Outbox::new([1; 32]);
        let done = [Verdict { code: 0, name: "done".to_owned(), detail: String::new() }];
        for part in 0..=SETTLED_MAX as u32 {
            outbox.add(report("a", part), 0);
            let id = command_id(&[1; 32], &[report("a", part)], 0);
            assert_eq!(outbox.acked(&id, &done, 0), [(report("a", part), None)]);
        }
        assert_eq!(outbox.parts("a").len(), SETTLED_MAX);
        assert_eq!((outbox.parts("a")[0], outbox.order.len()), (1, 0));
        outbox.forget("a");
        assert_eq!(outbox.parts("a"), Vec::<u32>::new());
        // The list that records the order of acknowledged reports is compacted once it grows large.
        for part in 0..=SETTLED_MAX as u32 {
            outbox.settle(report("b", part));
        }
        assert_eq!(outbox.settled_order.len(), SETTLED_MAX);
        assert_eq!(outbox.parts("b").len(), SETTLED_MAX);
    }

    #[test]
    fn ids_differ_by_machine_key_part_and_generation() {
        let all = [
            command_id(&[1; 32], &[report("a", 0)], 0),
            command_id(&[2; 32], &[report("a", 0)], 0),
            command_id(&[1; 32], &[report("b", 0)], 0),
            command_id(&[1; 32], &[report("a", 1)], 0),
            command_id(&[1; 32], &[report("a", 0)], 1),
            command_id(&[1; 32], &[report("a", 0), report("a", 1)], 0),
        ];
        for (i, id) in all.iter().enumerate() {
            assert!(!all[..i].contains(id));
        }
    }

    #[test]
    fn array_reports_are_sent_in_order_with_one_batch_in_flight() {
        let mut outbox = Outbox::new([1; 32]);
        let numbered = |part: u32| Report {
            key: format!("array/{}/1", part % 2),
            part,
            payload: vec![part as u8],
        };
        let verdict =
            |code, name: &str| Verdict { code, name: name.to_owned(), detail: String::new() };
        let sent = |outbox: &mut Outbox, now| {
            outbox.due(now, false).pop().map(|(id, report)| (id, report.payload))
        };
        outbox.add(numbered(1), 0);
        let (id, payload) = sent(&mut outbox, 0).unwrap();
        assert_eq!(payload, [1], "no batch is in flight, so the report is sent immediately");
        (2..=4).for_each(|part| assert_eq!(outbox.add(numbered(part), 10), []));
        assert_eq!(sent(&mut outbox, 20), None);
        outbox.acked(&id, &[verdict(0, "done")], 20);
        let (id, payload) = sent(&mut outbox, 20).unwrap();
        assert_eq!(payload, [2, 3, 4]);

        // All but the first expired. They are resent before the report that arrived meanwhile.
        outbox.add(numbered(5), 30);
        let done = outbox.acked(
            &id,
            &[verdict(0, "done"), verdict(7, "expired"), verdict(7, "expired")],
            30,
        );
        assert_eq!(done, [(numbered(2), None)]);
        assert_eq!(sent(&mut outbox, 40), None);
        let (id, payload) = sent(&mut outbox, 30 + RETRY_MS_MIN).unwrap();
        assert_eq!(payload, [3, 4]);
        outbox.acked(&id, &[verdict(0, "done"), verdict(0, "done")], 3_000);
        assert_eq!(sent(&mut outbox, 3_000).unwrap().1, [5]);
    }

    #[test]
    fn waiting_reports_are_batched_and_acknowledged_individually() {
        let mut outbox = Outbox::new([1; 32]);
        let (first, second, opened) =
            (report("drill/1/1", 0), report("drill/2/1", 0), report("reveal/3", 0));
        outbox.add(first.clone(), 5_000);
        outbox.add(opened.clone(), 300);
        assert_eq!(outbox.due(200, false), []);
        assert_eq!(outbox.add(second.clone(), 200), []);
        outbox.add(report("train/1/0/1", 2), 200);
        let due = outbox.due(200, false);
        let mut payloads: Vec<Vec<u8>> =
            due.iter().map(|(_, report)| report.payload.clone()).collect();
        payloads.sort();
        assert_eq!(
            payloads,
            [vec![1], vec![1, 1, 1]],
            "a report that cannot be batched gets its own envelope"
        );
        assert_eq!(outbox.keys().count(), 4);

        let (id, _) = due.into_iter().find(|(_, report)| report.payload.len() == 3).unwrap();
        let verdict =
            |code, name: &str| Verdict { code, name: name.to_owned(), detail: String::new() };
        let verdicts = [verdict(0, "done"), verdict(9, "stale_attempt"), verdict(7, "expired")];
        let refused = Some(verdicts[1].clone());
        assert_eq!(outbox.acked(&id, &verdicts, 1_000), [(first, None), (opened, refused)]);
        assert_eq!(outbox.parts("drill/2/1"), [0], "the expired report is resent");
        let again = outbox.due(1_000 + RETRY_MS_MIN, false);
        assert!(
            again.iter().any(|(other, report)| *other != id && report.key == "drill/2/1"),
            "{again:?}"
        );
    }

    #[test]
    fn reports_outlast_a_budget_that_refuses_their_whole_envelope() {
        for refusal in ["log_budget", "unfunded_budget"] {
            let (mut outbox, mut settled) = (Outbox::new([0; 32]), Vec::new());
            for (key, part) in [("array/a/1", 0), ("array/a/1", 1), ("train/a/1", 0)] {
                outbox.add(Report { key: key.to_owned(), part, payload: vec![1] }, 0);
            }
            for round in 0..30 {
                let (now, is_limited) = (round * RETRY_MS_MIN, round < 20);
                let name = if is_limited { refusal } else { "done" }.to_owned();
                let verdicts = [Verdict { code: is_limited.into(), name, detail: String::new() }];
                for (id, _) in outbox.due(now, false) {
                    settled.extend(outbox.acked(&id, &verdicts, now).into_iter().map(|of| of.1));
                }
            }
            assert_eq!(settled, [None, None, None], "{refusal}");
        }
    }

    #[test]
    fn array_reports_outlast_a_rate_limit_that_admits_only_one_at_a_time() {
        let (mut outbox, mut accepted) = (Outbox::new([0; 32]), Vec::new());
        for part in 0..3 {
            outbox.add(Report { key: "array/a/1".to_owned(), part, payload: vec![1] }, 0);
        }
        for round in 0..60 {
            let now = round * RETRY_MS_MIN;
            for (id, batch) in outbox.due(now, false) {
                let is_limited = round < 40 || batch.payload.len() > 1;
                let name = if is_limited { "rate_limited" } else { "done" }.to_owned();
                let verdict = Verdict { code: is_limited.into(), name, detail: String::new() };
                let settled = outbox.acked(&id, &[verdict], now);
                accepted
                    .extend(settled.into_iter().map(|(report, refusal)| (report.part, refusal)));
            }
        }
        assert_eq!(accepted, [(0, None), (1, None), (2, None)]);
    }
}
