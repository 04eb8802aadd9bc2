//! Distributes sequences over the replicas of a model, replaces machines that are lost, adds
//! replicas under load, and releases them when they are idle.

use crate::{
    budget::{UNPAID, is_final, loss_notice},
    fleet::{Fleet, FleetCommand, FleetEvent, SlotId},
    market::{Buyer, MarketTerms, Notifier, PinnedBundle},
    pipeline::{Pipeline, Sequence, StageMachine},
    plan::Plan,
};
use matrixai_answers::PinnedModel;
use matrixai_client::{Error, Result, transfer};
use matrixai_proto::v1;
use matrixai_protocol::{Hash, philox::Draw, sha256, spec::E6};
use matrixai_server::RemoteEvent;
use std::{
    collections::{BTreeMap, VecDeque},
    mem,
    ops::Range,
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{Instant, MissedTickBehavior, interval},
};

const TICK: Duration = Duration::from_millis(100);
/// The time for which sequences must have been waiting before a replica is added.
const CROWDED_FOR: Duration = Duration::from_secs(2);
/// The pause before the next attempt to find a machine, and the time after which the waiting
/// sequences fail instead.
pub(crate) const RETRY_AFTER: Duration = Duration::from_secs(1);
pub(crate) const UNAVAILABLE_MAX: Duration = Duration::from_secs(30);
/// The time without any output after which the awaited machine is replaced, and the time that it
/// may take to load its layers.
const STALLED_AFTER: Duration = Duration::from_secs(300);
pub(crate) const LOADING_MAX: Duration = Duration::from_secs(4 * 3_600);
/// The number of machines that may be lost without a completed answer in between.
pub(crate) const LOSSES_MAX: u32 = 8;

/// The rules by which a router uses machines.
#[derive(Debug, Clone, Copy)]
pub struct RouterSettings {
    /// The maximum number of sequences in a machine's forward pass.
    pub batch: u32,
    pub replicas_max: usize,
    /// The time after which an idle replica is released.
    pub idle: Duration,
    /// The probability with which an answer is checked, in millionths. With 0, none is.
    pub share_e6: u32,
}

/// The state of a router, as its users see it.
#[derive(Debug, Clone, Default)]
struct Status {
    is_ready: bool,
    /// The reason why the waiting sequences have last been failed.
    failure: Option<Error>,
}

#[derive(Debug)]
enum Command {
    Submit(Box<Sequence>),
    Fleet(FleetCommand),
}

/// The handle of a router, which runs as a task of the current runtime.
#[derive(Debug, Clone)]
pub struct Router {
    commands: mpsc::UnboundedSender<Command>,
    status: watch::Receiver<Status>,
}

impl Router {
    /// Starts to rent the plan's machines. The model's files must have been uploaded.
    ///
    /// # Errors
    /// Fails if the bundle cannot be uploaded.
    pub async fn start(
        (buyer, terms, plan): (&Buyer, &MarketTerms, &Plan),
        pinned: &PinnedBundle,
        settings: RouterSettings,
    ) -> Result<Self> {
        let (commands, inbox) = mpsc::unbounded_channel();
        let status = watch::Sender::new(Status::default());
        let (to_fleet, from_fleet) =
            Fleet::start((buyer, terms, plan), pinned, settings.batch).await?;
        let handle = Self { commands, status: status.subscribe() };
        let mut routing = Routing {
            model: (Arc::clone(&pinned.model), buyer.client.cluster_id()),
            stages: plan.placement.stages.clone(),
            settings,
            notify: Arc::clone(&buyer.notify),
            fleet: to_fleet,
            status,
            sampler: Draw::new(&sha256(&[&transfer::random()?]), 0),
            replicas: BTreeMap::new(),
            replicas_made: 0,
            waiting: VecDeque::new(),
            crowded_since: None,
            losses: 0,
        };
        routing.add_replica();
        tokio::spawn(routing.run(inbox, from_fleet));
        Ok(handle)
    }

    /// Starts a sequence, whose receipts `keep` gets before its end is announced. Dropping the
    /// receiver cancels the sequence.
    pub(crate) fn submit(
        &self,
        request: v1::InferenceRequest,
        keep: impl FnOnce(Vec<v1::StageReceipt>) + Send + 'static,
    ) -> mpsc::UnboundedReceiver<RemoteEvent> {
        let (events, receiver) = mpsc::unbounded_channel();
        let sequence =
            Sequence { request, delivered: v1::Answer::default(), events, keep: Box::new(keep) };
        // If the router has closed, so has the returned channel.
        self.commands.send(Command::Submit(Box::new(sequence))).ok();
        receiver
    }

    /// Waits until a replica has loaded the model.
    ///
    /// # Errors
    /// Fails if no machine could be rented, or none could load the model.
    pub async fn ready(&self) -> Result<()> {
        self.until(|status| status.is_ready || status.failure.is_some()).await.map_or(Ok(()), Err)
    }

    /// Waits until the router has had to fail sequences, and returns the reason.
    pub(crate) async fn failure(&self) -> Error {
        self.until(|status| status.failure.is_some()).await.unwrap_or_else(closed)
    }

    /// Waits until no machine is left, and either the money is spent or the model is withdrawn.
    pub async fn exhausted(&self) -> Error {
        let is_spent = |status: &Status| status.failure.as_ref().is_some_and(is_final);
        self.until(is_spent).await.unwrap_or_else(closed)
    }

    async fn until(&self, condition: impl FnMut(&Status) -> bool) -> Option<Error> {
        self.status
            .clone()
            .wait_for(condition)
            .await
            .map_or_else(|_| Some(closed()), |status| status.failure.clone())
    }

    /// Waits until the checks of all answers so far have their verdicts.
    pub async fn settle(&self) {
        let (reply, settled) = oneshot::channel();
        self.commands.send(Command::Fleet(FleetCommand::Settle(reply))).ok();
        settled.await.ok();
    }

    /// Releases all machines, and returns the ids of the router's jobs.
    pub async fn close(&self) -> Vec<Vec<u8>> {
        let (reply, jobs) = oneshot::channel();
        self.commands.send(Command::Fleet(FleetCommand::Close(reply))).ok();
        jobs.await.unwrap_or_default()
    }
}

fn closed() -> Error {
    Error::refused("the machines have been released")
}

#[derive(Debug)]
enum Slot {
    /// The stage has no machine, and one is asked for at this time.
    Vacant(Instant),
    Requested,
    Filled(Server),
}

#[derive(Debug)]
struct Server {
    machine: StageMachine,
    requests: mpsc::UnboundedSender<v1::ServingRequest>,
    /// The number of tokens that the machine's KV cache holds, once it has loaded its layers.
    capacity: Option<u64>,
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
    active_at: Instant,
}

struct Routing {
    model: (Arc<PinnedModel>, Hash),
    stages: Vec<Range<u32>>,
    settings: RouterSettings,
    notify: Notifier,
    fleet: mpsc::UnboundedSender<FleetCommand>,
    status: watch::Sender<Status>,
    /// The secret source of the sample.
    sampler: Draw,
    replicas: BTreeMap<u64, Replica>,
    replicas_made: u64,
    waiting: VecDeque<Sequence>,
    crowded_since: Option<Instant>,
    losses: u32,
}

impl Routing {
    async fn run(
        mut self,
        mut inbox: mpsc::UnboundedReceiver<Command>,
        mut events: mpsc::UnboundedReceiver<FleetEvent>,
    ) {
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                Some(event) = events.recv() => self.on_event(event),
                command = inbox.recv() => match command {
                    Some(Command::Submit(sequence)) => self.waiting.push_back(*sequence),
                    Some(Command::Fleet(close @ FleetCommand::Close(_))) => return self.tell_fleet(close),
                    Some(Command::Fleet(command)) => self.tell_fleet(command),
                    None => return,
                },
                _ = ticks.tick() => self.on_tick(),
            }
            self.dispatch();
        }
    }

    fn tell_fleet(&self, command: FleetCommand) {
        // The fleet outlives the router.
        self.fleet.send(command).ok();
    }

    fn add_replica(&mut self) {
        let now = Instant::now();
        let slots = self.stages.iter().map(|_| Slot::Vacant(now)).collect();
        self.replicas.insert(
            self.replicas_made,
            Replica { slots, pipeline: None, next_id: 0, is_unproven: true, active_at: now },
        );
        self.replicas_made += 1;
    }

    fn remove_replica(&mut self, number: u64) {
        for slot in self.replicas.remove(&number).into_iter().flat_map(|replica| replica.slots) {
            if let Slot::Filled(server) = slot {
                self.tell_fleet(FleetCommand::Release(server.machine.job, false));
            }
        }
    }

    fn slot_of(&self, job: [u8; 20]) -> Option<SlotId> {
        let has_job =
            |slot: &Slot| matches!(slot, Slot::Filled(server) if server.machine.job == job);
        self.replicas
            .iter()
            .find_map(|(number, of)| Some((*number, of.slots.iter().position(has_job)?)))
    }

    fn on_event(&mut self, event: FleetEvent) {
        match event {
            FleetEvent::Provided((number, stage), machine, requests) => {
                match self.replicas.get_mut(&number) {
                    Some(replica) => {
                        replica.slots[stage] =
                            Slot::Filled(Server { machine, requests, capacity: None });
                        replica.active_at = Instant::now();
                    }
                    None => self.tell_fleet(FleetCommand::Release(machine.job, false)),
                }
            }
            FleetEvent::Unavailable((number, stage), error) => {
                let Some(replica) = self.replicas.get_mut(&number) else { return };
                replica.slots[stage] = Slot::Vacant(Instant::now() + RETRY_AFTER);
                if is_final(&error) || replica.active_at.elapsed() > UNAVAILABLE_MAX {
                    self.give_up(number, error);
                }
            }
            FleetEvent::Reply(job, reply) => {
                let Some(slot) = self.slot_of(job) else { return };
                if let Err(reason) = self.on_reply(slot, reply) {
                    self.on_lost(slot, reason);
                }
            }
            FleetEvent::Contradicted => {}
            FleetEvent::Lost(job, reason) => match self.slot_of(job) {
                Some(slot) => self.on_lost(slot, &reason),
                None => self.tell_fleet(FleetCommand::Release(job, true)),
            },
        }
    }

    fn on_reply(
        &mut self,
        (number, stage): SlotId,
        reply: v1::ServingReply,
    ) -> std::result::Result<(), &'static str> {
        let Some(replica) = self.replicas.get_mut(&number) else { return Ok(()) };
        if let Some(pipeline) = &mut replica.pipeline {
            if !reply.outputs.is_empty() {
                replica.active_at = Instant::now();
            }
            let has_receipt = reply.outputs.iter().any(|output| !output.signature.is_empty());
            reply.outputs.into_iter().try_for_each(|output| pipeline.on_output(stage, output))?;
            self.losses = if has_receipt { 0 } else { self.losses };
            return Ok(());
        }
        if let (Slot::Filled(server), 1..) = (&mut replica.slots[stage], reply.loaded_tokens) {
            if reply.loaded_tokens < self.model.0.context as u64 {
                return Err("its KV cache is too small");
            }
            server.capacity = Some(reply.loaded_tokens);
        }
        let loaded = |slot: &Slot| match slot {
            Slot::Filled(server) => Some((server.machine.clone(), server.capacity?)),
            Slot::Vacant(_) | Slot::Requested => None,
        };
        if let Some((stages, capacities)) =
            replica.slots.iter().map(loaded).collect::<Option<(Vec<_>, Vec<u64>)>>()
        {
            let limits = (capacities.into_iter().min().unwrap_or(0), self.settings.batch as usize);
            replica.pipeline =
                Some(Pipeline::new(self.model.clone(), stages, limits, replica.next_id));
            (replica.is_unproven, replica.active_at) = (true, Instant::now());
            self.status.send_replace(Status { is_ready: true, failure: None });
        }
        Ok(())
    }

    /// Replaces a machine. The sequences of its pipeline continue wherever there is room first.
    fn on_lost(&mut self, (number, stage): SlotId, reason: &str) {
        let Some(replica) = self.replicas.get_mut(&number) else { return };
        let mut interrupted = Vec::new();
        if let Some(pipeline) = &mut replica.pipeline {
            (interrupted, replica.next_id) = pipeline.interrupt();
        }
        replica.flush(&self.fleet, &mut self.waiting);
        interrupted.into_iter().rev().for_each(|sequence| self.waiting.push_front(sequence));
        (replica.pipeline, replica.active_at) = (None, Instant::now());
        let Slot::Filled(server) =
            mem::replace(&mut replica.slots[stage], Slot::Vacant(Instant::now()))
        else {
            return;
        };
        (self.notify)(&loss_notice(&server.machine.id, reason));
        self.tell_fleet(FleetCommand::Release(server.machine.job, reason != UNPAID));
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
        self.crowded_since = Some(Instant::now() + UNAVAILABLE_MAX);
        if self.replicas.is_empty() {
            self.waiting.drain(..).for_each(|sequence| sequence.fail(error.message()));
            self.status.send_replace(Status { is_ready: false, failure: Some(error) });
        }
    }

    fn on_tick(&mut self) {
        self.waiting.retain(|sequence| !sequence.events.is_closed());
        let (now, mut stalled, mut idle) = (Instant::now(), Vec::new(), Vec::new());
        for (number, replica) in &mut self.replicas {
            let quiet = now - replica.active_at;
            replica.pipeline.iter_mut().for_each(Pipeline::cancel_abandoned);
            let is_loading =
                |slot: &Slot| matches!(slot, Slot::Filled(Server { capacity: None, .. }));
            let awaited = match &replica.pipeline {
                Some(pipeline) if pipeline.is_idle() => {
                    idle.extend((quiet > self.settings.idle).then_some(*number));
                    None
                }
                Some(pipeline) => pipeline.awaited_stage().filter(|_| quiet > STALLED_AFTER),
                None => replica.slots.iter().position(is_loading).filter(|_| quiet > LOADING_MAX),
            };
            stalled.extend(awaited.map(|stage| (*number, stage)));
            for (stage, slot) in replica.slots.iter_mut().enumerate() {
                if matches!(slot, Slot::Vacant(at) if *at <= now) {
                    *slot = Slot::Requested;
                    self.fleet
                        .send(FleetCommand::Provide((*number, stage), self.stages[stage].clone()))
                        .ok();
                }
            }
        }
        stalled.into_iter().for_each(|slot| self.on_lost(slot, "it makes no progress"));
        idle.into_iter().for_each(|number| self.remove_replica(number));
        let are_all_ready = self.replicas.values().all(|replica| replica.pipeline.is_some());
        self.crowded_since =
            self.crowded_since.or(Some(now)).filter(|_| are_all_ready && !self.waiting.is_empty());
        let is_crowded = self.crowded_since.is_some_and(|since| now > since + CROWDED_FOR);
        if !self.waiting.is_empty() && self.replicas.is_empty()
            || is_crowded && self.replicas.len() < self.settings.replicas_max
        {
            self.add_replica();
        }
    }

    /// Admits waiting sequences, and sends the machines their input. The oldest replica is filled
    /// first, so that the others become idle when the load falls.
    fn dispatch(&mut self) {
        for replica in self.replicas.values_mut() {
            while let Some(pipeline) = &mut replica.pipeline
                && self.waiting.front().is_some_and(|sequence| pipeline.has_room(sequence))
                && let Some(sequence) = self.waiting.pop_front()
            {
                let share_e6 = u64::from(self.settings.share_e6);
                let is_first = mem::take(&mut replica.is_unproven) && share_e6 > 0;
                pipeline.admit(sequence, is_first || self.sampler.below(E6.into()) < share_e6);
                replica.active_at = Instant::now();
            }
            replica.flush(&self.fleet, &mut self.waiting);
        }
    }
}

impl Replica {
    /// Passes on everything that the pipeline has produced.
    fn flush(
        &mut self,
        fleet: &mpsc::UnboundedSender<FleetCommand>,
        waiting: &mut VecDeque<Sequence>,
    ) {
        let Some(pipeline) = &mut self.pipeline else { return };
        for (outbox, slot) in pipeline.outboxes.iter_mut().zip(&self.slots) {
            if let (Slot::Filled(server), false) = (slot, outbox.is_empty()) {
                // A link that has ended reports that itself.
                server
                    .requests
                    .send(v1::ServingRequest { load: None, inputs: mem::take(outbox) })
                    .ok();
            }
        }
        pipeline.samples.drain(..).for_each(|sample| drop(fleet.send(FleetCommand::Check(sample))));
        pipeline.preempted.drain(..).for_each(|sequence| waiting.push_front(sequence));
    }
}
