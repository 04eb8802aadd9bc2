//! The state that the command line and the pages display for a job.

use crate::{ModelJob, Workspace};
use matrixai_proto::v1;
use matrixai_protocol::jobs::OPEN_STATES;

/// Returns the state to display for a job. Unlike the ledger's state, it can be `held` or `ended`,
/// and it is `waiting` for a running job without any leased task.
#[must_use]
pub fn displayed_state(job: &v1::Job) -> &str {
    let state = job.state.as_str();
    let is_in_progress = state != "scheduled" && OPEN_STATES.contains(&state);
    match &job.array {
        Some(array) if is_in_progress && array.held => "held",
        Some(array) if state == "running" && array.leased == 0 => "waiting",
        _ if ModelJob::is_released(job) => "ended",
        _ => Workspace::of(job).map_or(state, Workspace::state),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_array_job_is_running_only_while_it_has_a_lease_and_is_not_held() {
        for (state, held, leased, expected) in [
            ("running", false, 1, "running"),
            ("running", false, 0, "waiting"),
            ("running", true, 1, "held"),
            ("running", true, 0, "held"),
            ("waiting", true, 0, "held"),
            ("scheduled", true, 0, "scheduled"),
            ("cancelled", true, 0, "cancelled"),
            ("completed", false, 0, "completed"),
        ] {
            let array = Some(v1::Array { held, leased, ..Default::default() });
            let job = v1::Job { state: state.to_owned(), array, ..Default::default() };
            assert_eq!(displayed_state(&job), expected, "{state}, held: {held}, leased: {leased}");
        }
    }

    #[test]
    fn a_training_job_keeps_the_state_of_the_ledger() {
        let job = v1::Job { state: "verifying".to_owned(), in_house: true, ..Default::default() };
        assert_eq!(displayed_state(&job), "verifying");
    }
}
