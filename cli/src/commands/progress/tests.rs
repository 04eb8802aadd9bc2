//! Tests of the progress text of a step-synchronous job, and of how often a log repeats it.

use super::*;

fn job(machines: u8) -> v1::Job {
    let schedule = Some(v1::RateSchedule { steps: 40, ..Default::default() });
    let reading = v1::CheckpointReading {
        loss_e6: 2_000_000,
        held_back_loss_e6: Some(2_500_000),
        ..Default::default()
    };
    let share = |machine| v1::Share {
        machine: vec![machine; 20],
        standing: "active".to_owned(),
        share_e6: 1_000_000 / u32::from(machines),
        ..Default::default()
    };
    v1::Job {
        id: vec![0xab; 20],
        state: "training".to_owned(),
        spec: Some(v1::TrainingSpec {
            language: Some(Box::new(v1::LanguageSpec { schedule, ..Default::default() })),
            step_sync: Some(v1::StepSync::default()),
            virtual_workers: 1,
            rounds: 3,
            steps_per_round: 16,
            ..Default::default()
        }),
        rounds_done: 1,
        rounds: vec![v1::RoundFigure { round: 1, reading: Some(reading), ..Default::default() }],
        shares: (1..=machines).map(share).collect(),
        steps: Some(v1::StepState { verified_rounds: 1, ..Default::default() }),
        ..Default::default()
    }
}

fn live(steps_done: u32) -> v1::TrainingProgress {
    let machine = |machine, tokens| v1::MachineProgress {
        machine: vec![machine; 20],
        connected: true,
        examples: 1,
        tokens,
        tokens_per_s: tokens,
    };
    v1::TrainingProgress {
        steps_done,
        steps: 40,
        losses_e6: vec![1_250_000],
        tokens_per_s: 400,
        remaining_ms: 124_500,
        machines: vec![machine(1, 300), machine(2, 100)],
        ..Default::default()
    }
}

#[test]
fn a_terminal_shows_the_figures_and_each_machine() {
    let (headline, details) = panel(&job(2), Some(&live(20)));
    assert_eq!(headline, "ababababab training; step 20/40, 16 verified");
    assert_eq!(
        details,
        [
            "  loss 1.250 (validation 2.500), 400 tokens/s, 2min 5s to go",
            "  machine 0101010101   75 %     300 tokens/s  training",
            "  machine 0202020202   25 %     100 tokens/s  training",
        ]
    );
}

#[test]
fn a_reason_loses_its_full_stop_inside_a_line() {
    let mut job = job(2);
    (job.state, job.reason) = ("cancelled".to_owned(), "Its owner cancelled it.".to_owned());
    assert_eq!(
        panel(&job, None).0,
        "ababababab cancelled: Its owner cancelled it; step 16/40, 16 verified"
    );
}

#[test]
fn a_job_without_live_figures_shows_its_last_checkpoint() {
    let mut job = job(2);
    assert_eq!(
        progress(&job),
        "ababababab training; step 16/40, 16 verified, loss 2.000 (validation 2.500)"
    );
    job.steps = None;
    assert_eq!(progress(&job), "ababababab training; round 1/3, loss 2.000 (validation 2.500)");
    job.tasks_done = 1;
    assert_eq!(
        progress(&job),
        "ababababab training; round 1/3, task 1/1, loss 2.000 (validation 2.500)"
    );
}

#[test]
fn the_smallest_shares_of_many_machines_are_summed_up() {
    let (_, details) = panel(&job(20), None);
    assert_eq!(details.len(), 1 + MACHINES_SHOWN);
    assert_eq!(details[MACHINES_SHOWN], "  9 other machines 45 %");
}

#[test]
fn a_log_gets_every_ledger_change_but_live_figures_only_now_and_then() {
    let (mut log, mut job, start) = (ProgressLog::default(), job(2), Instant::now());
    let first = log.next_line(&job, Some(&live(20)), start);
    assert!(first.is_some_and(|line| line.ends_with("shares: 0101010101 75 %, 0202020202 25 %")));
    assert_eq!(log.next_line(&job, Some(&live(21)), start + LOG_INTERVAL / 2), None);
    assert!(log.next_line(&job, Some(&live(22)), start + LOG_INTERVAL).is_some());
    assert_eq!(log.next_line(&job, Some(&live(22)), start + 2 * LOG_INTERVAL), None);
    assert!(log.next_line(&job, Some(&live(23)), start + 2 * LOG_INTERVAL).is_some());
    job.rounds_done = 2;
    assert!(log.next_line(&job, Some(&live(32)), start + 2 * LOG_INTERVAL).is_some());
}

#[test]
fn a_job_that_runs_a_model_shows_its_kind_and_its_checks() {
    let checks = v1::VerificationSummary {
        checks: 3,
        equal: 2,
        rejected: vec![vec![0xcd; 20]],
        ..Default::default()
    };
    let array = |kind: &str| v1::Array {
        tasks: 10,
        done: 4,
        leased: 1,
        program: Some(v1::Program { kind: kind.to_owned(), ..Default::default() }),
        verification: Some(checks.clone()),
        ..Default::default()
    };
    let line = |kind| {
        let (id, state) = (vec![0xab; 20], "running".to_owned());
        progress(&v1::Job { id, state, array: Some(array(kind)), ..Default::default() })
    };
    assert_eq!(
        ["inference", "serving"].map(line),
        [
            "ababababab running; inference, 4 of 10 answers (3 sampled, 2 equal, 1 machine \
             rejected)",
            "ababababab running; serving a model (3 sampled, 2 equal, 1 machine rejected)"
        ]
    );
    let ended = v1::Job { closed_ms: 1, array: Some(array("serving")), ..Default::default() };
    assert!(progress(&ended).contains("; served a model ("));
    assert_eq!(
        distrusted_machines(&array("inference")),
        "\nThe answers of machine cdcdcdcdcd were rejected."
    );
}
