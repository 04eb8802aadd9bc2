//! Tasks' records on their way to the coordinators. To store one takes as long as to store thousands, so those of small leases go
//! together: while some are being stored, others gather.

use super::super::{Failure, Job, hash};
use crate::agent::Array;
use matrixai_proto::v1::{TaskRecord, TaskRecords};
use matrixai_protocol::{Hash, array::Vault};
use prost::Message as _;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::OnceCell;

/// Records that are stored by themselves, bytes.
const ALONE_BYTES: usize = 64 << 10;

/// Where records gather.
#[derive(Debug, Default)]
pub(crate) struct Recorder {
    gathering: Mutex<Option<Arc<Batch>>>,
    /// Held while a batch is stored.
    turn: tokio::sync::Mutex<()>,
}

/// Records that share an artifact: those of one account's arrays that have the same readers, since whoever has one of them can read all.
#[derive(Debug)]
struct Batch {
    readers: ([u8; 20], Option<Vault>),
    tasks: Mutex<Vec<TaskRecord>>,
    stored: OnceCell<Hash>,
}

impl Recorder {
    /// Stores records with a quorum of coordinators; answers the hash of the artifact that has them.
    pub(super) async fn store(&self, job: &Job, array: &Array, tasks: Vec<TaskRecord>) -> Result<Hash, Failure> {
        if tasks.iter().map(prost::Message::encoded_len).sum::<usize>() >= ALONE_BYTES {
            return put(job, tasks).await;
        }
        let batch = self.gather(array, tasks);
        // Whoever comes first stores it for all; should that one be cancelled, another does.
        let stored = batch.stored.get_or_try_init(|| async {
            let _turn = self.turn.lock().await;
            self.close(&batch);
            let tasks = batch.tasks.lock().unwrap_or_else(PoisonError::into_inner).clone();
            put(job, tasks).await
        });
        stored.await.copied()
    }

    fn gather(&self, array: &Array, tasks: Vec<TaskRecord>) -> Arc<Batch> {
        let mut gathering = self.gathering.lock().unwrap_or_else(PoisonError::into_inner);
        let readers = (array.owner, array.private_vault());
        let open = gathering.take().filter(|batch| batch.readers == readers);
        let batch =
            open.unwrap_or_else(|| Arc::new(Batch { readers, tasks: Mutex::default(), stored: OnceCell::new() }));
        let tasks = tasks.into_iter().map(|task| TaskRecord { job: array.job.to_vec(), ..task });
        batch.tasks.lock().unwrap_or_else(PoisonError::into_inner).extend(tasks);
        *gathering = Some(Arc::clone(&batch));
        batch
    }

    /// Nothing more comes into this batch.
    fn close(&self, batch: &Arc<Batch>) {
        let mut gathering = self.gathering.lock().unwrap_or_else(PoisonError::into_inner);
        if gathering.as_ref().is_some_and(|open| Arc::ptr_eq(open, batch)) {
            *gathering = None;
        }
    }
}

async fn put(job: &Job, tasks: Vec<TaskRecord>) -> Result<Hash, Failure> {
    let (hash, records) = hash(TaskRecords { tasks }.encode_to_vec()).await;
    job.store(&hash, records).await?;
    Ok(hash)
}
