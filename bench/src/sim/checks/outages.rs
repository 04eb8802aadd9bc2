//! An outage alone ends no task: when the leader declares a machine lost, the machine keeps its leases of every job that waits for it.

use super::{First, Verdict, hold, lease::just_before};
use crate::sim::entries::Said;
use matrixai_proto::v1::command::Kind;
use matrixai_state::{
    State, Task,
    ids::{JobId, MachineId},
};

const NAME: &str = "an outage alone ends no task";

/// Examines the losses of machines in a new entry.
///
/// # Errors
/// A machine lost a lease that it should have kept.
pub fn applied(first: First<'_>, said: &[Said]) -> Verdict {
    for loss in said.iter().filter(|said| said.done && said.index == first.seen.entry.index) {
        let Kind::MachineLost(lost) = &loss.kind else { continue };
        let Ok(machine) = lost.machine.as_slice().try_into().map(MachineId) else { continue };
        // Other commands of the same envelope could end a lease for good reasons.
        let mut envelope = said.iter().filter(|other| other.envelope == loss.envelope);
        if !envelope.all(|other| matches!(other.kind, Kind::MachineLost(_))) {
            continue;
        }
        let kept = protected(&just_before(first, loss.envelope + 1), machine);
        for (job, attempt) in protected(&just_before(first, loss.envelope), machine) {
            hold(NAME, kept.contains(&(job, attempt)), || {
                format!("entry {} takes lease {attempt} of job {job} from machine {machine}", loss.index)
            })?;
        }
    }
    Ok(())
}

/// The leases of a machine whose jobs wait for it and have not told it to stop.
fn protected(state: &State, machine: MachineId) -> Vec<(JobId, u32)> {
    let leases = state.owed(machine).into_iter().filter_map(|assignment| match assignment.task {
        Task::Array { job, attempt, .. } => Some((job, attempt)),
        _ => None,
    });
    let goes_on = |(job, attempt): &(JobId, u32)| {
        state.away_s(*job) > 0
            && state.array_leases(*job).any(|(of, lease)| of == *attempt && lease.ends_ms().is_none())
    };
    leases.filter(goes_on).collect()
}
