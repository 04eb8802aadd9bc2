//! Chooses the synchronisation mode and the number of machines, by predicting how soon each
//! alternative reaches the same result.

#[cfg(test)]
mod tests;

use super::{
    proposal::{Proposal, SpendingLimits},
    rounds::RoundsPlanner,
    selection::{Candidate, DEFAULT_MACHINES_MAX},
    steps::StepPlanner,
};
use crate::{duration, format::count};
use matrixai_protocol::steps::MACHINES_MAX;

/// The predicted times, in seconds, in which the alternatives reach the same loss. A time is `None`
/// if the alternative was not considered or the market cannot supply it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PredictedTimes {
    /// The time on one machine, in the mode that is faster there.
    pub one_machine_s: Option<u64>,
    /// The time of step-synchronous training on the requested number of machines, or otherwise on
    /// the best number above one.
    pub step_s: Option<u64>,
    /// The corresponding time of training in rounds.
    pub rounds_s: Option<u64>,
}

/// The chosen proposal, and why it was chosen.
#[derive(Debug)]
pub(super) struct Choice {
    pub(super) proposal: Proposal,
    /// The lines that explain the choice. There are none if the user left nothing to choose.
    pub(super) reason: Vec<String>,
    pub(super) predicted: PredictedTimes,
}

/// Chooses among step-synchronous training on any number of machines and, if `rounds` is given,
/// training in rounds. Each planner comes with the machines that meet its requirements, and that
/// for rounds also with those that may verify. Returns `None` if neither has enough machines.
pub(super) fn choose(
    (steps, step_offers): (&StepPlanner<'_>, &[Candidate]),
    rounds: Option<(&RoundsPlanner<'_>, &[Candidate], &[Candidate])>,
    machines: Option<u32>,
    limits: &SpendingLimits,
) -> Option<Choice> {
    let in_steps = |machines| steps.propose(step_offers, machines);
    let in_rounds = |machines| {
        let (planner, offers, verifiers) = rounds?;
        planner.propose_to_match(offers, verifiers, machines, steps.examples())
    };
    let counts = |most: u32| machines.map_or(2..=most, |machines| machines..=machines);
    let alone = Proposal::best(in_steps(1).into_iter().chain(in_rounds(1)), limits);
    let step = Proposal::best(counts(MACHINES_MAX).filter_map(in_steps), limits);
    let round = Proposal::best(counts(DEFAULT_MACHINES_MAX).filter_map(in_rounds), limits);

    let mut finalists: Vec<Proposal> = step.iter().chain(&round).cloned().collect();
    finalists.extend(alone.clone().filter(|_| machines.is_none()));
    finalists.sort_by_key(|proposal| proposal.selection.machines);
    let proposal = Proposal::best(finalists, limits)?;

    let seconds = |proposal: &Proposal| proposal.to_result.seconds as u64;
    let time = |proposal: &Proposal| duration::format_approx(seconds(proposal));
    let shared = step.iter().chain(&round).map(|other| {
        let machines = count(other.selection.machines.into(), "machine");
        format!("{} on {machines} {}", other.spec.sync.as_str(), time(other))
    });
    let times: Vec<String> = alone
        .iter()
        .filter(|_| machines != Some(1))
        .map(|alone| format!("one machine {}", time(alone)))
        .chain(shared)
        .collect();
    let usable = step_offers.len().min(MACHINES_MAX as usize);
    let rents_fewer = machines.is_none() && (proposal.selection.machines as usize) < usable;
    let mut reason = Vec::new();
    if rounds.is_some() || machines.is_none() {
        reason.push(headline(&proposal, rounds.is_some(), rents_fewer, limits));
        reason.push(format!("time to the same loss: {}", times.join(", ")));
    }
    let predicted = PredictedTimes {
        one_machine_s: alone.as_ref().map(seconds),
        step_s: step.as_ref().map(seconds),
        rounds_s: round.as_ref().map(seconds),
    };
    Some(Choice { proposal, reason, predicted })
}

fn headline(
    proposal: &Proposal,
    compared_modes: bool,
    rents_fewer: bool,
    limits: &SpendingLimits,
) -> String {
    let mode = proposal.spec.sync.as_str();
    let why = match proposal.spec.language().is_some_and(|of| !of.options.objective.is_sft()) {
        true => "which the objective needs",
        false if compared_modes => "which is predicted to be the best mode",
        false => "as requested",
    };
    let fewer = match (rents_fewer, limits.total) {
        (false, _) => "",
        (true, None) => "; more machines would not help enough",
        (true, Some(_)) => "; more machines would not help enough within the spending limit",
    };
    format!("{mode}, {why}{fewer}")
}
