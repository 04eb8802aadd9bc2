//! The jobs of a fake cluster, and its answers to searches for them.

use matrixai_client::{JobState, v1};
use tonic::Status;

#[derive(Default)]
pub(super) struct History {
    /// The jobs, oldest first. A cursor is a position in this list.
    pub(super) jobs: Vec<v1::Job>,
    /// Whether the coordinator is of a release without cursors and their filters.
    pub(super) is_older: bool,
    pub(super) has_lost_records: bool,
}

impl History {
    pub(super) fn list_jobs(&self, mut request: v1::ListJobsRequest) -> v1::ListJobsReply {
        if self.is_older {
            let v1::ListJobsRequest { owner, limit, skip, standing, name, .. } = request;
            request =
                v1::ListJobsRequest { owner, limit, skip, standing, name, ..Default::default() };
        } else {
            assert_eq!(request.name, "", "a search for a part of a name reads every record");
        }
        assert!(["", "open"].contains(&request.standing.as_str()), "the fake lacks this standing");
        let end =
            request.cursor.as_slice().try_into().map_or(self.jobs.len(), usize::from_be_bytes);
        let is_wanted = |(_, job): &(usize, &v1::Job)| {
            (request.owner.is_empty() || job.owner == request.owner)
                && (request.standing.is_empty() || !JobState::of(job).is_over())
                && job.name.to_lowercase().contains(&request.name.to_lowercase())
                && ["", job.name.as_str()].contains(&request.exact_name.as_str())
                && ["", job.state.as_str()].contains(&request.state.as_str())
                && job.submitted_ms >= request.since_ms
                && (request.until_ms == 0 || job.submitted_ms < request.until_ms)
        };
        let newest_first = self.jobs[..end].iter().enumerate().rev();
        let mut wanted = newest_first.filter(is_wanted).skip(request.skip as usize);
        let size = if request.limit == 0 { 100 } else { request.limit.min(1_000) };
        let page: Vec<_> = wanted.by_ref().take(size as usize).collect();
        let more = wanted.next().is_some();
        let last = page.last().filter(|_| more && !self.is_older);
        v1::ListJobsReply {
            next_cursor: last.map(|(at, _)| at.to_be_bytes().to_vec()).unwrap_or_default(),
            jobs: page.into_iter().map(|(_, job)| job.clone()).collect(),
            more,
            is_incomplete: self.has_lost_records,
        }
    }

    pub(super) fn find_id(&self, request: &v1::FindIdRequest) -> Result<v1::FindIdReply, Status> {
        assert_eq!(request.kind, "job", "the fake finds only the ids of jobs");
        let digits = request.digits.to_lowercase();
        let mut found: Vec<_> =
            self.jobs.iter().filter(|job| hex::encode(&job.id).starts_with(&digits)).collect();
        if !self.is_older && found.iter().any(|job| job.owner == request.owner) {
            found.retain(|job| job.owner == request.owner);
        }
        if found.is_empty() && self.has_lost_records {
            return Err(Status::data_loss("the cluster has lost records"));
        }
        Ok(v1::FindIdReply { ids: found.iter().take(2).map(|job| job.id.clone()).collect() })
    }
}
