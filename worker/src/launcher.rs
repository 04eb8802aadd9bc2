//! The process that starts the programs of arrays, one after the other: the worker has one for each task that runs at once.
//!
//! It is this program again, started with [`VERB`], small and with a single thread, so that a task costs a process and little
//! else. It gives up its rights before it reads anything, once, instead of each task. Orders come and records go through its
//! standard input, many at a time where tasks are short (`wire.rs`). When that closes, because the lease was cancelled or the worker is
//! gone, it ends with everything that its programs started.

pub(crate) mod apart;
mod contained;
pub(crate) mod family;
mod files;
mod gang;
mod input;
mod masking;
pub(crate) mod nobody;
mod notice;
mod orders;
mod output;
mod task;
mod wanted;
pub(crate) mod wire;

use contained::Container;
use matrixai_proto::v1::TaskRecord;
use orders::Orders;
use output::Output;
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
use task::Place;

pub(crate) use contained::MADE;
pub(crate) use files::{ALL_MADE, left_at, open};
pub(crate) use task::{
    BEHIND, ENDS, EXITED, IN_VAIN, INCOMPLETE, NOT_STARTED, SIGNALLED, SPENT, TIMED_OUT, UNABLE, WANTS_INPUT, fill,
    not_started, record_of,
};
pub(crate) use wanted::{KEPT_MAX, fits};

/// The first argument that makes a process a launcher.
pub(crate) const VERB: &str = "launch-programs";

/// The second argument of one that starts programs of somebody else than the machine's owner.
pub(crate) const GUEST: &str = "guest";

/// The second argument of one that is the first process of a container of crun, and of an engine's.
pub(crate) const CONTAINED: &str = "contained";
pub(crate) const IN_ENGINE: &str = "in-engine";

/// Whom programs run as where the worker may choose: nobody.
pub(crate) const NOBODY: u32 = 65_534;
/// Records are sent at the latest so long after they were made, while others are being made.
const SEND_EVERY: Duration = Duration::from_millis(5);
/// Records that are sent without waiting for that, bytes.
const SEND_BYTES: usize = 64 << 10;

/// Starts what it is told to until its standard input closes.
///
/// # Errors
/// When it may not change what it must before programs of others run, or the worker is gone.
pub(crate) fn run() -> io::Result<()> {
    let container = match std::env::args().nth(2).as_deref() {
        Some(CONTAINED) => Some(Container::of_crun()),
        Some(IN_ENGINE) => Some(Container::of_engine()),
        _ => None,
    };
    let channel = match &container {
        Some(Container::Engine { .. }) => UnixStream::connect(matrixai_container::CHANNEL)?,
        Some(Container::Crun { .. }) | None => UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?),
    };
    let (mut orders, mut records) = (Orders::new(&channel), Records::new(&channel));
    // Its programs inherit the pipes that it writes to. Their other ends are the worker's until it has given up its user.
    let outputs = if container.is_some() {
        contained::enter()
    } else {
        let outputs = Output::of(1).and_then(|stdout| Ok((stdout, Output::of(2)?)));
        outputs.and_then(|outputs| confine().map(|()| outputs))
    };
    records.say_ready(outputs.as_ref().err())?;
    let mut place = Place::new(outputs?, container);
    loop {
        // Records are sent early when nothing else is to be done.
        let flush = || if is_readable(&channel) { Ok(()) } else { records.send() };
        let Some(mut order) = orders.next(flush)? else { return Ok(()) };
        if let Some(setup) = order.setup.take() {
            place.set_up(*setup);
        }
        if place.spent {
            records.push(&TaskRecord { end: SPENT.to_owned(), ..record_of(&order) })?;
            return records.send();
        }
        let record = place.run(&order, &mut orders, &mut records)?;
        records.push(&record)?;
    }
}

/// Leaves this process and all that it starts no right that programs of others should not have. There is a single thread, hence
/// what the system keeps for each thread is the process's.
fn confine() -> io::Result<()> {
    setsid()?;
    // What programs leave behind becomes this process's child, and ends with them.
    set_child_subreaper(Some(getpid()))?;
    if nobody::can_be() {
        if getpid() == Pid::INIT {
            apart::see_only_own()?;
            // Its owner's programs may share what is on the machine.
            if std::env::args_os().nth(2).is_some_and(|whose| whose == GUEST) {
                apart::have_own_places()?;
            }
            apart::open_way_home()?;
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
    // Programs of the same user must not read or change it.
    set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
    Ok(())
}

/// Whether something went wrong for want of what a machine should have, whatever was to be started.
pub(crate) fn is_machines(error: &io::Error) -> bool {
    let wants =
        [Errno::AGAIN, Errno::NOMEM, Errno::MFILE, Errno::NFILE, Errno::NOSPC, Errno::DQUOT, Errno::IO, Errno::ROFS];
    Errno::from_io_error(error).is_some_and(|error| wants.contains(&error))
}

fn is_readable(channel: &UnixStream) -> bool {
    let now = Timespec { tv_sec: 0, tv_nsec: 0 };
    poll(&mut [PollFd::new(channel, PollFlags::IN)], Some(&now)) == Ok(1)
}

/// Records on their way to the worker.
#[derive(Debug)]
struct Records<'a> {
    channel: &'a UnixStream,
    bytes: Vec<u8>,
    /// When the first of them was made.
    since: Option<Instant>,
}

impl<'a> Records<'a> {
    fn new(channel: &'a UnixStream) -> Self {
        Self { channel, bytes: Vec::new(), since: None }
    }

    /// A record of no task: programs can be started, or why not.
    fn say_ready(&mut self, error: Option<&io::Error>) -> io::Result<()> {
        let stderr = error.map(|error| error.to_string().into_bytes()).unwrap_or_default();
        self.push(&TaskRecord { stderr, ..TaskRecord::default() })?;
        self.send()
    }

    fn push(&mut self, record: &TaskRecord) -> io::Result<()> {
        wire::frame(record, &mut self.bytes);
        self.since.get_or_insert_with(Instant::now);
        if self.bytes.len() >= SEND_BYTES { self.send() } else { self.send_if_due(Instant::now()) }
    }

    /// How long they may still wait.
    fn wait(&self, now: Instant) -> Option<Duration> {
        self.since.map(|since| SEND_EVERY.saturating_sub(now.saturating_duration_since(since)))
    }

    fn send_if_due(&mut self, now: Instant) -> io::Result<()> {
        if self.wait(now) == Some(Duration::ZERO) { self.send() } else { Ok(()) }
    }

    fn send(&mut self) -> io::Result<()> {
        self.since = None;
        let sent = self.channel.write_all(&self.bytes);
        self.bytes.clear();
        sent
    }
}
