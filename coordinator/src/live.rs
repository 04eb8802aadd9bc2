//! Soft state for live displays and for requests to connected workers, which is neither replicated
//! nor persisted.

use matrixai_proto::v1::{
    CoordinatorMessage, Look, OutputPart, Seen, StreamAnswer, StreamOffer, TaskRecord,
    coordinator_message::Kind,
};
use matrixai_state::ids::{JobId, MachineId};
use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};
use tokio::sync::{mpsc, oneshot};
use tonic::Status;

/// The maximum number of machines whose progress is tracked. Further machines are ignored, since
/// nothing depends on it.
const PROGRESS_MAX: usize = 10_000;

/// The maximum length, in characters, of a worker's report about its container support.
const REPORT_CHARS_MAX: usize = 1_000;

/// The maximum number of outstanding requests of one kind to workers.
const REQUESTS_MAX: usize = 1_024;

/// The channel for sending messages to a worker. Messages are boxed because a channel preallocates
/// space for many, even when it is empty.
pub(crate) type WorkerSender = mpsc::Sender<Box<Result<CoordinatorMessage, Status>>>;

/// The requests of one kind that workers have not answered yet.
#[derive(Debug, Default)]
struct OpenRequests<Answer> {
    last: u64,
    open: BTreeMap<u64, (MachineId, oneshot::Sender<Answer>)>,
}

impl<Answer> OpenRequests<Answer> {
    /// Sends a machine the message that `request` makes from the request's number. Returns `None`
    /// if it cannot be queued.
    fn send(
        &mut self,
        machine: MachineId,
        worker: &WorkerSender,
        request: impl FnOnce(u64) -> Kind,
    ) -> Option<oneshot::Receiver<Answer>> {
        // Requests whose caller has stopped waiting are dropped.
        self.open.retain(|_, (_, sender)| !sender.is_closed());
        if self.open.len() >= REQUESTS_MAX {
            return None;
        }
        let (sender, answer) = oneshot::channel();
        self.last += 1;
        self.open.insert(self.last, (machine, sender));
        let message = CoordinatorMessage { kind: Some(request(self.last)) };
        worker.try_send(Box::new(Ok(message))).ok().map(|()| answer)
    }

    /// Delivers an answer, if it comes from the machine that was asked.
    fn deliver(&mut self, machine: MachineId, number: u64, answer: Answer) {
        if self.open.get(&number).is_some_and(|(asked, _)| *asked == machine)
            && let Some((_, sender)) = self.open.remove(&number)
        {
            // A send error is ignored because the caller may have stopped waiting.
            sender.send(answer).ok();
        }
    }
}

/// A worker's latest progress report for its current assignment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TaskProgress {
    /// The key of the assignment.
    pub(crate) key: String,
    /// The fraction of the assignment that the worker has completed, in millionths.
    pub(crate) done_e6: u32,
}

/// The progress of locally connected machines, and the time of the last message from each
/// coordinator.
#[derive(Debug, Default)]
pub(crate) struct LiveState {
    progress: Mutex<BTreeMap<MachineId, TaskProgress>>,
    container_reports: Mutex<BTreeMap<MachineId, String>>,
    heard_from: Mutex<BTreeMap<u64, Instant>>,
    senders: Mutex<BTreeMap<MachineId, WorkerSender>>,
    output_requests: Mutex<OpenRequests<Option<TaskRecord>>>,
    stream_offers: Mutex<OpenRequests<StreamAnswer>>,
}

impl LiveState {
    /// Records a machine's progress; `None` clears it.
    pub(crate) fn set_progress(&self, machine: MachineId, progress: Option<TaskProgress>) {
        let mut all = lock(&self.progress);
        match progress {
            Some(progress) if all.len() < PROGRESS_MAX || all.contains_key(&machine) => {
                all.insert(machine, progress);
            }
            Some(_) => {}
            None => {
                all.remove(&machine);
            }
        }
    }

    /// Returns a machine's progress, if its session is on this coordinator.
    pub(crate) fn progress(&self, machine: MachineId) -> Option<TaskProgress> {
        lock(&self.progress).get(&machine).cloned()
    }

    /// Records why a machine's worker cannot run containers; `None` clears it. The text is
    /// untrusted and is shown in terminals, so it is truncated and stripped of control characters
    /// and bidirectional overrides.
    pub(crate) fn set_container_report(&self, machine: MachineId, report: Option<&[u8]>) {
        let is_plain = |c: &char| {
            !c.is_control() && !matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
        };
        let mut all = lock(&self.container_reports);
        all.remove(&machine);
        if let Some(report) = report.filter(|_| all.len() < PROGRESS_MAX) {
            all.insert(
                machine,
                String::from_utf8_lossy(report)
                    .chars()
                    .filter(is_plain)
                    .take(REPORT_CHARS_MAX)
                    .collect(),
            );
        }
    }

    /// Returns the reason that a machine cannot run containers, if its session is on this
    /// coordinator.
    pub(crate) fn container_report(&self, machine: MachineId) -> Option<String> {
        lock(&self.container_reports).get(&machine).cloned()
    }

    /// Registers a machine's session on this coordinator.
    pub(crate) fn connected(&self, machine: MachineId, worker: &WorkerSender) {
        lock(&self.senders).insert(machine, worker.clone());
    }

    /// Unregisters a session, unless a newer session of the same machine has replaced it.
    pub(crate) fn disconnected(&self, machine: MachineId, worker: &WorkerSender) {
        let mut senders = lock(&self.senders);
        if senders.get(&machine).is_some_and(|present| present.same_channel(worker)) {
            senders.remove(&machine);
            self.set_container_report(machine, None);
        }
    }

    /// Asks a machine for a task's output so far. Returns `None` if the machine has no session here
    /// or the request cannot be queued.
    pub(crate) fn request_output(
        &self,
        machine: MachineId,
        job: JobId,
        task: u64,
        part: Option<OutputPart>,
    ) -> Option<oneshot::Receiver<Option<TaskRecord>>> {
        let worker = lock(&self.senders).get(&machine).cloned()?;
        let look = |number| Kind::Look(Look { number, job: job.0.to_vec(), task, part });
        lock(&self.output_requests).send(machine, &worker, look)
    }

    /// Delivers a machine's reply to a task output request.
    pub(crate) fn on_output(&self, machine: MachineId, Seen { number, task }: Seen) {
        lock(&self.output_requests).deliver(machine, number, task);
    }

    /// Whether a machine's session is on this coordinator.
    pub(crate) fn is_connected(&self, machine: MachineId) -> bool {
        lock(&self.senders).contains_key(&machine)
    }

    /// Asks a machine to accept a link of a stream. Returns `None` if the machine has no session
    /// here or the offer cannot be queued.
    pub(crate) fn offer_stream(
        &self,
        machine: MachineId,
        offer: StreamOffer,
    ) -> Option<oneshot::Receiver<StreamAnswer>> {
        let worker = lock(&self.senders).get(&machine).cloned()?;
        let offer = |number| Kind::StreamOffer(StreamOffer { number, ..offer });
        lock(&self.stream_offers).send(machine, &worker, offer)
    }

    /// Delivers a machine's answer to the offer of a stream.
    pub(crate) fn on_stream_answer(&self, machine: MachineId, answer: StreamAnswer) {
        lock(&self.stream_offers).deliver(machine, answer.number, answer);
    }

    /// Records that a message has just arrived from a coordinator.
    pub(crate) fn heard_from(&self, node: u64) {
        lock(&self.heard_from).insert(node, Instant::now());
    }

    /// Returns the time since the last message from a coordinator, or `None` if there has been
    /// none.
    pub(crate) fn silence(&self, node: u64) -> Option<Duration> {
        lock(&self.heard_from).get(&node).map(Instant::elapsed)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
