//! Reliability records of machines, of their owners as sellers, and of buyers.
//!
//! A record is updated when an agreement or job closes, and counts only completions and failures
//! that were that party's fault. A failure that is nobody's fault is not counted. A party without
//! any record has no reliability value.

pub(crate) mod tables;

pub use crate::rows::reliability::{AccountReliability, Reliability};

use crate::{
    closing::{CloseReason, Fault},
    ids::{AccountId, AgreementId, JobId, MachineId},
    rows::{
        agreements::Earning,
        jobs::{JobState, MemberStatus},
        time::Timer,
    },
    state::State,
};
use std::collections::BTreeSet;

/// The minimum duration in ms for a completed agreement to count. Otherwise owners could inflate
/// their reliability by renting their own machines for a second at a time, at almost no cost.
pub const COUNTED_MS_MIN: u64 = 600_000;

impl State {
    /// Returns an account's reliability as a buyer and as a seller.
    pub fn conduct(&self, account: AccountId) -> AccountReliability {
        self.conducts.rows.get(&account).copied().unwrap_or_default()
    }
}

/// Updates reliability for a closed agreement in which the machine was online for `rented_ms`. Call
/// this before releasing the machine, because the release refreshes its offers.
pub(crate) fn agreement_closed(
    state: &mut State,
    agreement: AgreementId,
    machine: MachineId,
    seller: AccountId,
    buyer: AccountId,
    (reason, rented_ms): (CloseReason, u64),
) {
    let work = Earning::Agreement(agreement);
    if reason == CloseReason::Completed && rented_ms >= COUNTED_MS_MIN {
        record_seller(state, work, machine, seller, true);
        record_buyer(state, buyer, true);
    }
    match reason.fault() {
        Fault::Provider => record_seller(state, work, machine, seller, false),
        Fault::Buyer => record_buyer(state, buyer, false),
        Fault::Nobody => {}
    }
}

/// Records a completed or failed rental for a machine, its owner, and the pool that sold it.
fn record_seller(
    state: &mut State,
    work: Earning,
    machine: MachineId,
    seller: AccountId,
    completed: bool,
) {
    state.machines.record_reliability(&machine, completed);
    update(state, seller, |conduct| conduct.seller.count(completed));
    if let Some(sale) = state.pools.sale(machine, work) {
        state.pools.record_reliability(sale.operator, completed);
        // A later time lets all rentals that end in this entry share one refresh of the offers.
        state.timers.set(state.head.now_ms().saturating_add(1), Timer::Pool(sale.operator));
    }
}

/// Records whether a buyer saw a rental through or abandoned it.
fn record_buyer(state: &mut State, buyer: AccountId, completed: bool) {
    update(state, buyer, |conduct| conduct.buyer.count(completed));
}

/// Updates reliability for a closed job, before its machines are released. A machine that was
/// proven wrong, failed too often or was withdrawn counts as failed. An active member of a settled
/// job counts as completed.
pub(crate) fn job_closed(state: &mut State, job: JobId) {
    let Some(row) = state.jobs.get(&job) else { return };
    let (owner, settled) = (row.owner, row.state == JobState::Settled);
    let mut counted: Vec<(MachineId, AccountId, bool)> = Vec::new();
    for member in &row.members {
        match member.status {
            MemberStatus::Active if settled => counted.push((member.machine, member.owner, true)),
            MemberStatus::Active | MemberStatus::Lost => {}
            MemberStatus::Left | MemberStatus::Guilty => {
                counted.push((member.machine, member.owner, false))
            }
        }
    }
    let guilty = row.external_verifiers.iter().filter(|outsider| outsider.guilty);
    // An outside verifier has one row for each price at which it was leased, so duplicates are
    // removed.
    let guilty: BTreeSet<_> = guilty.map(|outsider| (outsider.machine, outsider.owner)).collect();
    counted.extend(guilty.into_iter().map(|(machine, owner)| (machine, owner, false)));
    let buyer = match row.state {
        JobState::Settled => Some(true),
        // Cancelling counts against the buyer, because the work that the machines had done goes
        // unpaid.
        JobState::Cancelled if !row.members.is_empty() => Some(false),
        JobState::Cancelled
        | JobState::Expired
        | JobState::Failed
        | JobState::Rejected
        | JobState::Waiting
        | JobState::Seeding
        | JobState::Training
        | JobState::Challenging
        | JobState::Verifying => None,
    };
    for (machine, owner, completed) in counted {
        record_seller(state, Earning::Job(job), machine, owner, completed);
    }
    if let Some(completed) = buyer {
        record_buyer(state, owner, completed);
    }
}

fn update(state: &mut State, account: AccountId, act: impl FnOnce(&mut AccountReliability)) {
    match state.conducts.rows.get_mut(&account) {
        Some(conduct) => act(conduct),
        None => {
            let mut conduct = AccountReliability::default();
            act(&mut conduct);
            state.conducts.rows.insert(account, conduct);
        }
    }
}
