//! Deals a new step, and revises the deals as the members make progress.

use super::{
    Dealer,
    balance::{self, Lane},
    member::Member,
};
use std::cmp::Reverse;

/// The local search ignores gains below this fraction of the step's duration.
const PRECISION: f64 = 0.001;
/// Deals are revised only for a gain of this many milliseconds and this fraction of the step's
/// duration, because every move risks that two members start the same example.
const REVISION_GAIN_MIN_MS: f64 = 50.0;
const REVISION_GAIN_MIN: f64 = 0.005;
/// The largest fraction of a step that is reserved for one member's backlog, whatever it claims.
const RESERVED_MAX: f64 = 0.5;
/// A member is probed after this many steps without a share.
const PROBE_INTERVAL_STEPS: u32 = 8;
/// The maximum number of probes in a step, because their shares use the aggregator's bandwidth.
const PROBES_MAX: usize = 2;

impl Dealer {
    /// Deals all examples of a new step.
    pub(super) fn deal_step(&mut self, now_ms: f64) {
        let mut lanes = self.plan_step(now_ms);
        self.planned_ms = balance::makespan_ms(&lanes) - now_ms;
        if self.reserve_for_backlogs(&lanes) {
            lanes = self.plan_step(now_ms);
        }
        let kept = vec![0; lanes.len()];
        self.adopt(lanes, &kept, now_ms);
        self.probe(now_ms);
    }

    /// Deals the orphaned examples, and moves others if that ends the step noticeably sooner.
    pub(super) fn rebalance(&mut self, orphans: &[u32], now_ms: f64) {
        if !orphans.is_empty() {
            let probed = self.members.iter_mut().filter(|member| member.work.is_probe);
            probed.for_each(Member::discard_work);
        } else if now_ms < self.next_search_ms {
            return;
        }
        let mut lanes = self.lanes(now_ms);
        let fixed =
            |(member, lane): (&Member, &Lane)| member.work.queue.len() - lane.examples.len();
        let kept: Vec<usize> = self.members.iter().zip(&lanes).map(fixed).collect();
        let before_ms = balance::makespan_ms(&lanes);
        let gain_min_ms = REVISION_GAIN_MIN_MS.max(REVISION_GAIN_MIN * self.planned_ms);
        if orphans.is_empty() && !balance::could_finish_by(&lanes, before_ms - gain_min_ms) {
            return;
        }
        // This pause bounds the searches in a step, however many messages a large batch causes.
        self.next_search_ms = now_ms + REVISION_GAIN_MIN * self.planned_ms;
        balance::assign(&mut lanes, orphans, &self.tokens);
        balance::improve(&mut lanes, &self.tokens, PRECISION * self.planned_ms);
        if !orphans.is_empty() || before_ms - balance::makespan_ms(&lanes) >= gain_min_ms {
            self.adopt(lanes, &kept, now_ms);
        }
    }

    fn plan_step(&self, now_ms: f64) -> Vec<Lane> {
        let (mut lanes, batch) = (self.lanes(now_ms), Vec::from_iter(0..self.profile.batch));
        balance::assign(&mut lanes, &batch, &self.tokens);
        let duration_ms = balance::makespan_ms(&lanes) - now_ms;
        balance::improve(&mut lanes, &self.tokens, PRECISION * duration_ms);
        lanes
    }

    /// Returns one lane for each member. Unreliable members accept examples only if no other can.
    fn lanes(&self, now_ms: f64) -> Vec<Lane> {
        let step = self.step;
        let is_able = |member: &Member| member.is_usable(step) && !member.work.is_overdue;
        let has_reliable = self.members.iter().any(|one| is_able(one) && one.is_reliable(step));
        let lane = |member: &Member| {
            if member.work.is_probe {
                return Lane::new(now_ms, member.timing.ms_per_token(), false);
            }
            let accepts = is_able(member) && (member.is_reliable(step) || !has_reliable);
            member.lane(&self.tokens, accepts, now_ms)
        };
        self.members.iter().map(lane).collect()
    }

    /// Replaces each member's queue, apart from its first `kept` examples, with its lane.
    fn adopt(&mut self, lanes: Vec<Lane>, kept: &[usize], now_ms: f64) {
        let mut is_duplicate = vec![false; self.tokens.len()];
        let unsent = self.members.iter().flat_map(|member| &member.work.unsent);
        unsent.for_each(|example| is_duplicate[*example as usize] = true);
        for ((member, mut lane), kept) in self.members.iter_mut().zip(lanes).zip(kept) {
            // Short examples come late, because they allow the finest corrections. The copies of an
            // overdue member's examples come last, which gives that member time to recover.
            lane.examples.sort_by_key(|&example| {
                (is_duplicate[example as usize], Reverse(self.tokens[example as usize]), example)
            });
            member.set_queue([&member.work.queue[..*kept], &lane.examples].concat(), now_ms);
        }
    }

    /// Reserves time for the backlogs that the idle time in `plan` does not cover before they are
    /// due. Returns whether anything was reserved.
    ///
    /// A member is idle only while another one computes, so equal reservations would cancel out.
    /// At most half of the members therefore get one, which is larger in proportion, and the
    /// members take turns as their backlogs shrink.
    fn reserve_for_backlogs(&mut self, plan: &[Lane]) -> bool {
        let mut needs = Vec::new();
        for (index, (member, lane)) in self.members.iter().zip(plan).enumerate() {
            let steps = member.backlog_due_step.min(self.limit).saturating_sub(self.step).max(1);
            let backlog_ms = member.backlog_tokens as f64 * member.timing.ms_per_token();
            let need_ms = backlog_ms / f64::from(steps) - (self.planned_ms - lane.computing_ms());
            if member.backlog_tokens > 0 && !lane.examples.is_empty() && need_ms > 0.0 {
                needs.push((index, need_ms));
            }
        }
        needs.sort_by(|a, b| b.1.total_cmp(&a.1));
        let chosen = needs.len().min(plan.iter().filter(|lane| lane.accepts).count() / 2);
        for &(index, need_ms) in &needs[..chosen] {
            let turn_ms = need_ms * needs.len() as f64 / chosen as f64;
            self.members[index].reserved_ms = turn_ms.min(RESERVED_MAX * self.planned_ms);
        }
        chosen > 0
    }

    /// Gives a copy of the shortest example to members that have long been too slow for any. Their
    /// shares are only timed, so the step never waits for a probe.
    fn probe(&mut self, now_ms: f64) {
        let step = self.step;
        let shortest = (0..self.profile.batch).min_by_key(|at| self.tokens[*at as usize]);
        let is_due = |member: &&mut Member| {
            member.is_usable(step)
                && member.is_reliable(step)
                && !member.has_work()
                && step.saturating_sub(member.measured_step) >= PROBE_INTERVAL_STEPS
        };
        let mut due: Vec<_> = self.members.iter_mut().filter(is_due).collect();
        due.sort_by_key(|member| member.measured_step);
        for member in due.into_iter().take(PROBES_MAX) {
            member.set_queue(Vec::from_iter(shortest), now_ms);
            (member.work.is_probe, member.measured_step) = (true, step);
        }
    }
}
