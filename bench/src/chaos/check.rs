//! Checks a client journal with the replicated log as the witness. The log is a total order of all
//! commands, so the history is linearizable if that order agrees with real time and every read fits
//! into it. The log is also the order in which the replicas really applied the commands, so a
//! mismatch is always a violation and never an unknown result.

use super::{Journal, Read, SentTransfer};
use std::collections::BTreeMap;

/// The result of checking the clients' recorded history (the journal) against the replicated log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct JournalVerdict {
    /// The number of acknowledged transfers.
    pub acknowledged: u64,
    /// The number of acknowledged transfers that are missing from the log or from a balance, or
    /// that appear at a different log index.
    pub lost: u64,
    /// The amount by which the receiving accounts exceed one minor unit for each transfer in the
    /// log, which reveals transfers that were applied twice.
    pub doubled: u64,
    /// Descriptions of the first few violations of real-time order.
    pub violations: Vec<String>,
}

impl JournalVerdict {
    /// Returns whether the clients' history passed all consistency checks.
    #[must_use]
    pub fn passed(&self) -> bool {
        self.lost == 0 && self.doubled == 0 && self.violations.is_empty()
    }
}

/// The maximum number of ordering violations that are reported.
const VIOLATIONS_MAX: usize = 10;

/// Checks a journal against the log and the sinks' final balances. `log` lists transfer IDs with
/// their entry indexes in order, and later copies of an ID are retries that have no effect.
#[must_use]
pub fn check_journal(
    journal: &Journal,
    log: &[(u64, [u8; 16])],
    received: &[u64],
) -> JournalVerdict {
    let mut position: BTreeMap<[u8; 16], (usize, u64)> = BTreeMap::new();
    for (place, (index, id)) in log.iter().enumerate() {
        position.entry(*id).or_insert((place, *index));
    }
    let mut verdict = JournalVerdict::default();
    let mut ordered: Vec<(usize, &SentTransfer)> = Vec::new();
    for sent in &journal.sent {
        let found = position.get(&sent.id);
        if let Some(acked) = sent.acked {
            verdict.acknowledged += 1;
            if found.is_none_or(|(_, index)| *index != acked.index) {
                verdict.lost += 1;
            }
        }
        ordered.extend(found.map(|(place, _)| (*place, sent)));
    }
    ordered.sort_by_key(|(place, _)| *place);

    let mut expected = vec![0; received.len()];
    for (_, sent) in &ordered {
        expected[sent.sink] += 1;
    }
    for (expected, received) in expected.iter().zip(received) {
        verdict.doubled += received.saturating_sub(*expected);
        verdict.lost += expected.saturating_sub(*received);
    }

    writes_in_real_time(&ordered, &mut verdict.violations);
    let mut by_sink: BTreeMap<usize, (Vec<&SentTransfer>, Vec<&Read>)> = BTreeMap::new();
    for (_, sent) in ordered {
        by_sink.entry(sent.sink).or_default().0.push(sent);
    }
    for read in &journal.reads {
        by_sink.entry(read.sink).or_default().1.push(read);
    }
    for (sink, (writes, mut reads)) in by_sink {
        reads_fit(sink, &writes, &mut reads, &mut verdict.violations);
    }
    verdict.violations.truncate(VIOLATIONS_MAX);
    verdict
}

/// Checks that no transfer appears in the log before another that was acknowledged before the first
/// was sent.
fn writes_in_real_time(ordered: &[(usize, &SentTransfer)], violations: &mut Vec<String>) {
    let mut newest_invoked = 0;
    for (place, sent) in ordered {
        if let Some(acked) = sent.acked
            && newest_invoked > acked.at_us
        {
            violations.push(format!(
                "the transfer at {place} was acknowledged before one ahead of it was sent"
            ));
        }
        newest_invoked = newest_invoked.max(sent.invoked_us);
    }
}

/// Checks that each read of the value n fits between the sink's n-th credit and the next. Every
/// earlier credit must have been sent before the read ended, no later credit may have been
/// acknowledged before the read began, and reads must be monotonic. If all pairs agree with real
/// time, so does the whole order.
fn reads_fit(
    sink: usize,
    writes: &[&SentTransfer],
    reads: &mut [&Read],
    violations: &mut Vec<String>,
) {
    // `sent_by[n]` is the latest send time of the first n writes, and `acked_from[n]` is the
    // earliest acknowledgement of the remaining writes.
    let mut sent_by = vec![0];
    for write in writes {
        sent_by.push(write.invoked_us.max(*sent_by.last().unwrap_or(&0)));
    }
    let mut acked_from = vec![u64::MAX];
    for write in writes.iter().rev() {
        let next = *acked_from.last().unwrap_or(&u64::MAX);
        acked_from.push(write.acked.map_or(next, |acked| next.min(acked.at_us)));
    }
    acked_from.reverse();

    reads.sort_by_key(|read| read.invoked_us);
    let mut answered: Vec<&Read> = reads.to_vec();
    answered.sort_by_key(|read| read.answered_us);
    let (mut ended, mut highest_seen) = (answered.into_iter().peekable(), 0);
    for read in reads.iter() {
        let Some(n) = usize::try_from(read.received).ok().filter(|n| *n <= writes.len()) else {
            violations.push(format!(
                "sink {sink} was read as {}, more than it was ever sent",
                read.received
            ));
            continue;
        };
        if sent_by[n] > read.answered_us {
            violations
                .push(format!("sink {sink} was read as {n} before the {n}th transfer was sent"));
        }
        if acked_from[n] < read.invoked_us {
            violations.push(format!(
                "sink {sink} was read as {n} after a later transfer had been acknowledged"
            ));
        }
        while let Some(earlier) = ended.next_if(|earlier| earlier.answered_us < read.invoked_us) {
            highest_seen = highest_seen.max(earlier.received);
        }
        if highest_seen > read.received {
            violations.push(format!(
                "sink {sink} was read as {n} after it had been read as {highest_seen}"
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::Acked;
    use super::*;

    fn sent(name: u8, invoked_us: u64, acked: Option<(u64, u64)>) -> SentTransfer {
        let acked = acked.map(|(at_us, index)| Acked { at_us, index, node: 0 });
        SentTransfer { id: [name; 16], sink: 0, invoked_us, acked }
    }

    fn read(invoked_us: u64, answered_us: u64, received: u64) -> Read {
        Read { sink: 0, invoked_us, answered_us, received }
    }

    fn log(names: &[(u64, u8)]) -> Vec<(u64, [u8; 16])> {
        names.iter().map(|(index, name)| (*index, [*name; 16])).collect()
    }

    #[test]
    fn a_good_history_is_good() {
        let sent = vec![sent(1, 0, Some((10, 5))), sent(2, 5, Some((20, 5))), sent(3, 15, None)];
        let reads = vec![read(0, 1, 0), read(11, 19, 2), read(30, 40, 3)];
        let verdict =
            check_journal(&Journal { sent, reads }, &log(&[(5, 1), (5, 2), (6, 3), (7, 1)]), &[3]);
        assert!(verdict.passed(), "{verdict:?}");
        assert_eq!(verdict.acknowledged, 2);
    }

    #[test]
    fn a_missing_acknowledged_transfer_counts_as_lost() {
        let journal = Journal {
            sent: vec![sent(1, 0, Some((10, 5))), sent(2, 0, Some((10, 6)))],
            reads: Vec::new(),
        };
        assert_eq!(check_journal(&journal, &log(&[(5, 1)]), &[1]).lost, 1);
        assert_eq!(
            check_journal(&journal, &log(&[(5, 1), (7, 2)]), &[2]).lost,
            1,
            "another index was named"
        );
        assert_eq!(
            check_journal(&journal, &log(&[(5, 1), (6, 2)]), &[1]).lost,
            1,
            "a balance lacks one"
        );
        assert_eq!(check_journal(&journal, &log(&[(5, 1), (6, 2)]), &[3]).doubled, 1);
    }

    #[test]
    fn an_order_against_real_time_is_seen() {
        let journal = Journal {
            sent: vec![sent(1, 0, Some((10, 6))), sent(2, 20, Some((30, 5)))],
            reads: Vec::new(),
        };
        assert!(!check_journal(&journal, &log(&[(5, 2), (6, 1)]), &[2]).passed());
    }

    #[test]
    fn a_stale_read_an_early_one_and_one_that_goes_back_are_seen() {
        let writes = || vec![sent(1, 0, Some((10, 5))), sent(2, 50, Some((60, 6)))];
        let order = log(&[(5, 1), (6, 2)]);
        let found = |reads| {
            check_journal(&Journal { sent: writes(), reads }, &order, &[2]).violations.len()
        };
        assert_eq!(found(vec![read(20, 30, 1), read(55, 58, 1), read(59, 90, 2)]), 0);
        assert_eq!(found(vec![read(20, 30, 0)]), 1, "stale");
        assert_eq!(found(vec![read(20, 30, 2)]), 1, "early");
        assert_eq!(found(vec![read(51, 52, 2), read(53, 54, 1)]), 1, "back");
        assert_eq!(found(vec![read(70, 71, 3)]), 1, "out of nothing");
    }
}
