//! Soft state that only live views show: it is neither replicated nor kept.

use matrixai_proto::v1::{CoordinatorMessage, Look, OutputPart, Seen, TaskRecord, coordinator_message::Kind};
use matrixai_state::ids::{JobId, MachineId};
use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};
use tokio::sync::{mpsc, oneshot};
use tonic::Status;

/// Machines whose progress is kept; more are left out, since nothing depends on it.
const PROGRESS_MAX: usize = 10_000;

/// Characters that are kept of what a worker reports about its containers.
const REPORT_CHARS_MAX: usize = 1_000;

/// Questions to workers that are open at a time; more are not asked.
const QUESTIONS_MAX: usize = 1_024;

/// The way down to a worker. Messages are boxed, since a channel has room for many at once, also where there is none.
pub(crate) type Line = mpsc::Sender<Box<Result<CoordinatorMessage, Status>>>;

/// What workers were asked and have not answered.
#[derive(Debug, Default)]
struct Questions {
    last: u64,
    open: BTreeMap<u64, (MachineId, oneshot::Sender<Option<TaskRecord>>)>,
}

/// What a worker last said about the task that it runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Progress {
    /// Key of the assignment.
    pub(crate) key: String,
    /// Done, in millionths.
    pub(crate) done_e6: u32,
}

/// Progress of the machines with a session here, and when each coordinator was last heard.
#[derive(Debug, Default)]
pub(crate) struct Live {
    progress: Mutex<BTreeMap<MachineId, Progress>>,
    container_reports: Mutex<BTreeMap<MachineId, String>>,
    heard: Mutex<BTreeMap<u64, Instant>>,
    lines: Mutex<BTreeMap<MachineId, Line>>,
    questions: Mutex<Questions>,
}

impl Live {
    /// Notes a machine's progress; `None` forgets it.
    pub(crate) fn set_progress(&self, machine: MachineId, progress: Option<Progress>) {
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

    /// A machine's progress, if its session is here.
    pub(crate) fn progress(&self, machine: MachineId) -> Option<Progress> {
        lock(&self.progress).get(&machine).cloned()
    }

    /// Notes why a machine's worker cannot run containers; `None` forgets it. The text is a stranger's and reaches terminals, so it is
    /// cut short and loses control characters and direction overrides.
    pub(crate) fn set_container_report(&self, machine: MachineId, report: Option<&[u8]>) {
        let is_plain = |c: &char| !c.is_control() && !matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        let mut all = lock(&self.container_reports);
        all.remove(&machine);
        if let Some(report) = report.filter(|_| all.len() < PROGRESS_MAX) {
            all.insert(
                machine,
                String::from_utf8_lossy(report).chars().filter(is_plain).take(REPORT_CHARS_MAX).collect(),
            );
        }
    }

    /// That report, if the machine's session is here.
    pub(crate) fn container_report(&self, machine: MachineId) -> Option<String> {
        lock(&self.container_reports).get(&machine).cloned()
    }

    /// A machine has a session here.
    pub(crate) fn connected(&self, machine: MachineId, line: &Line) {
        lock(&self.lines).insert(machine, line.clone());
    }

    /// That session is over; the machine may have another.
    pub(crate) fn disconnected(&self, machine: MachineId, line: &Line) {
        let mut lines = lock(&self.lines);
        if lines.get(&machine).is_some_and(|present| present.same_channel(line)) {
            lines.remove(&machine);
            self.set_container_report(machine, None);
        }
    }

    /// Asks a machine what a task of it has written so far; none if its session is not here, or takes nothing more.
    pub(crate) fn look(
        &self,
        machine: MachineId,
        job: JobId,
        task: u64,
        part: Option<OutputPart>,
    ) -> Option<oneshot::Receiver<Option<TaskRecord>>> {
        let line = lock(&self.lines).get(&machine).cloned()?;
        let (sender, answer) = oneshot::channel();
        let mut questions = lock(&self.questions);
        // Whoever asked may have gone without an answer.
        questions.open.retain(|_, (_, sender)| !sender.is_closed());
        if questions.open.len() >= QUESTIONS_MAX {
            return None;
        }
        questions.last += 1;
        let number = questions.last;
        questions.open.insert(number, (machine, sender));
        let look = Kind::Look(Look { number, job: job.0.to_vec(), task, part });
        line.try_send(Box::new(Ok(CoordinatorMessage { kind: Some(look) }))).ok().map(|()| answer)
    }

    /// A machine has answered.
    pub(crate) fn seen(&self, machine: MachineId, Seen { number, task }: Seen) {
        let mut questions = lock(&self.questions);
        if questions.open.get(&number).is_some_and(|(asked, _)| *asked == machine)
            && let Some((_, sender)) = questions.open.remove(&number)
        {
            // Nobody may wait any more.
            sender.send(task).ok();
        }
    }

    /// Notes that a coordinator was heard just now.
    pub(crate) fn heard(&self, node: u64) {
        lock(&self.heard).insert(node, Instant::now());
    }

    /// Time since a coordinator was heard; `None` for never.
    pub(crate) fn silence(&self, node: u64) -> Option<Duration> {
        lock(&self.heard).get(&node).map(Instant::elapsed)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
