//! The plan for training on a table: how the table is read, which machines would be rented, what
//! that should cost, and whether the job could start. `train --plan` and `job plan` print it, and
//! `train` shows it before asking for confirmation.

use super::{
    estimate::Estimate,
    market::{self, Candidate, MarketSnapshot},
};
use crate::{
    commands::CliContext,
    jobfile::{Summary, TableJob, TrainingEstimate},
    output,
};
use matrixai_client::{
    Result, convert,
    format::short_id,
    money::{mai, wire_mai},
};
use serde_json::{Value, json};

/// The maximum number of machines that the text lists.
const NAMED_MAX: usize = 8;

pub(super) struct TablePlan {
    pub(super) text: String,
    value: Value,
    /// The refusal that submitting the job would cause, if any.
    pub(super) verdict: Result<()>,
}

/// Implements `job plan FILE` for a table.
pub(crate) async fn show_plan(
    context: &CliContext,
    job: &TableJob,
    summary: &Summary,
) -> Result<()> {
    TablePlan::of(job, summary, MarketSnapshot::fetch(context, &job.order.query).await?.as_ref())?
        .show(context)
}

impl TablePlan {
    /// Builds the plan. Without market data, it has only the table, a rough time and the spending
    /// limit.
    pub(super) fn of(
        job: &TableJob,
        summary: &Summary,
        market: Option<&MarketSnapshot>,
    ) -> Result<Self> {
        let (spec, order) = (convert::spec(&job.spec)?, &job.order);
        let verdict = market::check_terms(&job.name, order)
            .and_then(|()| market.map_or(Ok(()), |market| market.check(&spec, order)));
        let machines = market.map(|market| market.machines(&spec, order));
        let machines = machines
            .filter(|machines| machines.len() == order.machines as usize)
            .unwrap_or_default();
        let rates: Vec<_> = machines.iter().map(|machine| machine.rate).collect();
        let estimate = market
            .filter(|_| !rates.is_empty())
            .map(|market| Estimate::of(&spec, &rates, market.fee_bp));
        let mut named: Vec<String> =
            machines.iter().take(NAMED_MAX).map(|machine| machine_line(machine)).collect();
        named.extend(
            (machines.len() > NAMED_MAX)
                .then(|| format!("and {} more", machines.len() - NAMED_MAX)),
        );
        let forecast = TrainingEstimate {
            machines: named,
            expected_s: estimate.map_or(job.expected_s, |estimate| estimate.seconds),
            expected_cost: estimate.map(|estimate| estimate.cost),
        };
        let obstacle = market.and_then(|market| market.obstacle(&spec, order));
        let remark = match (&verdict, market) {
            (Err(_), _) => None,
            (Ok(()), None) => Some(
                "No cluster was reached, so machines, cost and balance are not checked.".to_owned(),
            ),
            (Ok(()), Some(_)) => obstacle.clone(),
        };
        let text = std::iter::once(summary.text(order, &forecast))
            .chain(remark)
            .collect::<Vec<_>>()
            .join("\n");
        let value = json!({
            "name": job.name, "summary": text, "notes": summary.notes, "machines": order.machines,
            "places": machines.iter().map(|machine| machine_json(machine)).collect::<Vec<_>>(),
            "expected_s": forecast.expected_s, "duration_s": order.duration_s,
            "expected_cost": forecast.expected_cost.map(mai), "total_limit": wire_mai(&order.total_limit),
            "has_machines": market.map(|_| obstacle.is_none()),
        });
        Ok(Self { text, value, verdict })
    }

    /// Prints the plan, and fails as submitting would.
    pub(super) fn show(self, context: &CliContext) -> Result<()> {
        context.print_result(self.value, self.verdict, || self.text)
    }
}

fn machine_line(Candidate { offer, rate, .. }: &Candidate) -> String {
    format!(
        "{}: {} for {} MAI an hour",
        short_id(&offer.machine),
        output::speed(rate.ops_per_s),
        mai(rate.price_per_hour)
    )
}

fn machine_json(Candidate { offer, rate, .. }: &Candidate) -> Value {
    json!({
        "machine": hex::encode(&offer.machine), "owner": hex::encode(&offer.owner),
        "price_per_hour": mai(rate.price_per_hour), "speed": rate.ops_per_s,
    })
}
