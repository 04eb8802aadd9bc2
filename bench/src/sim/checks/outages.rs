//! An outage alone ends no task: when the leader declares a machine lost, the machine keeps its
//! leases of every job that waits for it.

use super::{CheckResult, FirstApplication, ensure, lease::just_before};
use crate::sim::entries::LoggedCommand;
use matrixai_proto::v1::command::Kind;
use matrixai_state::{
    State, Task,
    ids::{JobId, MachineId},
};

const NAME: &str = "an outage alone ends no task";

/// Checks the machines that a newly applied entry declares lost.
///
/// # Errors
/// Fails if a machine lost a lease that it should have kept.
pub fn applied(first: FirstApplication<'_>, submitted: &[LoggedCommand]) -> CheckResult {
    for loss in submitted
        .iter()
        .filter(|submitted| submitted.done && submitted.index == first.seen.entry.index)
    {
        let Kind::MachineLost(lost) = &loss.kind else { continue };
        let Ok(machine) = lost.machine.as_slice().try_into().map(MachineId) else { continue };
        // Skip envelopes that also contain other commands, because those could legitimately end a
        // lease.
        let mut envelope = submitted.iter().filter(|other| other.envelope == loss.envelope);
        if !envelope.all(|other| matches!(other.kind, Kind::MachineLost(_))) {
            continue;
        }
        let kept = protected(&just_before(first, loss.envelope + 1), machine);
        for (job, attempt) in protected(&just_before(first, loss.envelope), machine) {
            ensure(NAME, kept.contains(&(job, attempt)), || {
                format!(
                    "entry {} takes lease {attempt} of job {job} from machine {machine}",
                    loss.index
                )
            })?;
        }
    }
    Ok(())
}

/// Returns a machine's leases whose jobs tolerate outages and have not asked the machine to stop.
fn protected(state: &State, machine: MachineId) -> Vec<(JobId, u32)> {
    let leases =
        state.assignments(machine).into_iter().filter_map(|assignment| match assignment.task {
            Task::Array { job, attempt, .. } => Some((job, attempt)),
            _ => None,
        });
    let continues = |(job, attempt): &(JobId, u32)| {
        state.away_s(*job) > 0
            && state
                .array_leases(*job)
                .any(|(of, lease)| of == *attempt && lease.ends_ms().is_none())
    };
    leases.filter(continues).collect()
}
