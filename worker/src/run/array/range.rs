//! Tasks that drill: each computes a kernel with a seed of its own, and writes the seed and the digest, which `matrixai drill digest` computes
//! again anywhere.

use super::{
    super::{Failure, Job, drill},
    Began, RECORDS_WAITING_MAX,
    left::Left,
    reporter::Reporter,
    texts::Texts,
};
use crate::agent::Array;
use matrixai_protocol::{array::range_seed, drilling::Workload};
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::mpsc;

/// One after the other on the computing thread.
pub(super) async fn run(job: &Job, array: &Array, workload: Workload) -> Result<(), Failure> {
    let blocks = array.spec.chunks();
    let texts = Texts::fetch(job, array).await?;
    let left = Arc::new(Mutex::new(Left::of(array, &[])));
    job.env.leases.begin(array, &left);
    let (done, records) = mpsc::channel(RECORDS_WAITING_MAX);
    let all = async move {
        let next = || left.lock().unwrap_or_else(PoisonError::into_inner).take();
        while let Some(index) = next() {
            let told = texts.order(index, 1);
            let began = Began::now();
            let seed = range_seed(&array.job, told.told());
            let digest = drill::compute(job, workload, seed, None).await?;
            let stdout = format!("{} {}\n", hex::encode(seed), hex::encode(digest)).into_bytes();
            // Nobody listens any more when the lease has ended.
            done.send(began.wrote(&told, stdout).into()).await.ok();
        }
        Ok(())
    };
    tokio::try_join!(all, Reporter::new(job, array, blocks, &[]).run(records))?;
    Ok(())
}
