//! Stored rows of arrays, their leases and reports, and of what machines take of them.

use crate::{
    closing::CloseReason,
    command::{arrays::Ending, market::PlaceOrder},
    ids::{AccountId, Hash, JobId, MachineId},
    market::query::{Query, preference::Preference},
};
use matrixai_protocol::{
    array::{ArraySpec, Capacity},
    cron::Cron,
};
use serde::{Deserialize, Serialize};

/// Arrays that one can wait for.
pub const AFTER_MAX: usize = 64;
/// Leases of one array that a machine may fail to finish before it gets no more of them.
pub const FAILURES_MAX: u32 = 3;
/// Leases of an array that may fail in a row, whoever had them, before it ends.
pub const FAILURES_IN_A_ROW_MAX: u32 = 16;

/// Speeds are tasks in 2²⁰ ms.
pub(crate) const SPEED_SHIFT: u32 = 20;

/// What was used counts half after so much time, ms (a day).
pub(crate) const HALVED_EVERY_MS: u64 = 86_400_000;
/// Cores that are in use count as if they were for so much longer, ms (ten minutes): who has none of them goes first.
pub(crate) const GOES_ON_MS: u64 = 600_000;
pub(crate) const HOUR_MS: u64 = 3_600_000;
/// Whether there are hours again is looked at so often while what was used halves (each quarter of an hour), and nothing is left of it after so many times.
pub(crate) const LOOKS_A_HALVING: u64 = 96;
pub(crate) const LOOK_EVERY_MS: u64 = HALVED_EVERY_MS / LOOKS_A_HALVING;
pub(crate) const HALVINGS_MAX: u64 = 64;

/// How far an array is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ArrayState {
    /// No machine has taken any of it.
    Waiting,
    /// Some has.
    Running,
    /// Every task is done, and none failed.
    Completed,
    /// Tasks failed, or it cannot be run.
    Failed,
    /// Ended by its owner.
    Cancelled,
    /// It is submitted again and again (`arrays/schedule.rs`).
    Scheduled,
}

impl ArrayState {
    /// The wire's state.
    pub const fn as_str(self) -> &'static str {
        match self {
            ArrayState::Waiting => "waiting",
            ArrayState::Running => "running",
            ArrayState::Completed => "completed",
            ArrayState::Failed => "failed",
            ArrayState::Cancelled => "cancelled",
            ArrayState::Scheduled => "scheduled",
        }
    }

    /// Whether nothing can happen to it any more.
    pub const fn closed(self) -> bool {
        match self {
            ArrayState::Waiting | ArrayState::Running | ArrayState::Scheduled => false,
            ArrayState::Completed | ArrayState::Failed | ArrayState::Cancelled => true,
        }
    }

    /// Whether it has tasks that are to be run.
    pub const fn is_live(self) -> bool {
        match self {
            ArrayState::Waiting | ArrayState::Running => true,
            ArrayState::Completed | ArrayState::Failed | ArrayState::Cancelled | ArrayState::Scheduled => false,
        }
    }
}

/// An array. What it runs is in a table of its own, since this row is written with every report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArrayRow {
    /// Its id.
    pub id: JobId,
    /// Whose machines it runs on.
    pub owner: AccountId,
    /// For people.
    pub name: String,
    /// What was fixed when it was submitted.
    pub spec: ArraySpec,
    /// Whether its tasks run a program, which a machine's owner must allow.
    pub runs_program: bool,
    /// What a machine must be.
    pub query: Query,
    /// What it likes of machines without work, where there are several.
    pub prefer: Option<Preference>,
    /// How far it is.
    pub state: ArrayState,
    /// Why it closed, and one sentence on that if it failed.
    pub closed: Option<CloseReason>,
    /// See `closed`.
    pub reason: String,
    /// Index of the entry that submitted it: its turn among those of equal priority.
    pub index: u64,
    /// Ledger times of submission, first lease and close, ms; 0 before.
    pub submitted_ms: u64,
    /// See `submitted_ms`.
    pub started_ms: u64,
    /// See `submitted_ms`.
    pub closed_ms: u64,
    /// Blocks that nobody has or has done.
    pub waiting: u32,
    /// Arrays that must have ended before any of it is leased.
    pub after: u32,
    /// How.
    pub after_ending: Ending,
    /// The array whose tasks its own follow one by one, while that is open.
    pub each_of: Option<JobId>,
    /// Arrays whose tasks follow its own.
    pub(crate) followers: Vec<JobId>,
    /// Whether its owner lets nobody begin more of it.
    pub held: bool,
    /// Whether late tasks may run a second time beside the first.
    pub copies: bool,
    /// Whether tasks may be appended: until then it is not completed.
    pub open: bool,
    /// Whether its owner's tasks of a lower priority are stopped for it.
    pub urgent: bool,
    /// Tasks that are done, and those of them that failed.
    pub done: u64,
    /// See `done`.
    pub failed: u64,
    /// Time for which its tasks ran, summed, microseconds (claimed).
    pub ran_us: u64,
    /// Fencing numbers given out.
    pub attempts: u32,
    /// Leases that failed since the last report.
    pub failures_in_a_row: u32,
    /// How often a gang began anew since a task of it had failed.
    pub begun_anew: u32,
    /// Ledger time at which a failure of a gang's task counts, unless a machine of it is lost before, ms; 0: none has failed.
    pub judged_ms: u64,
    /// Sum of the speeds of its members that take part.
    pub speed: u64,
    /// Ledger time at which machines without work look at it again, ms.
    pub look_ms: u64,
    /// Machines that work or have worked for it.
    pub members: u32,
}

/// A machine that works or has worked for an array.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArrayMember {
    /// Tasks it did.
    pub tasks: u64,
    /// Time for which it had tasks, ms.
    pub busy_ms: u64,
    /// Ledger time up to which that is counted, ms.
    pub counted_ms: u64,
    /// Tasks in 2²⁰ ms; 0 before its first report.
    pub speed: u64,
    /// Whether the array's sum has its speed.
    pub counted: bool,
    /// Leases that it has.
    pub leases: u32,
    /// Leases that it did not finish.
    pub failures: u32,
    /// Leases whose tasks ended with it, or with its worker.
    pub lost: u32,
    /// Cores that count as lent to the array's owner while it has leases.
    pub(crate) lent: u32,
}

/// Blocks that a machine has reported at once, found by the first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportRow {
    /// How many blocks.
    pub count: u32,
    /// Who ran them.
    pub machine: MachineId,
    /// Tasks of them that failed.
    pub failed: u64,
    /// Merkle root over the hashes of the blocks' results.
    pub root: Hash,
    /// Artifact of the tasks' records.
    pub records: Option<Hash>,
    /// Ledger time of the report, ms.
    pub reported_ms: u64,
}

/// What a machine takes of arrays, and what it has to do next.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CapacityRow {
    /// What tasks may use.
    pub room: Capacity,
    /// Under which name or address others reach it; empty if that is not known.
    pub host: String,
    /// Memory that nobody used when it said so, bytes.
    pub free_bytes: u64,
    /// When it said so, by its own clock, ms.
    pub(crate) said_ms: u64,
    /// Leases beside the one in its slot, in their order: so that it has tasks while the last ones of that still run.
    pub(crate) ahead: Vec<(JobId, u32)>,
    /// How many of them it has begun, beside that one; these are the first.
    pub(crate) beside: u16,
    /// How many it may have that it has not begun; at least one.
    pub(crate) ahead_max: u8,
    /// What its tasks leave of it, once it has begun all that it has; none while nobody knows.
    pub(crate) spare: Option<Box<Spare>>,
    /// Ledger time at which it last finished a lease, ms.
    pub(crate) finished_ms: u64,
    /// Under which account it is listed: who has it now, if it is there and takes arrays.
    pub(crate) user: Option<AccountId>,
    /// Whether it is also listed as idle.
    pub(crate) idle: bool,
}

/// The turn of an array that has blocks to lease: its owner, its rank by priority, then in order of submission.
pub(crate) type Turn = (AccountId, u32, u64, JobId);

impl ArrayRow {
    /// What its tasks need of a machine.
    pub const fn needs(&self) -> Needs<'_> {
        Needs { job: self.id, owner: self.owner, runs_program: self.runs_program, spec: &self.spec, query: &self.query }
    }

    /// How long it should still take with the machines that it has, ms; 0 if nobody can say.
    pub fn rest_ms(&self) -> u64 {
        let tasks = if self.state.is_live() { self.spec.tasks.saturating_sub(self.done) } else { 0 };
        expected_ms(tasks, self.speed)
    }

    /// Ledger time at which it ends, completed or not, ms; none if it has all the time that it takes.
    pub fn ends_ms(&self) -> Option<u64> {
        let within_ms = u64::from(self.spec.within_s).saturating_mul(1_000);
        (within_ms > 0 && self.state.is_live()).then(|| self.submitted_ms.saturating_add(within_ms))
    }

    /// Whether machines may have of it what waits.
    pub const fn may_run(&self) -> bool {
        self.after == 0 && !self.held && self.state.is_live()
    }

    /// Its place among the arrays of its owner.
    pub(crate) fn turn(&self) -> Turn {
        (self.owner, u32::MAX.saturating_sub(self.spec.priority), self.index, self.id)
    }
}

/// A set of files of one task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckpointRow {
    /// The artifact that names them.
    pub manifest: Hash,
    /// Bytes of all files.
    pub bytes: u64,
    /// Ledger times between which its folder held exactly these, ms.
    pub(crate) from_ms: u64,
    pub(crate) until_ms: u64,
    /// Ledger time at which it was stored, ms.
    pub saved_ms: u64,
}

impl CheckpointRow {
    pub(crate) const fn was_there(&self, at_ms: u64) -> bool {
        self.from_ms <= at_ms && at_ms <= self.until_ms
    }
}

/// How far a lease is.
///
/// ```text
/// running ─ another machine has nothing to do → asked ─ it gives back what it has not begun → running, or begun if it has begun all
/// ```
/// and from each to ending, since its array is closed or its machine is somebody else's (`arrays/notice.rs`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseState {
    /// Its machine runs it, and begins more of it as it has room.
    Running,
    /// Its machine is to give back the blocks from this one on that have not begun.
    Asked {
        /// The first of them.
        from: u32,
        /// Who looks for work when they are back.
        by: MachineId,
    },
    /// Its machine was asked, and has begun all that it kept.
    Begun,
    /// Nothing more of it begins, and what runs is told to end.
    Ending {
        /// The first block that was not reported when its machine was told.
        from: u32,
        /// Ledger time at which it is taken away, ms.
        at_ms: u64,
    },
    /// What ran of it has ended, and the rest of its gang has not.
    Ended {
        /// Ledger time at which it is taken away, ms.
        at_ms: u64,
    },
}

/// The other lease of blocks that run twice, for whoever is done first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Twin {
    /// Another machine has this lease of some of its blocks.
    Copy(u32),
    /// These are blocks of this lease.
    Original(u32),
}

/// Blocks that one machine is to run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArrayLease {
    /// Which machine.
    pub machine: MachineId,
    /// The first block that it has not reported itself, and the one behind its last. Blocks between them may be reported.
    pub first: u32,
    /// See `first`.
    pub end: u32,
    /// Ledger time by which it must be reported, ms; 0: whenever it is done.
    pub deadline_ms: u64,
    /// Ledger time at which it was given or last reported, and at which it should be done, ms.
    pub since_ms: u64,
    /// See `since_ms`.
    pub expected_ms: u64,
    /// How far it is.
    pub state: LeaseState,
    /// Who else runs some of its blocks.
    pub twin: Option<Twin>,
}

impl ArrayLease {
    /// The lease of another machine that copies some of its blocks.
    pub const fn copy(&self) -> Option<u32> {
        match self.twin {
            Some(Twin::Copy(copy)) => Some(copy),
            Some(Twin::Original(_)) | None => None,
        }
    }

    /// The lease whose blocks these are, if it is a copy.
    pub const fn original(&self) -> Option<u32> {
        match self.twin {
            Some(Twin::Original(original)) => Some(original),
            Some(Twin::Copy(_)) | None => None,
        }
    }

    /// Ledger time at which it is taken away, whatever runs then, ms; none if nobody has told its machine to end it.
    pub const fn ends_ms(&self) -> Option<u64> {
        match self.state {
            LeaseState::Ending { at_ms, .. } | LeaseState::Ended { at_ms } => Some(at_ms),
            LeaseState::Running | LeaseState::Asked { .. } | LeaseState::Begun => None,
        }
    }
}

/// What an account may use of another's machines, and has used of them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoanRow {
    /// Its part beside the others'; 0: it is lent nothing any more, and finishes what it has.
    pub weight: u32,
    /// Cores that it may have at once; 0: all.
    pub cores_max: u32,
    /// Core hours that it may have used, as [`LoanRow::used`] counts them, when it begins something new; 0: any number.
    pub hours_max: u32,
    /// Whether it wants them.
    pub accepted: bool,
    /// Cores that it has now.
    pub cores: u32,
    /// The sum over them of the ledger time up to which their use is counted below, ms.
    pub(crate) since_ms: u128,
    /// What it has used, core milliseconds, less with time: see `used_ms`.
    pub(crate) used: u64,
    /// Ledger time at which it was that much, ms.
    pub(crate) used_ms: u64,
}

impl LoanRow {
    /// What it has used, core milliseconds, halved each day, and what those use that it has.
    pub fn used(&self, now_ms: u64) -> u64 {
        let running = u128::from(self.cores).saturating_mul(now_ms.into()).saturating_sub(self.since_ms);
        self.reported(now_ms).saturating_add(u64::try_from(running).unwrap_or(u64::MAX))
    }

    pub(crate) fn reported(&self, now_ms: u64) -> u64 {
        let since_ms = now_ms.saturating_sub(self.used_ms);
        let halves = u32::try_from(since_ms.checked_div(HALVED_EVERY_MS).unwrap_or(0)).unwrap_or(u32::MAX);
        let used = self.used.checked_shr(halves).unwrap_or(0);
        // Straight between two halvings.
        let part = u128::from(since_ms.checked_rem(HALVED_EVERY_MS).unwrap_or(0));
        let less = u128::from(used).saturating_mul(part).checked_div(u128::from(HALVED_EVERY_MS).saturating_mul(2));
        used.saturating_sub(less.and_then(|less| u64::try_from(less).ok()).unwrap_or(0))
    }

    pub(crate) fn add(&mut self, now_ms: u64, core_ms: u64) {
        (self.used, self.used_ms) = (self.reported(now_ms).saturating_add(core_ms), now_ms);
    }

    /// Whether it may have so many cores more.
    pub(crate) fn has_room(&self, cores: u32, now_ms: u64) -> bool {
        self.is_within(self.cores.saturating_add(cores)) && self.has_hours(now_ms)
    }

    /// Whether it may have so many cores.
    pub(crate) const fn is_within(&self, cores: u32) -> bool {
        self.accepted && self.weight > 0 && (self.cores_max == 0 || cores <= self.cores_max)
    }

    pub(crate) fn has_hours(&self, now_ms: u64) -> bool {
        self.hours_max == 0 || self.used(now_ms) < u64::from(self.hours_max).saturating_mul(HOUR_MS)
    }

    /// Ledger time from which on it has hours again if it uses nothing until then, ms.
    pub(crate) fn hours_ms(&self, now_ms: u64) -> u64 {
        let most = u64::from(self.hours_max).saturating_mul(HOUR_MS);
        let mut looks =
            (0..HALVINGS_MAX.saturating_mul(LOOKS_A_HALVING)).map(|looks| looks.saturating_mul(LOOK_EVERY_MS));
        let has = |later_ms: &u64| self.reported(now_ms.saturating_add(*later_ms)) < most;
        now_ms.saturating_add(looks.find(has).unwrap_or(HALVINGS_MAX.saturating_mul(HALVED_EVERY_MS)))
    }

    /// Whose turn it is: the smallest.
    pub(crate) fn turn(&self, now_ms: u64) -> u128 {
        let goes_on = u64::from(self.cores).saturating_mul(GOES_ON_MS);
        let used = u128::from(self.used(now_ms).saturating_add(goes_on)) << 10_u32;
        used.checked_div(self.weight.into()).unwrap_or(u128::MAX)
    }
}

/// What a machine's tasks leave of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spare {
    /// Cores, GPUs and everything else that has a name.
    pub(crate) room: Capacity,
    /// Memory, bytes.
    pub(crate) memory_bytes: u64,
}

/// What is done of a block that is not whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartRow {
    /// Who said so.
    pub machine: MachineId,
    /// Tasks that are done, and those of them that failed.
    pub tasks: u32,
    /// See `tasks`.
    pub failed: u32,
    /// Time for which they ran, summed, microseconds (claimed).
    pub ran_us: u64,
    /// Hash of their results.
    pub root: Hash,
    /// Artifact of their records.
    pub records: Hash,
    /// Ledger time at which it was said, ms.
    pub reported_ms: u64,
}

/// When an array is submitted, and how often it was.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleRow {
    /// As it was written.
    pub every: String,
    pub(crate) cron: Cron,
    /// Ledger time of the next one, ms.
    pub next_ms: u64,
    /// How often it was submitted, and the last one.
    pub submitted: u64,
    /// See `submitted`.
    pub last: Option<JobId>,
    /// How often it was not when it should have been.
    pub left_out: u64,
    /// Why it could not be submitted the last time; empty if it could.
    pub refused: String,
    /// The order for machines that are rented for each; its expiry counts from the submission of the first.
    pub(crate) rent: Option<PlaceOrder>,
}

/// What follows for a machine where tasks of an array ended and none with success.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Standing {
    /// Nothing: that was the tasks' own fault.
    Tried,
    /// It gave tasks back, and may have more since no other machine can.
    Failed,
    /// It gave tasks back, and gets no more of them.
    Barred,
}

/// A machine where tasks of an array ended and none with success.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrialRow {
    /// What follows.
    pub standing: Standing,
    /// What its worker said of the last one that it gave back.
    pub detail: String,
    /// Whether tasks count as failed that it has reported.
    pub(crate) counts: bool,
}

/// What tasks need of a machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Needs<'a> {
    /// Whose tasks they are.
    pub job: JobId,
    /// Whose machines they run on.
    pub owner: AccountId,
    /// Whether they run a program, which a machine's owner must allow.
    pub runs_program: bool,
    /// How much each takes.
    pub spec: &'a ArraySpec,
    /// What a machine must be.
    pub query: &'a Query,
}

/// How long a machine of this speed should take for so many tasks, ms; nothing is expected of one that was not measured.
pub(crate) fn expected_ms(tasks: u64, speed: u64) -> u64 {
    let ms = u128::from(tasks).checked_shl(SPEED_SHIFT).and_then(|tasks| tasks.checked_div(speed.into())).unwrap_or(0);
    u64::try_from(ms).unwrap_or(u64::MAX)
}
