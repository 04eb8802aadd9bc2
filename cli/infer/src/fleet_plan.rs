//! The stages, the machines and the budget with which a fleet starts.

use crate::plan::Plan;
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// The part of a plan that a fleet follows. A gateway saves it, because its own rentals take their
/// machines off the market, so that the plan could not be made again after a restart.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FleetPlan {
    /// The layers of each stage.
    pub stages: Vec<Range<u32>>,
    /// The ids of the machines that are preferred for the stages, in hexadecimal.
    pub(crate) machines: Vec<String>,
    /// The only owner that may verify, in hexadecimal.
    pub(crate) verifying_owner: Option<String>,
    /// The budget in minor units, which a gateway's fleet gets anew every day.
    pub budget: u128,
    pub(crate) royalty_limit: u128,
}

impl From<&Plan> for FleetPlan {
    fn from(plan: &Plan) -> Self {
        Self {
            stages: plan.placement.stages.clone(),
            machines: plan
                .placement
                .machines
                .iter()
                .map(|machine| hex::encode(&machine.id))
                .collect(),
            verifying_owner: plan.verifying_owner.as_ref().map(hex::encode),
            budget: plan.budget,
            royalty_limit: plan.royalty_limit,
        }
    }
}
