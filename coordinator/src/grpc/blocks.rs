//! The `Blocks` service. It lists blocks, weights and receipt proofs for anyone, and accepts
//! election tickets from machines and sends them a block's starting state.

use super::{convert, market::query_blocking, stopping::UntilShutdown};
use crate::{
    core::PresentedTicket,
    ingress,
    records::{Lookup, Reader, RecordError},
    shared::Shared,
};
use matrixai_proto::{
    envelope::READ,
    v1::{
        BlockStartPiece, EnterTicket, Envelope, FetchBlockStartRequest, ListBlocksReply,
        ListBlocksRequest, ListWeightsReply, ListWeightsRequest, ProveReceiptRequest, ReadClaim,
        ReceiptProof, ShowTicketReply, blocks_server::Blocks,
    },
};
use matrixai_state::{
    blocks::light::NoProof,
    ids::{JobId, Key, MachineId},
    records::block_id,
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

/// The maximum number of state chunks queued for the network.
const QUEUED_CHUNKS_MAX: usize = 2;
/// The time after which a block writer that reads nothing is disconnected.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// The implementation of the `Blocks` gRPC service.
#[derive(Debug)]
pub(crate) struct BlocksService {
    pub(crate) shared: Shared,
    /// The block writers that are downloading a state. Each may have one stream, so that none can
    /// crowd out another.
    pub(crate) fetching: Arc<Mutex<BTreeSet<Key>>>,
}

#[tonic::async_trait]
impl Blocks for BlocksService {
    type FetchBlockStartStream =
        Pin<Box<dyn Stream<Item = Result<BlockStartPiece, Status>> + Send>>;

    async fn list_blocks(
        &self,
        request: Request<ListBlocksRequest>,
    ) -> Result<Response<ListBlocksReply>, Status> {
        let state = self.shared.view_for(request.metadata()).await?;
        let ListBlocksRequest { number, limit } = request.into_inner();
        let state = match state
            .blocks()
            .next()
            .filter(|oldest| (1..oldest.header.number).contains(&number))
        {
            Some(_) => {
                let restore = move |reader: &Reader<'_>| {
                    let mut state = reader.view().clone();
                    reader.restore(&mut state, Lookup::Block, block_id(number))?;
                    Ok(Arc::new(state))
                };
                self.shared.read_records(Arc::clone(&state), restore).await?
            }
            None => Arc::clone(&state),
        };
        let wanted = state.blocks().rev().filter(|row| number == 0 || row.header.number == number);
        let wanted = wanted.take(convert::limit(limit, convert::LIST_DEFAULT));
        let blocks: Vec<_> = wanted.map(|row| convert::blocks::block(&state, row)).collect();
        if number != 0 && blocks.is_empty() {
            return Err(convert::unknown("block", &number.to_string()));
        }
        Ok(Response::new(ListBlocksReply { blocks }))
    }

    async fn list_weights(
        &self,
        request: Request<ListWeightsRequest>,
    ) -> Result<Response<ListWeightsReply>, Status> {
        let state = self.shared.view_for(request.metadata()).await?;
        let ListWeightsRequest { machine, limit } = request.into_inner();
        let only = (!machine.is_empty())
            .then(|| convert::id("machine", &machine).map(MachineId))
            .transpose()?;
        if only.is_some_and(|machine| state.machine(machine).is_none()) {
            return Err(convert::unknown("machine", &hex::encode(machine)));
        }
        let limit = convert::limit(limit, convert::LIST_DEFAULT);
        query_blocking(state, move |state| convert::blocks::weights(state, only, limit))
            .await
            .map(Response::new)
    }

    async fn show_ticket(
        &self,
        request: Request<EnterTicket>,
    ) -> Result<Response<ShowTicketReply>, Status> {
        // The view is linearizable because the machine may have learned of the election from a
        // coordinator that is ahead of this one.
        let (state, ticket) = (self.shared.view().await?, request.into_inner());
        let machine = MachineId(convert::id("machine", &ticket.machine)?);
        let runners = state.ticket(ticket.block, machine, &ticket.proof);
        let runners = runners.map_err(|refusal| {
            Status::failed_precondition(format!("{}: {refusal}", refusal.name()))
        })?;
        self.shared.running()?.replica.show_ticket(PresentedTicket { ticket, runners })?;
        Ok(Response::new(ShowTicketReply {}))
    }

    async fn fetch_block_start(
        &self,
        request: Request<FetchBlockStartRequest>,
    ) -> Result<Response<Self::FetchBlockStartStream>, Status> {
        let (state, FetchBlockStartRequest { block, claim }) =
            (self.shared.view().await?, request.into_inner());
        let claim = Envelope::decode(claim.as_slice())
            .map_err(|_| Status::unauthenticated("the claim is not a valid envelope"))?;
        let claimed: ReadClaim = ingress::verify_claim(&claim, READ, &state)?;
        ingress::check_lifetime(&claim, &state)?;
        let row = state
            .open_block()
            .filter(|row| row.header.number == block && claimed.subject == row.header.alpha);
        let key =
            Key::try_from(claim.key).ok().filter(|key| row.is_some_and(|row| row.is_writer(key)));
        let key = key.ok_or_else(|| {
            Status::permission_denied(
                "only the writers of the open block may fetch its starting state",
            )
        })?;
        let start = self
            .shared
            .running()?
            .block_start
            .borrow()
            .clone()
            .filter(|start| start.block == block);
        let start = start.ok_or_else(|| {
            Status::not_found("this coordinator does not have the block's starting state")
        })?;
        if !self.fetching.lock().unwrap_or_else(PoisonError::into_inner).insert(key) {
            return Err(Status::resource_exhausted(
                "this block writer is already downloading a state",
            ));
        }
        let (fetching, (sender, pieces)) =
            (self.fetching.clone(), mpsc::channel(QUEUED_CHUNKS_MAX));
        tokio::spawn(async move {
            let mut chunks = Chunks::new((*start.state).clone(), Vec::new());
            while let Ok((Some(chunk), rest)) =
                spawn_blocking(move || (chunks.next(), chunks)).await
            {
                if !matches!(
                    timeout(IDLE_TIMEOUT, sender.send(Ok(BlockStartPiece { chunk }))).await,
                    Ok(Ok(()))
                ) {
                    break;
                }
                chunks = rest;
            }
            fetching.lock().unwrap_or_else(PoisonError::into_inner).remove(&key);
        });
        Ok(Response::new(Box::pin(UntilShutdown::new(ReceiverStream::new(pieces), &self.shared))))
    }

    async fn prove_receipt(
        &self,
        request: Request<ProveReceiptRequest>,
    ) -> Result<Response<ReceiptProof>, Status> {
        let state = self.shared.view_for(request.metadata()).await?;
        let job = JobId(convert::id("job", &request.into_inner().job)?);
        self.shared
            .read_records(state, move |reader| Ok(prove_receipt(reader, job)?))
            .await?
            .map(Response::new)
            .map_err(|reason| match reason {
                NoProof::NotYet => Status::failed_precondition(reason.to_string()),
                NoProof::Never | NoProof::Unlinked => Status::not_found(reason.to_string()),
            })
    }
}

/// Proves a receipt from the blocks in the state, or else from the retired blocks that have it.
fn prove_receipt(
    reader: &Reader<'_>,
    job: JobId,
) -> Result<Result<ReceiptProof, NoProof>, RecordError> {
    let mut state = reader.view().clone();
    let mut proof = state.prove_receipt(job);
    let mut blocks = reader.find(Lookup::Receipt, &(job.0..=job.0), None);
    while matches!(proof, Err(NoProof::Never)) {
        let Some((_, position)) = blocks.next().transpose()? else {
            return reader.check_absence().map(|()| proof);
        };
        reader.restore(&mut state, Lookup::Block, reader.subject_at(position)?)?;
        proof = state.prove_receipt(job);
    }
    Ok(proof)
}
