//! Checks that a journal is linearizable without relying on the log. For each sink, the checker
//! searches for an order of transfers and reads that agrees with real time and explains every
//! response, using the simulator's algorithm (Wing, Gong and Lowe).
//!
//! A sink's history is split into windows at every moment when no operation is in flight. Any valid
//! order keeps the operations before such a moment ahead of those after it, and the balance there
//! is known, so the windows can be searched independently. An unanswered transfer may take effect
//! at any later time or never, so the history is not split after it. The log's order is used only
//! as a search hint.

use super::{Journal, Read, SentTransfer};
use crate::sim::checks::linear::{Op, OpEffect, SearchResult, search};
use std::collections::BTreeMap;

/// The maximum number of search steps per window. A window that needs more is undecided, which
/// fails the run.
const STEPS_MAX: u64 = 3_000_000;

/// The result of the linearizability search over all windows (short sections) of the clients'
/// history.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Windows {
    /// The number of windows of the history that were searched for a linearization.
    pub searched: u64,
    /// The number of operations in the longest window of the history.
    pub longest: usize,
    /// Descriptions of the windows of the history that are not linearizable.
    pub violations: Vec<String>,
    /// The number of windows of the history for which the linearizability search gave up.
    pub undecided: u64,
}

/// The operations on one sink, with each transfer's position in the log.
#[derive(Debug, Default)]
struct SinkHistory<'a> {
    sent: Vec<(&'a SentTransfer, u64)>,
    reads: Vec<&'a Read>,
}

/// Searches every window of every sink. `log` lists transfer IDs in log order, which the search
/// tries first.
#[must_use]
pub fn search_all(journal: &Journal, log: &[(u64, [u8; 16])]) -> Windows {
    let mut places: BTreeMap<[u8; 16], u64> = BTreeMap::new();
    for (place, (_, id)) in (0..).zip(log) {
        places.entry(*id).or_insert(place);
    }
    let mut sinks: BTreeMap<usize, SinkHistory<'_>> = BTreeMap::new();
    for sent in &journal.sent {
        let hint = places.get(&sent.id).copied().unwrap_or(u64::MAX);
        sinks.entry(sent.sink).or_default().sent.push((sent, hint));
    }
    for read in &journal.reads {
        sinks.entry(read.sink).or_default().reads.push(read);
    }
    let mut found = Windows::default();
    for (sink, history) in sinks {
        let mut before = 0;
        for window in split_windows(operations(history)) {
            found.searched += 1;
            found.longest = found.longest.max(window.len());
            match search(before, &window, STEPS_MAX) {
                SearchResult::Linearizable => {}
                SearchResult::Undecided => found.undecided += 1,
                SearchResult::None { explained, stuck } => found.violations.push(format!(
                    "no order explains what clients saw of sink {sink}: {explained} of {} \
                     operations can be ordered, not {stuck:?}",
                    window.len()
                )),
            }
            before +=
                window.iter().filter(|op| matches!(op.effect, OpEffect::Credit(_))).count() as u128;
        }
    }
    found
}

/// Returns a sink's operations in invocation order, with unique timestamps. A response and an
/// invocation in the same microsecond count as concurrent.
fn operations(SinkHistory { sent, reads }: SinkHistory<'_>) -> Vec<Op> {
    let mut credits: Vec<(u64, Option<u64>, OpEffect, u64)> = sent
        .into_iter()
        .map(|(sent, hint)| {
            (sent.invoked_us, sent.acked.map(|acked| acked.at_us), OpEffect::Credit(1), hint)
        })
        .collect();
    // A read of the value n is tried directly after the n-th transfer in the log.
    credits.sort_unstable_by_key(|(.., hint)| *hint);
    let behind = |count: u64| {
        let newest = usize::try_from(count)
            .ok()
            .and_then(|count| count.checked_sub(1))
            .and_then(|at| credits.get(at));
        newest.map_or(0, |(.., hint)| *hint)
    };
    let read = |read: &&Read| {
        (
            read.invoked_us,
            Some(read.answered_us),
            OpEffect::Read(u128::from(read.received)),
            behind(read.received),
        )
    };
    let all: Vec<_> = reads.iter().map(read).chain(credits.iter().copied()).collect();
    let calls = all.iter().enumerate().map(|(at, (call, ..))| (*call, false, at));
    let answers = all
        .iter()
        .enumerate()
        .filter_map(|(at, (_, answer, ..))| answer.map(|answer| (answer, true, at)));
    let mut times: Vec<(u64, bool, usize)> = calls.chain(answers).collect();
    times.sort_unstable();
    let mut ops: Vec<Op> = all
        .iter()
        .map(|(.., does, hint)| Op { call: 0, answer: None, effect: *does, hint: *hint })
        .collect();
    for (time, (_, is_answer, at)) in (0..).zip(times) {
        if is_answer {
            ops[at].answer = Some(time);
        } else {
            ops[at].call = time;
        }
    }
    ops.sort_unstable_by_key(|op| op.call);
    ops
}

/// Splits operations, given in invocation order, at each point where all earlier operations have
/// been answered.
fn split_windows(ops: Vec<Op>) -> Vec<Vec<Op>> {
    let mut windows: Vec<Vec<Op>> = Vec::new();
    let mut busy_until = 0;
    for op in ops {
        match windows.last_mut().filter(|_| op.call < busy_until) {
            Some(window) => window.push(op),
            None => windows.push(vec![op]),
        }
        busy_until = busy_until.max(op.answer.unwrap_or(u64::MAX));
    }
    windows
}

#[cfg(test)]
mod tests {
    use super::super::Acked;
    use super::*;

    fn sent(name: u8, invoked_us: u64, acked_us: Option<u64>) -> SentTransfer {
        let acked = acked_us.map(|at_us| Acked { at_us, index: 1, node: 0 });
        SentTransfer { id: [name; 16], sink: 0, invoked_us, acked }
    }

    fn read(invoked_us: u64, answered_us: u64, received: u64) -> Read {
        Read { sink: 0, invoked_us, answered_us, received }
    }

    fn found(reads: Vec<Read>) -> Windows {
        let sent = vec![sent(1, 0, Some(10)), sent(2, 50, Some(60)), sent(3, 100, None)];
        search_all(&Journal { sent, reads }, &[])
    }

    #[test]
    fn linearizable_histories_pass_and_split_at_quiescent_points() {
        let good = found(vec![
            read(20, 30, 1),
            read(55, 58, 1),
            read(59, 90, 2),
            read(110, 120, 3),
            read(130, 140, 3),
        ]);
        assert_eq!(
            (good.violations, good.undecided, good.searched, good.longest),
            (Vec::new(), 0, 4, 3)
        );
        assert!(
            found(vec![read(110, 120, 2), read(130, 140, 3)]).violations.is_empty(),
            "the unknown may come late"
        );
        assert!(
            found(vec![read(10, 20, 0)]).violations.is_empty(),
            "in one microsecond is at the same time"
        );
    }

    #[test]
    fn non_linearizable_histories_are_detected() {
        for (reads, what) in [
            (vec![read(20, 30, 0)], "stale"),
            (vec![read(20, 30, 2)], "early"),
            (vec![read(51, 52, 2), read(53, 54, 1)], "back"),
            (vec![read(70, 71, 3)], "out of nothing"),
            (vec![read(110, 120, 3), read(130, 140, 2)], "the unknown undone"),
        ] {
            assert_eq!(found(reads).violations.len(), 1, "{what}");
        }
    }
}
