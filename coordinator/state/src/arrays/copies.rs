//! The speculative copies of a lease. Each copy names its original, and the original names its oldest
//! copy. Only a lease that has been suspended can have several, whose chunks never overlap.

use crate::{
    ids::JobId,
    rows::arrays::{ArrayLease, SpeculativeTwin},
    state::State,
};
use std::ops::Range;

/// The maximum distance between the fencing tokens of one lease's copies, which bounds their search.
const TOKEN_DISTANCE_MAX: u32 = 1_024;

/// Returns the copies of the lease `attempt`, oldest first and each with its fencing token.
pub(super) fn of(
    state: &State,
    (job, attempt): (JobId, u32),
    lease: &ArrayLease,
) -> Vec<(u32, ArrayLease)> {
    let near = lease.copy().into_iter().flat_map(|oldest| {
        state.arrays.leases.range((job, oldest)..=(job, oldest.saturating_add(TOKEN_DISTANCE_MAX)))
    });
    let copies = near.filter(|(_, other)| other.original() == Some(attempt));
    copies.map(|((_, token), copy)| (*token, *copy)).collect()
}

/// Returns whether the job's next lease may be a copy of this one.
pub(super) fn may_add(state: &State, job: JobId, lease: &ArrayLease) -> bool {
    let newest = state.arrays.rows.get(&job).map_or(0, |row| row.attempts);
    lease.original().is_none()
        && lease.copy().is_none_or(|oldest| newest.saturating_sub(oldest) < TOKEN_DISTANCE_MAX)
}

/// Records a new copy in its original.
pub(super) fn link(state: &mut State, (job, attempt): (JobId, u32), copy: u32) {
    if let Some(lease) = state.arrays.leases.get_mut(&(job, attempt)) {
        lease.twin.get_or_insert(SpeculativeTwin::Copy(copy));
    }
}

/// Updates the relatives of a lease that has been removed. Its copies become ordinary leases.
pub(super) fn unlink(state: &mut State, (job, attempt): (JobId, u32), removed: &ArrayLease) {
    let mut changes: Vec<_> =
        of(state, (job, attempt), removed).into_iter().map(|(copy, _)| (copy, None)).collect();
    if let Some(original) = removed.original()
        && let Some(lease) = state.arrays.leases.get(&(job, original))
    {
        let oldest = of(state, (job, original), lease).first().map(|(copy, _)| *copy);
        changes.push((original, oldest.map(SpeculativeTwin::Copy)));
    }
    for (relative, twin) in changes {
        if let Some(lease) = state.arrays.leases.get_mut(&(job, relative)) {
            lease.twin = twin;
        }
    }
}

/// Returns the parts of a lease's range of chunks that none of its copies covers, in order.
pub(super) fn uncovered(lease: &ArrayLease, copies: &[(u32, ArrayLease)]) -> Vec<Range<u32>> {
    let mut covered: Vec<_> = copies.iter().map(|(_, copy)| (copy.first, copy.end)).collect();
    covered.sort_unstable();
    let (mut from, mut parts) = (lease.first, Vec::new());
    for (first, end) in covered.into_iter().chain([(lease.end, lease.end)]) {
        parts.extend(Some(from..first.min(lease.end)).filter(|part| !part.is_empty()));
        from = from.max(end);
    }
    parts
}
