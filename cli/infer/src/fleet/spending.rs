//! Keeps the saved budget of a model's fleet in step with the ledger, also across restarts.

use super::Fleet;
use crate::rentals::now_ms;
use matrixai_client::Result;
use std::rc::Rc;

impl Fleet {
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
        self.rentals.count_rent().await?;
        self.budget.borrow_mut().expire_claims(began_ms);
        self.may_have_unknown_jobs = false;
        Ok(())
    }

    pub(super) async fn settle_released(&self) -> Result<()> {
        self.rentals.settle_released(|job| self.open.contains_key(job)).await
    }

    pub(super) async fn renew(&mut self) -> Result<()> {
        if self.open.is_empty() && self.store.is_some() {
            // The owner of a lasting service may have added funds meanwhile.
            self.budget.borrow_mut().end.take_if(|error| error.name() == "insufficient_funds");
        }
        if self.terms.uses_own_machines {
            return Ok(());
        }
        let prices = self.open.values().map(|rental| (rental.job, rental.price)).collect();
        Rc::clone(&self.rentals).renew(&prices, || self.save()).await
    }
}
