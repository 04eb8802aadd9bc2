//! The files and batches of a running server, which are kept in memory, and by a gateway also on disk. The store decides what is
//! accepted and records results. `http::batch_runner` computes those results.

mod batch;
mod disk;
mod file;
pub(crate) mod quota;

use crate::{
    error::{ApiError, ApiResult, excerpt},
    limits::{BATCHES_KEPT_MAX, BATCHES_UNFINISHED_MAX, FILES_MAX, STORED_BYTES_MAX},
    records::RecordDirectory,
    request::{
        batch::{BatchRequest, Repetition},
        list::ListQuery,
    },
};
use batch::{Batch, Ending};
use bytes::Bytes;
use disk::BatchDisk;
use file::{INPUT_PURPOSE, OUTPUT_PURPOSE, StoredFile};
use quota::{ChargedBytes, Quota};
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};
use tokio::sync::oneshot;

pub(crate) use batch::LineResult;

const FILE_PREFIX: &str = "file-";

/// The storage behind `/v1/files` and `/v1/batches`. Clones share their contents, so the caller of
/// [`crate::serve`] can keep one and save the results after the server has stopped.
#[derive(Clone)]
pub struct BatchStore {
    quota: Quota,
    tables: Arc<Mutex<Tables>>,
}

/// The files and batches by id. Ids sort in the order of creation, so a list can be continued after
/// an id whose object has been deleted meanwhile.
#[derive(Default)]
struct Tables {
    files: BTreeMap<String, StoredFile>,
    batches: BTreeMap<String, Batch>,
    ids_issued: u64,
    disk: BatchDisk,
    /// The batches that a restart has interrupted, until they run again.
    interrupted: Vec<BatchJob>,
}

/// A new batch whose requests have to be run.
pub(crate) struct BatchJob {
    pub(crate) id: String,
    pub(crate) endpoint: &'static str,
    pub(crate) input: Bytes,
    /// The positions of the requests that were answered before a restart.
    pub(crate) answered: BTreeSet<usize>,
    /// The channel closes when the batch ends, for example because it is cancelled.
    pub(crate) ended: oneshot::Receiver<()>,
}

impl Default for BatchStore {
    fn default() -> Self {
        Self::with_capacity(STORED_BYTES_MAX)
    }
}

impl BatchStore {
    pub(crate) fn with_capacity(bytes: usize) -> Self {
        Self { quota: Quota::new(bytes), tables: Arc::default() }
    }

    /// Opens the files and batches in a directory, to which all changes are written too.
    pub(crate) fn open(directory: RecordDirectory, now: i64) -> Self {
        let (store, disk) = (Self::default(), BatchDisk(Some(directory)));
        let (mut tables, ids) = (store.lock(), disk.recover());
        for id in &ids {
            let number = id
                .split_once(['-', '_'])
                .and_then(|(_, rest)| u64::from_str_radix(rest.get(..10)?, 16).ok());
            tables.ids_issued = tables.ids_issued.max(number.unwrap_or(0));
            if id.starts_with(FILE_PREFIX) {
                tables
                    .files
                    .extend(disk.load_file(id, &store.quota).map(|file| (id.clone(), file)));
            } else {
                tables.batches.extend(disk.load_batch(id).map(|batch| (id.clone(), batch)));
            }
        }
        tables.disk = disk;
        ids.iter().for_each(|id| tables.resume(id, &store.quota, now));
        drop(tables);
        store
    }

    pub(crate) fn take_interrupted(&self) -> Vec<BatchJob> {
        std::mem::take(&mut self.lock().interrupted)
    }

    pub(crate) fn cancel_all(&self, now: i64) {
        let mut tables = self.lock();
        for id in tables.batches.keys().cloned().collect::<Vec<_>>() {
            tables.end_batch(&id, Ending::Cancelled, now);
        }
    }

    /// Cancels the unfinished batches, and returns the name and the contents of every result file
    /// that no client has requested or deleted.
    #[must_use]
    pub fn close(&self) -> Vec<(String, impl AsRef<[u8]> + use<>)> {
        // No client can see the time of this cancellation.
        self.cancel_all(0);
        let tables = self.lock();
        let is_unread = |file: &&StoredFile| file.purpose == OUTPUT_PURPOSE && !file.is_requested;
        let unread = tables.files.values().filter(is_unread);
        unread.map(|file| (file.name.clone(), file.content.clone())).collect()
    }

    /// Returns an empty buffer whose contents count towards the limit on stored bytes.
    pub(crate) fn buffer(&self) -> ChargedBytes {
        self.quota.buffer()
    }

    /// Stores an uploaded file, and returns its `file` object. `nonce` keeps its id from being
    /// valid on another server.
    pub(crate) fn add_file(
        &self,
        (name, content): (String, ChargedBytes),
        nonce: &str,
        now: i64,
    ) -> ApiResult<Value> {
        let mut tables = self.lock();
        tables.check_file_count()?;
        let (id, file) = (
            tables.next_id(FILE_PREFIX, nonce),
            StoredFile::new(name, INPUT_PURPOSE, content, now),
        );
        tables.disk.save_file(&id, &file).map_err(ApiError::not_saved)?;
        Ok(tables.files.entry(id.clone()).or_insert(file).describe(&id))
    }

    pub(crate) fn describe_file(&self, id: &str) -> ApiResult<Value> {
        Ok(self.lock().file(id)?.describe(id))
    }

    pub(crate) fn list_files(&self, query: &ListQuery) -> Value {
        let tables = self.lock();
        let is_wanted =
            |file: &StoredFile| query.purpose.as_ref().is_none_or(|wanted| wanted == file.purpose);
        page(tables.files.iter().filter(|(_, file)| is_wanted(file)), query, StoredFile::describe)
    }

    pub(crate) fn file_content(&self, id: &str) -> ApiResult<Bytes> {
        let mut tables = self.lock();
        let file = tables.file(id)?;
        file.is_requested = true;
        Ok(file.content.clone())
    }

    /// Deletes a file. A batch that was created from the file keeps its own reference to the
    /// contents.
    pub(crate) fn delete_file(&self, id: &str) -> ApiResult<Value> {
        let mut tables = self.lock();
        tables.file(id)?;
        tables.disk.remove(id).map_err(ApiError::not_saved)?;
        tables.files.remove(id);
        Ok(json!({ "id": id, "object": "file", "deleted": true }))
    }

    /// Returns the `batch` object for a request, with the job to run unless the request repeats an
    /// earlier one.
    pub(crate) fn create_batch(
        &self,
        (request, repetition): (BatchRequest, Repetition),
        nonce: &str,
        now: i64,
    ) -> ApiResult<(Value, Option<BatchJob>)> {
        let mut tables = self.lock();
        // A repetition is recognised first, so that it succeeds even if the input file has been
        // deleted or a limit has been reached since the first request.
        for (id, batch) in tables.batches.iter().rev() {
            if batch.is_repeated_by(&request, &repetition, now)? {
                return Ok((batch.describe(id), None));
            }
        }
        let file = tables.file(&request.input_file_id);
        let file =
            file.map_err(|error| ApiError { param: Some("input_file_id".into()), ..error })?;
        if file.purpose != INPUT_PURPOSE {
            return Err(ApiError::invalid(
                "input_file_id",
                "must be a file with the purpose batch",
            ));
        }
        let input = file.content.clone();
        tables.check_file_count()?;
        tables.make_room_for_batch()?;

        let (id, endpoint) = (tables.next_id("batch_", nonce), request.endpoint);
        let mut batch = Batch::new((request, repetition), nonce, now);
        let saved = tables.disk.save_input(&id, (&batch.request.input_file_id, &input));
        saved.and_then(|()| tables.disk.save_batch(&id, &batch)).map_err(ApiError::not_saved)?;
        let (description, ended) = (batch.describe(&id), batch.start(&self.quota));
        tables.batches.insert(id.clone(), batch);
        Ok((description, Some(BatchJob { id, endpoint, input, answered: BTreeSet::new(), ended })))
    }

    pub(crate) fn describe_batch(&self, id: &str) -> ApiResult<Value> {
        Ok(self.lock().batch(id)?.describe(id))
    }

    pub(crate) fn list_batches(&self, query: &ListQuery) -> Value {
        page(self.lock().batches.iter(), query, Batch::describe)
    }

    /// Cancels a batch. Cancelling it again succeeds, because a client may retry this request too.
    pub(crate) fn cancel_batch(&self, id: &str, now: i64) -> ApiResult<Value> {
        let mut tables = self.lock();
        tables.end_batch(id, Ending::Cancelled, now);
        let batch = tables.batch(id)?;
        if !batch.is_cancelled() {
            let message = format!("The batch has {}, so it cannot be cancelled.", batch.status());
            return Err(ApiError::new(409, "batch_not_cancellable", message));
        }
        Ok(batch.describe(id))
    }

    /// Records the number of a batch's requests, once its input file has been read.
    pub(crate) fn begin_batch(&self, id: &str, requests: usize, now: i64) {
        let tables = &mut *self.lock();
        if let Some(batch) = tables.batches.get_mut(id).filter(|batch| !batch.has_ended()) {
            batch.begin(requests, now);
            tables.disk.save_batch(id, batch).ok();
        }
    }

    /// Ends a batch that cannot continue. Its results so far are kept.
    pub(crate) fn fail_batch(&self, id: &str, error: &ApiError, now: i64) {
        self.lock().end_batch(id, error.into(), now);
    }

    /// Records the result of one request. The batch ends with its last result, or with the first
    /// result for which the storage has no room.
    pub(crate) fn record(&self, id: &str, result: LineResult, now: i64) {
        let mut tables = self.lock();
        if tables.batch(id).is_ok_and(|batch| !batch.has_ended()) {
            // A result that is only in memory is computed again after a restart.
            tables.disk.append_result(id, &result).ok();
        }
        if let Some(ending) = tables.batch(id).ok().and_then(|batch| batch.record(result)) {
            tables.end_batch(id, ending, now);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Tables> {
        self.tables.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The contents are omitted, so that prompts cannot reach a log.
impl fmt::Debug for BatchStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("BatchStore")
    }
}

impl Tables {
    fn file(&mut self, id: &str) -> ApiResult<&mut StoredFile> {
        self.files.get_mut(id).ok_or_else(|| not_found("file", "file_not_found", id))
    }

    fn batch(&mut self, id: &str) -> ApiResult<&mut Batch> {
        self.batches.get_mut(id).ok_or_else(|| not_found("batch", "batch_not_found", id))
    }

    fn next_id(&mut self, prefix: &str, nonce: &str) -> String {
        self.ids_issued += 1;
        format!("{prefix}{:010x}{nonce}", self.ids_issued)
    }

    /// Restores the results of a batch that a restart has interrupted, and queues its other requests.
    fn resume(&mut self, id: &str, quota: &Quota, now: i64) {
        let Some(batch) = self.batches.get_mut(id).filter(|batch| !batch.has_ended()) else {
            return;
        };
        let (ended, mut answered) = (batch.start(quota), BTreeSet::new());
        // The number of requests is unknown if the disk was full when the batch began.
        let results =
            if batch.status() == "validating" { Vec::new() } else { self.disk.load_results(id) };
        let ending = results
            .into_iter()
            .filter(|result| answered.insert(result.index))
            .find_map(|result| batch.record(result));
        let shared = self.files.get(&batch.request.input_file_id).map(|file| file.content.clone());
        let input = shared
            .or_else(|| self.disk.load_bytes(&format!("{id}.input"), quota).map(Bytes::from_owner));
        match (ending, input) {
            (None, Some(input)) => {
                let endpoint = batch.request.endpoint;
                self.interrupted.push(BatchJob {
                    id: id.to_owned(),
                    endpoint,
                    input,
                    answered,
                    ended,
                });
            }
            (Some(ending), _) => self.end_batch(id, ending, now),
            (None, None) => {
                self.end_batch(id, (&ApiError::internal("its input file is lost")).into(), now)
            }
        }
    }

    /// Refuses uploads and new batches at the limit. The result files of an accepted batch are
    /// always stored, so the unfinished batches can exceed the limit by two files each.
    fn check_file_count(&self) -> ApiResult<()> {
        if self.files.len() >= FILES_MAX {
            let message = format!("The server stores at most {FILES_MAX} files. Delete some.");
            return Err(ApiError::new(413, "storage_full", message));
        }
        Ok(())
    }

    /// Forgets the oldest batch that has ended if the table is full. Its files remain.
    fn make_room_for_batch(&mut self) -> ApiResult<()> {
        let unfinished = self.batches.values().filter(|batch| !batch.has_ended()).count();
        if unfinished >= BATCHES_UNFINISHED_MAX {
            let message = format!(
                "The server has {unfinished} unfinished batches, which is its limit. Wait for one \
                 of them, or cancel one."
            );
            return Err(ApiError::new(429, "too_many_batches", message));
        }
        if self.batches.len() >= BATCHES_KEPT_MAX
            && let Some((oldest, _)) = self.batches.iter().find(|(_, batch)| batch.has_ended())
        {
            self.disk.remove(oldest).map_err(ApiError::not_saved)?;
            self.batches.remove(&oldest.clone());
        }
        Ok(())
    }

    /// Ends a batch unless it has ended already, and turns its results into files.
    fn end_batch(&mut self, id: &str, ending: Ending, now: i64) {
        if self.batches.get(id).is_none_or(Batch::has_ended) {
            return;
        }
        let Some(mut batch) = self.batches.remove(id) else { return };
        let mut created = Vec::new();
        batch.end(ending, now, |kind, content, nonce| {
            let file = StoredFile::new(format!("{id}_{kind}.jsonl"), OUTPUT_PURPOSE, content, now);
            let id = self.next_id(FILE_PREFIX, nonce);
            self.files.insert(id.clone(), file);
            created.push(id.clone());
            id
        });
        // If the disk is full, it keeps the unfinished batch with its results, and a restart ends it again.
        let saved =
            created.iter().try_for_each(|file| self.disk.save_file(file, &self.files[file]));
        if saved.and_then(|()| self.disk.save_batch(id, &batch)).is_err() {
            created.iter().for_each(|file| drop(self.disk.remove(file)));
        }
        self.batches.insert(id.to_owned(), batch);
    }
}

/// Returns a `list` object with one page of objects, which are given in the order of their ids.
fn page<'a, T: 'a>(
    objects: impl Iterator<Item = (&'a String, &'a T)>,
    query: &ListQuery,
    describe: fn(&T, &str) -> Value,
) -> Value {
    let follows = |id: &String| {
        let follows = |after: &String| if query.is_ascending { id > after } else { id < after };
        query.after.as_ref().is_none_or(follows)
    };
    let mut objects: Vec<_> = objects.filter(|(id, _)| follows(id)).collect();
    if !query.is_ascending {
        objects.reverse();
    }
    let has_more = objects.len() > query.limit;
    objects.truncate(query.limit);
    json!({
        "object": "list",
        "data": objects.iter().map(|(id, object)| describe(object, id)).collect::<Value>(),
        "first_id": objects.first().map(|(id, _)| id),
        "last_id": objects.last().map(|(id, _)| id),
        "has_more": has_more,
    })
}

fn not_found(kind: &str, code: &'static str, id: &str) -> ApiError {
    let message = format!(
        "This server has no {kind} with the id `{}`. Files and batches belong to the key that \
         created them, and `serve` keeps them only until it stops.",
        excerpt(id)
    );
    ApiError::new(404, code, message)
}
