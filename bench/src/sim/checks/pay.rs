//! Checks that nothing is paid twice. A job must be paid only in the entry that closes it, and
//! never more than its hold. A client's transfer, identified by its unique memo, must move money
//! only once.

use super::{CheckResult, FirstApplication, ensure};
use matrixai_state::{
    effect::{Cause, Movement},
    ids::{AccountId, JobId},
    jobs::JobState,
};
use std::collections::{BTreeMap, BTreeSet};

const NAME: &str = "no double pay";

/// Tracks the payments, refunds and transfers seen so far.
#[derive(Debug, Default)]
pub struct PaymentChecker {
    /// The index of the log entry in which each job was paid.
    settled: BTreeMap<JobId, u64>,
    refunded: BTreeSet<JobId>,
    memos: BTreeSet<(AccountId, String)>,
    /// The buyer, the seller and the listing's name of each purchase.
    purchases: BTreeSet<(AccountId, Option<AccountId>, String)>,
}

impl PaymentChecker {
    /// Checks the payments in a newly applied entry.
    ///
    /// # Errors
    /// Fails if something was paid twice or too early.
    pub fn applied(&mut self, first: FirstApplication<'_>) -> CheckResult {
        first.seen.applied.movements.iter().try_for_each(|movement| self.moved(first, movement))
    }

    fn moved(&mut self, first: FirstApplication<'_>, movement: &Movement) -> CheckResult {
        let index = first.seen.entry.index;
        match (movement.cause, movement.job()) {
            (
                Cause::PayTraining | Cause::PayVerification | Cause::Royalty | Cause::Fee,
                Some(job),
            ) => {
                let paid_at = *self.settled.entry(job).or_insert(index);
                ensure(NAME, paid_at == index, || {
                    format!("job {job} is paid at {paid_at} and again at {index}")
                })?;
                let row = first.after.job(job).map(|row| row.state);
                // An array job pays its royalties and their fee however it has ended.
                let is_closed_array = matches!(movement.cause, Cause::Royalty | Cause::Fee)
                    && first.after.array(job).is_some_and(|row| row.closed.is_some());
                // A refereed job whose proof is rejected still pays the machines that did not lie.
                let is_paid = row == Some(JobState::Settled)
                    || row == Some(JobState::Rejected) && first.after.is_refereed(job);
                ensure(NAME, is_paid || is_closed_array, || {
                    format!("job {job} is paid at {index}, before it has ended")
                })?;
                let hold_row = first.after.hold(job);
                let covered = hold_row.is_some_and(|row| {
                    row.paid.units() + row.fees.units() + row.refunded.units() <= row.held.units()
                });
                ensure(NAME, covered, || {
                    format!("job {job} is paid more than was reserved: {hold_row:?}")
                })
            }
            (Cause::Refund, Some(job)) => {
                let fresh = self.refunded.insert(job) || movement.balance_change == 0;
                ensure(NAME, fresh, || format!("job {job} is refunded again at {index}"))
            }
            (Cause::Royalty, None) if movement.balance_change < 0 => {
                let name = movement.memo.as_deref().unwrap_or_default();
                let fresh = self.purchases.insert((
                    movement.account,
                    movement.counterparty,
                    name.to_owned(),
                ));
                ensure(NAME, fresh, || format!("listing {name} is bought again at {index}"))
            }
            (Cause::Transfer, _) => {
                let memo = movement.memo.as_deref().unwrap_or_default();
                let fresh =
                    memo.is_empty() || self.memos.insert((movement.account, memo.to_owned()));
                ensure(NAME, fresh, || format!("transfer {memo:?} moves money again at {index}"))
            }
            _ => Ok(()),
        }
    }
}
