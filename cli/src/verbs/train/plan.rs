//! The plan of a table's training: how the table is read, which machines it would rent, what that should cost, and whether
//! it could start at all. `train --plan` and `job plan` print it, and `train` shows it before it asks.

use super::{
    estimate::Estimate,
    market::{self, Candidate, Market},
};
use crate::{
    convert,
    error::Result,
    jobfile::{Job, Outlook, Summary},
    money::{mai, wire_mai},
    output::{self, short},
    verbs::Desk,
};
use serde_json::{Value, json};

/// Machines that the text names.
const NAMED_MAX: usize = 8;

pub(super) struct Plan {
    pub(super) text: String,
    value: Value,
    /// The refusal that submitting the training would meet.
    pub(super) verdict: Result<()>,
}

/// `job plan FILE` for a table.
pub(crate) async fn show_plan(desk: &Desk, job: &Job, summary: &Summary) -> Result<()> {
    Plan::of(job, summary, Market::now(desk, &job.order.query).await?.as_ref())?.show(desk)
}

impl Plan {
    /// Without a market, the plan has the table, a rough time and the spending limit.
    pub(super) fn of(job: &Job, summary: &Summary, market: Option<&Market>) -> Result<Self> {
        let (spec, order) = (convert::spec(&job.spec)?, &job.order);
        let verdict = market::check_terms(&job.name, order)
            .and_then(|()| market.map_or(Ok(()), |market| market.check(&spec, order)));
        let machines = market.map(|market| market.machines(&spec, order));
        let machines = machines.filter(|machines| machines.len() == order.machines as usize).unwrap_or_default();
        let rates: Vec<_> = machines.iter().map(|machine| machine.rate).collect();
        let estimate = market.filter(|_| !rates.is_empty()).map(|market| Estimate::of(&spec, &rates, market.fee_bp));
        let mut named: Vec<String> = machines.iter().take(NAMED_MAX).map(|machine| line(machine)).collect();
        named.extend((machines.len() > NAMED_MAX).then(|| format!("and {} more", machines.len() - NAMED_MAX)));
        let outlook = Outlook {
            machines: named,
            expected_s: estimate.map_or(job.expected_s, |estimate| estimate.seconds),
            expected_cost: estimate.map(|estimate| estimate.cost),
        };
        let lack = market.and_then(|market| market.lack(&spec, order));
        let remark = match (&verdict, market) {
            (Err(_), _) => None,
            (Ok(()), None) => Some("No cluster was reached, so machines, cost and balance are not checked.".to_owned()),
            (Ok(()), Some(_)) => lack.clone(),
        };
        let text = std::iter::once(summary.text(order, &outlook)).chain(remark).collect::<Vec<_>>().join("\n");
        let value = json!({
            "name": job.name, "summary": text, "notes": summary.notes, "machines": order.machines,
            "places": machines.iter().map(|machine| place(machine)).collect::<Vec<_>>(),
            "expected_s": outlook.expected_s, "duration_s": order.duration_s,
            "expected_cost": outlook.expected_cost.map(mai), "total_limit": wire_mai(&order.total_limit),
            "has_machines": market.map(|_| lack.is_none()),
        });
        Ok(Self { text, value, verdict })
    }

    /// Prints the plan, and fails as submitting would.
    pub(super) fn show(self, desk: &Desk) -> Result<()> {
        desk.conclude(self.value, self.verdict, || self.text)
    }
}

fn line(Candidate { offer, rate, .. }: &Candidate) -> String {
    format!("{}: {} for {} MAI an hour", short(&offer.machine), output::speed(rate.ops_per_s), mai(rate.price_per_hour))
}

fn place(Candidate { offer, rate, .. }: &Candidate) -> Value {
    json!({
        "machine": hex::encode(&offer.machine), "owner": hex::encode(&offer.owner),
        "price_per_hour": mai(rate.price_per_hour), "speed": rate.ops_per_s,
    })
}
