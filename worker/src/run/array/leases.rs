//! What of arrays' leases has not begun, so that it can be given back when others would be done with it sooner.

use super::{ending::Ending, left::Left};
use crate::agent::{Array, Return};
use matrixai_protocol::array::TaskChunks;
use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    time::Duration,
};

/// Leases that are remembered: more than a machine has at a time.
const LEASES_MAX: usize = 512;

/// The newest leases.
#[derive(Debug, Clone, Default)]
pub(crate) struct Leases(Arc<Mutex<Newest>>);

#[derive(Debug, Default)]
struct Newest {
    known: VecDeque<Known>,
    /// What those hear that begin while the worker stops: the longest notice, and whether they compute only where nobody else wants to.
    stopping: Option<(Duration, bool)>,
}

#[derive(Debug)]
struct Known {
    job: [u8; 20],
    attempt: u32,
    state: State,
    /// What has begun was told to end.
    told: bool,
}

#[derive(Debug)]
enum State {
    /// It has not begun, and ends before this block when it does.
    Cut(u32),
    /// It runs, or is over. With the notice that its job wants, seconds.
    Begun(TaskChunks, Weak<Mutex<Left>>, u32),
}

impl Leases {
    /// A lease begins, without what was given back.
    pub(super) fn begin(&self, array: &Array, left: &Arc<Mutex<Left>>) {
        let blocks = array.spec.chunks();
        let begun = State::Begun(blocks, Arc::downgrade(left), array.spec.grace_s);
        let (before, stopping) = self.replace(array.job, array.attempt, begun);
        let mut left = left.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(State::Cut(end)) = before {
            left.end = left.end.min(blocks.start(end)).max(left.next);
        }
        if let Some((most, nicest)) = stopping {
            left.ending.give(Ending::of_worker(array.spec.grace_s, most, nicest));
            cut(&mut left, blocks, 0);
        }
    }

    /// Leaves blocks to others that have not begun; answers the one behind the last that stays, and those before it that do not.
    pub(crate) fn give_back(&self, back: &Return) -> (u32, Vec<u32>) {
        let begun = {
            let mut newest = self.newest();
            let mut known = newest.known.iter_mut();
            known.find(|lease| (lease.job, lease.attempt) == (back.job, back.attempt)).and_then(|lease| {
                lease.told |= back.stop;
                match &lease.state {
                    State::Cut(_) => None,
                    State::Begun(blocks, left, _) => Some((*blocks, left.upgrade())),
                }
            })
        };
        match begun {
            Some((blocks, Some(left))) => {
                let mut left = left.lock().unwrap_or_else(PoisonError::into_inner);
                if back.stop {
                    left.ending.give(Ending::wanted(back));
                    left.owed = true;
                }
                left.asked = true;
                let end = cut(&mut left, blocks, back.from);
                // Of larger blocks something may have begun.
                let before = if blocks.block_tasks == 1 { left.take_back(blocks.start(back.from)) } else { Vec::new() };
                (end, before.into_iter().filter_map(|task| u32::try_from(task).ok()).collect())
            }
            // Over: all of it stays.
            Some((_, None)) => (u32::MAX, Vec::new()),
            None => {
                self.replace(back.job, back.attempt, State::Cut(back.from));
                (back.from, Vec::new())
            }
        }
    }

    /// Whether what has begun of a lease was told to end.
    pub(super) fn is_ending(&self, array: &Array) -> bool {
        self.newest().known.iter().any(|lease| (lease.job, lease.attempt) == (array.job, array.attempt) && lease.told)
    }

    /// The worker stops, or its owner wants the machine: what runs has so much notice at most, and nothing more begins until `go_on`.
    pub(crate) fn stop_all(&self, most: Duration, nicest: bool) {
        let mut newest = self.newest();
        newest.stopping = Some((most, nicest));
        for lease in &mut newest.known {
            lease.told = true;
            if let State::Begun(blocks, left, grace_s) = &lease.state
                && let Some(left) = left.upgrade()
            {
                let mut left = left.lock().unwrap_or_else(PoisonError::into_inner);
                left.ending.give(Ending::of_worker(*grace_s, most, nicest));
                cut(&mut left, *blocks, 0);
            }
        }
    }

    pub(crate) fn go_on(&self) {
        self.newest().stopping = None;
    }

    /// Answers what was known of it, and what `stop_all` said last.
    fn replace(&self, job: [u8; 20], attempt: u32, state: State) -> (Option<State>, Option<(Duration, bool)>) {
        let mut newest = self.newest();
        let known = &mut newest.known;
        let at = known.iter().position(|lease| (lease.job, lease.attempt) == (job, attempt));
        let before = at.and_then(|at| known.remove(at)).map(|lease| lease.state);
        known.push_back(Known { job, attempt, state, told: false });
        if known.len() > LEASES_MAX {
            known.pop_front();
        }
        (before, newest.stopping)
    }

    fn newest(&self) -> MutexGuard<'_, Newest> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Has a lease end before this block, or behind the last that has begun: a block is reported whole. Answers which that is.
fn cut(left: &mut Left, blocks: TaskChunks, from: u32) -> u32 {
    let begun = left.next.div_ceil(u64::from(blocks.block_tasks.max(1)));
    let end = u32::try_from(begun).unwrap_or(u32::MAX).max(from);
    left.end = left.end.min(blocks.start(end));
    end
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use matrixai_protocol::array::{ArraySpec, Program};

    const JOB: [u8; 20] = [1; 20];

    /// A lease of blocks 10 to 20, of two tasks each.
    fn lease(attempt: u32) -> Array {
        let tasks = 2 * matrixai_protocol::array::CHUNKS_MAX;
        let spec = ArraySpec { tasks, ..ArraySpec::default() };
        let program = Arc::new(Program::default());
        Array {
            job: JOB,
            owner: [2; 20],
            attempt,
            first: 10,
            end: 20,
            reported: Vec::new(),
            parts: Vec::new(),
            unproven: false,
            replaces: false,
            accepts_cannot_start: false,
            any_order: true,
            spec,
            program,
            copy: false,
            hosts: Vec::new(),
            guest: false,
            since_ms: 0,
            checkpoint: None,
            custody: None,
            agreement: None,
        }
    }

    fn left(next: u64) -> Arc<Mutex<Left>> {
        Arc::new(Mutex::new(Left::new(next, 40)))
    }

    #[test]
    fn what_has_begun_stays() {
        let (leases, running) = (Leases::default(), left(20));
        leases.begin(&lease(1), &running);
        let back = |attempt, from| {
            leases.give_back(&Return { job: JOB, attempt, from, stop: false, keep: false, grace_s: 0 }).0
        };
        running.lock().unwrap().next = 25;
        assert_eq!(back(1, 15), 15);
        assert_eq!(running.lock().unwrap().end, 30);
        // The 13th block has begun.
        assert_eq!(back(1, 11), 13);
        assert_eq!(running.lock().unwrap().end, 26);
        drop(running);
        assert_eq!(back(1, 11), u32::MAX, "it is over");

        // One that waits for its turn is cut when it begins.
        assert_eq!(back(2, 12), 12);
        let running = left(20);
        leases.begin(&lease(2), &running);
        assert_eq!(running.lock().unwrap().end, 24);
    }
}
