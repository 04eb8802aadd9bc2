//! One task: a process in a folder and a process group of its own, whose output is read as it comes, and which ends with all
//! that it started when it takes too long, or is not wanted any more (`notice.rs`).

use super::{
    Records,
    contained::{self, Container, MADE},
    family,
    files::{self, left_at},
    gang,
    input::Input,
    is_machines,
    masking::Masking,
    notice::Notice,
    orders::Orders,
    output::Output,
    wanted::Folder,
    wire::{Order, Setup},
};
use crate::hardware::BY_BUS;
use matrixai_container::remove;
use matrixai_proto::v1::{Bundle, TaskRecord, Variable};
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
use wait4::Wait4 as _;

/// How tasks end, in the order of their numbers in a block's hash.
pub(crate) const ENDS: [&str; 5] = [EXITED, SIGNALLED, TIMED_OUT, NOT_STARTED, INCOMPLETE];
pub(crate) const EXITED: &str = "exited";
pub(crate) const SIGNALLED: &str = "signalled";
pub(crate) const TIMED_OUT: &str = "timed_out";
pub(crate) const NOT_STARTED: &str = "not_started";
/// Nothing could be started here. No task ends so: the worker gives its lease back.
pub(crate) const UNABLE: &str = "unable";
/// It was not begun, or had to end for others. No task ends so: it runs again later.
pub(crate) const IN_VAIN: &str = "in_vain";
/// It waited behind one that takes long. No task ends so: another launcher has it.
pub(crate) const BEHIND: &str = "behind";
/// Its container cannot be used again. No task ends so: a new one has it.
pub(crate) const SPENT: &str = "spent";
/// The task runs, and has room for the next chunk of its standard input. No task ends so.
pub(crate) const WANTS_INPUT: &str = "wants_input";
/// The task exited with 0 and lacks a file that was to be kept, or a part of its standard input.
pub(crate) const INCOMPLETE: &str = "incomplete";

/// How often a silent task is looked at: how much memory it has, what it left behind. Short ones are looked at, too. Whoever runs longer than that
/// holds up nobody behind it.
const LOOK_EVERY: Duration = Duration::from_millis(100);
const LOOK_FIRST: Duration = Duration::from_millis(10);
/// The same where the system does not tell when a process ends.
const LOOK_BLINDLY_EVERY: Duration = Duration::from_millis(1);
/// How often a task that goes on writing is told of; in its first second sooner, for whoever waits for its first line.
const TELL_FIRST: Duration = Duration::from_millis(20);
const TELL_EVERY: Duration = Duration::from_secs(1);
/// Where programs are looked for, unless their environment says something else.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Where tasks run one after the other: what each needs anew would cost more than the shortest of them.
#[derive(Debug)]
pub(super) struct Place {
    setup: Setup,
    container: Option<Container>,
    /// A task has left in it what the next one must not find.
    pub(super) spent: bool,
    /// The folder of tasks without inputs, if it is there; another one when what a task left cannot be removed.
    folder: u32,
    there: bool,
    /// The program that was looked for last, where, and its file.
    found: (String, String, PathBuf),
    stdout: Output,
    stderr: Output,
    stdin: Input,
}

/// What came of a process.
struct Ended {
    status: Option<ExitStatus>,
    notice: Notice,
    peak_kib: u64,
}

impl Place {
    pub(super) fn new((stdout, stderr): (Output, Output), container: Option<Container>) -> Self {
        Self {
            setup: Setup::default(),
            container,
            spent: false,
            folder: 0,
            there: false,
            found: Default::default(),
            stdout,
            stderr,
            stdin: Input::default(),
        }
    }

    /// Tasks from now on are this array's.
    pub(super) fn set_up(&mut self, setup: Setup) {
        let masking =
            || Masking::new(setup.secrets.iter().flat_map(|secrets| &secrets.env).map(|secret| secret.value.as_str()));
        (self.stdout.masking, self.stderr.masking) = (masking(), masking());
        self.setup = setup;
    }

    /// Runs a task to its end. An error: nobody wants it any more, and it has ended.
    pub(super) fn run(
        &mut self,
        order: &Order,
        orders: &mut Orders<'_>,
        records: &mut Records<'_>,
    ) -> io::Result<TaskRecord> {
        let began = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let start = Instant::now();
        let record = TaskRecord { started_us: micros(began), ..record_of(order) };
        if orders.stop().is_some() {
            return Ok(TaskRecord { end: IN_VAIN.to_owned(), ..record });
        }
        // The programs before it had these, too, and may have changed how they are written to.
        fcntl_setfl(io::stdout(), OFlags::empty())?;
        fcntl_setfl(io::stderr(), OFlags::empty())?;
        let mut child = match self.command(order).and_then(|mut command| command.spawn()) {
            Ok(child) => child,
            Err(error) => {
                self.stdin = Input::default();
                let program = self.setup.argv.first().map_or("", String::as_str);
                let record = not_started(record, &format!("{program}: {error}"));
                let there = Path::new(&self.folder_of(order)).is_dir();
                return Ok(if there && !is_machines(&error) {
                    record
                } else {
                    TaskRecord { end: UNABLE.to_owned(), ..record }
                });
            }
        };
        let [limit_s, grace_s] = [self.setup.time_limit_s, self.setup.grace_s].map(|s| Duration::from_secs(s.into()));
        let limit = (!limit_s.is_zero()).then(|| start + limit_s);
        self.stdout.all = Some(left_at(order, "stdout").into());
        self.stderr.all = Some(left_at(order, "stderr").into());
        let ended = self.follow(&mut child, (limit, grace_s), orders, records, &record)?;
        self.stdin = Input::default();
        let own = PathBuf::from(self.folder_of(order));
        let folder = self
            .container
            .as_ref()
            .map_or(Folder::plain(&own), |container| container.folder(Path::new(&self.setup.working_dir)));
        let outputs = if self.setup.keeps_all {
            files::keep_all(order, folder)
        } else {
            files::keep(&self.setup.outputs, order, folder)
        };
        self.tidy(order);
        let (stdout, stdout_bytes, all_stdout) = self.stdout.take();
        let (stderr, stderr_bytes, all_stderr) = self.stderr.take();
        let (end, code) = end(&ended);
        let ran_us = micros(start.elapsed());
        let peak_kib = ended.peak_kib;
        Ok(TaskRecord {
            end: end.to_owned(),
            code,
            ran_us,
            stdout,
            stdout_bytes,
            stderr,
            stderr_bytes,
            peak_kib,
            outputs,
            all_stdout,
            all_stderr,
            ..record
        })
    }

    /// Where what a task writes is, in the launcher's folder.
    fn folder_of(&self, order: &Order) -> String {
        let own = || if self.container.is_some() { MADE.to_owned() } else { self.folder.to_string() };
        order.folder.clone().unwrap_or_else(own)
    }

    fn command(&mut self, order: &Order) -> io::Result<Command> {
        let (setup, folder) = (&self.setup, self.folder_of(order));
        if self.container.is_none() && order.folder.is_none() && !self.there {
            fs::create_dir(&folder)?;
            self.there = true;
        }
        let (working_dir, start_dir) = match self.container {
            Some(_) => (PathBuf::from(&setup.working_dir), setup.start_dir.clone()),
            None => (Path::new(&setup.folder).join(&folder), folder),
        };
        let mut argv = setup.argv.iter().map(|text| fill(text, order));
        let program = argv.next().unwrap_or_default();
        let own = setup.base_env.iter().chain(&setup.env).rfind(|variable| variable.name == "PATH");
        let path = own.map_or_else(|| PATH.to_owned(), |variable| fill(&variable.value, order));
        if (&self.found.0, &self.found.1) != (&program, &path) {
            let file = found(&program, &path, Path::new(&start_dir));
            self.found = (program.clone(), path, file);
        }
        let checkpoint = Some(&setup.checkpoint).filter(|named| !named.is_empty()).map(|named| working_dir.join(named));
        let as_it_is = |variable: &'_ Variable| (variable.name.clone(), variable.value.clone());
        let mut stdin = Stdio::null();
        if setup.has_input {
            let (input, pipe) = Input::open()?;
            (self.stdin, stdin) = (input, pipe.into());
        }
        let mut command = Command::new(&self.found.2);
        command
            .args(argv)
            .env_clear()
            .env("PATH", PATH)
            .env("HOME", working_dir)
            .envs(setup.base_env.iter().map(as_it_is))
            .env("MATRIXAI_JOB", &setup.job)
            .env("MATRIXAI_INDEX", order.told().to_string())
            .env("MATRIXAI_ATTEMPT", order.attempt.to_string())
            .env("MATRIXAI_LEASE", order.lease.to_string())
            .env("MATRIXAI_TASKS", setup.tasks.to_string())
            .env("MATRIXAI_CORES", order.cores.to_string())
            .envs(gang::variables(setup, order))
            .envs(checkpoint.map(|folder| ("MATRIXAI_CHECKPOINT", folder)))
            .envs(order.line.as_ref().map(|line| ("MATRIXAI_LINE", line)))
            .envs(order.gpus.as_ref().map(|gpus| ("CUDA_VISIBLE_DEVICES", gpus)))
            .env(BY_BUS.0, BY_BUS.1)
            .envs(setup.env.iter().map(|variable| (&variable.name, fill(&variable.value, order))))
            .envs(setup.secrets.iter().flat_map(|secrets| &secrets.env).map(as_it_is))
            .current_dir(start_dir)
            .stdin(stdin)
            .process_group(0);
        Ok(command)
    }

    /// Follows a process to its end, which is when it has ended, not when whatever it left behind does: that is ended too. Only where it was
    /// told to end the others of its group have their time, since a shell may end before what it runs.
    /// `limit`: until when it may run, and how long it may still take then; `record`: what is known of it so far.
    fn follow(
        &mut self,
        process: &mut Child,
        (limit, grace): (Option<Instant>, Duration),
        orders: &mut Orders<'_>,
        records: &mut Records<'_>,
        record: &TaskRecord,
    ) -> io::Result<Ended> {
        let child =
            i32::try_from(process.id()).ok().and_then(Pid::from_raw).ok_or_else(|| io::Error::other("no id"))?;
        let end = pidfd_open(child, PidfdFlags::empty()).ok();
        let look_every = if end.is_some() { LOOK_EVERY } else { LOOK_BLINDLY_EVERY };
        let began = Instant::now();
        let (mut status, mut peak_kib, mut notice) = (None, 0, Notice::new(child, limit, grace));
        let mut look_at = Instant::now() + look_every.min(LOOK_FIRST);
        let (mut tell_at, mut told, mut prompted) = (began + TELL_FIRST, 0, began);
        loop {
            let now = Instant::now();
            notice.heed(orders.stop(), now);
            if notice.is_over(now) || status.is_some() && (!notice.is_given() || notice.is_heard()) {
                break;
            }
            if let Some(chunk) = orders.take_input() {
                self.stdin.receive(chunk);
                // Somebody may be waiting for the answer, as for the first line.
                (prompted, tell_at) = (now, tell_at.min(now + TELL_FIRST));
            }
            if self.stdin.feed() {
                let request = TaskRecord { end: WANTS_INPUT.to_owned(), ..record.clone() };
                if let Err(error) = records.push(&request).and_then(|()| records.send()) {
                    family::end(process, child, status);
                    return Err(error);
                }
            }
            let until_look = look_at.saturating_duration_since(now);
            let until_due = notice.due().map(|due| due.saturating_duration_since(now));
            let until_told =
                (self.stdout.bytes + self.stderr.bytes > told).then(|| tell_at.saturating_duration_since(now));
            let wait = [until_due, until_told, records.wait(now)].into_iter().flatten().fold(until_look, Duration::min);
            let mut fds = vec![
                PollFd::new(orders.channel, PollFlags::IN),
                PollFd::new(&self.stdout.reader, PollFlags::IN),
                PollFd::new(&self.stderr.reader, PollFlags::IN),
            ];
            let watched_end = end.as_ref().filter(|_| status.is_none());
            fds.extend(watched_end.map(|end| PollFd::new(end, PollFlags::IN)));
            fds.extend(self.stdin.blocked().map(|pipe| PollFd::new(pipe, PollFlags::OUT)));
            let wait = Timespec { tv_sec: wait.as_secs().try_into().unwrap_or(0), tv_nsec: wait.subsec_nanos().into() };
            let polled = poll(&mut fds, Some(&wait)).is_ok();
            let happened = |place: usize| polled && fds.get(place).is_some_and(|fd| !fd.revents().is_empty());
            let (heard, out, err) = (happened(0), happened(1), happened(2));
            let over = watched_end.is_some() && happened(3)
                || end.is_none() && status.is_none() && family::has_ended(WaitId::Pid(child));
            let gone = heard && !orders.hear().unwrap_or(false);
            let sent = if gone { Err(io::ErrorKind::BrokenPipe.into()) } else { records.send_if_due(Instant::now()) };
            if sent.is_err() {
                family::end(process, child, status);
                sent?;
            }
            if over && !notice.is_given() {
                break;
            }
            if over && let Ok(used) = process.wait4() {
                (status, peak_kib) = (Some(used.status), peak_kib.max(used.rusage.maxrss >> 10));
            }
            if out {
                self.stdout.read();
            }
            if err {
                self.stderr.read();
            }
            let written = self.stdout.bytes + self.stderr.bytes;
            if written > told && Instant::now() >= tell_at {
                (told, tell_at) = (written, Instant::now() + prompted.elapsed().min(TELL_EVERY));
                if let Err(error) = records.push(&self.so_far(record)) {
                    family::end(process, child, status);
                    return Err(error);
                }
            }
            if Instant::now() >= look_at {
                look_at = Instant::now() + look_every;
                if began.elapsed() >= LOOK_EVERY {
                    for order in orders.hand_back() {
                        let behind = TaskRecord { end: BEHIND.to_owned(), ..record_of(&order) };
                        if let Err(error) = records.push(&behind) {
                            family::end(process, child, status);
                            return Err(error);
                        }
                    }
                }
                peak_kib = peak_kib.max(family::memory_kib(child));
                family::reap_orphans(child);
            }
        }
        if self.container.is_some() {
            contained::end_all();
        }
        let (status, used_kib) = family::end(process, child, status);
        self.stdout.read_rest();
        self.stderr.read_rest();
        Ok(Ended { status, notice, peak_kib: peak_kib.max(used_kib) })
    }

    /// What a task has written that has not ended.
    fn so_far(&self, record: &TaskRecord) -> TaskRecord {
        TaskRecord {
            stdout: self.stdout.beginning.clone(),
            stdout_bytes: self.stdout.bytes,
            stderr: self.stderr.beginning.clone(),
            stderr_bytes: self.stderr.bytes,
            ..record.clone()
        }
    }

    /// The next task finds an empty folder.
    fn tidy(&mut self, order: &Order) {
        if let Some(container) = &self.container {
            // The worker has yet to read its last checkpoint.
            self.spent = !self.setup.checkpoint.is_empty() || !container.tidy(Path::new(&self.setup.working_dir));
            return;
        }
        let folder = self.folder.to_string();
        let empty = || fs::read_dir(&folder).is_ok_and(|mut entries| entries.next().is_none());
        if order.folder.is_none() && !empty() {
            // What cannot be removed goes with the launcher's folder.
            remove(Path::new(&folder)).ok();
            (self.folder, self.there) = (self.folder + 1, false);
        }
    }
}

/// The record of a task whose program could not be started.
pub(crate) fn not_started(record: TaskRecord, why: &str) -> TaskRecord {
    let stderr = format!("{why}\n").into_bytes();
    let stderr_bytes = stderr.len() as u64;
    TaskRecord { end: NOT_STARTED.to_owned(), stderr, stderr_bytes, ..record }
}

/// What is known of a task before it begins.
pub(crate) fn record_of(order: &Order) -> TaskRecord {
    TaskRecord {
        index: order.index,
        attempt: order.attempt,
        resumed: order.resumes,
        bundle_revision: Bundle::REVISION,
        ..TaskRecord::default()
    }
}

fn end(ended: &Ended) -> (&'static str, i32) {
    // None if it ended by itself, which it may also do when it is told to.
    let signal = ended.status.and_then(|status| status.signal()).unwrap_or(0);
    if ended.notice.is_late() {
        return (TIMED_OUT, signal);
    }
    if ended.notice.is_in_vain() {
        return (IN_VAIN, signal);
    }
    ended.status.and_then(|status| status.code()).map_or((SIGNALLED, signal), |code| (EXITED, code))
}

/// A text with a task's index and line in their places. What stands in doubled braces is the program's own: `{{index}}` becomes `{index}`.
pub(crate) fn fill(text: &str, order: &Order) -> String {
    if !text.contains('{') {
        return text.to_owned();
    }
    let index = order.told().to_string();
    let places = [Some(("{index}", index.as_str())), order.line.as_deref().map(|line| ("{line}", line))];
    let (mut filled, mut rest) = (String::with_capacity(text.len()), text);
    while let Some(at) = rest.find('{') {
        let (before, from) = rest.split_at(at);
        filled.push_str(before);
        let found = places.iter().flatten().find_map(|(place, value)| {
            let own = from.strip_prefix('{').and_then(|inner| inner.strip_prefix(place)?.strip_prefix('}'));
            own.map(|behind| (*place, behind)).or_else(|| Some((*value, from.strip_prefix(place)?)))
        });
        let (put, behind) = found.unwrap_or_else(|| from.split_at(1));
        filled.push_str(put);
        rest = behind;
    }
    filled + rest
}

/// The file of a program that is named without a folder: the first that this user may run in those of `path`, which may be within the task's.
/// (Where a search in `PATH` is left to the system, it copies the launcher first.)
fn found(program: &str, path: &str, folder: &Path) -> PathBuf {
    let files = path.split(':').filter(|_| !program.contains('/')).map(|within| Path::new(within).join(program));
    let may_run = |file: &PathBuf| {
        let file = folder.join(file);
        file.is_file() && access(&file, Access::EXEC_OK).is_ok()
    };
    files.into_iter().find(may_run).unwrap_or_else(|| program.into())
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}
