//! Blocks, weights and proofs of receipts for everybody; tickets, and the state that a block begins with, for machines.

use super::{convert, market::aside, stopping::Stopping};
use crate::{core::ShownTicket, edge, shared::Shared};
use matrixai_proto::{
    envelope::READ,
    v1::{
        BlockStartPiece, EnterTicket, Envelope, FetchBlockStartRequest, ListBlocksReply, ListBlocksRequest,
        ListWeightsReply, ListWeightsRequest, ProveReceiptRequest, ReadClaim, ReceiptProof, ShowTicketReply,
        blocks_server::Blocks,
    },
};
use matrixai_state::{
    blocks::light::NoProof,
    ids::{JobId, Key, MachineId},
    snapshot::Chunks,
};
use prost::Message as _;
use std::{
    collections::BTreeSet,
    pin::Pin,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};
use tokio::{sync::mpsc, task::spawn_blocking, time::timeout};
use tokio_stream::{Stream, wrappers::ReceiverStream};
use tonic::{Request, Response, Status};

/// Chunks of a state that wait for the network.
const CHUNKS_WAITING: usize = 2;
/// A writer that takes nothing for this long is left.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// The service.
#[derive(Debug)]
pub(crate) struct BlocksService {
    pub(crate) shared: Shared,
    /// Writers that are being sent a state: one stream each, so that none can take another's place.
    pub(crate) fetching: Arc<Mutex<BTreeSet<Key>>>,
}

#[tonic::async_trait]
impl Blocks for BlocksService {
    type FetchBlockStartStream = Pin<Box<dyn Stream<Item = Result<BlockStartPiece, Status>> + Send>>;

    async fn list_blocks(&self, request: Request<ListBlocksRequest>) -> Result<Response<ListBlocksReply>, Status> {
        let state = self.shared.view_for(request.metadata()).await?;
        let ListBlocksRequest { number, limit } = request.into_inner();
        let wanted = state.blocks().rev().filter(|row| number == 0 || row.header.number == number);
        let wanted = wanted.take(convert::limit(limit, convert::LIST_DEFAULT));
        let blocks: Vec<_> = wanted.map(|row| convert::blocks::block(&state, row)).collect();
        if number != 0 && blocks.is_empty() {
            return Err(convert::unknown("block", &number.to_string()));
        }
        Ok(Response::new(ListBlocksReply { blocks }))
    }

    async fn list_weights(&self, request: Request<ListWeightsRequest>) -> Result<Response<ListWeightsReply>, Status> {
        let state = self.shared.view_for(request.metadata()).await?;
        let ListWeightsRequest { machine, limit } = request.into_inner();
        let only = (!machine.is_empty()).then(|| convert::id("machine", &machine).map(MachineId)).transpose()?;
        if only.is_some_and(|machine| state.machine(machine).is_none()) {
            return Err(convert::unknown("machine", &hex::encode(machine)));
        }
        let limit = convert::limit(limit, convert::LIST_DEFAULT);
        aside(state, move |state| convert::blocks::weights(state, only, limit)).await.map(Response::new)
    }

    async fn show_ticket(&self, request: Request<EnterTicket>) -> Result<Response<ShowTicketReply>, Status> {
        // The machine may have heard of the draw from a coordinator that is ahead of this one.
        let (state, ticket) = (self.shared.view().await?, request.into_inner());
        let machine = MachineId(convert::id("machine", &ticket.machine)?);
        let runners = state.ticket(ticket.block, machine, &ticket.proof);
        let runners =
            runners.map_err(|refusal| Status::failed_precondition(format!("{}: {refusal}", refusal.name())))?;
        self.shared.running()?.replica.show_ticket(ShownTicket { ticket, runners })?;
        Ok(Response::new(ShowTicketReply {}))
    }

    async fn fetch_block_start(
        &self,
        request: Request<FetchBlockStartRequest>,
    ) -> Result<Response<Self::FetchBlockStartStream>, Status> {
        let (state, FetchBlockStartRequest { block, claim }) = (self.shared.view().await?, request.into_inner());
        let claim =
            Envelope::decode(claim.as_slice()).map_err(|_| Status::unauthenticated("the claim is no envelope"))?;
        let claimed: ReadClaim = edge::claimed(&claim, READ, &state)?;
        edge::lives_at_most(&claim, &state)?;
        let row = state.open_block().filter(|row| row.header.number == block && claimed.subject == row.header.alpha);
        let key = Key::try_from(claim.key).ok().filter(|key| row.is_some_and(|row| row.is_writer(key)));
        let key =
            key.ok_or_else(|| Status::permission_denied("only the writers of the open block are sent its start"))?;
        let start = self.shared.running()?.block_start.borrow().clone().filter(|start| start.block == block);
        let start = start.ok_or_else(|| Status::not_found("this coordinator has not followed the whole block"))?;
        if !self.fetching.lock().unwrap_or_else(PoisonError::into_inner).insert(key) {
            return Err(Status::resource_exhausted("this writer is being sent a state already"));
        }
        let (fetching, (sender, pieces)) = (self.fetching.clone(), mpsc::channel(CHUNKS_WAITING));
        tokio::spawn(async move {
            let mut chunks = Chunks::new((*start.state).clone(), Vec::new());
            while let Ok((Some(chunk), rest)) = spawn_blocking(move || (chunks.next(), chunks)).await {
                if !matches!(timeout(SILENCE_MAX, sender.send(Ok(BlockStartPiece { chunk }))).await, Ok(Ok(()))) {
                    break;
                }
                chunks = rest;
            }
            fetching.lock().unwrap_or_else(PoisonError::into_inner).remove(&key);
        });
        Ok(Response::new(Box::pin(Stopping::new(ReceiverStream::new(pieces), &self.shared))))
    }

    async fn prove_receipt(&self, request: Request<ProveReceiptRequest>) -> Result<Response<ReceiptProof>, Status> {
        let state = self.shared.view_for(request.metadata()).await?;
        let job = JobId(convert::id("job", &request.into_inner().job)?);
        aside(state, move |state| state.prove_receipt(job)).await?.map(Response::new).map_err(|why| match why {
            NoProof::NotYet => Status::failed_precondition(why.to_string()),
            NoProof::Never | NoProof::Unlinked => Status::not_found(why.to_string()),
        })
    }
}
