//! A weaker check for histories on which the full search gives up. It looks for a growing sequence
//! of sets of balance changes, one set per read, that produces the balances that were read.
//! Overdrafts and refusals are ignored, so the order within a set does not matter, and stale reads
//! are found even when the full search has too many orders to try.

use super::{Op, OpEffect, SearchResult, subset::subsets, units};
use std::collections::HashSet;

/// The step limit for enumerating the sets of changes that one read may have seen.
const SETS_STEPS: u64 = 100_000;
/// The maximum number of pending search states, of about 200 bytes each. One step can add tens of
/// thousands, so without a limit a hard history would exhaust the machine's memory.
const OPEN_MAX: usize = 100_000;

/// A search state: the reads explained so far and the changes that precede the last of them.
#[derive(Clone)]
struct Prefix {
    /// A bit set of the operations that this prefix of the history includes.
    done: Vec<u64>,
    balance: i128,
    reads: usize,
}

impl Prefix {
    fn has(&self, at: usize) -> bool {
        self.done[at / 64] >> (at % 64) & 1 == 1
    }

    fn with(&self, at: usize, op: &Op) -> Self {
        let mut prefix = self.clone();
        prefix.done[at / 64] |= 1 << (at % 64);
        prefix.balance = prefix.balance.saturating_add(op.change());
        prefix
    }
}

/// Searches for a sequence of sets that explains the reads. If there is none, the history is not
/// linearizable. If there is one, the history may or may not be linearizable.
pub(super) fn search(start: u128, ops: &[Op], steps_max: u64) -> SearchResult {
    let count = ops.iter().filter(|op| matches!(op.effect, OpEffect::Read(_))).count();
    let mut open =
        vec![Prefix { done: vec![0; ops.len().div_ceil(64)], balance: units(start), reads: 0 }];
    let mut seen = HashSet::new();
    let mut best = SearchResult::None { explained: 0, stuck: None };
    let mut best_reads = None;
    for _ in 0..steps_max {
        let Some(prefix) = open.pop() else { return best };
        if prefix.reads == count {
            return SearchResult::Linearizable;
        }
        if !seen.insert(prefix.done.clone()) {
            continue;
        }
        let left = || {
            ops.iter()
                .enumerate()
                .filter(|(at, op)| matches!(op.effect, OpEffect::Read(_)) && !prefix.has(*at))
        };
        let Some(earliest) = left().map(|(_, op)| op).min_by_key(|op| op.answer) else { continue };
        if best_reads.is_none_or(|best_reads| prefix.reads > best_reads) {
            best_reads = Some(prefix.reads);
            best = SearchResult::None {
                explained: prefix.done.iter().map(|word| word.count_ones() as usize).sum(),
                stuck: Some(*earliest),
            };
        }
        for (at, read) in left().filter(|(_, op)| Some(op.call) <= earliest.answer) {
            if grow(&prefix, (at, read), ops, &mut open).is_none() || open.len() > OPEN_MAX {
                return SearchResult::Undecided;
            }
        }
    }
    SearchResult::Undecided
}

/// Adds every state that extends this one by a read. Returns `None` if there are too many to
/// enumerate.
fn grow(
    prefix: &Prefix,
    (at, read): (usize, &Op),
    ops: &[Op],
    open: &mut Vec<Prefix>,
) -> Option<()> {
    let OpEffect::Read(wanted) = read.effect else { return None };
    let mut grown = prefix.with(at, read);
    grown.reads += 1;
    let mut optional = Vec::new();
    for (at, op) in ops.iter().enumerate().filter(|(at, op)| op.change() != 0 && !prefix.has(*at)) {
        if op.answer.is_some_and(|answer| answer < read.call) {
            grown = grown.with(at, op);
        } else if Some(op.call) < read.answer {
            optional.push((at, op));
        }
    }
    let changes: Vec<i128> = optional.iter().map(|(_, op)| op.change()).collect();
    let (missing, mut steps) = (units(wanted).saturating_sub(grown.balance), SETS_STEPS);
    subsets(&changes, missing, &mut steps, &mut |set| {
        open.push(set.iter().fold(grown.clone(), |prefix, place| {
            prefix.with(optional[*place].0, optional[*place].1)
        }));
        true
    })
    .ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn op(call: u64, answer: u64, does: OpEffect) -> Op {
        Op { call, answer: (answer > 0).then_some(answer), effect: does, hint: 0 }
    }

    #[test]
    fn reads_are_explained_by_a_row_of_growing_sets() {
        let ops = [
            op(1, 20, OpEffect::Credit(1)),
            op(2, 21, OpEffect::Debit(4)),
            op(3, 0, OpEffect::Credit(8)),
            op(4, 5, OpEffect::Read(10)),
            op(6, 8, OpEffect::Read(15)),
            op(7, 9, OpEffect::Read(14)),
        ];
        assert_eq!(search(10, &ops, 100), SearchResult::Linearizable);
        assert_eq!(
            search(10, &ops[..5], 100),
            SearchResult::Linearizable,
            "the debit may come behind"
        );
        let gone = [&ops[..], &[op(22, 23, OpEffect::Read(10))]].concat();
        assert_eq!(
            search(10, &gone, 100),
            SearchResult::None { explained: 6, stuck: Some(op(22, 23, OpEffect::Read(10))) }
        );
    }

    #[test]
    fn the_search_gives_up_on_too_many_states() {
        // Before each read, any eight of sixteen equal credits in flight may have taken effect
        // (12,870 sets), but none of the earlier ones.
        let mut ops = Vec::new();
        let mut balance = 0;
        for group in 0..9_u64 {
            let (call, amount) = (100 * group, 1 << (8 * group));
            balance += 8 * amount;
            ops.extend((1..=16).map(|at| op(call + at, 0, OpEffect::Credit(amount))));
            ops.push(op(call + 20, call + 21, OpEffect::Read(balance)));
        }
        assert_eq!(search(0, &ops[..17], 300_000), SearchResult::Linearizable);
        assert_eq!(search(0, &ops, 300_000), SearchResult::Undecided);
    }

    #[test]
    fn what_was_answered_before_a_read_must_be_in_it() {
        assert!(matches!(
            search(0, &[op(1, 2, OpEffect::Credit(5)), op(3, 4, OpEffect::Read(0))], 100),
            SearchResult::None { .. }
        ));
        assert!(matches!(
            search(0, &[op(3, 0, OpEffect::Credit(5)), op(1, 2, OpEffect::Read(5))], 100),
            SearchResult::None { .. }
        ));
    }
}
