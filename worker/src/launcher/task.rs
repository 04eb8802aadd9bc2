//! Runs one task as a process with its own directory and process group, and streams its output. The
//! task and all its descendants are killed if it times out or is stopped (`termination.rs`).

use super::{
    RecordWriter,
    contained::{self, Container, WORK_UPPER_DIR},
    files::{self, staged_path},
    gang,
    input::Input,
    interaction::{InteractiveTask, holder_stop},
    is_machine_fault,
    masking::Masking,
    output::OutputCapture,
    process_tree,
    requests::RequestQueue,
    selection::TaskDir,
    ssh,
    termination::Termination,
    wire::{JobSetup, LaunchRequest},
};
use crate::hardware::PCI_BUS_ORDER;
use matrixai_container::remove;
use matrixai_proto::v1::{Bundle, TaskRecord, Variable};
use matrixai_tasks::{
    Placeholders,
    outcomes::{EXITED, SIGNALLED, TIMED_OUT, not_started},
};
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    fs::{Access, OFlags, access, fcntl_setfl},
    process::{Pid, PidfdFlags, WaitId, pidfd_open},
};
use std::{
    fs, io,
    os::unix::process::{CommandExt as _, ExitStatusExt as _},
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

/// An internal outcome: this machine cannot start programs, so the worker returns the lease.
pub(crate) const UNABLE: &str = "unable";
/// An internal outcome: the task was preempted or never started, and runs again later.
pub(crate) const PREEMPTED: &str = "in_vain";
/// An internal outcome: the task was queued behind a long-running one and is handed to another
/// launcher.
pub(crate) const HANDED_BACK: &str = "behind";
/// An internal outcome: the container cannot be reused, so the task runs in a new one.
pub(crate) const SPENT: &str = "spent";
/// An internal message: the task is still running and is ready for the next chunk of its standard
/// input.
pub(crate) const WANTS_INPUT: &str = "wants_input";

/// The interval at which a task's memory is sampled and its orphans are reaped. The first poll
/// comes sooner, so that short tasks are sampled too. Tasks queued behind one that runs longer than
/// the interval are handed back.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const FIRST_POLL_DELAY: Duration = Duration::from_millis(10);
/// The poll interval if the kernel has no pidfd to signal a process's exit.
const POLL_INTERVAL_WITHOUT_PIDFD: Duration = Duration::from_millis(1);
/// The delay before a running task's first output is reported, which is short for users waiting for
/// the first line, and the maximum interval between later reports.
const FIRST_REPORT_DELAY: Duration = Duration::from_millis(20);
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The default `PATH` of tasks.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// The variables that size thread pools, which would otherwise span the whole machine. OpenBLAS,
/// MKL and PyTorch follow `OMP_NUM_THREADS`. Their own variables stay unset, because those would
/// override a value that the job gives it.
const THREAD_VARIABLES: [&str; 5] = [
    "OMP_NUM_THREADS",
    "NUMBA_NUM_THREADS",
    "RAYON_NUM_THREADS",
    "POLARS_MAX_THREADS",
    "GOMAXPROCS",
];

/// Runs tasks one after another, reusing resources whose setup would cost more than a short task.
#[derive(Debug)]
pub(super) struct TaskExecutor {
    setup: JobSetup,
    container: Option<Container>,
    /// Whether a task left changes in the container that the next task must not see.
    pub(super) spent: bool,
    /// The number that names the directory for tasks without inputs, and whether it exists. The
    /// number increases whenever a task leaves files behind.
    dir_number: u32,
    dir_exists: bool,
    /// The most recent program lookup: the program name, the `PATH`, and the resolved file.
    program_lookup: (String, String, PathBuf),
    stdout: OutputCapture,
    stderr: OutputCapture,
    stdin: Input,
    /// The state of the running task, if it is interactive.
    interactive: Option<InteractiveTask>,
}

/// The result of a task's process.
struct ProcessResult {
    status: Option<ExitStatus>,
    termination: Termination,
    used: process_tree::ResourceUsage,
}

impl TaskExecutor {
    pub(super) fn new(
        (stdout, stderr): (OutputCapture, OutputCapture),
        container: Option<Container>,
    ) -> Self {
        Self {
            setup: JobSetup::default(),
            container,
            spent: false,
            dir_number: 0,
            dir_exists: false,
            program_lookup: Default::default(),
            stdout,
            stderr,
            stdin: Input::default(),
            interactive: None,
        }
    }

    /// Configures the executor for the following tasks, which belong to this array job.
    pub(super) fn set_up(&mut self, setup: JobSetup) {
        let masking = || {
            Masking::new(
                setup
                    .secrets
                    .iter()
                    .flat_map(|secrets| &secrets.env)
                    .map(|secret| secret.value.as_str()),
            )
        };
        (self.stdout.masking, self.stderr.masking) = (masking(), masking());
        self.setup = setup;
    }

    /// Runs a task to completion. An error means that the worker is gone, and the task has then
    /// been killed.
    pub(super) fn run(
        &mut self,
        request: &LaunchRequest,
        requests: &mut RequestQueue<'_>,
        records: &mut RecordWriter<'_>,
    ) -> io::Result<TaskRecord> {
        let started = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let start = Instant::now();
        let record = TaskRecord { started_us: micros(started), ..initial_record(request) };
        if requests.stop().is_some() {
            return Ok(TaskRecord { end: PREEMPTED.to_owned(), ..record });
        }
        // Reset the pipes' status flags, which earlier programs shared and may have changed.
        fcntl_setfl(io::stdout(), OFlags::empty())?;
        fcntl_setfl(io::stderr(), OFlags::empty())?;
        let spawned =
            self.command(request).and_then(|mut command| Ok((self.spawn(&mut command)?, command)));
        let (mut child, mut command) = match spawned {
            Ok(spawned) => spawned,
            Err(error) => {
                self.stdin = Input::default();
                let program = self.setup.argv.first().map_or("", String::as_str);
                let record = not_started(record, &format!("{program}: {error}"));
                let dir_exists = Path::new(&self.task_dir(request)).is_dir();
                return Ok(if dir_exists && !is_machine_fault(&error) {
                    record
                } else {
                    TaskRecord { end: UNABLE.to_owned(), ..record }
                });
            }
        };
        // Close the read end of the input pipe, which the command would otherwise keep open.
        command.stdin(Stdio::null());
        let [limit_s, grace_s] =
            [self.setup.time_limit_s, self.setup.grace_s].map(|s| Duration::from_secs(s.into()));
        let limit = (!limit_s.is_zero()).then(|| start + limit_s);
        self.stdout.spill_path = Some(staged_path(request, "stdout").into());
        self.stderr.spill_path = Some(staged_path(request, "stderr").into());
        let ended =
            self.supervise((&mut child, &command), (limit, grace_s), requests, records, &record)?;
        self.stdin = Input::default();
        let own = PathBuf::from(self.task_dir(request));
        let dir = self.container.as_ref().map_or(TaskDir::plain(&own), |container| {
            container.task_dir(Path::new(&self.setup.working_dir))
        });
        let outputs = if self.setup.collects_all {
            files::collect_all(request, dir)
        } else {
            files::collect(&self.setup.outputs, request, dir)
        };
        self.clean_up(request);
        let (stdout, stdout_bytes, all_stdout) = self.stdout.take();
        let (stderr, stderr_bytes, all_stderr) = self.stderr.take();
        let (end, code) = end(&ended);
        let ran_us = micros(start.elapsed());
        let (peak_kib, cpu_us) = (ended.used.peak_kib, micros(ended.used.cpu_time));
        Ok(TaskRecord {
            end: end.to_owned(),
            code,
            ran_us,
            stdout,
            stdout_bytes,
            stderr,
            stderr_bytes,
            peak_kib,
            cpu_us,
            outputs,
            all_stdout,
            all_stderr,
            ..record
        })
    }

    /// Starts the task's process. An interactive task keeps its command for SSH servers.
    fn spawn(&mut self, command: &mut Command) -> io::Result<Child> {
        self.interactive = None;
        let Some(settings) = self.setup.interaction else { return command.spawn() };
        if self.container.is_some() && !settings.runs_command {
            matrixai_ssh::make_working_directory_home(command);
        }
        let (holder, task) = InteractiveTask::start(settings, self.container.as_ref())?;
        self.interactive = Some(task);
        Ok(holder)
    }

    /// Returns the directory, relative to the launcher's, that receives a task's files.
    fn task_dir(&self, request: &LaunchRequest) -> String {
        let own = || {
            if self.container.is_some() {
                WORK_UPPER_DIR.to_owned()
            } else {
                self.dir_number.to_string()
            }
        };
        request.input_dir.clone().unwrap_or_else(own)
    }

    fn command(&mut self, request: &LaunchRequest) -> io::Result<Command> {
        let (setup, dir) = (&self.setup, self.task_dir(request));
        if self.container.is_none() && request.input_dir.is_none() && !self.dir_exists {
            fs::create_dir(&dir)?;
            self.dir_exists = true;
        }
        let (working_dir, start_dir) = match self.container {
            Some(_) => (PathBuf::from(&setup.working_dir), setup.start_dir.clone()),
            None => (Path::new(&setup.launcher_dir).join(&dir), dir),
        };
        let mut argv = setup.argv.iter().map(|text| substitute(text, request));
        let program = argv.next().unwrap_or_default();
        let own = setup.base_env.iter().chain(&setup.env).rfind(|variable| variable.name == "PATH");
        let path =
            own.map_or_else(|| PATH.to_owned(), |variable| substitute(&variable.value, request));
        if (&self.program_lookup.0, &self.program_lookup.1) != (&program, &path) {
            let file = resolve_program(&program, &path, Path::new(&start_dir));
            self.program_lookup = (program.clone(), path, file);
        }
        let checkpoint = Some(&setup.checkpoint)
            .filter(|named| !named.is_empty())
            .map(|named| working_dir.join(named));
        let verbatim = |variable: &'_ Variable| (variable.name.clone(), variable.value.clone());
        let mut stdin = Stdio::null();
        if setup.has_input {
            let (input, pipe) = Input::open()?;
            (self.stdin, stdin) = (input, pipe.into());
        }
        // The build of a Python environment requests no cores. The number of threads and the buffering
        // can change a verified program's output, so it gets no default that older workers lack.
        let is_unbuffered = !setup.is_verified || self.container.is_some();
        let threads = (request.cores > 0 && !setup.has_whole_machine && !setup.is_verified)
            .then(|| THREAD_VARIABLES.map(|name| (name, request.cores.to_string())));
        let mut command = Command::new(&self.program_lookup.2);
        command
            .args(argv)
            .env_clear()
            .env("PATH", PATH)
            .env("HOME", working_dir)
            // Without this, Python buffers 8 KiB of output, which a killed task would lose.
            .envs(is_unbuffered.then_some(("PYTHONUNBUFFERED", "1")))
            .envs(threads.into_iter().flatten())
            .envs(setup.base_env.iter().map(verbatim))
            .env("MATRIXAI_JOB", &setup.job)
            .env("MATRIXAI_INDEX", request.visible_index().to_string())
            .env("MATRIXAI_ATTEMPT", request.attempt.to_string())
            .env("MATRIXAI_LEASE", request.lease.to_string())
            .env("MATRIXAI_TASKS", setup.tasks.to_string())
            .env("MATRIXAI_CORES", request.cores.to_string())
            .envs(gang::variables(setup, request))
            .envs(checkpoint.map(|dir| ("MATRIXAI_CHECKPOINT", dir)))
            .envs(request.line.as_ref().map(|line| ("MATRIXAI_LINE", line)))
            .envs(request.gpus.as_ref().map(|gpus| ("CUDA_VISIBLE_DEVICES", gpus)))
            .env(PCI_BUS_ORDER.0, PCI_BUS_ORDER.1)
            .envs(
                setup
                    .env
                    .iter()
                    .map(|variable| (&variable.name, substitute(&variable.value, request))),
            )
            .envs(setup.secrets.iter().flat_map(|secrets| &secrets.env).map(verbatim))
            .current_dir(start_dir)
            .stdin(stdin)
            .process_group(0);
        Ok(command)
    }

    /// Supervises a task until its main process exits, and then kills anything that it left
    /// running. During a grace period the rest of its process group may finish too, since a shell
    /// may exit before its children. `limit` and `grace` are the time limit and its grace period,
    /// and `record` is the task's record so far.
    fn supervise(
        &mut self,
        (process, command): (&mut Child, &Command),
        (limit, grace): (Option<Instant>, Duration),
        requests: &mut RequestQueue<'_>,
        records: &mut RecordWriter<'_>,
        record: &TaskRecord,
    ) -> io::Result<ProcessResult> {
        let child = i32::try_from(process.id())
            .ok()
            .and_then(Pid::from_raw)
            .ok_or_else(|| io::Error::other("the child process has no valid PID"))?;
        let pidfd = pidfd_open(child, PidfdFlags::empty()).ok();
        let poll_interval =
            if pidfd.is_some() { POLL_INTERVAL } else { POLL_INTERVAL_WITHOUT_PIDFD };
        let started = Instant::now();
        let (mut status, mut used, mut termination) =
            (None, process_tree::ResourceUsage::default(), Termination::new(child, limit, grace));
        let mut next_poll = Instant::now() + poll_interval.min(FIRST_POLL_DELAY);
        let (mut next_report, mut reported_bytes, mut prompted) =
            (started + FIRST_REPORT_DELAY, 0, started);
        loop {
            let now = Instant::now();
            let stop = requests.stop();
            let stop = if self.interactive.is_some() { stop.map(holder_stop) } else { stop };
            termination.apply_stop(stop, now);
            if termination.should_kill(now)
                || status.is_some()
                    && (!termination.has_started() || termination.group_has_exited())
            {
                break;
            }
            for request in requests.take_ssh_requests(record.index) {
                // The client reports a server that does not start, and the task is not affected.
                let status_pipe = self.interactive.as_ref().and_then(InteractiveTask::status_pipe);
                let server = ssh::start_server(request, command, status_pipe).ok();
                if let Some((task, server)) = self.interactive.as_mut().zip(server) {
                    task.add_server(server);
                }
            }
            for notice in requests.take_notices() {
                if !notice.line.is_empty() {
                    self.stderr.add(format!("{}\n", notice.line).as_bytes());
                }
                if let Some(task) = self.interactive.as_mut().filter(|_| notice.is_busy) {
                    task.mark_active(now);
                }
            }
            if let Some(chunk) = requests.take_input() {
                self.stdin.receive(chunk);
                // Report output promptly after new input, because a user may be waiting for the
                // response.
                (prompted, next_report) = (now, next_report.min(now + FIRST_REPORT_DELAY));
            }
            if self.stdin.feed() {
                let input_request = TaskRecord { end: WANTS_INPUT.to_owned(), ..record.clone() };
                if let Err(error) = records.push(&input_request).and_then(|()| records.send()) {
                    process_tree::kill_tree(process, child, status, &mut used);
                    return Err(error);
                }
            }
            let until_poll = next_poll.saturating_duration_since(now);
            let until_due =
                termination.next_deadline().map(|due| due.saturating_duration_since(now));
            let until_report = (self.stdout.bytes + self.stderr.bytes > reported_bytes)
                .then(|| next_report.saturating_duration_since(now));
            let wait = [until_due, until_report, records.time_until_due(now)]
                .into_iter()
                .flatten()
                .fold(until_poll, Duration::min);
            let mut fds = vec![
                PollFd::new(requests.channel, PollFlags::IN),
                PollFd::new(&self.stdout.reader, PollFlags::IN),
                PollFd::new(&self.stderr.reader, PollFlags::IN),
            ];
            let watched_pidfd = pidfd.as_ref().filter(|_| status.is_none());
            fds.extend(watched_pidfd.map(|pidfd| PollFd::new(pidfd, PollFlags::IN)));
            fds.extend(self.stdin.blocked().map(|pipe| PollFd::new(pipe, PollFlags::OUT)));
            let wait = Timespec {
                tv_sec: wait.as_secs().try_into().unwrap_or(0),
                tv_nsec: wait.subsec_nanos().into(),
            };
            let polled = poll(&mut fds, Some(&wait)).is_ok();
            let happened = |position: usize| {
                polled && fds.get(position).is_some_and(|fd| !fd.revents().is_empty())
            };
            let (channel_readable, out, err) = (happened(0), happened(1), happened(2));
            let exited = watched_pidfd.is_some() && happened(3)
                || pidfd.is_none()
                    && status.is_none()
                    && process_tree::has_exited(WaitId::Pid(child));
            let gone = channel_readable && !requests.receive().unwrap_or(false);
            let sent = if gone {
                Err(io::ErrorKind::BrokenPipe.into())
            } else {
                records.send_if_due(Instant::now())
            };
            if sent.is_err() {
                process_tree::kill_tree(process, child, status, &mut used);
                sent?;
            }
            if exited && !termination.has_started() {
                break;
            }
            if exited {
                status = used.collect(process);
            }
            if out {
                self.stdout.read();
            }
            if err {
                self.stderr.read();
            }
            let written = self.stdout.bytes + self.stderr.bytes;
            if written > reported_bytes && Instant::now() >= next_report {
                (reported_bytes, next_report) =
                    (written, Instant::now() + prompted.elapsed().min(REPORT_INTERVAL));
                if let Err(error) = records.push(&self.interim_record(record)) {
                    process_tree::kill_tree(process, child, status, &mut used);
                    return Err(error);
                }
            }
            if Instant::now() >= next_poll {
                next_poll = Instant::now() + poll_interval;
                if started.elapsed() >= POLL_INTERVAL {
                    for queued in requests.hand_back() {
                        let handed_back =
                            TaskRecord { end: HANDED_BACK.to_owned(), ..initial_record(&queued) };
                        if let Err(error) = records.push(&handed_back) {
                            process_tree::kill_tree(process, child, status, &mut used);
                            return Err(error);
                        }
                    }
                }
                used.peak_kib = used.peak_kib.max(process_tree::memory_kib(child));
                process_tree::reap_orphans(child);
                self.interactive.iter_mut().for_each(|task| task.check(Instant::now()));
            }
        }
        if self.container.is_some() {
            contained::kill_all();
        }
        let status = process_tree::kill_tree(process, child, status, &mut used);
        self.stdout.read_rest();
        self.stderr.read_rest();
        Ok(ProcessResult { status, termination, used })
    }

    /// Returns an interim record with a running task's output so far.
    fn interim_record(&self, record: &TaskRecord) -> TaskRecord {
        TaskRecord {
            stdout: self.stdout.head.clone(),
            stdout_bytes: self.stdout.bytes,
            stderr: self.stderr.head.clone(),
            stderr_bytes: self.stderr.bytes,
            ..record.clone()
        }
    }

    /// Cleans up so that the next task starts in an empty directory.
    fn clean_up(&mut self, request: &LaunchRequest) {
        if let Some(container) = &self.container {
            // A container with a checkpoint directory is not reused, because the worker has yet to
            // read the last checkpoint.
            self.spent = !self.setup.checkpoint.is_empty()
                || !container.reset(Path::new(&self.setup.working_dir));
            return;
        }
        let dir = self.dir_number.to_string();
        let empty = || fs::read_dir(&dir).is_ok_and(|mut entries| entries.next().is_none());
        if request.input_dir.is_none() && !empty() {
            // Anything that cannot be removed now is removed later with the launcher's directory.
            remove(Path::new(&dir)).ok();
            (self.dir_number, self.dir_exists) = (self.dir_number + 1, false);
        }
    }
}

/// Returns the initial record of a task that has not started yet.
pub(crate) fn initial_record(request: &LaunchRequest) -> TaskRecord {
    TaskRecord {
        index: request.index,
        attempt: request.attempt,
        resumed: request.resumes,
        bundle_revision: Bundle::REVISION,
        ..TaskRecord::default()
    }
}

fn end(ended: &ProcessResult) -> (&'static str, i32) {
    // The signal is 0 if the task exited by itself, which it may also do after SIGTERM.
    let signal = ended.status.and_then(|status| status.signal()).unwrap_or(0);
    if ended.termination.is_timed_out() {
        return (TIMED_OUT, signal);
    }
    if ended.termination.is_preempted() {
        return (PREEMPTED, signal);
    }
    ended.status.and_then(|status| status.code()).map_or((SIGNALLED, signal), |code| (EXITED, code))
}

/// Substitutes a task's `{index}` and `{line}` in a text.
pub(crate) fn substitute(text: &str, request: &LaunchRequest) -> String {
    Placeholders { index: request.visible_index(), line: request.line.as_deref() }.substitute(text)
}

/// Resolves a program name to the first executable file in `path`, whose entries may be relative to
/// the task's directory. Leaving the search to the standard library would make it fork the
/// launcher, which is slower.
fn resolve_program(program: &str, path: &str, dir: &Path) -> PathBuf {
    let files = path
        .split(':')
        .filter(|_| !program.contains('/'))
        .map(|within| Path::new(within).join(program));
    let may_run = |file: &PathBuf| {
        let file = dir.join(file);
        file.is_file() && access(&file, Access::EXEC_OK).is_ok()
    };
    files.into_iter().find(may_run).unwrap_or_else(|| program.into())
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}
