//! The decisions of a router: it distributes sequences over the replicas of a model, replaces machines
//! that are lost, adds replicas under load, and releases them when they are idle.
//!
//! This module does no I/O and reads no clock. It takes events with the time since the router's start,
//! and returns actions.

use crate::{
    budget::{UNPAID, is_final, loss_notice},
    pipeline::{Completion, Pipeline, Sample, Sequence, StageMachine},
};
use matrixai_answers::PinnedModel;
use matrixai_client::{Error, rpc::is_denied};
use matrixai_proto::v1;
use matrixai_protocol::{Hash, philox::Draw, spec::E6};
use matrixai_server::RemoteEvent;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, VecDeque},
    mem,
    ops::Range,
    sync::Arc,
    time::Duration,
};

/// The time for which sequences must have been waiting before a replica is added.
const CROWDED_FOR: Duration = Duration::from_secs(2);
/// The pause before the next attempt to find a machine, and the time after which the waiting
/// sequences fail instead.
pub(crate) const RETRY_AFTER: Duration = Duration::from_secs(1);
pub(crate) const UNAVAILABLE_MAX: Duration = Duration::from_secs(30);
/// The time after which a failure is forgotten if no machine is wanted, because nothing then finds out
/// whether its cause persists.
const FAILURE_EXPIRES_AFTER: Duration = Duration::from_secs(60);
/// The time without any output after which the awaited machine is replaced.
const STALLED_AFTER: Duration = Duration::from_secs(300);
/// A machine has that time to load its layers, and the time of downloading the model at this rate, up
/// to the maximum.
const DOWNLOAD_BYTES_PER_S_MIN: u64 = 500_000;
pub(crate) const LOADING_MAX: Duration = Duration::from_secs(4 * 3_600);
/// The number of machines that may be lost without a completed answer in between.
pub(crate) const LOSSES_MAX: u32 = 8;

/// A replica's number and the number of one of its stages.
pub(crate) type SlotId = (u64, usize);

/// The rules by which a router uses machines.
#[derive(Debug, Clone, Copy)]
pub struct RouterSettings {
    /// The maximum number of sequences in a machine's forward pass.
    pub batch: u32,
    /// The number of replicas that are kept even without requests.
    pub replicas_min: usize,
    pub replicas_max: usize,
    /// The time after which an idle replica is released.
    pub idle: Duration,
    /// The probability with which an answer is checked, in millionths. With 0, none is.
    pub share_e6: u32,
}

/// The numbers of a router's replicas, and of its sequences.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaCounts {
    pub ready: usize,
    /// The replicas that are waiting for a machine, or whose machines are loading the model.
    pub starting: usize,
    pub running_sequences: usize,
    pub waiting_sequences: usize,
}

#[derive(Debug)]
pub(crate) enum RoutingEvent {
    Submitted(Box<Sequence>),
    Provided(SlotId, StageMachine),
    Unavailable(SlotId, Error),
    Reply([u8; 20], v1::ServingReply),
    /// A job's machine is lost, for this reason.
    Lost([u8; 20], String),
    Adjusted(RouterSettings),
    Tick,
}

#[derive(Debug)]
pub(crate) enum RoutingAction {
    /// Asks for a machine that runs these layers.
    Provide(SlotId, Range<u32>),
    /// Ends a machine's job. The flag says whether the machine has failed.
    Release([u8; 20], bool),
    Send([u8; 20], Vec<v1::SequenceInput>),
    Check(Sample),
    /// Ends an answer. This follows the answer's `Check`, so that no crash can lose the sample of an
    /// answer that its recipient has accepted.
    Complete(Box<Completion>),
    Notify(String),
}

#[derive(Debug)]
enum Slot {
    /// The stage has no machine, and one is asked for at this time.
    Vacant(Duration),
    Requested,
    /// The stage's machine, with the number of tokens that its KV cache holds once it has loaded its layers.
    Filled(StageMachine, Option<u64>),
}

#[derive(Debug)]
struct Replica {
    slots: Vec<Slot>,
    /// The pipeline, while all stages are loaded.
    pipeline: Option<Pipeline>,
    next_id: u64,
    /// Whether the next sequence is the first one on some machine, and is therefore checked.
    is_unproven: bool,
    /// The time of the last input or output, or else of the last change of a machine.
    active_at: Duration,
    /// The time for which the pipeline has had sequences since its last output. New sequences do not reset
    /// it, or clients that give up and try again would keep a hung machine rented.
    silent_for: Duration,
}

pub(crate) struct Routing {
    model: (Arc<PinnedModel>, Hash),
    stages: Vec<Range<u32>>,
    settings: RouterSettings,
    /// The secret source of the sample.
    sampler: Draw,
    now: Duration,
    ticked_at: Duration,
    actions: Vec<RoutingAction>,
    replicas: BTreeMap<u64, Replica>,
    replicas_made: u64,
    waiting: VecDeque<Sequence>,
    crowded_since: Option<Duration>,
    /// The time until which a replica is added only if sequences are waiting and there is none.
    paused_until: Duration,
    losses: u32,
    /// The reason why the waiting sequences have last been failed, until a replica is ready or the reason
    /// has expired.
    pub(crate) failure: Option<Error>,
    failed_at: Duration,
}

impl Routing {
    /// Creates a router for a model in a cluster, which begins with this many replicas.
    pub(crate) fn new(
        model: (Arc<PinnedModel>, Hash),
        stages: Vec<Range<u32>>,
        (settings, replicas): (RouterSettings, usize),
        seed: &Hash,
    ) -> Self {
        let mut routing = Self {
            model,
            stages,
            settings,
            sampler: Draw::new(seed, 0),
            now: Duration::ZERO,
            ticked_at: Duration::ZERO,
            actions: Vec::new(),
            replicas: BTreeMap::new(),
            replicas_made: 0,
            waiting: VecDeque::new(),
            crowded_since: None,
            paused_until: Duration::ZERO,
            losses: 0,
            failure: None,
            failed_at: Duration::ZERO,
        };
        (0..replicas.max(settings.replicas_min).min(settings.replicas_max))
            .for_each(|_| routing.add_replica());
        routing
    }

    pub(crate) fn handle(&mut self, now: Duration, event: RoutingEvent) -> Vec<RoutingAction> {
        self.now = now;
        match event {
            RoutingEvent::Submitted(sequence) => self.waiting.push_back(*sequence),
            RoutingEvent::Provided((number, stage), machine) => {
                match self.replicas.get_mut(&number) {
                    Some(replica) => {
                        (replica.slots[stage], replica.active_at) =
                            (Slot::Filled(machine, None), now)
                    }
                    None => self.actions.push(RoutingAction::Release(machine.job, false)),
                }
            }
            RoutingEvent::Unavailable((number, stage), error) => {
                if let Some(replica) = self.replicas.get_mut(&number) {
                    replica.slots[stage] = Slot::Vacant(now + RETRY_AFTER);
                    // A key can be renewed, so the next sequence causes a new attempt.
                    let would_recur = is_final(&error) || is_denied(&error);
                    if would_recur || now - replica.active_at > UNAVAILABLE_MAX {
                        self.give_up(number, error);
                    }
                }
            }
            RoutingEvent::Reply(job, reply) => {
                if let Some(slot) = self.slot_of(job)
                    && let Err(reason) = self.on_reply(slot, reply)
                {
                    self.on_lost(slot, reason);
                }
            }
            RoutingEvent::Lost(job, reason) => match self.slot_of(job) {
                Some(slot) => self.on_lost(slot, &reason),
                None => self.actions.push(RoutingAction::Release(job, true)),
            },
            RoutingEvent::Adjusted(settings) => {
                (self.settings, self.paused_until) = (settings, now)
            }
            RoutingEvent::Tick => self.on_tick(),
        }
        self.dispatch();
        mem::take(&mut self.actions)
    }

    pub(crate) fn counts(&self) -> ReplicaCounts {
        let pipelines = || self.replicas.values().flat_map(|replica| &replica.pipeline);
        ReplicaCounts {
            ready: pipelines().count(),
            starting: self.replicas.len() - pipelines().count(),
            running_sequences: pipelines().map(|pipeline| pipeline.tenants().count()).sum(),
            waiting_sequences: self.waiting.len(),
        }
    }

    fn add_replica(&mut self) {
        let slots = self.stages.iter().map(|_| Slot::Vacant(self.now)).collect();
        self.replicas.insert(
            self.replicas_made,
            Replica {
                slots,
                pipeline: None,
                next_id: 0,
                is_unproven: true,
                active_at: self.now,
                silent_for: Duration::ZERO,
            },
        );
        self.replicas_made += 1;
    }

    fn remove_replica(&mut self, number: u64) {
        self.interrupt(number);
        for slot in self.replicas.remove(&number).into_iter().flat_map(|replica| replica.slots) {
            if let Slot::Filled(machine, _) = slot {
                self.actions.push(RoutingAction::Release(machine.job, false));
            }
        }
    }

    /// Dissolves a replica's pipeline. Its sequences continue wherever there is room first.
    fn interrupt(&mut self, number: u64) {
        let Some(replica) = self.replicas.get_mut(&number) else { return };
        let mut interrupted = Vec::new();
        if let Some(pipeline) = &mut replica.pipeline {
            (interrupted, replica.next_id) = pipeline.interrupt();
        }
        replica.flush(&mut self.actions, &mut self.waiting);
        interrupted.into_iter().rev().for_each(|sequence| self.waiting.push_front(sequence));
        (replica.pipeline, replica.active_at, replica.silent_for) =
            (None, self.now, Duration::ZERO);
    }

    fn slot_of(&self, job: [u8; 20]) -> Option<SlotId> {
        let has_job = |slot: &Slot| matches!(slot, Slot::Filled(machine, _) if machine.job == job);
        self.replicas
            .iter()
            .find_map(|(number, of)| Some((*number, of.slots.iter().position(has_job)?)))
    }

    fn on_reply(
        &mut self,
        (number, stage): SlotId,
        reply: v1::ServingReply,
    ) -> Result<(), &'static str> {
        let Some(replica) = self.replicas.get_mut(&number) else { return Ok(()) };
        if let Some(pipeline) = &mut replica.pipeline {
            if !reply.outputs.is_empty() {
                (replica.active_at, replica.silent_for) = (self.now, Duration::ZERO);
            }
            let has_receipt = reply.outputs.iter().any(|output| !output.signature.is_empty());
            reply.outputs.into_iter().try_for_each(|output| pipeline.on_output(stage, output))?;
            self.losses = if has_receipt { 0 } else { self.losses };
            return Ok(());
        }
        if let (Slot::Filled(_, capacity), 1..) = (&mut replica.slots[stage], reply.loaded_tokens) {
            if reply.loaded_tokens < self.model.0.context as u64 {
                return Err("its KV cache is too small");
            }
            *capacity = Some(reply.loaded_tokens);
        }
        let loaded = |slot: &Slot| match slot {
            Slot::Filled(machine, capacity) => Some((machine.clone(), (*capacity)?)),
            Slot::Vacant(_) | Slot::Requested => None,
        };
        if let Some((stages, capacities)) =
            replica.slots.iter().map(loaded).collect::<Option<(Vec<_>, Vec<u64>)>>()
        {
            let limits = (capacities.as_slice(), self.settings.batch as usize);
            replica.pipeline =
                Some(Pipeline::new(self.model.clone(), stages, limits, replica.next_id));
            (replica.is_unproven, replica.active_at, self.failure) = (true, self.now, None);
        }
        Ok(())
    }

    /// Replaces a machine.
    fn on_lost(&mut self, (number, stage): SlotId, reason: &str) {
        self.interrupt(number);
        let vacate =
            |replica: &mut Replica| mem::replace(&mut replica.slots[stage], Slot::Vacant(self.now));
        let Some(Slot::Filled(machine, _)) = self.replicas.get_mut(&number).map(vacate) else {
            return;
        };
        self.actions.push(RoutingAction::Notify(loss_notice(&machine.id, reason)));
        self.actions.push(RoutingAction::Release(machine.job, reason != UNPAID));
        self.losses += u32::from(reason != UNPAID);
        if self.losses >= LOSSES_MAX {
            self.losses = 0;
            let text = format!(
                "{LOSSES_MAX} machines in a row have failed, the last one because {reason}"
            );
            self.give_up(number, Error::refused(text).named("machines_failed"));
        }
    }

    /// Removes a replica that cannot be completed, and fails the waiting sequences if it is the
    /// last.
    fn give_up(&mut self, number: u64, error: Error) {
        self.remove_replica(number);
        self.paused_until = self.now + UNAVAILABLE_MAX;
        if self.replicas.is_empty() {
            // A server's clients would mistake the cluster's wording for a refusal of their API key.
            let reason = match is_denied(&error) {
                true => format!(
                    "the cluster no longer accepts the key that pays for this model ({}), so its \
                     operator must renew or replace that key",
                    error.name()
                ),
                false => error.message().to_owned(),
            };
            for sequence in self.waiting.drain(..) {
                // The recipient may have left.
                sequence.events.send(RemoteEvent::Unavailable(reason.clone())).ok();
            }
            (self.failure, self.failed_at) = (Some(error), self.now);
        }
    }

    fn on_tick(&mut self) {
        self.waiting.retain(|sequence| !sequence.events.is_closed());
        let (now, mut stalled, mut idle) = (self.now, Vec::new(), Vec::new());
        // A buyer that was suspended has not been waiting for that long.
        let elapsed = (now - mem::replace(&mut self.ticked_at, now)).min(UNAVAILABLE_MAX);
        let bytes: u64 = self.model.0.weights.files.iter().map(|file| file.bytes).sum();
        let loading_max =
            LOADING_MAX.min(STALLED_AFTER + Duration::from_secs(bytes / DOWNLOAD_BYTES_PER_S_MIN));
        for (number, replica) in &mut self.replicas {
            let quiet = now - replica.active_at;
            replica.pipeline.iter_mut().for_each(Pipeline::cancel_abandoned);
            let is_loading = |slot: &Slot| matches!(slot, Slot::Filled(_, None));
            let awaited = match &replica.pipeline {
                Some(pipeline) if pipeline.is_idle() => {
                    idle.extend((quiet > self.settings.idle).then_some(*number));
                    None
                }
                Some(pipeline) => {
                    replica.silent_for += elapsed;
                    pipeline.awaited_stage().filter(|_| replica.silent_for > STALLED_AFTER)
                }
                None => replica.slots.iter().position(is_loading).filter(|_| quiet > loading_max),
            };
            stalled.extend(awaited.map(|stage| (*number, stage)));
        }
        stalled.into_iter().for_each(|slot| self.on_lost(slot, "it makes no progress"));
        self.scale(idle);
        let wants_machine = self.settings.replicas_min > 0 || !self.replicas.is_empty();
        if !wants_machine && now > self.failed_at + FAILURE_EXPIRES_AFTER {
            // A listing that was withdrawn does not return.
            self.failure.take_if(|error| error.name() != "listing_withdrawn");
        }
        for (number, replica) in &mut self.replicas {
            for (stage, slot) in replica.slots.iter_mut().enumerate() {
                if matches!(slot, Slot::Vacant(at) if *at <= now) {
                    *slot = Slot::Requested;
                    self.actions
                        .push(RoutingAction::Provide((*number, stage), self.stages[stage].clone()));
                }
            }
        }
    }

    /// Releases the newest replicas that are idle or beyond the maximum, and adds one if that is due.
    fn scale(&mut self, mut idle: Vec<u64>) {
        let (RouterSettings { replicas_min, replicas_max, .. }, now) = (self.settings, self.now);
        while let Some(newest) =
            self.replicas.keys().nth(replicas_max).and(self.replicas.keys().next_back().copied())
        {
            self.remove_replica(newest);
        }
        while self.counts().ready > replicas_min
            && let Some(number) = idle.pop()
        {
            self.remove_replica(number);
        }
        let is_waiting = self.counts().starting == 0 && !self.waiting.is_empty();
        self.crowded_since = self.crowded_since.or(Some(now)).filter(|_| is_waiting);
        let is_crowded = self.crowded_since.is_some_and(|since| now > since + CROWDED_FOR);
        let wanted = if is_crowded { replicas_max } else { replicas_min };
        if !self.waiting.is_empty() && self.replicas.is_empty()
            || self.replicas.len() < wanted && now >= self.paused_until
        {
            self.add_replica();
        }
    }

    /// Admits waiting sequences, and sends the machines their input. The tenant with the fewest running
    /// sequences goes first. The oldest replica is filled first, so that the others become idle when the
    /// load falls.
    fn dispatch(&mut self) {
        let mut running = BTreeMap::<u64, usize>::new();
        let pipelines = self
            .replicas
            .values()
            .flat_map(|replica| &replica.pipeline)
            .filter(|_| !self.waiting.is_empty());
        pipelines
            .flat_map(Pipeline::tenants)
            .for_each(|tenant| *running.entry(tenant).or_default() += 1);
        while let Some(next) =
            (0..self.waiting.len()).min_by_key(|index| running.get(&self.waiting[*index].tenant))
        {
            let with_room = |may_overfill| {
                let fits =
                    |pipeline: &Pipeline| pipeline.has_room(&self.waiting[next], may_overfill);
                self.replicas
                    .iter()
                    .find(|(_, replica)| replica.pipeline.as_ref().is_some_and(fits))
                    .map(|(number, _)| *number)
            };
            let chosen = with_room(false).or_else(|| with_room(true));
            let Some(replica) = chosen.and_then(|number| self.replicas.get_mut(&number)) else {
                break;
            };
            let Some((pipeline, sequence)) =
                replica.pipeline.as_mut().zip(self.waiting.remove(next))
            else {
                break;
            };
            *running.entry(sequence.tenant).or_default() += 1;
            let share_e6 = u64::from(self.settings.share_e6);
            let is_first = mem::take(&mut replica.is_unproven) && share_e6 > 0;
            pipeline.admit(sequence, is_first || self.sampler.below(E6.into()) < share_e6);
            replica.active_at = self.now;
        }
        self.replicas
            .values_mut()
            .for_each(|replica| replica.flush(&mut self.actions, &mut self.waiting));
    }
}

impl Replica {
    /// Passes on everything that the pipeline has produced.
    fn flush(&mut self, actions: &mut Vec<RoutingAction>, waiting: &mut VecDeque<Sequence>) {
        let Some(pipeline) = &mut self.pipeline else { return };
        for (outbox, slot) in pipeline.outboxes.iter_mut().zip(&self.slots) {
            if let (Slot::Filled(machine, _), false) = (slot, outbox.is_empty()) {
                actions.push(RoutingAction::Send(machine.job, mem::take(outbox)));
            }
        }
        actions.extend(pipeline.samples.drain(..).map(RoutingAction::Check));
        actions.extend(pipeline.completions.drain(..).map(Box::new).map(RoutingAction::Complete));
        pipeline.preempted.drain(..).for_each(|sequence| waiting.push_front(sequence));
    }
}
