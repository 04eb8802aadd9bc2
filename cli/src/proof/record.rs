//! Renders the details of the ledger's record that a receipt leaves to `proof show`: the replays or
//! checks, the escrow, and each machine's billing.

use crate::{output, result};
use matrixai_client::{
    format::{count, short_id},
    money::wire_mai,
    proof::ProofClaims,
};
use matrixai_proto::v1;
use serde_json::Value;

/// Renders the record as newline-terminated lines.
pub(super) fn text(claims: &ProofClaims) -> String {
    let ProofClaims { job, receipt, .. } = claims;
    let mut lines = vec![format!("Weights   {}", hex::encode(&job.model))];
    lines.extend(match &job.steps {
        Some(steps) => checks(claims, steps),
        None => replays(claims),
    });
    let early_end = matrixai_views::early_end_text(job);
    lines.extend(
        early_end.map(|text| format!("Warning   {text} {}", crate::output::one_line(&job.reason))),
    );
    let escrow = job.escrow.clone().unwrap_or_default();
    let [held, paid, fees, refunded] =
        [escrow.held, escrow.paid, escrow.fees, escrow.refunded].map(|units| wire_mai(&units));
    lines.push(format!(
        "Escrow    held {held} = paid {paid} + fees {fees} + refunded {refunded} MAI"
    ));
    lines.extend(cluster_state(receipt));
    format!("{}\n\n{}", lines.join("\n"), billing(job))
}

fn replays(ProofClaims { job, transcript, .. }: &ProofClaims) -> Vec<String> {
    let spec = &transcript.context.spec;
    let mut lines = vec![format!(
        "Training  {} parameters, {}; {} of {} replayed",
        spec.parameters(),
        count(spec.rounds.into(), "round"),
        transcript.replays.len() - transcript.unchecked_segments().len(),
        count(spec.segments(), "segment")
    )];
    let line = |replay: &v1::Replay| {
        let verifier = match replay.state.as_str() {
            "unchecked" => "no verifier".to_owned(),
            _ => short_id(&replay.verifier),
        };
        format!(
            "          segment {} (round {}, virtual worker {}): computed by {}, replayed by \
             {verifier}: {}",
            replay.segment,
            replay.round,
            replay.virtual_worker,
            short_id(&replay.prover),
            replay.state.escape_debug()
        )
    };
    lines.extend(job.proof.iter().flat_map(|proof| &proof.replayed).map(line));
    let suspects = job.proof.iter().flat_map(|proof| &proof.suspects);
    lines.extend(suspects.map(|replay| format!("{} (after a conviction)", line(replay))));
    lines
}

/// Summarises the checks, because a job has one for each machine in each segment.
fn checks(ProofClaims { transcript, .. }: &ProofClaims, steps: &v1::StepState) -> Vec<String> {
    let spec = &transcript.context.spec;
    let checked: usize = (0..spec.rounds).map(|round| transcript.checked_steps(round).len()).sum();
    vec![
        format!(
            "Training  {} parameters, {} in {}; {}",
            spec.parameters(),
            count(spec.steps().into(), "step"),
            count(spec.segments(), "segment"),
            count(steps.rollbacks.into(), "rollback")
        ),
        format!(
            "Checks    {} passed in {}; {} of {} recomputed",
            transcript.checks.passed.len(),
            count(checked as u64, "sampled step"),
            steps.checked_tokens,
            count(steps.tokens, "token")
        ),
    ]
}

/// Renders the cluster's state when the proof was saved. The signed record omits it, so it comes
/// from the receipt.
fn cluster_state(receipt: &Value) -> Vec<String> {
    let drilling = receipt.get("drilling").map(|drilling| {
        format!("Drilling  {} of {} units accepted", drilling["accepted"], drilling["units"])
    });
    let roots = receipt["digest"].as_array().into_iter().flatten().map(|digest| {
        let root = digest["root"].as_str().unwrap_or_default().escape_debug();
        format!("State     node {} at entry {}: {root}", digest["node"], digest["index"])
    });
    drilling.into_iter().chain(roots).collect()
}

fn billing(job: &v1::Job) -> String {
    let row = |share: &v1::Share| {
        vec![
            short_id(&share.machine),
            short_id(&share.account),
            share.tasks.to_string(),
            format!("{:.2}", share.cpu_us as f64 / 1e6),
            format!("{:.2}", share.billed_ms as f64 / 1e3),
            wire_mai(&share.paid),
            wire_mai(&share.paid_verification),
        ]
    };
    let work = result::work_unit(job);
    let header = ["machine", "account", work, "CPU s", "billed s", "paid MAI", "for verifying"];
    output::table(&header, &job.shares.iter().map(row).collect::<Vec<_>>())
}
