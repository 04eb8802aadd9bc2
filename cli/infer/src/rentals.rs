//! Orders, renews and settles the rentals of a fleet, and keeps its budget in step with the ledger.
//!
//! Each machine is rented by the order of one job. Rentals are short and are renewed, so that little
//! money is reserved at a time.

use crate::{
    budget::{self, Budget, TERM_S},
    market::{Buyer, rent_of},
    plan::BILLED_S_MIN,
};
use matrixai_client::{Error, ErrorKind, JobState, Result, catalog::royalty_cost, money::units};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::money::reserved_amount;
use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
    rc::Rc,
    time::Duration,
};

/// The interval at which a fleet must call [`Rentals::renew`].
pub(crate) const RENEWAL_INTERVAL: Duration = Duration::from_secs(10);
/// The age of an upload after which a fleet without jobs makes sure that the cluster still has it.
pub(crate) const UPLOAD_TRUSTED_FOR: Duration = Duration::from_secs(300);
/// The time for which a rented machine may be offline, in seconds.
const AWAY_S: u64 = 10;
/// A rental is renewed when it has less than this time left, in ms.
const RENEW_BEFORE_MS: u64 = 45_000;
/// The number of agreements at which an older coordinator's list may lack older ones.
const LISTED_AGREEMENTS_MAX: usize = 10_000;

#[derive(Debug)]
pub(crate) struct Rentals {
    buyer: Buyer,
    budget: Rc<RefCell<Budget>>,
    /// The number of machines that the budget must be able to pay at the same time.
    machines: usize,
    fee_bp: Cell<u32>,
    /// The unsettled jobs that have been told to end.
    cancelled: RefCell<BTreeSet<[u8; 20]>>,
}

impl Rentals {
    pub(crate) fn new(
        buyer: Buyer,
        budget: Rc<RefCell<Budget>>,
        machines: usize,
        fee_bp: u32,
    ) -> Self {
        Self { buyer, budget, machines, fee_bp: fee_bp.into(), cancelled: RefCell::default() }
    }

    /// Returns the network's fee in basis points, as it was when the rent was last counted.
    pub(crate) fn fee_bp(&self) -> u32 {
        self.fee_bp.get()
    }

    /// Takes the first term of an offer from the budget, and returns the order that rents it. `save` stores
    /// the budget. [`Self::resolve_claim`] must follow.
    pub(crate) async fn order(
        &self,
        offer: &v1::Offer,
        save: impl FnOnce() -> Result<()>,
    ) -> Result<v1::PlaceOrder> {
        let price = units(&offer.price_per_hour);
        let least = offer.duration_min_s.max(BILLED_S_MIN).min(offer.duration_max_s);
        let duration_s = self.claim_rent(price, least..=offer.duration_max_s, save).await?;
        Ok(v1::PlaceOrder {
            machines: 1,
            offer: offer.id.clone(),
            immediate: true,
            price_limit: price.max(1).to_string(),
            total_limit: reserved_amount(price, duration_s, self.fee_bp()).max(1).to_string(),
            duration_s,
            away_s: AWAY_S,
            ..Default::default()
        })
    }

    /// Takes the price of a rental from the budget and saves that, and returns the rental's duration in seconds.
    async fn claim_rent(
        &self,
        price: u128,
        seconds: RangeInclusive<u64>,
        save: impl FnOnce() -> Result<()>,
    ) -> Result<u64> {
        self.count_rent().await?;
        let seconds = self.budget.borrow_mut().claim_rent(
            (price, self.fee_bp()),
            seconds,
            self.machines,
            now_ms(),
        )?;
        save().map(|()| seconds).inspect_err(|_| self.budget.borrow_mut().resolve_claim(None))
    }

    /// Records the outcome of the command for the latest claim. If that is unknown, the claim stays.
    pub(crate) fn resolve_claim(&self, outcome: &Result<[u8; 20]>) {
        if !outcome.as_ref().is_err_and(|error| error.kind() == ErrorKind::Unknown) {
            self.budget.borrow_mut().resolve_claim(outcome.as_ref().ok().copied());
        }
    }

    /// Returns whether a job's order has ended without a rental.
    pub(crate) async fn has_lapsed(&self, job: &[u8; 20]) -> Result<bool> {
        // A coordinator that has the job has also matched its order.
        self.buyer.client.job(job).await?;
        let open = self.buyer.client.list_orders(self.buyer.account.clone(), false).await?;
        Ok(open.agreements.iter().all(|of| of.order != job)
            && open.orders.iter().all(|of| of.id != job))
    }

    /// Ends a job and its rental.
    pub(crate) async fn cancel(&self, job: [u8; 20]) -> Result<()> {
        self.buyer.cancel(&job).await?;
        self.cancelled.borrow_mut().insert(job);
        Ok(())
    }

    /// Updates the rent of the unsettled jobs, and returns the jobs that still have an open agreement.
    pub(crate) async fn count_rent(&self) -> Result<Vec<Vec<u8>>> {
        let asked: Vec<Vec<u8>> =
            self.budget.borrow().unsettled().into_iter().map(Vec::from).collect();
        let rentals = self.buyer.rentals(&asked).await?;
        self.fee_bp.set(self.buyer.client.policy().await?.fee_bp);
        let is_complete = rentals.values().map(Vec::len).sum::<usize>() < LISTED_AGREEMENTS_MAX;
        let mut budget = self.budget.borrow_mut();
        for job in budget.unsettled() {
            match rentals.get(job.as_slice()) {
                Some(agreements) => budget.set_rent(job, rent_of(agreements, self.fee_bp())),
                None if is_complete && asked.iter().any(|of| *of == job) => budget.set_rent(job, 0),
                None => {}
            }
        }
        let open = rentals.into_iter().filter(|(_, all)| all.iter().any(|of| of.closed.is_empty()));
        Ok(open.map(|(job, _)| job).collect())
    }

    /// Ends the jobs that the fleet no longer uses, and returns to the budget what they have left unused.
    pub(crate) async fn settle_released(&self, is_used: impl Fn(&[u8; 20]) -> bool) -> Result<()> {
        let mut released = self.budget.borrow().unsettled();
        released.retain(|job| !is_used(job));
        for id in released {
            let is_cancelled = self.cancelled.borrow().contains(&id);
            let submitted_ms = match find_job(&self.buyer, &id).await? {
                Some(job) if JobState::of(&job).is_open() && !is_cancelled => {
                    self.cancel(id).await?;
                    continue;
                }
                Some(job)
                    if job
                        .array
                        .iter()
                        .flat_map(|array| &array.royalties)
                        .any(|of| !of.settled) =>
                {
                    continue;
                }
                Some(job) if JobState::of(&job).is_open() => continue,
                Some(job) => {
                    // The cost is final only once the agreement has closed too.
                    if self.count_rent().await?.iter().any(|rented| *rented == id) {
                        continue;
                    }
                    self.budget.borrow_mut().set_royalty(id, royalty_cost(&job));
                    job.submitted_ms
                }
                None => 0,
            };
            self.budget.borrow_mut().settle(id, submitted_ms);
            self.cancelled.borrow_mut().remove(&id);
        }
        Ok(())
    }

    /// Extends the rentals that end soon. `prices` has the hourly price of each job that is still needed.
    pub(crate) async fn renew(
        &self,
        prices: &BTreeMap<[u8; 20], u128>,
        mut save: impl FnMut() -> Result<()>,
    ) -> Result<()> {
        if prices.is_empty() {
            return Ok(());
        }
        let client = &self.buyer.client;
        let (ledger_ms, open) = (
            client.ledger_ms().await?,
            client.list_orders(self.buyer.account.clone(), false).await?,
        );
        for agreement in open.agreements.iter().filter(|of| of.end_ms < ledger_ms + RENEW_BEFORE_MS)
        {
            let Some((&job, &price)) = prices.get_key_value(agreement.order.as_slice()) else {
                continue;
            };
            // A rental that cannot be renewed ends, and its machine is then replaced if possible.
            let seconds = 2 * RENEWAL_INTERVAL.as_secs()..=TERM_S;
            let claimed = self.claim_rent(price, seconds, &mut save).await;
            if claimed.as_ref().is_err_and(budget::is_final) {
                self.budget.borrow_mut().unrenewed.insert(job);
            } else if let Ok(duration_s) = claimed {
                self.budget.borrow_mut().unrenewed.remove(&job);
                let renewal = v1::RenewAgreement {
                    agreement: agreement.id.clone(),
                    duration_s,
                    ..Default::default()
                };
                let renewed =
                    client.submit_one(&self.buyer.signer, Kind::RenewAgreement(renewal)).await;
                self.resolve_claim(&renewed.map(|_| job));
            }
        }
        Ok(())
    }
}

/// Returns a job, or `None` if the ledger does not have it.
pub(crate) async fn find_job(buyer: &Buyer, job: &[u8]) -> Result<Option<v1::Job>> {
    match buyer.client.job(job).await {
        Err(error) if ["not_found", "data_loss"].contains(&error.name()) => Ok(None),
        found => found.map(Some),
    }
}

/// Converts the id with which the cluster has answered a submission.
pub(crate) fn job_id(id: Vec<u8>) -> Result<[u8; 20]> {
    id.try_into()
        .map_err(|_| Error::new(ErrorKind::Unknown, "the cluster has returned a malformed id"))
}

pub(crate) fn no_machines() -> Error {
    Error::refused("no suitable machine is available").named("no_machines")
}

pub(crate) fn now_ms() -> u64 {
    chrono::Utc::now().timestamp_millis().cast_unsigned()
}
