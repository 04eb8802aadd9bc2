//! Answers and signs queries about the certified state, and collects the other voters' answers, so that a
//! caller needs to reach only one coordinator and believes none.

use super::{accounts, assignments, convert, forwarding, streams};
use crate::{ingress, records::Reader, shared::Shared};
use futures::{StreamExt as _, stream::FuturesUnordered};
use matrixai_proto::{
    endorsement::{Endorsements, NONCE_BYTES_MAX, QUERIES_MAX, REPLY_BYTES_MAX},
    v1::{
        self, EndorseReply, EndorseRequest, Endorsement, query::Kind, witness_client::WitnessClient,
    },
};
use matrixai_state::{
    Assignment, State,
    ids::{JobId, MachineId},
};
use prost::Message as _;
use std::{collections::BTreeMap, time::Duration};
use tokio::time::{Instant, timeout_at};
use tonic::{Request, Status};

/// The time that the other voters have to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// The error of a time that is still confirmed, in ms. The state of an idle cluster is half a minute old.
const TIME_ERROR_MS_MAX: u64 = 120_000;

/// Returns this coordinator's endorsement and, unless the request was forwarded, those of the others.
pub(super) async fn endorse(
    shared: &Shared,
    request: Request<EndorseRequest>,
) -> Result<EndorseReply, Status> {
    let (is_forwarded, request) = (forwarding::is_forwarded(&request), request.into_inner());
    if request.queries.len() > QUERIES_MAX || request.nonce.len() > NONCE_BYTES_MAX {
        return Err(Status::invalid_argument(format!(
            "a request may have at most {QUERIES_MAX} queries and a nonce of {NONCE_BYTES_MAX} bytes"
        )));
    }
    if is_forwarded {
        return Ok(EndorseReply { endorsements: vec![own(shared, &request).await?] });
    }
    let state = shared.stale_view()?;
    let (voters, deadline) = (state.provable_voters(), Instant::now() + ANSWER_TIMEOUT);
    let ask = |channel| async {
        let mut client = WitnessClient::new(channel).max_decoding_message_size(REPLY_BYTES_MAX);
        let reply = client.endorse(forwarding::forward(Request::new(request.clone()))).await;
        reply.map(|reply| reply.into_inner().endorsements).unwrap_or_default()
    };
    let others = state.voters().filter_map(|node| shared.links().channel(node.id.0));
    let mut others: FuturesUnordered<_> = others.map(ask).collect();
    let mut endorsements = Endorsements::new(state.cluster_id(), &voters, &request);
    let mut own = std::pin::pin!(own(shared, &request));
    let mut has_answered = false;
    let collect = async {
        while !endorsements.is_complete() {
            tokio::select! {
                endorsement = &mut own, if !has_answered => {
                    has_answered = true;
                    match endorsement {
                        Err(status) if status.code() == tonic::Code::InvalidArgument => return Err(status),
                        endorsement => endorsements.extend(endorsement.into_iter().collect()),
                    }
                }
                Some(theirs) = others.next() => endorsements.extend(theirs),
                else => break,
            }
        }
        Ok(())
    };
    timeout_at(deadline, collect).await.unwrap_or(Ok(()))?;
    Ok(EndorseReply { endorsements: endorsements.into_vec() })
}

async fn own(shared: &Shared, request: &EndorseRequest) -> Result<Endorsement, Status> {
    let state = shared.view().await?;
    if shared.running()?.status.borrow().tolerates < state.tolerates() {
        return Err(Status::unavailable(
            "the cluster is about to tolerate more dishonest coordinators: try again shortly",
        ));
    }
    let (cluster_id, queries) = (*state.cluster_id(), request.queries.clone());
    let is_slow =
        queries.iter().any(|query| matches!(query.kind, Some(Kind::Offers(_) | Kind::Receipt(_))));
    let answers = match is_slow {
        true => {
            shared
                .read_records(state, move |reader| answers(reader.view(), Some(reader), &queries))
                .await?
        }
        false => answers(&state, None, &queries)?,
    };
    Ok(request.endorse(shared.node_signer(), &cluster_id, answers))
}

/// Answers queries. Those about offers and receipts need the `records` of the state.
fn answers(
    state: &State,
    records: Option<&Reader<'_>>,
    queries: &[v1::Query],
) -> Result<Vec<Vec<u8>>, Status> {
    let mut pending: BTreeMap<MachineId, Vec<Assignment>> = BTreeMap::new();
    let (mut answers, mut bytes) = (Vec::new(), 0);
    for query in queries {
        let unknown =
            || Status::invalid_argument("this coordinator does not know the kind of a query");
        let answer =
            answer(state, records, query.kind.as_ref().ok_or_else(unknown)?, &mut pending)?
                .unwrap_or_default();
        bytes += answer.len();
        if bytes > REPLY_BYTES_MAX / 4 {
            return Err(Status::invalid_argument(format!(
                "the answers exceed {} bytes",
                REPLY_BYTES_MAX / 4
            )));
        }
        answers.push(answer);
    }
    Ok(answers)
}

/// Answers one query. `pending` caches the assignments of the machines that earlier queries named.
fn answer(
    state: &State,
    records: Option<&Reader<'_>>,
    query: &Kind,
    pending: &mut BTreeMap<MachineId, Vec<Assignment>>,
) -> Result<Option<Vec<u8>>, Status> {
    let reader = || records.ok_or_else(|| Status::internal("the query needs the records"));
    Ok(match query {
        Kind::Account(account) => {
            accounts::account(state, account).ok().map(|account| account.encode_to_vec())
        }
        Kind::Offers(v1::OffersQuery { all, owner }) => {
            let request =
                v1::ListOffersRequest { all: *all, owner: owner.clone(), ..Default::default() };
            let offers = convert::offer_list(reader()?, &request)?.offers;
            Some(v1::ListOffersReply { offers, next_cursor: Vec::new() }.encode_to_vec())
        }
        Kind::Outcome(v1::OutcomeQuery { key, command_id, payload_sha256 }) => {
            state.recorded_outcomes_of(key, command_id, payload_sha256).map(|(index, outcomes)| {
                v1::SubmitReply {
                    index,
                    outcomes: outcomes.iter().map(ingress::wire_outcome).collect(),
                }
                .encode_to_vec()
            })
        }
        Kind::Assignment(v1::AssignmentQuery { machine, key }) => {
            let machine = MachineId(convert::id("machine", machine)?);
            let all = pending.entry(machine).or_insert_with(|| state.assignments(machine));
            all.iter()
                .find(|of| of.key == *key)
                .map(|of| assignments::wire(of.clone(), 0).encode_to_vec())
        }
        Kind::TimeMs(now_ms) => {
            (now_ms.abs_diff(state.now_ms()) <= TIME_ERROR_MS_MAX).then(|| vec![1])
        }
        Kind::Stream(claim) => streams::grant(state, claim).map(|grant| grant.encode_to_vec()),
        Kind::Receipt(job) => {
            // A coordinator that may lack the job's record fails here, and so endorses no empty answer.
            let (id, mut state) = (JobId(convert::id("job", job)?), state.clone());
            reader()?.restore_job(&mut state, id)?;
            let job = convert::AnyJob::by_id(&state, id).filter(convert::AnyJob::closed);
            job.map(|job| {
                matrixai_views::signed_receipt_fields(&job.to_wire(&state), state.tolerates())
                    .to_string()
                    .into_bytes()
            })
        }
    })
}
