//! Checks that every claim of the demo's receipt holds.

use matrixai_client::{Client, JobState, Result, money::units};
use matrixai_proto::v1;
use std::time::{Duration, Instant};

/// The relative amount by which a machine's share may differ from its speed and CPU time. It is
/// generous, because the smallest share is only a few virtual workers.
const TOLERANCE: f64 = 0.25;
/// The minimum number of virtual workers per machine for the split to be checked against speeds.
const SPLIT_MIN: usize = 4;
const DIGEST_TIMEOUT: Duration = Duration::from_secs(20);
const PAUSE: Duration = Duration::from_millis(200);

/// Waits until the coordinators have attested their state roots at a common index, and returns the
/// job with those roots.
pub(super) async fn with_digest(client: &Client, mut job: v1::Job) -> Result<v1::Job> {
    let begun = Instant::now();
    while job.digest.is_empty() && begun.elapsed() < DIGEST_TIMEOUT {
        tokio::time::sleep(PAUSE).await;
        job = client.job(&job.id).await?;
    }
    Ok(job)
}

/// Returns one message for each check that the training job's receipt fails.
pub(super) fn unmet(job: &v1::Job) -> Vec<String> {
    let mut unmet = Vec::new();
    let mut require = |holds: bool, what: String| {
        if !holds {
            unmet.push(what);
        }
    };
    require(
        !JobState::of(job).is_open() && JobState::of(job) == JobState::Settled,
        format!("the job is {} ({})", job.state, job.reason),
    );
    let proof = job.proof.clone().unwrap_or_default();
    require(
        proof.verdict == "accepted",
        format!("the proof's verdict is “{}” instead of accepted", proof.verdict),
    );
    let accuracy = job.accuracy.unwrap_or_default();
    let target = job.spec.as_ref().map_or(0, |spec| spec.target_e6);
    let reached = u64::from(accuracy.last_correct) * 1_000_000
        >= u64::from(target) * u64::from(accuracy.total);
    let losses: Vec<u32> =
        job.rounds.iter().filter_map(|round| Some(round.reading.as_ref()?.loss_e6)).collect();
    let is_language = !losses.is_empty();
    // A short run of GRPO need not raise its noisy reward.
    let options = job.spec.as_ref().and_then(|spec| spec.language.as_ref()?.options.as_ref());
    let is_grpo = matches!(
        options.and_then(|of| of.objective),
        Some(v1::training_options::Objective::Grpo(_))
    );
    require(
        !is_language || is_grpo || losses.last() < losses.first(),
        "the loss has not fallen".to_owned(),
    );
    require(
        is_language || accuracy.total > 0,
        "the verifiers have not established the model's accuracy".to_owned(),
    );
    require(
        is_language || reached,
        format!(
            "{} of {} validation rows are correct, which is below the target",
            accuracy.last_correct, accuracy.total
        ),
    );
    let escrow = job.escrow.clone().unwrap_or_default();
    let spent = units(&escrow.paid) + units(&escrow.fees) + units(&escrow.refunded);
    require(
        units(&escrow.held) == spent && spent > 0,
        format!(
            "the escrow {} does not equal paid + fees + refunded = {spent} (minor units)",
            escrow.held
        ),
    );
    let wanted = job.order.as_ref().map_or(0, |order| order.machines as usize);
    // A step-synchronous job also recruits verifiers and replacements.
    let is_step = job.steps.is_some();
    require(
        job.shares.len() == wanted || is_step && job.shares.len() > wanted,
        format!("{} shares instead of {wanted}", job.shares.len()),
    );
    // A small table has too few virtual workers to split by speed, and the slowest machine may get
    // none. A step-synchronous job has only one, and deals out examples by the speed that it
    // observes instead of the benchmark's.
    let is_fine_grained =
        job.spec.as_ref().is_none_or(|spec| spec.virtual_workers as usize >= SPLIT_MIN * wanted);
    for share in &job.shares {
        let has_earned =
            is_fine_grained || is_step && share.tasks > 0 && share.standing == "active";
        require(
            !has_earned || units(&share.paid) > 0,
            format!("machine {} was not paid", hex::encode(&share.machine)),
        );
    }
    let shares: Vec<f64> = job.shares.iter().map(|share| f64::from(share.share_e6)).collect();
    let speeds: Vec<f64> = job.shares.iter().map(mean_speed).collect();
    let cpu: Vec<f64> = job.shares.iter().map(|share| share.cpu_us as f64).collect();
    require(
        !is_fine_grained || proportional(&shares, &speeds),
        "shares are not proportional to measured speed within 25 %".to_owned(),
    );
    require(
        !is_fine_grained || proportional(&shares, &cpu),
        "shares are not proportional to CPU seconds within 25 %".to_owned(),
    );
    require(
        equal_roots(&job.digest),
        "the coordinators have not attested equal state roots".to_owned(),
    );
    unmet
}

fn mean_speed(share: &v1::Share) -> f64 {
    let sum: u64 = share.speed_per_round.iter().sum();
    sum as f64 / share.speed_per_round.len().max(1) as f64
}

/// Whether two per-machine series have the same proportions, within `TOLERANCE`.
fn proportional(left: &[f64], right: &[f64]) -> bool {
    let (left_sum, right_sum): (f64, f64) = (left.iter().sum(), right.iter().sum());
    left_sum > 0.0
        && right_sum > 0.0
        && left.iter().zip(right).all(|(left, right)| {
            let (left, right) = (left / left_sum, right / right_sum);
            (left - right).abs() <= TOLERANCE * right
        })
}

fn equal_roots(digest: &[v1::Digest]) -> bool {
    let Some(first) = digest.first() else { return false };
    digest.len() > 1
        && digest.iter().all(|other| other.index == first.index && other.root == first.root)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_are_compared_with_a_25_percent_tolerance() {
        assert!(proportional(&[16.0, 8.0, 4.0], &[4.0, 2.1, 0.9]));
        assert!(!proportional(&[16.0, 8.0, 4.0], &[4.0, 2.0, 2.0]));
        assert!(!proportional(&[0.0], &[0.0]));
    }

    #[test]
    fn a_step_synchronous_job_may_have_recruits_without_examples() {
        let share = |tasks, paid: &str| v1::Share {
            tasks,
            paid: paid.to_owned(),
            standing: "active".to_owned(),
            ..v1::Share::default()
        };
        let complaints = |shares| {
            let job = v1::Job {
                steps: Some(v1::StepState::default()),
                spec: Some(v1::TrainingSpec { virtual_workers: 1, ..v1::TrainingSpec::default() }),
                order: Some(v1::OrderTerms { machines: 1, ..v1::OrderTerms::default() }),
                shares,
                ..v1::Job::default()
            };
            let is_about_shares =
                |text: &&String| text.contains("shares") || text.contains("machine");
            unmet(&job).iter().filter(is_about_shares).count()
        };
        assert_eq!(complaints(vec![share(8, "5"), share(0, "0")]), 0);
        assert_eq!(complaints(vec![share(8, "0")]), 1);
        assert_eq!(complaints(Vec::new()), 1);
    }

    #[test]
    fn an_empty_job_fails_most_checks() {
        assert!(unmet(&v1::Job::default()).len() >= 5);
    }
}
