//! The `Teams` service: members, their open work, usage reports, and the standing of open streams.

use super::{
    accounts::{known_account, member},
    convert,
    market::query_blocking,
    usage,
};
use crate::shared::Shared;
use matrixai_proto::v1::{self, teams_server::Teams};
use matrixai_state::{
    Signer, State,
    access::{Attribution, MemberRow},
    ids::{AccountId, JobId, Key},
};
use std::collections::BTreeSet;
use tonic::{Request, Response, Status};

/// The most names, and the most holders of streams, in one request.
const NAMED_MAX: usize = 1_024;
/// The most ids of each kind in one reply.
const WORK_MAX: usize = 10_000;

/// The implementation of the `Teams` gRPC service.
#[derive(Debug)]
pub(crate) struct TeamsService {
    pub(crate) shared: Shared,
}

#[tonic::async_trait]
impl Teams for TeamsService {
    async fn list_members(
        &self,
        request: Request<v1::ListMembersRequest>,
    ) -> Result<Response<v1::ListMembersReply>, Status> {
        let state = self.shared.view_for(request.metadata()).await?;
        let v1::ListMembersRequest { account, after, limit, name } = request.into_inner();
        let account = known_account(&state, &account)?;
        let rows: Vec<&MemberRow> = match name.as_str() {
            "" => state
                .members_after(account, &after)
                .take(convert::limit(limit, convert::LIST_DEFAULT))
                .collect(),
            name => state.member_named(account, name).into_iter().collect(),
        };
        let members = rows.into_iter().map(|row| member(&state, row)).collect();
        Ok(Response::new(v1::ListMembersReply { members, now_ms: state.now_ms() }))
    }

    async fn list_member_work(
        &self,
        request: Request<v1::ListMemberWorkRequest>,
    ) -> Result<Response<v1::ListMemberWorkReply>, Status> {
        let state = self.shared.view_for(request.metadata()).await?;
        let v1::ListMemberWorkRequest { account, names } = request.into_inner();
        if names.len() > NAMED_MAX {
            return Err(Status::invalid_argument("a request has at most 1,024 names"));
        }
        let account = known_account(&state, &account)?;
        let work = move |state: &State| member_work(state, account, &names.into_iter().collect());
        query_blocking(state, work).await.map(Response::new)
    }

    async fn get_usage(
        &self,
        request: Request<v1::GetUsageRequest>,
    ) -> Result<Response<v1::GetUsageReply>, Status> {
        let state = self.shared.view_for(request.metadata()).await?;
        let report = usage::Report::of(&state, request.into_inner())?;
        self.shared.read_records(state, move |reader| report.run(reader)).await.map(Response::new)
    }

    async fn check_streams(
        &self,
        request: Request<v1::CheckStreamsRequest>,
    ) -> Result<Response<v1::CheckStreamsReply>, Status> {
        let mut ended = request.into_inner().holders;
        if ended.len() > NAMED_MAX {
            return Err(Status::invalid_argument("a request has at most 1,024 holders"));
        }
        let stale = self.shared.stale_view()?;
        ended.retain(|holder| has_ended(&stale, holder));
        if !ended.is_empty() {
            // The stale view may lack a renewal.
            let state = self.shared.view().await?;
            ended.retain(|holder| has_ended(&state, holder));
        }
        Ok(Response::new(v1::CheckStreamsReply { ended }))
    }
}

fn member_work(
    state: &State,
    account: AccountId,
    names: &BTreeSet<String>,
) -> v1::ListMemberWorkReply {
    let is_theirs = |of: Option<&Attribution>| {
        of.is_some_and(|of| !of.name.is_empty() && names.contains(&of.name))
    };
    let ids = |ids: &mut dyn Iterator<Item = [u8; 20]>| ids.take(WORK_MAX).map(Vec::from).collect();
    let trainings = state.jobs().filter(|row| row.owner == account && !row.state.closed());
    let jobs = trainings.map(|row| row.id).chain(state.open_arrays_of(account).map(|row| row.id));
    let (recurring, jobs): (Vec<JobId>, Vec<JobId>) = jobs
        .filter(|job| is_theirs(state.attribution(*job)))
        .partition(|job| state.schedule(*job).is_some());
    let orders =
        state.orders().filter(|row| row.buyer == account && row.job.or(row.array).is_none());
    let rentals = state.agreements().filter(|row| {
        row.buyer == account
            && row.original_order.as_ref().is_some_and(|order| order.array.is_none())
    });
    let is_created = |id: &[u8; 20]| is_theirs(state.attribution_of(*id));
    v1::ListMemberWorkReply {
        jobs: ids(&mut jobs.into_iter().map(|job| job.0)),
        recurring_jobs: ids(&mut recurring.into_iter().map(|job| job.0)),
        orders: ids(&mut orders.map(|row| row.id.0).filter(is_created)),
        agreements: ids(&mut rentals.map(|row| row.id.0).filter(is_created)),
    }
}

/// Returns whether the key of an account may no longer connect to a job. A machine's stream ends with its lease.
fn has_ended(state: &State, holder: &v1::StreamHolder) -> bool {
    let Ok(key) = Key::try_from(holder.key.as_slice()) else { return false };
    let Some(account) = state.account_of_key(&key) else { return false };
    let job = holder
        .job
        .as_slice()
        .try_into()
        .ok()
        .map(JobId)
        .filter(|job| state.owner_of(*job).is_some());
    let manages = |signer: Signer| job.is_none_or(|job| state.manages(signer, job));
    state.is_suspended(account) || !state.key_role(&key).is_some_and(manages)
}
