//! The checker. It keeps its own books of the ledger's history, from the users' accepted commands and
//! the chain's genuine events, and compares every account with them.

use super::{
    chain::Chain,
    contract::Account,
    ledger::{Founding, Ledger, UNIT, USERS},
    outcome::{Counts, Violation, ensure},
};
use matrixai_proto::v1::{self, reserve_event::Kind};
use matrixai_state::reserve::Halt;
use std::collections::BTreeSet;

/// The books of one history. A restore returns to an earlier copy, together with the ledger.
#[derive(Clone, Default)]
pub(super) struct Books {
    /// The money, in minor units, that each user must have in its account or in open withdrawals.
    due: [i128; USERS],
    /// The money beyond that, which a reconciliation has found the user unable to repay.
    excess: [i128; USERS],
    /// The number of events that are booked, and the tokens that they have left in the contract.
    event_count: usize,
    event_tokens: i128,
    /// The ids of the withdrawals that this history has ordered.
    ordered: BTreeSet<Vec<u8>>,
    /// Whether the ledger may still learn of withdrawals of the lost time.
    pub(super) is_restoring: bool,
}

/// The ledger and the chain at one moment.
pub(super) struct Audit<'a> {
    pub(super) founding: &'a Founding,
    pub(super) ledger: &'a Ledger,
    pub(super) withdrawals: &'a [v1::Withdrawal],
    pub(super) chain: &'a Chain,
    /// Whether the last entry has reconciled withdrawals.
    pub(super) has_reconciled: bool,
}

impl Books {
    /// Books an accepted transfer to another user, or else a burn.
    pub(super) fn spend(&mut self, user: usize, receiver: Option<usize>, amount: i128) {
        self.due[user] -= amount;
        receiver.into_iter().for_each(|receiver| self.due[receiver] += amount);
    }

    pub(super) fn has_ordered(&self, id: &[u8]) -> bool {
        self.ordered.contains(id)
    }

    pub(super) fn check(
        &mut self,
        audit: &Audit<'_>,
        counts: &mut Counts,
    ) -> Result<(), Violation> {
        let voided = self.book_events(audit, counts)?;
        let (mut open, mut unreconciled) = ([0; USERS], [0; USERS]);
        for row in audit.withdrawals {
            let terms = row.terms.as_ref().expect("a listed withdrawal has terms");
            let (user, amount) = (audit.user(&terms.account), i128::from(terms.amount_tokens));
            if row.status != "unexplained" {
                open[user] += amount * UNIT;
                if self.ordered.insert(terms.id.clone()) && row.status == "queued" {
                    counts.add("withdrawal split");
                }
            } else if row.paid {
                unreconciled[user] += amount * UNIT;
            }
        }
        let mut owed = 0;
        for (user, (_, account)) in audit.founding.users.iter().enumerate() {
            let (balance, held) = audit.ledger.money(*account);
            owed += balance + held + open[user];
            let excess = balance + held + open[user] - unreconciled[user] - self.due[user];
            let details =
                || format!("user {user} has an excess of {excess}, not {}", self.excess[user]);
            // Only an account that has nothing left may keep the proceeds of a forgotten withdrawal.
            let may_grow = audit.has_reconciled && balance == 0;
            ensure(excess <= self.excess[user] || may_grow, "no money is doubled", details)?;
            // The proceeds are gone again if that withdrawal is voided.
            let floor = if voided[user] { 0 } else { self.excess[user] };
            ensure(excess >= floor, "no money is lost", details)?;
            self.excess[user] = excess;
        }
        let gap = owed - (self.event_tokens + i128::from(audit.chain.finalized().gifts)) * UNIT;
        let is_reported = |halt| matches!(halt, Halt::Shortfall | Halt::UnexplainedWithdrawal);
        ensure(
            gap <= 0 || audit.ledger.state.reserve_halts().into_iter().any(is_reported),
            "every gap is reported",
            || format!("the reserve lacks {gap} minor units"),
        )
    }

    /// Checks that the ledger's solvency is exact, once it has applied all events and has no open withdrawal.
    pub(super) fn check_solvency(&self, ledger: &Ledger, chain: &Chain) -> Result<(), Violation> {
        let balance = i128::from(chain.finalized().status().balance_tokens) * UNIT;
        let supply: i128 = self.due.iter().chain(&self.excess).sum();
        let stated = ledger.state.solvency().expect("the network is backed");
        let amounts = [stated.balance, stated.supply, stated.surplus].map(|it| it.units() as i128);
        ensure(amounts == [balance, supply, balance - supply], "the solvency is exact", || {
            format!(
                "the contract has {balance} for a supply of {supply}, but the ledger has {stated:?}"
            )
        })
    }

    /// Books the events that the ledger has applied, and returns whose withdrawals they have voided.
    fn book_events(
        &mut self,
        audit: &Audit<'_>,
        counts: &mut Counts,
    ) -> Result<[bool; USERS], Violation> {
        let applied = audit.ledger.state.reserve_cursor().0;
        let finalised = audit.chain.finalized().status().event_count;
        ensure(applied <= finalised, "only finalised events are applied", || {
            format!(
                "the ledger has applied {applied} events, and the chain has finalised {finalised}"
            )
        })?;
        let mut voided = [false; USERS];
        for event in &audit.chain.events[self.event_count..applied as usize] {
            match &event.wire.kind {
                Some(Kind::Requested(v1::WithdrawalRequested { terms: Some(terms), .. })) => {
                    ensure(
                        self.is_restoring || self.ordered.contains(&terms.id),
                        "the contract accepts only withdrawals that the ledger has",
                        || format!("event {} requests {terms:?}", event.wire.number),
                    )?
                }
                Some(Kind::Voided(v1::WithdrawalVoided { fee_tokens: 0, .. })) => {
                    counts.add("withdrawal cancelled");
                }
                Some(Kind::Voided(_)) => counts.add("receiver refused"),
                Some(Kind::SignersChanged(_)) => counts.add("signers changed"),
                Some(Kind::SignersCancelled(_)) => counts.add("signers cancelled"),
                Some(Kind::SignerRemoved(_)) => counts.add("signer removed"),
                _ => {}
            }
            if let Some((account, tokens)) = event.moved {
                let user = audit.user(&account);
                self.due[user] += tokens * UNIT;
                self.event_tokens += tokens;
                voided[user] |= matches!(event.wire.kind, Some(Kind::Voided(_)));
            }
        }
        self.event_count = applied as usize;
        Ok(voided)
    }
}

impl Audit<'_> {
    fn user(&self, account: &[u8]) -> usize {
        let is_own = |(_, own): &(_, Account)| own == account;
        self.founding.users.iter().position(is_own).expect("only users pay in and withdraw")
    }
}
