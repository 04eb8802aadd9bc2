//! Answers a batch's sequences with an array job, which runs whether or not the buyer stays.

use crate::{
    batch::Batch,
    market::{Buyer, Candidate, MarketTerms, checks_of},
    plan::{BILLED_S_MIN, Plan},
};
use matrixai_answers::hashes::{reported_answers, request_hash};
use matrixai_client::{
    Error, JobState, Result, ask,
    format::short_id,
    market::{Owned, any_machine},
};
use matrixai_proto::{bounded, v1};
use matrixai_protocol::{
    Hash,
    money::{rent_within_budget, reserved_amount},
    verification::AnswerCommitment,
};
use prost::Message as _;
use std::{collections::BTreeSet, time::Duration};
use tokio::time::{Instant, sleep};

/// The size in bytes from which an artifact of requests is complete. A machine downloads only the
/// artifacts of its own tasks.
const PART_BYTES: usize = 256 << 10;
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const REPORTS_PER_PAGE: u32 = 100;
/// The time without any machine after which a job is stopped.
const STALLED_AFTER: Duration = Duration::from_secs(150);
/// The time without any machine after which the user is told the reason.
const EXPLAINED_AFTER: Duration = Duration::from_secs(5);
/// The time after which a new job's machines count as taken. Offers that are still open match at once.
const UNFILLED_AFTER: Duration = Duration::from_secs(5);
/// The time in seconds for which an order waits, and for which a rented machine may be offline.
const ORDER_WAIT_S: u64 = 120;
const AWAY_S: u64 = 60;
const RENTAL_S_MAX: u64 = 30 * 86_400;

/// Submits a job for the batch's missing sequences, with `budget` for rent, and returns its id.
pub(crate) async fn submit(
    buyer: &Buyer,
    batch: &Batch,
    terms: &MarketTerms,
    plan: &Plan,
    budget: u128,
) -> Result<Vec<u8>> {
    let (mut parts, mut requests, mut bytes) = (Vec::new(), Vec::new(), 0);
    let mut missing = batch.missing().into_iter().peekable();
    while let Some(request) = missing.next() {
        bytes += request.encoded_len();
        requests.push(request);
        if bytes >= PART_BYTES || missing.peek().is_none() {
            let requests = std::mem::take(&mut requests);
            let positions = requests.iter().map(|request| request.position).collect();
            let tokens_max = requests.iter().map(v1::InferenceRequest::billable_tokens).sum();
            let sha256 = batch
                .pinned
                .store(buyer, &v1::InferenceRequests { requests }.encode_to_vec())
                .await?;
            parts.push(v1::RequestPart { sha256: sha256.into(), positions, tokens_max });
            bytes = 0;
        }
    }
    let (mut job, model) = (batch.pinned.job(buyer, terms, parts).await?, &batch.pinned.model);
    job.memory_bytes = model.memory_bytes(&model.all_layers());
    let (machines, checks) = (&plan.placement.machines, job.verification.get_or_insert_default());
    checks.at_once = checks.at_once.min(job.tasks.div_ceil(machines.len() as u64) as u32);
    checks.share_e6 = plan.share_e6();
    if !terms.uses_own_machines {
        let expires_ms = buyer.client.ledger_ms().await? + ORDER_WAIT_S * 1_000;
        let rented = [machines.as_slice(), &plan.checking.verifiers].concat();
        let order = v1::PlaceOrder { expires_ms, ..order_for(&rented, budget, plan.fee_bp)? };
        // Any machine of the account could otherwise take tasks, even one that the user's query
        // excludes. That query itself would admit too many, because its conditions on offers bind only orders.
        if terms.verifiers.placement().is_some() || !plan.checking.verifiers.is_empty() {
            job.query = any_machine(machines.iter().map(Owned::id));
        } else {
            // The account's other machines may help, if they can run the model.
            job.query = terms.machine_condition();
        }
        // The job must not wait for the account's next machines once its own rentals are over.
        job.within_s = (order.duration_s + 2 * ORDER_WAIT_S) as u32;
        job.rent = Some(order);
    }
    batch.pinned.submit(buyer, job).await
}

/// Stops a new job if none of its planned machines is on offer any more, and returns whether it did.
pub(crate) async fn stop_if_unfilled(buyer: &Buyer, id: &[u8]) -> Result<bool> {
    let deadline = Instant::now() + UNFILLED_AFTER;
    loop {
        let job = buyer.client.job(id).await?;
        // The account's other machines may answer without any rental.
        let has_begun = job.array.as_ref().is_some_and(|array| array.leased > 0 || array.done > 0);
        if has_begun
            || !JobState::of(&job).is_open()
            || buyer.rentals(&[id.to_vec()]).await?.contains_key(id)
        {
            return Ok(false);
        }
        if Instant::now() >= deadline {
            (buyer.notify)(&format!(
                "The machines that were planned for job {} are no longer on offer.",
                short_id(id)
            ));
            return buyer.cancel(id).await.map(|()| true);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns an order for these machines that lasts as long as the budget.
fn order_for(machines: &[Candidate], budget: u128, fee_bp: u32) -> Result<v1::PlaceOrder> {
    let prices = machines.iter().map(Candidate::price);
    let reserved = |seconds| {
        prices
            .clone()
            .map(|price| reserved_amount(price, seconds, fee_bp))
            .fold(0, u128::saturating_add)
    };
    let offers = || machines.iter().flat_map(|machine| &machine.offer);
    let longest = offers().map(|offer| offer.duration_max_s).fold(RENTAL_S_MAX, u64::min);
    let least =
        offers().map(|offer| offer.duration_min_s).fold(BILLED_S_MIN.min(longest), u64::max);
    let affordable = rent_within_budget(budget, fee_bp).saturating_mul(3_600)
        / prices.clone().sum::<u128>().max(1);
    let mut duration_s = u64::try_from(affordable).unwrap_or(u64::MAX).min(longest);
    while duration_s > 0 && reserved(duration_s) > budget {
        duration_s -= 1;
    }
    if duration_s < least {
        return Err(crate::budget::spent());
    }
    Ok(v1::PlaceOrder {
        machines: machines.len() as u32,
        least: 1,
        price_limit: prices.clone().max().unwrap_or(0).max(1).to_string(),
        total_limit: reserved(duration_s).max(1).to_string(),
        duration_s,
        query: any_machine(machines.iter().map(Owned::id)),
        away_s: AWAY_S,
        ..Default::default()
    })
}

/// Copies the answers of a job into its batch.
#[derive(Debug)]
pub(crate) struct Collector<'a> {
    buyer: &'a Buyer,
    job: Vec<u8>,
    /// The client that reads the job's artifacts.
    reader: matrixai_client::Client,
    /// The position of each task's sequence in the batch, and the hash of its request.
    tasks: Vec<(u32, Hash)>,
    /// The roots of the reports that have been read.
    seen: BTreeSet<Vec<u8>>,
    /// The first task that no report that has been read covers.
    next: u64,
    /// Whether the collector has stopped the job, because it had no machines left.
    pub(crate) has_stopped: bool,
}

impl<'a> Collector<'a> {
    pub(crate) async fn new(buyer: &'a Buyer, batch: &Batch, job: &v1::Job) -> Result<Self> {
        let malformed = || Error::refused("the job's bundle does not belong to this batch");
        let bundle: v1::InferenceBundle =
            bounded::decode(&buyer.bundle_of(job).await?).map_err(|_| malformed())?;
        let hashes: Vec<Hash> = batch.sequences().map(request_hash).collect();
        let positions = bundle.parts.iter().flat_map(|part| &part.positions);
        let tasks =
            positions.map(|at| Some((*at, *hashes.get(*at as usize)?))).collect::<Option<_>>();
        Ok(Self {
            buyer,
            job: job.id.clone(),
            reader: buyer.client.open_model_job(job).await?.0,
            tasks: tasks.ok_or_else(malformed)?,
            seen: BTreeSet::new(),
            next: 0,
            has_stopped: false,
        })
    }

    /// Collects answers until the job closes, and returns it.
    pub(crate) async fn follow(
        &mut self,
        batch: &mut Batch,
        progress: &dyn Fn(&Batch),
    ) -> Result<v1::Job> {
        let (mut done, mut rejected, mut active_at) = (0, 0, Instant::now());
        let mut is_explained = false;
        loop {
            let job = self.buyer.client.job(&self.job).await?;
            let (array, checks) = (job.array.clone().unwrap_or_default(), checks_of(&job));
            if !JobState::of(&job).is_open() {
                return self.collect_all(batch).await.map(|()| job);
            }
            if std::mem::replace(&mut rejected, checks.rejected.len()) != rejected {
                self.collect_all(batch).await?;
            } else if std::mem::replace(&mut done, array.done) != done {
                self.collect(batch).await?;
            }
            progress(batch);
            // Only a job that rents has a time limit. An in-house job waits for busy machines.
            let is_rented = array.within_s > 0;
            if array.leased > 0 || array.done == array.tasks {
                (active_at, is_explained) = (Instant::now(), false);
            } else if self.has_only_rejected_machines(&array, &checks).await? {
                self.stop("the answers of all its machines were rejected").await?;
            } else if is_rented && active_at.elapsed() > STALLED_AFTER {
                self.stop("it has no machines left").await?;
            } else if !is_explained
                && active_at.elapsed() > EXPLAINED_AFTER
                && !job.reason.is_empty()
            {
                is_explained = true;
                let id = short_id(&self.job);
                (self.buyer.notify)(&format!("Job {id} is waiting. {}", job.reason));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns whether every machine that has worked on the job is rejected, and no other can take
    /// over. The job's order names its machines, so waiting would not bring a replacement.
    async fn has_only_rejected_machines(
        &self,
        array: &v1::Array,
        checks: &v1::VerificationSummary,
    ) -> Result<bool> {
        let is_rejected = |member: &v1::ArrayMember| checks.rejected.contains(&member.machine);
        if checks.rejected.is_empty() || !array.members.iter().all(is_rejected) {
            return Ok(false);
        }
        let request = v1::ExplainArrayRequest { job: self.job.clone() };
        Ok(self.buyer.client.explain_array(&request).await?.fit == 0)
    }

    async fn stop(&mut self, reason: &str) -> Result<()> {
        (self.buyer.notify)(&format!("Job {} is stopped, because {reason}.", short_id(&self.job)));
        self.buyer.cancel(&self.job).await?;
        self.has_stopped = true;
        Ok(())
    }

    /// Makes the batch's answers from this job equal to those that the ledger lists now.
    pub(crate) async fn collect_all(&mut self, batch: &mut Batch) -> Result<()> {
        self.next = 0;
        let reports = self.collect(batch).await?;
        let is_listed = |receipt: &v1::StageReceipt| {
            let after = reports.partition_point(|report| report.first <= receipt.task.into());
            reports[..after].last().is_some_and(|of| {
                of.machine == receipt.machine && u64::from(receipt.task) < of.first + of.tasks
            })
        };
        batch.discard(|receipt| receipt.job == self.job && !is_listed(receipt)).map(drop)
    }

    /// Reads the new reports from the first task without an answer, and returns all from there on.
    async fn collect(&mut self, batch: &mut Batch) -> Result<Vec<v1::ArrayReport>> {
        let (mut reports, mut from) = (Vec::new(), Some(self.next));
        while let Some(first) = from {
            let request = v1::ListReportsRequest {
                job: self.job.clone(),
                from: first,
                limit: REPORTS_PER_PAGE,
            };
            let page = ask!(self.buyer.client, jobs_client::JobsClient.list_reports, request)?;
            reports.extend(page.reports.into_iter().filter(|report| report.done == 0));
            from = Some(page.next).filter(|next| *next > first);
        }
        let mut artifact = (Vec::new(), Vec::new());
        for report in &reports {
            if !self.seen.contains(&report.root) {
                if artifact.0 != report.records {
                    artifact = (report.records.clone(), self.download(report).await?);
                }
                batch.add(self.answers(batch, report, &artifact.1).unwrap_or_default())?;
                self.seen.insert(report.root.clone());
            }
            if report.first <= self.next {
                self.next = report.first + report.tasks;
            }
        }
        Ok(reports)
    }

    /// Downloads a report's records. Records that a machine has withheld count as empty.
    async fn download(&self, report: &v1::ArrayReport) -> Result<Vec<u8>> {
        match self.reader.download_part(&self.reader.mask().removed(report.records.clone())).await {
            Err(error) if error.kind() != matrixai_client::ErrorKind::Unreachable => Ok(Vec::new()),
            downloaded => downloaded,
        }
    }

    /// Returns a report's answers, or `None` unless all of them match its root and answer their
    /// tasks' requests. Their sequences then stay missing, and are submitted again.
    fn answers(
        &self,
        batch: &Batch,
        report: &v1::ArrayReport,
        artifact: &[u8],
    ) -> Option<Vec<v1::ProvenAnswer>> {
        let commitment = AnswerCommitment {
            prover: report.machine.as_slice().try_into().ok()?,
            first: report.first.try_into().ok()?,
            count: report.tasks.try_into().ok()?,
            root: report.root.as_slice().try_into().ok()?,
            evidence: [0; 32],
        };
        let (answers, _) =
            reported_answers(&batch.pinned.model.key, &self.job, &commitment, artifact)?;
        let proven = (commitment.first..).zip(answers).map(|(task, sealed)| {
            let named = &sealed.answer.as_ref()?.request_sha256;
            let (position, _) =
                *self.tasks.get(task as usize).filter(|(_, hash)| hash[..] == named[..])?;
            let (job, machine, sealed) = (self.job.clone(), report.machine.clone(), Some(sealed));
            let stages =
                vec![v1::StageReceipt { job, machine, task, sealed, ..Default::default() }];
            Some(v1::ProvenAnswer { position, stages })
        });
        proven.collect()
    }
}
