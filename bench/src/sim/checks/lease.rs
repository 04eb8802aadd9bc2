//! Checks that leases are exclusive per attempt. A report may be accepted only before the lease's
//! deadline, and only from the machine that held exactly that work and attempt, either before the
//! entry or through an earlier command in it. No work may be assigned to two machines at once.

use super::{CheckResult, FirstApplication, ensure};
use crate::sim::entries::LoggedCommand;
use matrixai_proto::{
    decode_strict,
    v1::{Command, LogEntry, RoundReduced, command::Kind},
};
use matrixai_state::{
    Assignment, State, Task,
    ids::{Key, MachineId},
};
use prost::Message as _;
use std::collections::{BTreeMap, BTreeSet};

const NAME: &str = "lease exclusive by attempt";
/// The number of log entries between two scans of all machines' work assignments.
const FULL_SCAN_INTERVAL: u64 = 100;

/// Tracks the accepted reports, because the state machine answers a repeated report as it did the
/// first time.
#[derive(Debug, Default)]
pub struct LeaseChecker {
    accepted: BTreeSet<(Key, Vec<u8>)>,
}

impl LeaseChecker {
    /// Checks the reports in a newly applied entry.
    ///
    /// # Errors
    /// Fails if a report was accepted without a valid lease.
    pub fn applied(
        &mut self,
        first: FirstApplication<'_>,
        submitted: &[LoggedCommand],
    ) -> CheckResult {
        let mut reported: BTreeSet<Key> = BTreeSet::new();
        for submitted in submitted
            .iter()
            .filter(|submitted| submitted.done && submitted.index == first.seen.entry.index)
        {
            // Only a machine's first report in an entry is checked, because that report may free
            // the slot for the work it reports next.
            if lease_of(&submitted.kind).is_none() {
                continue;
            }
            let repeated = !self.accepted.insert(report_identity(submitted));
            if reported.insert(submitted.key) && !repeated {
                Self::reported(first, submitted)?;
            }
        }
        if first.seen.entry.index.is_multiple_of(FULL_SCAN_INTERVAL) {
            Self::exclusive(first.after)
        } else {
            Ok(())
        }
    }

    fn reported(first: FirstApplication<'_>, submitted: &LoggedCommand) -> CheckResult {
        let Some(wanted) = lease_of(&submitted.kind) else { return Ok(()) };
        let machine = MachineId::of_key(first.before.cluster_id(), &submitted.key);
        let now_ms = first.seen.applied.now_ms;
        let is_late = |lease: &Assignment| lease.deadline_ms != 0 && lease.deadline_ms < now_ms;
        let mut owed = first.before.assignments(machine);
        if !owed.iter().any(|lease| wanted(lease) && !is_late(lease)) {
            // The lease may have been assigned earlier in the same entry, because time advanced,
            // others reported or the machine came back online.
            owed = just_before(first, submitted.envelope).assignments(machine);
        }
        let lease = owed.iter().find(|assignment| wanted(assignment));
        let index = first.seen.entry.index;
        ensure(NAME, lease.is_some(), || {
            let keys: Vec<&str> = owed.iter().map(|assignment| assignment.key.as_str()).collect();
            format!(
                "entry {index} accepts {:?} from machine {machine}, whose assignments were \
                 {keys:?}",
                submitted.kind
            )
        })?;
        let late = lease.filter(|lease| is_late(lease));
        ensure(NAME, late.is_none(), || {
            let late_ms = late.map_or(0, |lease| now_ms - lease.deadline_ms);
            format!(
                "entry {index} accepts a report {late_ms} ms after its lease's deadline: {:?}",
                submitted.kind
            )
        })
    }

    fn exclusive(state: &State) -> CheckResult {
        let mut holders: BTreeMap<Vec<u8>, MachineId> = BTreeMap::new();
        for machine in state.machines().map(|row| row.id) {
            for name in state.assignments(machine).iter().flat_map(exclusive_work) {
                let other = holders.insert(name, machine);
                ensure(NAME, other.is_none_or(|other| other == machine), || {
                    format!(
                        "at entry {}, the same work is assigned to {machine} and {other:?}",
                        state.index()
                    )
                })?;
            }
        }
        Ok(())
    }
}

/// Returns the key by which repeated reports are recognised. A machine that reports the same
/// reduced model late also succeeds without changing anything, so reductions are identified by
/// their result alone.
fn report_identity(submitted: &LoggedCommand) -> (Key, Vec<u8>) {
    let (key, kind) = match submitted.kind.clone() {
        Kind::RoundReduced(made) => {
            ([0; 32], Kind::RoundReduced(RoundReduced { cpu_us: 0, attempt: 0, ..made }))
        }
        other => (submitted.key, other),
    };
    (key, Command { kind: Some(kind) }.encode_to_vec())
}

/// Returns the state after an entry's time has advanced and its first `envelopes` envelopes have
/// been applied.
pub(super) fn just_before(first: FirstApplication<'_>, envelopes: usize) -> State {
    let mut state = first.before.clone();
    if let Ok(mut entry) = decode_strict::<LogEntry>(&first.seen.entry.data) {
        entry.envelopes.truncate(envelopes);
        state.apply(first.seen.entry.index, &entry.encode_to_vec());
    }
    state
}

/// Returns the identifiers of the work in an assignment that only one machine may hold at a time.
fn exclusive_work(assignment: &Assignment) -> Vec<Vec<u8>> {
    match &assignment.task {
        Task::Train { context, round, virtual_workers, .. } => {
            let name =
                |v: &u32| [&context.job.0[..], &round.to_le_bytes(), &v.to_le_bytes()].concat();
            virtual_workers.iter().map(name).collect()
        }
        Task::Replay { context, segment, .. } => {
            vec![[b"replay", &context.job.0[..], &segment.to_le_bytes()].concat()]
        }
        // Speculative copies are excluded, because they duplicate another machine's work by design.
        Task::Array { job, first, end, reported, copy: false, .. } => {
            let over = |block: &u32| {
                reported.iter().any(|(first, count)| (*first..first + count).contains(block))
            };
            (*first..*end)
                .filter(|block| !over(block))
                .map(|block| [b"block", &job.0[..], &block.to_le_bytes()].concat())
                .collect()
        }
        Task::Drill { .. }
        | Task::Reveal { .. }
        | Task::ShowRows { .. }
        | Task::Array { copy: true, .. }
        | Task::ReturnBlocks { .. }
        | Task::Reduce { .. }
        | Task::Open { .. }
        | Task::Show { .. }
        | Task::CheckAnswer { .. }
        | Task::Rerun { .. }
        | Task::Dispute { .. }
        | Task::Member(_)
        | Task::Block(_)
        | Task::Begin { .. } => Vec::new(),
    }
}

/// A predicate that recognises the work assignment that a machine must hold for its report to be
/// accepted.
type Matches<'a> = Box<dyn Fn(&Assignment) -> bool + 'a>;

/// Returns the predicate for the assignment that a report requires, or `None` if the command needs
/// no lease.
fn lease_of(kind: &Kind) -> Option<Matches<'_>> {
    Some(match kind {
        Kind::CommitUnit(c) => Box::new(|assignment| {
            matches!(&assignment.task, Task::Drill { unit, attempt, .. }
                if unit.0[..] == c.unit[..] && *attempt == c.attempt)
        }),
        Kind::RevealUnit(c) => Box::new(
            |assignment| matches!(&assignment.task, Task::Reveal { unit } if unit.0[..] == c.unit[..]),
        ),
        Kind::TaskDone(c) => Box::new(|assignment| {
            matches!(&assignment.task, Task::Train { context, round, attempt, virtual_workers, .. }
                if context.job.0[..] == c.job[..] && *round == c.round && *attempt == c.attempt
                    && virtual_workers.contains(&c.virtual_worker))
        }),
        Kind::SegmentReplayed(c) => Box::new(|assignment| {
            matches!(&assignment.task, Task::Replay { context, segment, attempt, .. }
                if context.job.0[..] == c.job[..] && *segment == c.segment && *attempt == c.attempt)
        }),
        Kind::BlocksDone(c) => Box::new(|assignment| {
            matches!(&assignment.task, Task::Array { job, attempt, first, end, .. }
                if job.0[..] == c.job[..] && *attempt == c.attempt && *first <= c.first && c.first < *end)
        }),
        Kind::SaveCheckpoint(c) => Box::new(|assignment| {
            matches!(&assignment.task, Task::Array { job, attempt, copy: false, .. }
                if job.0[..] == c.job[..] && *attempt == c.attempt)
        }),
        Kind::BlocksReturned(c) => Box::new(|assignment| {
            matches!(&assignment.task, Task::ReturnBlocks { job, attempt, .. }
                if job.0[..] == c.job[..] && *attempt == c.attempt)
        }),
        Kind::RoundReduced(c) => Box::new(|assignment| {
            matches!(&assignment.task, Task::Reduce { context, round, .. }
                if context.job.0[..] == c.job[..] && *round == c.round)
        }),
        Kind::TraceOpened(c) => Box::new(|assignment| {
            matches!(&assignment.task, Task::Open { job, segment, .. }
                if job.0[..] == c.job[..] && *segment == c.segment)
        }),
        _ => return None,
    })
}
