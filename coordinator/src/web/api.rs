//! The JSON API, which serves the exact data behind the web pages. Data that the command line also
//! shows uses the views in [`crate::views`], which defines the encoding of ids, money and times.
//! Computing power is given as micro-ut in a string.

use crate::{
    grpc::{cluster, convert},
    shared::Shared,
};
use actix_web::{
    HttpRequest, HttpResponse,
    web::{Data, Path, Query},
};
use matrixai_pages::{Site, membership_claim};
use matrixai_proto::v1;
use matrixai_state::{State, ids::JobId};
use matrixai_views::{self as views, list, mai};
use serde::Deserialize;
use serde_json::{Value, json};

/// The maximum number of accounts in a response.
const ACCOUNTS_MAX: usize = 1_000;
/// The number of jobs, trades or benchmark work units in a response, and of machines per page of
/// the machine list.
const ROWS: usize = 100;

/// The query parameter that selects a page of a long list.
#[derive(Debug, Deserialize)]
pub(super) struct Paging {
    /// The page number, starting at 1.
    page: Option<u32>,
}

/// Parses a hexadecimal id from a URL path.
pub(super) fn id_of(hex: &str) -> Option<[u8; 20]> {
    hex::decode(hex).ok()?.try_into().ok()
}

/// Responds with the JSON that `of` builds from this coordinator's local view.
pub(super) fn respond(shared: &Shared, of: impl FnOnce(&State) -> Option<Value>) -> HttpResponse {
    let Ok(state) = shared.stale_view() else {
        let error = json!({ "error": "not initialised: run matrixai cluster init" });
        return HttpResponse::ServiceUnavailable().json(error);
    };
    match of(&state) {
        Some(mut value) => {
            value["index"] = json!(state.index());
            value["now_ms"] = json!(state.now_ms());
            HttpResponse::Ok().json(views::sorted(value))
        }
        None => HttpResponse::NotFound().json(json!({ "error": "no object has this id" })),
    }
}

/// Serves `GET /api/status`, which also works before a cluster exists.
pub(super) async fn status(shared: Data<Shared>) -> HttpResponse {
    HttpResponse::Ok().json(views::sorted(status_json(&cluster::status(&shared))))
}

/// Serves `GET /api/machines`: all machines, or 100 with `?page=N`, with the prices of those on
/// offer.
pub(super) async fn machines(shared: Data<Shared>, paging: Query<Paging>) -> HttpResponse {
    respond(&shared, |state| {
        let offers = convert::offers(state, None);
        let prices = views::prices(&offers);
        let machine =
            |row: &v1::Machine| views::machine(row, prices.get(row.id.as_slice()).copied());
        let found = convert::machine_list(
            state,
            None,
            paging.page.map_or((0, 0), |page| (page, ROWS as u32)),
        );
        Some(json!({ "machines": list(&found.machines, machine), "total": found.total }))
    })
}

/// Serves `GET /api/offers`: the open offers and the latest trades.
pub(super) async fn offers(shared: Data<Shared>) -> HttpResponse {
    respond(&shared, |state| {
        Some(json!({
            "offers": list(&convert::offers(state, None), views::offer),
            "trades": list(&convert::trades(state, None, ROWS), views::trade),
        }))
    })
}

/// Serves `GET /api/power`: the machines and accounts with the most computing power.
pub(super) async fn power(shared: Data<Shared>) -> HttpResponse {
    respond(&shared, |state| {
        let machines = convert::leaders(state, false, ROWS);
        Some(json!({
            "power_micro_ut": machines.power_micro_ut.to_string(),
            "machines": list(&machines.leaders, contribution_json),
            "accounts": list(&convert::leaders(state, true, ROWS).leaders, contribution_json),
        }))
    })
}

/// Serves `GET /api/power/ID`: the computing power of one machine or account, with its daily
/// history.
pub(super) async fn contribution(shared: Data<Shared>, id: Path<String>) -> HttpResponse {
    respond(&shared, |state| {
        let found = convert::power(state, id_of(&id)?)?;
        let day = |day: &v1::PowerDay| {
            json!({
                "end_ms": day.end_ms,
                "power_micro_ut": day.power_micro_ut.to_string(),
                "drilling_micro_ut": day.drilling_micro_ut.to_string(),
                "training_micro_ut": day.training_micro_ut.to_string(),
            })
        };
        Some(json!({
            "contribution": contribution_json(&found.contribution.unwrap_or_default()),
            "machines": list(&found.machines, contribution_json),
            "days": list(&found.days, day),
        }))
    })
}

fn contribution_json(of: &v1::Contribution) -> Value {
    json!({
        "id": hex::encode(&of.id),
        "owner": hex::encode(&of.owner),
        "rank": of.rank,
        "power_micro_ut": of.power_micro_ut.to_string(),
        "drilling_micro_ut": of.drilling_micro_ut.to_string(),
        "training_micro_ut": of.training_micro_ut.to_string(),
        "cps": of.ops_per_s,
        "total_micro_ut": of.total_micro_ut,
        "machines": of.machines,
    })
}

/// Serves `GET /api/jobs`: the 100 newest jobs, or those of `?page=N`.
pub(super) async fn jobs(shared: Data<Shared>, paging: Query<Paging>) -> HttpResponse {
    let skip = paging.page.unwrap_or(1).saturating_sub(1).saturating_mul(ROWS as u32);
    let request = v1::ListJobsRequest { limit: ROWS as u32, skip, ..Default::default() };
    let found = async {
        shared
            .read_records(shared.stale_view()?, move |reader| convert::job_list(reader, &request))
            .await
    };
    match found.await {
        Ok(found) => respond(&shared, |_| {
            Some(json!({ "jobs": list(&found.jobs, views::job), "more": found.more }))
        }),
        Err(status) => unavailable(&status),
    }
}

/// Responds that this coordinator cannot tell the answer.
fn unavailable(status: &tonic::Status) -> HttpResponse {
    HttpResponse::ServiceUnavailable().json(json!({ "error": status.message() }))
}

/// Returns up to two jobs whose ids start with these digits. A full id is returned without a search.
async fn jobs_with_prefix(shared: &Shared, digits: &str) -> Result<Vec<JobId>, tonic::Status> {
    if let Some(id) = id_of(digits) {
        return Ok(vec![JobId(id)]);
    }
    let request =
        v1::FindIdRequest { kind: "job".to_owned(), digits: digits.to_owned(), owner: Vec::new() };
    let found =
        shared.read_records(shared.stale_view()?, move |reader| convert::ids(reader, &request));
    match found.await {
        Err(status) if status.code() == tonic::Code::InvalidArgument => Ok(Vec::new()),
        found => Ok(found?.into_iter().filter_map(|id| id.try_into().ok().map(JobId)).collect()),
    }
}

/// Serves `GET /api/jobs/ID`: one job, with its live progress if it is step-synchronous. The id may be
/// shortened to a unique prefix of at least four digits.
pub(super) async fn job(
    shared: Data<Shared>,
    site: Data<Site>,
    id: Path<String>,
    request: HttpRequest,
) -> HttpResponse {
    let site = site.with_membership(membership_claim(&request).as_deref());
    let id = match jobs_with_prefix(&shared, &id).await.as_deref() {
        Ok([_, _, ..]) => {
            let error = "more than one job has an id with this prefix: use more digits";
            return HttpResponse::NotFound().json(json!({ "error": error }));
        }
        Ok(found) => found.first().copied(),
        Err(status) => return unavailable(status),
    };
    let job = match shared.stale_view().ok().zip(id) {
        Some((view, id)) => match shared.with_job(view, id).await {
            Ok(state) => convert::AnyJob::by_id(&state, id).map(|job| job.to_wire(&state)),
            Err(status) => return unavailable(&status),
        },
        None => None,
    };
    let live = match &job {
        Some(job) => site.training_progress(job, None).await,
        None => None,
    };
    respond(&shared, |_| {
        let job = job?;
        let mut value = views::job(&job);
        if job.steps.is_some() {
            value["progress"] = live.as_ref().map(views::training_progress).into();
        }
        Some(value)
    })
}

pub(super) async fn accounts(shared: Data<Shared>) -> HttpResponse {
    respond(&shared, |state| {
        let accounts = state
            .accounts()
            .take(ACCOUNTS_MAX)
            .map(|row| views::account(&convert::account(state, row)));
        Some(json!({
            "accounts": accounts.collect::<Vec<_>>(),
            "minted": mai(&state.minted().to_string()),
            "burned": mai(&state.burned().to_string()),
        }))
    })
}

pub(super) async fn drilling(shared: Data<Shared>) -> HttpResponse {
    respond(&shared, |state| Some(drilling_json(&convert::drilling(state, ROWS))))
}

fn status_json(status: &v1::GetStatusReply) -> Value {
    let node = |node: &v1::NodeStatus| {
        let heard = (node.heard_ms != u64::MAX).then_some(node.heard_ms);
        json!({ "id": node.id, "grpc": node.grpc, "web": node.web, "heard_ms": heard,
            "standing": node.standing, "rules_version": node.rules_version })
    };
    let root = |root: &v1::AttestedRoot| json!({ "node": root.node, "epoch": root.epoch, "index": root.index, "root": hex::encode(&root.root), "segment": hex::encode(&root.segment) });
    json!({
        "cluster_id": hex::encode(&status.cluster_id),
        "node": status.node,
        "role": status.role,
        "leader": status.leader,
        "leader_grpc": status.leader_grpc,
        "term": status.term,
        "committed": status.committed,
        "applied": status.applied,
        "now_ms": status.now_ms,
        "version": status.version,
        "sessions": status.sessions,
        "nodes": status.nodes.iter().map(node).collect::<Vec<_>>(),
        "roots": status.roots.iter().map(root).collect::<Vec<_>>(),
    })
}

fn drilling_json(drilling: &v1::GetDrillingReply) -> Value {
    let campaign = |campaign: &v1::Campaign| {
        json!({
            "id": hex::encode(&campaign.id),
            "kernel": campaign.kernel,
            "params": campaign.params,
            "units": campaign.units,
            "redundancy": campaign.redundancy,
            "interval_ms": campaign.interval_ms,
            "drawn": campaign.drawn,
            "accepted": campaign.accepted,
            "rejected": campaign.rejected,
            "difficulty_ops": campaign.difficulty_ops,
        })
    };
    json!({
        "campaigns": list(&drilling.campaigns, campaign),
        "units": list(&drilling.units, unit),
        "beat": drilling.beat,
        "beacon": hex::encode(&drilling.beacon),
    })
}

fn unit(unit: &v1::Unit) -> Value {
    let replica = |replica: &v1::Replica| {
        json!({
            "machine": hex::encode(&replica.machine),
            "attempt": replica.attempt,
            "state": replica.state,
            "granted_ms": replica.granted_ms,
            "committed_ms": replica.committed_ms,
            "commitment": hex::encode(&replica.commitment),
            "digest_hash": hex::encode(&replica.digest_hash),
        })
    };
    json!({
        "id": hex::encode(&unit.id),
        "campaign": hex::encode(&unit.campaign),
        "kernel": unit.kernel,
        "params": unit.params,
        "seed": hex::encode(&unit.seed),
        "beacon": hex::encode(&unit.beacon),
        "beat": unit.beat,
        "state": unit.state,
        "replicas": list(&unit.replicas, replica),
        "micro_ut": unit.micro_ut,
    })
}
