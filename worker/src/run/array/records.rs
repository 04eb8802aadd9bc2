//! Uploads task records to the coordinators. Storing one record takes as long as storing thousands,
//! so the records of small leases are batched while an earlier batch is being stored (group
//! commit).

use crate::{
    agent::Array,
    artifacts::{Artifacts, blocking},
    run::failure::Failure,
};
use matrixai_encryption::Cipher;
use matrixai_proto::v1::{TaskRecord, TaskRecords};
use matrixai_protocol::{Hash, array::Vault, sha256};
use prost::Message as _;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::OnceCell;

/// Records of at least this total size in bytes are stored without batching.
const UNBATCHED_BYTES: usize = 64 << 10;

/// Batches task records for upload.
#[derive(Debug, Default)]
pub(crate) struct Recorder {
    open_batch: Mutex<Option<Arc<Batch>>>,
    /// The lock that is held while a batch of task records is being uploaded.
    upload_lock: tokio::sync::Mutex<()>,
}

/// Records that share an artifact. They belong to one account's jobs with the same readers, since
/// access to the artifact reveals all of them.
#[derive(Debug)]
struct Batch {
    readers: ([u8; 20], Option<Vault>),
    tasks: Mutex<Vec<TaskRecord>>,
    stored: OnceCell<Hash>,
}

impl Recorder {
    /// Stores records with a quorum of coordinators, and returns the hash of the artifact that
    /// contains them.
    pub(super) async fn store(
        &self,
        (artifacts, cipher): (&Artifacts, &Cipher),
        array: &Array,
        tasks: Vec<TaskRecord>,
    ) -> Result<Hash, Failure> {
        // The records of a model are encrypted as a whole, like all of its artifacts.
        let cipher = if artifacts.mask().has_key() { &Cipher::default() } else { cipher };
        let tasks: Vec<_> =
            tasks.into_iter().map(|task| cipher.encrypt_record(&array.job, task)).collect();
        if array.verified {
            // The ledger shows this hash, so another job of the same account could read a cached copy.
            let (hash, records) = encode(tasks).await;
            return artifacts.send(&hash, records).await.map(|()| hash).map_err(Failure::internal);
        }
        if tasks.iter().map(prost::Message::encoded_len).sum::<usize>() >= UNBATCHED_BYTES {
            return put(artifacts, tasks).await;
        }
        let batch = self.gather(array, tasks);
        // The first caller stores the batch for everyone. If it is cancelled, another caller takes
        // over.
        let stored = batch.stored.get_or_try_init(|| async {
            let _guard = self.upload_lock.lock().await;
            self.close(&batch);
            let tasks = batch.tasks.lock().unwrap_or_else(PoisonError::into_inner).clone();
            put(artifacts, tasks).await
        });
        stored.await.copied()
    }

    fn gather(&self, array: &Array, tasks: Vec<TaskRecord>) -> Arc<Batch> {
        let mut open_batch = self.open_batch.lock().unwrap_or_else(PoisonError::into_inner);
        let readers = (array.owner, array.private_vault());
        let open = open_batch.take().filter(|batch| batch.readers == readers);
        let batch = open.unwrap_or_else(|| {
            Arc::new(Batch { readers, tasks: Mutex::default(), stored: OnceCell::new() })
        });
        let tasks = tasks.into_iter().map(|task| TaskRecord { job: array.job.to_vec(), ..task });
        batch.tasks.lock().unwrap_or_else(PoisonError::into_inner).extend(tasks);
        *open_batch = Some(Arc::clone(&batch));
        batch
    }

    /// Closes a batch of task records, so that no further records are added to it.
    fn close(&self, batch: &Arc<Batch>) {
        let mut open_batch = self.open_batch.lock().unwrap_or_else(PoisonError::into_inner);
        if open_batch.as_ref().is_some_and(|open| Arc::ptr_eq(open, batch)) {
            *open_batch = None;
        }
    }
}

async fn put(artifacts: &Artifacts, tasks: Vec<TaskRecord>) -> Result<Hash, Failure> {
    let (hash, records) = encode(tasks).await;
    artifacts.put(&hash, records).await.map_err(Failure::internal)?;
    Ok(hash)
}

async fn encode(tasks: Vec<TaskRecord>) -> (Hash, Arc<[u8]>) {
    let records = TaskRecords { tasks }.encode_to_vec();
    blocking(move || (sha256(&[&records]), records.into())).await
}
