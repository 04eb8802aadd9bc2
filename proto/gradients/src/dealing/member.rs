//! The dealer's knowledge of one member: the work that it holds, and when that work will end.

use super::{
    Deal, Id,
    balance::Lane,
    timing::{Delay, Timing},
};
use matrixai_protocol::steps::SHARES_PER_STEP_MAX;
use std::ops::Range;
use std::{collections::BTreeSet, mem};

/// A member is overdue when its next message is late by this time, or by half of the predicted wait
/// if that is longer.
const GRACE_MS: f64 = 2_000.0;
/// An example is not overdue before it has taken this multiple of the time per token of the slowest
/// recent one. In GRPO, a group with advantages takes several times as long as one without.
const SILENCE_MARGIN: f64 = 1.25;
/// The factor by which the grace period is longer until a member's speed has been measured.
const UNMEASURED_GRACE_FACTOR: f64 = 4.0;
/// A share that keeps arriving is overdue after this multiple of its usual delay and the grace.
const UPLOAD_FACTOR_MAX: f64 = 4.0;
/// An example that is predicted to start within this time is not moved, because the member could
/// start it before the new deal arrives. The value covers a round trip on a home link.
const ROUND_TRIP_MS: f64 = 100.0;
/// Wasted work adds this many penalty points, and each accepted share removes one. A member with at
/// least `SUSPENSION_POINTS` is suspended for as many steps as it has points.
const PENALTY_POINTS: u32 = 4;
const SUSPENSION_POINTS: u32 = 10;
const POINTS_MAX: u32 = 128;
/// New checks and evaluations should be finished within this fraction of the steps that may still
/// be dealt. A checkpoint's evaluation has to end before its checks can begin, and the checks
/// before the steps run out.
const BACKLOG_DIVISOR: u32 = 3;

/// The step for which a member is ready, and the valid token counts of that step and the next.
#[derive(Debug)]
pub(super) struct Hints {
    pub(super) step: u32,
    pub(super) tokens: [Option<Vec<u32>>; 2],
}

/// The example that a member has started most recently.
#[derive(Debug, Clone, Copy)]
struct Running {
    tokens: f64,
    since_ms: f64,
    is_last: bool,
    /// The time until the first block of the share arrived, or 0 before that.
    silence_ms: f64,
}

/// A member's work in its current generation.
#[derive(Debug, Default)]
pub(super) struct Work {
    /// Every example that was dealt. The member may have started one that was later withdrawn.
    pub(super) dealt: BTreeSet<u32>,
    /// The examples of the current deal that have not been started.
    pub(super) queue: Vec<u32>,
    /// The started examples that are not in an accepted share yet.
    pub(super) unsent: Vec<u32>,
    running: Option<Running>,
    /// The arrival time of the newest block of the share that is being sent.
    pub(super) last_block_ms: Option<f64>,
    /// Whether the work only measures the member's speed. Another member has the same example.
    pub(super) is_probe: bool,
    pub(super) is_overdue: bool,
}

#[derive(Debug, Default)]
pub(super) struct Member {
    pub(super) machine: Id,
    pub(super) computes: bool,
    pub(super) timing: Timing,
    pub(super) generation: u32,
    pub(super) work: Work,
    /// The number of accepted shares in this step.
    pub(super) shares: usize,
    /// Whether the member has been overdue, and silent since then.
    pub(super) is_suspect: bool,
    /// The last step in which the member delivered a share or was probed.
    pub(super) measured_step: u32,
    /// The outstanding checks and evaluations, and the step before which they should be finished.
    pub(super) backlog_tokens: u64,
    pub(super) backlog_due_step: u32,
    /// The idle time that this step's plan leaves for the backlog.
    pub(super) reserved_ms: f64,
    /// The member's latest report, or `None` unless it is connected and has made one.
    hints: Option<Hints>,
    /// The time since which the member has been receiving the total that it needs next.
    downloading_since_ms: Option<f64>,
    /// The time at which the member became ready or delivered a share.
    free_since_ms: f64,
    /// The time at which the member's empty queue was last filled.
    dealt_ms: f64,
    penalty_points: u32,
    suspended_until_step: u32,
    /// Whether the member has yet to be told its queue and generation.
    has_new_deal: bool,
}

impl Member {
    pub(super) fn new(machine: Id, rated_ms_per_token: f64, step: u32) -> Self {
        let timing = Timing::new(rated_ms_per_token);
        Self { machine, timing, generation: 1, measured_step: step, ..Self::default() }
    }

    /// Whether the member can compute in this step. It must be at most one total behind.
    pub(super) fn is_usable(&self, step: u32) -> bool {
        self.computes
            && self.hints.as_ref().is_some_and(|hints| step.wrapping_sub(hints.step) <= 1)
            && self.shares + usize::from(self.work.running.is_some()) < SHARES_PER_STEP_MAX
    }

    /// Whether nothing speaks against the member. Others get examples only as a last resort.
    pub(super) const fn is_reliable(&self, step: u32) -> bool {
        !self.is_suspect && step >= self.suspended_until_step
    }

    pub(super) fn has_work(&self) -> bool {
        !self.work.queue.is_empty() || !self.work.unsent.is_empty()
    }

    pub(super) fn tokens_of(&self, step: u32) -> Option<&[u32]> {
        let hints = self.hints.as_ref()?;
        hints.tokens.get(step.checked_sub(hints.step)? as usize)?.as_deref()
    }

    pub(super) fn begin(&mut self, step: u32, now_ms: f64) {
        self.discard_work();
        self.timing.decay();
        (self.shares, self.reserved_ms, self.has_new_deal) = (0, 0.0, false);
        if self.hints.as_ref().is_some_and(|hints| hints.step < step) {
            self.downloading_since_ms.get_or_insert(now_ms);
        }
    }

    pub(super) fn disconnect(&mut self, step: u32) {
        if self.has_work() && !self.work.is_probe {
            self.penalise(step);
        }
        self.discard_work();
        (self.hints, self.downloading_since_ms, self.has_new_deal) = (None, None, false);
    }

    /// Records a report while the dealer may still deal these `steps`. A repeated report is
    /// ignored, so that it cannot postpone the member's deadline.
    pub(super) fn set_ready(
        &mut self,
        hints: Hints,
        backlog_tokens: u64,
        steps: Range<u32>,
        now_ms: f64,
    ) {
        let step = steps.start;
        if self.hints.as_ref().is_some_and(|previous| hints.step <= previous.step) {
            return;
        }
        if let Some(since_ms) = self.downloading_since_ms {
            self.timing.download.record(now_ms - since_ms);
        }
        if backlog_tokens > self.backlog_tokens {
            self.backlog_due_step = step + steps.len() as u32 / BACKLOG_DIVISOR;
        }
        self.downloading_since_ms = (hints.step < step).then_some(now_ms);
        (self.hints, self.backlog_tokens) = (Some(hints), backlog_tokens);
        (self.free_since_ms, self.is_suspect) = (now_ms, false);
    }

    pub(super) fn start(&mut self, example: u32, tokens: u32, is_last: bool, now_ms: f64) {
        if !self.work.dealt.contains(&example) || self.work.unsent.contains(&example) {
            return;
        }
        match self.work.running {
            None => self.timing.pickup.record(now_ms - self.free_since_ms.max(self.dealt_ms)),
            Some(previous) if !previous.is_last => {
                self.timing.record_example(previous.tokens, now_ms - previous.since_ms);
            }
            Some(_) => {}
        }
        self.work.queue.retain(|queued| *queued != example);
        self.work.unsent.push(example);
        self.work.running =
            Some(Running { tokens: tokens.into(), since_ms: now_ms, is_last, silence_ms: 0.0 });
    }

    /// Records the arrival of a block, and measures the member if it is the first of a share.
    pub(super) fn record_block(&mut self, now_ms: f64) {
        let is_first = self.work.last_block_ms.replace(now_ms).is_none();
        let Some(running) = self.work.running.as_mut().filter(|_| is_first) else { return };
        running.silence_ms = now_ms - running.since_ms;
        if running.is_last {
            self.timing.record_silence(running.tokens, running.silence_ms);
        } else {
            // The rest of the queue was withdrawn, so the member finished the example before it
            // began to send. That happens mostly to slow examples, and an estimate that left them
            // out would make the next ones look late as well.
            self.timing.record_example(running.tokens, running.silence_ms);
        }
    }

    /// Measures the member by a complete share of this many examples.
    pub(super) fn record_share(&mut self, examples: usize, now_ms: f64) {
        let Some(running) = self.work.running else { return };
        let (elapsed_ms, predicted_ms) = (now_ms - running.since_ms, self.duration_ms(running));
        // A single example shows only that its computation ended between the first block and the
        // last. A prediction within that interval stands, even if its speed is too high, because
        // the member then gets two examples, which show the speed exactly.
        let is_unmeasured = self.timing.measured_ms_per_token().is_none();
        let is_plausible = (running.silence_ms..=elapsed_ms).contains(&predicted_ms);
        if examples == 1 && running.is_last && (is_unmeasured || !is_plausible) {
            let nearest_ms = predicted_ms.max(running.silence_ms).min(elapsed_ms);
            self.timing.record_example(running.tokens, nearest_ms);
        }
        if self.work.is_probe {
            self.timing.upload = Delay::default();
        }
        self.timing.upload.record(elapsed_ms - self.duration_ms(running));
    }

    /// Measures the member by work that is about to be discarded, whose time is a lower bound.
    pub(super) fn record_unfinished(&mut self, now_ms: f64) {
        let Some(running) = self.work.running else { return };
        let late_ms = now_ms - running.since_ms - self.duration_ms(running);
        if self.work.last_block_ms.is_none() && late_ms > 0.0 {
            self.timing.record_example(running.tokens, now_ms - running.since_ms);
        } else if late_ms > self.timing.upload_ms().unwrap_or(0.0) {
            self.timing.upload.record(late_ms);
        }
    }

    pub(super) fn accept(&mut self, examples: &[u32], step: u32, now_ms: f64) {
        self.work.unsent.retain(|example| !examples.contains(example));
        if self.work.unsent.is_empty() {
            self.work.running = None;
        }
        (self.work.last_block_ms, self.free_since_ms) = (None, now_ms);
        (self.shares, self.measured_step) = (self.shares + 1, step);
        self.penalty_points = self.penalty_points.saturating_sub(1);
    }

    /// Starts a new generation without any examples.
    pub(super) fn discard_work(&mut self) {
        self.has_new_deal |= !mem::take(&mut self.work).dealt.is_empty();
        self.generation = self.generation.wrapping_add(1).max(1);
    }

    /// Records that the member has wasted work.
    pub(super) fn penalise(&mut self, step: u32) {
        self.penalty_points = (self.penalty_points + PENALTY_POINTS).min(POINTS_MAX);
        if self.penalty_points >= SUSPENSION_POINTS {
            self.suspended_until_step = step.saturating_add(self.penalty_points);
        }
    }

    pub(super) fn set_queue(&mut self, queue: Vec<u32>, now_ms: f64) {
        if queue == self.work.queue {
            return;
        }
        if self.work.queue.is_empty() {
            self.dealt_ms = now_ms;
        }
        self.work.dealt.extend(&queue);
        (self.work.queue, self.has_new_deal) = (queue, true);
    }

    pub(super) fn take_deal(&mut self, step: u32) -> Option<Deal> {
        let (machine, generation) = (self.machine, self.generation);
        let deal = || Deal { machine, step, generation, examples: self.work.queue.clone() };
        mem::take(&mut self.has_new_deal).then(deal)
    }

    /// Returns the time after which a member that has work is overdue. `example_tokens` is the size
    /// of an example of a check, which the member may have to finish first.
    pub(super) fn deadline_ms(&self, example_tokens: u32) -> f64 {
        let timing = &self.timing;
        let factor = timing.measured_ms_per_token().map_or(UNMEASURED_GRACE_FACTOR, |_| 1.0);
        let grace = |wait_ms: f64| factor * GRACE_MS.max(wait_ms / 2.0);
        let Some(running) = self.work.running else {
            let check_ms =
                self.backlog_tokens.min(example_tokens.into()) as f64 * timing.ms_per_token();
            let download_ms = self.downloading_since_ms.map_or(0.0, |_| timing.download_ms());
            let since_ms = self.ready_ms().max(self.dealt_ms);
            return since_ms + timing.pickup_ms().max(check_ms) + grace(download_ms);
        };
        let duration_ms = self.duration_ms(running);
        let (end_ms, grace_ms) = (running.since_ms + duration_ms, grace(duration_ms));
        let silent_ms = self.work.last_block_ms.map_or(end_ms, |ms| ms.max(end_ms)) + grace_ms;
        let slow_ms = |upload_ms| end_ms + UPLOAD_FACTOR_MAX * (upload_ms + grace_ms);
        let usual_ms = timing.upload_ms().map_or(silent_ms, |ms| silent_ms.min(slow_ms(ms)));
        usual_ms.max(running.since_ms + SILENCE_MARGIN * timing.longest_silence_ms(running.tokens))
    }

    /// Describes the member's future for the balancer. The lane holds the end of the queue, whose
    /// examples can still be moved.
    pub(super) fn lane(&self, tokens: &[u32], accepts: bool, now_ms: f64) -> Lane {
        let (timing, work) = (&self.timing, &self.work);
        let (ms_per_token, upload_ms) = (timing.ms_per_token(), timing.upload_ms().unwrap_or(0.0));
        // The later an event is, the longer it is expected to take yet.
        let revised = |due_ms: f64| due_ms.max(now_ms + (now_ms - due_ms) / 2.0);
        let mut reserved_ms = self.reserved_ms;
        // `due_ms` is the time at which the member should start its next example.
        let (due_ms, mut is_summing) = match work.running {
            Some(running) => {
                let end_ms = running.since_ms + self.duration_ms(running);
                let is_sending = running.is_last || work.last_block_ms.is_some();
                (if is_sending { end_ms + upload_ms } else { end_ms }, !is_sending)
            }
            None if self.downloading_since_ms.is_some() => {
                (self.ready_ms() + timing.pickup_ms(), false)
            }
            None if work.queue.is_empty() => {
                reserved_ms = (reserved_ms - (now_ms - self.free_since_ms)).max(0.0);
                (now_ms + timing.pickup_ms(), false)
            }
            None => (self.free_since_ms.max(self.dealt_ms) + timing.pickup_ms(), false),
        };
        let (mut start_ms, mut fixed) = (revised(due_ms), 0);
        let is_punctual = now_ms < due_ms + ROUND_TRIP_MS;
        while is_punctual && fixed < work.queue.len() && start_ms < now_ms + ROUND_TRIP_MS {
            start_ms += f64::from(tokens[work.queue[fixed] as usize]) * ms_per_token;
            (fixed, is_summing) = (fixed + 1, true);
        }
        let empty_ms = if is_summing { start_ms + upload_ms } else { start_ms };
        // A member that is about to start its last example needs a second share for any other.
        if fixed > 0 && fixed == work.queue.len() {
            start_ms = empty_ms;
        }
        let mut lane = Lane::new(start_ms + upload_ms + reserved_ms, ms_per_token, accepts);
        lane.empty_ms = if is_summing || work.running.is_some() { empty_ms } else { now_ms };
        work.queue[fixed..].iter().for_each(|example| lane.push(*example, tokens));
        lane
    }

    /// Returns the example's computing time. The first block of a share marks its end, or is a lower
    /// bound if the example is a last one, whose blocks are sent during the backward pass.
    fn duration_ms(&self, running: Running) -> f64 {
        if !running.is_last && self.work.last_block_ms.is_some() {
            return running.silence_ms;
        }
        running.silence_ms.max(running.tokens * self.timing.ms_per_token())
    }

    /// Returns the time at which the member was or should be free to start an example.
    fn ready_ms(&self) -> f64 {
        let downloaded = |since_ms| since_ms + self.timing.download_ms();
        self.downloading_since_ms.map_or(self.free_since_ms, downloaded)
    }
}
