//! The launcher process, which runs array tasks one after another. The worker has one launcher for
//! each concurrently running task.
//!
//! A launcher is this program re-executed with [`LAUNCHER_SUBCOMMAND`]. It is small and
//! single-threaded, so that a task costs little more than one process, and it drops its privileges
//! once, before reading any input. Requests and task records travel over the socket on its standard
//! input, in batches when tasks are short (`wire.rs`). When the socket closes, because the lease
//! was cancelled or the worker is gone, the launcher exits and kills everything that its tasks
//! started.

mod activity;
mod contained;
mod files;
mod gang;
mod input;
mod interaction;
pub(crate) mod isolation;
mod masking;
pub(crate) mod nobody;
mod output;
pub(crate) mod process_tree;
mod requests;
mod selection;
pub(crate) mod ssh;
mod task;
mod termination;
pub(crate) mod wire;

use contained::Container;
use matrixai_proto::v1::TaskRecord;
use output::OutputCapture;
use requests::RequestQueue;
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    io::Errno,
    process::{DumpableBehavior, Pid, getpid, set_child_subreaper, set_dumpable_behavior, setsid},
    thread::{set_no_new_privs, set_thread_groups, set_thread_res_gid, set_thread_res_uid},
};
use std::{
    io::{self, Write as _},
    os::{fd::AsFd as _, unix::net::UnixStream},
    time::{Duration, Instant},
};
use task::TaskExecutor;

pub(crate) use contained::WORK_UPPER_DIR;
pub(crate) use files::{ALL_CREATED, staged_path};
pub(crate) use interaction::{HOLDER_SUBCOMMAND, run_holder};
pub(crate) use matrixai_saves::files::{NOBODY, open_regular as open};
pub(crate) use matrixai_tasks::{
    outcomes::{EXITED, INCOMPLETE, SIGNALLED, TIMED_OUT, not_started},
    patterns::matches_pattern,
};
pub(crate) use selection::OUTPUT_FILES_MAX;
pub(crate) use task::{
    HANDED_BACK, PREEMPTED, SPENT, UNABLE, WANTS_INPUT, initial_record, substitute,
};
pub(crate) use wire::LAUNCHER_SUBCOMMAND;

/// The second argument of a launcher that runs programs of an account other than the machine's
/// owner.
pub(crate) const GUEST: &str = "guest";

/// The second arguments of a launcher that is the init process of a crun container, and of a Docker
/// or Podman container.
pub(crate) const CONTAINED: &str = "contained";
pub(crate) const IN_ENGINE: &str = "in-engine";

/// The maximum time for which a finished task's record is buffered while further tasks run. Each
/// batch wakes the worker, whose queue for this launcher must last longer than this.
const SEND_INTERVAL: Duration = Duration::from_millis(20);
/// Buffered task records are sent to the worker immediately once they reach this many bytes.
const SEND_BYTES: usize = 64 << 10;

/// Runs the requested tasks until the channel to the worker closes.
///
/// # Errors
/// Fails if privileges cannot be dropped before running other accounts' programs, or if the worker
/// is gone.
pub(crate) fn run() -> io::Result<()> {
    let container = match std::env::args().nth(2).as_deref() {
        Some(CONTAINED) => Some(Container::crun()),
        Some(IN_ENGINE) => Some(Container::engine()),
        _ => None,
    };
    let channel = match &container {
        Some(Container::Engine { .. }) => UnixStream::connect(matrixai_container::CHANNEL)?,
        Some(Container::Crun { .. }) | None => {
            UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?)
        }
    };
    let (mut requests, mut records) = (RequestQueue::new(&channel), RecordWriter::new(&channel));
    // Tasks inherit the launcher's output pipes. Their read ends must be opened first, while the
    // launcher still has the worker's user.
    let outputs = if container.is_some() {
        contained::enter()
    } else {
        let outputs =
            OutputCapture::open(1).and_then(|stdout| Ok((stdout, OutputCapture::open(2)?)));
        outputs.and_then(|outputs| confine().map(|()| outputs))
    };
    records.send_ready(outputs.as_ref().err())?;
    let mut executor = TaskExecutor::new(outputs?, container);
    loop {
        // Flush the buffered task records early if no further request from the worker is waiting.
        let flush = || if is_readable(&channel) { Ok(()) } else { records.send() };
        let Some(mut request) = requests.next(flush)? else { return Ok(()) };
        if let Some(setup) = request.setup.take() {
            executor.set_up(*setup);
        }
        if executor.spent {
            records.push(&TaskRecord { end: SPENT.to_owned(), ..initial_record(&request) })?;
            return records.send();
        }
        let record = executor.run(&request, &mut requests, &mut records)?;
        records.push(&record)?;
    }
}

/// Drops the privileges that untrusted programs must not have, for this process and its
/// descendants. The process is single-threaded, so the per-thread system calls apply to all of it.
fn confine() -> io::Result<()> {
    setsid()?;
    // Become a subreaper, so that orphaned processes are reparented here and can be killed with
    // their task.
    set_child_subreaper(Some(getpid()))?;
    if nobody::is_available() {
        if getpid() == Pid::INIT {
            isolation::mount_private_proc()?;
            // Only renters get private temporary directories; the owner's programs may share the
            // machine's.
            if std::env::args_os().nth(2).is_some_and(|argument| argument == GUEST) {
                isolation::mount_private_tmp()?;
            }
            isolation::expose_launcher_dir()?;
        }
        let (user, group) = (rustix::fs::Uid::from_raw(NOBODY), rustix::fs::Gid::from_raw(NOBODY));
        // Opening `/dev/stdout` or `/dev/stderr` opens the pipe again, which only its owner may do.
        for pipe in [io::stdout().as_fd(), io::stderr().as_fd()] {
            rustix::fs::fchown(pipe, Some(user), Some(group))?;
        }
        set_thread_groups(&[])?;
        set_thread_res_gid(group, group, group)?;
        set_thread_res_uid(user, user, user)?;
    }
    set_no_new_privs(true)?;
    // Prevent programs of the same user from reading or tracing this process.
    set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
    Ok(())
}

/// Whether an error is caused by the machine (resource exhaustion or a disk fault) and not by the
/// program being started.
pub(crate) fn is_machine_fault(error: &io::Error) -> bool {
    let machine_faults = [
        Errno::AGAIN,
        Errno::NOMEM,
        Errno::MFILE,
        Errno::NFILE,
        Errno::NOSPC,
        Errno::DQUOT,
        Errno::IO,
        Errno::ROFS,
    ];
    Errno::from_io_error(error).is_some_and(|error| machine_faults.contains(&error))
}

fn is_readable(channel: &UnixStream) -> bool {
    let now = Timespec { tv_sec: 0, tv_nsec: 0 };
    poll(&mut [PollFd::new(channel, PollFlags::IN)], Some(&now)) == Ok(1)
}

/// A buffer of task records to send to the worker.
#[derive(Debug)]
struct RecordWriter<'a> {
    channel: &'a UnixStream,
    bytes: Vec<u8>,
    /// The time at which the oldest buffered task record was added.
    since: Option<Instant>,
}

impl<'a> RecordWriter<'a> {
    fn new(channel: &'a UnixStream) -> Self {
        Self { channel, bytes: Vec::new(), since: None }
    }

    /// Sends the initial record, which belongs to no task. It signals readiness, or carries the
    /// error that prevents starting programs.
    fn send_ready(&mut self, error: Option<&io::Error>) -> io::Result<()> {
        let stderr = error.map(|error| error.to_string().into_bytes()).unwrap_or_default();
        self.push(&TaskRecord { stderr, ..TaskRecord::default() })?;
        self.send()
    }

    fn push(&mut self, record: &TaskRecord) -> io::Result<()> {
        wire::frame(record, &mut self.bytes);
        self.since.get_or_insert_with(Instant::now);
        if self.bytes.len() >= SEND_BYTES { self.send() } else { self.send_if_due(Instant::now()) }
    }

    /// Returns the time until the buffered records must be sent, or `None` if there are none.
    fn time_until_due(&self, now: Instant) -> Option<Duration> {
        self.since.map(|since| SEND_INTERVAL.saturating_sub(now.saturating_duration_since(since)))
    }

    fn send_if_due(&mut self, now: Instant) -> io::Result<()> {
        if self.time_until_due(now) == Some(Duration::ZERO) { self.send() } else { Ok(()) }
    }

    fn send(&mut self) -> io::Result<()> {
        self.since = None;
        let sent = self.channel.write_all(&self.bytes);
        self.bytes.clear();
        sent
    }
}
