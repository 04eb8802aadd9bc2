//! Keeps a fleet's budget in step with the ledger, and renews its rentals.

use super::{Fleet, RENEWAL_INTERVAL, find_job, now_ms};
use crate::{
    budget::{self, TERM_S},
    market::rent_of,
};
use matrixai_client::{ErrorKind, JobState, Result, catalog::royalty_cost};
use matrixai_proto::v1::{self, command::Kind};
use std::ops::RangeInclusive;

/// A rental is renewed when it has less than this time left, in ms.
const RENEW_BEFORE_MS: u64 = 45_000;
/// The number of agreements at which an older coordinator's list may lack older ones.
const LISTED_AGREEMENTS_MAX: usize = 10_000;

impl Fleet {
    /// Takes the price of a rental from the budget and saves that, and returns the rental's duration in
    /// seconds. [`Self::resolve_claim`] must follow.
    pub(super) async fn claim_rent(
        &mut self,
        price: u128,
        seconds: RangeInclusive<u64>,
    ) -> Result<u64> {
        self.count_rent().await?;
        let seconds = self.budget.borrow_mut().claim_rent(
            (price, self.fee_bp),
            seconds,
            self.plan.stages.len(),
            now_ms(),
        )?;
        self.save().map(|()| seconds).inspect_err(|_| self.budget.borrow_mut().resolve_claim(None))
    }

    /// Records the outcome of the command for the latest claim. If that is unknown, the claim stays.
    pub(super) fn resolve_claim(&self, outcome: &Result<[u8; 20]>) {
        if !outcome.as_ref().is_err_and(|error| error.kind() == ErrorKind::Unknown) {
            self.budget.borrow_mut().resolve_claim(outcome.as_ref().ok().copied());
        }
    }

    /// Updates the rent of the unsettled jobs, and returns the jobs that still have an open agreement.
    async fn count_rent(&mut self) -> Result<Vec<Vec<u8>>> {
        let asked: Vec<Vec<u8>> =
            self.budget.borrow().unsettled().into_iter().map(Vec::from).collect();
        let rentals = self.buyer.rentals(&asked).await?;
        self.fee_bp = self.buyer.client.policy().await?.fee_bp;
        let is_complete = rentals.values().map(Vec::len).sum::<usize>() < LISTED_AGREEMENTS_MAX;
        let mut budget = self.budget.borrow_mut();
        for job in budget.unsettled() {
            match rentals.get(job.as_slice()) {
                Some(agreements) => budget.set_rent(job, rent_of(agreements, self.fee_bp)),
                None if is_complete && asked.iter().any(|of| *of == job) => budget.set_rent(job, 0),
                None => {}
            }
        }
        let open = rentals.into_iter().filter(|(_, all)| all.iter().any(|of| of.closed.is_empty()));
        Ok(open.map(|(job, _)| job).collect())
    }

    /// Finds the jobs that commands with an unknown outcome have created, such as those that were on their
    /// way when the process was killed.
    pub(super) async fn reconcile(&mut self) -> Result<()> {
        let (is_due, began_ms) =
            (self.may_have_unknown_jobs || self.budget.borrow().has_unconfirmed_claims(), now_ms());
        // A batch shares its vault with its earlier jobs, so its fleet keeps such a claim for good.
        if !is_due || self.store.is_none() {
            return Ok(());
        }
        // A claim is saved before its command is sent, so no unknown job with a cost is older.
        let since_ms = self.budget.borrow().oldest_claim_ms().unwrap_or(began_ms);
        for job in self.buyer.jobs_of(&self.pinned.vault, since_ms).await? {
            job.id
                .try_into()
                .into_iter()
                .for_each(|id| self.budget.borrow_mut().discover(id, job.submitted_ms));
        }
        self.count_rent().await?;
        self.budget.borrow_mut().expire_claims(began_ms);
        self.may_have_unknown_jobs = false;
        Ok(())
    }

    /// Ends the jobs that the fleet no longer uses, and returns to the budget what they have left unused.
    pub(super) async fn settle_released(&mut self) -> Result<()> {
        let mut released = self.budget.borrow().unsettled();
        released.retain(|job| !self.open.contains_key(job));
        for id in released {
            let submitted_ms = match find_job(&self.buyer, &id).await? {
                Some(job) if JobState::of(&job).is_open() && !self.cancelled.contains(&id) => {
                    self.buyer.cancel(&id).await?;
                    self.cancelled.insert(id);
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
            self.cancelled.remove(&id);
        }
        Ok(())
    }

    pub(super) async fn renew(&mut self) -> Result<()> {
        if self.open.is_empty() && self.store.is_some() {
            // The owner of a lasting service may have added funds meanwhile.
            self.budget.borrow_mut().end.take_if(|error| error.name() == "insufficient_funds");
        }
        if self.terms.uses_own_machines || self.open.is_empty() {
            return Ok(());
        }
        let client = self.buyer.client.clone();
        let (ledger_ms, open) = (
            client.ledger_ms().await?,
            client.list_orders(self.buyer.account.clone(), false).await?,
        );
        for agreement in open.agreements.iter().filter(|of| of.end_ms < ledger_ms + RENEW_BEFORE_MS)
        {
            let Some((job, price)) =
                self.open.get(agreement.order.as_slice()).map(|of| (of.job, of.price))
            else {
                continue;
            };
            // A rental that cannot be renewed ends, and its machine is then replaced if possible.
            let claimed = self.claim_rent(price, 2 * RENEWAL_INTERVAL.as_secs()..=TERM_S).await;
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
