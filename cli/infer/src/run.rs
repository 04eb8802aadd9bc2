//! Runs a batch on the market to its end, across any number of jobs and interruptions.
//!
//! The batch's jobs are found by their vault, so a process that was killed at any point neither
//! loses an answer nor pays for it again.

use crate::{
    array_job::{self, Collector},
    batch::Batch,
    journal::replace,
    market::{Buyer, MarketTerms, checks_of},
    plan::{Plan, Workload},
    records::BUNDLE,
    router::Router,
    routing::RouterSettings,
    staged,
};
use matrixai_client::{
    Error, JobState, Result,
    catalog::royalty_cost,
    format::{count, short_id},
    inference::InferenceSource,
    money::units,
    proof::{RecordKind, SignedRecord, TrustAnchor},
};
use matrixai_proto::v1;
use matrixai_protocol::array::Work;
use serde::Serialize;
use std::{collections::BTreeSet, path::Path, time::Duration};

/// The number of times that the missing sequences are submitted in one run.
const ROUNDS_MAX: usize = 3;
/// The maximum number of sequences in a stage's forward pass.
const STAGE_BATCH: u32 = 16;

/// The jobs of a batch, their cost and their checks.
#[derive(Debug, Clone, Default, Serialize)]
pub struct MarketTotals {
    /// The ids of the jobs, and of those that are still open, in hex.
    pub jobs: Vec<String>,
    pub open_jobs: Vec<String>,
    /// The amount that the jobs have cost or still reserve, in minor units.
    #[serde(skip)]
    pub cost: u128,
    /// The part of the cost that is a listed model's royalty and its fee, and the tokens billed.
    #[serde(skip)]
    pub royalty: u128,
    #[serde(skip)]
    pub billed_tokens: u64,
    pub checks: u32,
    pub equal: u32,
    pub unchecked: u32,
    /// Whether a job has rented nothing, so that only machines of the same owner could check its answers.
    pub in_house: bool,
    /// The machines whose answers were discarded, in hex.
    pub rejected: BTreeSet<String>,
    /// The CPU time that the provers of array jobs and the verifiers claim, in microseconds.
    pub answering_cpu_us: u64,
    pub checking_cpu_us: u64,
    /// The time for which the answers can certainly still be challenged, in seconds, if any rent is locked.
    pub challenge_s: Option<u64>,
}

/// The state of the job that was last submitted for a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LatestJob {
    /// The batch has no job yet, or its model is in stages and runs only while a process drives it.
    Absent,
    Open,
    /// The job's owner has stopped it.
    Stopped,
    /// The job has closed for any other reason, such as a spent budget.
    Ended,
}

/// One process's work on a batch.
#[derive(Debug)]
pub struct BatchRun<'a> {
    buyer: &'a Buyer,
    terms: &'a MarketTerms,
    /// The jobs that this process has submitted, whose cost counts against its budget.
    submitted: Vec<Vec<u8>>,
    /// The jobs that this process has stopped for lack of machines. The ledger cannot tell them from
    /// those that the user has stopped.
    abandoned: BTreeSet<Vec<u8>>,
    router: Option<Router>,
}

impl<'a> BatchRun<'a> {
    #[must_use]
    pub const fn new(buyer: &'a Buyer, terms: &'a MarketTerms) -> Self {
        Self { buyer, terms, submitted: Vec::new(), abandoned: BTreeSet::new(), router: None }
    }

    /// Returns the state of the batch's latest job.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable.
    pub async fn latest_job(&self, batch: &Batch) -> Result<LatestJob> {
        Ok(match self.buyer.jobs_of(&batch.pinned.vault, batch.created_ms()).await?.last() {
            None => LatestJob::Absent,
            Some(job) if is_serving(job) => LatestJob::Absent,
            Some(job) if JobState::of(job).is_open() => LatestJob::Open,
            Some(job) if self.was_stopped_by_user(job) => LatestJob::Stopped,
            Some(_) => LatestJob::Ended,
        })
    }

    fn was_stopped_by_user(&self, job: &v1::Job) -> bool {
        job.closed == "buyer" && !self.abandoned.contains(&job.id)
    }

    /// Collects the answers of the batch's earlier jobs. With `progress`, it follows those that are
    /// open until they close. Returns whether one is still open.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable or the directory cannot be written.
    pub async fn catch_up(
        &mut self,
        batch: &mut Batch,
        progress: Option<&dyn Fn(&Batch)>,
    ) -> Result<bool> {
        let mut is_open = false;
        for mut job in self.buyer.jobs_of(&batch.pinned.vault, batch.created_ms()).await? {
            let is_serving = is_serving(&job);
            if is_serving && JobState::of(&job).is_open() {
                self.buyer.cancel(&job.id).await?;
                job = self.buyer.client.job(&job.id).await?;
            } else if !is_serving && !batch.job_directory(&job.id).join(BUNDLE).exists() {
                let mut collector = Collector::new(self.buyer, batch, &job).await?;
                match progress {
                    Some(progress) => job = collector.follow(batch, progress).await?,
                    None => collector.collect_all(batch).await?,
                }
                self.abandoned.extend(collector.has_stopped.then(|| job.id.clone()));
            }
            is_open |= JobState::of(&job).is_open();
            self.conclude(batch, job).await?;
        }
        Ok(is_open)
    }

    /// Discards the answers of a closed job's distrusted machines, and saves its signed record.
    async fn conclude(&self, batch: &mut Batch, mut job: v1::Job) -> Result<()> {
        let directory = batch.job_directory(&job.id);
        // A challenge can have a machine's answers rejected after its job was concluded.
        let rejected = checks_of(&job).rejected;
        let mut receipts = batch.journal.answers.values().flat_map(|answer| &answer.stages);
        let is_concluded =
            directory.join(BUNDLE).exists() && !receipts.any(|of| rejected.contains(&of.machine));
        if JobState::of(&job).is_open() {
            return Ok(());
        }
        if is_concluded {
            return self.complete_signatures(&job, &directory).await;
        }
        while checks_of(&job).open > 0 {
            tokio::time::sleep(Duration::from_millis(250)).await;
            job = self.buyer.client.job(&job.id).await?;
        }
        let checks = checks_of(&job);
        for machine in checks.rejected.iter().chain(&checks.disputed) {
            let verdict = if checks.rejected.contains(machine) { "rejected" } else { "disputed" };
            (self.buyer.notify)(&format!(
                "The answers of machine {} were {verdict}, and are not used.",
                short_id(machine)
            ));
            // A machine that has cheated in one job is not believed in the batch's other jobs.
            batch.discard(|receipt| receipt.machine == *machine)?;
        }
        if !job.reason.is_empty() {
            (self.buyer.notify)(&format!("Job {} has ended. {}", short_id(&job.id), job.reason));
        }
        let record = self.signed_record(&job).await?;
        if let Err(error) = record.check(&TrustAnchor::default()) {
            (self.buyer.notify)(&format!(
                "Run `matrixai infer` with the same --out again to collect more signatures for the \
                 proof. With the current ones, {error:#}."
            ));
        }
        record.write(&directory)?;
        // The bundle comes last, because it marks the job as concluded.
        let bundle = self.buyer.bundle_of(&job).await?;
        replace(&directory.join(BUNDLE), &bundle).map(drop).map_err(|error| batch.failed(error))
    }

    async fn signed_record(&self, job: &v1::Job) -> Result<SignedRecord> {
        let (client, _) = self.buyer.client.open_model_job(job).await?;
        SignedRecord::collect(&client, &job.id, RecordKind::Inference).await
    }

    /// Replaces a saved record that too few coordinators have signed, if a majority signs it now.
    /// The answers do not depend on it, so the batch continues if the record is not available.
    async fn complete_signatures(&self, job: &v1::Job, directory: &Path) -> Result<()> {
        let has_majority = |record: &SignedRecord| record.check(&TrustAnchor::default()).is_ok();
        if SignedRecord::read(directory, RecordKind::Inference).is_ok_and(|of| has_majority(&of)) {
            return Ok(());
        }
        let record = self.signed_record(job).await.ok().filter(has_majority);
        record.map_or(Ok(()), |record| record.write(directory))
    }

    /// Uploads the model and submits an array job for the missing sequences, without waiting for
    /// it.
    /// Returns the job's id.
    ///
    /// # Errors
    /// Fails if an upload fails or the cluster refuses the job.
    pub async fn submit(
        &mut self,
        batch: &mut Batch,
        source: &InferenceSource,
        plan: &Plan,
    ) -> Result<Vec<u8>> {
        self.upload(batch, source).await?;
        let rent = plan.budget.saturating_sub(plan.royalty_limit);
        let job = array_job::submit(self.buyer, batch, self.terms, plan, rent).await?;
        self.submitted.push(job.clone());
        Ok(job)
    }

    /// Answers the missing sequences within the plan's budget. If machines fail, cheat or have been
    /// rented by somebody else since the plan, the sequences that are still missing go to others.
    ///
    /// # Errors
    /// Fails if the budget is spent, no machine is left, or sequences keep failing.
    pub async fn complete(
        &mut self,
        batch: &mut Batch,
        source: &InferenceSource,
        mut plan: Plan,
        progress: &dyn Fn(&Batch),
    ) -> Result<()> {
        let mut budget = plan.budget;
        for _ in 0..ROUNDS_MAX {
            if plan.placement.is_staged() {
                self.run_stages(batch, source, &plan, progress).await?;
            } else {
                let job = self.submit(batch, source, &plan).await?;
                if !self.terms.uses_own_machines
                    && array_job::stop_if_unfilled(self.buyer, &job).await?
                {
                    self.abandoned.insert(job);
                }
            }
            self.catch_up(batch, Some(progress)).await?;
            let missing = batch.missing();
            if missing.is_empty() {
                return Ok(());
            }
            // A job that its owner has stopped, or that no machine can run, is not submitted again.
            let last =
                self.buyer.client.job(self.submitted.last().map_or(&[][..], Vec::as_slice)).await?;
            let is_final = last.closed == "bad_input" || self.was_stopped_by_user(&last);
            if !plan.placement.is_staged() && is_final {
                break;
            }
            budget = budget.saturating_sub(royalty_cost(&last));
            let left = budget.saturating_sub(self.buyer.committed(&self.submitted).await?);
            let distrusted = self
                .totals(batch)
                .await?
                .rejected
                .into_iter()
                .map(|id| format!("machine != \"{id}\""));
            let conditions: Vec<String> = self
                .terms
                .query
                .iter()
                .map(|query| format!("({query})"))
                .chain(distrusted)
                .collect();
            let query = Some(conditions.join(" && ")).filter(|query| !query.is_empty());
            let terms = MarketTerms { budget: Some(left), query, ..self.terms.clone() };
            plan =
                Plan::of(self.buyer, &terms, &batch.pinned.model, Workload::of(&missing)).await?;
        }
        let missing = count(batch.missing().len() as u64, "sequence");
        if self.submitted.last().is_some_and(|job| self.abandoned.contains(job)) {
            let text = format!("no planned machine was left to answer {missing}");
            return Err(Error::refused(text).named("no_machines"));
        }
        Err(Error::refused(format!("the machines have not answered {missing}"))
            .named("machines_failed"))
    }

    async fn upload(&self, batch: &mut Batch, source: &InferenceSource) -> Result<()> {
        if (self.terms.trust.encrypts() || batch.trust().is_some())
            && batch.pinned.encryption.is_none()
        {
            return Err(Error::usage(
                "an encrypted batch needs `Batch::admit_trust` before its first job",
            ));
        }
        batch.save()?;
        self.terms.save_queries(batch)?;
        batch.pinned.upload(self.buyer, source).await
    }

    async fn run_stages(
        &mut self,
        batch: &mut Batch,
        source: &InferenceSource,
        plan: &Plan,
        progress: &dyn Fn(&Batch),
    ) -> Result<()> {
        self.upload(batch, source).await?;
        let settings = RouterSettings {
            batch: STAGE_BATCH,
            replicas_min: 0,
            replicas_max: (self.terms.machines.unwrap_or(0) as usize / plan.placement.stages.len())
                .max(1),
            idle: Duration::MAX,
            share_e6: plan.share_e6(),
        };
        let router =
            Router::start((self.buyer, self.terms, &plan.into()), &batch.pinned, settings, None)
                .await?;
        let reports = (progress, &self.buyer.notify);
        let answered = staged::answer(self.router.insert(router), batch, reports).await;
        self.release().await;
        answered
    }

    /// Releases the machines of a model in stages. An array job keeps running.
    pub async fn release(&mut self) {
        if let Some(router) = self.router.take() {
            self.submitted.extend(router.close().await);
        }
    }

    /// Adds up all jobs of the batch.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable.
    pub async fn totals(&self, batch: &Batch) -> Result<MarketTotals> {
        let jobs = self.buyer.jobs_of(&batch.pinned.vault, batch.created_ms()).await?;
        let ids: Vec<Vec<u8>> = jobs.iter().map(|job| job.id.clone()).collect();
        let mut totals =
            MarketTotals { cost: self.buyer.committed(&ids).await?, ..MarketTotals::default() };
        let rented = self.buyer.rentals(&ids).await?;
        totals.challenge_s = self.buyer.challenge_s(&ids).await?;
        // An order that still waits for machines has reserved money too.
        let orders = self.buyer.client.list_orders(self.buyer.account.clone(), false).await?.orders;
        let waiting = orders.iter().filter(|order| ids.contains(&order.id));
        totals.cost += waiting.map(|order| units(&order.total_limit)).sum::<u128>();
        for job in jobs {
            let checks = checks_of(&job);
            let has_order = rented.contains_key(&job.id)
                || job.array.as_ref().is_some_and(|of| of.within_s > 0);
            totals.in_house |= !has_order && checks.terms.is_some_and(|of| of.verifier_wait_s == 0);
            totals.jobs.push(hex::encode(&job.id));
            totals.open_jobs.extend(JobState::of(&job).is_open().then(|| hex::encode(&job.id)));
            totals.cost += royalty_cost(&job);
            totals.royalty += royalty_cost(&job);
            totals.billed_tokens +=
                job.array.iter().flat_map(|of| &of.royalties).map(|of| of.units).sum::<u64>();
            totals.checks += checks.checks;
            totals.equal += checks.equal;
            totals.unchecked += checks.unchecked;
            totals.rejected.extend(checks.rejected.iter().chain(&checks.disputed).map(hex::encode));
            totals.checking_cpu_us += checks.cpu_us;
            let array = job.array.filter(|of| {
                of.program.as_ref().and_then(v1::Program::work) == Some(Work::Inference)
            });
            totals.answering_cpu_us += array.map_or(0, |array| array.ran_us);
        }
        Ok(totals)
    }
}

/// Whether a job runs a stage of a model, which a router feeds with sequences.
fn is_serving(job: &v1::Job) -> bool {
    job.array.as_ref().and_then(|of| of.program.as_ref()?.work()) == Some(Work::Serving)
}
