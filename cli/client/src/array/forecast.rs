//! Forecasts where the array jobs of a pipeline would run, what they would rent and how long they
//! would take.

use super::{
    bundle, listings,
    prepare::PreparedArray,
    pricing::{RentalForecast, complete_order},
    spec::is_budget,
    verifiers,
};
use crate::{Client, Result, jobs::JobSearch};
use matrixai_proto::{envelope::Signer, v1};

/// The number of earlier jobs with the same name that are searched for one that has run a task.
const JOBS_SEARCHED: u32 = 50;

/// The forecast of where one array job would run, what it would rent and how long it would take.
#[derive(Debug)]
pub struct ArrayForecast {
    /// The array job that the forecast is for.
    pub array: PreparedArray,
    /// The machines of the account that could run the job now.
    pub placement: v1::ExplainArrayReply,
    /// The machines that the job would rent, if it has an order.
    pub rental: Option<RentalForecast>,
    /// The expected run time, if there is a basis for an estimate.
    pub duration: Option<DurationEstimate>,
}

/// An estimate of how long an array job takes.
#[derive(Debug, Clone, Copy)]
pub struct DurationEstimate {
    /// The estimated duration of the whole job, in seconds.
    pub seconds: u64,
    /// The estimated duration of one task, in seconds.
    pub each_s: f64,
    /// Whether the time per task is the job's time limit, instead of the mean of an earlier job.
    pub by_limit: bool,
}

impl Client {
    /// Forecasts each of these jobs as if they were submitted together. Unlike in
    /// [`Client::dry_run`], an order that finds no machine is not a refusal.
    ///
    /// # Errors
    /// Fails if one of the jobs would be refused.
    pub async fn forecast_arrays(
        &self,
        signer: &Signer,
        mut arrays: Vec<PreparedArray>,
    ) -> Result<Vec<ArrayForecast>> {
        let account = self.own_account(signer).await?;
        bundle::check_cluster(self, &arrays).await?;
        for array in &mut arrays {
            listings::apply_terms(self, array).await?;
        }
        let mut trial_commands = Vec::new();
        for array in &mut arrays {
            verifiers::diversify(self, &account, array).await?;
            let (mut rent, is_verified) =
                (array.command.rent.clone(), array.command.reruns.is_some());
            if let Some(order) = &mut rent
                && !matches!(complete_order(self, &account, order).await, Ok(Ok(())))
            {
                // No matching machine is offered, which the rental forecast shows.
                rent = None;
            }
            if rent.as_ref().is_some_and(|order| is_verified || is_budget(order)) {
                array.command.rent.clone_from(&rent);
            }
            verifiers::check(self, &account, array).await?;
            trial_commands.push(v1::SubmitArray { rent, ..array.command.clone() });
        }
        let placements = self.preview_placement(&account, trial_commands).await?;
        let mut forecasts = Vec::with_capacity(arrays.len());
        for (array, placement) in arrays.into_iter().zip(placements) {
            let rental = match &array.command.rent {
                Some(order) => Some(RentalForecast::of(self, &account, order).await?),
                None => None,
            };
            let rented = rental.as_ref().map_or(0, |rental| rental.at_once(&array.command));
            let mut at_once = placement.at_once.saturating_add(rented);
            if array.command.max_running > 0 {
                at_once = at_once.min(array.command.max_running.into());
            }
            let search = JobSearch::named(&account, &array.command.name, JOBS_SEARCHED);
            let earlier = self.search_jobs(&search).await?.jobs;
            let duration = DurationEstimate::of(&earlier, &array.command, at_once);
            forecasts.push(ArrayForecast { array, placement, rental, duration });
        }
        Ok(forecasts)
    }
}

impl DurationEstimate {
    /// Estimates from the last job with the same name, or else from the tasks' time limit; `None`
    /// if neither is available.
    fn of(earlier: &[v1::Job], command: &v1::SubmitArray, at_once: u64) -> Option<Self> {
        let same = earlier
            .iter()
            .filter(|job| job.name == command.name)
            .filter_map(|job| job.array.as_ref());
        let known = same
            .filter(|array| array.done > 0)
            .map(|array| array.ran_us as f64 / 1e6 / array.done as f64)
            .next();
        // The job's time limit applies to each attempt of a task.
        let attempts = f64::from(command.retries) + 1.0;
        let limit = (command.time_limit_s > 0).then(|| f64::from(command.time_limit_s) * attempts);
        let each_s = known.or(limit).filter(|_| at_once > 0)?;
        let rounds = command.tasks.div_ceil(at_once);
        Some(Self {
            seconds: (rounds as f64 * each_s).ceil() as u64,
            each_s,
            by_limit: known.is_none(),
        })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn duration_is_estimated_from_the_last_job_of_the_same_name() {
        let earlier = |name: &str, done, ran_us| v1::Job {
            name: name.to_owned(),
            array: Some(v1::Array { done, ran_us, ..v1::Array::default() }),
            ..v1::Job::default()
        };
        let command =
            v1::SubmitArray { name: "render".to_owned(), tasks: 10, ..v1::SubmitArray::default() };
        let jobs =
            [earlier("other", 9, 9), earlier("render", 0, 0), earlier("render", 2, 3_000_000)];
        assert_eq!(
            DurationEstimate::of(&jobs, &command, 4).unwrap().seconds,
            5,
            "three rounds of 1.5 s"
        );
        assert!(
            DurationEstimate::of(&jobs, &command, 0).is_none()
                && DurationEstimate::of(&jobs[..2], &command, 4).is_none()
        );
        let limited = v1::SubmitArray { time_limit_s: 60, ..command };
        let estimate = DurationEstimate::of(&jobs[..2], &limited, 4).unwrap();
        assert!(estimate.by_limit && estimate.seconds == 180);
    }
}
