//! What the coordinators find out about a unit (protocol.md §1.1 step 5): who was wrong where digests differ, and whether a
//! unit is right that too few machines computed.
//!
//! Every member of a disputed unit shows the row digests behind its own: an artifact, whose hash is in the log. Each
//! coordinator finds the first rows in which the lists differ, computes those alone, away from the thread that applies, and
//! reports who was wrong; what a majority of them finds decides. Whoever was wrong is suspended. Nobody else loses anything but
//! the credit of this unit.
//!
//! Of units that were accepted some are looked at, too: machines that agree on a result that nobody computed are found by that alone. Their
//! members show their rows, which their digests fix, and one that is drawn now is computed: so nobody can have an answer from others, and it costs
//! a thousandth of the unit.
//!
//! Whoever shows nothing in time gets nothing new until it does, and keeps what it has: a machine may be slow or away for honest reasons,
//! and silence must not pay.
//! Rows of a `memwalk` cannot be computed alone: a small one is walked again whole, and a large one given to a fresh quorum
//! with the same seed, which decides.

pub(crate) use crate::rows::inquiries::Finding;
pub(crate) use crate::rows::inquiries::{Inquiry, Judgement, Method, Party};

use super::{DECIDERS_MIN, Source, UnitRow, UnitState, decide};
use crate::{
    blocks::weights,
    command::{ReportFinding, ShowRows},
    context::Context,
    effect::Effect,
    expiry::Timer,
    ids::{Hash, MachineId, NodeId, UnitId},
    leases,
    machines::presence,
    nodes::Standing,
    outcome::{Outcome, Refusal},
    power,
    stakes::{Fraud, slash},
    state::State,
};
use matrixai_protocol::drilling::Workload;
use std::collections::BTreeSet;

/// Within this a member shows its rows, and the coordinators find whether an unconfirmed unit is right, ms.
pub const INQUIRY_MS_MAX: u64 = 60_000;

/// What coordinators compute whole where nobody else could decide: half a minute of the reference core, and memory, bytes.
const TAKEN_OVER_MICRO_UT_MAX: u128 = 300_000;
const TAKEN_OVER_BYTES_MAX: u64 = 1 << 30;

/// What a coordinator is to find out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Case {
    /// About which unit.
    pub unit: UnitId,
    /// What was computed.
    pub workload: Workload,
    /// From which inputs.
    pub seed: Hash,
    /// The artifact that a program is.
    pub program: Option<Hash>,
    /// How.
    pub method: Method,
    /// See [`Inquiry::shown`].
    pub shown: u32,
    /// Digest and rows of each party.
    pub parties: Vec<(Hash, Option<Hash>)>,
    /// A machine had the unit alone, so nobody else waits for the finding.
    pub own: bool,
}

impl State {
    /// What this coordinator is to find out and has not reported.
    pub fn cases(&self, node: NodeId) -> impl Iterator<Item = Case> + '_ {
        let case = move |id: &UnitId| {
            let unit = self.drilling.units.get(id)?;
            let inquiry = unit.inquiry.as_ref()?;
            let reported = inquiry.findings.iter().any(|(by, _)| *by == node);
            let parties = inquiry.parties.iter().map(|party| (party.digest, party.rows)).collect();
            let (method, shown) = (inquiry.method, inquiry.shown());
            let (workload, seed, program) = (unit.workload, unit.seed, self.program_of(unit));
            let case = Case {
                unit: *id,
                workload,
                seed,
                program,
                method,
                shown,
                parties,
                own: matches!(unit.source, Source::Own(_)),
            };
            (!reported).then_some(case)
        };
        self.drilling.inquiries.iter().filter_map(move |(id, ())| case(id))
    }
}

/// Begins to find out about results of a unit.
pub(super) fn open(state: &mut State, ctx: &mut Context, unit: UnitId, method: Method, parties: Vec<Party>) {
    let due_ms = ctx.now_ms.saturating_add(INQUIRY_MS_MAX);
    let machines: Vec<MachineId> = parties.iter().map(|party| party.machine).collect();
    let Some(row) = state.drilling.units.get_mut(&unit) else { return };
    row.inquiry = Some(Inquiry { method, due_ms, parties, findings: Vec::new(), row: None, credited: false });
    state.timers.set(due_ms, Timer::Inquiry(unit));
    if method.by_rows() {
        for machine in machines {
            leases::queue_mut(state, machine).rows.push(unit);
            ctx.owed(machine);
        }
    }
    wake(state, ctx, unit);
}

/// Too few others are there to decide about a unit: the coordinators compute it, if that is to be had in half a minute.
pub(super) fn take_over(state: &mut State, ctx: &mut Context, unit: UnitId) {
    let small = |row: &&mut UnitRow| {
        row.workload.credit_micro_ut() <= TAKEN_OVER_MICRO_UT_MAX && row.workload.memory_bytes() <= TAKEN_OVER_BYTES_MAX
    };
    let Some(row) = state.drilling.units.get_mut(&unit).filter(small) else { return };
    if let Some(inquiry) = row.inquiry.as_mut().filter(|inquiry| inquiry.method == Method::Quorum) {
        inquiry.method = Method::Whole;
        wake(state, ctx, unit);
    }
}

/// Has coordinators look at a unit as long as there is something to find.
fn wake(state: &mut State, ctx: &mut Context, unit: UnitId) {
    let inquiry = state.drilling.units.get(&unit).and_then(|row| row.inquiry.as_ref());
    if inquiry.is_some_and(|inquiry| inquiry.is_ready(ctx.now_ms)) {
        state.drilling.inquiries.insert(unit, ());
        ctx.effect(Effect::Inquiry(unit));
    } else {
        state.drilling.inquiries.remove(&unit);
    }
}

/// A member shows the rows behind its digest.
pub(crate) fn show_rows(state: &mut State, ctx: &mut Context, machine: MachineId, cmd: &ShowRows) -> Outcome {
    let Some(unit) = state.drilling.units.get_mut(&cmd.unit) else { return Refusal::UnknownUnit.into() };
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
    // They were found before this was known.
    inquiry.findings.clear();
    leases::queue_mut(state, machine).rows.retain(|unit| *unit != cmd.unit);
    ctx.owed(machine);
    wake(state, ctx, cmd.unit);
    presence::restore(state, ctx, machine);
    Outcome::DONE
}

/// A coordinator reports who was wrong.
pub(crate) fn report(state: &mut State, ctx: &mut Context, node: NodeId, cmd: &ReportFinding) -> Outcome {
    if state.node(node).is_none_or(|row| row.standing != Standing::Voter) {
        return Refusal::Forbidden.into();
    }
    let (majority, asked) = (state.majority(), state.drilling.inquiries.contains(&cmd.unit));
    let Some(unit) = state.drilling.units.get_mut(&cmd.unit) else { return Refusal::UnknownUnit.into() };
    let Some(inquiry) = unit.inquiry.as_mut().filter(|_| asked) else { return Refusal::NotDisputed.into() };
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

/// Time is over: whoever has not shown its rows gets nothing new until it does, and those that were shown are looked at. A unit
/// that the coordinators could not confirm is void.
pub(crate) fn on_due(state: &mut State, ctx: &mut Context, unit: UnitId) {
    let Some(row) = state.drilling.units.get(&unit) else { return };
    let Some(inquiry) = &row.inquiry else { return };
    let silent = |party: &&Party| party.rows.is_none() && party.judgement == Judgement::Open;
    let silent: Vec<MachineId> = match inquiry.method {
        Method::Rows | Method::Sample(_) => inquiry.parties.iter().filter(silent).map(|party| party.machine).collect(),
        Method::Whole | Method::Quorum => Vec::new(),
    };
    if row.state == UnitState::Checking {
        state.drilling.inquiries.remove(&unit);
        return decide::close(state, ctx, unit, UnitState::Void);
    }
    for machine in silent {
        presence::withhold(state, ctx, machine);
    }
    wake(state, ctx, unit);
}

/// A majority of the coordinators agrees, or a fresh quorum did.
fn settle(state: &mut State, ctx: &mut Context, unit: UnitId, finding: &Finding) {
    let Some(row) = state.drilling.units.get_mut(&unit) else { return };
    let unconfirmed = row.state == UnitState::Checking;
    // Whoever checks others must not lose by finding something.
    let credits = state.administration.policy().credit_the_right || matches!(row.source, Source::Canary(_));
    let own = if let Source::Own(one_in) = row.source { one_in } else { 0 };
    let own_micro_ut = row.workload.credit_micro_ut().saturating_mul(own.into());
    let Some(inquiry) = row.inquiry.as_mut() else { return };
    let mut guilty = Vec::new();
    for (at, party) in (0u32..).zip(&mut inquiry.parties) {
        if finding.wrong.contains(&at) && party.judgement != Judgement::Wrong {
            party.judgement = Judgement::Wrong;
            guilty.push(party.machine);
        }
    }
    let standing = inquiry.evident().filter(|party| party.judgement != Judgement::Wrong);
    let right: BTreeSet<Hash> = standing.map(|party| party.digest).collect();
    let mut cleared = Vec::new();
    for party in inquiry.parties.iter_mut().filter(|party| party.judgement != Judgement::Wrong) {
        // Also whoever had the same result and is away.
        if right.contains(&party.digest) {
            party.judgement = Judgement::Right;
            cleared.push(party.machine);
        }
    }
    inquiry.findings.clear();
    inquiry.row = inquiry.row.or(finding.row);
    let over = inquiry.parties.iter().all(|party| party.judgement != Judgement::Open);
    for machine in guilty.iter().chain(&cleared) {
        leases::queue_mut(state, *machine).rows.retain(|other| *other != unit);
        ctx.owed(*machine);
    }
    if over {
        let due_ms =
            state.drilling.units.get(&unit).and_then(|row| row.inquiry.as_ref()).map_or(0, |inquiry| inquiry.due_ms);
        state.timers.cancel(due_ms, Timer::Inquiry(unit));
    }
    wake(state, ctx, unit);
    if unconfirmed {
        let verdict = if guilty.is_empty() { UnitState::Accepted } else { UnitState::Rejected };
        decide::close(state, ctx, unit, verdict);
    } else if over && credits {
        credit_the_right(state, ctx, unit);
    }
    cleared.iter().for_each(|machine| weights::drilled(state, ctx, *machine, own_micro_ut));
    guilty.into_iter().for_each(|machine| convict(state, ctx, unit, machine));
    cleared.into_iter().for_each(|machine| presence::restore(state, ctx, machine));
}

/// A result of a machine was proven wrong: nothing that it has proven before counts for it, and it takes no further part.
fn convict(state: &mut State, ctx: &mut Context, unit: UnitId, machine: MachineId) {
    power::lost(state, machine);
    ctx.event("unit.judged", unit, format!("The result of machine {machine} for unit {unit} was wrong."));
    slash::slash(state, ctx, machine, Fraud::Drilling(unit));
    presence::suspend(state, ctx, machine, "its result of a drilling unit was proven wrong");
}

/// Policy `wrong_lose`: those who agree and were not proven wrong are credited, if they are as many as a verdict takes. One
/// alone is not: of its rows a single one was computed again.
fn credit_the_right(state: &mut State, ctx: &mut Context, unit: UnitId) {
    let Some(row) = state.drilling.units.get_mut(&unit).filter(|row| row.state == UnitState::Rejected) else { return };
    let Some(inquiry) = row.inquiry.as_mut() else { return };
    let right = inquiry.parties.iter().filter(|party| party.judgement == Judgement::Right);
    let right: BTreeSet<MachineId> = right.map(|party| party.machine).collect();
    let members = row.replicas.iter().filter(|replica| replica.digest.is_some() && right.contains(&replica.machine));
    let earned: Vec<(MachineId, u64)> = members.map(|replica| (replica.machine, replica.elapsed_us)).collect();
    if earned.len() < DECIDERS_MIN || inquiry.credited {
        return;
    }
    inquiry.credited = true;
    let workload = row.workload;
    for (machine, elapsed_us) in earned {
        power::accepted(state, ctx, machine, &workload, elapsed_us);
    }
}

/// A fresh quorum agreed on the digest of a disputed unit: whoever had another was wrong.
pub(super) fn on_arbitrated(state: &mut State, ctx: &mut Context, unit: UnitId, digest: &Hash) {
    let Some(inquiry) = state.drilling.units.get(&unit).and_then(|row| row.inquiry.as_ref()) else { return };
    let differs = |(at, party): (u32, &Party)| (party.digest != *digest).then_some(at);
    let wrong = (0u32..).zip(&inquiry.parties).filter_map(differs).collect();
    settle(state, ctx, unit, &Finding { wrong, row: None });
}

/// A unit is forgotten, with whatever was still to be found out about it: nobody can show anything of it any more.
pub(super) fn forget(state: &mut State, ctx: &mut Context, row: &UnitRow) {
    let Some(inquiry) = &row.inquiry else { return };
    state.drilling.inquiries.remove(&row.id);
    state.timers.cancel(inquiry.due_ms, Timer::Inquiry(row.id));
    for party in &inquiry.parties {
        leases::queue_mut(state, party.machine).rows.retain(|unit| *unit != row.id);
        presence::restore(state, ctx, party.machine);
    }
}
