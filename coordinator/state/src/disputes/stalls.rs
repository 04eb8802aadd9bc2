//! Stalls: the times in which too few voters can store evidence for an upload to reach a quorum.
//!
//! Nobody can move during a stall, so it counts towards no clock, no dispute window and no final
//! deadline. All of them measure their time with [`running_ms`].
//!
//! Checkpoints cannot use the reserve for evidence, so they are refused much earlier. That stops no
//! dispute, but a training must not blame its machines for the deadlines that pass meanwhile.

use crate::{
    context::Context,
    ids::NodeId,
    outcome::{Outcome, Refusal},
    state::State,
};

/// The number of stalls that are remembered. Earlier ones count as running time.
const STALLS_MAX: u64 = 256;

impl State {
    /// Returns whether a coordinator's latest report says that it cannot store evidence.
    pub fn lacks_evidence_space(&self, node: NodeId) -> bool {
        self.disputes.full_stores.contains(&node)
    }

    /// Returns whether a coordinator's latest report says that it cannot store checkpoints.
    pub fn lacks_checkpoint_space(&self, node: NodeId) -> bool {
        self.disputes.full_checkpoint_stores.get(&node) == Some(&u64::MAX)
    }

    /// Returns whether too few voters can store checkpoints for an upload to reach a quorum.
    pub fn are_trainings_stalled(&self) -> bool {
        self.have_trainings_stalled_since(self.now_ms())
    }

    /// Returns whether too few voters have been able to store checkpoints ever since this ledger time.
    pub(crate) fn have_trainings_stalled_since(&self, since_ms: u64) -> bool {
        let full_until = &self.disputes.full_checkpoint_stores;
        let has_had_space = |node| full_until.get(&node).is_none_or(|end_ms| *end_ms <= since_ms);
        !full_until.is_empty()
            && self.voters().filter(|voter| has_had_space(voter.id)).count() < self.majority()
    }

    /// Returns whether the clocks of disputes and the locks on pay are stopped.
    pub fn are_disputes_stalled(&self) -> bool {
        self.disputes.stalls.iter().next_back().is_some_and(|(_, end_ms)| end_ms.is_none())
    }
}

/// Records whether a coordinator can store evidence and checkpoints. Refuses a coordinator that is not a voter.
pub(crate) fn report(
    state: &mut State,
    ctx: &mut Context,
    node: NodeId,
    is_full: bool,
    refuses_checkpoints: bool,
) -> Result<Outcome, Refusal> {
    if state.voters().all(|voter| voter.id != node) {
        return Err(Refusal::Forbidden);
    }
    let were_trainings_stalled = state.are_trainings_stalled();
    if is_full {
        state.disputes.full_stores.insert(node, ());
    } else {
        state.disputes.full_stores.remove(&node);
    }
    if refuses_checkpoints != state.lacks_checkpoint_space(node) {
        let end_ms = if refuses_checkpoints { u64::MAX } else { state.now_ms() };
        state.disputes.full_checkpoint_stores.insert(node, end_ms);
    }
    match (were_trainings_stalled, state.are_trainings_stalled()) {
        (false, true) => {
            let text = "Too few coordinators can store checkpoints, so trainings wait for space.";
            ctx.event("trainings.stalled", [0; 20], text);
        }
        (true, false) => {
            ctx.event(
                "trainings.resumed",
                [0; 20],
                "The coordinators can store checkpoints again.",
            );
        }
        (false, false) | (true, true) => {}
    }
    update(state, ctx);
    Ok(Outcome::DONE)
}

/// Begins or ends a stall after a report or a change of the voters.
pub(crate) fn update(state: &mut State, ctx: &mut Context) {
    let storing = state.voters().filter(|voter| !state.lacks_evidence_space(voter.id)).count();
    let is_stalled = storing < state.majority();
    if is_stalled == state.are_disputes_stalled() {
        return;
    }
    let stalls = &mut state.disputes.stalls;
    if is_stalled {
        stalls.insert(ctx.now_ms, None);
        let oldest = stalls.iter().next().map(|(start_ms, _)| *start_ms);
        if let Some(oldest) = oldest.filter(|_| stalls.len() > STALLS_MAX) {
            stalls.remove(&oldest);
        }
        let text = "Too few coordinators can store evidence, so the clocks of disputes and the \
                    locks on pay are stopped.";
        ctx.event("disputes.stalled", [0; 20], text);
    } else {
        let newest = stalls.iter().next_back().map(|(start_ms, _)| *start_ms);
        if let Some(start_ms) = newest {
            stalls.insert(start_ms, Some(ctx.now_ms));
        }
        let text = "The coordinators can store evidence, so the clocks of disputes run again.";
        ctx.event("disputes.resumed", [0; 20], text);
    }
}

/// Returns the time since `from_ms` that was spent in stalls, in ms.
fn stalled_ms(state: &State, from_ms: u64) -> u64 {
    let newest_first = state.disputes.stalls.iter().rev();
    newest_first
        .map(|(start_ms, end_ms)| (*start_ms, end_ms.unwrap_or(state.now_ms())))
        .take_while(|(_, end_ms)| *end_ms > from_ms)
        .map(|(start_ms, end_ms)| end_ms.saturating_sub(start_ms.max(from_ms)))
        .fold(0, u64::saturating_add)
}

/// Returns the time since `from_ms` without stalls, in ms.
pub(crate) fn running_ms(state: &State, from_ms: u64) -> u64 {
    state.now_ms().saturating_sub(from_ms).saturating_sub(stalled_ms(state, from_ms))
}

/// Returns whether a stall has shortened the window of this length that ends now.
pub(crate) fn has_shortened(state: &State, window_ms: u64) -> bool {
    stalled_ms(state, state.now_ms().saturating_sub(window_ms)) > 0
}
