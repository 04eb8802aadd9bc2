//! Changes to the status of the machines that take part in a training job (its members).

use crate::{
    ids::{JobId, MachineId},
    rows::jobs::MemberStatus,
    state::State,
};

pub(super) fn set_status(state: &mut State, job: JobId, machine: MachineId, status: MemberStatus) {
    if let Some(member) = state.jobs.rows.get_mut(&job).and_then(|row| row.member_mut(machine)) {
        member.status = status;
    }
}

/// Marks a machine that has lost a dispute or a vote in a job. The job pays it nothing and gives it no more
/// work.
pub(crate) fn mark_guilty(state: &mut State, job: JobId, machine: MachineId) {
    let Some(row) = state.jobs.rows.get_mut(&job) else { return };
    if let Some(member) = row.member_mut(machine) {
        member.status = MemberStatus::Guilty;
    }
    for outsider in row.external_verifiers.iter_mut().filter(|outsider| outsider.machine == machine)
    {
        outsider.guilty = true;
    }
}
