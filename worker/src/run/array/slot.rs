//! A launcher from the worker's side: what it was given, what it answered, and its end.

use super::{
    bundle::Provisions,
    checkpoint::Begun,
    container::{Cell, ContainerPlan},
    cores::Own,
    ending::GRACE_S_MAX,
    folder::{TaskFolder, Workplace},
    inputs::Inputs,
    limits::Group,
    outcome::{remark, succeeded},
    present::{Present, Running},
    stdin::{StdinFeed, StdinSource},
};
use crate::{
    agent::Array,
    artifacts::blocking,
    launcher::{
        self, BEHIND, GUEST, MADE, SIGNALLED, SPENT, VERB, WANTS_INPUT, apart, family, left_at, not_started, record_of,
        wire::{self, Order, Setup, Stop},
    },
};
use matrixai_proto::v1::{self, TaskRecord};
use matrixai_protocol::array::Work;
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    process::{Pid, PidfdFlags, Signal, pidfd_open},
};
use std::{
    collections::VecDeque,
    io::{self, BufReader},
    os::{fd::OwnedFd, unix::net},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::Arc,
    thread::JoinHandle,
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::UnixStream,
    time::timeout,
};

/// Tasks that a launcher has beside the one that runs: as many as take so long together, microseconds. Fewer would leave it
/// waiting for more, others could do what it has not begun. If what runs takes long after all, they come back.
const AHEAD_US: u64 = 20_000;
const AHEAD_MAX: u64 = 64;
/// Bytes that are read at once.
const READ_BYTES: usize = 64 << 10;
/// How long a launcher has to end its programs, s.
const END_S_MAX: i64 = 2;
/// How long one may take to say whether it can start programs when that is tried.
const TRIED_FOR: Duration = Duration::from_secs(5);
const CONTAINED_WITHIN: Duration = Duration::from_secs(20);

/// A process that runs tasks one after the other. Dropped, it ends with all that they started.
#[derive(Debug)]
pub(super) struct Launcher {
    channel: UnixStream,
    unsent: Vec<u8>,
    received: Vec<u8>,
    process: Option<Child>,
    /// Holds the folders that its tasks run in.
    folder: Option<TaskFolder>,
    /// What it and its tasks may take, where that can be limited.
    group: Option<Group>,
    /// The container whose first process it is, and that one's working folder once it has a task.
    cell: Option<Cell>,
    working_folder: Option<Arc<TaskFolder>>,
    /// Its container was furnished for one task.
    single_use: bool,
    /// Its container runs no more tasks.
    spent: bool,
    /// Whether its programs are another user of the machine, who could link to files that are not his.
    apart: bool,
    /// The closed folder above its own that it has covered with an empty one.
    covered: Option<PathBuf>,
    ready: bool,
    /// It begins nothing more.
    stopped: bool,
    pinned: bool,
    /// The array whose tasks it has, and what it is to be told of that with the next one.
    job: [u8; 20],
    present: Present,
    /// Where its tasks find each other, if they are a gang's.
    hosts: String,
    untold: Option<Box<Setup>>,
    /// The standard input of that array's only task, and whether the launcher waits for a chunk of it.
    stdin: Option<StdinSource>,
    wants_input: bool,
    given: VecDeque<Given>,
    /// What runs takes long: nothing more waits behind it.
    late: bool,
    /// How long the last task took, microseconds; 0 before the first.
    task_us: u64,
    made: u64,
}

#[derive(Debug)]
struct Given {
    order: Order,
    /// Removed when its task is done, and its last checkpoint is stored.
    _folder: Option<Arc<TaskFolder>>,
    stdin: Option<StdinFeed>,
}

/// What became of tasks that a launcher was given.
#[derive(Debug)]
pub(super) enum Answer {
    /// It has none.
    Nothing,
    /// One is done.
    Done(Order, Box<TaskRecord>),
    /// It has not begun one, since another takes long.
    Behind(Order),
    /// Its container has not begun these, and is over.
    Spent(Vec<Order>),
    /// The launcher ended before these, of which the first may have begun.
    Gone(Vec<Order>, io::Error),
}

impl Launcher {
    /// Blocks. `guest`: for programs of somebody else than the machine's owner.
    pub(super) fn start(workplace: &Workplace, guest: bool) -> io::Result<Self> {
        let folder = workplace.folder()?;
        let home = std::fs::canonicalize(&folder.0)?;
        let covered = apart::covered(&home).filter(|_| workplace.numbers_apart()).map(Path::to_owned);
        let (ours, process) = process(&folder.0, workplace.numbers_apart(), guest)?;
        let mut launcher = Self::new(workplace, folder, ours, process, None)?;
        launcher.covered = covered;
        Ok(launcher)
    }

    /// Whether it hides a folder from its programs that has been opened to them since it started.
    pub(super) fn hides_too_much(&self) -> bool {
        self.covered.as_deref().is_some_and(|folder| !apart::is_closed(folder))
    }

    /// One in a container with these GPUs, which is made when it is given its first task.
    pub(super) async fn contain(workplace: &Workplace, plan: Arc<ContainerPlan>, cards: &[u32]) -> io::Result<Self> {
        let (workplace, cards) = (workplace.clone(), cards.to_vec());
        blocking(move || {
            let (cell, ours, process) = Cell::start(&workplace, plan, cards)?;
            Self::new(&workplace, TaskFolder(cell.home()), ours, process, Some(cell))
        })
        .await
    }

    fn new(
        workplace: &Workplace,
        folder: TaskFolder,
        ours: net::UnixStream,
        process: Child,
        cell: Option<Cell>,
    ) -> io::Result<Self> {
        ours.set_nonblocking(true)?;
        // It starts nothing before it is told to.
        let group = workplace.limits().group(process.id(), cell.as_ref().map(Cell::processes_max));
        Ok(Self {
            channel: UnixStream::from_std(ours)?,
            unsent: Vec::new(),
            received: Vec::new(),
            process: Some(process),
            folder: Some(folder),
            group,
            apart: workplace.apart() && cell.is_none(),
            covered: None,
            cell,
            working_folder: None,
            single_use: false,
            spent: false,
            ready: false,
            stopped: false,
            job: [0; 20],
            present: workplace.present(),
            hosts: String::new(),
            pinned: false,
            untold: None,
            stdin: None,
            wants_input: false,
            given: VecDeque::new(),
            late: false,
            task_us: 0,
            made: 0,
        })
    }

    /// Whether it can run tasks in such containers with these GPUs, or on the machine's own system.
    pub(super) fn is_of(&self, plan: Option<&Arc<ContainerPlan>>, cards: &[u32]) -> bool {
        match (&self.cell, plan) {
            (Some(cell), Some(plan)) => cell.is_of(plan, cards),
            (cell, plan) => cell.is_none() && plan.is_none(),
        }
    }

    /// Makes its container, waits until it could start programs there, and leaves nothing of it.
    pub(super) async fn try_out(mut self, workplace: &Workplace) -> io::Result<()> {
        let folder = workplace.furnish(
            self.home().join(MADE),
            self.cell.as_ref().and_then(Cell::owner),
            &Inputs::default(),
            0,
            None,
        )?;
        self.begin_in(Arc::new(folder));
        let ready = timeout(CONTAINED_WITHIN, self.wait_until_ready()).await.unwrap_or_else(|late| Err(late.into()));
        let ready = ready.map_err(|error| io::Error::other(self.why_gone(&error)));
        let ending = self.end();
        drop(self);
        blocking(move || ending.map(JoinHandle::join)).await;
        ready
    }

    /// Has its keeper make the container over this folder.
    fn begin_in(&mut self, folder: Arc<TaskFolder>) {
        self.working_folder = Some(folder);
        self.unsent.insert(0, 0);
    }

    /// What it is told with its next task.
    pub(super) fn set_up(&mut self, setup: Setup) {
        self.untold = Some(Box::new(match &self.cell {
            Some(cell) => cell.tell(setup),
            None => setup,
        }));
    }

    /// Tasks that it is given from now on are this array's.
    pub(super) fn serve(&mut self, array: &Array, provisions: &Provisions) {
        let hosts = array.hosts.join(",");
        if (self.job, &self.hosts) == (array.job, &hosts) {
            return;
        }
        if let Some(group) = &mut self.group {
            group.allow(array.spec.memory_bytes);
        }
        let program = &array.program;
        let variable = |(name, value): &(String, String)| v1::Variable { name: name.clone(), value: value.clone() };
        self.set_up(Setup {
            argv: if let Work::Command(argv) = &program.work { argv.clone() } else { Vec::new() },
            env: program.env.iter().map(variable).collect(),
            job: hex::encode(array.job),
            time_limit_s: array.spec.time_limit_s,
            folder: self.home().display().to_string(),
            outputs: program.outputs.clone(),
            tasks: array.spec.tasks,
            hosts: hosts.clone(),
            grace_s: array.spec.grace_s.min(GRACE_S_MAX),
            checkpoint: array.checkpoint.as_ref().map(|checkpoint| checkpoint.folder.clone()).unwrap_or_default(),
            secrets: provisions.secrets.clone(),
            keeps_all: provisions.keeps_all,
            has_input: provisions.stdin.is_some(),
            ..Setup::default()
        });
        self.stdin.clone_from(&provisions.stdin);
        (self.job, self.hosts, self.task_us) = (array.job, hosts, 0);
    }

    /// Has its tasks keep to these cores from now on, or to none in particular.
    pub(super) fn keep_to(&mut self, cores: &Own, pinned: bool) {
        if let Some(id) = self.id().filter(|_| pinned || self.pinned) {
            cores.pin(id, pinned);
            self.pinned = pinned;
        }
    }

    /// Whether it should have another task. `alone`: only if it has none.
    pub(super) fn wants(&self, alone: bool) -> bool {
        let ahead = AHEAD_US.checked_div(self.task_us).unwrap_or(0).min(AHEAD_MAX);
        // While answers are there to be read, more orders would be a message each.
        let several = !alone && !self.late && self.received.is_empty();
        !self.spent && !self.single_use && (self.given.is_empty() || several && (self.given.len() as u64) <= ahead)
    }

    /// Gives it a task, in a folder of its own if that needs any files.
    pub(super) async fn give(
        &mut self,
        mut order: Order,
        workplace: &Workplace,
        inputs: &Inputs,
        checkpoint: Option<Begun>,
    ) -> io::Result<()> {
        let mut folder = None;
        order.resumes = checkpoint.as_ref().is_some_and(Begun::resumes);
        let has_own = !inputs.is_empty() || checkpoint.is_some();
        let is_first = self.cell.is_some() && self.working_folder.is_none();
        if let Some(home) = self.folder.as_ref().filter(|_| has_own || is_first) {
            self.made += 1;
            let name = if is_first { MADE.to_owned() } else { format!("t{}", self.made) };
            let owner = self.cell.as_ref().map_or(workplace.owner(), Cell::owner);
            let (workplace, inputs, path) = (workplace.clone(), inputs.clone(), home.0.join(&name));
            let index = order.told();
            let furnish = move || {
                let made = workplace.furnish(path, owner, &inputs, index, checkpoint.as_ref());
                made.map(|made| (Arc::new(made), checkpoint))
            };
            let (made, checkpoint) = blocking(furnish).await?;
            if let Some(checkpoint) = checkpoint {
                checkpoint.watch(&made).await;
            }
            if is_first {
                self.single_use = has_own || self.cell.as_ref().is_some_and(Cell::is_engines);
                self.begin_in(made);
            } else {
                (folder, order.folder) = (Some(made), Some(name));
            }
        }
        if let Some(cell) = &self.cell {
            order.gpus = Some(cell.gpus.clone());
        }
        order.setup = self.untold.take();
        wire::frame(&order, &mut self.unsent);
        order.setup = None;
        self.given.push_back(Given { order, _folder: folder, stdin: self.stdin.as_ref().map(StdinSource::feed) });
        Ok(())
    }

    /// Has what it runs end, and nothing more begin.
    pub(super) fn stop(&mut self, stop: Stop) {
        self.stopped = true;
        wire::frame(&Order { stop: Some(stop), ..Order::default() }, &mut self.unsent);
    }

    /// Whether it begins nothing more.
    pub(super) const fn is_stopped(&self) -> bool {
        self.stopped
    }

    /// Waits for the next task to be done. Nothing is lost when this is dropped before.
    pub(super) async fn answer(&mut self) -> Answer {
        if self.spent {
            return Answer::Spent(self.given.drain(..).map(|given| given.order).collect());
        }
        if self.given.is_empty() {
            return Answer::Nothing;
        }
        let answer = self.record().await;
        if answer.as_ref().is_ok_and(|record| record.end == SPENT) {
            return Answer::Spent(self.given.drain(..).map(|given| given.order).collect());
        }
        let answer = answer.or_else(|error| self.last_record(&error).ok_or(error));
        if let Ok(record) = &answer
            && record.end == BEHIND
            && let Some(given) = self.place_of(record).and_then(|place| self.given.remove(place))
        {
            self.late = true;
            return Answer::Behind(given.order);
        }
        self.forget();
        (self.late, self.wants_input) = (false, false);
        match answer {
            Ok(mut record) => match self.given.pop_front() {
                Some(given) => {
                    self.task_us = record.ran_us.max(1);
                    if let Some(stdin) = given.stdin {
                        stdin.conclude(&mut record);
                    }
                    if let Some(group) = self.group.as_mut() {
                        group.explain(&mut record);
                    }
                    let failed = self.cell.as_ref().filter(|_| !succeeded(&record));
                    if let Some(why) = failed.and_then(|cell| cell.explanation(&record.stderr)) {
                        remark(&mut record, &why);
                    }
                    self.spent |= self.single_use;
                    Answer::Done(given.order, Box::new(record))
                }
                None => Answer::Nothing,
            },
            Err(error) => {
                let error = if self.ready { error } else { io::Error::other(self.why_gone(&error)) };
                tracing::warn!(%error, "a launcher of programs ended");
                Answer::Gone(self.given.drain(..).map(|given| given.order).collect(), error)
            }
        }
    }

    /// The record of the task whose container could not be made through the job's fault, or was ended for what it wrote; otherwise none.
    fn last_record(&mut self, error: &io::Error) -> Option<TaskRecord> {
        let (cell, order) = (self.cell.as_ref()?, &self.given.front()?.order);
        let record = if self.ready {
            let (why, so_far) =
                (cell.excess()?, self.present.so_far(self.job, order.index).unwrap_or_else(|| record_of(order)));
            let (stdout_bytes, stderr_bytes) = (so_far.stdout.len() as u64, so_far.stderr.len() as u64);
            let mut record = TaskRecord {
                end: SIGNALLED.to_owned(),
                code: Signal::KILL.as_raw(),
                stdout_bytes,
                stderr_bytes,
                ..so_far
            };
            remark(&mut record, &format!("ended by its worker: {why}"));
            record
        } else if cell.is_job_at_fault() {
            not_started(record_of(order), &format!("its container cannot be made: {}", self.why_gone(error)))
        } else {
            return None;
        };
        self.spent = true;
        Some(record)
    }

    fn why_gone(&self, error: &io::Error) -> String {
        self.cell.as_ref().map(Cell::last_words).filter(|words| !words.is_empty()).unwrap_or_else(|| error.to_string())
    }

    /// Its process, which leads the session of all that its tasks start.
    pub(super) fn id(&self) -> Option<Pid> {
        let id = self.process.as_ref().and_then(|process| i32::try_from(process.id()).ok());
        id.and_then(Pid::from_raw)
    }

    /// The folder that its tasks' folders are in.
    pub(super) fn home(&self) -> &Path {
        self.folder.as_ref().map_or(Path::new(""), |folder| &folder.0)
    }

    /// Whether it could ever start programs.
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
            self.cell.iter().for_each(Cell::note_started);
        }
        Ok(())
    }

    async fn record(&mut self) -> io::Result<TaskRecord> {
        self.wait_until_ready().await?;
        loop {
            let record = self.next().await?;
            // Programs could have taken it over: nothing else is believed.
            let place = self.place_of(&record).filter(|place| (*place > 0) == (record.end == BEHIND));
            let Some(order) = place.and_then(|place| self.given.get(place)).map(|given| &given.order) else {
                return Err(io::Error::other("it answered for a task that it was not given"));
            };
            if record.end == WANTS_INPUT {
                self.wants_input = true;
                continue;
            }
            if !record.end.is_empty() {
                return Ok(record);
            }
            let [stdout, stderr] = ["stdout", "stderr"].map(|output| self.home().join(left_at(order, output)));
            let record = TaskRecord { stands_for: order.stands_for, ..record };
            self.present.note(self.job, Running { record, stdout, stderr, apart: self.apart });
        }
    }

    /// The place of a record's task among those that it has.
    fn place_of(&self, record: &TaskRecord) -> Option<usize> {
        self.given.iter().position(|given| (given.order.index, given.order.attempt) == (record.index, record.attempt))
    }

    /// How many tasks it has that it has not begun.
    pub(super) fn ahead(&self) -> usize {
        self.given.len().saturating_sub(1)
    }

    /// Starts the thread that removes what is left of it. It ends when its channel closes, which is when this is dropped.
    fn end(&mut self) -> Option<JoinHandle<()>> {
        let process = self.process.take()?;
        let left = (self.working_folder.take(), self.folder.take(), self.group.take(), self.cell.take());
        let ending = std::thread::Builder::new().name("launcher-end".to_owned()).spawn(move || {
            end(process);
            drop(left);
        });
        ending.inspect_err(|error| tracing::warn!(%error, "a launcher of programs ends unseen")).ok()
    }

    /// The task that it was given first does not run any more.
    fn forget(&self) {
        if let Some(given) = self.given.front() {
            self.present.forget(self.job, given.order.index);
        }
    }

    async fn next(&mut self) -> io::Result<TaskRecord> {
        loop {
            if let Some(record) = wire::take(&mut self.received)? {
                return Ok(record);
            }
            self.received.reserve(READ_BYTES);
            let (mut from, mut to) = self.channel.split();
            // A launcher that requests chunks without reading them must not fill this process's memory.
            let feed = self.given.front_mut().and_then(|given| given.stdin.as_mut());
            let feed = feed.filter(|_| self.wants_input && self.unsent.is_empty());
            // Both at once: a launcher whose records nobody reads takes no orders either.
            tokio::select! {
                Some(chunk) = async { Some(feed?.next().await) } => {
                    self.wants_input = false;
                    wire::frame(&Order { input: Some(chunk), ..Order::default() }, &mut self.unsent);
                }
                read = from.read_buf(&mut self.received) => {
                    if read? == 0 {
                        return Err(io::ErrorKind::UnexpectedEof.into());
                    }
                }
                written = to.write(&self.unsent), if !self.unsent.is_empty() => {
                    // One that has ended may have answered before: that is still read, and then its end.
                    self.unsent.drain(..written.unwrap_or(self.unsent.len()));
                }
            }
        }
    }
}

/// Starts a launcher in a folder. `apart`: with process numbers of its own.
fn process(folder: &Path, apart: bool, guest: bool) -> io::Result<(net::UnixStream, Child)> {
    let (ours, theirs) = net::UnixStream::pair()?;
    let ((_stdout, to_stdout), (_stderr, to_stderr)) = (io::pipe()?, io::pipe()?);
    // This program, also if its file was replaced.
    let mut command = Command::new("/proc/self/exe");
    command
        .arg(VERB)
        .args(guest.then_some(GUEST))
        .env_clear()
        .current_dir(folder)
        .stdin(Stdio::from(OwnedFd::from(theirs)));
    command.stdout(to_stdout).stderr(to_stderr);
    Ok((ours, if apart { launcher::apart::start(&mut command)? } else { command.spawn()? }))
}

/// Tries whether launchers can have process numbers of their own.
///
/// # Errors
/// Why not.
pub(super) fn try_apart(folder: &Path) -> io::Result<()> {
    let (ours, mut process) = process(folder, true, true)?;
    let ready =
        ours.set_read_timeout(Some(TRIED_FOR)).and_then(|()| wire::read::<TaskRecord>(&mut BufReader::new(&ours)));
    drop(ours);
    process.kill().ok();
    process.wait()?;
    let ready = ready?.ok_or(io::ErrorKind::UnexpectedEof)?;
    if ready.stderr.is_empty() {
        Ok(())
    } else {
        Err(io::Error::other(String::from_utf8_lossy(&ready.stderr).into_owned()))
    }
}

impl Drop for Launcher {
    fn drop(&mut self) {
        self.forget();
        self.end();
    }
}

/// Waits for a launcher to end, and sees to it that nothing is left of what it started.
fn end(mut process: Child) {
    let Some(id) = i32::try_from(process.id()).ok().and_then(Pid::from_raw) else { return };
    let over = pidfd_open(id, PidfdFlags::empty()).is_ok_and(|ended| {
        let wait = Timespec { tv_sec: END_S_MAX, tv_nsec: 0 };
        poll(&mut [PollFd::new(&ended, PollFlags::IN)], Some(&wait)) == Ok(1)
    });
    if !over {
        process.kill().ok();
    }
    // Its session keeps its number while it is not waited for, and it may have been killed by what it ran.
    family::end_session(id);
    process.wait().ok();
}
