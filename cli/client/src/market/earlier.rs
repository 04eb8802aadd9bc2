//! The rentals of a buyer's earlier jobs, which explain why a further job finds too few machines.

use crate::{
    Client, JobState, Result,
    format::{count, short_id},
    jobs::JobSearch,
};
use matrixai_proto::v1;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of jobs that a sentence names.
const NAMED_MAX: usize = 8;

/// The machines that the buyer's open jobs rent, which no further job can rent.
#[derive(Debug, Clone, Default)]
pub struct EarlierRentals {
    /// The id of each job, with that of one of its machines.
    rentals: Vec<(Vec<u8>, Vec<u8>)>,
}

impl EarlierRentals {
    /// Finds the present rentals of an account's open jobs.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable.
    pub async fn of(client: &Client, account: &[u8]) -> Result<Self> {
        let jobs = client.open_jobs(&JobSearch::owned_by(account)).await?;
        let open: Vec<&v1::Job> = jobs.iter().filter(|job| JobState::of(job).is_open()).collect();
        if open.is_empty() {
            return Ok(Self::default());
        }
        let ids: Vec<Vec<u8>> = open.iter().map(|job| job.id.clone()).collect();
        let (by_job, mut rentals) = (rentals_by_job(client, account, &ids).await?, Vec::new());
        for job in open {
            let current =
                by_job.get(&job.id).into_iter().flatten().filter(|of| of.closed.is_empty());
            let mut machines: BTreeSet<&Vec<u8>> = current.map(|of| &of.machine).collect();
            // The machines of a training are its members.
            let members = job.shares.iter().filter(|share| share.standing == "active");
            machines.extend(members.map(|share| &share.machine));
            rentals.extend(machines.into_iter().map(|machine| (job.id.clone(), machine.clone())));
        }
        Ok(Self { rentals })
    }

    /// Keeps only the rentals of the machines whose ids satisfy a predicate.
    pub fn retain(&mut self, is_relevant: impl Fn(&[u8]) -> bool) {
        self.rentals.retain(|(_, machine)| is_relevant(machine));
    }

    /// Says how many machines the jobs rent and how to free them, unless they rent none.
    pub fn describe(&self) -> Option<String> {
        let mut jobs: Vec<String> = self.rentals.iter().map(|(job, _)| short_id(job)).collect();
        jobs.dedup();
        let machines = count(self.rentals.len() as u64, "machine");
        let subject = match jobs.len() {
            0 => return None,
            1 => "1 earlier job of yours still rents".to_owned(),
            several => format!("{several} earlier jobs of yours still rent"),
        };
        let frees = if jobs.len() > NAMED_MAX { "frees some of" } else { "frees" };
        let them = if self.rentals.len() == 1 { "it" } else { "them" };
        jobs.truncate(NAMED_MAX);
        Some(format!("{subject} {machines}, and `matrixai stop {}` {frees} {them}", jobs.join(" ")))
    }

    /// Returns a hint on how to wait for the machines of one of the jobs, unless they rent none.
    pub fn waiting_hint(&self) -> Option<String> {
        let job = short_id(&self.rentals.first()?.0);
        Some(format!(". To wait, run `matrixai job watch {job}` and then repeat this command"))
    }
}

/// Returns the agreements of these jobs of an account, including closed ones, by job. With an older
/// coordinator, the result also has the account's other jobs.
///
/// # Errors
/// Fails if the cluster is unreachable.
pub async fn rentals_by_job(
    client: &Client,
    account: &[u8],
    jobs: &[Vec<u8>],
) -> Result<BTreeMap<Vec<u8>, Vec<v1::Agreement>>> {
    let agreements = client.orders_of_jobs(account, jobs).await?.agreements;
    let (mut by_job, mut job_of_order) = (BTreeMap::<_, Vec<_>>::new(), BTreeMap::new());
    // A replacement's order has its own id, which the agreement that it replaces names.
    for agreement in agreements.into_iter().rev() {
        let job: Vec<u8> = job_of_order.get(&agreement.order).unwrap_or(&agreement.order).clone();
        job_of_order.insert(agreement.again.clone(), job.clone());
        by_job.entry(job).or_default().push(agreement);
    }
    Ok(by_job)
}
