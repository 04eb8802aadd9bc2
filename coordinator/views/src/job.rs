//! JSON views of jobs: training jobs with each machine's share and the proof, and array jobs with
//! their machines.

use super::{
    catalog::royalties,
    common::{list, mai, steps_before, thousands, ut},
    inference::ModelJob,
};
use crate::{objective::ObjectiveProgress, verified::VerifiedJob, workspace::Workspace};
use matrixai_proto::v1;
use serde_json::{Value, json};

/// Returns the JSON view of a job. An array job also has the fields of [`array()`], and its
/// training fields are present but empty.
pub fn job(job: &v1::Job) -> Value {
    match job.array {
        Some(_) => merge([
            common_fields(job),
            training(job),
            array_fields(job),
            checks(job),
            royalties(job),
            workspace(job),
        ]),
        None => merge([
            common_fields(job),
            training(job),
            language(job),
            step_fields(job),
            objective(job),
            early_end(job),
        ]),
    }
}

/// Returns the JSON view of an array job, without the training fields.
pub fn array(job: &v1::Job) -> Value {
    merge([common_fields(job), array_fields(job), checks(job), royalties(job), workspace(job)])
}

/// Merges the fields of several JSON objects into one.
fn merge<const PARTS: usize>(parts: [Value; PARTS]) -> Value {
    let fields = parts.into_iter().filter_map(|part| match part {
        Value::Object(fields) => Some(fields),
        _ => None,
    });
    Value::Object(fields.flatten().collect())
}

/// Returns the fields that every job has.
fn common_fields(job: &v1::Job) -> Value {
    let id = hex::encode(&job.id);
    let array = job.array.as_ref().map(
        |array| json!({ "tasks": array.tasks, "done": array.done, "failed": array.failed, "leased": array.leased }),
    );
    let in_house = if job.in_house { json!({ "in_house": true }) } else { json!({}) };
    let fields = json!({
        "id": id,
        "job": id,
        "owner": hex::encode(&job.owner),
        "member": job.member,
        "project": job.project,
        "name": job.name,
        "state": job.state,
        "reason": job.reason,
        "closed": job.closed,
        "fault": job.fault,
        "submitted_ms": job.submitted_ms,
        "matched_ms": job.matched_ms,
        "closed_ms": job.closed_ms,
        "seconds": seconds(job),
        "private": job.private,
        "readers": job.readers.iter().map(hex::encode).collect::<Vec<_>>(),
        "array": array,
    });
    // A receipt must have exactly the fields of its release, so other jobs do not get these.
    let deleted = if job.deleted_ms > 0 { json!({ "deleted": true }) } else { Value::Null };
    let disputes = (job.undisclosed_disputes > 0)
        .then(|| json!({ "undisclosed_disputes": job.undisclosed_disputes }));
    let trust = job
        .encryption()
        .map(|trust| json!({ "trust": Vec::from_iter(trust.owners.iter().map(hex::encode)) }));
    let unsaved = job
        .array
        .as_ref()
        .map(|array| &array.unsaved_volumes)
        .filter(|names| !names.is_empty())
        .map(|names| json!({ "unsaved_volumes": names }));
    let rollbacks = (!job.rollback_rounds.is_empty())
        .then(|| json!({ "rollback_rounds": job.rollback_rounds }));
    merge([
        fields,
        in_house,
        deleted,
        rollbacks.unwrap_or_default(),
        trust.unwrap_or_default(),
        unsaved.unwrap_or_default(),
        disputes.unwrap_or_default(),
    ])
}

/// Returns a warning if machines have contradicted each other in an encrypted job that allows no referee.
pub fn undisclosed_disputes_text(job: &v1::Job) -> Option<String> {
    (job.undisclosed_disputes > 0).then(|| "Machines have contradicted each other in this job, so a result may be wrong. No referee has decided \
         who is right, because the job is encrypted and was submitted without --disclose.".to_owned())
}

/// Returns a warning if a job has ended without the final save of a volume.
pub fn unsaved_volumes_text(job: &v1::Job) -> Option<String> {
    let names = &job.array.as_ref()?.unsaved_volumes;
    (!names.is_empty()).then(|| format!(
"The machine did not store the final save of the {} {}, so the changes since the previous save are lost. \
             The machine was lost, or a disk or your storage quota was full.",
if names.len() == 1 { "volume" } else { "volumes" }, names.join(", ")))
}

/// Returns the fields specific to an array job. Its machines, command and checkpoints are omitted
/// in lists.
fn array_fields(job: &v1::Job) -> Value {
    let array = job.array.clone().unwrap_or_default();
    json!({
        "held": array.held,
        "tasks": array.tasks,
        "done": array.done,
        "failed": array.failed,
        "leased": array.leased,
        "checkpoint": checkpoint(&array),
        "work": array.program.as_ref().map(|program| &program.kind),
        "command": array.program.unwrap_or_default().argv,
        "machines": list(&array.members, member),
        "ran_s": array.ran_us as f64 / 1e6,
    })
}

/// Returns the field that only a job with checks has.
fn checks(job: &v1::Job) -> Value {
    let model_job = job.array.as_ref().and_then(ModelJob::of);
    let verified = job.array.as_ref().and_then(VerifiedJob::of).map(VerifiedJob::checks_json);
    let checks = model_job.map(ModelJob::checks_json).or(verified);
    checks.map_or(Value::Null, |checks| json!({ "verification": checks }))
}

/// Returns the field that only a workspace has.
fn workspace(job: &v1::Job) -> Value {
    Workspace::of(job).map_or(Value::Null, |workspace| json!({ "workspace": workspace.json() }))
}

fn member(member: &v1::ArrayMember) -> Value {
    json!({
        "machine": hex::encode(&member.machine),
        "tasks": member.tasks,
        "busy_ms": member.busy_ms,
        "leased": member.leased,
        "failures": member.failures,
        "lost": member.lost,
    })
}

/// Summarises the checkpoints from which an array job could resume; null if it does not use
/// checkpoints.
fn checkpoint(array: &v1::Array) -> Value {
    array.checkpoint.as_ref().map_or(Value::Null, |kept| {
        let saved = kept.tasks > 0;
        json!({
            "saved_ms": saved.then_some(kept.saved_ms),
            "age_s": saved.then_some(kept.age_ms as f64 / 1e3),
            "tasks": kept.tasks,
            "bytes": kept.bytes,
        })
    })
}

/// Returns the fields specific to a training job.
fn training(job: &v1::Job) -> Value {
    let escrow = job.escrow.clone().unwrap_or_default();
    let proof = job.proof.clone().unwrap_or_default();
    let spec = job.spec.clone().unwrap_or_default();
    let order = job.order.clone().unwrap_or_default();
    json!({
        "rounds_done": job.rounds_done,
        "rounds_wanted": rounds_wanted(job),
        "tasks_done": job.tasks_done,
        "virtual_workers": spec.virtual_workers,
        "steps_per_round": spec.steps_per_round,
        "target_e6": spec.target_e6,
        "dataset": hex::encode(&spec.dataset),
        "order": {
            "machines": order.machines,
            "price_limit": mai(&order.price_limit),
            "total_limit": mai(&order.total_limit),
            "duration_s": order.duration_s,
            "query": order.query,
        },
        "shares": list(&job.shares, share),
        "escrow": {
            "held": mai(&escrow.held),
            "paid": mai(&escrow.paid),
            "fees": mai(&escrow.fees),
            "refunded": mai(&escrow.refunded),
        },
        "rounds": list(&job.rounds, round),
        "accuracy": job.accuracy.as_ref().map(accuracy),
        "proof": {
            "root": hex::encode(&proof.root),
            "verdict": proof.verdict,
            "beacon": hex::encode(&proof.beacon),
            "replayed": list(&proof.replayed, replay),
        },
        "beacon": hex::encode(&job.beacon),
        "model": hex::encode(&job.model),
        "digest": list(&job.digest, |digest| {
            json!({ "node": digest.node, "index": digest.index, "root": hex::encode(&digest.root) })
        }),
        "drilling": { "units": job.drilling_units, "accepted": job.drilling_accepted },
    })
}

/// Returns the fields that only a step-synchronous job has. Other jobs lack them, because a saved
/// receipt is verified against exactly the fields that its release wrote.
fn step_fields(job: &v1::Job) -> Value {
    let Some((spec, sync)) = job.spec.as_ref().and_then(|spec| Some((spec, spec.step_sync?)))
    else {
        return Value::Null;
    };
    json!({
        "sync": "step",
        "seeded": sync.seeded,
        "steps_wanted": steps_before(spec, rounds_wanted(job)),
        "steps": job.steps.as_ref().map(step_state),
    })
}

/// Returns the number of rounds with which a training job was submitted, even if it has ended early.
pub fn rounds_wanted(job: &v1::Job) -> u32 {
    job.spec.as_ref().map_or(0, |spec| spec.rounds).max(job.rounds_ordered)
}

/// Returns a sentence such as "The training ended early, after 693 of 3,000 steps.", if it did.
pub fn early_end_text(job: &v1::Job) -> Option<String> {
    let spec = job.spec.as_ref().filter(|_| job.rounds_ordered > 0)?;
    let rounds = [spec.rounds, job.rounds_ordered];
    // In rounds, the machines divide the steps, so no count of them would be the one that was ordered.
    let (counts, unit) = match spec.step_sync {
        Some(_) => (rounds.map(|round| steps_before(spec, round)), "steps"),
        None => (rounds, "rounds"),
    };
    let [done, wanted] = counts.map(thousands);
    Some(format!("The training ended early, after {done} of {wanted} {unit}."))
}

/// Returns a sentence that explains why a training in rounds has repeated some of them, if it has.
pub fn rollback_text(job: &v1::Job) -> Option<String> {
    let first = job.rollback_rounds.iter().min()?.saturating_add(1);
    Some(format!(
        "The training was rolled back to the start of round {first}, because a convicted machine had spoiled the model."
    ))
}

/// Returns the fields that only a training that has ended early has.
fn early_end(job: &v1::Job) -> Value {
    let Some(spec) = job.spec.as_ref().filter(|_| job.rounds_ordered > 0) else {
        return Value::Null;
    };
    let steps = spec.step_sync.map(|_| json!({ "steps_done": steps_before(spec, spec.rounds) }));
    merge([json!({ "ended_early": true }), steps.unwrap_or_default()])
}

/// Returns the field that only DPO and GRPO have.
fn objective(job: &v1::Job) -> Value {
    let Some(progress) = ObjectiveProgress::of(job, None) else { return Value::Null };
    let mut objective = progress.json();
    let options = job.spec.as_ref().and_then(|spec| spec.language.as_ref()?.options.as_ref());
    if let Some(terms) = options.and_then(|options| options.buyer_rewards.as_ref()) {
        let tallies = job.rounds.iter().filter_map(|round| round.reading.as_ref()?.tallies);
        objective["rewards_signed_by"] = json!(hex::encode(&terms.key));
        objective["waited_ms"] = json!(tallies.map(|of| u64::from(of.waited_ms)).sum::<u64>());
    }
    json!({ "objective": objective })
}

/// Returns the ledger's state of a step-synchronous job.
fn step_state(state: &v1::StepState) -> Value {
    json!({
        "verified_rounds": state.verified_rounds,
        "aggregator": state.aggregator,
        "rollbacks": state.rollbacks,
        "tokens": state.tokens,
        "checked_tokens": state.checked_tokens,
    })
}

/// Returns the fields specific to language model training. `losses` holds the loss at each
/// checkpoint.
fn language(job: &v1::Job) -> Value {
    let Some(language) = job.spec.as_ref().and_then(|spec| spec.language.as_ref()) else {
        return Value::Null;
    };
    let readings = || job.rounds.iter().filter_map(|round| round.reading.as_ref());
    json!({
        "base_model": language.base.as_ref().and_then(|base| base.hub.as_ref()).map(|hub| &hub.name),
        "method": if language.lora.is_some() { "lora" } else { "full" },
        "losses": readings().map(|reading| loss(reading.loss_e6)).collect::<Vec<_>>(),
        "held_back_losses": readings().filter_map(|reading| reading.held_back_loss_e6.map(loss)).collect::<Vec<_>>(),
        "checkpoints_ms": job.rounds.iter().map(|round| round.closed_ms).collect::<Vec<_>>(),
        "diverged_at_step": diverged_at_step(job),
    })
}

/// Converts a loss in millionths to nats per token.
pub fn loss(loss_e6: u32) -> f64 {
    f64::from(loss_e6) / 1e6
}

/// Returns the number of steps that each machine had completed when a language model's weights
/// became NaN or infinite.
pub fn diverged_at_step(job: &v1::Job) -> Option<u64> {
    let last = job.rounds.last()?;
    let before =
        u64::from(last.round.checked_sub(1)?) * u64::from(job.spec.as_ref()?.steps_per_round);
    Some(before + u64::from(last.reading.as_ref()?.diverged_at?))
}

/// Returns the seconds from a job's submission to its close, or 0 while it is open.
pub fn seconds(job: &v1::Job) -> f64 {
    job.closed_ms.saturating_sub(job.submitted_ms) as f64 / 1e3
}

/// Returns the accuracy on the validation set before and after training.
pub fn accuracy(counted: &v1::Accuracy) -> Value {
    json!({
        "first_correct": counted.first_correct,
        "first": fraction(counted.first_correct, counted.total),
        "last_correct": counted.last_correct,
        "last": fraction(counted.last_correct, counted.total),
        "total": counted.total,
        "validation_rows": counted.total,
    })
}

/// Returns the fraction of correct predictions, from 0 to 1, or 0 if there are none.
pub fn fraction(correct: u32, total: u32) -> f64 {
    if total == 0 { 0.0 } else { f64::from(correct) / f64::from(total) }
}

/// Returns one machine's share of a training job. `speed` is the machine's current speed.
fn share(share: &v1::Share) -> Value {
    json!({
        "machine": hex::encode(&share.machine),
        "machine_key": hex::encode(&share.machine_key),
        "account": hex::encode(&share.account),
        "speed_matched": share.speed_matched,
        "speed": share.speed,
        "speed_now": share.speed,
        "micro_ut": share.micro_ut,
        "ut": ut(&share.micro_ut),
        "cpu_us": share.cpu_us,
        "cpu_s": share.cpu_us as f64 / 1e6,
        "tasks": share.tasks,
        "share_e6": share.share_e6,
        "share": f64::from(share.share_e6) / 1e6,
        "price_per_hour": mai(&share.price_per_hour),
        "billed_ms": share.billed_ms,
        "billed_s": share.billed_ms as f64 / 1e3,
        "paid": mai(&share.paid),
        "paid_verification": mai(&share.paid_verification),
        "standing": share.standing,
        "forfeiture": Some(&share.forfeiture).filter(|reason| !reason.is_empty()),
        "tasks_per_round": share.tasks_per_round,
        "speed_per_round": share.speed_per_round,
    })
}

/// Returns the result of a training round, with the hashes that verify it.
pub fn round(round: &v1::RoundFigure) -> Value {
    json!({
        "round": round.round,
        "watch_correct": round.watch_correct,
        "watch_total": round.watch_total,
        "weights": hex::encode(&round.weights),
        "momentum": hex::encode(&round.momentum),
        "closed_ms": round.closed_ms,
        "leaf": hex::encode(&round.leaf),
        "beacon": hex::encode(&round.beacon),
        "deltas": round.deltas.iter().map(hex::encode).collect::<Vec<_>>(),
        "machine_keys": round.machine_keys.iter().map(hex::encode).collect::<Vec<_>>(),
    })
}

fn replay(replay: &v1::Replay) -> Value {
    json!({
        "segment": replay.segment,
        "round": replay.round,
        "virtual_worker": replay.virtual_worker,
        "prover": hex::encode(&replay.prover),
        "verifier": hex::encode(&replay.verifier),
        "state": replay.state,
        "trace_root": hex::encode(&replay.trace_root),
    })
}
