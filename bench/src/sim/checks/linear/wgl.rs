//! The linearizability search of Wing and Gong ("Testing and Verifying Concurrent Objects", 1993)
//! with Lowe's memoisation ("Testing for linearizability", 2017). The search tries each operation
//! that may come next, backtracks when stuck, and never visits the same set of operations twice.
//! The balance after a set of operations does not depend on their order, so only the set is
//! memoised.
//!
//! Three optimisations keep the search short. First, candidates are tried in the order of their
//! hints, which are their positions in the log, and a wrong hint costs time but never changes the
//! result. Second, an operation that does not change the balance and is consistent with it is taken
//! immediately. Third, a set is abandoned if no choice of in-flight operations can reach the
//! balance of the next read. A choice that does reach it is cached as a witness, and no further
//! subset search is needed while the order stays within that witness.

use super::{Op, OpEffect, SearchResult, subset::subsets, units};
use std::{
    cell::{Cell, RefCell},
    collections::HashSet,
};

/// The step limit for one reachability check, followed by the total budget of such steps per search
/// step. When the budget is spent, a balance is assumed to be reachable.
const REACH_STEPS: u64 = 50_000;
const REACH_STEPS_EACH: u64 = 20;

/// Searches for a valid order of `ops` from a starting balance, in at most `steps_max` steps.
pub fn search(start: u128, ops: &[Op], steps_max: u64) -> SearchResult {
    let mut ops = ops.to_vec();
    ops.sort_by_key(|op| op.call);
    let in_order_of_answers = |wanted: &dyn Fn(&Op) -> bool| {
        let wanted = ops.iter().enumerate().filter(|(_, op)| wanted(op));
        let mut places: Vec<(u64, usize)> =
            wanted.filter_map(|(at, op)| Some((op.answer?, at))).collect();
        places.sort_unstable();
        places.into_iter().map(|(_, at)| at).collect::<Vec<_>>()
    };
    let answered = in_order_of_answers(&|_| true);
    let search = Search {
        reads: in_order_of_answers(&|op| matches!(op.effect, OpEffect::Read(_))),
        done: vec![0; ops.len().div_ceil(64)],
        seen: HashSet::new(),
        balance: start,
        reach_steps: Cell::new(steps_max.saturating_mul(REACH_STEPS_EACH)),
        order: Vec::new(),
        left: answered.len(),
        answered,
        links: Links::new(ops.len()),
        witness: RefCell::default(),
        ops: &ops,
    };
    search.run(steps_max)
}

/// A doubly linked list of the operations that are not ordered yet, sorted by invocation time.
/// Removals can be undone in reverse order (dancing links).
struct Links {
    /// The next index for each operation. The list's sentinel is at the index after the last
    /// operation.
    next: Vec<usize>,
    previous: Vec<usize>,
}

impl Links {
    fn new(len: usize) -> Self {
        let ring = len + 1;
        Self {
            next: (0..ring).map(|at| (at + 1) % ring).collect(),
            previous: (0..ring).map(|at| (at + len) % ring).collect(),
        }
    }

    fn iter(&self) -> impl Iterator<Item = usize> {
        let end = self.next.len() - 1;
        std::iter::successors(Some(self.next[end]), |at| Some(self.next[*at]))
            .take_while(move |at| *at != end)
    }

    fn remove(&mut self, at: usize) {
        let (previous, next) = (self.previous[at], self.next[at]);
        (self.next[previous], self.previous[next]) = (next, previous);
    }

    fn put_back(&mut self, at: usize) {
        let (previous, next) = (self.previous[at], self.next[at]);
        (self.next[previous], self.previous[next]) = (at, at);
    }
}

struct Search<'a> {
    /// The operations to linearize, in invocation order.
    ops: &'a [Op],
    /// The answered operations in response order. `reads` is the subset of reads.
    answered: Vec<usize>,
    reads: Vec<usize>,
    links: Links,
    /// A bit set of the operations that the search has placed in its sequential order so far.
    done: Vec<u64>,
    seen: HashSet<Vec<u64>>,
    balance: u128,
    /// The remaining step budget for checking whether an observed balance is still reachable.
    reach_steps: Cell<u64>,
    /// A read and a bit set of changes that together produce the balance it saw.
    witness: RefCell<Option<(usize, Vec<u64>)>>,
    order: Vec<usize>,
    /// The number of responses that the sequential order built so far does not explain yet.
    left: usize,
}

/// The operations that may come next in the sequential order that the search is building.
#[derive(Default)]
struct Choice {
    candidates: std::vec::IntoIter<usize>,
    /// The first positions in `answered` and in `reads` whose operations are not ordered yet.
    first_answered: usize,
    first_read: usize,
}

impl Search<'_> {
    fn run(mut self, steps_max: u64) -> SearchResult {
        let mut best = SearchResult::None { explained: 0, stuck: None };
        let mut choices = match self.choice(&Choice::default()) {
            Ok(choice) => vec![choice],
            Err(stuck) => return SearchResult::None { explained: 0, stuck: Some(stuck) },
        };
        let mut longest = 0;
        for _ in 0..=steps_max {
            if self.left == 0 {
                return SearchResult::Linearizable;
            }
            let Some(choice) = choices.last_mut() else { return best };
            let Some(at) = choice.candidates.next() else {
                choices.pop();
                self.undo();
                continue;
            };
            self.take(at);
            if !self.seen.insert(self.done.clone()) {
                self.undo();
                continue;
            }
            match self.choice(choice) {
                Ok(choice) => choices.push(choice),
                Err(stuck) => {
                    if self.order.len() > longest {
                        longest = self.order.len();
                        best = SearchResult::None { explained: longest, stuck: Some(stuck) };
                    }
                    self.undo();
                }
            }
        }
        SearchResult::Undecided
    }

    fn is_done(&self, at: usize) -> bool {
        self.done[at / 64] >> (at % 64) & 1 == 1
    }

    /// Returns the operations that may come next.
    ///
    /// # Errors
    /// Returns an operation whose response can no longer be explained.
    fn choice(&self, before: &Choice) -> Result<Choice, Op> {
        let skip = |places: &[usize], from: usize| {
            from + places[from..].iter().take_while(|at| self.is_done(**at)).count()
        };
        let first_answered = skip(&self.answered, before.first_answered);
        let first_read = skip(&self.reads, before.first_read);
        let Some(earliest) = self.answered.get(first_answered).map(|at| self.ops[*at]) else {
            return Ok(Choice::default());
        };
        // An operation invoked after the earliest pending response cannot precede that response's
        // operation.
        let open = || self.links.iter().take_while(|at| Some(self.ops[*at].call) < earliest.answer);
        let free = open().find(|at| {
            let op = &self.ops[*at];
            op.change() == 0 && self.allows(op)
        });
        if let Some(at) = free {
            return Ok(Choice { candidates: vec![at].into_iter(), first_answered, first_read });
        }
        if let Some(read) = self.reads.get(first_read)
            && !self.reaches(*read)
        {
            return Err(self.ops[*read]);
        }
        if let Some(at) = open().find(|at| !self.is_feasible(&self.ops[*at])) {
            return Err(self.ops[at]);
        }
        let mut candidates: Vec<usize> = open().filter(|at| self.allows(&self.ops[*at])).collect();
        candidates.sort_by_key(|at| (self.ops[*at].hint, self.ops[*at].answer.unwrap_or(u64::MAX)));
        if candidates.is_empty() {
            Err(earliest)
        } else {
            Ok(Choice { candidates: candidates.into_iter(), first_answered, first_read })
        }
    }

    /// Returns whether some subset of the operations that may precede a read produces its balance.
    /// Also returns true if the check runs out of steps.
    fn reaches(&self, at: usize) -> bool {
        let read = &self.ops[at];
        let OpEffect::Read(wanted) = read.effect else { return true };
        if self.is_inside_witness(at) {
            return true;
        }
        let mut missing = units(wanted) - units(self.balance);
        let (mut optional, mut places) = (Vec::new(), Vec::new());
        let mut inside = self.done.clone();
        for at in self.links.iter().take_while(|at| Some(self.ops[*at].call) < read.answer) {
            let op = &self.ops[at];
            if op.change() == 0 {
                continue;
            }
            if op.answer.is_some_and(|answer| answer < read.call) {
                missing = missing.saturating_sub(op.change());
                inside[at / 64] |= 1 << (at % 64);
            } else {
                optional.push(op.change());
                places.push(at);
            }
        }
        let mut reached = false;
        let lent = self.reach_steps.get().min(REACH_STEPS);
        let mut steps = lent;
        let complete = subsets(&optional, missing, &mut steps, &mut |chosen| {
            reached = true;
            chosen
                .iter()
                .map(|chosen| places[*chosen])
                .for_each(|at| inside[at / 64] |= 1 << (at % 64));
            false
        });
        self.reach_steps.set(self.reach_steps.get() - (lent - steps));
        if reached {
            self.witness.replace(Some((at, inside)));
        }
        reached || complete.is_err()
    }

    /// Returns whether all changes so far belong to the cached witness for a read. The witness's
    /// remaining changes can still be applied, because they were invoked before the read was
    /// answered.
    fn is_inside_witness(&self, read: usize) -> bool {
        let witness = self.witness.borrow();
        let Some((_, inside)) = witness.as_ref().filter(|(of, _)| *of == read) else {
            return false;
        };
        let beyond = self.done.iter().zip(inside).map(|(done, inside)| done & !inside).enumerate();
        beyond.filter(|(_, bits)| *bits != 0).all(|(word, bits)| {
            (0..64)
                .filter(|bit| bits >> bit & 1 == 1)
                .all(|bit| self.ops[word * 64 + bit].change() == 0)
        })
    }

    /// Returns whether the balance can still rise or fall far enough for an operation's response to
    /// be valid.
    fn is_feasible(&self, op: &Op) -> bool {
        let Some(answer) = op.answer else { return true };
        let before =
            || self.links.iter().map(|at| &self.ops[at]).take_while(|other| other.call < answer);
        let sum = |wanted: fn(i128) -> i128| {
            before()
                .map(|other| wanted(other.change()))
                .fold(units(self.balance), i128::saturating_add)
        };
        match op.effect {
            OpEffect::Debit(amount) => sum(|change| change.max(0)) >= units(amount),
            OpEffect::InsufficientFunds(amount) => sum(|change| change.min(0)) < units(amount),
            OpEffect::Credit(_) | OpEffect::Read(_) => true,
        }
    }

    fn allows(&self, op: &Op) -> bool {
        match op.effect {
            OpEffect::Credit(_) => true,
            OpEffect::Debit(amount) => self.balance >= amount,
            OpEffect::InsufficientFunds(amount) => self.balance < amount,
            OpEffect::Read(balance) => self.balance == balance,
        }
    }

    fn take(&mut self, at: usize) {
        let op = &self.ops[at];
        self.balance = self.balance.saturating_add_signed(op.change());
        self.left -= usize::from(op.answer.is_some());
        self.done[at / 64] |= 1 << (at % 64);
        self.links.remove(at);
        self.order.push(at);
    }

    fn undo(&mut self) {
        let Some(at) = self.order.pop() else { return };
        let op = &self.ops[at];
        self.balance = self.balance.saturating_add_signed(-op.change());
        self.left += usize::from(op.answer.is_some());
        self.done[at / 64] &= !(1 << (at % 64));
        self.links.put_back(at);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn op(call: u64, answer: u64, does: OpEffect) -> Op {
        Op { call, answer: (answer > 0).then_some(answer), effect: does, hint: u64::MAX - call }
    }

    #[test]
    fn a_read_behind_a_credit_must_see_it() {
        let credit = op(1, 2, OpEffect::Credit(5));
        assert_eq!(
            search(0, &[credit, op(3, 4, OpEffect::Read(5))], 100),
            SearchResult::Linearizable
        );
        let stale = op(3, 4, OpEffect::Read(0));
        assert_eq!(
            search(0, &[credit, stale], 100),
            SearchResult::None { explained: 0, stuck: Some(stale) }
        );
        assert_eq!(
            search(0, &[op(1, 9, OpEffect::Credit(5)), op(3, 4, OpEffect::Read(0))], 100),
            SearchResult::Linearizable
        );
    }

    #[test]
    fn the_unknown_may_happen_late_or_never_but_not_before_it_is_asked() {
        let unknown = op(3, 0, OpEffect::Credit(5));
        assert_eq!(
            search(0, &[unknown, op(4, 5, OpEffect::Read(0)), op(6, 7, OpEffect::Read(5))], 100),
            SearchResult::Linearizable
        );
        assert_eq!(
            search(0, &[unknown, op(4, 5, OpEffect::Read(0))], 100),
            SearchResult::Linearizable
        );
        assert!(matches!(
            search(0, &[unknown, op(1, 2, OpEffect::Read(5))], 100),
            SearchResult::None { .. }
        ));
        let (seen, gone) = (op(4, 5, OpEffect::Read(5)), op(6, 7, OpEffect::Read(0)));
        assert!(matches!(search(0, &[unknown, seen, gone], 100), SearchResult::None { .. }));
    }

    #[test]
    fn money_must_be_there_when_it_goes_and_lack_when_it_is_refused() {
        assert!(matches!(
            search(3, &[op(1, 2, OpEffect::Debit(5))], 100),
            SearchResult::None { .. }
        ));
        assert_eq!(
            search(3, &[op(1, 4, OpEffect::Debit(5)), op(2, 3, OpEffect::Credit(2))], 100),
            SearchResult::Linearizable
        );
        assert!(matches!(
            search(5, &[op(1, 2, OpEffect::InsufficientFunds(5))], 100),
            SearchResult::None { .. }
        ));
        assert_eq!(
            search(4, &[op(1, 2, OpEffect::InsufficientFunds(5))], 100),
            SearchResult::Linearizable
        );
    }

    #[test]
    fn a_search_without_end_is_given_up() {
        // No subset of the forty credits gives the read's balance, but any twenty of them come
        // within one unit.
        let mut ops: Vec<Op> =
            (0..40).map(|at| op(at + 1, 100 + at, OpEffect::Credit(3))).collect();
        ops.push(op(50, 51, OpEffect::Read(61)));
        assert_eq!(search(0, &ops, 1_000), SearchResult::Undecided);
    }

    #[test]
    fn a_read_that_nothing_explains_is_found_among_many_that_are_under_way() {
        let mut ops: Vec<Op> =
            (0..40).map(|at| op(at + 1, 100 + at, OpEffect::Credit(1 << at))).collect();
        ops.push(op(50, 51, OpEffect::Read(3)));
        ops.push(op(52, 53, OpEffect::Read(2)));
        let SearchResult::None { stuck, .. } = search(0, &ops, 1_000) else {
            panic!("no order explains it")
        };
        assert_eq!(stuck, ops.last().copied());
        ops.pop();
        assert_eq!(search(0, &ops, 1_000), SearchResult::Linearizable);
    }
}
