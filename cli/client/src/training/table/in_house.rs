//! Plans training on a table on the account's own and borrowed machines, and chooses between those and the market.

use super::{
    estimate::{Estimate, Rate},
    job::TableJob,
    market::{self, MarketSnapshot},
    plan::{NAMED_MAX, PlannedMachine, TablePlan},
    summary::TrainingEstimate,
};
use crate::{
    Client, Error, Result, Signer, convert,
    format::{short_id, speed},
    market::{
        InHouseMachines, OfferedMachine,
        in_house::{self, InHouseNeeds},
    },
    money::units,
    training::split_speed,
};
use matrixai_proto::v1;

impl TableJob {
    /// Returns whether the job runs free of charge on the account's own and borrowed machines.
    pub fn is_in_house(&self) -> bool {
        self.in_house || self.trust.is_only_self()
    }

    /// Returns the terms with which the job would be submitted.
    pub fn submitted_order(&self) -> v1::OrderTerms {
        if self.is_in_house() { self.in_house_order() } else { self.order.clone() }
    }

    /// Plans the job on a cluster. With `may_fall_back`, a job that cannot rent its machines becomes an in-house job
    /// if the account's own and borrowed machines can run it.
    ///
    /// # Errors
    /// Fails like [`Self::resolve_trust`] and [`Self::plan`].
    pub async fn plan_on(
        &mut self,
        client: &Client,
        signer: &Signer,
        may_fall_back: bool,
    ) -> Result<TablePlan> {
        let mut job = self.clone();
        job.resolve_trust(client, signer).await?;
        if job.is_in_house() {
            let own = client.in_house_machines(signer).await?;
            return job.plan_in_house(Some(job.suitable(client, &own).await));
        }
        let market = MarketSnapshot::for_job(client, signer, &job).await?;
        let mut plan = job.plan(market.as_ref())?;
        if market.is_none() {
            return Ok(plan);
        }
        let rental = plan.refusal.as_mut().map_or(Ok(units(&job.order.total_limit)), Err);
        let Some((own, obstacle)) = client.fallback(signer, rental, may_fall_back).await else {
            return Ok(plan);
        };
        match job.suitable(client, &own).await {
            Ok(machines) => {
                self.in_house = true;
                let plan = job.plan_in_house(Some(Ok(machines)))?;
                Ok(TablePlan {
                    summary: format!("{}\n{}", plan.summary, obstacle.explanation()),
                    ..plan
                })
            }
            Err(error) => {
                let refusal = plan.refusal.map(|refusal| in_house::refused_twice(refusal, &error));
                Ok(TablePlan { refusal, ..plan })
            }
        }
    }

    async fn suitable(
        &self,
        client: &Client,
        own: &InHouseMachines,
    ) -> Result<Vec<OfferedMachine>> {
        let memory_bytes = market::memory_bytes(&convert::spec(&self.spec)?);
        let conditions = std::slice::from_ref(&self.order.query);
        let cpu_only_model = Some("a model of a table");
        own.suitable(client, InHouseNeeds { memory_bytes, cpu_only_model, conditions }).await
    }

    pub(super) fn in_house_order(&self) -> v1::OrderTerms {
        let order = &self.order;
        v1::OrderTerms {
            price_limit: "0".to_owned(),
            total_limit: "0".to_owned(),
            duration_s: match self.has_own_duration {
                true => order.duration_s,
                false => in_house::duration_s(self.expected_s, order.machines),
            },
            start_deadline_s: Some(order.start_deadline_s)
                .filter(|s| *s > 0)
                .unwrap_or(in_house::WAIT_S),
            ..order.clone()
        }
    }

    /// Builds the plan from the suitable machines, or from the reason why there are none. Both are unknown without a
    /// cluster.
    pub(super) fn plan_in_house(
        &self,
        suitable: Option<Result<Vec<OfferedMachine>>>,
    ) -> Result<TablePlan> {
        let table = self
            .table
            .as_ref()
            .ok_or_else(|| Error::usage("only training on tables can be planned"))?;
        let (spec, order) = (convert::spec(&self.spec)?, self.in_house_order());
        let has_machines = suitable.as_ref().map(Result::is_ok);
        let (suitable, shortage) = match suitable {
            Some(Err(error)) => (Vec::new(), Some(error)),
            found => (found.and_then(Result::ok).unwrap_or_default(), None),
        };
        let planned = |OfferedMachine { machine, .. }: &OfferedMachine| PlannedMachine {
            id: machine.id.clone(),
            owner: machine.owner.clone(),
            price_per_hour: 0,
            ops_per_s: split_speed(machine).map_or(0, |speed| speed.ops_per_s),
        };
        let machines: Vec<_> = suitable.iter().take(order.machines as usize).map(planned).collect();
        let rates: Vec<_> =
            machines.iter().map(|of| Rate { ops_per_s: of.ops_per_s, price_per_hour: 0 }).collect();
        let named = machines.iter().take(NAMED_MAX);
        let estimate = TrainingEstimate {
            machines: named
                .map(|of| format!("{}: {}", short_id(&of.id), speed(of.ops_per_s)))
                .collect(),
            expected_s: if rates.is_empty() {
                self.expected_s
            } else {
                Estimate::of(&spec, &rates, 0).seconds
            },
            expected_cost: Some(0),
        };
        let checks = (!suitable.is_empty()).then(|| in_house::checks_text(suitable.len()));
        let mut lines = vec![table.in_house_text(&order, &estimate, checks)];
        lines.extend(
            self.encryption.as_ref().map(|of| format!("Readers   {}", of.in_house_readers_text())),
        );
        lines.extend(
            has_machines
                .is_none()
                .then(|| "No cluster was reached, so the machines are not checked.".to_owned()),
        );
        Ok(TablePlan {
            summary: lines.join("\n"),
            notes: table.notes.clone(),
            machines,
            expected_s: estimate.expected_s,
            expected_cost: estimate.expected_cost,
            has_machines,
            refusal: market::check_terms(&self.name, &order, false).err().or(shortage),
        })
    }
}
