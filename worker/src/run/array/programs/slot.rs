//! The worker's handle to a launcher process: the tasks sent to it, its responses, and its
//! termination.

mod response;

pub(super) use response::LauncherResponse;

use super::{
    affinity,
    checkpoint::PendingCheckpoint,
    container::{instance::ContainerInstance, plan::ContainerPlan},
    cores::CoreAllocation,
    dirs::OwnedDir,
    inputs::Inputs,
    limits::LauncherCgroup,
    live_output::{LiveOutput, RunningTask},
    outcome::{append_stderr, succeeded},
    prepared::PreparedJob,
    process::{reap, spawn_launcher},
    ssh_access::AccessPoint,
    stdin::{StdinFeed, StdinSource},
    task_dir::create_task_dir,
    work_area::WorkArea,
};
use crate::{
    agent::Array,
    artifacts::blocking,
    launcher::{
        HANDED_BACK, SIGNALLED, SPENT, WANTS_INPUT, WORK_UPPER_DIR, initial_record, isolation,
        not_started, staged_path,
        wire::{self, JobSetup, LaunchRequest, StopRequest, TaskNotice},
    },
};
use matrixai_proto::v1::TaskRecord;
use rustix::process::{Pid, Signal};
use std::{
    collections::VecDeque,
    io,
    os::unix::net,
    path::{Path, PathBuf},
    process::Child,
    sync::Arc,
    thread::JoinHandle,
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::UnixStream,
    time::timeout,
};

/// A launcher's queue holds about this many microseconds of work, up to `AHEAD_MAX` tasks. A
/// shorter queue would leave it idle, and a longer one would hold tasks that other launchers could
/// run. Queued tasks are handed back if the running one takes long.
const AHEAD_US: u64 = 40_000;
const AHEAD_MAX: u64 = 128;
/// The size in bytes of one read from a launcher process.
const READ_BYTES: usize = 64 << 10;
/// The time that a container, started as a test, has to report that it is ready.
const CONTAINER_PROBE_TIMEOUT: Duration = Duration::from_secs(20);

/// A process that runs tasks one after another. Dropping it kills the process and everything that
/// its tasks started.
#[derive(Debug)]
pub(super) struct Launcher {
    channel: UnixStream,
    unsent: Vec<u8>,
    received: Vec<u8>,
    process: Option<Child>,
    /// The launcher's directory, which contains its tasks' directories.
    dir: Option<OwnedDir>,
    /// The cgroup that limits the launcher and its tasks, if cgroups are available.
    group: Option<LauncherCgroup>,
    /// The container in which the launcher is the init process, and that container's working
    /// directory once it has a task.
    container: Option<ContainerInstance>,
    working_dir: Option<Arc<OwnedDir>>,
    /// Whether the launcher's container was set up for a single task.
    single_use: bool,
    /// Whether the launcher's container can run no more tasks.
    spent: bool,
    /// Whether programs run as `nobody`, in which case they could link to files that they do not
    /// own.
    as_nobody: bool,
    /// The inaccessible ancestor directory that the launcher has covered with an empty tmpfs.
    covered: Option<PathBuf>,
    ready: bool,
    /// Whether the launcher has been told to start no more tasks.
    stopped: bool,
    pinned: bool,
    /// The ID of the array job whose tasks the launcher runs.
    job: [u8; 20],
    live_output: LiveOutput,
    access: AccessPoint,
    /// The hosts of the current gang, if the job is one, followed by the job setup to send with the
    /// next task.
    hosts: String,
    pending_setup: Option<Box<JobSetup>>,
    /// The standard input of the job's only task, and whether the launcher is waiting for a chunk
    /// of it.
    stdin: Option<StdinSource>,
    wants_input: bool,
    dispatched: VecDeque<DispatchedTask>,
    /// Whether the running task is slow, so that no more tasks are queued behind it.
    is_slow: bool,
    /// The duration of the last task in microseconds, or 0 before the first.
    task_us: u64,
    dir_count: u64,
}

#[derive(Debug)]
struct DispatchedTask {
    request: LaunchRequest,
    /// The task's directory, which is removed once the task has finished and its last checkpoint is
    /// stored.
    _dir: Option<Arc<OwnedDir>>,
    stdin: Option<StdinFeed>,
}

impl Launcher {
    /// Starts a launcher on the host. `guest` is set for programs of an account other than the
    /// machine's owner, and `offline` for those that get no network. This call blocks.
    pub(super) fn start(work_area: &WorkArea, guest: bool, offline: bool) -> io::Result<Self> {
        let dir = work_area.programs.create_dir()?;
        let home = std::fs::canonicalize(&dir.0)?;
        let covered = isolation::inaccessible_ancestor(&home)
            .filter(|_| work_area.programs.has_pid_namespaces())
            .map(Path::to_owned);
        let (ours, process) =
            spawn_launcher(&dir.0, work_area.programs.has_pid_namespaces(), guest, offline)?;
        let mut launcher = Self::new(work_area, dir, ours, process, None)?;
        launcher.covered = covered;
        Ok(launcher)
    }

    /// Whether the launcher covers a directory that has become accessible to its programs since it
    /// started.
    pub(super) fn hides_too_much(&self) -> bool {
        self.covered.as_deref().is_some_and(|dir| !isolation::is_inaccessible(dir))
    }

    /// Starts a launcher for a container with these GPUs. The container is created when it gets its
    /// first task.
    pub(super) async fn start_in_container(
        work_area: &WorkArea,
        plan: Arc<ContainerPlan>,
        gpu_list: &[u32],
    ) -> io::Result<Self> {
        let (work_area, gpu_list) = (work_area.clone(), gpu_list.to_vec());
        blocking(move || {
            let (container, ours, process) = ContainerInstance::start(&work_area, plan, gpu_list)?;
            Self::new(&work_area, OwnedDir(container.home()), ours, process, Some(container))
        })
        .await
    }

    fn new(
        work_area: &WorkArea,
        dir: OwnedDir,
        ours: net::UnixStream,
        process: Child,
        container: Option<ContainerInstance>,
    ) -> io::Result<Self> {
        ours.set_nonblocking(true)?;
        // The launcher starts nothing before its first request, so it can be moved into the cgroup
        // safely.
        let group = work_area
            .programs
            .limits()
            .group(process.id(), container.as_ref().map(ContainerInstance::processes_max));
        Ok(Self {
            channel: UnixStream::from_std(ours)?,
            unsent: Vec::new(),
            received: Vec::new(),
            process: Some(process),
            access: AccessPoint::new(work_area.running_tasks(), &dir),
            dir: Some(dir),
            group,
            as_nobody: work_area.programs.as_nobody() && container.is_none(),
            covered: None,
            container,
            working_dir: None,
            single_use: false,
            spent: false,
            ready: false,
            stopped: false,
            job: [0; 20],
            live_output: work_area.programs.live_output(),
            hosts: String::new(),
            pinned: false,
            pending_setup: None,
            stdin: None,
            wants_input: false,
            dispatched: VecDeque::new(),
            is_slow: false,
            task_us: 0,
            dir_count: 0,
        })
    }

    /// Whether the launcher runs in a container with this plan and these GPUs, or on the host if
    /// `plan` is `None`.
    pub(super) fn matches(&self, plan: Option<&Arc<ContainerPlan>>, gpu_list: &[u32]) -> bool {
        match (&self.container, plan) {
            (Some(container), Some(plan)) => container.matches(plan, gpu_list),
            (container, plan) => container.is_none() && plan.is_none(),
        }
    }

    /// Probes the container: creates it, waits until it is ready to start programs, and removes it.
    pub(super) async fn probe(mut self, work_area: &WorkArea) -> io::Result<()> {
        let dir = create_task_dir(
            work_area,
            self.home().join(WORK_UPPER_DIR),
            self.container.as_ref().and_then(ContainerInstance::owner),
            &Inputs::default(),
            0,
            None,
        )?;
        self.create_container(Arc::new(dir));
        let ready = timeout(CONTAINER_PROBE_TIMEOUT, self.wait_until_ready())
            .await
            .unwrap_or_else(|late| Err(late.into()));
        let ready = ready.map_err(|error| io::Error::other(self.exit_reason(&error)));
        let cleanup = self.shut_down();
        drop(self);
        blocking(move || cleanup.map(JoinHandle::join)).await;
        ready
    }

    /// Signals the container's shim process to create the container with this working directory.
    fn create_container(&mut self, dir: Arc<OwnedDir>) {
        self.working_dir = Some(dir);
        self.unsent.insert(0, 0);
    }

    /// Sets the job's settings that are sent to the launcher process with the next task.
    pub(super) fn set_up(&mut self, setup: JobSetup) {
        self.pending_setup = Some(Box::new(match &self.container {
            Some(container) => container.extend_setup(setup),
            None => setup,
        }));
    }

    /// Configures the launcher for the tasks of this array job.
    pub(super) fn serve(&mut self, array: &Array, prepared: &PreparedJob) {
        let hosts = array.hosts.join(",");
        if (self.job, &self.hosts) == (array.job, &hosts) {
            return;
        }
        if let Some(group) = &mut self.group {
            group.set_memory_limit(array.spec.memory_bytes);
        }
        self.set_up(prepared.job_setup(array, self.home()));
        self.stdin.clone_from(&prepared.stdin);
        (self.job, self.hosts, self.task_us) = (array.job, hosts, 0);
    }

    /// Pins future tasks to these cores, or unpins them.
    pub(super) fn pin_to(&mut self, cores: &CoreAllocation, pinned: bool) {
        if let Some(id) = self.id().filter(|_| pinned || self.pinned) {
            affinity::pin(id, cores, pinned);
            self.pinned = pinned;
        }
    }

    /// Whether the launcher should get another task. If `alone` is set, that is so only when it has
    /// none.
    pub(super) fn has_capacity(&self, alone: bool) -> bool {
        let ahead = AHEAD_US.checked_div(self.task_us).unwrap_or(0).min(AHEAD_MAX);
        // Read pending responses first, so that new requests are sent in one batch.
        let several = !alone && !self.is_slow && self.received.is_empty();
        !self.spent
            && !self.single_use
            && (self.dispatched.is_empty() || several && (self.dispatched.len() as u64) <= ahead)
    }

    /// Sends a task to the launcher, creating a directory for it if it has inputs or a checkpoint.
    pub(super) async fn dispatch(
        &mut self,
        mut request: LaunchRequest,
        work_area: &WorkArea,
        inputs: &Inputs,
        checkpoint: Option<PendingCheckpoint>,
    ) -> io::Result<()> {
        let mut dir = None;
        request.resumes = checkpoint.as_ref().is_some_and(PendingCheckpoint::resumes);
        let has_own = !inputs.is_empty() || checkpoint.is_some();
        let is_first = self.container.is_some() && self.working_dir.is_none();
        if let Some(home) = self.dir.as_ref().filter(|_| has_own || is_first) {
            self.dir_count += 1;
            let name =
                if is_first { WORK_UPPER_DIR.to_owned() } else { format!("t{}", self.dir_count) };
            let owner = self
                .container
                .as_ref()
                .map_or(work_area.programs.owner(), ContainerInstance::owner);
            let (work_area, inputs, path) = (work_area.clone(), inputs.clone(), home.0.join(&name));
            let index = request.visible_index();
            let furnish = move || {
                let created =
                    create_task_dir(&work_area, path, owner, &inputs, index, checkpoint.as_ref());
                created.map(|created| (Arc::new(created), checkpoint))
            };
            let (created, checkpoint) = blocking(furnish).await?;
            if let Some(checkpoint) = checkpoint {
                checkpoint.watch(&created).await?;
            }
            if is_first {
                self.single_use = has_own
                    || self.container.as_ref().is_some_and(ContainerInstance::runs_one_task);
                self.create_container(created);
            } else {
                (dir, request.input_dir) = (Some(created), Some(name));
            }
        }
        if let Some(container) = &self.container {
            request.gpus = Some(container.gpus.clone());
        }
        request.setup = self.pending_setup.take();
        wire::frame(&request, &mut self.unsent);
        request.setup = None;
        self.dispatched.push_back(DispatchedTask {
            request,
            _dir: dir,
            stdin: self.stdin.as_ref().map(StdinSource::feed),
        });
        Ok(())
    }

    /// Asks the launcher to stop its running task and start no more.
    pub(super) fn stop(&mut self, stop: StopRequest) {
        self.stopped = true;
        wire::frame(
            &LaunchRequest { stop: Some(stop), ..LaunchRequest::default() },
            &mut self.unsent,
        );
    }

    /// Passes a notice about the running task to the launcher.
    pub(super) fn notify(&mut self, notice: TaskNotice) {
        let request = LaunchRequest { notice: Some(Box::new(notice)), ..LaunchRequest::default() };
        wire::frame(&request, &mut self.unsent);
    }

    /// Whether the launcher has been told to stop.
    pub(super) const fn is_stopped(&self) -> bool {
        self.stopped
    }

    /// Waits for the launcher's next response. This method is cancellation-safe.
    pub(super) async fn next_response(&mut self) -> LauncherResponse {
        if self.spent {
            return LauncherResponse::Spent(
                self.dispatched.drain(..).map(|dispatched| dispatched.request).collect(),
            );
        }
        if self.dispatched.is_empty() {
            return LauncherResponse::Idle;
        }
        let response = self.record().await;
        if response.as_ref().is_ok_and(|record| record.end == SPENT) {
            return LauncherResponse::Spent(
                self.dispatched.drain(..).map(|dispatched| dispatched.request).collect(),
            );
        }
        let response = response.or_else(|error| self.container_failure_record(&error).ok_or(error));
        if let Ok(record) = &response
            && record.end == HANDED_BACK
            && let Some(dispatched) =
                self.position_of(record).and_then(|position| self.dispatched.remove(position))
        {
            self.is_slow = true;
            return LauncherResponse::HandedBack(dispatched.request);
        }
        self.clear_live_output();
        self.access.close();
        (self.is_slow, self.wants_input) = (false, false);
        match response {
            Ok(mut record) => match self.dispatched.pop_front() {
                Some(dispatched) => {
                    self.task_us = record.ran_us.max(1);
                    if let Some(stdin) = dispatched.stdin {
                        stdin.conclude(&mut record);
                    }
                    if let Some(group) = self.group.as_mut() {
                        group.check_oom(&mut record);
                    }
                    let failed = self.container.as_ref().filter(|_| !succeeded(&record));
                    if let Some(reason) =
                        failed.and_then(|container| container.explanation(&record.stderr))
                    {
                        append_stderr(&mut record, &reason);
                    }
                    self.spent |= self.single_use;
                    LauncherResponse::Done(dispatched.request, Box::new(record))
                }
                None => LauncherResponse::Idle,
            },
            Err(error) => {
                let error =
                    if self.ready { error } else { io::Error::other(self.exit_reason(&error)) };
                tracing::warn!(%error, "a task launcher exited unexpectedly");
                LauncherResponse::Exited(
                    self.dispatched.drain(..).map(|dispatched| dispatched.request).collect(),
                    error,
                )
            }
        }
    }

    /// Returns a record for the current task if its container failed to start through the job's
    /// fault or was killed for disk usage.
    fn container_failure_record(&mut self, error: &io::Error) -> Option<TaskRecord> {
        let (container, request) = (self.container.as_ref()?, &self.dispatched.front()?.request);
        let record = if self.ready {
            let (reason, interim) = (
                container.quota_violation()?,
                self.live_output
                    .interim_record(self.job, request.index)
                    .unwrap_or_else(|| initial_record(request)),
            );
            let (stdout_bytes, stderr_bytes) =
                (interim.stdout.len() as u64, interim.stderr.len() as u64);
            let mut record = TaskRecord {
                end: SIGNALLED.to_owned(),
                code: Signal::KILL.as_raw(),
                stdout_bytes,
                stderr_bytes,
                ..interim
            };
            append_stderr(&mut record, &format!("killed by its worker: {reason}"));
            record
        } else if container.is_job_at_fault() {
            not_started(
                initial_record(request),
                &format!("its container cannot be created: {}", self.exit_reason(error)),
            )
        } else {
            return None;
        };
        self.spent = true;
        Some(record)
    }

    fn exit_reason(&self, error: &io::Error) -> String {
        self.container
            .as_ref()
            .map(ContainerInstance::shim_log)
            .filter(|log| !log.is_empty())
            .unwrap_or_else(|| error.to_string())
    }

    /// Returns the launcher's PID, which is the session leader of everything that its tasks start.
    pub(super) fn id(&self) -> Option<Pid> {
        let id = self.process.as_ref().and_then(|process| i32::try_from(process.id()).ok());
        id.and_then(Pid::from_raw)
    }

    /// Returns the launcher's directory, which contains its tasks' directories.
    pub(super) fn home(&self) -> &Path {
        self.dir.as_ref().map_or(Path::new(""), |dir| &dir.0)
    }

    /// Whether the launcher ever reported that it can start programs.
    pub(super) const fn was_ready(&self) -> bool {
        self.ready
    }

    async fn wait_until_ready(&mut self) -> io::Result<()> {
        if !self.ready {
            let ready = self.next().await?;
            if !ready.stderr.is_empty() {
                return Err(io::Error::other(String::from_utf8_lossy(&ready.stderr).into_owned()));
            }
            self.ready = true;
            self.container.iter().for_each(ContainerInstance::mark_started);
        }
        Ok(())
    }

    async fn record(&mut self) -> io::Result<TaskRecord> {
        self.wait_until_ready().await?;
        self.access.open(self.dispatched.front().map(|task| (self.job, task.request.index)));
        loop {
            let record = self.next().await?;
            // Accept only records of dispatched tasks, because a program could have compromised the
            // launcher.
            let position = self
                .position_of(&record)
                .filter(|position| (*position > 0) == (record.end == HANDED_BACK));
            let Some(request) = position
                .and_then(|position| self.dispatched.get(position))
                .map(|dispatched| &dispatched.request)
            else {
                return Err(io::Error::other(
                    "the launcher sent a record for a task that it was not given",
                ));
            };
            if record.end == WANTS_INPUT {
                self.wants_input = true;
                continue;
            }
            if !record.end.is_empty() {
                return Ok(record);
            }
            let [stdout, stderr] =
                ["stdout", "stderr"].map(|output| self.home().join(staged_path(request, output)));
            let record = TaskRecord { stands_for: request.stands_for, ..record };
            self.live_output.update(
                self.job,
                RunningTask { record, stdout, stderr, as_nobody: self.as_nobody },
            );
        }
    }

    /// Returns the position of a record's task in the launcher's queue.
    fn position_of(&self, record: &TaskRecord) -> Option<usize> {
        self.dispatched.iter().position(|dispatched| {
            (dispatched.request.index, dispatched.request.attempt) == (record.index, record.attempt)
        })
    }

    /// Returns the number of queued tasks that have not started.
    pub(super) fn queued_count(&self) -> usize {
        self.dispatched.len().saturating_sub(1)
    }

    /// Spawns the thread that reaps the launcher and removes its resources. The launcher exits when
    /// its channel closes, which happens when this value is dropped.
    fn shut_down(&mut self) -> Option<JoinHandle<()>> {
        let process = self.process.take()?;
        let resources =
            (self.working_dir.take(), self.dir.take(), self.group.take(), self.container.take());
        let cleanup =
            std::thread::Builder::new().name("launcher-end".to_owned()).spawn(move || {
                reap(process);
                drop(resources);
            });
        cleanup
            .inspect_err(|error| {
                tracing::warn!(%error, "failed to start the thread that cleans up \
                a task launcher")
            })
            .ok()
    }

    /// Removes the live output of the first queued task, which is no longer running.
    fn clear_live_output(&self) {
        if let Some(dispatched) = self.dispatched.front() {
            self.live_output.remove(self.job, dispatched.request.index);
        }
    }

    async fn next(&mut self) -> io::Result<TaskRecord> {
        loop {
            if let Some(record) = wire::take(&mut self.received)? {
                return Ok(record);
            }
            self.received.reserve(READ_BYTES);
            let (mut from, mut to) = self.channel.split();
            // A launcher that requests chunks without reading them must not fill this process's
            // memory.
            let feed = self.dispatched.front_mut().and_then(|dispatched| dispatched.stdin.as_mut());
            let feed = feed.filter(|_| self.wants_input && self.unsent.is_empty());
            // Read and write concurrently, because a launcher whose records are not read stops
            // reading requests.
            tokio::select! {
                Some(chunk) = async { Some(feed?.next().await) } => {
                    self.wants_input = false;
                    wire::frame(&LaunchRequest { input: Some(chunk), ..LaunchRequest::default() }, &mut self.unsent);
                }
                request = self.access.next_request(), if self.unsent.is_empty() => {
                    wire::frame(&request, &mut self.unsent);
                }
                read = from.read_buf(&mut self.received) => {
                    if read? == 0 {
                        return Err(io::ErrorKind::UnexpectedEof.into());
                    }
                }
                written = to.write(&self.unsent), if !self.unsent.is_empty() => {
                    // Ignore a write error: a launcher that exited may have sent records first,
                    // which are still read before EOF.
                    self.unsent.drain(..written.unwrap_or(self.unsent.len()));
                }
            }
        }
    }
}

impl Drop for Launcher {
    fn drop(&mut self) {
        self.clear_live_output();
        self.shut_down();
    }
}
