//! Answers row challenges by publishing the rows behind this machine's drilling digests
//! (protocol.md §1.1 step 5), concurrently with other work. Rows that are no longer stored are
//! recomputed. A machine that does not answer gets no new work.

mod cache;

pub(crate) use cache::RowCache;

use super::{
    failure::Failure,
    job::{ALL_E6, Job, hash},
};
use crate::{
    agent::{Event, RowChallenge},
    artifacts::blocking,
    compute::{ComputePermit, micros},
    convert, hardware,
};
use matrixai_kernels::{Compute as Kernels, Program};
use matrixai_proto::v1::{ShowRows, command::Kind};
use matrixai_protocol::{
    Hash,
    drilling::{Kernel, PROGRAM_BYTES_MAX, Workload},
};
use std::sync::Arc;

pub(super) async fn run(job: &Job, task: &RowChallenge) -> Result<(), Failure> {
    let RowChallenge { unit, workload, seed, program } = *task;
    let all = Arc::clone(&job.env.rows);
    let rows = match blocking(move || all.get(&workload, &seed)).await {
        Some(rows) => rows,
        None => {
            let rows =
                compute(job, job.env.compute.acquire_background(), workload, seed, program).await?;
            store(job, workload, seed, Arc::clone(&rows)).await;
            rows
        }
    };
    let bytes = rows.iter().flat_map(|row| row.to_le_bytes()).collect();
    let (hash, bytes) = hash(bytes).await;
    // Avoid the disk: a lost answer is requested again, and a full disk must not make the machine
    // unresponsive to challenges.
    job.artifacts
        .send(&hash, bytes.into())
        .await
        .map_err(|error| Failure::Internal(error.to_string()))?;
    let answer = ShowRows { unit: unit.to_vec(), rows: hash.to_vec() };
    let report = convert::report(&job.key, 0, Kind::ShowRows(answer));
    job.mailbox.send(Event::Produced { report, done_e6: ALL_E6 }).await;
    Ok(())
}

/// Stores the row digests of a benchmark work unit for as long as space allows.
pub(super) async fn store(job: &Job, workload: Workload, seed: [u8; 32], rows: Arc<[u64]>) {
    let all = Arc::clone(&job.env.rows);
    blocking(move || all.insert(&workload, &seed, rows)).await;
}

/// Computes the row digests of a benchmark work unit once `permit` is granted.
pub(super) async fn compute(
    job: &Job,
    permit: impl Future<Output = ComputePermit>,
    workload: Workload,
    seed: [u8; 32],
    program: Option<Hash>,
) -> Result<Arc<[u64]>, Failure> {
    let kernels: Arc<dyn Kernels> = match program {
        Some(program) => Arc::new(fetch(job, &program, &workload).await?),
        None if workload.kernel() == Kernel::Program => {
            return Err(Failure::BadData(
                "the work unit runs a program, but does not name it".to_owned(),
            ));
        }
        None => Arc::clone(&job.env.kernels),
    };
    let (rows, cpu) = permit
        .await
        .run(&job.cancel, move |pacer| kernels.rows(&workload, &seed, pacer).ok())
        .await?;
    let cpu_us = micros(cpu);
    tracing::debug!(key = &*job.key, kernel = %workload.kernel(), ops = workload.ops(), cpu_us, "computed a work unit");
    Ok(rows.into())
}

/// Downloads and prepares the custom WebAssembly program of a benchmark work unit.
async fn fetch(job: &Job, program: &Hash, workload: &Workload) -> Result<Program, Failure> {
    if !workload.is_of(program) {
        return Err(Failure::BadData("the work unit belongs to a different program".to_owned()));
    }
    let bytes = job.fetch(program, PROGRAM_BYTES_MAX).await?;
    let ready = Program::new(&bytes, hardware::cores() as usize);
    ready.map_err(|error| Failure::BadData(format!("the unit's program: {error}")))
}
