//! The "Disputes" section of a job's page and of a machine's page.

use crate::{
    components::{self, badge, card, job_link, note, paragraph, prose, short_id, stack},
    html::{Html, html},
    problem::Result,
    request_context::RequestContext,
    site::ask,
    units,
};
use matrixai_proto::v1::{self, jobs_client::JobsClient};
use matrixai_views::{DisputeView, is_routine_storage_check};
use tonic::Code;

/// The maximum number of disputes that a page shows.
const SHOWN_MAX: usize = 20;

/// The disputes of one job or one machine, newest first.
#[derive(Debug)]
pub(super) struct Disputes {
    all: Vec<v1::Dispute>,
    /// Whether the disputes may belong to different jobs, so that each one links to its job.
    names_jobs: bool,
}

impl Disputes {
    pub(super) async fn of_job(context: &RequestContext, job: &[u8]) -> Result<Self> {
        let request = v1::ListDisputesRequest { job: job.to_vec(), ..Default::default() };
        Self::fetch(context, request).await
    }

    pub(super) async fn of_machine(context: &RequestContext, machine: &[u8]) -> Result<Self> {
        let request = v1::ListDisputesRequest { machine: machine.to_vec(), ..Default::default() };
        Self::fetch(context, request).await
    }

    async fn fetch(context: &RequestContext, request: v1::ListDisputesRequest) -> Result<Self> {
        let names_jobs = request.job.is_empty();
        let all = match ask!(context.site, JobsClient.list_disputes, request) {
            // A coordinator of an earlier release has no disputes.
            Err(status) if status.code() == Code::Unimplemented => Vec::new(),
            reply => reply?.disputes,
        };
        Ok(Self { all, names_jobs })
    }

    /// Returns whether a dispute has no verdict yet, so that the page will change.
    pub(super) fn is_pending(&self) -> bool {
        self.all.iter().any(|dispute| dispute.verdict.is_empty())
    }

    /// Renders the section, which is empty if there are no disputes other than routine storage checks.
    pub(super) fn section(&self) -> Html {
        let listed = Vec::from_iter(self.all.iter().filter(|of| !is_routine_storage_check(of)));
        if listed.is_empty() {
            return Html::default();
        }
        let shown = listed.iter().take(SHOWN_MAX).map(|dispute| self.entry(dispute)).collect();
        let omitted = match listed.len().saturating_sub(SHOWN_MAX) {
            0 => Html::default(),
            count => note(&prose(&format!(
                "This page omits {}, which `matrixai dispute list` shows.",
                units::count(count as u64, "older dispute")
            ))),
        };
        card("disputes", "Disputes", &stack([shown, omitted]))
    }

    fn entry(&self, dispute: &v1::Dispute) -> Html {
        let view = DisputeView::from(dispute);
        let job = self.names_jobs.then(|| html(" of job {}", &[&job_link(&dispute.job)]));
        let explanation = view.explanation.iter().map(|sentence| paragraph(&prose(sentence)));
        html(
            "<h3>Dispute {} about {}{}</h3><p>{} <span class=\"quiet small\">opened {}</span></p>{}",
            &[
                &short_id(&dispute.id),
                &prose(&view.subject),
                &job,
                &badge(view.status_text()),
                &components::timestamp(view.opened_ms),
                &explanation.collect::<Html>(),
            ],
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn section(all: Vec<v1::Dispute>, names_jobs: bool) -> String {
        Disputes { all, names_jobs }.section().into_string()
    }

    #[test]
    fn the_section_explains_each_dispute_and_is_absent_without_any() {
        assert_eq!(section(Vec::new(), true), "");
        let playing = v1::Dispute {
            id: vec![1; 20],
            job: vec![2; 20],
            subject: "segment 3".to_owned(),
            stage: "playing".to_owned(),
            challenger: Some(v1::DisputeParty::default()),
            explanation: vec!["The <first> results differ.".to_owned()],
            ..Default::default()
        };
        let (stage, verdict) = ("closed".to_owned(), "defender_lost".to_owned());
        let both = vec![v1::Dispute { stage, verdict, ..playing.clone() }, playing];
        let page = section(both.clone(), true);
        for part in [
            "Disputes",
            "about segment 3",
            "the defender lost",
            "waiting for",
            "&lt;first",
            "/jobs/02",
        ] {
            assert!(page.contains(part), "{part} in {page}");
        }
        assert!(!section(both, false).contains("/jobs/"));
    }

    #[test]
    fn a_storage_check_is_shown_only_if_it_has_failed() {
        let check = |verdict: &str| v1::Dispute { verdict: verdict.into(), ..Default::default() };
        assert_eq!(section(["", "stored", "dropped"].map(check).into(), false), "");
        let page = section(["stored", "defender_lost"].map(check).into(), false);
        assert!(page.contains("the defender lost") && !page.contains("are stored"), "{page}");
    }
}
