//! Restores the dealer's invariant after any event: every example that is not in an accepted share
//! is held by exactly one member that is not overdue.
//!
//! A share is accepted whole or not at all, so one duplicated example spoils a member's entire
//! unsent sum. Duplicates are therefore resolved as soon as they are known. The exception is a race
//! against an overdue member, in which the other member risks no work of its own.

use super::{Dealer, member::Member};

impl Dealer {
    /// Withdraws the work that has become useless, and returns the examples that must be dealt.
    pub(super) fn recover(&mut self, now_ms: f64) -> Vec<u32> {
        self.mark_overdue(now_ms);
        while let Some(loser) = self.overtaken().or_else(|| self.loser_of_conflict()) {
            let member = &mut self.members[loser];
            if member.work.is_overdue {
                member.penalise(self.step);
            }
            member.record_unfinished(now_ms);
            member.discard_work();
        }
        let mut is_held = self.covered.clone();
        let working = self.members.iter().filter(|member| is_working(member));
        working.flat_map(|member| &member.work.unsent).for_each(|at| is_held[*at as usize] = true);
        for member in self.members.iter_mut().filter(|member| !member.work.is_probe) {
            let mut queue = member.work.queue.clone();
            queue.retain(|example| {
                !member.work.is_overdue && !std::mem::replace(&mut is_held[*example as usize], true)
            });
            member.set_queue(queue, now_ms);
        }
        (0..self.profile.batch).filter(|example| !is_held[*example as usize]).collect()
    }

    fn mark_overdue(&mut self, now_ms: f64) {
        let longest = self.tokens.iter().copied().max().unwrap_or(0);
        let deadline = |member: &Member| member.deadline_ms(longest);
        for member in &mut self.members {
            member.work.is_overdue =
                member.has_work() && !member.work.is_probe && now_ms > deadline(member);
        }
        // If every member is overdue, the least late one keeps its work and takes the others'.
        let step = self.step;
        if !self.members.iter().any(|member| member.is_usable(step) && !member.work.is_overdue) {
            let overdue = self.members.iter_mut().filter(|member| member.work.is_overdue);
            if let Some(member) = overdue.max_by(|a, b| deadline(a).total_cmp(&deadline(b))) {
                member.work.is_overdue = false;
            }
        }
        self.members.iter_mut().for_each(|member| member.is_suspect |= member.work.is_overdue);
    }

    /// Returns a member whose unsent sum overlaps an accepted share.
    fn overtaken(&self) -> Option<usize> {
        self.members.iter().position(|member| {
            !member.work.is_probe && member.work.unsent.iter().any(|at| self.covered[*at as usize])
        })
    }

    /// Returns a member that must give way because another has started one of its examples.
    fn loser_of_conflict(&self) -> Option<usize> {
        let unsent = |index: usize| &self.members[index].work.unsent;
        let indices = 0..self.members.len();
        let mut overdue_holder = vec![None; self.covered.len()];
        for index in indices.clone().filter(|index| self.members[*index].work.is_overdue) {
            unsent(index).iter().for_each(|at| overdue_holder[*at as usize] = Some(index));
        }
        let mut holder = vec![None; self.covered.len()];
        for index in indices.filter(|index| is_working(&self.members[*index])) {
            for example in unsent(index) {
                if let Some(other) = holder[*example as usize].replace(index) {
                    return [other, index].into_iter().min_by_key(|at| self.tokens_of(unsent(*at)));
                }
            }
            let rivals = || unsent(index).iter().map(|at| overdue_holder[*at as usize]);
            if let Some(rival) = rivals().flatten().next()
                && rivals().any(|rival| rival.is_none())
            {
                return Some(rival);
            }
        }
        None
    }
}

/// Whether the step relies on the member for the examples that it holds.
const fn is_working(member: &Member) -> bool {
    !member.work.is_overdue && !member.work.is_probe
}
