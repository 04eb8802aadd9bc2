//! The calls that are due, given a coordinator's replies and the contract's state.

use super::*;
use crate::{ChainView, plan, report::Task};
use matrixai_chain::{Call, WithdrawalStatus};

fn chain(withdrawals: &[(u8, WithdrawalStatus)]) -> ChainView {
    let withdrawals = withdrawals.iter().map(|(id, status)| ([*id; 32], *status)).collect();
    ChainView { time_s: START_S, status: status(), withdrawals, pay_ins: Default::default() }
}

fn requested(amount_tokens: u64, due_s: u64) -> WithdrawalStatus {
    WithdrawalStatus::Requested { receiver: Address([7; 20]), amount_tokens, due_s }
}

/// Describes each call by its function and the number of its withdrawal or account.
fn planned(ledger: &LedgerView, chain: &ChainView) -> String {
    let describe = |call| {
        let Task { function, subject } = Task::of(call);
        subject.get(3).map_or(function.to_owned(), |number| format!("{function} {number}"))
    };
    Vec::from_iter(plan(&backing(), ledger, chain).iter().map(describe)).join(", ")
}

/// Returns views in which a payment, a request and a sweep are due.
fn busy() -> (LedgerView, ChainView) {
    let rows =
        vec![row(terms(1, 500), "requested", &[]), row(terms(2, 500), "signing", &[0, 1, 2])];
    let mut chain = chain(&[(1, requested(500, START_S)), (2, WithdrawalStatus::Unused)]);
    chain.pay_ins.insert(account(3), MINIMUM);
    (ledger(rows), chain)
}

#[test]
fn a_request_has_only_signatures_that_the_contract_accepts() {
    let (terms, chain) = (terms(1, 500), chain(&[(1, WithdrawalStatus::Unused)]));
    let message = Message::Withdrawal { terms, era: ERA };
    let honest = sign(&[1, 2, 3], &message, FAR_S);
    let garbage = v1::ReserveSignature { signature: vec![1; 65], ..honest[0].clone() };
    let short = v1::ReserveSignature { signature: vec![1; 64], ..honest[0].clone() };
    let extended = v1::ReserveSignature { expires_s: FAR_S, ..sign(&[0], &message, 1).remove(0) };
    let more = Withdrawal { amount_tokens: 501, ..terms };
    for false_one in [
        garbage,
        short,
        extended,
        honest[0].clone(),
        sign(&[4], &message, FAR_S).remove(0),
        sign(&[0], &message, START_S + 119).remove(0),
        sign(&[0], &Message::Withdrawal { terms: more, era: ERA }, FAR_S).remove(0),
        sign(&[0], &Message::Withdrawal { terms, era: [1; 32] }, FAR_S).remove(0),
    ] {
        let with = |honest: &[v1::ReserveSignature]| {
            let signatures = [std::slice::from_ref(&false_one), honest].concat();
            let row = v1::Withdrawal { signatures, ..row(terms, "signing", &[]) };
            plan(&backing(), &ledger(vec![row]), &chain)
        };
        assert_eq!(with(&honest[..2]), [], "{false_one:?}");
        let [Call::Request { signatures, .. }] = &with(&honest)[..] else {
            panic!("{false_one:?}")
        };
        let keys = signatures.iter().map(|of| DOMAIN.signer_of(&message, of).unwrap());
        assert_eq!(Vec::from_iter(keys), signers(&[1, 2, 3]).addresses);
    }
}

#[test]
fn a_coordinator_cannot_change_or_repeat_a_withdrawal() {
    let (mut ledger, chain) = busy();
    ledger.withdrawals.extend(ledger.withdrawals.clone());
    assert_eq!(planned(&ledger, &chain), "pay 1, request 2, sweep 3");
    for row in &mut ledger.withdrawals {
        row.terms.as_mut().unwrap().receiver = vec![6; 20];
    }
    ledger.withdrawals.push(v1::Withdrawal::default());
    assert_eq!(planned(&ledger, &chain), "pay 1, sweep 3");
}

#[test]
fn the_contracts_status_decides_about_a_withdrawal() {
    let ledger = ledger(vec![row(terms(1, 500), "signing", &[0, 1, 2])]);
    for (status, expected) in [
        (WithdrawalStatus::Unused, "request 1"),
        (requested(500, START_S + 1), ""),
        (requested(500, START_S), "pay 1"),
        (WithdrawalStatus::Paid, ""),
        (WithdrawalStatus::Voided, ""),
    ] {
        assert_eq!(planned(&ledger, &chain(&[(1, status)])), expected, "{status:?}");
    }
    assert_eq!(planned(&ledger, &chain(&[])), "");
}

#[test]
fn the_oldest_payments_that_fit_the_cap_and_the_balance_are_made() {
    let ledger = ledger((1..=4).map(|id| row(terms(id, 1), "requested", &[])).collect());
    let amounts = [(1, 300, 40), (2, 600, 10), (3, 500, 20), (4, 300, 30)];
    let mut chain = chain(&amounts.map(|(id, amount, due_s)| (id, requested(amount, due_s))));
    assert_eq!(planned(&ledger, &chain), "pay 2, pay 3, pay 4, pay 1");
    chain.status.cap_left_tokens = 1_000;
    assert_eq!(planned(&ledger, &chain), "pay 2, pay 4");
    chain.status.balance_tokens = 599;
    assert_eq!(planned(&ledger, &chain), "pay 3");
}

#[test]
fn an_unexplained_withdrawal_is_not_paid() {
    let ledger = ledger(vec![row(terms(1, 500), "unexplained", &[])]);
    assert_eq!(planned(&ledger, &chain(&[(1, requested(500, 0))])), "");
}

#[test]
fn each_halt_stops_its_part_of_the_work() {
    for (halt, expected) in [
        ("no_tolerance", ""),
        ("restoring", "pay 1, sweep 3"),
        ("unexplained_withdrawal", "pay 1, sweep 3"),
        ("shortfall", "pay 1, sweep 3"),
        ("paused", "pay 1, request 2, sweep 3"),
    ] {
        let (mut ledger, mut chain) = busy();
        ledger.reserve.halts = vec![halt.to_owned()];
        assert_eq!(planned(&ledger, &chain), expected, "{halt}");
        chain.status.paused = true;
        assert_eq!(planned(&ledger, &chain), "", "{halt}");
    }
}

#[test]
fn one_signers_pause_displaces_everything_else() {
    let (mut ledger, mut chain) = busy();
    chain.status.pause_nonce = 2;
    let outsider = sign(&[4], &Message::Pause { nonce: 2 }, FAR_S);
    ledger.reserve.signatures =
        [outsider, sign(&[0], &Message::Pause { nonce: 1 }, FAR_S)].concat();
    assert_eq!(planned(&ledger, &chain), "pay 1, request 2, sweep 3");
    ledger.reserve.signatures.extend(sign(&[3], &Message::Pause { nonce: 2 }, FAR_S));
    assert_eq!(planned(&ledger, &chain), "pause");
}

#[test]
fn dust_is_left_and_a_flood_of_sweeps_delays_neither_large_ones_nor_withdrawals() {
    let (ledger, mut chain) = busy();
    chain.pay_ins.extend([(account(4), MINIMUM - 1), (account(5), MINIMUM), (account(6), 9_000)]);
    assert_eq!(planned(&ledger, &chain), "pay 1, request 2, sweep 6, sweep 3, sweep 5");
}

#[test]
fn signers_are_proposed_once_and_applied_when_they_are_due() {
    let ((mut ledger, mut chain), wanted) = (busy(), signers(&[0, 1, 2, 4]));
    let message = Message::Signers { nonce: 0, signers: wanted.clone(), era: ERA };
    ledger.reserve.wanted_signers =
        Some(v1::SignerChange { nonce: 0, signers: Some(wanted.to_wire()) });
    ledger.reserve.signatures = sign(&[0, 1, 4], &message, FAR_S);
    assert_eq!(planned(&ledger, &chain), "pay 1, request 2, sweep 3");
    ledger.reserve.signatures = sign(&[0, 1, 2], &message, FAR_S);
    assert_eq!(planned(&ledger, &chain), "propose_signers, pay 1, request 2, sweep 3");

    (chain.status.proposed, chain.status.proposal_nonce) = (Some((wanted.clone(), START_S + 1)), 1);
    assert_eq!(planned(&ledger, &chain), "pay 1, request 2, sweep 3");
    ledger.reserve.wanted_signers = None;
    ledger.reserve.proposed_signers =
        Some(v1::SignersProposed { signers: Some(wanted.to_wire()), due_s: START_S + 1 });
    let reporter = v1::ChainReporter { signer: KEYS[4].address().to_vec(), ..Default::default() };
    ledger.reserve.reporters.push(reporter);
    assert_eq!(planned(&ledger, &chain), "pay 1, request 2, sweep 3");
    chain.time_s += 1;
    assert_eq!(planned(&ledger, &chain), "apply_signers, pay 1, sweep 3");

    // Signers who are not the voters are never applied, whether or not the ledger wants others.
    let mut outvoted = ledger.clone();
    outvoted.reserve.wanted_signers =
        Some(v1::SignerChange { nonce: 1, signers: Some(status().signers.to_wire()) });
    ledger.reserve.reporters.clear();
    for ledger in [outvoted, ledger] {
        assert_eq!(planned(&ledger, &chain), "pay 1, request 2, sweep 3");
    }
}
