//! Submits array jobs in two steps, so that the caller can confirm their cost in between.

use super::trust;
use super::{bundle, listings, prepare::PreparedArray, pricing::complete_order, verifiers};
use crate::{
    Client, Error, Result, ask,
    rpc::{LINKED_REFUSED, refusal},
};
use matrixai_proto::{
    envelope::Signer,
    v1::{self, command::Kind},
};
use matrixai_protocol::encryption::KEYS_PER_COMMAND_MAX;

/// The name of the refusal for a job whose dependency has already ended in the wrong state.
const JOB_CLOSED: &str = "job_closed";

/// Array jobs whose rentals have been priced. Nothing has been uploaded or paid for yet.
#[derive(Debug)]
#[must_use = "the jobs run only after `submit`"]
pub struct ArrayPlan {
    pub(super) arrays: Vec<PreparedArray>,
}

/// An array job that the cluster has accepted.
#[derive(Debug)]
pub struct SubmittedArray {
    /// The id of the job, and of its order if it rents machines.
    pub id: Vec<u8>,
    /// The job as it was submitted.
    pub prepared: PreparedArray,
}

impl Client {
    /// Checks that the cluster supports these jobs, and derives the price limit and the duration of
    /// their rentals from the current offers.
    ///
    /// # Errors
    /// Fails if the cluster is too old for a job, if a job with a budget or the market price finds
    /// no machine, if a job's query leaves no verifier, or if a required check is impossible.
    pub async fn plan_arrays(
        &self,
        signer: &Signer,
        mut arrays: Vec<PreparedArray>,
    ) -> Result<ArrayPlan> {
        bundle::check_cluster(self, &arrays).await?;
        bundle::check_sources(self, &arrays).await?;
        trust::add_source_keys(self, &mut arrays).await?;
        for array in &mut arrays {
            trust::seal(self, signer, array).await?;
            listings::apply_terms(self, array).await?;
            super::bundle::resolve_volumes(self, signer, array).await?;
        }
        if arrays.iter().any(|array| array.command.rent.is_some() || array.royalty_limit > 0) {
            self.check_quota(signer).await?;
        }
        for array in &mut arrays {
            if array.command.rent.is_none() && array.command.reruns.is_none() {
                continue;
            }
            let buyer = self.own_account(signer).await?;
            verifiers::diversify(self, &buyer, array).await?;
            if let Some(order) = &mut array.command.rent {
                complete_order(self, &buyer, order).await??;
            }
            verifiers::check(self, &buyer, array).await?;
        }
        Ok(ArrayPlan { arrays })
    }

    /// Asks the scheduler which machines could run each of these array jobs if they were submitted
    /// together.
    ///
    /// # Errors
    /// Fails if one of the jobs would be refused.
    pub async fn preview_placement(
        &self,
        account: &[u8],
        arrays: Vec<v1::SubmitArray>,
    ) -> Result<Vec<v1::ExplainArrayReply>> {
        let request = v1::PlanArraysRequest { account: account.to_vec(), arrays };
        let reply = ask!(self, jobs_client::JobsClient.plan_arrays, request.clone())?;
        match reply.refusal.zip(request.arrays.get(reply.plans.len())) {
            Some((refused, array)) => Err(array_refusal(&refused, array)),
            None => Ok(reply.plans),
        }
    }
}

impl ArrayPlan {
    /// Iterates over the commands that will submit the jobs.
    pub fn commands(&self) -> impl Iterator<Item = &v1::SubmitArray> {
        self.arrays.iter().map(|array| &array.command)
    }

    /// Iterates over the descriptions of who can decrypt each encrypted job.
    pub fn encryption_texts(&self) -> impl Iterator<Item = String> {
        self.arrays.iter().filter_map(PreparedArray::encryption_text)
    }

    /// Returns the most that the jobs' listings can cost, in minor units, including the fee.
    pub fn royalty_limit(&self) -> u128 {
        self.arrays.iter().map(|array| array.royalty_limit).sum()
    }

    /// Iterates over the names and orders of the jobs that rent machines. An order's `total_limit`
    /// is the most that the job can cost, including fees.
    pub fn rentals(&self) -> impl Iterator<Item = (&str, &v1::PlaceOrder)> {
        self.arrays
            .iter()
            .filter_map(|array| Some((array.command.name.as_str(), array.command.rent.as_ref()?)))
    }

    /// Uploads the files of the jobs and submits the jobs atomically. The result has one entry per
    /// job, in the order of the plan.
    ///
    /// # Errors
    /// Fails if an upload fails or a job is refused, and then no job is submitted. After an error
    /// of the kind [`Unknown`](crate::ErrorKind::Unknown), the jobs may have been submitted.
    pub async fn submit(self, client: &Client, signer: &Signer) -> Result<Vec<SubmittedArray>> {
        let mut arrays = self.arrays;
        for array in &mut arrays {
            bundle::upload(client, signer, array).await?;
        }
        let commands =
            arrays.iter().map(|array| Kind::SubmitArray(Box::new(array.command.clone()))).collect();
        let outcomes = client.submit_linked(signer, commands).await?;
        let mut all = outcomes.iter().zip(&arrays);
        if let Some((refused, array)) =
            all.find(|(outcome, _)| outcome.code != 0 && outcome.name != LINKED_REFUSED)
        {
            return Err(array_refusal(refused, &array.command));
        }
        if outcomes.len() < arrays.len() {
            return Err(Error::refused("the cluster's reply contains no job id"));
        }
        for (outcome, array) in outcomes.iter().zip(&arrays) {
            client.remember_key(&outcome.id, (array.cipher.clone(), true));
            if array.key_holders >= KEYS_PER_COMMAND_MAX {
                // The job runs in any case, on the machines that have its key already.
                client.grant_key(signer, &outcome.id).await.ok();
            }
        }
        Ok(outcomes
            .into_iter()
            .zip(arrays)
            .map(|(outcome, prepared)| SubmittedArray { id: outcome.id, prepared })
            .collect())
    }
}

/// Builds the error for an array job that was, or would be, refused.
fn array_refusal(outcome: &v1::Outcome, array: &v1::SubmitArray) -> Error {
    let error = refusal(outcome).context(&array.name);
    if outcome.name == JOB_CLOSED {
        let wanted =
            if array.after_ending == "failed" { "was completed" } else { "did not complete" };
        return error
            .with_detail(format!(": one of the jobs that it depends on {wanted}"))
            .with_hint("; `--after-ending any` starts a job however its dependencies have ended");
    }
    error
}
