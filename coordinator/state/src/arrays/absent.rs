//! Machines that an array asks for and that get nothing new now, for people: that nobody else's will do is only half of why it waits.

use super::{Needs, seeking};
use crate::{machines::MachineRow, state::State};

/// Machines that are looked at, and those that are named.
const SEEN_MAX: usize = 20_000;
const NAMED_MAX: usize = 3;

/// What keeps the machines from an array that its owner has and that it asks for; none if there are none.
pub(super) fn say(state: &State, needs: &Needs<'_>) -> Option<String> {
    let rents = |row: &MachineRow| {
        let agreement = row.agreement.and_then(|id| state.agreement(id));
        agreement.map_or(row.owner, |agreement| agreement.buyer) == needs.owner
    };
    let fits = |row: &&MachineRow| {
        let capacity = state.capacity(row.id);
        rents(row)
            && seeking::allows(state, needs, row)
            && capacity.is_some_and(|capacity| seeking::is_large_enough(needs, row, capacity))
            && seeking::is_wanted(state, needs, row)
    };
    let wanted = state.machines().take(SEEN_MAX).filter(fits);
    let said = wanted.filter_map(|row| Some(format!("Machine {} {}.", row.id, keeps(row, needs)?)));
    let said: Vec<String> = said.take(NAMED_MAX).collect();
    (!said.is_empty()).then(|| said.join(" "))
}

/// What keeps a machine from getting anything new; none if nothing does.
fn keeps(row: &MachineRow, needs: &Needs<'_>) -> Option<&'static str> {
    if row.revoked {
        None
    } else if row.proven_wrong() {
        Some("is suspended: a result of it was proven wrong")
    } else if row.is_silent() {
        Some("has not shown the rows behind a drilling result, and gets nothing new before it does")
    } else if needs.query.accepts_all() {
        // Any other would do as well.
        None
    } else if !row.online {
        Some("is offline")
    } else if row.rests() {
        Some("is at rest (`machine explain` says by whose word)")
    } else {
        None
    }
}
