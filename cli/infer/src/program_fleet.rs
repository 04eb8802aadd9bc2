//! A fleet whose machines run a program of the buyer's, such as the interpreters of Python's executor
//! (`docs/decisions/0078-python-executor.md`).
//!
//! Each machine runs one interactive job with several slots. The caller decides when it needs more or
//! fewer of them, and connects to the jobs itself. Machines that cost nothing are used first.

use crate::{
    budget::{self, Budget},
    market::Buyer,
    rentals::{RENEWAL_INTERVAL, Rentals, UPLOAD_TRUSTED_FOR, job_id, no_machines},
};
use matrixai_client::{
    Error, ErrorKind, Result,
    array::{JobTemplate, PreparedArray},
    market::OfferedMachine,
};
use matrixai_proto::v1;
use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::Duration,
};
use tokio::time::{Instant, sleep};

/// The time for which a job waits for a free machine before one with half as many slots replaces it.
const PLACEMENT_WAIT: Duration = Duration::from_secs(2);
/// The time for which the final costs are awaited when the fleet closes.
const SETTLEMENT_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The most failed machines that a job's query excludes, because a query has a limited length.
const AVOIDED_MAX: usize = 8;

/// A job of the fleet.
#[derive(Debug, Clone)]
pub struct FleetJob {
    pub id: [u8; 20],
    pub slots: u32,
    /// The job's machine, or `None` while the job waits for a busy one.
    pub machine: Option<Vec<u8>>,
    /// The hourly price in minor units, if the machine is rented for this job.
    pub price: Option<u128>,
}

#[derive(Debug)]
pub struct ProgramFleet {
    buyer: Buyer,
    template: JobTemplate,
    uploaded: Instant,
    /// The most slots on one machine.
    slots_max: u32,
    budget: Rc<RefCell<Budget>>,
    rentals: Rentals,
    open: BTreeMap<[u8; 20], FleetJob>,
    /// The machines that have failed, which are used again only if there is no other.
    failed: BTreeSet<Vec<u8>>,
}

impl ProgramFleet {
    /// The interval at which [`Self::maintain`] must be called.
    pub const MAINTENANCE_INTERVAL: Duration = RENEWAL_INTERVAL;

    /// Uploads the files of an interactive job, which describes one slot. Nothing is rented yet.
    ///
    /// # Errors
    /// Fails if the job is invalid or its files cannot be stored.
    pub async fn start(buyer: Buyer, mut array: PreparedArray, slots_max: u32) -> Result<Self> {
        // The caller repeats lost work, so nothing is gained by waiting for a machine or for its task.
        (array.command.no_notice, array.command.no_copies) = (true, true);
        array.command.crashes_max = 1;
        let mut template = JobTemplate::plan(&buyer.client, &buyer.signer, array).await?;
        template.upload(&buyer.client, &buyer.signer).await?;
        let budget = Rc::new(RefCell::new(Budget::default()));
        budget.borrow_mut().set_total(template.budget());
        let (machines, fee_bp) = (template.rentals_max(), buyer.client.policy().await?.fee_bp);
        let rentals = Rentals::new(buyer.clone(), Rc::clone(&budget), machines, fee_bp);
        let (open, failed, uploaded) = (BTreeMap::new(), BTreeSet::new(), Instant::now());
        Ok(Self { buyer, template, uploaded, slots_max, budget, rentals, open, failed })
    }

    /// Returns the number of slots that the fleet could have now, if its budget were large enough.
    ///
    /// # Errors
    /// Fails if the job would be refused.
    pub async fn capacity(&self) -> Result<u64> {
        let Buyer { client, account, .. } = &self.buyer;
        let places = self.template.placement(client, account).await?.places;
        let offers = self.template.offers(client, account).await.unwrap_or_default();
        let offered = offers.iter().take(self.template.rentals_max()).map(|(_, slots)| *slots);
        let all = places.iter().map(|place| place.at_once).chain(offered);
        Ok(all.map(|slots| u64::from(slots.min(self.slots_max))).sum())
    }

    /// Starts a job with at most `wanted` slots. It takes an idle machine that costs nothing, or else a rented
    /// one if `may_rent` allows that, or else waits for a busy one.
    ///
    /// # Errors
    /// Fails with the name `no_machines` if the fleet cannot grow now, or with the reason of a refusal.
    pub async fn add(&mut self, wanted: u32, may_rent: bool) -> Result<FleetJob> {
        let Buyer { client, signer, account, .. } = &self.buyer;
        if (self.open.is_empty() || self.template.has_urls())
            && self.uploaded.elapsed() > UPLOAD_TRUSTED_FOR
        {
            self.template.upload(client, signer).await?;
            self.uploaded = Instant::now();
        }
        let placement = self.template.placement(client, account).await?;
        let (failed, others): (Vec<_>, Vec<_>) =
            placement.places.iter().partition(|place| self.failed.contains(&place.machine));
        let (places, failed) = if others.is_empty() { (failed, others) } else { (others, failed) };
        let avoided = Vec::from_iter(failed.iter().take(AVOIDED_MAX).map(|of| of.machine.clone()));
        let free = places.iter().map(|place| (place.idle, self.free_slots(place)));
        let is_waiting = self.open.values().any(|job| job.machine.is_none());
        let free = free.filter(|(_, slots)| *slots > 0 && !is_waiting).max();
        let rented = self.open.values().filter(|job| job.price.is_some()).count();
        let mut shortage = match placement.reason.as_str() {
            "" => no_machines(),
            reason => no_machines().with_detail(format!(". {reason}")),
        };
        if may_rent && rented < self.template.rentals_max() && !free.is_some_and(|(idle, _)| idle) {
            match self.rent(wanted).await {
                Err(error) if error.kind() == ErrorKind::Refused => shortage = error,
                result => return result,
            }
        }
        self.place(free.ok_or(shortage)?.1.min(wanted), &avoided).await
    }

    /// Returns the slots of a machine that the fleet does not use yet. A machine that is rented for one of
    /// its jobs admits no other.
    fn free_slots(&self, place: &v1::Place) -> u32 {
        let here = self.open.values().filter(|job| job.machine.as_ref() == Some(&place.machine));
        let used = here.map(|job| if job.price.is_some() { u32::MAX } else { job.slots });
        used.fold(place.at_once.min(self.slots_max), u32::saturating_sub)
    }

    /// Starts a job on a machine that costs nothing. The ledger does not tell how much of a busy machine is
    /// free, or how much of it a member may use, so the request is halved until it fits or has one slot.
    async fn place(&mut self, mut slots: u32, avoided: &[Vec<u8>]) -> Result<FleetJob> {
        loop {
            let submitted = self.submit(slots, None, avoided).await;
            if slots > 1 && submitted.as_ref().is_err_and(|of| of.kind() == ErrorKind::Refused) {
                slots /= 2;
                continue;
            }
            let (id, deadline) = (submitted?, Instant::now() + PLACEMENT_WAIT);
            let mut machine = self.machine_of(&id).await?;
            while machine.is_none() && Instant::now() < deadline {
                sleep(POLL_INTERVAL).await;
                machine = self.machine_of(&id).await?;
            }
            if machine.is_some() || slots == 1 {
                let job = FleetJob { id, slots, machine, price: None };
                self.open.insert(id, job.clone());
                return Ok(job);
            }
            self.rentals.cancel(id).await?;
            slots /= 2;
        }
    }

    /// Returns the machine on which a job's task runs, or `None` if it still waits.
    async fn machine_of(&self, job: &[u8; 20]) -> Result<Option<Vec<u8>>> {
        let request = v1::ExplainArrayRequest { job: job.into() };
        let reply = self.buyer.client.explain_array(&request).await?;
        let runs = reply.groups.iter().any(|group| group.state == "runs" && group.tasks > 0);
        Ok(reply.leases.into_iter().next().filter(|_| runs).map(|lease| lease.machine))
    }

    async fn rent(&mut self, wanted: u32) -> Result<FleetJob> {
        self.settle_released().await?;
        let mut offers = self.template.offers(&self.buyer.client, &self.buyer.account).await?;
        offers.sort_by_key(|(of, _)| self.failed.contains(&of.machine.id));
        let mut last = no_machines();
        for (offered, slots) in offers {
            match self.rent_offer(offered, slots.min(wanted).min(self.slots_max)).await {
                Err(error) if error.kind() != ErrorKind::Refused => return Err(error),
                // A spent budget explains more than an offer that another buyer has taken.
                Err(error) if !budget::is_final(&last) => last = error,
                Err(_) => {}
                Ok(job) => return Ok(job),
            }
        }
        Err(last)
    }

    async fn rent_offer(&mut self, offered: OfferedMachine, slots: u32) -> Result<FleetJob> {
        let order = self.rentals.order(&offered.offer, || Ok(())).await?;
        let submitted = self.submit(slots, Some(order), &[]).await;
        self.rentals.resolve_claim(&submitted);
        let id = submitted?;
        // Another buyer may have taken the offer meanwhile.
        if self.rentals.has_lapsed(&id).await? {
            self.rentals.cancel(id).await?;
            return Err(no_machines());
        }
        let price = Some(offered.price());
        let job = FleetJob { id, slots, machine: Some(offered.machine.id), price };
        self.open.insert(id, job.clone());
        Ok(job)
    }

    /// Submits a job. The budget lists it at once, so that it is cancelled unless the fleet then uses it.
    async fn submit(
        &self,
        slots: u32,
        rent: Option<v1::PlaceOrder>,
        avoided: &[Vec<u8>],
    ) -> Result<[u8; 20]> {
        let sender = (&self.buyer.client, &*self.buyer.signer);
        let id = job_id(self.template.submit(sender, slots, rent, avoided).await?)?;
        self.budget.borrow_mut().discover(id, u64::MAX);
        Ok(id)
    }

    /// Ends a job and its rental. If that fails, [`Self::maintain`] tries again.
    ///
    /// # Errors
    /// Fails if the fleet has no such job, or if the cluster is unreachable.
    pub async fn release(&mut self, id: &[u8], has_failed: bool) -> Result<()> {
        let job = self.open.remove(id).ok_or_else(|| Error::usage("the fleet has no such job"))?;
        self.failed.extend(job.machine.filter(|_| has_failed));
        self.rentals.cancel(job.id).await
    }

    /// Renews the rentals that end soon, and settles those that have ended.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable.
    pub async fn maintain(&mut self) -> Result<()> {
        let prices = self.open.values().filter_map(|job| Some((job.id, job.price?))).collect();
        self.rentals.renew(&prices, || Ok(())).await?;
        let waiting = self.open.values().find(|job| job.machine.is_none()).map(|job| job.id);
        if let Some(id) = waiting {
            let machine = self.machine_of(&id).await?;
            self.open.entry(id).and_modify(|job| job.machine = machine);
        }
        self.settle_released().await
    }

    async fn settle_released(&self) -> Result<()> {
        self.rentals.settle_released(|job| self.open.contains_key(job)).await
    }

    /// Returns what the rentals have cost or still reserve, in minor units including fees.
    pub fn committed(&self) -> u128 {
        self.budget.borrow().committed_ever()
    }

    /// Ends all jobs, and waits a moment for their final costs.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable. The jobs then end by themselves, once nobody is connected to them.
    pub async fn close(&mut self) -> Result<()> {
        self.open.clear();
        let deadline = Instant::now() + SETTLEMENT_TIMEOUT;
        loop {
            self.settle_released().await?;
            if self.budget.borrow().unsettled().is_empty() || Instant::now() > deadline {
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
