//! Lets a command without a budget use the account's own and borrowed machines if it could not rent any.

use crate::{
    market::{Buyer, MarketTerms},
    plan::{Placement, Plan, Workload},
};
use matrixai_answers::PinnedModel;
use matrixai_client::{Result, market::RentalObstacle};

impl MarketTerms {
    /// Switches to the account's own and borrowed machines, and records why.
    pub const fn fall_back(&mut self, obstacle: RentalObstacle) {
        (self.uses_own_machines, self.obstacle) = (true, Some(obstacle));
    }

    /// Switches to the account's own and borrowed machines if there are any, the terms leave the choice open, and the
    /// workload could not be run on rented ones.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable.
    pub async fn fall_back_if_needed(
        &mut self,
        buyer: &Buyer,
        model: &PinnedModel,
        workload: Workload,
    ) -> Result<()> {
        let is_open = !self.uses_own_machines
            && self.budget.is_none()
            && self.listing.is_none()
            && self.verifiers.explicit().is_none();
        if !is_open
            || buyer
                .held_machines(self.query.as_deref().unwrap_or_default())
                .await?
                .iter()
                .all(|of| of.is_rented)
        {
            return Ok(());
        }
        if let Some(obstacle) = self.obstacle_to_renting(buyer, model, workload).await? {
            self.fall_back(obstacle);
        }
        Ok(())
    }

    async fn obstacle_to_renting(
        &self,
        buyer: &Buyer,
        model: &PinnedModel,
        workload: Workload,
    ) -> Result<Option<RentalObstacle>> {
        // A model has no plan in stages until it is divided, so only the plain obstacles are found.
        let budget =
            if model.pieces.is_empty() && Placement::needs_stages(buyer, self, model).await? {
                if buyer.candidates(self, 0).await?.len() < self.stages.unwrap_or(2) as usize {
                    return Ok(Some(RentalObstacle::Offers));
                }
                1
            } else {
                match Plan::of(buyer, self, model, workload).await {
                    Ok(plan) => plan.budget,
                    // The command reports any other refusal when it makes its own plan.
                    Err(refusal) => return Ok(RentalObstacle::of(&refusal)),
                }
            };
        buyer.client.lack_of_funds(&buyer.signer, budget).await
    }
}
