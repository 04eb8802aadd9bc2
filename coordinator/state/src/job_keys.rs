//! The keys that begin with a job's id. A table with such keys can give up all rows of one job.

use crate::{
    ids::{AgreementId, DisputeId, Hash, JobId, MachineId, VolumeId},
    job_rows::{JobRows, RetiredRows},
    table::Table,
};
use serde::Serialize;

/// A key that begins with a job's id.
pub(crate) trait JobKey: Ord + std::hash::Hash + Copy + Serialize {
    /// Whether the id is the whole key.
    const IS_ID: bool = false;
    fn job(&self) -> JobId;
    /// Returns the smallest key of a job.
    fn first(job: JobId) -> Self;
}

impl JobKey for JobId {
    const IS_ID: bool = true;

    fn job(&self) -> JobId {
        *self
    }

    fn first(job: JobId) -> Self {
        job
    }
}

macro_rules! job_keys {
    ($(($($type:ty = $least:expr),*);)*) => {$(
        impl JobKey for (JobId, $($type),*) {
            fn job(&self) -> JobId {
                self.0
            }

            fn first(job: JobId) -> Self {
                (job, $($least),*)
            }
        }
    )*};
}

job_keys! {
    (u32 = 0);
    (u64 = 0);
    (JobId = JobId([0; 20]));
    (MachineId = MachineId([0; 20]));
    (AgreementId = AgreementId([0; 20]));
    (DisputeId = DisputeId([0; 20]));
    (VolumeId = VolumeId([0; 20]));
    (u32 = 0, u32 = 0);
    (u64 = 0, u32 = 0);
    (u32 = 0, MachineId = MachineId([0; 20]));
    (u32 = 0, Hash = [0; 32]);
    (MachineId = MachineId([0; 20]), u32 = 0, Hash = [0; 32]);
}

impl<K: JobKey, V: Clone + Serialize, const ROWS: usize> JobRows for Table<K, V, ROWS> {
    fn take(&mut self, table: &'static str, job: JobId, out: &mut RetiredRows) {
        let first = K::first(job);
        if self.is_empty() {
            return;
        }
        if K::IS_ID {
            return out.one(table, self.remove(&first).map(|row| (first, row)));
        }
        let rows = std::iter::from_fn(|| {
            let key = *self.range(first..).next().filter(|(key, _)| key.job() == job)?.0;
            Some((key, self.remove(&key)?))
        });
        out.many(table, rows);
    }

    fn jobs(&self) -> Vec<JobId> {
        if self.is_empty() {
            return Vec::new();
        }
        self.iter().map(|(key, _)| key.job()).collect()
    }
}
