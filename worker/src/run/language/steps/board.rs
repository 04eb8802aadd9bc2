//! The state that the link, the foreground thread and the background thread of a lease share.

use super::files::StepFiles;
use crate::{agent::Check, run::failure::Failure, throttle::Pacer};
use matrixai_devices::DeviceError;
use matrixai_encryption::Cipher;
use matrixai_gradients::{BLOCK_VALUES, BlockCodec, block_count, gradient_hash};
use matrixai_kernels::Stopped;
use matrixai_proto::v1::{self, member_message::Kind};
use matrixai_protocol::Hash;
use matrixai_protocol::{
    spec::TrainingSpec,
    steps::{ShareRecord, StepRecord, gradient_limit},
};
use matrixai_training::Context;
use prost::Message as _;
use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::sync::{mpsc, oneshot, watch};

/// The reason why a member has stopped following the steps.
#[derive(Debug)]
pub(super) enum Interruption {
    /// The aggregator cannot continue this member's steps.
    Diverged,
    /// The aggregator has broken the protocol in this way.
    BadAggregator(&'static str),
    Failed(Failure),
}

impl From<Failure> for Interruption {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

impl From<DeviceError> for Interruption {
    fn from(error: DeviceError) -> Self {
        Self::Failed(error.into())
    }
}

impl From<Stopped> for Interruption {
    fn from(Stopped: Stopped) -> Self {
        Self::Failed(Failure::Stopped)
    }
}

/// A check that waits for the background thread.
#[derive(Debug)]
pub(super) struct CheckRequest {
    pub(super) task: Check,
    pub(super) reply: oneshot::Sender<Result<v1::SharesChecked, Failure>>,
}

/// The stream to the aggregator.
#[derive(Debug)]
pub(super) struct Connection {
    /// A number that differs for each stream. A share cannot continue on another stream.
    pub(super) number: u64,
    pub(super) sender: mpsc::UnboundedSender<v1::MemberMessage>,
    /// The newest deal on this stream.
    pub(super) deal: Option<v1::ExampleDeal>,
    /// The newest of the buyer's rewards on this stream.
    pub(super) rewards: Option<v1::GroupRewards>,
}

#[derive(Debug, Default)]
pub(super) struct BoardState {
    pub(super) connection: Option<Connection>,
    /// The records of the steps whose totals are on disk.
    pub(super) records: BTreeMap<u32, StepRecord>,
    /// The aggregators' signatures on those steps.
    pub(super) signatures: BTreeMap<u32, v1::StepSignature>,
    /// The first step whose total has not arrived.
    pub(super) next_step: u32,
    /// The shares that this member has sent in each step.
    pub(super) sent: BTreeMap<u32, Vec<ShareRecord>>,
    /// The encrypted blocks of those shares in the current step, by their sums. The aggregator does not send them back.
    pub(super) sent_blocks: BTreeMap<Hash, Vec<Vec<u8>>>,
    /// The checkpoints that have been written but not evaluated, oldest first.
    pub(super) unevaluated: VecDeque<u32>,
    pub(super) checks: VecDeque<CheckRequest>,
    /// The work that is left of the background thread's current task, in training tokens.
    pub(super) background_tokens: u64,
    /// Whether the foreground thread is waiting, which lets the background thread run.
    pub(super) foreground_waits: bool,
    /// The CPU time that has not been reported yet, in microseconds.
    pub(super) cpu_us: u64,
    pub(super) closed: bool,
}

#[derive(Debug)]
pub(in crate::run::language) struct Board {
    pub(super) context: Arc<Context>,
    /// This machine's id.
    pub(super) machine: [u8; 20],
    /// The fencing token of the lease.
    pub(super) attempt: u32,
    /// The checkpoint from which the member started.
    pub(super) first_round: u32,
    pub(super) files: StepFiles,
    /// The job's key, which is empty unless the job is encrypted.
    pub(super) cipher: Cipher,
    /// The first step that the foreground thread has not applied.
    pub(super) applied: watch::Sender<u32>,
    state: Mutex<BoardState>,
    changed: Condvar,
}

/// A guard that keeps a board available for checks. Dropping it stops the board's threads.
#[derive(Debug)]
pub(super) struct OpenBoard<'a> {
    board: &'a Arc<Board>,
    registry: &'a watch::Sender<Option<Arc<Board>>>,
}

impl Drop for OpenBoard<'_> {
    fn drop(&mut self) {
        self.registry
            .send_if_modified(|open| open.take_if(|open| Arc::ptr_eq(open, self.board)).is_some());
        self.board.update(|state| {
            state.closed = true;
            state.checks.clear();
        });
    }
}

impl BoardState {
    /// Sends a message if the stream with this number is still open.
    pub(super) fn send(&self, connection: u64, kind: Kind) {
        if let Some(open) = self.connection.as_ref().filter(|open| open.number == connection) {
            open.sender.send(v1::MemberMessage { kind: Some(kind) }).ok();
        }
    }
}

impl Board {
    pub(super) fn new(
        context: Arc<Context>,
        (machine, attempt): ([u8; 20], u32),
        first_round: u32,
        (files, cipher): (StepFiles, Cipher),
    ) -> Self {
        let next_step = context.spec.steps_before(first_round);
        Self {
            context,
            machine,
            attempt,
            first_round,
            files,
            cipher,
            applied: watch::Sender::new(next_step),
            state: Mutex::new(BoardState { next_step, ..BoardState::default() }),
            changed: Condvar::new(),
        }
    }

    pub(super) fn spec(&self) -> &TrainingSpec {
        &self.context.spec
    }

    /// Publishes the board in `registry`, through which checks find it.
    pub(super) fn open<'a>(
        self: &'a Arc<Self>,
        registry: &'a watch::Sender<Option<Arc<Self>>>,
    ) -> OpenBoard<'a> {
        registry.send_replace(Some(Arc::clone(self)));
        OpenBoard { board: self, registry }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, BoardState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the state, and wakes the threads that wait for it.
    pub(super) fn update<T>(&self, change: impl FnOnce(&mut BoardState) -> T) -> T {
        let result = change(&mut self.lock());
        self.changed.notify_all();
        result
    }

    /// Blocks a compute thread until `ready` returns a value. Meanwhile, the thread leaves its part
    /// of the CPU limit to the other one.
    pub(super) fn wait<T>(
        &self,
        pacer: &mut Pacer<'_>,
        mut ready: impl FnMut(&mut BoardState) -> Option<T>,
    ) -> Result<T, Stopped> {
        let mut poll = |state: &mut BoardState| {
            if state.closed { Some(Err(Stopped)) } else { ready(state).map(Ok) }
        };
        let mut state = self.lock();
        state.cpu_us += pacer.take_cpu_us();
        if let Some(result) = poll(&mut state) {
            return result;
        }
        // `ready` may have changed the state.
        self.changed.notify_all();
        pacer.suspended(|| {
            loop {
                state = self.changed.wait(state).unwrap_or_else(PoisonError::into_inner);
                if let Some(result) = poll(&mut state) {
                    drop(state);
                    return result;
                }
            }
        })
    }

    /// Blocks until `ready` returns a value, or until the time has passed.
    pub(super) fn wait_at_most<T>(
        &self,
        time: Duration,
        ready: impl Fn(&BoardState) -> Option<T>,
    ) -> Option<T> {
        let waited =
            self.changed.wait_timeout_while(self.lock(), time, |state| ready(state).is_none());
        ready(&waited.unwrap_or_else(PoisonError::into_inner).0)
    }

    /// Queues a check. A closed board drops it.
    pub(super) fn request_check(&self, request: CheckRequest) {
        self.update(|state| {
            if !state.closed {
                state.checks.push_back(request);
            }
        });
    }

    /// Returns whether this board belongs to a job, and has all steps of one of its segments.
    pub(in crate::run::language) fn has_segment(&self, job: [u8; 20], segment: u32) -> bool {
        let state = self.lock();
        self.context.job == job
            && self.spec().steps_of(segment).all(|step| state.records.contains_key(&step))
    }

    /// Returns the `StepRecords` of a segment.
    pub(in crate::run::language) fn encoded_records(&self, segment: u32) -> Option<Vec<u8>> {
        let state = self.lock();
        let encode =
            |step| Some(v1::CompletedStep::from(state.records.get(&step)?).encode_to_vec());
        let records = self.spec().steps_of(segment).map(encode).collect::<Option<_>>()?;
        Some(v1::StepRecords { records }.encode_to_vec())
    }

    /// Returns the total of a step as little-endian i32, unless its file is missing or damaged.
    pub(in crate::run::language) fn encoded_total(&self, step: u32) -> Option<Vec<u8>> {
        let record = self.lock().records.get(&step)?.clone();
        let mut total = vec![0; self.spec().parameters() as usize];
        let is_intact = self.load_total(&record, &mut BlockCodec::default(), &mut total).ok()?;
        is_intact.then(|| total.into_iter().flat_map(i32::to_le_bytes).collect())
    }

    /// Decodes the total of a step into `total`. Returns whether it is the one in the step's
    /// record.
    pub(super) fn load_total(
        &self,
        record: &StepRecord,
        codec: &mut BlockCodec,
        total: &mut [i32],
    ) -> Result<bool, Failure> {
        let blocks = self.files.read_total(record.step)?;
        if self.cipher.has_key() {
            return Ok(self.add_shares(record, blocks, codec, total).is_some());
        }
        let limit = self.spec().batch * gradient_limit(self.spec().batch).cast_unsigned();
        let is_complete = blocks.len() == block_count(total.len());
        let decoded = blocks.iter().zip(total.chunks_mut(BLOCK_VALUES));
        let hashes: Result<Vec<_>, _> =
            decoded.map(|(coded, block)| codec.decode(coded, limit, block)).collect();
        Ok(is_complete && hashes.is_ok_and(|hashes| gradient_hash(&hashes) == record.total))
    }
}
