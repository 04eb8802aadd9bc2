//! The plan for training on a table: how the table is read, which machines would be rented, what
//! that should cost, and whether the job could start.

use super::{
    estimate::Estimate,
    job::TableJob,
    market::{self, Candidate, MarketSnapshot},
    summary::TrainingEstimate,
};
use crate::{
    Error, Result, convert,
    format::{short_id, speed},
    market::{OLDER_WORKER_VOTE, plays_disputes},
    money::mai,
};

/// The maximum number of machines that the summary lists.
pub(super) const NAMED_MAX: usize = 8;

/// The expected machines, time and cost of a table's training job.
#[derive(Debug, Clone)]
pub struct TablePlan {
    /// A description of the table, the model and this plan, for the user to confirm.
    pub summary: String,
    /// All notes on how the table was read. The summary has only the first ones.
    pub notes: Vec<String>,
    /// The machines that the job would get now; empty if there are too few or the market is
    /// unknown.
    pub machines: Vec<PlannedMachine>,
    /// The expected duration once machines are found, in seconds.
    pub expected_s: u64,
    /// The expected cost in minor units, including fees, if the machines are known.
    pub expected_cost: Option<u128>,
    /// Whether enough machines are on offer to train and verify the model; `None` if the market is
    /// unknown.
    pub has_machines: Option<bool>,
    /// The refusal that submitting the job would cause, if any.
    pub refusal: Option<Error>,
}

/// A machine that a training job would rent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlannedMachine {
    /// The machine's id.
    pub id: Vec<u8>,
    /// The account that owns the machine.
    pub owner: Vec<u8>,
    /// The machine's price per hour, in minor units of money.
    pub price_per_hour: u128,
    /// The measured `fgemm` speed, in operations per second.
    pub ops_per_s: u64,
}

impl TableJob {
    /// Predicts what submitting this job would do. Without a market, the plan has only the table, a
    /// rough time and the spending limit. [`Self::plan_on`] also finds the machines of an in-house job.
    ///
    /// # Errors
    /// Fails if the specification is invalid, or if the data is a plain file of integers, which
    /// cannot be planned.
    pub fn plan(&self, market: Option<&MarketSnapshot>) -> Result<TablePlan> {
        let table = self.table.as_ref().ok_or_else(|| {
            Error::usage("only array jobs and training on tables can be planned").with_hint(
                ": `market list` shows what this job could rent, and after submission \
                 `job explain` shows why it waits",
            )
        })?;
        if self.is_in_house() {
            return self.plan_in_house(None);
        }
        let (spec, order) = (convert::spec(&self.spec)?, &self.order);
        let refusal = market::check_terms(&self.name, order, true)
            .and_then(|()| market.map_or(Ok(()), |market| market.check_verifiers(self)))
            .and_then(|()| market.map_or(Ok(()), |market| market.check(&spec, order)))
            .err();
        let candidates = market
            .map(|market| market.machines(&spec, order))
            .filter(|candidates| candidates.len() == order.machines as usize)
            .unwrap_or_default();
        let rates: Vec<_> = candidates.iter().map(|candidate| candidate.rate).collect();
        let estimate = market
            .filter(|_| !rates.is_empty())
            .map(|market| Estimate::of(&spec, &rates, market.fee_bp));
        let has_older_worker = candidates.iter().any(|of| !plays_disputes(&of.offered.machine));
        let machines: Vec<_> = candidates.into_iter().map(PlannedMachine::of).collect();
        let mut lines: Vec<String> =
            machines.iter().take(NAMED_MAX).map(PlannedMachine::line).collect();
        lines.extend(
            (machines.len() > NAMED_MAX)
                .then(|| format!("and {} more", machines.len() - NAMED_MAX)),
        );
        let forecast = TrainingEstimate {
            machines: lines,
            expected_s: estimate.map_or(self.expected_s, |estimate| estimate.seconds),
            expected_cost: estimate.map(|estimate| estimate.cost),
        };
        let obstacle = market.and_then(|market| market.obstacle(&spec, order));
        let has_machines = market.map(|_| obstacle.is_none());
        let remark = match (&refusal, market) {
            (Some(_), _) => None,
            (None, None) => Some(
                "No cluster was reached, so machines, cost and balance are not checked.".to_owned(),
            ),
            (None, Some(_)) => obstacle,
        };
        let summary = std::iter::once(table.text(order, &self.verifier_query(), &forecast))
            .chain(self.encryption.as_ref().map(|of| format!("Readers   {}", of.readers_text())))
            .chain(has_older_worker.then(|| OLDER_WORKER_VOTE.to_owned()))
            .chain(remark)
            .collect::<Vec<_>>()
            .join("\n");
        Ok(TablePlan {
            summary,
            notes: table.notes.clone(),
            machines,
            expected_s: forecast.expected_s,
            expected_cost: forecast.expected_cost,
            has_machines,
            refusal,
        })
    }
}

impl PlannedMachine {
    fn of(Candidate { offered, rate }: &Candidate) -> Self {
        Self {
            id: offered.offer.machine.clone(),
            owner: offered.offer.owner.clone(),
            price_per_hour: rate.price_per_hour,
            ops_per_s: rate.ops_per_s,
        }
    }

    fn line(&self) -> String {
        format!(
            "{}: {} for {} MAI an hour",
            short_id(&self.id),
            speed(self.ops_per_s),
            mai(self.price_per_hour)
        )
    }
}
