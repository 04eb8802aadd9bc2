//! Compares reads of the sorted runs with a plain list.

#![allow(clippy::unwrap_used)]
use super::*;
use crate::files::OsFiles;
use matrixai_state::{effect::Cause, money::Money};
use std::sync::Arc;

fn movement(sequence: u64, account: u8) -> Movement {
    let memo = "m".repeat(usize::from(account));
    Movement {
        sequence,
        account: AccountId([account; 20]),
        counterparty: (account > 3).then_some(AccountId([9; 20])),
        cause: Cause::Transfer,
        balance_change: -1,
        held_change: 0,
        balance: Money::minor(u128::from(sequence)).unwrap(),
        held: Money::ZERO,
        reference: None,
        memo: (!memo.is_empty()).then(|| memo.as_str().into()),
    }
}

#[test]
fn reads_match_a_plain_list_after_any_merges() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path(), Arc::new(OsFiles)).unwrap();
    let (mut runs, mut all, mut sequence, mut max_runs) = (Runs::default(), Vec::new(), 0, 0);
    for round in 0_u64..200 {
        let mut rows = Rows::default();
        for span in 0..=(round * 7 % 40) {
            sequence += 1;
            let movement = movement(sequence, u8::try_from((round + span * span) % 11).unwrap());
            rows.push(round, 7, &movement).unwrap();
            all.push(crate::history::record(round, 7, movement));
        }
        let obsolete = runs.add(&store, &mut rows).unwrap();
        store.remove(&obsolete).unwrap();
        max_runs = max_runs.max(runs.runs.len());
    }
    assert!(max_runs <= 3 * MERGE_FAN_IN, "{max_runs} runs");
    for account in 0..12 {
        for (before, limit) in
            [(u64::MAX, 1_000_000), (u64::MAX, 3), (sequence / 2, 7), (1, 5), (0, 5)]
        {
            let id = AccountId([account; 20]);
            let of = all.iter().rev().filter(|row| row.account == id && row.sequence < before);
            let wanted: Vec<MovementRecord> = of.take(limit).cloned().collect();
            assert_eq!(
                runs.read(&store, id, before, limit).unwrap(),
                wanted,
                "{account} {before} {limit}"
            );
        }
    }
    store.retain(&runs.ids()).unwrap();
    let rows: u64 = runs.runs.iter().map(|run| run.rows).sum();
    assert_eq!(rows, all.len() as u64);
}
