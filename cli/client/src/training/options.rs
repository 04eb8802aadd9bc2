//! The options for renting a training job's machines, which are also the `[order]` section of a
//! language model's job file.

use crate::encryption::TrustOptions;
use crate::{Error, Result, duration, market::VerifierQuery};
use serde::{Deserialize, Deserializer};

/// The machines, spending limits and DiLoCo settings of a training job. Every field is optional.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RentalOptions {
    /// The number of machines that train together. By default the planner chooses it.
    pub machines: Option<u32>,
    /// The maximum total cost including fees, as a decimal amount of MAI such as `"1.5"`.
    pub total_limit: Option<String>,
    /// The maximum price per machine and hour, as a decimal amount of MAI.
    pub price_limit: Option<String>,
    /// The maximum rental time in seconds. When it runs out, the job ends with the rounds completed
    /// so far.
    #[serde(deserialize_with = "some_time")]
    pub duration_s: Option<u64>,
    /// A query that each machine must match, such as `cores >= 8`.
    #[serde(rename = "where")]
    pub query: Option<String>,
    /// A query that each verifier must match. The default is `query`, and `true` admits any machine.
    pub verifiers: Option<String>,
    /// The number of rounds, after each of which the machines synchronise their weights.
    pub rounds: Option<u32>,
    /// The assumed bandwidth of the machines in Mbit/s, for a language model only. The default
    /// is 50.
    #[serde(rename = "link")]
    pub link_mbit: Option<u32>,
    /// The learning rate of the outer optimiser, which merges the machines' weights after each
    /// round. A rate of 1 without momentum averages them.
    pub outer_rate: Option<f64>,
    /// The momentum of the outer optimiser.
    pub outer_momentum: Option<f64>,
    /// The owners for whose machines the job is encrypted: `self`, full account ids or public keys.
    pub trust: Vec<String>,
    /// Whether a dispute may show the inputs of the disputed step to the coordinators.
    pub disclose: bool,
    /// Whether to train in-house: free of charge, on the machines that the account owns or borrows.
    pub own_machines: bool,
}

impl RentalOptions {
    /// Returns the conditions for the job's verifiers.
    pub fn verifier_query(&self) -> VerifierQuery {
        VerifierQuery::new(self.query.as_deref(), self.verifiers.as_deref())
    }

    /// Returns the options that encrypt the job.
    pub fn trust_options(&self) -> TrustOptions {
        TrustOptions { trust: self.trust.clone(), disclose: self.disclose }
    }

    /// Returns whether the options ask for an in-house training, which trusting only oneself implies.
    pub fn is_in_house(&self) -> bool {
        self.own_machines || self.trust_options().is_only_self()
    }

    /// Returns whether the job may run in-house if it cannot rent machines. A spending limit or a choice of
    /// verifiers says that the user wants rented machines.
    pub const fn may_fall_back(&self) -> bool {
        self.total_limit.is_none() && self.price_limit.is_none() && self.verifiers.is_none()
    }

    /// Refuses a spending limit for an in-house training.
    pub(super) fn check_in_house(&self) -> Result<()> {
        if self.own_machines && (self.total_limit.is_some() || self.price_limit.is_some()) {
            return Err(spending_limit_refusal());
        }
        Ok(())
    }

    /// Returns the flag of an option that is set and applies only to training in rounds.
    pub(super) fn rounds_flag(&self) -> Option<&'static str> {
        (self.rounds.map(|_| "--rounds"))
            .or(self.outer_rate.map(|_| "--outer-rate"))
            .or(self.outer_momentum.map(|_| "--outer-momentum"))
            .or(self.disclose.then_some("--disclose"))
    }
}

/// Returns the refusal of a job file that has both `own_machines` and a spending limit.
pub(super) fn spending_limit_refusal() -> Error {
    Error::usage(
        "`own_machines` rents nothing, so it takes no `total_limit` and no `price_limit`: remove them",
    )
}

fn some_time<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u64>, D::Error> {
    duration::some_time(from).map(Some)
}
