//! Finds the reasons in a training's record for which its accepted proof deserves less trust than
//! usual. Each is returned as a clause for the receipt and for `proof verify`.

use crate::format::{count, short_id};
use matrixai_proto::v1;
use std::collections::BTreeSet;

fn checks(job: &v1::Job) -> impl Iterator<Item = &v1::Replay> {
    job.proof.iter().flat_map(|proof| &proof.replayed)
}

/// Describes the segments of a step-synchronous job that their prover has checked itself, because
/// no other owner was left.
pub fn self_checked_segments(job: &v1::Job) -> Option<String> {
    let own = checks(job).filter(|check| check.state == "equal" && check.prover == check.verifier);
    let segments = own.map(|check| check.segment).collect::<BTreeSet<_>>().len() as u64;
    (segments > 0)
        .then(|| format!("no other owner was left to check {}", count(segments, "segment")))
}

/// Names the machines that were caught with a false result, and whose other work is in the model
/// although nobody has recomputed all of it.
pub fn unchecked_work_of_caught_machines(job: &v1::Job) -> Option<String> {
    let has_unchecked_work = |share: &&v1::Share| {
        // A check of a step-synchronous job covers only some steps of its segment.
        let suspects = job.proof.iter().flat_map(|proof| &proof.suspects);
        let replayed = checks(job).chain(suspects).filter(|of| {
            job.steps.is_none() && of.prover == share.machine && of.state != "unchecked"
        });
        share.standing == "guilty" && share.tasks > replayed.count() as u64
    };
    let caught = job.shares.iter().filter(has_unchecked_work).map(|share| short_id(&share.machine));
    let machines = caught.collect::<Vec<_>>().join(" and ");
    (!machines.is_empty()).then(|| {
        format!("the model contains unchecked work of machine {machines}, which was caught later")
    })
}
