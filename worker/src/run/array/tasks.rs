//! The tasks of a lease, handed to as many launchers as run at once.

use super::{
    super::{Failure, Job, PROGRAM},
    bundle::Provisions,
    cards::Taken,
    checkpoint::Checkpoints,
    cores::Own,
    ending::Listener,
    inputs::Inputs,
    left::Left,
    outcome::succeeded,
    outputs::Finished,
    slot::{Answer, Launcher},
    texts::Texts,
    trial::Trial,
};
use crate::{
    agent::{Array, Event, Return},
    convert,
    launcher::{IN_VAIN, INCOMPLETE, SIGNALLED, UNABLE, is_machines, not_started, record_of, wire::Order},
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
    time::timeout,
};

/// How long it may take until a worker hears what its programs were told.
const TOLD_WITHIN: Duration = Duration::from_secs(1);
/// A task has failed once so many launchers ended while it was the only one that they had.
const BURIED_MAX: u32 = 3;

/// What of a lease is to be run, and where its records go.
pub(super) struct Tasks<'a> {
    job: &'a Job,
    array: &'a Array,
    provisions: &'a Provisions,
    texts: Texts,
    inputs: Inputs,
    checkpoints: Checkpoints,
    left: Arc<Mutex<Left>>,
    /// Told when a launcher gives tasks back, and when none has any more that it has not begun.
    changed: Notify,
    /// Whether a launcher has answered for one of the tasks.
    has_run: AtomicBool,
    done: mpsc::Sender<Finished>,
}

/// What of a lease was not run, and why.
#[derive(Debug)]
pub(super) enum Rest {
    None,
    /// It was stopped; the task behind the last that had begun.
    Stopped(u64),
    /// The program does not work on this machine; what came of the last task.
    Failed(String),
}

/// Reports of single tasks that are given back have the numbers of their blocks from here on, behind those of all others.
const GIVEN_BACK_FROM: u32 = 1 << 31;

/// What of its machine a task takes, as long as this is not dropped.
struct Room {
    cores: Own,
    cards: Taken,
    _others: (Option<OwnedSemaphorePermit>, Option<OwnedSemaphorePermit>, Vec<OwnedSemaphorePermit>),
}

impl<'a> Tasks<'a> {
    pub(super) fn new(
        job: &'a Job,
        array: &'a Array,
        provisions: &'a Provisions,
        texts: Texts,
        inputs: Inputs,
        known: &[TaskRecord],
        done: mpsc::Sender<Finished>,
    ) -> Self {
        // A gang's tasks run at once: none waits behind another. What one goes on from is fetched when it begins.
        let alone = array.spec.gang || array.checkpoint.is_some();
        let mut left = Left::of(array, known);
        (left.alone, left.trial) = (alone, Trial::of(array));
        let left = Arc::new(Mutex::new(left));
        job.env.leases.begin(array, &left);
        Self {
            job,
            array,
            provisions,
            texts,
            inputs,
            checkpoints: Checkpoints::new(job, array),
            left,
            changed: Notify::new(),
            has_run: AtomicBool::new(false),
            done,
        }
    }

    /// Runs all of them and hands on what came of them. Answers what is left.
    pub(super) async fn run(self) -> Result<Rest, Failure> {
        let workplace = &self.job.env.workplace;
        if !workplace.suffices(&self.array.spec) {
            return Err(Failure::Internal("this machine has not the GPUs and resources that a task needs".to_owned()));
        }
        let forms = workplace.forms(&self.array.spec);
        let tasks = self.array.spec.chunks().tasks_of(self.array.first, self.array.end - self.array.first);
        let tasks = usize::try_from(tasks).unwrap_or(usize::MAX);
        try_join_all(forms.into_iter().take(tasks).map(|form| self.run_some(form))).await?;
        let left = self.left();
        Ok(match &left.trial {
            _ if left.owed => Rest::Stopped(left.end),
            _ if left.ending.is_given() => Rest::None,
            Trial::Failed(why) if left.next < left.end || !left.again.is_empty() => Rest::Failed(why.clone()),
            Trial::Failed(_) | Trial::Open | Trial::Over => Rest::None,
        })
    }

    /// Has one launcher run tasks until none is left.
    async fn run_some(&self, form: &ResourceVariant) -> Result<(), Failure> {
        let workplace = &self.job.env.workplace;
        let mut ending = self.left().ending.listen();
        let room = tokio::select! {
            room = self.room(form) => room,
            _ = ending.next() => return Ok(()),
        };
        let (mut launcher, mut ahead): (Option<Launcher>, usize) = (None, 0);
        loop {
            while launcher.as_ref().is_none_or(|launcher| launcher.wants(self.left().alone)) {
                let Some(mut order) = self.take().await else { break };
                if let Some(why) = self.inputs.bar(order.told()) {
                    // Another attempt would find the same.
                    self.hand_on(&order, not_started(record_of(&order), &why).into()).await;
                    continue;
                }
                if let Some(why) = &self.provisions.obstacle {
                    self.judge(&order, not_started(record_of(&order), why).into()).await;
                    continue;
                }
                (order.gpus, order.cores) = (Some(room.cards.visible()), form.cores);
                let to = match &mut launcher {
                    Some(launcher) => launcher,
                    none => {
                        let started = workplace.launcher(self.array, self.provisions, room.cards.numbers()).await;
                        let mut started = started.map_err(|error| self.cannot_start(error))?;
                        started.keep_to(&room.cores, self.array.spec.pinned);
                        none.insert(started)
                    }
                };
                let checkpoint = self.checkpoints.begin(order.index).await?;
                if let Err(error) = to.give(order.clone(), workplace, &self.inputs, checkpoint).await {
                    if is_machines(&error) || !to.home().is_dir() {
                        return Err(self.cannot_start(error));
                    }
                    self.judge(&order, not_started(record_of(&order), &format!("its folder: {error}")).into()).await;
                }
            }
            self.note_ahead(&mut ahead, launcher.as_ref());
            self.leave_late().await;
            let Some(answering) = &mut launcher else {
                if self.wait_for_more(&mut ending).await {
                    continue;
                }
                return Ok(());
            };
            let answer = tokio::select! {
                answer = answering.answer() => answer,
                ending = ending.next() => {
                    answering.stop(ending.stop());
                    continue;
                }
            };
            self.has_run.fetch_or(answering.was_ready(), Ordering::Relaxed);
            if let Answer::Done(order, record) = &answer {
                self.checkpoints.end(order.index, record).await;
            }
            match answer {
                Answer::Done(_, record) if record.end == IN_VAIN => {}
                Answer::Done(_, record) if record.end == UNABLE => {
                    // It begins with the program's name.
                    let why = String::from_utf8_lossy(&record.stderr);
                    let why = why.rsplit_once(": ").filter(|_| self.is_private()).map_or(&*why, |(_, error)| error);
                    return Err(unable(io::Error::other(why.to_owned())));
                }
                Answer::Done(order, record) => {
                    // Whoever ends this worker may tell its programs, too: then it hears of that in the same moment.
                    if was_told(&record)
                        && !self.left().ending.is_given()
                        && let Ok(ending) = timeout(TOLD_WITHIN, ending.next()).await
                    {
                        answering.stop(ending.stop());
                        if !ending.stop().keep {
                            continue;
                        }
                    }
                    let names = (&self.array.program.outputs[..], self.provisions.keeps_all);
                    // Up to here only a cut-off standard input makes a task incomplete, and no other attempt would get more of it.
                    let is_final = self.provisions.stdin.is_some() && record.end == INCOMPLETE;
                    let finished = Finished::take(workplace, answering.home(), names, &order, *record).await;
                    if is_final {
                        self.hand_on(&order, finished).await;
                    } else {
                        self.judge(&order, finished).await;
                    }
                }
                Answer::Behind(order) => {
                    {
                        let mut left = self.left();
                        left.hand_back(order.index, order.attempt);
                        left.came_back |= left.asked;
                    }
                    self.changed.notify_waiters();
                }
                Answer::Spent(orders) => {
                    launcher = None;
                    let mut left = self.left();
                    orders.iter().rev().for_each(|order| left.hand_back(order.index, order.attempt));
                }
                Answer::Gone(orders, error) => {
                    if !answering.was_ready() {
                        return Err(self.cannot_start(error));
                    }
                    launcher = None;
                    self.bury(orders).await;
                }
                Answer::Nothing if self.wait_for_more(&mut ending).await => {}
                Answer::Nothing => break,
            }
        }
        if let Some(launcher) = launcher.filter(|launcher| !launcher.is_stopped()) {
            workplace.keep(self.array, launcher);
        }
        Ok(())
    }

    /// How the lease ends when a launcher or its container does not start through this machine's fault.
    fn cannot_start(&self, error: io::Error) -> Failure {
        match &self.provisions.container {
            Some(plan) => plan.failure(&error),
            // Programs of the job that have run could have caused it.
            None if self.has_run.load(Ordering::Relaxed) => unable(error),
            None => Failure::CannotStart(format!("programs cannot be started here: {error}")),
        }
    }

    /// Notes how many tasks this launcher has that it has not begun.
    fn note_ahead(&self, noted: &mut usize, launcher: Option<&Launcher>) {
        let now = launcher.map_or(0, Launcher::ahead);
        if now != *noted {
            let mut left = self.left();
            left.ahead = left.ahead + now - *noted;
            *noted = now;
            if left.ahead == 0 {
                self.changed.notify_waiters();
            }
        }
    }

    /// Leaves what came back from behind a task that takes long to another machine, if one has asked for what had not begun here.
    async fn leave_late(&self) {
        let late = {
            let mut left = self.left();
            left.ahead == 0 && std::mem::take(&mut left.came_back)
        };
        if !late {
            return;
        }
        let (job, attempt) = (self.array.job, self.array.attempt);
        let back = Return { job, attempt, from: 0, stop: false, keep: true, grace_s: 0 };
        let (end, before) = self.job.env.leases.give_back(&back);
        let key = late_key(&self.job.key, end, &before);
        let returned = v1::BlocksReturned { job: job.to_vec(), attempt, end, before };
        let report = convert::report(&key, 0, Kind::BlocksReturned(returned));
        self.job.mailbox.tell(Event::Declared { report }).await;
    }

    /// Waits while other launchers have tasks that they have not begun: they come back if another one takes long. Answers whether there are some to run.
    async fn wait_for_more(&self, ending: &mut Listener) -> bool {
        loop {
            let mut changed = pin!(self.changed.notified());
            changed.as_mut().enable();
            {
                let left = self.left();
                if left.has_some() || left.ahead == 0 || left.ending.is_given() {
                    return left.has_some();
                }
            }
            tokio::select! {
                () = changed => {}
                _ = ending.next() => return false,
            }
        }
    }

    /// Waits for what a task takes of this machine.
    async fn room(&self, form: &ResourceVariant) -> Room {
        let workplace = &self.job.env.workplace;
        let place = workplace.place(self.array).await;
        let cores = workplace.cores(form.cores).await;
        let memory = workplace.memory(&self.array.spec).await;
        let cards = workplace.cards(form).await;
        Room { cores, cards, _others: (place, memory, workplace.resources(form).await) }
    }

    /// The next task that nobody has.
    async fn take(&self) -> Option<Order> {
        let (next, all_begun) = {
            let mut left = self.left();
            if left.ending.is_given() || left.trial.has_failed() {
                return None;
            }
            let again = left.again.pop();
            let next = again.or_else(|| left.take().map(|index| (index, 1)));
            let all_begun = left.next == left.end && !left.told;
            left.told |= all_begun;
            (next, all_begun)
        };
        if all_begun {
            self.job.mailbox.tell(Event::Draining { key: self.job.key.to_string() }).await;
        }
        let (index, attempt) = next?;
        Some(self.texts.order(index, attempt))
    }

    /// A task that failed is tried again while it may be; otherwise its record counts.
    async fn judge(&self, order: &Order, mut finished: Finished) {
        finished.record.stands_for = order.stands_for;
        let failed = {
            let mut left = self.left();
            // What was told to end says nothing of the program.
            if left.ending.is_given() { None } else { left.trial.take(&finished.record, self.is_private()) }
        };
        if let Some(why) = failed {
            return self.give_back(order, why).await;
        }
        if !succeeded(&finished.record) && order.attempt <= self.array.spec.retries {
            let mut left = self.left();
            if !left.ending.is_given() {
                left.again.push((order.index, order.attempt + 1));
                left.failed.insert(order.index, finished.last_words());
                return;
            }
        }
        self.hand_on(order, finished).await;
    }

    /// Leaves a task to others that failed where none has succeeded.
    async fn give_back(&self, order: &Order, detail: String) {
        // Until something succeeds nothing more begins: others can have the room.
        self.job.mailbox.tell(Event::Draining { key: self.job.key.to_string() }).await;
        if self.array.spec.chunks().block_tasks > 1 {
            // Its block goes with the rest of the lease, unless the program works here after all.
            self.left().again.push((order.index, order.attempt));
            return;
        }
        let block = u32::try_from(order.index).unwrap_or(u32::MAX);
        let failed = v1::TaskFailed {
            job: self.array.job.to_vec(),
            attempt: self.array.attempt,
            reason: PROGRAM.to_owned(),
            detail,
            block: Some(block),
            false_delta: None,
        };
        let report = convert::report(&self.job.key, GIVEN_BACK_FROM | block, Kind::TaskFailed(failed));
        self.job.mailbox.tell(Event::Declared { report }).await;
    }

    async fn hand_on(&self, order: &Order, mut finished: Finished) {
        finished.record.stands_for = order.stands_for;
        finished.record.last_failed = self.left().failed.remove(&order.index).map(Box::new);
        // Nobody listens any more when the lease has ended.
        self.done.send(finished).await.ok();
    }

    /// A launcher is gone: one of its tasks killed it, or the system did for want of memory. Which one shows when each runs alone, again and
    /// again: it may also have been somebody on this machine.
    async fn bury(&self, orders: Vec<Order>) {
        let alone = match orders.as_slice() {
            [order] => Some(order).filter(|order| self.left().bury(order.index) >= BURIED_MAX),
            _ => None,
        };
        if let Some(order) = alone {
            let (end, code) = (SIGNALLED.to_owned(), Signal::KILL.as_raw());
            let record = TaskRecord { end, code, ..record_of(order) };
            return self.judge(order, record.into()).await;
        }
        let mut left = self.left();
        left.alone = true;
        left.again.extend(orders.iter().rev().map(|order| (order.index, order.attempt)));
    }

    /// Whether the ledger must learn nothing of what its tasks are told and write.
    fn is_private(&self) -> bool {
        self.array.private_vault().is_some()
    }

    fn left(&self) -> MutexGuard<'_, Left> {
        self.left.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether a task was ended by whoever wants all to end.
fn was_told(record: &TaskRecord) -> bool {
    record.end == SIGNALLED && record.code == Signal::TERM.as_raw()
}

fn unable(error: io::Error) -> Failure {
    Failure::Internal(format!("programs cannot be started here: {error}"))
}

/// The name of a report of what came back late. Reports of one name count once, so it says which tasks they are: each goes back only once.
fn late_key(lease: &str, end: u32, before: &[u32]) -> String {
    format!("late/{lease}/{end}/{}", before.first().unwrap_or(&end))
}

#[cfg(test)]
mod tests {
    use super::late_key;

    #[test]
    fn returns_of_as_many_tasks_have_different_names() {
        let [one, other] = [[5], [9]].map(|before| late_key("array/a/1", 31, &before));
        assert_ne!(one, other);
        assert_eq!(late_key("array/a/1", 31, &[]), late_key("array/a/1", 31, &[]), "nothing new is said once");
    }
}
