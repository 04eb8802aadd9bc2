//! Proof of drilling (verified benchmarking, protocol.md §1.1). The beacon assigns work units to
//! machines, which compute them redundantly, commit to their results and then reveal them. A unit
//! is accepted only if all results agree.
//!
//! A unit is *open* until every member of its quorum has committed, and then *revealing* until all
//! have revealed. A member that does not deliver is replaced before the first reveal and excluded
//! after it, so it never invalidates the others' work. No digest is exposed before the verdict.
//!
//! If digests differ, nobody is credited, the coordinators determine who was wrong (`inquiry.rs`),
//! and the unit is reassigned (`reassign.rs`). If there are too few machines for a quorum, the
//! coordinators verify the results themselves (`unconfirmed.rs`).

pub(crate) mod batches;
mod credibility;
pub(crate) mod decide;
mod default_campaign;
pub(crate) mod inquiry;
mod outcome;
pub(crate) mod purse;
mod reassign;
pub(crate) mod sampling;
pub(crate) mod solo;
pub(crate) mod tables;
pub(crate) mod unconfirmed;
pub(crate) mod unit_leases;

pub use crate::rows::{
    drilling::{
        CampaignFund, CampaignRow, DECIDERS_MIN, DRILL_MS_MAX, REDUNDANCY_MIN, REPLICAS_MAX,
        REVEAL_MS_MAX, Replica, ReplicaState, SHORT_MS_MAX, UNITS_RETAINED_MAX, UnitOrigin,
        UnitRow, UnitState,
    },
    inquiries::{Inquiry, Judgement, Method, Party, REFEREE_MICRO_UT_MAX},
};
pub use inquiry::{INQUIRY_MS_MAX, InquiryCase};

use crate::{
    admin::rights::{self, Right},
    command::drilling::{CommitUnit, PublishCampaign, RevealUnit},
    context::Context,
    ids::{AccountId, CampaignId, Hash, MachineId, UnitId},
    leases,
    outcome::{Detail, Outcome, Refusal},
    plants::{InjectedBug, is_injected},
    rows::machines::{Lease, MachineRow},
    state::State,
};
use matrixai_protocol::drilling::{Kernel, Workload, commitment};
use std::collections::BTreeSet;

/// The maximum number of work units in a benchmark campaign.
pub const UNITS_MAX: u32 = 10_000;

/// The maximum number of machines that compute the same benchmark work unit.
pub const REDUNDANCY_MAX: u32 = 7;
/// The maximum interval between two work units of a benchmark campaign, in ms.
pub const INTERVAL_MS_MAX: u64 = 86_400_000;
/// The maximum number of benchmark campaigns that still have work units to assign.
pub const CAMPAIGNS_OPEN_MAX: u64 = 64;

/// Publishes a campaign for a single administrator, if the approval threshold allows that.
pub(crate) fn publish_campaign(
    state: &mut State,
    ctx: &mut Context,
    account: AccountId,
    cmd: &PublishCampaign,
) -> Outcome {
    if rights::check(state, account, Right::Approve).is_err() {
        return Refusal::NotAdmin.into();
    }
    if state.administration.policy().admin_threshold > 1 {
        return Refusal::NeedsProposal.into();
    }
    let cmd = PublishCampaign { sponsor: Some(account), ..cmd.clone() };
    publish(state, ctx, &cmd).map(Outcome::created).into()
}

/// Checks that a campaign could be published now, and returns its workload.
pub(crate) fn check_campaign(state: &State, cmd: &PublishCampaign) -> Result<Workload, Refusal> {
    let workload = Workload::new(cmd.kernel, cmd.params)
        .map_err(|error| Refusal::BadParams(Detail::new(error)))?;
    let program_fits = match cmd.program {
        Some(program) => workload.is_of(&program),
        None => workload.kernel() != Kernel::Program,
    };
    if !program_fits {
        return Err(Refusal::BadParams(Detail::new(
            "the parameters do not begin with the hash of the program",
        )));
    }
    if !(1..=UNITS_MAX).contains(&cmd.units) {
        return Err(Refusal::BadUnits);
    }
    if !(REDUNDANCY_MIN..=REDUNDANCY_MAX).contains(&cmd.redundancy) {
        return Err(Refusal::BadRedundancy);
    }
    if cmd.interval_ms > INTERVAL_MS_MAX {
        return Err(Refusal::BadInterval);
    }
    if state.drilling.drawing.len() >= CAMPAIGNS_OPEN_MAX {
        return Err(Refusal::TooManyCampaigns);
    }
    purse::check(state, cmd)?;
    Ok(workload)
}

/// Publishes a benchmark campaign. A refusal leaves the state unchanged.
pub(crate) fn publish(
    state: &mut State,
    ctx: &mut Context,
    cmd: &PublishCampaign,
) -> Result<CampaignId, Refusal> {
    let workload = check_campaign(state, cmd)?;
    let id = CampaignId(ctx.new_id("campaign"));
    if state.drilling.campaigns.contains(&id) {
        return Err(Refusal::IdReused);
    }
    let row = CampaignRow {
        program: cmd.program,
        units: cmd.units,
        adaptive: cmd.adaptive,
        interval_ms: cmd.interval_ms,
        first_beat: state.beats.newest().after_now(),
        ..CampaignRow::new(id, workload, cmd.redundancy, ctx.now_ms)
    };
    state.drilling.campaigns.insert(id, row);
    purse::fill(state, ctx, id, cmd);
    state.drilling.drawing.insert(id, ());
    let text = format!(
        "A campaign of {} {} units for {} machines each was published.",
        cmd.units, cmd.kernel, cmd.redundancy
    );
    ctx.event("campaign.published", id, text);
    Ok(id)
}

/// Records a machine's commitment to its result for a benchmark work unit, which ends its lease and
/// stops the timing of the unit.
pub(crate) fn commit_unit(
    state: &mut State,
    ctx: &mut Context,
    machine: MachineId,
    cmd: &CommitUnit,
) -> Outcome {
    let Some(unit) = state.drilling.units.get_mut(&cmd.unit) else {
        return Refusal::UnknownUnit.into();
    };
    let decided = unit.state.decided();
    let Some(replica) = unit.replica_mut(machine) else { return Refusal::NotAMember.into() };
    if replica.attempt != cmd.attempt && !is_injected(InjectedBug::AttemptUnchecked) {
        return Refusal::StaleAttempt.into();
    }
    match replica.state {
        // The lease ended with the verdict, so there is nothing left to commit to.
        ReplicaState::Waiting | ReplicaState::Leased if decided => {
            return Refusal::UnitClosed.into();
        }
        ReplicaState::Leased => {}
        ReplicaState::Waiting => return Refusal::NotGranted.into(),
        ReplicaState::Forfeited => return Refusal::StaleAttempt.into(),
        ReplicaState::Committed | ReplicaState::Revealed
            if replica.commitment == Some(cmd.commitment) =>
        {
            return Outcome::DONE;
        }
        ReplicaState::Committed | ReplicaState::Revealed => {
            return Refusal::AlreadyCommitted.into();
        }
    }
    replica.state = ReplicaState::Committed;
    replica.commitment = Some(cmd.commitment);
    replica.committed_ms = ctx.now_ms;
    let granted_ms = replica.granted_ms;
    let (due_ms, timer) = unit.lease_timer(granted_ms, machine, cmd.attempt);
    batches::committed(state, ctx, machine, (cmd.unit, cmd.attempt));
    state.timers.cancel(due_ms, timer);
    leases::end(state, ctx, machine, Lease::Drill { unit: cmd.unit, attempt: cmd.attempt });
    decide::after_commit(state, ctx, cmd.unit);
    Outcome::DONE
}

/// Records the digest and salt that a machine reveals for its benchmark result, which must match
/// its earlier commitment.
pub(crate) fn reveal_unit(
    state: &mut State,
    ctx: &mut Context,
    machine: MachineId,
    cmd: &RevealUnit,
) -> Outcome {
    let Some(key) = state.machines.get(&machine).map(|row| row.key) else {
        return Refusal::UnknownMachine.into();
    };
    let Some(unit) = state.drilling.units.get_mut(&cmd.unit) else {
        return Refusal::UnknownUnit.into();
    };
    let (unit_state, opened) = (unit.state, commitment(&cmd.unit.0, &key, &cmd.digest, &cmd.salt));
    let Some(replica) = unit.replica_mut(machine) else { return Refusal::NotAMember.into() };
    if replica.state == ReplicaState::Revealed {
        return if replica.commitment == Some(opened) {
            Outcome::DONE
        } else {
            Refusal::AlreadyRevealed.into()
        };
    }
    if unit_state.decided() {
        return Refusal::UnitClosed.into();
    }
    if unit_state == UnitState::Open {
        return Refusal::TooEarly.into();
    }
    if replica.state != ReplicaState::Committed {
        return Refusal::StaleAttempt.into();
    }
    if replica.commitment != Some(opened) {
        return Refusal::WrongReveal.into();
    }
    replica.state = ReplicaState::Revealed;
    replica.digest = Some(cmd.digest);
    leases::queue_mut(state, machine).reveals.retain(|unit| *unit != cmd.unit);
    ctx.notify_machine(machine);
    decide::after_reveal(state, ctx, cmd.unit);
    Outcome::DONE
}

impl State {
    /// Returns the artifact hash of the program that a benchmark work unit runs, if it runs one.
    pub(crate) fn program_of(&self, unit: &UnitRow) -> Option<Hash> {
        self.drilling.campaigns.get(&unit.campaign).and_then(|campaign| campaign.program)
    }

    /// Returns the benchmark work units, newest first.
    pub fn newest_units(&self) -> impl Iterator<Item = &UnitRow> {
        self.drilling
            .unit_order
            .iter()
            .rev()
            .filter_map(|((_, id), ())| self.drilling.units.get(id))
    }
}

/// Checks the invariants of the state's tables for verified benchmarking (drilling).
pub(crate) fn check(state: &State) -> Result<(), String> {
    if state.drilling.unit_order.len() != state.drilling.units.len() {
        return Err("two units have had the same id".to_owned());
    }
    let accepted = |id: &UnitId| {
        state.drilling.units.get(id).is_none_or(|unit| unit.state == UnitState::Accepted)
    };
    if state.drilling.checkable.len() > reassign::CHECKABLE_MAX
        || !state.drilling.checkable.iter().all(|((_, id), ())| accepted(id))
    {
        return Err(
            "the spot check list is too long or contains a unit that was not accepted".to_owned()
        );
    }
    for unit in state.units() {
        let owners: BTreeSet<AccountId> = unit.active().map(|replica| replica.owner).collect();
        if owners.len() != unit.active().count() {
            return Err(format!("unit {} has two members of one account", unit.id));
        }
        let shown = unit.replicas.iter().any(|replica| unit.digest_hash(replica).is_some());
        if shown && !unit.state.decided() {
            return Err(format!("unit {} shows a digest before its verdict", unit.id));
        }
    }
    for (machine, queue) in state.queues.rows().iter() {
        let drills =
            |row: &MachineRow| matches!(row.slot.map(|slot| slot.lease), Some(Lease::Drill { .. }));
        if !queue.along.is_empty() && !state.machines.get(machine).is_some_and(drills) {
            return Err(format!(
                "machine {machine} computes a batch of units without a drilling lease"
            ));
        }
    }
    let newcomers = state
        .machines
        .online()
        .iter()
        .filter(|(machine, ())| unconfirmed::is_newcomer(state, **machine));
    if !newcomers.eq(state.drilling.newcomers.iter()) {
        return Err("the index of new machines is inconsistent".to_owned());
    }
    for campaign in state.campaigns() {
        let decided =
            campaign.accepted.saturating_add(campaign.rejected).saturating_add(campaign.void);
        if decided > campaign.created() || campaign.drawn > campaign.units {
            return Err(format!(
                "campaign {} has decided {decided} of {} units",
                campaign.id, campaign.drawn
            ));
        }
    }
    Ok(())
}
