//! The rows that say which job a page shows, and whose it is.

use crate::{
    components,
    html::{Html, Render},
    pages::job_filters,
};
use matrixai_proto::v1;

/// Renders a job's id, owner, member and project, followed by the given rows.
pub(super) fn identity_list(job: &v1::Job, more: &[(&str, &dyn Render)]) -> Html {
    let (id, owner) = (components::full_id(&job.id), components::account_link(&job.owner));
    let attribution = job_filters::attribution(job);
    let mut rows: Vec<(&str, &dyn Render)> = vec![("Job", &id), ("Owner", &owner)];
    for (title, link) in ["Member", "Project"].into_iter().zip(&attribution) {
        rows.extend(link.as_ref().map(|link| (title, link as &dyn Render)));
    }
    rows.extend(more);
    components::definition_list(&rows)
}
