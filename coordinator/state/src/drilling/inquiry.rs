//! Inquiries: the coordinators recompute part or all of a work unit (protocol.md §1.1 step 5),
//! either to determine who was wrong when digests differ, or to verify a unit that too few machines
//! computed.
//!
//! Every member of a disputed unit uploads the row digests behind its result as an artifact, whose
//! hash goes into the log. Each coordinator finds the first rows in which the lists differ,
//! recomputes only those rows off the apply thread, and reports who was wrong. The majority's
//! finding decides. A machine that was wrong is suspended; the others lose only the credit for this
//! unit.
//!
//! Some accepted units are spot-checked too, because only that catches machines that collude on a
//! result that none of them computed. The members upload their row digests, which their revealed
//! digests already bind, and a freshly sampled row is recomputed. No member can have obtained the
//! answer from another, and the check costs a thousandth of the unit.
//!
//! A machine that does not upload its rows in time gets no new work until it does, but loses
//! nothing it has: it may be slow or offline for honest reasons, yet not answering must not pay.
//! Rows of a `memwalk` cannot be computed separately, so a small one is recomputed completely, and
//! a large one is decided by a fresh quorum with the same seed.

use super::decide;
use crate::{
    blocks::weights,
    command::drilling::{ReportFinding, ShowRows},
    context::Context,
    effect::Effect,
    ids::{Hash, MachineId, NodeId, UnitId},
    leases,
    machines::presence,
    outcome::{Outcome, Refusal},
    power,
    rows::{
        drilling::{DECIDERS_MIN, UnitOrigin, UnitRow, UnitState},
        inquiries::{Finding, Inquiry, Judgement, Method, Party},
        nodes::NodeMembership,
        time::Timer,
    },
    stakes::slash::{self, Fraud},
    state::State,
};
use matrixai_protocol::drilling::Workload;
use std::collections::BTreeSet;

/// The time in ms within which a member must upload its row digests, and within which the
/// coordinators must verify an unconfirmed unit.
pub const INQUIRY_MS_MAX: u64 = 60_000;

/// Limits on a unit that the coordinators recompute completely when no other machines can
/// arbitrate: half a minute of the reference core, and the memory in bytes.
const TAKEN_OVER_MICRO_UT_MAX: u128 = 300_000;
const TAKEN_OVER_BYTES_MAX: u64 = 1 << 30;

/// A benchmark work unit that a coordinator must recompute, in part or in full, to check the
/// machines' results.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InquiryCase {
    /// The benchmark work unit to recompute.
    pub unit: UnitId,
    /// The benchmark kernel and parameters that the machines computed.
    pub workload: Workload,
    /// The seed from which the benchmark's inputs are generated.
    pub seed: Hash,
    /// The artifact hash of the program, if the benchmark work unit runs one.
    pub program: Option<Hash>,
    /// The method by which the coordinator verifies the machines' benchmark results.
    pub method: Method,
    /// The number of parties that have uploaded their row digests; see [`Inquiry::shown`].
    pub shown: u32,
    /// Each party's result digest and the artifact hash of its row digests.
    pub parties: Vec<(Hash, Option<Hash>)>,
    /// Whether one machine computed the benchmark work unit alone, so that no other machine waits
    /// for the coordinators' result.
    pub own: bool,
}

impl State {
    /// Returns the inquiries on which coordinator `node` has not yet reported a finding.
    pub fn pending_inquiries(&self, node: NodeId) -> impl Iterator<Item = InquiryCase> + '_ {
        let case = move |id: &UnitId| {
            let unit = self.drilling.units.get(id)?;
            let inquiry = unit.inquiry.as_ref()?;
            let reported = inquiry.findings.iter().any(|(by, _)| *by == node);
            let parties = inquiry.parties.iter().map(|party| (party.digest, party.rows)).collect();
            let (method, shown) = (inquiry.method, inquiry.shown());
            let (workload, seed, program) = (unit.workload, unit.seed, self.program_of(unit));
            let case = InquiryCase {
                unit: *id,
                workload,
                seed,
                program,
                method,
                shown,
                parties,
                own: matches!(unit.source, UnitOrigin::Own(_)),
            };
            (!reported).then_some(case)
        };
        self.drilling.inquiries.iter().filter_map(move |(id, ())| case(id))
    }
}

/// Opens an inquiry, in which the coordinators recompute a benchmark work unit to check the
/// machines' results.
pub(super) fn open(
    state: &mut State,
    ctx: &mut Context,
    unit: UnitId,
    method: Method,
    parties: Vec<Party>,
) {
    let due_ms = ctx.now_ms.saturating_add(INQUIRY_MS_MAX);
    let machines: Vec<MachineId> = parties.iter().map(|party| party.machine).collect();
    let Some(row) = state.drilling.units.get_mut(&unit) else { return };
    row.inquiry =
        Some(Inquiry { method, due_ms, parties, findings: Vec::new(), row: None, credited: false });
    state.timers.set(due_ms, Timer::Inquiry(unit));
    if method.by_rows() {
        for machine in machines {
            leases::queue_mut(state, machine).rows.push(unit);
            ctx.notify_machine(machine);
        }
    }
    update_pending(state, ctx, unit);
}

/// Makes the coordinators recompute a disputed unit because too few machines can arbitrate,
/// provided that it takes at most half a minute.
pub(super) fn take_over(state: &mut State, ctx: &mut Context, unit: UnitId) {
    let small = |row: &&mut UnitRow| {
        row.workload.credit_micro_ut() <= TAKEN_OVER_MICRO_UT_MAX
            && row.workload.memory_bytes() <= TAKEN_OVER_BYTES_MAX
    };
    let Some(row) = state.drilling.units.get_mut(&unit).filter(small) else { return };
    if let Some(inquiry) = row.inquiry.as_mut().filter(|inquiry| inquiry.method == Method::Quorum) {
        inquiry.method = Method::Whole;
        update_pending(state, ctx, unit);
    }
}

/// Keeps a benchmark work unit on the list of those that coordinators must recompute for as long as
/// its inquiry has something to decide.
fn update_pending(state: &mut State, ctx: &mut Context, unit: UnitId) {
    let inquiry = state.drilling.units.get(&unit).and_then(|row| row.inquiry.as_ref());
    if inquiry.is_some_and(|inquiry| inquiry.is_ready(ctx.now_ms)) {
        state.drilling.inquiries.insert(unit, ());
        ctx.effect(Effect::Inquiry(unit));
    } else {
        state.drilling.inquiries.remove(&unit);
    }
}

/// Records the row digests that a member has uploaded in support of its result.
pub(crate) fn show_rows(
    state: &mut State,
    ctx: &mut Context,
    machine: MachineId,
    cmd: &ShowRows,
) -> Outcome {
    let Some(unit) = state.drilling.units.get_mut(&cmd.unit) else {
        return Refusal::UnknownUnit.into();
    };
    let Some(inquiry) = unit.inquiry.as_mut().filter(|inquiry| inquiry.method.by_rows()) else {
        return Refusal::NotDisputed.into();
    };
    let Some(party) = inquiry.parties.iter_mut().find(|party| party.machine == machine) else {
        return Refusal::NotAMember.into();
    };
    match party.rows {
        Some(rows) if rows == cmd.rows => return Outcome::DONE,
        Some(_) => return Refusal::AlreadyRevealed.into(),
        None => party.rows = Some(cmd.rows),
    }
    // The coordinators' earlier findings are discarded, because they were computed without this
    // machine's per-row digests.
    inquiry.findings.clear();
    leases::queue_mut(state, machine).rows.retain(|unit| *unit != cmd.unit);
    ctx.notify_machine(machine);
    update_pending(state, ctx, cmd.unit);
    presence::restore(state, ctx, machine);
    Outcome::DONE
}

/// Records a coordinator's finding on which parties were wrong, and settles the inquiry once a
/// majority agrees.
pub(crate) fn report(
    state: &mut State,
    ctx: &mut Context,
    node: NodeId,
    cmd: &ReportFinding,
) -> Outcome {
    if state.node(node).is_none_or(|row| row.status != NodeMembership::Voter) {
        return Refusal::Forbidden.into();
    }
    let (majority, asked) = (state.majority(), state.drilling.inquiries.contains(&cmd.unit));
    let Some(unit) = state.drilling.units.get_mut(&cmd.unit) else {
        return Refusal::UnknownUnit.into();
    };
    let Some(inquiry) = unit.inquiry.as_mut().filter(|_| asked) else {
        return Refusal::NotDisputed.into();
    };
    if cmd.shown != inquiry.shown() || !inquiry.settles(&cmd.wrong) {
        return Refusal::StaleFinding.into();
    }
    let finding = Finding { wrong: cmd.wrong.clone(), row: cmd.row };
    inquiry.findings.retain(|(by, _)| *by != node);
    inquiry.findings.push((node, finding.clone()));
    if inquiry.findings.iter().filter(|(_, other)| *other == finding).count() >= majority {
        settle(state, ctx, cmd.unit, &finding);
    }
    Outcome::DONE
}

/// Handles an inquiry's deadline. A party that has not uploaded its row digests gets no new work
/// until it does, and the rows that were uploaded are checked. A unit that the coordinators could
/// not confirm is voided.
pub(crate) fn on_due(state: &mut State, ctx: &mut Context, unit: UnitId) {
    let Some(row) = state.drilling.units.get(&unit) else { return };
    let Some(inquiry) = &row.inquiry else { return };
    let unresponsive = |party: &&Party| party.rows.is_none() && party.judgement == Judgement::Open;
    let unresponsive: Vec<MachineId> = match inquiry.method {
        Method::Rows | Method::Sample(_) => {
            inquiry.parties.iter().filter(unresponsive).map(|party| party.machine).collect()
        }
        Method::Whole | Method::Quorum => Vec::new(),
    };
    if row.state == UnitState::Checking {
        state.drilling.inquiries.remove(&unit);
        return decide::close(state, ctx, unit, UnitState::Void);
    }
    for machine in unresponsive {
        presence::mark_unresponsive(state, ctx, machine);
    }
    update_pending(state, ctx, unit);
}

/// Applies a finding on which a majority of the coordinators, or a fresh quorum, has agreed.
fn settle(state: &mut State, ctx: &mut Context, unit: UnitId, finding: &Finding) {
    let Some(row) = state.drilling.units.get_mut(&unit) else { return };
    let unconfirmed = row.state == UnitState::Checking;
    // Members of a spot check are always credited, so that they do not lose by uncovering a wrong
    // result.
    let credits =
        state.administration.policy().credit_correct || matches!(row.source, UnitOrigin::Canary(_));
    let own = if let UnitOrigin::Own(one_in) = row.source { one_in } else { 0 };
    let own_micro_ut = row.workload.credit_micro_ut().saturating_mul(own.into());
    let Some(inquiry) = row.inquiry.as_mut() else { return };
    let mut guilty = Vec::new();
    for (index, party) in (0u32..).zip(&mut inquiry.parties) {
        if finding.wrong.contains(&index) && party.judgement != Judgement::Wrong {
            party.judgement = Judgement::Wrong;
            guilty.push(party.machine);
        }
    }
    let upheld = inquiry.examinable().filter(|party| party.judgement != Judgement::Wrong);
    let right: BTreeSet<Hash> = upheld.map(|party| party.digest).collect();
    let mut cleared = Vec::new();
    for party in inquiry.parties.iter_mut().filter(|party| party.judgement != Judgement::Wrong) {
        // This also exonerates an offline machine that reported the same correct benchmark result.
        if right.contains(&party.digest) {
            party.judgement = Judgement::Right;
            cleared.push(party.machine);
        }
    }
    inquiry.findings.clear();
    inquiry.row = inquiry.row.or(finding.row);
    let all_judged = inquiry.parties.iter().all(|party| party.judgement != Judgement::Open);
    for machine in guilty.iter().chain(&cleared) {
        leases::queue_mut(state, *machine).rows.retain(|other| *other != unit);
        ctx.notify_machine(*machine);
    }
    if all_judged {
        let due_ms = state
            .drilling
            .units
            .get(&unit)
            .and_then(|row| row.inquiry.as_ref())
            .map_or(0, |inquiry| inquiry.due_ms);
        state.timers.cancel(due_ms, Timer::Inquiry(unit));
    }
    update_pending(state, ctx, unit);
    if unconfirmed {
        let verdict = if guilty.is_empty() { UnitState::Accepted } else { UnitState::Rejected };
        decide::close(state, ctx, unit, verdict);
    } else if all_judged && credits {
        credit_the_right(state, ctx, unit);
    }
    cleared.iter().for_each(|machine| weights::credit_drilling(state, ctx, *machine, own_micro_ut));
    guilty.into_iter().for_each(|machine| convict(state, ctx, unit, machine));
    cleared.into_iter().for_each(|machine| presence::restore(state, ctx, machine));
}

/// Penalises a machine whose result was proven wrong: it loses its effective power and its stake is
/// slashed, and it is suspended.
fn convict(state: &mut State, ctx: &mut Context, unit: UnitId, machine: MachineId) {
    power::record_lost(state, machine);
    ctx.event(
        "unit.judged",
        unit,
        format!("The result of machine {machine} for unit {unit} was wrong."),
    );
    slash::slash(state, ctx, machine, Fraud::Drilling(unit));
    presence::suspend(state, ctx, machine, "its result of a drilling unit was proven wrong");
}

/// Implements the `wrong_lose` policy: the members that agree and were not proven wrong are
/// credited, if there are enough of them for a verdict. A single member is not credited, because
/// only one of its rows was recomputed.
fn credit_the_right(state: &mut State, ctx: &mut Context, unit: UnitId) {
    let Some(row) =
        state.drilling.units.get_mut(&unit).filter(|row| row.state == UnitState::Rejected)
    else {
        return;
    };
    let Some(inquiry) = row.inquiry.as_mut() else { return };
    let right = inquiry.parties.iter().filter(|party| party.judgement == Judgement::Right);
    let right: BTreeSet<MachineId> = right.map(|party| party.machine).collect();
    let members = row
        .replicas
        .iter()
        .filter(|replica| replica.digest.is_some() && right.contains(&replica.machine));
    let earned: Vec<(MachineId, u64)> =
        members.map(|replica| (replica.machine, replica.elapsed_us)).collect();
    if earned.len() < DECIDERS_MIN || inquiry.credited {
        return;
    }
    inquiry.credited = true;
    let workload = row.workload;
    for (machine, elapsed_us) in earned {
        power::record_accepted(state, ctx, machine, &workload, elapsed_us);
    }
}

/// Settles a dispute after a fresh quorum has agreed on the digest. Every party with a different
/// digest was wrong.
pub(super) fn on_arbitrated(state: &mut State, ctx: &mut Context, unit: UnitId, digest: &Hash) {
    let Some(inquiry) = state.drilling.units.get(&unit).and_then(|row| row.inquiry.as_ref()) else {
        return;
    };
    let differs = |(index, party): (u32, &Party)| (party.digest != *digest).then_some(index);
    let wrong = (0u32..).zip(&inquiry.parties).filter_map(differs).collect();
    settle(state, ctx, unit, &Finding { wrong, row: None });
}

/// Drops the inquiry of an evicted unit, and releases its parties from their row challenges, which
/// can no longer be answered.
pub(super) fn forget(state: &mut State, ctx: &mut Context, row: &UnitRow) {
    let Some(inquiry) = &row.inquiry else { return };
    state.drilling.inquiries.remove(&row.id);
    state.timers.cancel(inquiry.due_ms, Timer::Inquiry(row.id));
    for party in &inquiry.parties {
        leases::queue_mut(state, party.machine).rows.retain(|unit| *unit != row.id);
        presence::restore(state, ctx, party.machine);
    }
}
