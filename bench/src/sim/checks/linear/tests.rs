//! Tests the linearizability search against two slow oracles: stateright's tester and a brute-force
//! enumeration of all orders.

use super::{Op, OpEffect, SearchResult, decide, reads, search};
use crate::sim::rng::Rng;
use stateright::semantics::{ConsistencyTester as _, LinearizabilityTester, SequentialSpec};

/// The number of small random operation histories on which the linearizability search is tested.
const HISTORIES: u64 = 1_500;
const STEPS: u64 = 100_000;

/// The sequential specification of an account, for stateright.
#[derive(Debug, Clone)]
struct Account(u128);

#[derive(Debug, Clone)]
enum Ask {
    Credit(u128),
    Debit(u128),
    Read,
}

#[derive(Debug, Clone, PartialEq)]
enum Answer {
    Done,
    TooMuch,
    Balance(u128),
}

impl SequentialSpec for Account {
    type Op = Ask;
    type Ret = Answer;

    fn invoke(&mut self, ask: &Ask) -> Answer {
        match ask {
            Ask::Credit(amount) => self.0 += amount,
            Ask::Debit(amount) if self.0 < *amount => return Answer::TooMuch,
            Ask::Debit(amount) => self.0 -= amount,
            Ask::Read => return Answer::Balance(self.0),
        }
        Answer::Done
    }
}

/// Returns whether stateright finds the history linearizable. Each operation runs on its own
/// thread, and unknown operations never return.
fn stateright_accepts(start: u128, ops: &[Op]) -> bool {
    let mut moments: Vec<(u64, usize, bool)> = Vec::new();
    for (at, op) in ops.iter().enumerate() {
        moments.push((op.call, at, true));
        moments.extend(op.answer.map(|answer| (answer, at, false)));
    }
    moments.sort_unstable();
    let mut tester = LinearizabilityTester::new(Account(start));
    for (_, at, calls) in moments {
        let (ask, answer) = match ops[at].effect {
            OpEffect::Credit(amount) => (Ask::Credit(amount), Answer::Done),
            OpEffect::Debit(amount) => (Ask::Debit(amount), Answer::Done),
            OpEffect::InsufficientFunds(amount) => (Ask::Debit(amount), Answer::TooMuch),
            OpEffect::Read(balance) => (Ask::Read, Answer::Balance(balance)),
        };
        let taken = if calls {
            tester.on_invoke(at, ask).map(|_| ())
        } else {
            tester.on_return(at, answer).map(|_| ())
        };
        assert_eq!(taken, Ok(()));
    }
    tester.is_consistent()
}

/// Returns whether any order of the remaining operations is valid, by trying all of them.
fn some_order_explains(balance: u128, left: &[Op]) -> bool {
    let answer = |op: &Op| op.answer.unwrap_or(u64::MAX);
    let Some(limit) = left.iter().map(answer).min().filter(|limit| *limit < u64::MAX) else {
        return true;
    };
    (0..left.len()).filter(|at| left[*at].call < limit).any(|at| {
        let balance = match left[at].effect {
            OpEffect::Credit(amount) => balance + amount,
            OpEffect::Debit(amount) if balance >= amount => balance - amount,
            OpEffect::InsufficientFunds(amount) if balance < amount => balance,
            OpEffect::Read(seen) if seen == balance => balance,
            OpEffect::Debit(_) | OpEffect::InsufficientFunds(_) | OpEffect::Read(_) => {
                return false;
            }
        };
        let rest: Vec<Op> =
            left.iter().enumerate().filter(|(other, _)| *other != at).map(|(_, op)| *op).collect();
        some_order_explains(balance, &rest)
    })
}

/// Generates a valid history in which responses arrive late or never, and hints are correct, wrong
/// or missing.
fn history(rng: &mut Rng) -> (u128, Vec<Op>) {
    let start = u128::from(rng.below(8));
    let mut balance = start;
    let mut ops: Vec<Op> = Vec::new();
    for place in 1..=rng.between(2, 7) {
        // The operation takes effect at `place`, between its invocation and its response.
        let reach = rng.between(1, 250);
        let (call, answer) =
            (1_000 + place * 100 - rng.below(reach), 1_000 + place * 100 + rng.below(reach) + 1);
        let amount = u128::from(rng.between(1, 6));
        let does = match rng.below(3) {
            0 => OpEffect::Credit(amount),
            1 if balance >= amount => OpEffect::Debit(amount),
            1 => OpEffect::InsufficientFunds(amount),
            _ => OpEffect::Read(balance),
        };
        let hint = *rng.pick(&[place, 7 - place.min(7), u64::MAX]);
        let op =
            Op { call: call * 8 + place, answer: Some(answer * 8 + place), effect: does, hint };
        balance = balance.saturating_add_signed(op.change());
        let forgotten = op.change() != 0 && rng.one_in(5);
        ops.push(Op { answer: op.answer.filter(|_| !forgotten), ..op });
    }
    (start, ops)
}

/// Usually corrupts a history by changing a result, moving a response earlier or removing an
/// operation.
fn damage(rng: &mut Rng, ops: &mut Vec<Op>) {
    let at = rng.below(ops.len() as u64) as usize;
    let other = u128::from(rng.between(1, 3));
    match rng.below(5) {
        0 => {}
        1 => {
            ops[at].answer = ops[at]
                .answer
                .map(|answer| ops[at].call + (answer - ops[at].call).div_ceil(128) * 8)
        }
        2 => {
            ops.remove(at);
        }
        _ => {
            ops[at].effect = match ops[at].effect {
                OpEffect::Credit(amount) => OpEffect::Credit(amount + other),
                OpEffect::Debit(amount) => OpEffect::Debit(amount + other),
                OpEffect::InsufficientFunds(amount) => {
                    OpEffect::InsufficientFunds(amount.saturating_sub(other))
                }
                OpEffect::Read(balance) => OpEffect::Read(balance + other),
            }
        }
    }
}

#[test]
fn the_search_agrees_with_stateright_and_with_every_order() {
    let mut rng = Rng::new(1);
    let (mut legal, mut unknown) = (0, 0);
    for number in 0..HISTORIES {
        let (start, mut ops) = history(&mut rng);
        damage(&mut rng, &mut ops);
        let expected = some_order_explains(start, &ops);
        assert_eq!(
            stateright_accepts(start, &ops),
            expected,
            "stateright about history {number}: {ops:?}"
        );
        let found = search(start, &ops, STEPS);
        assert_eq!(
            found == SearchResult::Linearizable,
            expected,
            "{found:?} about history {number} from {start}: {ops:?}"
        );
        assert_ne!(found, SearchResult::Undecided);
        assert_eq!(decide(start, &ops, STEPS), found);
        // The check of the reads alone must never reject a valid history.
        let reads = reads::search(start, &ops, STEPS);
        assert!(
            reads == SearchResult::Linearizable || !expected,
            "{reads:?} about history {number}: {ops:?}"
        );
        legal += u64::from(expected);
        unknown += u64::from(ops.iter().any(|op| op.answer.is_none()));
    }
    let seen = [legal, HISTORIES - legal, unknown];
    assert!(
        seen.iter().all(|count| *count >= HISTORIES / 4),
        "legal, broken, with timeouts: {seen:?}"
    );
}

#[test]
fn hints_change_no_verdict() {
    let mut rng = Rng::new(2);
    for _ in 0..HISTORIES {
        let (start, mut ops) = history(&mut rng);
        damage(&mut rng, &mut ops);
        let verdict = |ops: &[Op]| search(start, ops, STEPS) == SearchResult::Linearizable;
        let hinted = verdict(&ops);
        for op in &mut ops {
            op.hint = rng.below(4);
        }
        assert_eq!(verdict(&ops), hinted, "{ops:?}");
    }
}

/// Generates a long history like those of the simulator's tellers, without hints and with an outage
/// during which responses pile up.
fn long_history(rng: &mut Rng) -> (u128, Vec<Op>) {
    let start = 1 << 37;
    let mut balance = start;
    let mut ops: Vec<Op> = Vec::new();
    for place in 1..=400_u64 {
        let outage = (150..175).contains(&place);
        let does = match rng.below(5) {
            0 if !outage => OpEffect::Read(balance),
            high => {
                let amount = u128::from(rng.below(1 << 10)) << 24 | 1 << (7 * place % 24);
                if high < 3 {
                    OpEffect::Credit(amount)
                } else if balance >= amount {
                    OpEffect::Debit(amount)
                } else {
                    OpEffect::InsufficientFunds(amount)
                }
            }
        };
        let (call, answer) =
            (1_000 + place * 100 - rng.below(150), 1_000 + place * 100 + rng.below(150) + 1);
        let answer = if outage { 18_500 + rng.below(1_000) } else { answer };
        let op = Op {
            call: call * 1_000 + place,
            answer: Some(answer * 1_000 + place),
            effect: does,
            hint: u64::MAX,
        };
        balance = balance.saturating_add_signed(op.change());
        let forgotten = op.change() != 0 && rng.one_in(if outage { 3 } else { 25 });
        ops.push(Op { answer: op.answer.filter(|_| !forgotten), ..op });
    }
    (start, ops)
}

#[test]
fn long_histories_are_decided_without_a_hint() {
    let mut rng = Rng::new(3);
    for number in 0..20 {
        let (start, mut ops) = long_history(&mut rng);
        assert_eq!(decide(start, &ops, STEPS), SearchResult::Linearizable, "history {number}");
        let reads: Vec<usize> =
            (0..ops.len()).filter(|at| matches!(ops[*at].effect, OpEffect::Read(_))).collect();
        // Make a read after the outage return a balance from before it.
        let (old, stale) = (reads[reads.len() / 4], reads[reads.len() * 3 / 4]);
        ops[stale].effect = ops[old].effect;
        assert!(
            matches!(decide(start, &ops, STEPS), SearchResult::None { .. }),
            "broken history {number}"
        );
    }
}
