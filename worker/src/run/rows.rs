//! The rows behind this machine's digests: shown where a result is looked at (protocol.md §1.1 step 5), beside whatever runs. What is no
//! longer kept is computed again; a machine that does not show its rows is given nothing new.

mod kept;

pub(crate) use kept::KeptRows;

use super::{ALL_E6, Failure, Job, hash};
use crate::{
    agent::{Event, Rows},
    artifacts::blocking,
    compute::{Turn, micros},
    convert, hardware,
};
use matrixai_kernels::{Compute as Kernels, Program};
use matrixai_proto::v1::{ShowRows, command::Kind};
use matrixai_protocol::{
    Hash,
    drilling::{Kernel, PROGRAM_BYTES_MAX, Workload},
};
use std::sync::Arc;

pub(super) async fn run(job: &Job, task: &Rows) -> Result<(), Failure> {
    let Rows { unit, workload, seed, program } = *task;
    let all = Arc::clone(&job.env.rows);
    let rows = match blocking(move || all.get(&workload, &seed)).await {
        Some(rows) => rows,
        None => {
            let rows = compute(job, job.env.compute.turn_beside(), workload, seed, program).await?;
            keep(job, workload, seed, Arc::clone(&rows)).await;
            rows
        }
    };
    let bytes = rows.iter().flat_map(|row| row.to_le_bytes()).collect();
    let (hash, bytes) = hash(bytes).await;
    // Nothing of this needs the disk: what gets lost is asked for again, and a full one must not make a machine silent.
    job.artifacts.send(&hash, bytes.into()).await.map_err(|error| Failure::Internal(error.to_string()))?;
    let shown = ShowRows { unit: unit.to_vec(), rows: hash.to_vec() };
    let report = convert::report(&job.key, 0, Kind::ShowRows(shown));
    job.mailbox.tell(Event::Produced { report, done_e6: ALL_E6 }).await;
    Ok(())
}

/// Keeps the rows of a unit as long as there is room for them.
pub(super) async fn keep(job: &Job, workload: Workload, seed: [u8; 32], rows: Arc<[u64]>) {
    let all = Arc::clone(&job.env.rows);
    blocking(move || all.keep(&workload, &seed, rows)).await;
}

/// Computes the rows of a unit when this turn comes.
pub(super) async fn compute(
    job: &Job,
    turn: impl Future<Output = Turn>,
    workload: Workload,
    seed: [u8; 32],
    program: Option<Hash>,
) -> Result<Arc<[u64]>, Failure> {
    let kernels: Arc<dyn Kernels> = match program {
        Some(program) => Arc::new(fetch(job, &program, &workload).await?),
        None if workload.kernel() == Kernel::Program => {
            return Err(Failure::BadData("the unit runs a program, and does not say which".to_owned()));
        }
        None => Arc::clone(&job.env.kernels),
    };
    let (rows, cpu) = turn.await.run(&job.cancel, move |pacer| kernels.rows(&workload, &seed, pacer).ok()).await?;
    let cpu_us = micros(cpu);
    tracing::debug!(key = &*job.key, kernel = %workload.kernel(), ops = workload.ops(), cpu_us, "a unit is computed");
    Ok(rows.into())
}

/// The program of a unit.
async fn fetch(job: &Job, program: &Hash, workload: &Workload) -> Result<Program, Failure> {
    if !workload.is_of(program) {
        return Err(Failure::BadData("the unit is of another program".to_owned()));
    }
    let bytes = job.fetch(program, PROGRAM_BYTES_MAX).await?;
    let ready = Program::new(&bytes, hardware::cores() as usize);
    ready.map_err(|error| Failure::BadData(format!("the unit's program: {error}")))
}
