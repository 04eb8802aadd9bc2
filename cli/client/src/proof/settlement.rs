//! Checks that the ledger's record is consistent with itself and with the checkpoint chain: the
//! payments, the machines' shares and the verifier assignments.

use super::directory::unproven;
use crate::{JobState, Result, format::short_id, money::wire_mai};
use matrixai_proof::audit::Transcript;
use matrixai_proto::v1;
use matrixai_protocol::spec::E6;

pub(super) fn is_accepted(job: &v1::Job) -> bool {
    JobState::of(job) == JobState::Settled
        && job.proof.as_ref().is_some_and(|proof| proof.verdict == "accepted")
}

/// Checks that the amounts in a training job's escrow add up, and returns the equation as text.
pub(super) fn check_money(job: &v1::Job) -> Result<String> {
    let v1::Escrow { held, paid, fees, refunded } = &job.escrow.clone().unwrap_or_default();
    if !adds_up(held, [paid, fees, refunded].into_iter()) {
        return Err(unproven(
            "the escrow's payments, fees and refund do not add up to what it held",
        ));
    }
    if !adds_up(paid, job.shares.iter().map(|share| &share.paid)) {
        return Err(unproven("the machines' payments do not add up to what the escrow paid"));
    }
    let [held, paid, fees, refunded] = [held, paid, fees, refunded].map(|amount| wire_mai(amount));
    Ok(format!("held {held} = paid {paid} + fees {fees} + refunded {refunded} MAI"))
}

/// Checks that each machine's share equals the number of segments that the checkpoint chain
/// attributes to its key.
pub(super) fn check_shares(job: &v1::Job, transcript: &Transcript) -> Result<()> {
    let segments = transcript.context.spec.segments();
    for share in &job.shares {
        let keys = transcript.checkpoints.iter().flat_map(|checkpoint| &checkpoint.machine_keys);
        let tasks = keys.filter(|key| key[..] == share.machine_key).count() as u64;
        if share.tasks != tasks || u64::from(share.share_e6) != tasks * u64::from(E6) / segments {
            let machine = short_id(&share.machine);
            return Err(unproven(format!(
                "the share of machine {machine} does not match its {tasks} segments in the \
                 checkpoint chain"
            )));
        }
    }
    let all = job.shares.iter().map(|share| share.tasks).sum::<u64>() == segments;
    if all { Ok(()) } else { Err(unproven("the shares do not add up to all segments")) }
}

/// Checks that each replay names the prover recorded in the chain, ran on another owner's machine
/// and reproduced the result bit for bit. An unchecked segment has only a prover. In an in-house job, any other machine
/// may replay.
pub(super) fn check_verifiers(job: &v1::Job, transcript: &Transcript) -> Result<()> {
    let share = |machine: &[u8]| job.shares.iter().find(|share| share.machine == machine);
    for replay in job.proof.iter().flat_map(|proof| &proof.replayed) {
        let (round, worker) = transcript.round_and_worker(replay.segment);
        let key = transcript.checkpoints[round as usize + 1].machine_keys[worker as usize];
        let problem = match (share(&replay.prover), share(&replay.verifier)) {
            (Some(prover), _) if prover.machine_key != key => {
                "names a different prover than the checkpoint chain"
            }
            _ if (replay.round, replay.virtual_worker) != (round, worker) => {
                "names another round or virtual worker"
            }
            (Some(_), _) if replay.state == "unchecked" => continue,
            (None, _) | (_, None) => "names a machine without a share",
            _ if job.in_house && replay.prover == replay.verifier => {
                "was made by the prover itself"
            }
            (Some(prover), Some(verifier))
                if prover.account == verifier.account && !job.in_house =>
            {
                "was made by the prover's own owner"
            }
            _ if !["equal", "unopened"].contains(&replay.state.as_str()) => {
                "did not reproduce the same result"
            }
            _ => continue,
        };
        return Err(unproven(format!("the replay of segment {} {problem}", replay.segment)));
    }
    Ok(())
}

/// Checks that no machine of a step-synchronous job is credited with more examples than the
/// segments with its commitment contain. The chain does not record the exact division, and members
/// that only verified have no examples. The shares must add up to all examples of the job.
pub(super) fn check_step_shares(job: &v1::Job, transcript: &Transcript) -> Result<()> {
    let spec = &transcript.context.spec;
    let examples = |steps: usize| steps as u64 * u64::from(spec.batch);
    let all = examples(spec.steps() as usize);
    for share in &job.shares {
        let segments = (0..).zip(&transcript.checkpoints[1..]);
        let own = segments.filter(|(_, checkpoint)| {
            checkpoint.machine_keys.iter().any(|key| key[..] == share.machine_key)
        });
        let most: u64 = own.map(|(round, _)| examples(spec.steps_of(round).len())).sum();
        if share.tasks > most || u64::from(share.share_e6) != share.tasks * u64::from(E6) / all {
            let machine = short_id(&share.machine);
            return Err(unproven(format!(
                "the share of machine {machine} does not match its commitments in the checkpoint \
                 chain"
            )));
        }
    }
    if job.shares.iter().map(|share| share.tasks).sum::<u64>() != all {
        return Err(unproven("the shares do not add up to all examples"));
    }
    Ok(())
}

/// Checks that each passed check of a step-synchronous job ran on another owner's machine, or openly
/// on the prover itself. In an in-house job, any machine may check.
pub(super) fn check_step_verifiers(job: &v1::Job) -> Result<()> {
    let checks = job.proof.iter().flat_map(|proof| &proof.replayed);
    for check in checks.filter(|check| check.state == "equal") {
        let prover = job.shares.get(check.virtual_worker as usize);
        let prover = prover.filter(|share| share.machine == check.prover);
        let verifier = job.shares.iter().find(|share| share.machine == check.verifier);
        let problem = match prover.zip(verifier) {
            None => "names a machine without a share",
            Some((prover, verifier))
                if prover.account == verifier.account
                    && prover.machine != verifier.machine
                    && !job.in_house =>
            {
                "was made by the prover's own owner"
            }
            _ if u64::from(check.round) != check.segment => "names another round",
            _ => continue,
        };
        return Err(unproven(format!("a check of segment {} {problem}", check.segment)));
    }
    Ok(())
}

/// Whether `parts` sum to `whole`. All are decimal amounts in minor units of money.
fn adds_up<'a>(whole: &str, mut parts: impl Iterator<Item = &'a String>) -> bool {
    let sum = parts.try_fold(0u128, |sum, part| sum.checked_add(part.parse().ok()?));
    sum.is_some() && sum == whole.parse().ok()
}
