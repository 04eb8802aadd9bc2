//! Rents, renews and releases the machines of a router within its budget, and has samples of their
//! answers checked. This is the slow side of the router, so no token waits for the ledger.
//!
//! Each machine has a job of its own, whose only task serves the model. A fleet with a store saves its
//! state after every change, and takes its rentals over again after a restart.

mod checks;
mod spending;

use crate::{
    allowance::Allowance,
    budget::{self, Budget},
    fleet_plan::FleetPlan,
    fleet_store::{CheckRecord, FleetRecord, FleetStatus, FleetStore, Rental},
    link,
    market::{Buyer, Candidate, MarketTerms, PinnedBundle},
    pipeline::{Sample, StageMachine},
    rentals::{
        RENEWAL_INTERVAL, Rentals, UPLOAD_TRUSTED_FOR, find_job, job_id, no_machines, now_ms,
    },
    routing::SlotId,
};
use matrixai_client::{Error, ErrorKind, JobState, Result, rpc::is_denied};
use matrixai_proto::v1;
use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    rc::Rc,
    time::Duration,
};
use tokio::{
    runtime::Handle,
    sync::{mpsc, oneshot, watch},
    task::LocalSet,
    time::{Instant, MissedTickBehavior, interval, sleep},
};

const TICK: Duration = Duration::from_millis(250);
/// The time for which the last reports of tokens and the final costs are awaited when the fleet closes.
const SETTLEMENT_TIMEOUT: Duration = Duration::from_secs(20);
/// The time after a restart for which the earlier rentals are kept, so that the router can ask for them.
const TAKEOVER_TIME: Duration = Duration::from_secs(5);

type Requests = mpsc::UnboundedSender<v1::ServingRequest>;

#[derive(Debug)]
pub(crate) enum FleetCommand {
    /// Asks for a machine that runs these layers.
    Provide(SlotId, Range<u32>),
    /// Ends a machine's job. The flag says whether the machine has failed.
    Release([u8; 20], bool),
    Check(Sample),
    SetBudget(u128),
    /// Asks for a reply once all checks so far have a verdict.
    Settle(oneshot::Sender<()>),
    /// Ends all jobs, and asks for their ids, which a fleet with a store does not collect.
    Close(oneshot::Sender<Vec<Vec<u8>>>),
}

#[derive(Debug)]
pub(crate) enum FleetEvent {
    Provided(SlotId, StageMachine, Requests),
    Unavailable(SlotId, Error),
    Reply([u8; 20], v1::ServingReply),
    /// A job's machine is lost, for this reason.
    Lost([u8; 20], String),
    /// A check has contradicted a machine, whose jobs have been reported as lost.
    Contradicted,
}

/// The channels of a running fleet, which ends when `commands` is dropped.
#[derive(Debug)]
pub(crate) struct FleetHandle {
    pub(crate) commands: mpsc::UnboundedSender<FleetCommand>,
    pub(crate) events: mpsc::UnboundedReceiver<FleetEvent>,
    pub(crate) status: watch::Receiver<FleetStatus>,
    /// The number of machines that served before a restart and are still rented.
    pub(crate) taken_over: usize,
}

#[derive(Debug)]
pub(crate) struct Fleet {
    buyer: Buyer,
    terms: MarketTerms,
    plan: FleetPlan,
    pinned: PinnedBundle,
    /// The command that submits a serving job, without its machine, and the time of its upload.
    template: (v1::SubmitArray, Instant),
    batch: u32,
    rentals: Rc<Rentals>,
    /// The highest price per hour of a machine that the fleet has rented.
    price_max: u128,
    events: mpsc::UnboundedSender<FleetEvent>,
    status: watch::Sender<FleetStatus>,
    /// The store, with the record that it has.
    store: Option<(FleetStore, Vec<u8>)>,
    started: Instant,
    open: BTreeMap<[u8; 20], Rental>,
    /// The senders that keep the streams of the rented machines open that serve no replica.
    spare: BTreeMap<[u8; 20], Requests>,
    jobs: Vec<Vec<u8>>,
    budget: Rc<RefCell<Budget>>,
    /// Whether the ledger may have jobs of this fleet that the budget does not list.
    may_have_unknown_jobs: bool,
    /// The machines that have failed, which are rented again only if there is no other.
    failed: BTreeSet<Vec<u8>>,
    held: Vec<(Instant, Sample)>,
    checks: CheckRecord,
    settling: Vec<oneshot::Sender<()>>,
}

impl Fleet {
    /// Starts a fleet whose machines run forward passes over at most `batch` sequences.
    pub(crate) async fn start(
        (buyer, terms, plan): (&Buyer, &MarketTerms, &FleetPlan),
        pinned: &PinnedBundle,
        batch: u32,
        store: Option<FleetStore>,
    ) -> Result<FleetHandle> {
        let (commands, inbox) = mpsc::unbounded_channel();
        let (events, from_fleet) = mpsc::unbounded_channel();
        let (mut record, samples) =
            store.as_ref().map(|store| store.load(&pinned.mask())).transpose()?.unwrap_or_default();
        (record.budget.total, record.budget.set_aside) = (plan.budget, plan.royalty_limit);
        let template = (pinned.job(buyer, terms, Vec::new()).await?, Instant::now());
        let (fee_bp, mut rentals) = (buyer.client.policy().await?.fee_bp, Vec::new());
        // The buyer's count of a listed model's tokens is lost, so such jobs are ended instead.
        for rental in record
            .rentals
            .iter()
            .filter(|_| record.model == pinned.model.key && terms.listing.is_none())
        {
            let job = find_job(buyer, &rental.job).await?;
            let is_trusted = !record.checks.distrusted.contains(&hex::encode(&rental.machine));
            rentals.extend(
                job.filter(|job| is_trusted && JobState::of(job).is_open()).map(|_| rental.clone()),
            );
        }
        let taken_over = rentals.iter().filter(|rental| rental.layers.is_some()).count();
        let status = watch::Sender::new(record.status(samples.len()));
        let handle =
            FleetHandle { commands, events: from_fleet, status: status.subscribe(), taken_over };
        let (buyer, terms, plan, pinned) =
            (buyer.clone(), terms.clone(), plan.clone(), pinned.clone());
        let fleet = move |budget: Rc<RefCell<Budget>>| Self {
            rentals: Rentals::new(buyer.clone(), Rc::clone(&budget), plan.stages.len(), fee_bp)
                .into(),
            template,
            buyer,
            terms,
            plan,
            pinned,
            batch,
            price_max: 0,
            events,
            status,
            may_have_unknown_jobs: store.is_some(),
            store: store.map(|store| (store, Vec::new())),
            started: Instant::now(),
            open: BTreeMap::new(),
            spare: BTreeMap::new(),
            jobs: Vec::new(),
            budget,
            failed: BTreeSet::new(),
            held: samples.into_iter().map(|sample| (Instant::now(), sample)).collect(),
            checks: record.checks,
            settling: Vec::new(),
        };
        // The client's futures are not `Send`, so the fleet and its links have their own thread.
        let runtime = Handle::current();
        let run = move || {
            let fleet = fleet(Rc::new(record.budget.into()));
            runtime.block_on(LocalSet::new().run_until(fleet.run(rentals, inbox)));
        };
        let thread = std::thread::Builder::new().name("fleet".to_owned()).spawn(run);
        thread.map(|_| handle).map_err(|error| Error::local("start a thread", error))
    }

    async fn run(
        mut self,
        earlier: Vec<Rental>,
        mut commands: mpsc::UnboundedReceiver<FleetCommand>,
    ) {
        for rental in earlier {
            let (job, requests) = (rental.job, self.connect(rental));
            self.spare.insert(job, requests);
        }
        let (mut ticks, mut renewals) = (interval(TICK), interval(RENEWAL_INTERVAL));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        renewals.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut reported = None;
        loop {
            if self.store.is_some() {
                self.budget.borrow_mut().renew_daily(now_ms());
            }
            let handled = tokio::select! {
                biased;
                _ = renewals.tick() => {
                    let renewed = self.renew().await.and(self.reconcile().await);
                    // Calls to an unreachable cluster outlast the interval, and must not starve the commands.
                    renewals.reset();
                    renewed
                }
                command = commands.recv() => match command {
                    Some(FleetCommand::Close(reply)) => return drop(reply.send(self.close().await)),
                    Some(command) => self.handle(command).await,
                    None => return drop(self.close().await),
                },
                _ = ticks.tick() => self.settle_released().await.and(self.advance_checks().await),
            };
            self.reserve_for_checks();
            // The store reports its own failures, and a lasting failure of the cluster is reported once.
            self.save().ok();
            if let Err(error) = handled.as_ref().map_err(ToString::to_string)
                && reported.replace(error.clone()).as_ref() != Some(&error)
            {
                (self.buyer.notify)(&format!("A request to the cluster has failed: {error}."));
            }
        }
    }

    /// Publishes the fleet's status, and saves its record if that has changed.
    fn save(&mut self) -> Result<()> {
        let record = FleetRecord {
            model: self.pinned.model.key,
            budget: self.budget.borrow().clone(),
            rentals: self.open.values().cloned().collect(),
            checks: self.checks.clone(),
        };
        self.status.send_replace(record.status(self.held.len()));
        let Some((store, saved)) = &mut self.store else { return Ok(()) };
        let bytes = serde_json::to_vec_pretty(&record)
            .map_err(|error| Error::local("save the spending", error))?;
        if bytes != *saved {
            store.save(&bytes)?;
            *saved = bytes;
        }
        Ok(())
    }

    async fn handle(&mut self, command: FleetCommand) -> Result<()> {
        match command {
            FleetCommand::Provide(slot, layers) => {
                if let Err(mut error) = self.provide(slot, layers).await {
                    // An invalid key cannot release its earlier rentals, which then hide the cause
                    // behind a lack of machines or of budget.
                    if error.kind() == ErrorKind::Refused && !is_denied(&error) {
                        error = self.buyer.key_refusal().await.unwrap_or(error);
                    }
                    // The waiting requests are refused according to the status.
                    self.save().ok();
                    self.events.send(FleetEvent::Unavailable(slot, error)).ok();
                }
            }
            FleetCommand::Release(job, has_failed) => return self.release(job, has_failed).await,
            FleetCommand::Check(sample) => self.held.push((Instant::now(), sample)),
            FleetCommand::SetBudget(total) => self.budget.borrow_mut().set_total(total),
            FleetCommand::Settle(reply) => self.settling.push(reply),
            FleetCommand::Close(_) => {}
        }
        Ok(())
    }

    fn jobs_where(&self, condition: impl Fn(&Rental) -> bool) -> Vec<[u8; 20]> {
        self.open.values().filter(|rental| condition(rental)).map(|rental| rental.job).collect()
    }

    async fn close(mut self) -> Vec<Vec<u8>> {
        for job in self.jobs_where(|_| true) {
            // A job that cannot be cancelled ends by itself once its stream has been silent.
            self.release(job, false).await.ok();
        }
        let deadline = Instant::now() + SETTLEMENT_TIMEOUT;
        while self.settle_released().await.is_ok()
            && (self.terms.listing.is_some() || self.store.is_some())
            && !self.budget.borrow().unsettled().is_empty()
            && Instant::now() < deadline
        {
            sleep(TICK).await;
        }
        self.save().ok();
        self.jobs
    }

    async fn release(&mut self, job: [u8; 20], has_failed: bool) -> Result<()> {
        let Some(rental) = self.open.remove(&job) else { return Ok(()) };
        self.spare.remove(&job);
        self.failed.extend(has_failed.then_some(rental.machine));
        self.rentals.cancel(job).await
    }

    async fn provide(&mut self, slot: SlotId, layers: Range<u32>) -> Result<()> {
        if let Some(error) = self.budget.borrow().end.clone() {
            return Err(error);
        }
        let memory_bytes = self.pinned.model.memory_bytes(&layers);
        // A spare machine is paid already, and can do checks while it serves.
        let spares = self.spare.keys().filter_map(|job| self.open.get(job));
        let spares = spares.filter(|of| !of.only_verifies && of.ram_bytes >= memory_bytes);
        let spare = spares.max_by_key(|of| of.layers.as_ref() == Some(&layers)).map(|of| of.job);
        let (job, requests) = match spare.and_then(|job| self.spare.remove_entry(&job)) {
            Some(spare) => spare,
            None => {
                let mut candidates = self.buyer.candidates(&self.terms, memory_bytes).await?;
                candidates.retain(|of| self.plan.verifying_owner != Some(hex::encode(&of.owner)));
                self.rent(candidates, memory_bytes, self.plan.machines.get(slot.1).cloned()).await?
            }
        };
        let Some(rental) = self.open.get_mut(&job) else { return Err(no_machines()) };
        rental.layers = Some(layers.clone());
        let malformed = |_| Error::refused("the cluster has described a machine wrongly");
        let (id, key) = (
            rental.machine[..].try_into().map_err(malformed)?,
            rental.key[..].try_into().map_err(malformed)?,
        );
        let load = v1::LoadLayers {
            layers: Some(v1::LayerRange { first: layers.start, end: layers.end }),
            batch: self.batch,
        };
        // The router must know the machine before its first reply, and both use one channel.
        self.events
            .send(FleetEvent::Provided(
                slot,
                StageMachine { job, id, key, layers, mask: self.pinned.mask() },
                requests.clone(),
            ))
            .ok();
        if requests.send(v1::ServingRequest { load: Some(load), inputs: Vec::new() }).is_err() {
            self.events.send(FleetEvent::Lost(job, "its stream has ended".to_owned())).ok();
        }
        Ok(())
    }

    /// Starts a job on the best of the candidates that has this much memory, and opens its stream.
    /// Machines of new owners come first, because they can check the others, and older workers last.
    async fn rent(
        &mut self,
        mut candidates: Vec<Candidate>,
        memory_bytes: u64,
        planned: Option<String>,
    ) -> Result<([u8; 20], Requests)> {
        candidates.retain(|of| {
            of.ram_bytes >= memory_bytes
                && !self.checks.distrusted.contains(&hex::encode(&of.id))
                && self.open.values().all(|other| other.machine != of.id)
        });
        candidates.sort_by_cached_key(|of| {
            let (id, is_known_owner) =
                (hex::encode(&of.id), self.open.values().any(|other| other.owner == of.owner));
            (
                self.failed.contains(&of.id),
                planned.as_ref() != Some(&id),
                self.plan.machines.contains(&id),
                is_known_owner,
                !of.plays_disputes,
            )
        });
        self.budget.borrow_mut().refused = None;
        let mut last = no_machines();
        for machine in candidates {
            match self.start_job(&machine).await {
                Ok(job) => {
                    let (price, Candidate { id: machine, key, owner, ram_bytes, .. }) =
                        (machine.price(), machine);
                    let rental = Rental {
                        job,
                        machine,
                        key,
                        owner,
                        ram_bytes,
                        price,
                        only_verifies: false,
                        layers: None,
                    };
                    return Ok((job, self.connect(rental)));
                }
                Err(error) if error.kind() == ErrorKind::Refused && !is_denied(&error) => {
                    last = error
                }
                Err(error) => return Err(error),
            }
        }
        Err(last)
    }

    async fn start_job(&mut self, machine: &Candidate) -> Result<[u8; 20]> {
        if let Some((store, _)) = &self.store
            && self.open.is_empty()
            && self.template.1.elapsed() > UPLOAD_TRUSTED_FOR
        {
            self.pinned.upload(&self.buyer, &store.source).await?;
            self.template =
                (self.pinned.job(&self.buyer, &self.terms, Vec::new()).await?, Instant::now());
        }
        let mut job = v1::SubmitArray {
            query: machine.condition(),
            crashes_max: 1,
            ..self.template.0.clone()
        };
        if let Some(offer) = &machine.offer {
            job.rent = Some(Rc::clone(&self.rentals).order(offer, || self.save()).await?);
        }
        let submitted = self.pinned.submit(&self.buyer, job).await.and_then(job_id);
        if machine.offer.is_some() {
            self.rentals.resolve_claim(&submitted);
        }
        self.jobs.extend(submitted.iter().filter(|_| self.store.is_none()).map(Vec::from));
        let job = submitted.inspect(|job| self.budget.borrow_mut().discover(*job, u64::MAX))?;
        // Another buyer may have taken the offer meanwhile. A job that is not connected gets cancelled.
        if machine.offer.is_some() && self.rentals.has_lapsed(&job).await.unwrap_or(false) {
            self.failed.insert(machine.id.clone());
            self.settle_released().await.ok();
            return Err(no_machines());
        }
        Ok(job)
    }

    fn connect(&mut self, rental: Rental) -> Requests {
        let job = rental.job;
        self.open.insert(job, rental);
        self.pinned.encryption.iter().for_each(|of| of.pin(&self.buyer.client, &job));
        let ((sender, requests), buyer, events) =
            (mpsc::unbounded_channel(), self.buyer.clone(), self.events.clone());
        let allowance = self.terms.listing.clone().map(|listing| {
            Allowance::new(job, (listing, self.rentals.fee_bp()), Rc::clone(&self.budget))
        });
        let budget = Rc::clone(&self.budget);
        tokio::task::spawn_local(async move {
            let take = |reply| drop(events.send(FleetEvent::Reply(job, reply)));
            if let Err(reason) =
                link::run(&buyer, job.into(), allowance.as_ref(), requests, take).await
            {
                let is_unpaid = budget.borrow().ends(&job);
                let reason = if is_unpaid { budget::UNPAID.to_owned() } else { reason };
                events.send(FleetEvent::Lost(job, reason)).ok();
            }
        });
        sender
    }
}
