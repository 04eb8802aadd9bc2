//! Renders a training job's receipt as text, for `job result` and `up`.

mod evaluation;

pub(crate) use matrixai_client::receipt::to_json as receipt;

use crate::output;
use matrixai_client::{
    JobState, duration,
    format::{self, count, short_id},
    model::Evaluation,
    money::{self, wire_mai},
    proof::doubts,
    receipt::{InHouseChecks, split_speed},
};
use matrixai_proto::v1;
use matrixai_views as views;
use std::path::Path;

/// The facts that a receipt shows besides the ledger's record.
#[derive(Debug, Default)]
pub(crate) struct ReceiptExtras<'a> {
    /// The number of dishonest coordinators that the cluster tolerates.
    pub(crate) tolerates: u32,
    /// The evaluation of an MLP.
    pub(crate) evaluation: Option<&'a Evaluation>,
    /// The path of the saved model.
    pub(crate) model: Option<&'a Path>,
    /// The directory of the saved proof.
    pub(crate) proof: Option<&'a Path>,
    /// The names of the proof's statistical conditions that failed.
    pub(crate) failed_conditions: Vec<String>,
    /// A challenge that the buyer has won after the job's record was closed.
    pub(crate) upheld_challenge: Option<v1::Dispute>,
}

/// Renders the receipt of a job whose model has not been saved.
pub(crate) fn receipt_text(job: &v1::Job) -> String {
    receipt_text_with(job, &ReceiptExtras::default())
}

/// Renders the receipt: the result, time, cost and verdict, and then each machine's share. The
/// hashes, replays and statistics are left to `proof show`.
pub(crate) fn receipt_text_with(job: &v1::Job, extras: &ReceiptExtras<'_>) -> String {
    let mut text = format!("Job {} “{}”: {}", hex::encode(&job.id), job.name, job.state);
    if !job.reason.is_empty() {
        text.push_str(&format!(" ({})", job.reason));
    }
    text.push_str("\n\n");
    text.extend(views::early_end_text(job).map(|text| format!("Warning   {text}\n")));
    text.extend(loss_lines(job).or_else(|| accuracy_line(job)));
    text.extend(extras.evaluation.map(evaluation::text));
    text.extend(extras.model.map(|model| format!("Model     {}\n", model.display())));
    text.extend(time_line(job));
    text.push_str(&cost_lines(job));
    let (label, verdict) =
        if job.in_house { ("Checked", in_house_verdict(job)) } else { ("Verified", verdict(job)) };
    let verdict = extras.upheld_challenge.as_ref().map_or(verdict, overturned);
    text.push_str(&format!("{label:<10}{verdict}\n"));
    text.extend(views::rollback_text(job).map(|text| format!("Repeated  {text}\n")));
    if extras.tolerates > 0 {
        text.push_str(&tolerance_line(extras.tolerates.into()));
    }
    for share in job.shares.iter().filter(|share| share.standing == "guilty") {
        let machine = short_id(&share.machine);
        let (label, what) = match share.forfeiture.as_str() {
            "silent" => ("Silent", "did not move in a dispute, and was not proven wrong"),
            "vindicated" => {
                ("Silent", "did not move in a dispute, whose winner was later proven wrong")
            }
            "outvoted" => ("Outvoted", "lost a vote about its results, and was not proven wrong"),
            _ => ("Caught", "returned false results"),
        };
        text.push_str(&format!("{label:<10}Machine {machine} {what}.\n"));
    }
    if !extras.failed_conditions.is_empty() {
        let failed = extras.failed_conditions.join(", ");
        text.push_str(&format!("Warning   These statistical conditions failed: {failed}.\n"));
    }
    text.extend(details_line(job, extras.proof));
    if !job.shares.is_empty() {
        text.push_str(&format!("\n{}", share_table(job)));
    }
    text
}

/// Returns the line of a receipt that says how many dishonest coordinators its cluster tolerates.
pub(crate) fn tolerance_line(tolerates: u64) -> String {
    format!("Tolerates {}\n", matrixai_client::format::count(tolerates, "dishonest coordinator"))
}

/// Returns the header of the column that counts a machine's work.
pub(crate) const fn work_unit(job: &v1::Job) -> &'static str {
    if job.steps.is_some() { "examples" } else { "tasks" }
}

fn accuracy_line(job: &v1::Job) -> Option<String> {
    let accuracy = job.accuracy.filter(|accuracy| accuracy.total > 0)?;
    Some(format!(
        "Accuracy  {:.1} % before, {:.1} % after {} ({} validation rows)\n",
        100.0 * views::fraction(accuracy.first_correct, accuracy.total),
        100.0 * views::fraction(accuracy.last_correct, accuracy.total),
        count(job.rounds_done.into(), "round"),
        accuracy.total
    ))
}

/// Returns the losses, rewards or margins of a language model, or `None` if no checkpoint has been evaluated.
fn loss_lines(job: &v1::Job) -> Option<String> {
    if let Some(progress) = views::ObjectiveProgress::of(job, None) {
        let lines = progress.result_lines().into_iter();
        let hint = (progress.total().failures > 0)
            .then(|| ("", "the same training with --here shows the reason".to_owned()));
        return Some(
            lines.chain(hint).map(|(label, text)| format!("{label:<10}{text}\n")).collect(),
        );
    }
    let readings = || job.rounds.iter().filter_map(|round| round.reading.as_ref());
    let (first, last) = readings().next().zip(readings().next_back())?;
    let both = |first: u32, last: u32| {
        format!("{:.3} before, {:.3} after", views::loss(first), views::loss(last))
    };
    let length = if let Some(spec) = job.spec.as_ref().filter(|spec| spec.step_sync.is_some()) {
        // The checkpoint after a divergence repeats the one before it.
        let segments = (readings().count() - 1).saturating_sub(last.diverged_at.is_some().into());
        count(views::steps_before(spec, segments as u32).into(), "step")
    } else {
        count(job.rounds_done.into(), "round")
    };
    let mut text = format!("Loss      {} {length}\n", both(first.loss_e6, last.loss_e6));
    if let Some((first, last)) = first.held_back_loss_e6.zip(last.held_back_loss_e6) {
        text.push_str(&format!("          on the validation set: {}\n", both(first, last)));
    }
    Some(text)
}

/// Returns the duration of a closed job, or `None` while it is open.
fn time_line(job: &v1::Job) -> Option<String> {
    let elapsed_ms = job.closed_ms.checked_sub(job.submitted_ms).filter(|_| job.closed_ms > 0)?;
    let elapsed = duration::format_approx(elapsed_ms.div_ceil(1000));
    Some(format!("Time      {elapsed} from submission to the end\n"))
}

fn cost_lines(job: &v1::Job) -> String {
    if job.in_house {
        return "Cost      nothing: the job uses the account's own and borrowed machines\n"
            .to_owned();
    }
    let escrow = job.escrow.clone().unwrap_or_default();
    let [held, paid, fees, refunded] =
        [escrow.held, escrow.paid, escrow.fees, escrow.refunded].map(|units| wire_mai(&units));
    let reserved = if JobState::of(job).is_open() {
        format!("{held} MAI are reserved until the job ends")
    } else {
        format!("{refunded} of the {held} MAI reserved were refunded")
    };
    let mut text = format!("Cost      {paid} MAI and a fee of {fees}\n          {reserved}\n");
    // The whole spending limit is reserved at submission, and the escrow starts at the match.
    let limit = job.order.as_ref().map_or(0, |order| money::units(&order.total_limit));
    let returned = job.escrow.as_ref().map_or(0, |of| limit.saturating_sub(money::units(&of.held)));
    if returned > 0 && job.matched_ms > 0 {
        let returned = money::mai(returned);
        text.push_str(&format!(
            "          another {returned} MAI were refunded when the machines were rented\n"
        ));
    }
    text
}

/// States that a challenge has overturned an accepted proof.
fn overturned(dispute: &v1::Dispute) -> String {
    format!(
        "no: the challenge of {} was upheld, and `matrixai dispute show {}` gives the consequences",
        dispute.subject,
        short_id(&dispute.id)
    )
}

/// States whether the job's work was verified, and how.
fn verdict(job: &v1::Job) -> String {
    let outcome = job.proof.as_ref().map_or("", |proof| proof.verdict.as_str());
    let sampled = || job.proof.iter().flat_map(|proof| &proof.replayed);
    let unchecked = sampled().filter(|replay| replay.state == "unchecked").count();
    let replays = sampled().count() - unchecked;
    let doubt = doubts::self_checked_segments(job)
        .or_else(|| doubts::unchecked_work_of_caught_machines(job));
    if let Some(doubt) = doubt.filter(|_| outcome == "accepted") {
        return format!("not fully: {doubt}, so run `matrixai proof verify --all`");
    }
    match (outcome, &job.steps) {
        ("accepted", Some(steps)) => format!(
            "yes: other owners recomputed {:.1} % of the work, bit for bit",
            100.0 * steps.checked_tokens as f64 / steps.tokens.max(1) as f64
        ),
        ("accepted", None) if unchecked > 0 => format!(
            "not fully: no verifier replayed {unchecked} of {}, which `matrixai proof verify` \
             repeats",
            count((replays + unchecked) as u64, "sampled segment")
        ),
        ("accepted", None) => {
            let workers = job.spec.as_ref().map_or(0, |spec| spec.virtual_workers);
            let segments = count(u64::from(job.rounds_done) * u64::from(workers), "segment");
            format!("yes: other owners replayed {replays} of {segments}, bit for bit")
        }
        ("rejected", _) => "no: the proof of training was rejected".to_owned(),
        _ if JobState::of(job).is_open() => "not yet: the job has not ended".to_owned(),
        _ => "no: the job ended before its proof was accepted".to_owned(),
    }
}

/// States how an in-house job was checked. Machines of one owner are not independent, so they do not verify it.
fn in_house_verdict(job: &v1::Job) -> String {
    if job.proof.as_ref().is_none_or(|proof| proof.verdict != "accepted") {
        return verdict(job);
    }
    let checks = match InHouseChecks::of(job) {
        InHouseChecks::Complete => {
            "in-house: other machines of the same owner repeated a sample, bit for bit"
        }
        InHouseChecks::Partial => {
            "partly in-house: no other machine was available for some of the sample"
        }
        InHouseChecks::Absent => "no: no other machine was available",
    };
    let caught = doubts::unchecked_work_of_caught_machines(job).map(|doubt| format!("; {doubt}"));
    format!(
        "{checks}{}\n          `matrixai proof verify --all` repeats the whole training independently",
        caught.unwrap_or_default()
    )
}

/// Names the command that prints the statistics. Only a settled job has a proof.
fn details_line(job: &v1::Job, proof: Option<&Path>) -> Option<String> {
    let commands = match proof {
        Some(directory) => format!(
            "matrixai proof show {}",
            matrixai_platform::console::quote(&directory.display().to_string())
        ),
        None if JobState::of(job) == JobState::Settled => format!(
            "matrixai proof make DIR --job {}\n          matrixai proof show DIR",
            short_id(&job.id)
        ),
        None => return None,
    };
    Some(format!("Details   {commands}\n"))
}

fn share_table(job: &v1::Job) -> String {
    let row = |share: &v1::Share| {
        vec![
            short_id(&share.machine),
            format::speed(split_speed(share)),
            share.tasks.to_string(),
            format!("{:.1} %", f64::from(share.share_e6) / 1e4),
            wire_mai(&share.price_per_hour),
            wire_mai(&share.paid),
            share.standing.clone(),
        ]
    };
    let header =
        ["machine", "speed (fgemm)", work_unit(job), "share", "MAI/h", "paid MAI", "standing"];
    output::table(&header, &job.shares.iter().map(row).collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settled() -> v1::Job {
        let share = |machine: u8, standing: &str| v1::Share {
            machine: vec![machine; 20],
            standing: standing.to_owned(),
            ..v1::Share::default()
        };
        let [held, paid, fees, refunded] =
            ["4000000000", "1000000000", "10000000", "2990000000"].map(str::to_owned);
        v1::Job {
            id: vec![0xab; 2],
            name: "digits".to_owned(),
            state: "settled".to_owned(),
            submitted_ms: 1_000,
            closed_ms: 64_000,
            rounds_done: 2,
            spec: Some(v1::TrainingSpec { virtual_workers: 3, ..v1::TrainingSpec::default() }),
            accuracy: Some(v1::Accuracy { first_correct: 1, last_correct: 9, total: 10 }),
            escrow: Some(v1::Escrow { held, paid, fees, refunded }),
            proof: Some(v1::Proof {
                verdict: "accepted".to_owned(),
                replayed: vec![v1::Replay::default(); 2],
                ..v1::Proof::default()
            }),
            shares: vec![share(0x11, "active"), share(0x22, "guilty")],
            ..v1::Job::default()
        }
    }

    #[test]
    fn the_receipt_accuses_only_a_machine_that_was_proven_wrong() {
        for (forfeiture, line) in [
            ("proven_wrong", "Caught    Machine 2222"),
            ("silent", "Silent    Machine 2222"),
            ("vindicated", "Silent    Machine 2222"),
            ("outvoted", "Outvoted  Machine 2222"),
        ] {
            let mut job = settled();
            job.shares[1].forfeiture = forfeiture.to_owned();
            let text = receipt_text(&job);
            assert!(text.contains(line), "{text}");
            assert_eq!(text.contains("false results"), forfeiture == "proven_wrong", "{text}");
        }
    }

    #[test]
    fn the_refunds_add_up_to_the_spending_limit() {
        let order = v1::OrderTerms { total_limit: "4500000000".to_owned(), ..Default::default() };
        let text = receipt_text(&v1::Job { order: Some(order), matched_ms: 1, ..settled() });
        assert!(text.contains("2.99 of the 4 MAI") && text.contains("another 0.5 MAI"), "{text}");
    }

    #[test]
    fn the_receipt_starts_with_the_result_time_cost_and_verdict() {
        let extras = ReceiptExtras {
            tolerates: 0,
            evaluation: None,
            model: Some(Path::new("out/model.safetensors")),
            proof: Some(Path::new("out")),
            failed_conditions: vec!["V1 progress".to_owned()],
            upheld_challenge: None,
        };
        let text = receipt_text_with(&settled(), &extras);
        let expected = [
            "Job abab “digits”: settled",
            "",
            "Accuracy  10.0 % before, 90.0 % after 2 rounds (10 validation rows)",
            "Model     out/model.safetensors",
            "Time      1min 3s from submission to the end",
            "Cost      1 MAI and a fee of 0.01",
            "          2.99 of the 4 MAI reserved were refunded",
            "Verified  yes: other owners replayed 2 of 6 segments, bit for bit",
            "Caught    Machine 2222222222 returned false results.",
            "Warning   These statistical conditions failed: V1 progress.",
            "Details   matrixai proof show out",
            "",
        ];
        assert_eq!(Vec::from_iter(text.lines().take(expected.len())), expected);
    }

    #[test]
    fn two_suggested_commands_have_a_line_each() {
        let text = details_line(&settled(), None).unwrap_or_default();
        assert!(text.starts_with("Details   matrixai proof make DIR --job abab"), "{text}");
        assert!(text.ends_with("abab\n          matrixai proof show DIR\n"), "{text}");
    }

    #[test]
    fn doubts_about_an_accepted_proof_are_stated() {
        let mut job = settled();
        job.shares[1].tasks = 1;
        assert!(
            verdict(&job)
                .starts_with("not fully: the model contains unchecked work of machine 2222")
        );
        let check = &mut job.proof.get_or_insert_default().replayed[0];
        (check.prover, check.state) = (vec![0x22; 20], "equal".to_owned());
        assert!(verdict(&job).starts_with("yes"), "its only segment was replayed");
        job.shares[1].tasks = 2;
        assert!(verdict(&job).starts_with("not fully"));
        let proof = job.proof.get_or_insert_default();
        proof.suspects.push(proof.replayed[0].clone());
        assert!(
            verdict(&job).starts_with("yes"),
            "the other one was replayed after its conviction"
        );
        job.proof.get_or_insert_default().replayed[0].verifier = vec![0x22; 20];
        assert!(verdict(&job).starts_with("not fully: no other owner was left to check 1 segment"));
    }

    #[test]
    fn only_an_accepted_proof_counts_as_verified() {
        let steps = v1::StepState { tokens: 800, checked_tokens: 60, ..v1::StepState::default() };
        let synchronous = v1::Job { steps: Some(steps), ..settled() };
        assert_eq!(
            verdict(&synchronous),
            "yes: other owners recomputed 7.5 % of the work, bit for bit"
        );
        for (state, expected) in [("training", "Verified  not yet"), ("failed", "Verified  no:")] {
            let job = v1::Job { state: state.to_owned(), proof: None, ..settled() };
            let text = receipt_text(&job);
            assert!(text.contains(expected) && !text.contains("proof show"), "{text}");
        }
    }
}
