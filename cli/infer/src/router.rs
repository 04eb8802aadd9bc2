//! Runs the decisions of `routing` as a task, which connects them to the clock, the fleet and its links.

use crate::{
    budget::is_final,
    fleet::{Fleet, FleetCommand, FleetEvent, FleetHandle},
    fleet_plan::FleetPlan,
    fleet_store::{FleetStatus, FleetStore},
    market::{Buyer, MarketTerms, Notifier, PinnedBundle},
    pipeline::Sequence,
    routing::{ReplicaCounts, RouterSettings, Routing, RoutingAction, RoutingEvent},
};
use matrixai_client::{Error, Result, transfer};
use matrixai_proto::v1;
use matrixai_protocol::sha256;
use matrixai_server::RemoteEvent;
use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{Instant, MissedTickBehavior, interval},
};

const TICK: Duration = Duration::from_millis(100);

/// The state of a router, as its users see it.
#[derive(Debug, Clone, Default)]
pub struct RouterStatus {
    pub replicas: ReplicaCounts,
    /// The reason why the waiting sequences have last been failed, until a replica is ready or the reason
    /// has expired.
    pub failure: Option<Error>,
}

#[derive(Debug)]
enum Command {
    Route(RoutingEvent),
    Fleet(FleetCommand),
}

/// The handle of a router, which runs as a task of the current runtime.
#[derive(Debug, Clone)]
pub struct Router {
    commands: mpsc::UnboundedSender<Command>,
    status: watch::Receiver<RouterStatus>,
    /// The status of the fleet, once the router has started.
    fleet_status: Arc<OnceLock<watch::Receiver<FleetStatus>>>,
    has_daily_budget: bool,
}

/// A router that has not started yet, and whose requests are queued. They fail if it is dropped.
#[derive(Debug)]
pub struct PendingRouter {
    inbox: mpsc::UnboundedReceiver<Command>,
    status: watch::Sender<RouterStatus>,
    fleet_status: Arc<OnceLock<watch::Receiver<FleetStatus>>>,
}

impl PendingRouter {
    /// Starts the router, as described for [`Router::start`].
    ///
    /// # Errors
    /// Fails if the bundle cannot be uploaded, or the store cannot be read.
    pub async fn start(
        self,
        (buyer, terms, plan): (&Buyer, &MarketTerms, &FleetPlan),
        pinned: &PinnedBundle,
        settings: RouterSettings,
        store: Option<FleetStore>,
    ) -> Result<()> {
        let Self { inbox, status, fleet_status } = self;
        let seed = sha256(&[&transfer::random()?]);
        let fleet =
            Fleet::start((buyer, terms, plan), pinned, settings.batch, store.clone()).await?;
        fleet_status.get_or_init(|| fleet.status.clone());
        let replicas =
            if store.is_some() { fleet.taken_over.div_ceil(plan.stages.len()) } else { 1 };
        let model = (Arc::clone(&pinned.model), buyer.client.cluster_id());
        let routing = Routing::new(model, plan.stages.clone(), (settings, replicas), &seed);
        let task = RouterTask {
            routing,
            fleet,
            links: BTreeMap::new(),
            store,
            notify: Arc::clone(&buyer.notify),
            status,
        };
        tokio::spawn(task.run(inbox));
        Ok(())
    }
}

impl Router {
    /// Starts to rent the plan's machines. The model's files must have been uploaded. With a `store`, the
    /// budget is renewed every day, and the router continues where the last one with that store has stopped.
    ///
    /// # Errors
    /// Fails if the bundle cannot be uploaded, or the store cannot be read.
    pub async fn start(
        (buyer, terms, plan): (&Buyer, &MarketTerms, &FleetPlan),
        pinned: &PinnedBundle,
        settings: RouterSettings,
        store: Option<FleetStore>,
    ) -> Result<Self> {
        let (router, pending) = Self::pending(store.is_some());
        pending.start((buyer, terms, plan), pinned, settings, store).await?;
        Ok(router)
    }

    /// Returns a router that accepts requests at once, and the value that starts it later. A router with
    /// a daily budget must be started with a store.
    #[must_use]
    pub fn pending(has_daily_budget: bool) -> (Self, PendingRouter) {
        let (commands, inbox) = mpsc::unbounded_channel();
        let status = watch::Sender::new(RouterStatus::default());
        let fleet_status = Arc::new(OnceLock::new());
        let router = Self {
            commands,
            status: status.subscribe(),
            fleet_status: Arc::clone(&fleet_status),
            has_daily_budget,
        };
        (router, PendingRouter { inbox, status, fleet_status })
    }

    /// Starts a sequence, whose receipts `keep` gets before its end is announced. Dropping the
    /// receiver cancels the sequence.
    pub(crate) fn submit(
        &self,
        tenant: u64,
        request: v1::InferenceRequest,
        keep: impl FnOnce(Vec<v1::StageReceipt>) + Send + 'static,
    ) -> mpsc::UnboundedReceiver<RemoteEvent> {
        let (events, receiver) = mpsc::unbounded_channel();
        let sequence = Sequence {
            request,
            tenant,
            delivered: v1::Answer::default(),
            events,
            keep: Box::new(keep),
        };
        // If the router has closed, so has the returned channel.
        self.commands.send(Command::Route(RoutingEvent::Submitted(Box::new(sequence)))).ok();
        receiver
    }

    /// Changes the budget, in minor units, and the rules for replicas.
    pub fn adjust(&self, budget: u128, settings: RouterSettings) {
        self.commands.send(Command::Fleet(FleetCommand::SetBudget(budget))).ok();
        self.commands.send(Command::Route(RoutingEvent::Adjusted(settings))).ok();
    }

    #[must_use]
    pub fn status(&self) -> (RouterStatus, FleetStatus) {
        let fleet = self.fleet_status.get().map(|status| status.borrow().clone());
        (self.status.borrow().clone(), fleet.unwrap_or_default())
    }

    /// Returns whether no replica is left, and none can be paid before the next day.
    pub(crate) fn is_spent_for_today(&self) -> bool {
        self.has_daily_budget
            && self.status.borrow().replicas.ready == 0
            && self.fleet_status.get().is_some_and(|status| status.borrow().is_spent)
    }

    /// Waits until a replica has loaded the model.
    ///
    /// # Errors
    /// Fails if no machine could be rented, or none could load the model.
    pub async fn ready(&self) -> Result<()> {
        self.until(|status| status.replicas.ready > 0 || status.failure.is_some())
            .await
            .map_or(Ok(()), Err)
    }

    /// Waits until the router has had to fail sequences, and returns the reason.
    pub(crate) async fn failure(&self) -> Error {
        self.until(|status| status.failure.is_some()).await.unwrap_or_else(closed)
    }

    /// Waits until no machine is left, and either the money is spent or the model is withdrawn.
    pub async fn exhausted(&self) -> Error {
        let is_spent = |status: &RouterStatus| status.failure.as_ref().is_some_and(is_final);
        self.until(is_spent).await.unwrap_or_else(closed)
    }

    async fn until(&self, condition: impl FnMut(&RouterStatus) -> bool) -> Option<Error> {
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

struct RouterTask {
    routing: Routing,
    fleet: FleetHandle,
    /// The stream to the machine of each job.
    links: BTreeMap<[u8; 20], mpsc::UnboundedSender<v1::ServingRequest>>,
    store: Option<FleetStore>,
    notify: Notifier,
    status: watch::Sender<RouterStatus>,
}

impl RouterTask {
    async fn run(mut self, mut inbox: mpsc::UnboundedReceiver<Command>) {
        let (started, mut ticks) = (Instant::now(), interval(TICK));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let event = tokio::select! {
                Some(event) = self.fleet.events.recv() => match event {
                    FleetEvent::Provided(slot, machine, requests) => {
                        self.links.insert(machine.job, requests);
                        RoutingEvent::Provided(slot, machine)
                    }
                    FleetEvent::Unavailable(slot, error) => RoutingEvent::Unavailable(slot, error),
                    FleetEvent::Reply(job, reply) => RoutingEvent::Reply(job, reply),
                    FleetEvent::Lost(job, reason) => RoutingEvent::Lost(job, reason),
                    FleetEvent::Contradicted => continue,
                },
                command = inbox.recv() => match command {
                    Some(Command::Route(event)) => event,
                    Some(Command::Fleet(close @ FleetCommand::Close(_))) => return self.tell_fleet(close),
                    Some(Command::Fleet(command)) => {
                        self.tell_fleet(command);
                        continue;
                    }
                    None => return,
                },
                _ = ticks.tick() => RoutingEvent::Tick,
            };
            self.routing
                .handle(started.elapsed(), event)
                .into_iter()
                .for_each(|action| self.perform(action));
            self.status.send_if_modified(|status| {
                let (replicas, failure) = (self.routing.counts(), &self.routing.failure);
                let is_new = replicas.ready != status.replicas.ready
                    || failure.as_ref().map(Error::name)
                        != status.failure.as_ref().map(Error::name);
                *status = RouterStatus { replicas, failure: failure.clone() };
                is_new
            });
        }
    }

    fn perform(&mut self, action: RoutingAction) {
        match action {
            RoutingAction::Provide(slot, layers) => {
                self.tell_fleet(FleetCommand::Provide(slot, layers))
            }
            RoutingAction::Release(job, has_failed) => {
                self.links.remove(&job);
                self.tell_fleet(FleetCommand::Release(job, has_failed));
            }
            RoutingAction::Send(job, inputs) => {
                // A link that has ended reports that itself.
                self.links
                    .get(&job)
                    .and_then(|link| link.send(v1::ServingRequest { load: None, inputs }).ok());
            }
            RoutingAction::Check(sample) => {
                // The fleet may be waiting for the cluster, so the sample is saved here.
                self.store.iter().for_each(|store| store.keep_sample(&sample));
                self.tell_fleet(FleetCommand::Check(sample));
            }
            RoutingAction::Complete(completion) => completion.deliver(),
            RoutingAction::Notify(text) => (self.notify)(&text),
        }
    }

    fn tell_fleet(&self, command: FleetCommand) {
        // The fleet outlives the router.
        self.fleet.commands.send(command).ok();
    }
}
