//! The context of a command handler: its inputs besides the state, and the effects, events and
//! movements that it produces.

use crate::{
    effect::{Cause, Effect, Event, Memo, Movement, Reference},
    ids::{AccountId, CommandId, JobId, Key, MachineId, derive_object_id, with_expiry},
    records::tree::Tile,
    rows::access::{Attribution, MemberNumber, OWN_KEY},
    rows::market::Fresh,
};
use std::collections::{BTreeSet, VecDeque};

/// The maximum number of linked (atomic) envelopes per log entry. Further ones are refused and may
/// be resent. A view of a million accounts and as many jobs takes 0.2 ms (`bench --bin snapshot`),
/// so this many cost about ten milliseconds plus the pages that they write to.
pub const LINKED_PER_ENTRY_MAX: u32 = 64;

/// The scheduling steps available to one log entry, beyond those guaranteed to each command.
pub(crate) const SCHEDULING_STEPS_PER_ENTRY_MAX: u32 = 16_384;

/// The maximum number of orders and offers that matching examines in one log entry.
pub(crate) const MATCH_STEPS_PER_ENTRY_MAX: u32 = 65_536;

/// A scheduling request that a command leaves to be handled after it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SchedulingRequest {
    /// This machine may be free for pending work.
    Machine(MachineId),
    /// This array job may have unassigned chunks of tasks for idle machines.
    Array(JobId),
}

/// The member and the project for which a command acts.
#[derive(Debug, Clone)]
pub(crate) struct Actor {
    pub(crate) account: AccountId,
    pub(crate) attribution: Attribution,
}

/// The context of one command, or of timer-driven work, for which the key and the command id are
/// all zeros.
#[derive(Debug)]
pub(crate) struct Context {
    /// The ledger time of the log entry, in ms.
    pub(crate) now_ms: u64,
    /// The index of the log entry.
    pub(crate) index: u64,
    /// The key that signed the envelope.
    pub(crate) key: Key,
    /// The envelope's id.
    pub(crate) command_id: CommandId,
    /// The envelope's expiry in ms, once it is a part of new ids (see [`Context::id_at`]).
    pub(crate) expires_ms: Option<u64>,
    /// The position of the command in its envelope.
    pub(crate) position: u32,
    /// The command's member and project, while its handler runs. An account's own key needs none unless the
    /// account has members or the command has a project.
    pub(crate) actor: Option<Actor>,
    /// The new or changed offers and orders that matching must examine after this command.
    pub(crate) fresh: Fresh,
    /// The number of offers and orders that matching may still examine in this log entry.
    pub(crate) match_budget: u32,
    /// The scheduling requests to handle after this command (`scheduling.rs`).
    pub(crate) to_schedule: VecDeque<SchedulingRequest>,
    /// The number of scheduling steps that remain for this log entry.
    pub(crate) scheduling_budget: u32,
    /// The number of linked envelopes that this log entry may still apply.
    pub(crate) linked_budget: u32,
    /// The jobs and accounts for which the envelope is kept, each with the position of its command and whether
    /// that submits a job.
    pub(crate) authorised: Vec<(u32, [u8; 20], bool)>,
    pub(crate) effects: BTreeSet<Effect>,
    pub(crate) events: Vec<Event>,
    pub(crate) movements: Vec<Movement>,
    pub(crate) tiles: Vec<Tile>,
}

impl Context {
    /// Creates the context for a log entry's timer-driven work.
    pub(crate) fn new(index: u64, now_ms: u64) -> Self {
        Self {
            now_ms,
            index,
            key: [0; 32],
            command_id: [0; 16],
            expires_ms: None,
            position: 0,
            actor: None,
            fresh: Fresh::default(),
            match_budget: MATCH_STEPS_PER_ENTRY_MAX,
            to_schedule: VecDeque::new(),
            scheduling_budget: SCHEDULING_STEPS_PER_ENTRY_MAX,
            linked_budget: LINKED_PER_ENTRY_MAX,
            authorised: Vec::new(),
            effects: BTreeSet::new(),
            events: Vec::new(),
            movements: Vec::new(),
            tiles: Vec::new(),
        }
    }

    /// Returns the member that acts for an account in this command, unless the account's own key does.
    pub(crate) fn member_of(&self, account: AccountId) -> Option<MemberNumber> {
        let actor = self.actor.as_ref().filter(|actor| actor.account == account)?;
        Some(actor.attribution.member).filter(|member| *member != OWN_KEY)
    }

    /// Returns the id of the object that this command creates. `kind` is "offer", "job",
    /// "campaign", "proposal" or "hold".
    pub(crate) fn new_id(&self, kind: &str) -> [u8; 20] {
        self.id_at(kind, self.position)
    }

    /// Returns the id of the object that another command of the same envelope creates.
    ///
    /// A signer may use a command id again after its envelope has expired. Until the first retirement,
    /// the earlier object is still there and the command is refused. From then on, the expiry makes the
    /// id of anything that can retire differ from all earlier ones.
    pub(crate) fn id_at(&self, kind: &str, position: u32) -> [u8; 20] {
        let id = derive_object_id(kind, &self.key, &self.command_id, position);
        let expires_ms = self.expires_ms.filter(|_| matches!(kind, "job" | "offer" | "volume"));
        expires_ms.map_or(id, |expires_ms| with_expiry(id, expires_ms))
    }

    /// Records that a machine's assignments may have changed.
    pub(crate) fn notify_machine(&mut self, machine: MachineId) {
        self.effects.insert(Effect::Owed(machine));
    }

    /// Requests scheduling for a machine that may have become free or has new work waiting.
    pub(crate) fn schedule_machine(&mut self, machine: MachineId) {
        self.request_scheduling(SchedulingRequest::Machine(machine));
    }

    /// Requests scheduling for an array job that may have chunks for idle machines.
    pub(crate) fn schedule_array(&mut self, job: JobId) {
        self.request_scheduling(SchedulingRequest::Array(job));
    }

    fn request_scheduling(&mut self, request: SchedulingRequest) {
        // Command handlers often ask to schedule the same machine several times in a row, so a
        // repeated request is dropped.
        if self.to_schedule.back() != Some(&request) {
            self.to_schedule.push_back(request);
        }
    }

    /// Keeps this command's envelope for a job, an account or a machine, so that others can verify it.
    pub(crate) fn keep_envelope(&mut self, subject: [u8; 20], is_submission: bool) {
        self.authorised.push((self.position, subject, is_submission));
    }

    /// Records an effect for the coordinator to act on.
    pub(crate) fn effect(&mut self, effect: Effect) {
        self.effects.insert(effect);
    }

    /// Records an event for users. `kind` is a dotted name and `text` is one sentence.
    pub(crate) fn event(
        &mut self,
        kind: &'static str,
        subject: impl Into<[u8; 20]>,
        text: impl Into<String>,
    ) {
        self.events.push(Event { kind, subject: subject.into(), text: text.into() });
    }

    /// Records a movement of money. Only the ledger may call this: see `ledger.rs`.
    pub(crate) fn movement(&mut self, movement: Movement) {
        self.movements.push(movement);
    }
}

/// The details of a movement of money, other than its amounts.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MovementDetails<'a> {
    pub(crate) cause: Cause,
    pub(crate) counterparty: Option<AccountId>,
    pub(crate) reference: Option<Reference>,
    pub(crate) memo: Option<&'a Memo>,
}
