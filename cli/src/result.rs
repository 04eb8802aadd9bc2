//! Renders a training job's receipt as text, for `job result` and `up`.

pub(crate) mod evaluation;

pub(crate) use matrixai_client::receipt::to_json as receipt;

use crate::output;
use matrixai_client::{
    format::{self, count, short_id},
    money::wire_mai,
    receipt::split_speed,
};
use matrixai_proto::v1;
use matrixai_views as views;

/// Renders the receipt as text, condensed to one screen on a terminal.
pub(crate) fn receipt_text(job: &v1::Job) -> String {
    let rows: Vec<Vec<String>> = job.shares.iter().map(share_row).collect();
    let head = [
        "machine",
        "account",
        "speed (fgemm)",
        "ut",
        "tasks",
        "share",
        "CPU s",
        "MAI/h",
        "billed s",
        "paid MAI",
        "standing",
    ];
    let mut text = format!("Job {} “{}”: {}", hex::encode(&job.id), job.name, job.state);
    if !job.reason.is_empty() {
        text.push_str(&format!(" ({})", job.reason));
    }
    text.push_str(
        "\n\nShare of work per machine (virtual workers are split by measured fgemm speed)\n",
    );
    let first = ["machine", "speed (fgemm)", "tasks", "share", "MAI/h", "paid MAI", "standing"];
    text.push_str(&output::table_by(&head, &rows, &first.map(|head| (head, head))));
    text + &if output::is_fitted() { brief_summary(job) } else { full_details(job) }
}

fn brief_summary(job: &v1::Job) -> String {
    let (escrow, proof) =
        (job.escrow.clone().unwrap_or_default(), job.proof.clone().unwrap_or_default());
    let [held, paid, fees, refunded] =
        [escrow.held, escrow.paid, escrow.fees, escrow.refunded].map(|units| wire_mai(&units));
    let equal = proof.replayed.iter().filter(|replay| replay.state == "equal").count();
    let replayed = count(proof.replayed.len() as u64, "segment");
    format!(
        "\nCost      {paid} MAI and a fee of {fees}\n          {refunded} of the {held} MAI \
         reserved were refunded\n{}Proof     {}: other machines replayed {replayed}, {equal} \
         bit-identical\n",
        loss_line(job).unwrap_or_else(|| accuracy(job)),
        if proof.verdict.is_empty() { "–" } else { &proof.verdict },
    )
}

fn full_details(job: &v1::Job) -> String {
    let (escrow, proof) =
        (job.escrow.clone().unwrap_or_default(), job.proof.clone().unwrap_or_default());
    let mut text = String::new();
    text.push_str(&format!(
        "\nEscrow    held {} = paid {} + fees {} + refunded {} MAI\n",
        wire_mai(&escrow.held),
        wire_mai(&escrow.paid),
        wire_mai(&escrow.fees),
        wire_mai(&escrow.refunded)
    ));
    text.push_str(&loss_line(job).unwrap_or_else(|| accuracy(job)));
    text.push_str(&format!(
        "Proof     {} root {}\n",
        if proof.verdict.is_empty() { "–" } else { &proof.verdict },
        hex::encode(&proof.root)
    ));
    for replay in &proof.replayed {
        text.push_str(&format!(
            "          segment {} (round {}, virtual worker {}): computed by {}, replayed by {}: \
             {}\n",
            replay.segment,
            replay.round,
            replay.virtual_worker,
            short_id(&replay.prover),
            short_id(&replay.verifier),
            replay.state
        ));
    }
    text.push_str(&format!(
        "Drilling  {} of {} units accepted\n",
        job.drilling_accepted, job.drilling_units
    ));
    for digest in &job.digest {
        text.push_str(&format!(
            "State     node {} at entry {}: {}\n",
            digest.node,
            digest.index,
            hex::encode(&digest.root)
        ));
    }
    text
}

fn accuracy(job: &v1::Job) -> String {
    let accuracy = job.accuracy.unwrap_or_default();
    format!(
        "Accuracy  {:.1} % before, {:.1} % after {} rounds ({} validation rows)\n",
        100.0 * views::fraction(accuracy.first_correct, accuracy.total),
        100.0 * views::fraction(accuracy.last_correct, accuracy.total),
        job.rounds_done,
        accuracy.total
    )
}

/// Returns the loss line that replaces the accuracy line for a language model. It is empty before
/// the first checkpoint, and `None` for other jobs.
fn loss_line(job: &v1::Job) -> Option<String> {
    job.spec.as_ref()?.language.as_ref()?;
    let readings = || job.rounds.iter().filter_map(|round| round.reading.as_ref());
    let Some((first, last)) = readings().next().zip(readings().next_back()) else {
        return Some(String::new());
    };
    let both = |first: u32, last: u32| {
        format!("{:.3} before, {:.3} after", views::loss(first), views::loss(last))
    };
    let validation = first.held_back_loss_e6.zip(last.held_back_loss_e6);
    let validation = validation
        .map(|(first, last)| format!("; validation {}", both(first, last)))
        .unwrap_or_default();
    let rounds = count(job.rounds_done.into(), "round");
    Some(format!("Loss      {} {rounds}{validation}\n", both(first.loss_e6, last.loss_e6)))
}

fn share_row(share: &v1::Share) -> Vec<String> {
    vec![
        short_id(&share.machine),
        short_id(&share.account),
        format::speed(split_speed(share)),
        format!("{:.6}", views::ut(&share.micro_ut)),
        share.tasks.to_string(),
        format!("{:.1} %", f64::from(share.share_e6) / 1e4),
        format!("{:.2}", share.cpu_us as f64 / 1e6),
        wire_mai(&share.price_per_hour),
        format!("{:.2}", share.billed_ms as f64 / 1e3),
        wire_mai(&share.paid),
        share.standing.clone(),
    ]
}
