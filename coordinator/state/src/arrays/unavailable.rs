//! Explains to users which machines match an array job but cannot be given work at present, for
//! example because they are offline or paused.

use super::matching;
use crate::{
    rows::{arrays::TaskRequirements, machines::MachineRow},
    state::State,
};

/// The maximum numbers of machines that are scanned and that are named in the explanation.
const SCANNED_MAX: usize = 20_000;
const NAMED_MAX: usize = 3;

/// Describes why machines that the job's owner can use, and that match the job, are unavailable.
/// Returns `None` if there are no such machines.
pub(super) fn describe(state: &State, needs: &TaskRequirements<'_>) -> Option<String> {
    let usable_by_owner = |row: &MachineRow| {
        let agreement = row.agreement.and_then(|id| state.agreement(id));
        agreement.map_or(row.owner, |agreement| agreement.buyer) == needs.owner
    };
    let fits = |row: &&MachineRow| {
        let capacity = state.capacity(row.id);
        usable_by_owner(row)
            && matching::allows(state, needs, row)
            && capacity.is_some_and(|capacity| matching::is_large_enough(needs, row, capacity))
            && matching::matches_query(state, needs, row)
    };
    let wanted = state.machines().take(SCANNED_MAX).filter(fits);
    let sentences = wanted
        .filter_map(|row| Some(format!("Machine {} {}.", row.id, unavailable_reason(row, needs)?)));
    let sentences: Vec<String> = sentences.take(NAMED_MAX).collect();
    (!sentences.is_empty()).then(|| sentences.join(" "))
}

/// Returns the reason that a machine cannot be given new work, if there is one.
fn unavailable_reason(row: &MachineRow, needs: &TaskRequirements<'_>) -> Option<&'static str> {
    if row.revoked {
        None
    } else if row.proven_wrong() {
        Some("is suspended: one of its results was proven wrong")
    } else if row.is_unresponsive() {
        Some(
            "has not answered a row challenge for a drilling (verified benchmarking) result, and \
             gets no new work until it does",
        )
    } else if needs.query.accepts_all() {
        // The job accepts any machine, so this particular one is not worth mentioning.
        None
    } else if !row.online {
        Some("is offline")
    } else if row.is_paused() {
        Some("is paused (`machine explain` shows who paused it)")
    } else {
        None
    }
}
