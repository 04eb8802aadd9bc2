//! Dispatches the tasks of a lease to launchers, one launcher for each concurrently running task.

use super::{
    checkpoint::Checkpoints,
    cores::CoreAllocation,
    gang::LeaseNetwork,
    gpu_activity,
    gpu_pool::GpuAllocation,
    inputs::Inputs,
    launcher_pool::LauncherPool,
    outcome::succeeded,
    outputs::FinishedTask,
    pending::{PendingTasks, Remainder},
    prepared::PreparedJob,
    slot::{Launcher, LauncherResponse},
    stop::{PendingStop, StopListener},
    texts::{TaskInput, TaskParameters},
    trial::{Disclosure, Trial},
};
use crate::{
    agent::{Array, Event, ReturnChunks},
    convert,
    launcher::{
        INCOMPLETE, PREEMPTED, SIGNALLED, UNABLE, initial_record, is_machine_fault, not_started,
        wire::{LaunchRequest, StopRequest, TaskNotice},
    },
    run::{
        failure::Failure,
        job::{Job, PROGRAM},
    },
};
use futures::future::try_join_all;
use matrixai_proto::v1::{self, TaskRecord, command::Kind};
use matrixai_protocol::array::ResourceVariant;
use rustix::process::Signal;
use std::{
    io,
    pin::pin,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::{
    sync::{Notify, OwnedSemaphorePermit, mpsc},
    time::{Instant, timeout},
};

/// How long to wait for the worker's own stop signal after a task was terminated by SIGTERM.
const STOP_SIGNAL_WAIT: Duration = Duration::from_secs(1);
/// A task fails after this many launchers have died while it was their only task.
const LAUNCHER_CRASHES_MAX: u32 = 3;
/// The maximum number of lines for a task's log that wait to be sent to its launcher.
const NOTICES_MAX: usize = 16;

/// The dispatcher of a lease's tasks, and the channel for their records.
pub(super) struct TaskDispatcher<'a> {
    job: &'a Job,
    launchers: &'a LauncherPool,
    network: &'a LeaseNetwork,
    array: &'a Array,
    prepared: &'a PreparedJob,
    parameters: TaskParameters,
    inputs: Inputs,
    checkpoints: Checkpoints,
    pending: Arc<Mutex<PendingTasks>>,
    /// Notified when a launcher hands tasks back, and when no launcher has queued tasks any more.
    changed: Notify,
    /// Whether any launcher has become ready for this lease, so that the job's code may have run.
    has_run: AtomicBool,
    done: mpsc::Sender<FinishedTask>,
}

/// The base of the report numbers for individually returned tasks, which is above all other report
/// numbers.
const RETURNED_REPORT_BASE: u32 = 1 << 31;

/// The machine resources allocated to a task. They are released when this is dropped.
struct TaskAllocation {
    cores: CoreAllocation,
    gpus: GpuAllocation,
    _others:
        (Option<OwnedSemaphorePermit>, Option<OwnedSemaphorePermit>, Vec<OwnedSemaphorePermit>),
}

impl<'a> TaskDispatcher<'a> {
    pub(super) fn new(
        (job, launchers, network): (&'a Job, &'a LauncherPool, &'a LeaseNetwork),
        array: &'a Array,
        prepared: &'a PreparedJob,
        parameters: TaskParameters,
        inputs: Inputs,
        known: &[TaskRecord],
        done: mpsc::Sender<FinishedTask>,
    ) -> Self {
        // Dispatch one task at a time for a gang, whose tasks must not queue, and with checkpoints,
        // which are downloaded when a task starts.
        let alone = array.spec.gang
            || array.checkpoint.is_some()
            || array.volumes.iter().any(|of| of.writable);
        let mut pending = PendingTasks::for_lease(array, known);
        (pending.alone, pending.trial) = (alone, Trial::of(array));
        let pending = Arc::new(Mutex::new(pending));
        job.env.leases.begin(array, &pending);
        Self {
            job,
            launchers,
            network,
            array,
            prepared,
            parameters,
            inputs,
            checkpoints: Checkpoints::new(job, array, prepared),
            pending,
            changed: Notify::new(),
            has_run: AtomicBool::new(false),
            done,
        }
    }

    /// Runs all tasks and forwards their records. Returns the part of the lease that did not run.
    pub(super) async fn run(self) -> Result<Remainder, Failure> {
        let work_area = &self.job.env.work_area;
        if !work_area.suffices(&self.array.spec) {
            return Err(Failure::Internal(
                "this machine lacks the GPUs or resources that a task needs".to_owned(),
            ));
        }
        let variants = work_area.variants(&self.array.spec);
        let tasks =
            self.array.spec.chunks().tasks_of(self.array.first, self.array.end - self.array.first);
        let tasks = usize::try_from(tasks).unwrap_or(usize::MAX);
        try_join_all(variants.into_iter().take(tasks).map(|variant| self.run_slot(variant)))
            .await?;
        let pending = self.pending();
        Ok(match &pending.trial {
            _ if pending.must_return => Remainder::Stopped(pending.end),
            _ if pending.stop.is_set() => Remainder::None,
            Trial::Failed(reason) if pending.next < pending.end || !pending.retries.is_empty() => {
                Remainder::Failed(reason.clone())
            }
            Trial::Failed(_) | Trial::Open | Trial::Over => Remainder::None,
        })
    }

    /// Runs the lease's tasks on one launcher process until none is left.
    async fn run_slot(&self, variant: &ResourceVariant) -> Result<(), Failure> {
        let work_area = &self.job.env.work_area;
        let mut stop = self.pending().stop.listen();
        let allocation = tokio::select! {
            allocation = self.allocate(variant) => allocation,
            _ = stop.next() => return Ok(()),
        };
        let (mut launcher, mut queued): (Option<Launcher>, usize) = (None, 0);
        let (notifier, mut notices) = mpsc::channel(NOTICES_MAX);
        let (is_workspace, gpus) = (self.prepared.is_workspace(), allocation.gpus.indices());
        loop {
            while launcher
                .as_ref()
                .is_none_or(|launcher| launcher.has_capacity(self.pending().alone))
            {
                let Some(mut request) = self.next_request().await else { break };
                if let Some(reason) = self.inputs.blocked_reason(request.visible_index()) {
                    // Do not retry, because another attempt would fail in the same way.
                    self.forward(&request, not_started(initial_record(&request), &reason).into())
                        .await;
                    continue;
                }
                if let Some(reason) = &self.prepared.obstacle {
                    self.finish_attempt(
                        &request,
                        not_started(initial_record(&request), reason).into(),
                    )
                    .await;
                    continue;
                }
                (request.gpus, request.cores) = (Some(allocation.gpus.visible()), variant.cores);
                let to = match &mut launcher {
                    Some(launcher) => launcher,
                    none => {
                        let plan = self.prepared.container.as_ref();
                        let plan = plan.map(|plan| self.network.plan_for(request.index, plan));
                        let job = (self.array, self.prepared);
                        let started = self.launchers.take(work_area, job, plan, gpus).await;
                        let mut started = started.map_err(|error| self.cannot_start(error))?;
                        started.pin_to(&allocation.cores, self.array.spec.pinned);
                        none.insert(started)
                    }
                };
                let checkpoint = self
                    .checkpoints
                    .begin(request.index, request.stands_for.unwrap_or(request.index), &notifier)
                    .await?;
                if let Err(error) =
                    to.dispatch(request.clone(), work_area, &self.inputs, checkpoint).await
                {
                    if is_machine_fault(&error) || !to.home().is_dir() {
                        return Err(self.cannot_start(error));
                    }
                    self.finish_attempt(
                        &request,
                        not_started(
                            initial_record(&request),
                            &format!("cannot create the task's directory: {error}"),
                        )
                        .into(),
                    )
                    .await;
                }
            }
            self.update_queued(&mut queued, launcher.as_ref());
            self.return_handed_back().await;
            let Some(active) = &mut launcher else {
                if self.wait_for_more(&mut stop).await {
                    continue;
                }
                return Ok(());
            };
            let mut response = tokio::select! {
                response = active.next_response() => response,
                stop = stop.next() => {
                    active.stop(stop_request(stop));
                    continue;
                }
                Some(notice) = notices.recv(), if is_workspace => {
                    active.notify(notice);
                    continue;
                }
                () = gpu_activity::wait_for_work(gpus), if is_workspace && !gpus.is_empty() => {
                    active.notify(TaskNotice { is_busy: true, ..TaskNotice::default() });
                    continue;
                }
            };
            self.has_run.fetch_or(active.was_ready(), Ordering::Relaxed);
            match &mut response {
                LauncherResponse::Done(request, record) => {
                    self.checkpoints.end(request.index, record).await;
                }
                // The files of a workspace outlive its container, for example after an OOM kill.
                LauncherResponse::Exited(requests, _) if is_workspace => {
                    for request in requests {
                        self.checkpoints.end(request.index, &mut initial_record(request)).await;
                    }
                }
                _ => {}
            }
            match response {
                LauncherResponse::Done(_, record) if record.end == PREEMPTED => {}
                LauncherResponse::Done(_, record) if record.end == UNABLE => {
                    // The message starts with the program's name, which is removed for a private
                    // job.
                    let reason = String::from_utf8_lossy(&record.stderr);
                    let reason = reason
                        .rsplit_once(": ")
                        .filter(|_| self.is_private())
                        .map_or(&*reason, |(_, error)| error);
                    return Err(launch_failure(io::Error::other(reason.to_owned())));
                }
                LauncherResponse::Done(request, record) => {
                    // Whatever stops this worker may signal its programs too. The worker's own stop
                    // then arrives at about the same time.
                    if was_terminated(&record)
                        && !self.pending().stop.is_set()
                        && let Ok(stop) = timeout(STOP_SIGNAL_WAIT, stop.next()).await
                    {
                        active.stop(stop_request(stop));
                        if !stop.keep {
                            continue;
                        }
                    }
                    let names = (&self.array.program.outputs[..], self.prepared.collects_all);
                    // At this point only truncated standard input makes a task incomplete, and
                    // another attempt would not get more of it.
                    let is_final = self.prepared.stdin.is_some() && record.end == INCOMPLETE;
                    let finished =
                        FinishedTask::collect(work_area, active.home(), names, &request, *record)
                            .await;
                    if is_final {
                        self.forward(&request, finished).await;
                    } else {
                        self.finish_attempt(&request, finished).await;
                    }
                }
                LauncherResponse::HandedBack(request) => {
                    {
                        let mut pending = self.pending();
                        pending.hand_back(request.index, request.attempt);
                        pending.handed_back |= pending.steal_requested;
                    }
                    self.changed.notify_waiters();
                }
                LauncherResponse::Spent(requests) => {
                    launcher = None;
                    let mut pending = self.pending();
                    requests
                        .iter()
                        .rev()
                        .for_each(|request| pending.hand_back(request.index, request.attempt));
                }
                LauncherResponse::Exited(requests, error) => {
                    if !active.was_ready() {
                        return Err(self.cannot_start(error));
                    }
                    launcher = None;
                    self.handle_launcher_crash(requests, &mut stop).await;
                }
                LauncherResponse::Idle if self.wait_for_more(&mut stop).await => {}
                LauncherResponse::Idle => break,
            }
        }
        if let Some(launcher) = launcher.filter(|launcher| !launcher.is_stopped()) {
            self.launchers.park(self.array, launcher);
        }
        Ok(())
    }

    /// Returns the lease's failure when a launcher or its container does not start through this
    /// machine's fault.
    fn cannot_start(&self, error: io::Error) -> Failure {
        match &self.prepared.container {
            Some(plan) => plan.failure(&error),
            // The job's programs have already run and could have caused the failure.
            None if self.has_run.load(Ordering::Relaxed) => launch_failure(error),
            None => Failure::CannotStart(format!("programs cannot be started here: {error}")),
        }
    }

    /// Updates the lease's count of queued tasks with this launcher's current queue length.
    fn update_queued(&self, noted: &mut usize, launcher: Option<&Launcher>) {
        let now = launcher.map_or(0, Launcher::queued_count);
        if now != *noted {
            let mut pending = self.pending();
            pending.queued = pending.queued + now - *noted;
            *noted = now;
            if pending.queued == 0 {
                self.changed.notify_waiters();
            }
        }
    }

    /// Returns the tasks handed back from behind a slow task to the scheduler, if another machine
    /// has asked for unstarted work.
    async fn return_handed_back(&self) {
        let should_return = {
            let mut pending = self.pending();
            pending.queued == 0 && std::mem::take(&mut pending.handed_back)
        };
        if !should_return {
            return;
        }
        let (job, attempt) = (self.array.job, self.array.attempt);
        let request = ReturnChunks { job, attempt, from: 0, stop: false, keep: true, grace_s: 0 };
        let (end, before) = self.job.env.leases.give_back(&request);
        let key = return_key(&self.job.key, end, &before);
        let returned = v1::BlocksReturned { job: job.to_vec(), attempt, end, before };
        let report = convert::report(&key, 0, Kind::BlocksReturned(returned));
        self.job.mailbox.send(Event::Declared { report }).await;
    }

    /// Waits while other launchers have queued tasks, which they may hand back. Returns whether
    /// there are tasks to run.
    async fn wait_for_more(&self, stop: &mut StopListener) -> bool {
        loop {
            let mut changed = pin!(self.changed.notified());
            changed.as_mut().enable();
            {
                let pending = self.pending();
                if pending.has_ready() || pending.queued == 0 || pending.stop.is_set() {
                    return pending.has_ready();
                }
            }
            tokio::select! {
                () = changed => {}
                _ = stop.next() => return false,
            }
        }
    }

    /// Waits for and allocates the machine resources that a task needs.
    async fn allocate(&self, variant: &ResourceVariant) -> TaskAllocation {
        let work_area = &self.job.env.work_area;
        let task_permit = work_area.task_permit(self.array).await;
        let cores = work_area.cores(variant.cores).await;
        let memory = work_area.memory(&self.array.spec).await;
        let gpus = work_area.gpus(variant).await;
        TaskAllocation {
            cores,
            gpus,
            _others: (task_permit, memory, work_area.resources(variant).await),
        }
    }

    /// Takes the next task to dispatch.
    async fn next_request(&self) -> Option<LaunchRequest> {
        let (next, all_started) = {
            let mut pending = self.pending();
            if pending.stop.is_set() || pending.trial.has_failed() {
                return None;
            }
            let again = pending.retries.pop();
            let next = again.or_else(|| pending.take().map(|index| (index, 1)));
            let all_started = pending.next == pending.end && !pending.draining_sent;
            pending.draining_sent |= all_started;
            (next, all_started)
        };
        if all_started {
            self.job.mailbox.send(Event::Draining { key: self.job.key.to_string() }).await;
        }
        let (index, attempt) = next?;
        let TaskInput { line, stands_for, .. } = self.parameters.input(index);
        let lease = self.array.attempt;
        Some(LaunchRequest { index, attempt, line, stands_for, lease, ..LaunchRequest::default() })
    }

    /// Handles a finished attempt: retries a failed task if it has retries left, and otherwise
    /// forwards its record.
    async fn finish_attempt(&self, request: &LaunchRequest, mut finished: FinishedTask) {
        finished.record.stands_for = request.stands_for;
        let failed = {
            let mut pending = self.pending();
            // A task that was stopped reveals nothing about whether the program works.
            if pending.stop.is_set() {
                None
            } else {
                pending.trial.record_result(&finished.record, Disclosure::of(self.array))
            }
        };
        if let Some(reason) = failed {
            return self.give_back(request, reason).await;
        }
        if !succeeded(&finished.record) && request.attempt <= self.array.spec.retries {
            let mut pending = self.pending();
            if !pending.stop.is_set() {
                pending.retries.push((request.index, request.attempt + 1));
                pending.failed.insert(request.index, finished.into_failure_record());
                return;
            }
        }
        self.forward(request, finished).await;
    }

    /// Returns a failed task to the scheduler, because no task of the job has succeeded on this
    /// machine.
    async fn give_back(&self, request: &LaunchRequest, detail: String) {
        // Nothing more starts until a task succeeds, so other leases can use the capacity.
        self.job.mailbox.send(Event::Draining { key: self.job.key.to_string() }).await;
        if self.array.spec.chunks().block_tasks > 1 {
            // The task's chunk is returned with the rest of the lease, unless the program turns out
            // to work here.
            self.pending().retries.push((request.index, request.attempt));
            return;
        }
        let chunk = u32::try_from(request.index).unwrap_or(u32::MAX);
        let failed = v1::TaskFailed {
            job: self.array.job.to_vec(),
            attempt: self.array.attempt,
            reason: PROGRAM.to_owned(),
            detail,
            block: Some(chunk),
            false_delta: None,
        };
        let report =
            convert::report(&self.job.key, RETURNED_REPORT_BASE | chunk, Kind::TaskFailed(failed));
        self.job.mailbox.send(Event::Declared { report }).await;
    }

    async fn forward(&self, request: &LaunchRequest, mut finished: FinishedTask) {
        finished.record.stands_for = request.stands_for;
        finished.bucket.clone_from(&self.prepared.output_bucket);
        finished.record.last_failed = self.pending().failed.remove(&request.index).map(Box::new);
        // Ignore a failed send, because the receiver of finished tasks is gone if the lease has
        // ended.
        self.done.send(finished).await.ok();
    }

    /// Handles a launcher that died, killed by one of its tasks or by the OOM killer. Its tasks are
    /// retried one at a time to find the culprit, and several times, since a local user may have
    /// killed it. A task that writes to a volume fails at once instead, because it would repeat its
    /// changes.
    async fn handle_launcher_crash(&self, requests: Vec<LaunchRequest>, stop: &mut StopListener) {
        // Whatever stops this worker may have killed the launcher too, and the task then resumes.
        let has_changed_volume = self.array.volumes.iter().any(|of| of.writable)
            && !self.prepared.is_workspace()
            && timeout(STOP_SIGNAL_WAIT, stop.next()).await.is_err()
            && !self.pending().stop.is_set();
        let alone = match requests.as_slice() {
            [request] => Some(request).filter(|request| {
                has_changed_volume
                    || self.pending().record_crash(request.index) >= LAUNCHER_CRASHES_MAX
            }),
            _ => None,
        };
        if let Some(request) = alone {
            let (end, code) = (SIGNALLED.to_owned(), Signal::KILL.as_raw());
            let mut record = TaskRecord { end, code, ..initial_record(request) };
            if has_changed_volume {
                self.checkpoints.end(request.index, &mut record).await;
            }
            return self.finish_attempt(request, record.into()).await;
        }
        let mut pending = self.pending();
        pending.alone = true;
        pending
            .retries
            .extend(requests.iter().rev().map(|request| (request.index, request.attempt)));
    }

    /// Whether the tasks' inputs and outputs must be kept out of the public ledger.
    fn is_private(&self) -> bool {
        self.array.private_vault().is_some()
    }

    fn pending(&self) -> MutexGuard<'_, PendingTasks> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Converts the pending stop of a lease's tasks to a request for a launcher process.
fn stop_request(stop: PendingStop) -> StopRequest {
    let remaining = stop.deadline.saturating_duration_since(Instant::now()).as_millis();
    StopRequest {
        grace_ms: u64::try_from(remaining).unwrap_or(u64::MAX),
        keep: stop.keep,
        lowest_priority: stop.lowest_priority,
    }
}

/// Whether a task was terminated by SIGTERM, as in a system shutdown.
fn was_terminated(record: &TaskRecord) -> bool {
    record.end == SIGNALLED && record.code == Signal::TERM.as_raw()
}

fn launch_failure(error: io::Error) -> Failure {
    Failure::Internal(format!("programs cannot be started here: {error}"))
}

/// Returns the key of a report that returns handed-back tasks. Reports are deduplicated by key, so
/// the key identifies the tasks, each of which is returned only once.
fn return_key(lease: &str, end: u32, before: &[u32]) -> String {
    format!("late/{lease}/{end}/{}", before.first().unwrap_or(&end))
}

#[cfg(test)]
mod tests {
    use super::return_key;

    #[test]
    fn returns_of_as_many_tasks_have_different_names() {
        let [one, other] = [[5], [9]].map(|before| return_key("array/a/1", 31, &before));
        assert_ne!(one, other);
        assert_eq!(
            return_key("array/a/1", 31, &[]),
            return_key("array/a/1", 31, &[]),
            "an identical return has the same key"
        );
    }
}
