//! Usage by day, account, member, project and machine (`docs/decisions/0075-usage.md`).
//!
//! The state has only the sums of the current day. Those of earlier days retire into records, and a report
//! adds up the records of its days. The ledger reports every movement of money here, so the cost in a
//! report always equals that in the statements.

mod in_progress;
pub(crate) mod tables;
pub(crate) mod work;

pub use crate::rows::accounting::{UsageKey, UsageTotals};

use crate::{
    context::{Context, MovementDetails},
    effect::{Cause, Reference},
    ids::{AccountId, JobId, MachineId},
    money::Money,
    rows::access::Attribution,
    state::State,
};
use matrixai_protocol::calendar::day_of;

/// Returns the id of the records with an account's usage on a UTC day.
pub fn usage_id(day: u32, account: AccountId) -> [u8; 20] {
    let mut id = [0; 20];
    id[..4].copy_from_slice(&day.to_be_bytes());
    id[4..].copy_from_slice(&account.0[..16]);
    id
}

/// The account, member, project and machine of some usage.
#[derive(Debug, Clone, Copy)]
pub(crate) struct User<'a> {
    pub(crate) account: AccountId,
    pub(crate) attribution: Option<&'a Attribution>,
    pub(crate) machine: Option<MachineId>,
}

impl<'a> User<'a> {
    pub(crate) fn of_job(state: &'a State, job: JobId, machine: Option<MachineId>) -> Option<Self> {
        Some(Self { account: state.owner_of(job)?, attribution: state.attribution(job), machine })
    }

    fn on(self, day: u32) -> UsageKey {
        let (member, project) =
            self.attribution.map(|of| (of.name.clone(), of.project.clone())).unwrap_or_default();
        UsageKey { day, account: self.account, member, project, machine: self.machine }
    }
}

/// Counts a submitted job.
pub(crate) fn count_job(state: &mut State, job: JobId) {
    if let Some(key) = User::of_job(state, job, None).map(|of| of.on(day_of(state.now_ms()))) {
        state.accounting.add(key, &UsageTotals { jobs: 1, ..UsageTotals::default() });
    }
}

/// Records a change of an account's money by `gain` minor units, if the account is the buyer in it.
pub(crate) fn record_money(
    state: &mut State,
    ctx: &Context,
    account: AccountId,
    gain: i128,
    details: MovementDetails<'_>,
) {
    let is_for_work = matches!(
        details.cause,
        Cause::PayTraining
            | Cause::PayVerification
            | Cause::PayRent
            | Cause::Earn
            | Cause::PayReturned
            | Cause::PayRestored
            | Cause::DisputeCost
            | Cause::Royalty
            | Cause::Fee
    );
    if !is_for_work || gain == 0 {
        return;
    }
    let buyer = match details.reference {
        Some(Reference::Job(job)) => User::of_job(state, job, None),
        Some(Reference::Agreement(id)) => state.agreements.get(&id).map(|row| User {
            account: row.buyer,
            attribution: state.attribution_of(id.0),
            machine: Some(row.machine),
        }),
        // A purchase or a storage charge has no reference.
        None if gain < 0 => {
            let attribution = ctx.actor.as_ref().map(|actor| &actor.attribution);
            Some(User { account, attribution, machine: None })
        }
        Some(
            Reference::Hold(_)
            | Reference::Epoch(_)
            | Reference::Proposal(_)
            | Reference::Order(_)
            | Reference::Machine(_)
            | Reference::Campaign(_),
        )
        | None => None,
    };
    if let Some(key) = buyer.filter(|of| of.account == account).map(|of| of.on(day_of(ctx.now_ms)))
    {
        let cost = gain.saturating_neg();
        state.accounting.add(key, &UsageTotals { cost, ..UsageTotals::default() });
    }
}

/// Moves a training's payment, whose movement names no machine, to the machine that has earned it.
pub(crate) fn assign_pay(state: &mut State, job: JobId, machine: MachineId, paid: Money) {
    let day = day_of(state.now_ms());
    for (machine, cost) in [(None, paid.loss()), (Some(machine), paid.gain())] {
        if let Some(key) = User::of_job(state, job, machine).map(|of| of.on(day)) {
            state.accounting.add(key, &UsageTotals { cost, ..UsageTotals::default() });
        }
    }
}

impl State {
    /// Returns the usage that has not retired into records yet.
    pub fn recent_usage(&self) -> impl Iterator<Item = (&UsageKey, &UsageTotals)> {
        self.accounting.rows.iter()
    }

    /// Returns the ledger time in ms from which usage was recorded, or 0 if that is the cluster's whole life.
    pub fn usage_since_ms(&self) -> u64 {
        self.accounting.since_ms.get(&()).copied().unwrap_or(0)
    }
}
