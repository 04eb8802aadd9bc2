//! The parts of a training job's page that are specific to step-synchronous training, whose work is
//! counted in steps, committed in segments and verified by checks.

use crate::{
    components::{badge, definition_list, full_id, machine_link, note, stack, table},
    html::{Html, html},
    units,
};
use matrixai_proto::v1;
use matrixai_views::steps_before;

/// The maximum number of recent checks that are listed.
const ROWS: usize = 40;

/// Describes how the work is divided.
pub(super) fn work(spec: &v1::TrainingSpec) -> String {
    format!(
        "{} of {}, in {} of at most {}",
        units::count(steps_before(spec, spec.rounds), "step"),
        units::count(spec.batch, "example"),
        units::count(spec.rounds, "segment"),
        units::count(spec.steps_per_round, "step")
    )
}

/// Describes how far the verification is.
pub(super) fn verified(
    state: &v1::StepState,
    spec: &v1::TrainingSpec,
    is_in_house: bool,
) -> String {
    let (segments, passed) = (units::count(spec.rounds, "segment"), passed(is_in_house));
    let verified = format!("{} of {segments} {passed}", state.verified_rounds);
    match state.rollbacks {
        0 => verified,
        rollbacks => format!(
            "{verified}, after {} to a {passed} checkpoint",
            units::count(rollbacks, "rollback")
        ),
    }
}

/// Returns the word for a segment that has passed its checks.
const fn passed(is_in_house: bool) -> &'static str {
    if is_in_house { "checked" } else { "verified" }
}

/// Renders the verdict and the latest checks.
pub(super) fn proof(job: &v1::Job, state: &v1::StepState, spec: &v1::TrainingSpec) -> Html {
    let proof = job.proof.clone().unwrap_or_default();
    let verdict =
        if proof.verdict.is_empty() { html("none yet", &[]) } else { badge(&proof.verdict) };
    let row = |check: &v1::Replay| {
        let [before, last] =
            [check.round, check.round.saturating_add(1)].map(|round| steps_before(spec, round));
        html(
            "<tr><th scope=\"row\">{}</th><td class=\"num\">{} to \
             {}</td><td>{}</td><td>{}</td><td>{}</td></tr>",
            &[
                &check.segment,
                &before.saturating_add(1),
                &last,
                &badge(&check.state),
                &machine_link(&check.prover),
                &machine_link(&check.verifier),
            ],
        )
    };
    let latest = proof.replayed.iter().skip(proof.replayed.len().saturating_sub(ROWS));
    let columns = [
        ("Segment", false),
        ("Steps", true),
        ("State", false),
        ("Computed by", false),
        ("Checked by", false),
    ];
    let recomputed = format!(
        "{} of {} in {} segments",
        units::percent(state.checked_tokens, state.tokens),
        units::count(state.tokens, "token"),
        passed(job.in_house)
    );
    stack([
        note(&match job.in_house {
            true => super::in_house::CHECKS,
            false => {
                "While the training runs, a machine of another owner recomputes each \
                      machine's share of randomly sampled steps and compares the results bit for bit."
            }
        }),
        definition_list(&[
            ("Verdict", &verdict),
            ("Recomputed", &recomputed),
            ("Merkle root of the checkpoints", &full_id(&proof.root)),
            ("Model", &full_id(&job.model)),
        ]),
        table(
            "Latest checks",
            &columns,
            &latest.map(row).collect(),
            "Checks begin once the first segment is committed.",
        ),
    ])
}

#[cfg(test)]
mod tests {
    use super::super::training::content;
    use crate::html::Html;
    use matrixai_proto::v1;

    /// Returns a job of 40 steps that ordered one machine, which was convicted and replaced.
    fn job() -> v1::Job {
        let schedule = Some(v1::RateSchedule { steps: 40, ..Default::default() });
        let reading = v1::CheckpointReading {
            loss_e6: 2_000_000,
            held_back_loss_e6: Some(2_500_000),
            ..Default::default()
        };
        let round =
            |round| v1::RoundFigure { round, reading: Some(reading.clone()), ..Default::default() };
        let share = |machine: u8, standing: &str| v1::Share {
            machine: vec![machine; 20],
            standing: standing.to_owned(),
            ..Default::default()
        };
        let check = v1::Replay { segment: 2, round: 2, ..Default::default() };
        v1::Job {
            state: "training".to_owned(),
            spec: Some(v1::TrainingSpec {
                language: Some(Box::new(v1::LanguageSpec { schedule, ..Default::default() })),
                step_sync: Some(v1::StepSync::default()),
                batch: 16,
                virtual_workers: 1,
                rounds: 3,
                steps_per_round: 16,
                ..Default::default()
            }),
            order: Some(v1::OrderTerms { machines: 1, ..Default::default() }),
            rounds_done: 1,
            rounds: vec![round(0), round(1)],
            shares: vec![share(1, "guilty"), share(2, "active")],
            proof: Some(v1::Proof { replayed: vec![check], ..Default::default() }),
            steps: Some(v1::StepState { verified_rounds: 1, rollbacks: 1, ..Default::default() }),
            ..Default::default()
        }
    }

    fn page(job: &v1::Job, live: Option<&v1::TrainingProgress>) -> String {
        content(job, live, None, Html::default()).into_string()
    }

    #[test]
    fn a_running_job_shows_its_live_figures() {
        let machine = v1::MachineProgress {
            machine: vec![2; 20],
            connected: true,
            examples: 32,
            tokens: 900,
            tokens_per_s: 450,
        };
        let live = v1::TrainingProgress {
            steps_done: 18,
            steps: 40,
            losses_e6: vec![1_500_000, 1_000_000],
            tokens_per_s: 400,
            remaining_ms: 125_000,
            machines: vec![machine],
            ..Default::default()
        };
        let text = page(&job(), Some(&live));
        for expected in [
            "max=\"40\" value=\"18\"",
            "loss 2.000 → 1.250",
            "400 tokens/s",
            "about 2 min 5 s remaining",
            "450 tokens/s",
            "100.0 %",
            "convicted",
            "1 of 3 segments verified, after 1 rollback",
            "Training loss: 1.000 after step 18",
            "Validation loss: 2.500 after step 16",
        ] {
            assert!(text.contains(expected), "{expected} is missing from {text}");
        }
    }

    #[test]
    fn the_page_speaks_of_steps_segments_and_checks() {
        let text = page(&job(), None);
        assert!(text.contains("40 steps of 16 examples, in 3 segments of at most 16"), "{text}");
        assert!(text.contains(">33 to 40<"), "{text}");
        for word in ["Round", " round", "irtual worker", "Task", "Outer", "eplay"] {
            assert!(!text.contains(word), "{word} is in {text}");
        }
    }
}
