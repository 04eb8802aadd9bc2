//! Rents, renews and releases the machines of a router within its budget, and has samples of their
//! answers checked. This is the slow side of the router, so no token waits for the ledger.
//!
//! Each machine has a job of its own, whose only task serves the model. Rentals are short and are
//! renewed, so that little money is reserved at a time.

use crate::{
    allowance::Allowance,
    budget::{self, Budget},
    link,
    market::{Buyer, Candidate, MarketTerms, PinnedBundle, checks_of},
    pipeline::{Sample, StageMachine},
    plan::{BILLED_S_MIN, Plan},
};
use matrixai_client::{Error, JobState, Result, catalog::royalty_cost, format::short_id};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::money::{rent_within_budget, reserved_amount};
use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    rc::Rc,
    time::Duration,
};
use tokio::{
    runtime::Handle,
    sync::{mpsc, oneshot},
    task::LocalSet,
    time::{Instant, MissedTickBehavior, interval, sleep},
};

/// The longest time for which a machine is rented at once, in seconds.
const TERM_S: u64 = 900;
/// A rental is renewed when it has less than this time left, in ms.
const RENEW_BEFORE_MS: u64 = 45_000;
/// The time for which a rented machine may be offline, in seconds.
const AWAY_S: u64 = 10;
const TICK: Duration = Duration::from_millis(250);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(10);
/// Samples that need a further machine are collected up to this number or age, because even the
/// shortest rental is billed for a minute.
const HELD_MAX: usize = 64;
const HELD_FOR: Duration = Duration::from_secs(300);
/// The time for which the last reports of tokens are awaited when the fleet closes.
const SETTLEMENT_TIMEOUT: Duration = Duration::from_secs(20);

/// A replica's number and the number of one of its stages.
pub(crate) type SlotId = (u64, usize);

#[derive(Debug)]
pub(crate) enum FleetCommand {
    /// Asks for a machine that runs these layers.
    Provide(SlotId, Range<u32>),
    /// Ends a machine's job. The flag says whether the machine has failed.
    Release([u8; 20], bool),
    Check(Sample),
    /// Asks for a reply once all checks so far have a verdict.
    Settle(oneshot::Sender<()>),
    /// Ends all jobs, and asks for their ids.
    Close(oneshot::Sender<Vec<Vec<u8>>>),
}

#[derive(Debug)]
pub(crate) enum FleetEvent {
    Provided(SlotId, StageMachine, mpsc::UnboundedSender<v1::ServingRequest>),
    Unavailable(SlotId, Error),
    Reply([u8; 20], v1::ServingReply),
    /// A job's machine is lost, for this reason.
    Lost([u8; 20], String),
    /// A check has contradicted a machine, whose jobs have been reported as lost.
    Contradicted,
}

#[derive(Debug)]
struct Rental {
    machine: Candidate,
    /// Whether the machine was rented for checks and may not match the query for serving.
    only_verifies: bool,
    /// The sender that keeps the stream of a machine open that is rented only for checks.
    for_checks: Option<mpsc::UnboundedSender<v1::ServingRequest>>,
}

#[derive(Debug)]
pub(crate) struct Fleet {
    buyer: Buyer,
    terms: MarketTerms,
    plan: Plan,
    pinned: PinnedBundle,
    /// The command that submits a serving job, without its machine.
    template: v1::SubmitArray,
    batch: u32,
    events: mpsc::UnboundedSender<FleetEvent>,
    open: BTreeMap<[u8; 20], Rental>,
    jobs: Vec<Vec<u8>>,
    budget: Rc<RefCell<Budget>>,
    /// The released jobs whose royalties may not be settled yet.
    unsettled: BTreeSet<[u8; 20]>,
    /// The machines that have failed, which are rented again only if there is no other, and those
    /// whose answers were rejected or disputed, which never are.
    failed: BTreeSet<Vec<u8>>,
    distrusted: BTreeSet<Vec<u8>>,
    held: Vec<(Instant, Sample)>,
    /// The jobs that have had a sample, and for those with open checks a verifier's memory.
    sampled: BTreeSet<Vec<u8>>,
    checking: BTreeMap<Vec<u8>, u64>,
    settling: Vec<oneshot::Sender<()>>,
}

impl Fleet {
    /// Starts a fleet whose machines run forward passes over at most `batch` sequences, and returns
    /// its channels. The fleet ends when the sender is dropped.
    pub(crate) async fn start(
        (buyer, terms, plan): (&Buyer, &MarketTerms, &Plan),
        pinned: &PinnedBundle,
        batch: u32,
    ) -> Result<(mpsc::UnboundedSender<FleetCommand>, mpsc::UnboundedReceiver<FleetEvent>)> {
        let (commands, inbox) = mpsc::unbounded_channel();
        let (events, from_fleet) = mpsc::unbounded_channel();
        let template = pinned.job(buyer, terms, Vec::new()).await?;
        let budget =
            Budget { total: plan.budget, set_aside: plan.royalty_limit, ..Budget::default() };
        let (buyer, terms, plan, pinned) =
            (buyer.clone(), terms.clone(), plan.clone(), pinned.clone());
        let fleet = move || Self {
            template,
            buyer,
            terms,
            plan,
            pinned,
            budget: Rc::new(budget.into()),
            unsettled: BTreeSet::new(),
            batch,
            events,
            open: BTreeMap::new(),
            jobs: Vec::new(),
            failed: BTreeSet::new(),
            distrusted: BTreeSet::new(),
            held: Vec::new(),
            sampled: BTreeSet::new(),
            checking: BTreeMap::new(),
            settling: Vec::new(),
        };
        // The client's futures are not `Send`, so the fleet and its links have their own thread.
        let runtime = Handle::current();
        let run = move || runtime.block_on(LocalSet::new().run_until(fleet().run(inbox)));
        let thread = std::thread::Builder::new().name("fleet".to_owned()).spawn(run);
        thread
            .map(|_| (commands, from_fleet))
            .map_err(|error| Error::local("start a thread", error))
    }

    async fn run(mut self, mut commands: mpsc::UnboundedReceiver<FleetCommand>) {
        let (mut ticks, mut renewals) = (interval(TICK), interval(RENEWAL_INTERVAL));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        renewals.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let handled = tokio::select! {
                biased;
                _ = renewals.tick() => self.renew().await,
                command = commands.recv() => match command {
                    Some(FleetCommand::Close(reply)) => return drop(reply.send(self.close().await)),
                    Some(command) => self.handle(command).await,
                    None => return drop(self.close().await),
                },
                _ = ticks.tick() => self.count_refunds().await.and(self.advance_checks().await),
            };
            if let Err(error) = handled {
                (self.buyer.notify)(&format!("A request to the cluster has failed: {error}."));
            }
        }
    }

    async fn handle(&mut self, command: FleetCommand) -> Result<()> {
        match command {
            FleetCommand::Provide(slot, layers) => {
                if let Err(error) = self.provide(slot, layers).await {
                    self.events.send(FleetEvent::Unavailable(slot, error)).ok();
                }
            }
            FleetCommand::Release(job, has_failed) => return self.release(job, has_failed).await,
            FleetCommand::Check(sample) => self.held.push((Instant::now(), sample)),
            FleetCommand::Settle(reply) => self.settling.push(reply),
            FleetCommand::Close(_) => {}
        }
        Ok(())
    }

    fn jobs_where(&self, condition: impl Fn(&Rental) -> bool) -> Vec<[u8; 20]> {
        self.open.iter().filter(|(_, rental)| condition(rental)).map(|(job, _)| *job).collect()
    }

    async fn close(mut self) -> Vec<Vec<u8>> {
        for job in self.jobs_where(|_| true) {
            // A job that cannot be cancelled ends by itself once its stream has been silent.
            self.release(job, false).await.ok();
        }
        let deadline = Instant::now() + SETTLEMENT_TIMEOUT;
        while self.count_refunds().await.is_ok()
            && !self.unsettled.is_empty()
            && Instant::now() < deadline
        {
            sleep(TICK).await;
        }
        self.jobs
    }

    /// Returns to the budget what released jobs with a listed model have left unused.
    async fn count_refunds(&mut self) -> Result<()> {
        for id in self.unsettled.clone() {
            let job = self.buyer.client.job(&id).await?;
            if job.array.iter().flat_map(|array| &array.royalties).all(|of| of.settled) {
                self.count_rent().await?;
                self.budget.borrow_mut().royalties.insert(id, royalty_cost(&job));
                self.unsettled.remove(&id);
            }
        }
        Ok(())
    }

    async fn count_rent(&self) -> Result<()> {
        let rent = self.buyer.committed(&self.jobs).await?;
        self.budget.borrow_mut().rent = rent;
        Ok(())
    }

    async fn release(&mut self, job: [u8; 20], has_failed: bool) -> Result<()> {
        let Some(rental) = self.open.remove(&job) else { return Ok(()) };
        self.failed.extend(has_failed.then_some(rental.machine.id));
        self.unsettled.extend(self.terms.listing.as_ref().map(|_| job));
        self.buyer.cancel(&job).await
    }

    async fn provide(&mut self, slot: SlotId, layers: Range<u32>) -> Result<()> {
        if let Some(error) = self.budget.borrow().end.clone() {
            return Err(error);
        }
        let planned = self.plan.placement.machines.get(slot.1).map(|machine| machine.id.clone());
        let memory_bytes = self.pinned.model.memory_bytes(&layers);
        // A machine that is rented for checks is paid already, and can do them while it serves.
        let spare = self
            .open
            .iter_mut()
            .filter(|(_, of)| of.for_checks.is_some() && !of.only_verifies)
            .find(|(_, of)| of.machine.ram_bytes >= memory_bytes);
        let (job, requests) = match spare.and_then(|(job, of)| Some((*job, of.for_checks.take()?)))
        {
            Some(spare) => spare,
            None => {
                let mut candidates = self.buyer.candidates(&self.terms, memory_bytes).await?;
                candidates.retain(|of| self.plan.verifying_owner.as_ref() != Some(&of.owner));
                self.rent(candidates, memory_bytes, planned.as_deref()).await?
            }
        };
        let machine = &self.open[&job].machine;
        let malformed = |_| Error::refused("the cluster has described a machine wrongly");
        let (id, key) = (
            machine.id[..].try_into().map_err(malformed)?,
            machine.key[..].try_into().map_err(malformed)?,
        );
        let load = v1::LoadLayers {
            layers: Some(v1::LayerRange { first: layers.start, end: layers.end }),
            batch: self.batch,
        };
        // The router must know the machine before its first reply, and both use one channel.
        self.events
            .send(FleetEvent::Provided(
                slot,
                StageMachine { job, id, key, layers },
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
        planned: Option<&[u8]>,
    ) -> Result<([u8; 20], mpsc::UnboundedSender<v1::ServingRequest>)> {
        let used = || self.open.values().map(|rental| &rental.machine);
        candidates.retain(|of| {
            of.ram_bytes >= memory_bytes
                && !self.distrusted.contains(&of.id)
                && used().all(|other| other.id != of.id)
        });
        let is_planned =
            |id: &[u8]| self.plan.placement.machines.iter().any(|machine| machine.id == id);
        candidates.sort_by_key(|of| {
            let is_known_owner = used().any(|other| other.owner == of.owner);
            (
                self.failed.contains(&of.id),
                planned != Some(&of.id),
                is_planned(&of.id),
                is_known_owner,
                !of.plays_disputes,
            )
        });
        let mut last = Error::refused("no suitable machine is available").named("no_machines");
        for machine in candidates {
            match self.start_job(&machine).await {
                Ok(job) => return Ok((job, self.connect(job, machine))),
                Err(error) if error.kind() == matrixai_client::ErrorKind::Refused => last = error,
                Err(error) => return Err(error),
            }
        }
        Err(last)
    }

    async fn start_job(&mut self, machine: &Candidate) -> Result<[u8; 20]> {
        let mut job =
            v1::SubmitArray { query: machine.condition(), crashes_max: 1, ..self.template.clone() };
        if let Some(offer) = &machine.offer {
            let (price, least) =
                (machine.price(), offer.duration_min_s.max(BILLED_S_MIN).min(offer.duration_max_s));
            let duration_s = self.claim_rent(price, least, offer.duration_max_s).await?;
            job.rent = Some(v1::PlaceOrder {
                machines: 1,
                offer: offer.id.clone(),
                immediate: true,
                price_limit: price.max(1).to_string(),
                total_limit: reserved_amount(price, duration_s, self.plan.fee_bp)
                    .max(1)
                    .to_string(),
                duration_s,
                away_s: AWAY_S,
                ..Default::default()
            });
        }
        let id = self.buyer.submit(job).await?;
        self.jobs.push(id.clone());
        id[..].try_into().map_err(|_| Error::refused("the cluster has returned a malformed id"))
    }

    /// Takes the price of a rental from the budget, and returns its duration in seconds. One rental
    /// takes only a part of the remaining budget, so that the others can be paid too.
    async fn claim_rent(&self, price: u128, least_s: u64, most_s: u64) -> Result<u64> {
        self.count_rent().await?;
        let (mut budget, fee_bp) = (self.budget.borrow_mut(), self.plan.fee_bp);
        let left = budget.left_for_rent();
        if left < reserved_amount(price, least_s, fee_bp) {
            return Err(budget::spent());
        }
        let part =
            rent_within_budget(left, fee_bp) / (2 * self.plan.placement.stages.len() as u128 + 2);
        let seconds = u64::try_from(part.saturating_mul(3_600) / price.max(1)).unwrap_or(TERM_S);
        let seconds = seconds.min(TERM_S).min(most_s).max(least_s);
        budget.rent += reserved_amount(price, seconds, fee_bp);
        Ok(seconds)
    }

    fn connect(
        &mut self,
        job: [u8; 20],
        machine: Candidate,
    ) -> mpsc::UnboundedSender<v1::ServingRequest> {
        self.open.insert(job, Rental { machine, only_verifies: false, for_checks: None });
        let ((sender, requests), buyer, events) =
            (mpsc::unbounded_channel(), self.buyer.clone(), self.events.clone());
        let allowance = self.terms.listing.clone().map(|listing| {
            Allowance::new(job, (listing, self.plan.fee_bp), Rc::clone(&self.budget))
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

    async fn renew(&mut self) -> Result<()> {
        if self.terms.uses_own_machines || self.open.is_empty() {
            return Ok(());
        }
        let client = &self.buyer.client;
        let (now_ms, open) = (
            client.ledger_ms().await?,
            client.list_orders(self.buyer.account.clone(), false).await?,
        );
        for agreement in &open.agreements {
            if agreement.end_ms >= now_ms + RENEW_BEFORE_MS {
                continue;
            }
            let Some((job, rental)) = self.open.get_key_value(agreement.order.as_slice()) else {
                continue;
            };
            // A rental that cannot be renewed ends, and its machine is then replaced if possible.
            let least_s = 2 * RENEWAL_INTERVAL.as_secs();
            let claimed = self.claim_rent(rental.machine.price(), least_s, TERM_S).await;
            if claimed.as_ref().is_err_and(budget::is_final) {
                self.budget.borrow_mut().unrenewed.insert(*job);
            } else if let Ok(duration_s) = claimed {
                self.budget.borrow_mut().unrenewed.remove(job);
                let renewal = v1::RenewAgreement {
                    agreement: agreement.id.clone(),
                    duration_s,
                    ..Default::default()
                };
                client.submit_one(&self.buyer.signer, Kind::RenewAgreement(renewal)).await.ok();
            }
        }
        Ok(())
    }

    /// Submits the samples that are due, follows their checks, and rents a verifier while they need
    /// one.
    async fn advance_checks(&mut self) -> Result<()> {
        let owners: BTreeSet<_> = self.open.values().map(|rental| &rental.machine.owner).collect();
        let is_due = |(since, sample): &(Instant, Sample)| {
            since.elapsed() > HELD_FOR || !self.sampled.contains(&sample.command.job)
        };
        if owners.len() > 1
            || !self.settling.is_empty()
            || self.held.len() >= HELD_MAX
            || self.held.iter().any(is_due)
        {
            while let Some((_, Sample { command, evidence })) = self.held.pop() {
                self.pinned.store(&self.buyer, &evidence).await?;
                self.sampled.insert(command.job.clone());
                self.checking.insert(command.job.clone(), command.memory_bytes);
                self.buyer
                    .client
                    .submit_one(&self.buyer.signer, Kind::SampleAnswer(command))
                    .await?;
            }
        }
        for (job, memory_bytes) in self.checking.clone() {
            let checks = checks_of(&self.buyer.client.job(&job).await?);
            checks
                .rejected
                .iter()
                .chain(&checks.disputed)
                .for_each(|machine| self.distrust(machine));
            if checks.open == 0 {
                self.checking.remove(&job);
            } else if checks.waiting > 0 {
                self.find_verifier(memory_bytes, &checks.involved_owners).await?;
            }
        }
        if self.checking.is_empty() {
            for job in self.jobs_where(|rental| rental.for_checks.is_some()) {
                self.release(job, false).await?;
            }
            self.settling.drain(..).for_each(|reply| reply.send(()).unwrap_or(()));
        }
        Ok(())
    }

    /// Rents a machine for a waiting check, unless one that the ledger can elect is starting.
    async fn find_verifier(&mut self, memory_bytes: u64, involved: &[Vec<u8>]) -> Result<()> {
        // A machine that serves matches `--where`, but need not match `--verifiers`.
        let query = self.terms.among_hosts(self.terms.verifiers.text());
        let has_own_query = self.terms.verifiers.explicit().is_some();
        let eligible = match has_own_query && self.terms.verifiers.is_restricted() {
            true => Some(self.buyer.held_machines(&query).await?),
            false => None,
        };
        let suits = |of: &Rental| {
            let is_eligible = of.only_verifies
                || eligible
                    .as_ref()
                    .is_none_or(|all| all.iter().any(|other| other.id == of.machine.id));
            is_eligible
                && of.machine.ram_bytes >= memory_bytes
                && !involved.contains(&of.machine.owner)
        };
        for job in self.jobs_where(suits) {
            if JobState::of(&self.buyer.client.job(&job).await?).is_open() {
                return Ok(());
            }
            self.release(job, true).await?;
        }
        // Without a verifier the check ends as unchecked, which the ledger records.
        let mut candidates = self.buyer.offered(&[&query], memory_bytes).await?;
        candidates.retain(|machine| !involved.contains(&machine.owner));
        if let Ok((job, requests)) = self.rent(candidates, memory_bytes, None).await
            && let Some(rental) = self.open.get_mut(&job)
        {
            (rental.for_checks, rental.only_verifies) = (Some(requests), has_own_query);
        }
        Ok(())
    }

    fn distrust(&mut self, machine: &[u8]) {
        if !self.distrusted.insert(machine.to_vec()) {
            return;
        }
        (self.buyer.notify)(&format!(
            "A check has contradicted machine {}, which is no longer used. Its earlier answers may \
             be wrong.",
            short_id(machine)
        ));
        for (job, _) in self.open.iter().filter(|(_, rental)| rental.machine.id == machine) {
            self.events.send(FleetEvent::Lost(*job, "its answers are not trusted".to_owned())).ok();
        }
        self.events.send(FleetEvent::Contradicted).ok();
    }
}
