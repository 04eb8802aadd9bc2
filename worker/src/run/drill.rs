//! Runs a drilling work unit: computes it, stores its rows, journals the digest and salt, and sends
//! the commitment. The digest itself leaves this machine only in the reveal.

use super::{
    failure::Failure,
    job::{ALL_E6, Job},
    rows,
};
use crate::{
    agent::{Drill, Task},
    journal::{Secret, Subject},
};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::{
    Hash,
    drilling::{Workload, commitment, digest},
};
use std::sync::Arc;

pub(super) async fn run(job: &Job, drill: &Drill) -> Result<(), Failure> {
    let subject = Subject::Unit(drill.unit);
    let rows = compute_rows(job, drill.workload, drill.seed, drill.program).await?;
    let found = digest(&drill.workload.header(&drill.seed), &rows);
    // Store the rows first, because they can be challenged from the commitment on, even after a
    // restart.
    rows::store(job, drill.workload, drill.seed, rows).await;
    let secret = job.salted(subject, found).await?;
    let commitment = commitment(&drill.unit, &job.env.machine_key, &secret.value, &secret.salt);
    let commit = v1::CommitUnit {
        unit: drill.unit.to_vec(),
        attempt: drill.attempt,
        commitment: commitment.to_vec(),
    };
    job.report(0, Kind::CommitUnit(commit), Some((subject, secret)), ALL_E6).await
}

/// Computes the digest of a workload with its seed. `program` is the artifact hash of a custom
/// program.
pub(super) async fn compute(
    job: &Job,
    workload: Workload,
    seed: Hash,
    program: Option<Hash>,
) -> Result<Hash, Failure> {
    let rows = compute_rows(job, workload, seed, program).await?;
    Ok(digest(&workload.header(&seed), &rows))
}

async fn compute_rows(
    job: &Job,
    workload: Workload,
    seed: Hash,
    program: Option<Hash>,
) -> Result<Arc<[u64]>, Failure> {
    let kernel = workload.kernel();
    if job.env.disabled.contains(&kernel) {
        return Err(Failure::Internal(format!(
            "kernel {kernel} failed its known-answer test and is disabled"
        )));
    }
    let needed = workload.memory_bytes();
    let available =
        if workload.measures_memory() { job.env.devices.free_bytes() } else { job.env.ram_bytes };
    if needed > available {
        return Err(Failure::Internal(format!(
            "the unit needs {needed} bytes of memory, and there are {available}"
        )));
    }
    rows::compute(job, job.env.compute.acquire_exclusive(), workload, seed, program).await
}

/// Returns the command that reveals a benchmark (drilling) result, which opens the machine's
/// commitment to it.
pub(super) fn reveal(task: &Task, secret: Secret) -> Option<Kind> {
    let Task::Reveal(reveal) = task else { return None };
    Some(Kind::RevealUnit(v1::RevealUnit {
        unit: reveal.unit.to_vec(),
        digest: secret.value.to_vec(),
        salt: secret.salt.to_vec(),
    }))
}
