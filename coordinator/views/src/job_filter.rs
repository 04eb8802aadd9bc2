//! Applies the filters of a job list on the reader's side, because older coordinators ignore them.

use matrixai_proto::v1;

/// Returns whether a job has the exact name, the state, the member, the project and the submission time that a request asks for.
#[must_use]
pub fn matches_filters(request: &v1::ListJobsRequest, job: &v1::Job) -> bool {
    (request.exact_name.is_empty() || job.name == request.exact_name)
        && (request.state.is_empty() || job.state == request.state)
        && (request.member.is_empty() || job.member == request.member)
        && (request.project.is_empty() || job.project == request.project)
        && job.submitted_ms >= request.since_ms
        && (request.until_ms == 0 || job.submitted_ms < request.until_ms)
}
