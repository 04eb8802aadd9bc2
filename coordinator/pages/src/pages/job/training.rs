//! The page of a training job: its metrics, the payment to each machine and, in a collapsed
//! section, the proof of training.

use super::{curves, in_house, language, objective, steps};
use crate::{
    chart,
    components::{
        self, badge, card, collapsible, definition_list, full_id, machine_link, note, short_id,
        stack, stat_cards, table, timestamp, two_columns,
    },
    evaluation::Evaluation,
    html::{Html, Render, html},
    units,
};
use matrixai_proto::v1;
use matrixai_protocol::money;
use matrixai_views::{ObjectiveKind, ProgressSummary, steps_before};

/// The maximum number of replayed segments, and of recent rounds, that are listed.
const ROWS: usize = 40;

/// Renders the page body. `live` is the aggregator's progress of a step-synchronous job, and
/// `usage` is the card that explains how to use the model.
pub(super) fn content(
    job: &v1::Job,
    live: Option<&v1::TrainingProgress>,
    evaluation: Option<&Evaluation>,
    usage: Html,
) -> Html {
    let (spec, escrow) = (spec(job), job.escrow.clone().unwrap_or_default());
    let summary = ProgressSummary::of(job, live);
    let is_regression = matches!(evaluation, Some(Evaluation::Done(fits)) if fits.iter().any(|fit| fit.training.is_regression));
    let (metric_name, metric, caption) =
        match (&summary, job.accuracy.filter(|measured| measured.total > 0)) {
            (Some(ProgressSummary { objective: Some(progress), .. }), _) => {
                objective::headline(progress)
            }
            (Some(summary), _) => {
                ("Language model", language::losses(job, summary), language::validation_loss(job))
            }
            (None, Some(measured)) if is_regression => (
                "Explained variance",
                accuracy(job),
                format!("on {}", units::count(measured.total, "validation row")),
            ),
            (None, Some(measured)) => (
                "Validation accuracy",
                accuracy(job),
                format!(
                    "{} in the validation set",
                    curves::rows(measured.last_correct, measured.total)
                ),
            ),
            (None, None) if job.state == "settled" => (
                "Training accuracy",
                accuracy(job),
                "on a sample of the training rows; no validation accuracy was measured".to_owned(),
            ),
            (None, None) => (
                "Training accuracy",
                accuracy(job),
                "so far, on a sample of the training rows".to_owned(),
            ),
        };
    let (cost, amount, breakdown) = match job.closed_ms {
        _ if job.in_house => ("Cost", "free".to_owned(), "on own and borrowed machines".to_owned()),
        0 => ("Reserved", units::mai(&escrow.held), "unused funds are refunded".to_owned()),
        _ => {
            let cost = money::units(&escrow.paid).saturating_add(money::units(&escrow.fees));
            // The whole spending limit is reserved at submission. The escrow records only the part
            // that was still reserved after matching.
            let limit = job
                .order
                .as_ref()
                .map_or(0, |order| money::units(&order.total_limit))
                .max(money::units(&escrow.held));
            let refund = money::rounded(limit.saturating_sub(cost));
            (
                "Cost",
                units::mai(&cost.to_string()),
                format!("including {} of fees; {refund} MAI refunded", units::mai(&escrow.fees)),
            )
        }
    };
    let (bar, unit, position, detail) = match job.steps.as_ref().zip(summary.as_ref()) {
        Some((state, summary)) => (
            components::progress("Steps done", summary.steps_done.into(), summary.steps.into()),
            "Steps",
            format!("{} of {}", summary.steps_done, summary.steps),
            steps::verified(state, &spec, job.in_house),
        ),
        None => {
            let each = u64::from(spec.virtual_workers);
            let done = u64::from(job.rounds_done) * each + u64::from(job.tasks_done);
            let rounds = matrixai_views::rounds_wanted(job);
            (
                components::progress("Tasks done", done, u64::from(rounds) * each),
                "Rounds",
                format!("{} of {rounds}", job.rounds_done),
                tasks(job, &spec),
            )
        }
    };
    let throughput = summary.as_ref().and_then(language::throughput);
    let mut figures: Vec<(&str, &dyn Render, &dyn Render)> =
        vec![(metric_name, &metric, &caption), (unit, &position, &detail)];
    if let Some((speed, remaining)) = &throughput {
        figures.push(("Throughput", speed, remaining));
    }
    figures.push((cost, &amount, &breakdown));
    let activity = summary.as_ref().filter(|_| job.state == "training");
    let (proof, checkpoints_title) = match &job.steps {
        Some(state) => (steps::proof(job, state, &spec), "Latest checkpoints"),
        None => (proof(job), "Checkpoints of the latest rounds"),
    };
    let (shares_title, checks_title) = match job.in_house {
        true => ("Machines", "Checks"),
        false => ("Who was paid what, and why", "Verification"),
    };
    let checked = stack([
        card("proof", "Proof", &proof),
        two_columns(
            &card("terms", "Job settings", &settings(job, &spec)),
            &card("times", "Timeline", &timeline(job)),
        ),
        card("rounds", checkpoints_title, &rounds(job)),
        note(&html("<a href=\"/check\">Check the job's receipt in your browser</a>", &[])),
    ]);
    stack([
        if job.closed_ms == 0 { bar } else { Html::default() },
        stat_cards(&figures),
        usage,
        match &summary {
            Some(ProgressSummary { objective: Some(progress), samples, .. }) => {
                objective::cards(progress, samples)
            }
            _ => curves::cards(job, live, evaluation),
        },
        activity.map(|summary| language::activity(job, summary)).unwrap_or_default(),
        card("shares", shares_title, &shares(job)),
        collapsible("checked", checks_title, &checked),
    ])
}

fn spec(job: &v1::Job) -> v1::TrainingSpec {
    job.spec.clone().unwrap_or_default()
}

/// Formats the first and last validation accuracy. Before verification, it uses the latest round's
/// accuracy on a sample of the training rows.
fn accuracy(job: &v1::Job) -> String {
    let measured = job.accuracy.unwrap_or_default();
    if measured.total > 0 {
        let of = |correct: u32| units::percent(correct.into(), measured.total.into());
        return format!("{} → {}", of(measured.first_correct), of(measured.last_correct));
    }
    match job.rounds.last() {
        Some(round) if round.watch_total > 0 => {
            format!("≈ {}", units::percent(round.watch_correct.into(), round.watch_total.into()))
        }
        _ => "–".to_owned(),
    }
}

fn tasks(job: &v1::Job, spec: &v1::TrainingSpec) -> String {
    if job.state == "training" {
        format!("{} of {} tasks in the current round", job.tasks_done, spec.virtual_workers)
    } else {
        format!("{} tasks per round", spec.virtual_workers)
    }
}

/// Renders each machine's share and payment. It shows only values that are final once the job
/// closes, so that a receipt never changes.
fn shares(job: &v1::Job) -> Html {
    let row = |share: &v1::Share| {
        html(
            "<tr><th scope=\"row\">{}</th><td>{}</td><td class=\"num\">{}</td><td \
             class=\"num\">{}</td><td class=\"num\">{}/h</td><td class=\"num\">{}</td><td \
             class=\"num\">{}</td></tr>",
            &[
                &machine_link(&share.machine),
                &badge(&share.standing),
                &(share.speed_matched > 0).then(|| units::speed(share.speed_matched)),
                &match share.tasks {
                    0 if money::units(&share.paid_verification) > 0 => {
                        "verification only".to_owned()
                    }
                    tasks => format!("{tasks} ({})", units::percent_e6(share.share_e6)),
                },
                &units::mai(&share.price_per_hour),
                &units::duration(share.billed_ms),
                &units::mai(&share.paid),
            ],
        )
    };
    let (work, assignment) = match job.steps {
        Some(_) => (
            "Examples (share)",
            "The examples of each step are divided among the machines in proportion to their \
             recent speed. Each machine is paid its price for its verified work and its checks.",
        ),
        None => (
            "Tasks (share)",
            "Tasks are assigned in proportion to benchmarked speed. Each machine is paid its price \
             for the time that it spent training and verifying.",
        ),
    };
    let columns = [
        ("Machine", false),
        ("Status", false),
        ("Speed", true),
        (work, true),
        ("Price", true),
        ("Billed", true),
        ("Paid", true),
    ];
    stack([
        note(&if job.in_house { in_house::SHARES } else { assignment }),
        chart::shares(&job.shares),
        table(
            "Machines",
            &columns,
            &job.shares.iter().map(row).collect(),
            "No machine has been matched yet.",
        ),
    ])
}

fn proof(job: &v1::Job) -> Html {
    let proof = job.proof.clone().unwrap_or_default();
    let verdict =
        if proof.verdict.is_empty() { html("none yet", &[]) } else { badge(&proof.verdict) };
    let rows: Html = proof
        .replayed
        .iter()
        .chain(&proof.suspects)
        .take(ROWS)
        .map(|replay| {
            html(
                "<tr><th scope=\"row\">{}</th><td class=\"num\">{}</td><td \
                 class=\"num\">{}</td><td>{}</td><td>{}</td><td>{}</td><td>{}</td></tr>",
                &[
                    &replay.segment,
                    &replay.round,
                    &replay.virtual_worker,
                    &badge(&replay.state),
                    &machine_link(&replay.prover),
                    &machine_link(&replay.verifier),
                    &short_id(&replay.trace_root),
                ],
            )
        })
        .collect();
    let columns = [
        ("Segment", false),
        ("Round", true),
        ("Virtual worker", true),
        ("State", false),
        ("Computed by", false),
        ("Replayed by", false),
        ("Trace root", false),
    ];
    let replays = table(
        "Replayed segments",
        &columns,
        &rows,
        "Segments are sampled for replay once the last round is committed.",
    );
    let summary = definition_list(&[
        ("Verdict", &verdict),
        ("Merkle root of the checkpoints", &full_id(&proof.root)),
        ("Challenge beacon", &full_id(&proof.beacon)),
        ("Model", &full_id(&job.model)),
    ]);
    stack([
        note(&match job.in_house {
            true => in_house::CHECKS,
            false => {
                "Another machine recomputes randomly sampled segments of the training and \
                      compares the results bit for bit."
            }
        }),
        summary,
        replays,
    ])
}

fn settings(job: &v1::Job, spec: &v1::TrainingSpec) -> Html {
    let order = job.order.clone().unwrap_or_default();
    let layers: Vec<String> = std::iter::once(spec.features)
        .chain(spec.hidden.iter().copied())
        .chain([spec.classes])
        .map(|width| width.to_string())
        .collect();
    let e6 = |millionths: u32| format!("{}", f64::from(millionths) / 1e6);
    let [rate, momentum, decay] =
        [spec.learning_rate_e6, spec.momentum_e6, spec.weight_decay_e6].map(e6);
    let (layers, inner_steps) = match &spec.language {
        Some(model) => (
            language::architecture(model) + &objective::settings(model),
            language::inner_steps(model),
        ),
        None => (
            layers.join(" → "),
            format!("learning rate {rate}, momentum {momentum}, weight decay {decay}"),
        ),
    };
    let outer = format!(
        "learning rate {}, momentum {}",
        e6(spec.outer_rate_e6),
        e6(spec.outer_momentum_e6)
    );
    let (work, optimiser, combination) = match spec.step_sync {
        Some(_) => (
            steps::work(spec),
            "Optimiser",
            ("Synchronisation", "the machines sum their gradients in every step"),
        ),
        None => (
            format!(
                "{} rounds × {} virtual workers × {} steps of {} rows",
                spec.rounds, spec.virtual_workers, spec.steps_per_round, spec.batch
            ),
            "Inner optimiser",
            ("Outer optimiser", outer.as_str()),
        ),
    };
    definition_list(&[
        ("Machines", &order.machines),
        ("Price limit", &format!("{} per hour and machine", units::mai(&order.price_limit))),
        ("Spending limit", &units::mai(&order.total_limit)),
        ("Maximum rental time", &units::duration(order.duration_s.saturating_mul(1_000))),
        (
            "Machine requirements",
            &if order.query.is_empty() { "none" } else { order.query.as_str() },
        ),
        ("Data set", &full_id(&spec.dataset)),
        ("Size of the data set", &units::bytes(spec.dataset_bytes)),
        ("Layers", &layers),
        ("Work", &work),
        (optimiser, &inner_steps),
        (combination.0, &combination.1),
    ])
}

fn timeline(job: &v1::Job) -> Html {
    super::identity::identity_list(
        job,
        &[
            ("Submitted", &timestamp(job.submitted_ms)),
            ("Matched", &timestamp(job.matched_ms)),
            ("Finished", &timestamp(job.closed_ms)),
            ("Beacon", &full_id(&job.beacon)),
        ],
    )
}

fn rounds(job: &v1::Job) -> Html {
    let (spec, is_step) = (spec(job), job.steps.is_some());
    let rows: Html = job
        .rounds
        .iter()
        .skip(job.rounds.len().saturating_sub(ROWS))
        .map(|round| {
            html(
                "<tr><th scope=\"row\">{}</th><td \
                 class=\"num\">{}</td><td>{}</td><td>{}</td><td>{}</td></tr>",
                &[
                    &if is_step { steps_before(&spec, round.round) } else { round.round },
                    &match round.reading {
                        Some(_) => objective::score(round).unwrap_or_else(|| language::loss(round)),
                        None => {
                            units::percent(round.watch_correct.into(), round.watch_total.into())
                        }
                    },
                    &short_id(&round.weights),
                    &short_id(&round.leaf),
                    &timestamp(round.closed_ms),
                ],
            )
        })
        .collect();
    let metric_name = if spec.language.is_some() { "Loss" } else { "Training accuracy (sample)" };
    let metric_name = ObjectiveKind::of(job).map_or(metric_name, objective::title);
    let (unit, name, empty) = match is_step {
        true => ("Step", "One checkpoint per segment", "There is no checkpoint yet."),
        false => ("Round", "One checkpoint per round", "No round has finished yet."),
    };
    let columns = [
        (unit, false),
        (metric_name, true),
        ("Weights", false),
        ("Leaf", false),
        ("Finished", false),
    ];
    table(name, &columns, &rows, empty)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOSTILE: &str = "</title><script>alert(1)</script>\" onmouseover=\"x";

    fn content(job: &v1::Job) -> Html {
        super::content(job, None, None, Html::default())
    }

    fn hostile() -> v1::Job {
        v1::Job {
            id: vec![0xab; 20],
            name: HOSTILE.to_owned(),
            state: "training".to_owned(),
            reason: HOSTILE.to_owned(),
            spec: Some(v1::TrainingSpec {
                rounds: 3,
                virtual_workers: 8,
                target_e6: 930_000,
                ..Default::default()
            }),
            rounds_done: 1,
            tasks_done: 4,
            rounds: vec![
                v1::RoundFigure {
                    round: 0,
                    watch_correct: 10,
                    watch_total: 100,
                    ..Default::default()
                },
                v1::RoundFigure {
                    round: 1,
                    watch_correct: 80,
                    watch_total: 100,
                    ..Default::default()
                },
            ],
            shares: vec![v1::Share {
                standing: HOSTILE.to_owned(),
                share_e6: 1_000_000,
                tasks: 4,
                ..Default::default()
            }],
            ..Default::default()
        }
    }

    #[test]
    fn hostile_names_are_text() {
        for shown in [content(&hostile()), crate::pages::jobs::list(&[hostile()], &[], "")] {
            let text = shown.into_string();
            assert!(!text.contains("<script"), "{text}");
            assert!(!text.contains("\" onmouseover"), "{text}");
            assert!(text.contains("&lt;script&gt;alert(1)"), "{text}");
        }
    }

    #[test]
    fn progress_counts_tasks_of_all_rounds() {
        let text = content(&hostile()).into_string();
        assert!(text.contains("max=\"24\" value=\"12\""), "{text}");
        assert!(text.contains("≈ 80.0 %"), "{text}");
        assert!(text.contains("4 of 8 tasks in the current round"), "{text}");
    }

    #[test]
    fn an_empty_job_is_rendered() {
        let text = content(&v1::Job::default()).into_string();
        assert!(text.contains("No machine has been matched yet."), "{text}");
    }

    #[test]
    fn validation_accuracy_replaces_the_progress_bar() {
        let accuracy = Some(v1::Accuracy { first_correct: 36, last_correct: 340, total: 359 });
        let settled = v1::Job { accuracy, state: "settled".to_owned(), closed_ms: 5, ..hostile() };
        let text = content(&settled).into_string();
        assert!(text.contains("10.0 % → 94.7 %"), "{text}");
        assert!(!text.contains("<progress"), "{text}");
    }

    #[test]
    fn the_refund_is_that_of_the_statement() {
        let [held, paid, fees, refunded] =
            ["187000000", "990000", "10000", "186000000"].map(str::to_owned);
        let order =
            Some(v1::OrderTerms { total_limit: money::UNIT.to_string(), ..Default::default() });
        let job = v1::Job {
            escrow: Some(v1::Escrow { held, paid, fees, refunded }),
            order,
            closed_ms: 5,
            ..hostile()
        };
        assert!(content(&job).into_string().contains("0.999 MAI refunded"));
    }
}
