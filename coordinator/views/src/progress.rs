//! The progress of a language model's training, as the terminal and the job page show it. It
//! combines the ledger's record with the aggregator's live figures, which are not verified.

use super::{
    common::{list, steps_before},
    job::{loss, rounds_wanted},
    objective::ObjectiveProgress,
};
use matrixai_proto::v1;
use serde_json::{Value, json};

/// The number of latest steps whose losses are averaged, because a single batch's loss is noisy.
const LOSS_WINDOW: usize = 8;
/// The number of latest rounds over which the ledger's throughput is measured.
const RATE_WINDOW: usize = 4;

/// The progress of a language model's training job.
#[derive(Debug, Clone, PartialEq)]
pub struct ProgressSummary {
    /// The number of completed steps. It decreases after a rollback.
    pub steps_done: u32,
    /// The number of steps that were ordered.
    pub steps: u32,
    /// The number of steps whose checks have passed, for a step-synchronous job.
    pub verified_steps: Option<u32>,
    /// The mean loss of the latest steps or, without live figures, the latest checkpoint's loss.
    pub training_loss: Option<f64>,
    /// The validation loss of the latest checkpoint.
    pub validation_loss: Option<f64>,
    /// The figures of DPO or GRPO, which replace the losses.
    pub objective: Option<ObjectiveProgress>,
    /// The latest completions of GRPO, if the reader may see them.
    pub samples: Vec<v1::TrainingSample>,
    /// The recent throughput of all machines together, while the job is training.
    pub tokens_per_s: Option<u64>,
    /// The estimated time until the last step, while the job is training.
    pub remaining_ms: Option<u64>,
    /// The part of each member, in the order of the job's shares.
    pub members: Vec<MemberProgress>,
}

/// One machine's part in a training job.
#[derive(Debug, Clone, PartialEq)]
pub struct MemberProgress {
    /// The machine's id.
    pub machine: Vec<u8>,
    /// The machine's fraction of the work so far, from 0 to 1.
    pub share: f64,
    /// The machine's recent speed while it computes, if the aggregator has measured it.
    pub tokens_per_s: Option<u64>,
    /// The machine's activity: "training", "verifying", "connecting" or "waiting". A member that
    /// is no longer active is "lost", "left" or "convicted".
    pub activity: String,
}

impl ProgressSummary {
    /// Summarises a job, or returns `None` unless it trains a language model. `live` is ignored if
    /// it is empty or the job is not training.
    pub fn of(job: &v1::Job, live: Option<&v1::TrainingProgress>) -> Option<Self> {
        let spec = job.spec.as_ref().filter(|spec| spec.language.is_some())?;
        let is_training = job.state == "training";
        let live = live.filter(|live| is_training && live.steps > 0);
        let reading = job.rounds.last().and_then(|round| round.reading.as_ref());
        let steps = steps_before(spec, spec.rounds);
        let steps_done = live.map_or(steps_before(spec, job.rounds_done), |live| live.steps_done);
        let step_ms = step_ms(job, spec).filter(|_| is_training);
        let mean_tokens = spec.language.as_ref().map_or(0, |language| language.mean_tokens);
        let objective = ObjectiveProgress::of(job, live);
        let total = objective.as_ref().map(ObjectiveProgress::total);
        let mean_tokens =
            total.map_or(mean_tokens.into(), |of| of.work as f64 / of.examples.max(1) as f64);
        let step_tokens = f64::from(spec.batch) * f64::from(spec.virtual_workers) * mean_tokens;
        let known = |value: u64| Some(value).filter(|value| *value > 0);
        let steps_left = f64::from(steps.saturating_sub(steps_done));
        Some(Self {
            steps_done,
            steps: steps_before(spec, rounds_wanted(job)),
            verified_steps: job.steps.as_ref().map(|of| steps_before(spec, of.verified_rounds)),
            training_loss: live
                .and_then(recent_loss)
                .or_else(|| reading.map(|reading| loss(reading.loss_e6))),
            validation_loss: reading.and_then(|reading| reading.held_back_loss_e6).map(loss),
            objective,
            samples: live.map(|live| live.samples.clone()).unwrap_or_default(),
            tokens_per_s: live
                .and_then(|live| known(live.tokens_per_s))
                .or_else(|| known((step_tokens * 1e3 / step_ms?) as u64)),
            remaining_ms: live
                .and_then(|live| known(live.remaining_ms))
                .or_else(|| known((steps_left * step_ms?) as u64)),
            members: job.shares.iter().map(|share| member(job, share, live)).collect(),
        })
    }
}

/// Returns the JSON view of the live progress of a step-synchronous job.
pub fn training_progress(live: &v1::TrainingProgress) -> Value {
    let machine = |machine: &v1::MachineProgress| {
        json!({
            "machine": hex::encode(&machine.machine),
            "connected": machine.connected,
            "examples": machine.examples,
            "tokens": machine.tokens,
            "tokens_per_s": machine.tokens_per_s,
        })
    };
    let mut value = json!({
        "steps_done": live.steps_done,
        "steps": live.steps,
        "losses_e6": live.losses_e6,
        "tokens_per_s": live.tokens_per_s,
        "remaining_ms": live.remaining_ms,
        "machines": list(&live.machines, machine),
        "share_bytes": live.share_bytes,
        "total_bytes": live.total_bytes,
        "step_ms": live.step_ms,
    });
    if !live.tallies.is_empty() {
        let score =
            |of: &v1::ObjectiveTally| json!(of.score_e6 as f64 / 1e6 / of.examples.max(1) as f64);
        value["scores"] = json!(list(&live.tallies, score));
        value["samples"] = json!(list(&live.samples, |sample| {
            let reward = sample.reward_e6.map(|reward| reward as f64 / 1e6);
            json!({ "prompt": sample.prompt, "completion": sample.completion, "reward": reward })
        }));
    }
    value
}

fn recent_loss(live: &v1::TrainingProgress) -> Option<f64> {
    let recent = live.losses_e6.rchunks(LOSS_WINDOW).next()?;
    Some(recent.iter().copied().map(loss).sum::<f64>() / recent.len() as f64)
}

/// Returns the mean duration of a step between the latest checkpoints, in milliseconds.
fn step_ms(job: &v1::Job, spec: &v1::TrainingSpec) -> Option<f64> {
    let [first, .., last] = job.rounds.rchunks(RATE_WINDOW + 1).next()? else { return None };
    let steps = steps_before(spec, last.round).saturating_sub(steps_before(spec, first.round));
    let ms = last.closed_ms.saturating_sub(first.closed_ms);
    (steps > 0 && ms > 0).then(|| ms as f64 / f64::from(steps))
}

fn member(job: &v1::Job, share: &v1::Share, live: Option<&v1::TrainingProgress>) -> MemberProgress {
    let machines = live.map_or(&[][..], |live| &live.machines);
    let own = machines.iter().find(|machine| machine.machine == share.machine);
    let all_tokens: f64 = machines.iter().map(|machine| machine.tokens as f64).sum();
    // The ledger's shares are fractions of the whole job, including the work that is still to come.
    let done_e6: f64 = job.shares.iter().map(|share| f64::from(share.share_e6)).sum();
    let mut checks = job.proof.iter().flat_map(|proof| &proof.replayed);
    let is_verifying = checks.any(|of| of.verifier == share.machine && of.state == "waiting");
    let has_work = match job.steps {
        Some(_) => job.state == "training" && own.map_or(share.tasks, |own| own.examples) > 0,
        None => share.tasks_per_round.iter().copied().map(u64::from).sum::<u64>() > share.tasks,
    };
    let activity = match share.standing.as_str() {
        "active" if live.is_some() && !own.is_some_and(|own| own.connected) => "connecting",
        "active" if is_verifying => "verifying",
        "active" if has_work => "training",
        "active" => "waiting",
        "guilty" => match share.forfeiture.as_str() {
            "silent" | "vindicated" => "silent",
            "outvoted" => "outvoted",
            _ => "convicted",
        },
        standing => standing,
    };
    MemberProgress {
        machine: share.machine.clone(),
        share: match all_tokens > 0.0 {
            true => own.map_or(0.0, |own| own.tokens as f64 / all_tokens),
            false => f64::from(share.share_e6) / done_e6.max(1.0),
        },
        tokens_per_s: own.map(|own| own.tokens_per_s).filter(|speed| *speed > 0),
        activity: activity.to_owned(),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    /// Returns a job of 40 steps of 800 tokens that has finished 2 segments of 16 steps in 8 s
    /// each.
    fn job() -> v1::Job {
        let schedule = Some(v1::RateSchedule { steps: 40, ..Default::default() });
        let reading = v1::CheckpointReading {
            loss_e6: 2_000_000,
            held_back_loss_e6: Some(2_500_000),
            ..Default::default()
        };
        let round = |round: u32| v1::RoundFigure {
            round,
            closed_ms: 1_000 + 8_000 * u64::from(round),
            reading: Some(reading.clone()),
            ..Default::default()
        };
        let share = |machine: u8, standing: &str| v1::Share {
            machine: vec![machine],
            standing: standing.to_owned(),
            tasks: 128,
            share_e6: 250_000,
            ..Default::default()
        };
        v1::Job {
            state: "training".to_owned(),
            spec: Some(v1::TrainingSpec {
                language: Some(Box::new(v1::LanguageSpec {
                    schedule,
                    mean_tokens: 50,
                    ..Default::default()
                })),
                step_sync: Some(v1::StepSync::default()),
                batch: 16,
                virtual_workers: 1,
                rounds: 3,
                steps_per_round: 16,
                ..Default::default()
            }),
            rounds_done: 2,
            rounds: (0..3).map(round).collect(),
            shares: vec![share(1, "active"), share(2, "active"), share(3, "guilty")],
            steps: Some(v1::StepState { verified_rounds: 1, ..Default::default() }),
            ..Default::default()
        }
    }

    fn live() -> v1::TrainingProgress {
        let machine = |machine: u8, connected, tokens| v1::MachineProgress {
            machine: vec![machine],
            connected,
            examples: 1,
            tokens,
            tokens_per_s: tokens,
        };
        v1::TrainingProgress {
            steps_done: 17,
            steps: 40,
            losses_e6: [vec![9_000_000], vec![1_000_000; 4], vec![2_000_000; 4]].concat(),
            tokens_per_s: 700,
            remaining_ms: 9_000,
            machines: vec![machine(2, false, 100), machine(1, true, 300)],
            ..Default::default()
        }
    }

    #[test]
    fn the_ledger_alone_gives_the_throughput_and_the_time_remaining() {
        let summary = ProgressSummary::of(&job(), None).unwrap();
        assert_eq!((summary.steps_done, summary.steps, summary.verified_steps), (32, 40, Some(16)));
        assert_eq!((summary.training_loss, summary.validation_loss), (Some(2.0), Some(2.5)));
        assert_eq!((summary.tokens_per_s, summary.remaining_ms), (Some(1_600), Some(4_000)));
        assert!(summary.members.iter().all(|member| member.share == 1.0 / 3.0), "{summary:?}");
        let empty = v1::TrainingProgress::default();
        assert_eq!(ProgressSummary::of(&job(), Some(&empty)), Some(summary));
    }

    #[test]
    fn a_job_in_rounds_counts_the_tokens_of_all_virtual_workers() {
        let mut job = v1::Job { steps: None, ..job() };
        let spec = job.spec.as_mut().unwrap();
        (spec.step_sync, spec.virtual_workers) = (None, 3);
        let summary = ProgressSummary::of(&job, None).unwrap();
        assert_eq!((summary.steps, summary.verified_steps), (48, None));
        assert_eq!((summary.tokens_per_s, summary.remaining_ms), (Some(4_800), Some(8_000)));
    }

    #[test]
    fn live_figures_take_precedence_even_if_they_are_behind_the_ledger() {
        let summary = ProgressSummary::of(&job(), Some(&live())).unwrap();
        assert_eq!((summary.steps_done, summary.training_loss), (17, Some(1.5)));
        assert_eq!((summary.tokens_per_s, summary.remaining_ms), (Some(700), Some(9_000)));
        let members: Vec<_> =
            summary.members.iter().map(|of| (of.share, of.activity.as_str())).collect();
        assert_eq!(members, [(0.75, "training"), (0.25, "connecting"), (0.0, "convicted")]);
    }

    #[test]
    fn a_finished_job_has_no_live_figures() {
        let job = v1::Job { state: "settled".to_owned(), rounds_done: 3, ..job() };
        let summary = ProgressSummary::of(&job, Some(&live())).unwrap();
        assert_eq!(
            (summary.steps_done, summary.tokens_per_s, summary.remaining_ms),
            (40, None, None)
        );
        assert_eq!(ProgressSummary::of(&v1::Job::default(), None), None);
    }
}
