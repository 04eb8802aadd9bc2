//! A machine's part in blocks (protocol.md §6): units of its own, tickets, and the blocks that it is drawn to write.
//!
//! Only what it signs is journalled. What gets lost is still owed, and is done again.

use super::{ALL_E6, Failure, Job, rows};
use crate::{
    agent::{BlockWork, Event},
    artifacts::blocking,
    checking::NewBlockCheck,
    convert,
    coordinators::Coordinator,
};
use futures::{StreamExt as _, future::join_all};
use matrixai_proto::v1::{self, blocks_client::BlocksClient, cluster_client::ClusterClient, command::Kind};
use matrixai_protocol::{
    Hash,
    blocks::{self, BlockHeader},
    drilling::{Workload, digest},
    lottery, sha256, vrf,
};
use prost::Message as _;
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, sleep_until, timeout};

/// Longest wait for a coordinator to take a ticket, and for its next message of a block.
const SHOW_WAIT: Duration = Duration::from_secs(5);
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// Largest message: an entry of the log, or a chunk of the state.
const MESSAGE_BYTES_MAX: usize = 16 << 20;
/// Entries that have come and are applied in one turn.
const ENTRIES_AT_ONCE: usize = 64;
/// A state is loaded whose snapshot has at most one part in so many of this machine's memory.
const MEMORY_PARTS: u64 = 4;

pub(super) async fn run(job: &Job, work: &BlockWork) -> Result<(), Failure> {
    match (work, job.env.block_check) {
        (BlockWork::OwnUnit { number, size, workload }, _) => own_unit(job, *number, *size, *workload).await,
        (BlockWork::Ticket { block, alpha, weight, total_weight }, Some(_)) => {
            ticket(job, *block, alpha, (*weight, *total_weight)).await;
            Ok(())
        }
        (BlockWork::Write(drawn), Some(check)) => write(job, drawn, check).await,
        // A seat that it could not fill is better another machine's.
        (BlockWork::Ticket { .. } | BlockWork::Write(_), None) => Ok(()),
    }
}

async fn report(job: &Job, command: Kind) {
    job.mailbox.tell(Event::Produced { report: convert::report(&job.key, 0, command), done_e6: ALL_E6 }).await;
}

async fn own_unit(job: &Job, number: u64, size: u32, workload: Workload) -> Result<(), Failure> {
    let env = &job.env;
    if env.own_share == 0.0 || env.disabled.contains(&workload.kernel()) || workload.memory_bytes() > env.ram_bytes {
        return Ok(());
    }
    let rested = *env.own_rested.borrow();
    sleep_until(rested).await;
    let (begun, seed) = (Instant::now(), blocks::own_seed(env.sealer.cluster_id(), &env.machine_key, number));
    let rows = rows::compute(job, env.compute.turn_of_all(), workload, seed, None).await?;
    env.own_rested.send_replace(begun + begun.elapsed().div_f64(env.own_share));
    let digest = digest(&workload.header(&seed), &rows).to_vec();
    rows::keep(job, workload, seed, rows).await;
    report(job, Kind::CommitOwnUnit(v1::CommitOwnUnit { number, size, digest })).await;
    Ok(())
}

async fn ticket(job: &Job, block: u64, alpha: &Hash, (weight, total): (u64, u64)) {
    let (key, proof) = (job.env.machine_key, job.env.sealer.ticket(alpha));
    let runners = vrf::proof_to_output(&proof).map(|output| lottery::contenders(&key, &output, weight, total));
    if runners.iter().flatten().all(Option::is_none) {
        return;
    }
    let machine = sha256(&[b"MatrixAI/machine/v1", job.env.sealer.cluster_id(), &key])[..20].to_vec();
    let ticket = v1::EnterTicket { block, machine, proof: proof.to_vec() };
    report(job, Kind::EnterTicket(ticket.clone())).await;
    let show = |coordinator: Arc<Coordinator>| {
        let (mut client, ticket) = (BlocksClient::new(coordinator.channel.clone()), ticket.clone());
        // One that is away signs no draw either.
        async move { drop(timeout(SHOW_WAIT, client.show_ticket(ticket)).await) }
    };
    join_all(job.env.coordinators.around().into_iter().map(show)).await;
}

async fn write(job: &Job, drawn: &BlockHeader, check: NewBlockCheck) -> Result<(), Failure> {
    let mut last = Failure::internal("no coordinator is known");
    for coordinator in job.env.coordinators.around() {
        match found(job, &coordinator, drawn, check).await {
            Ok((header, secret)) => {
                let (sealer, key) = (&job.env.sealer, job.env.machine_key);
                let (journal, hash) = (Arc::clone(&job.env.journal), header.hash(sealer.cluster_id()));
                if !blocking(move || journal.may_sign(&header, &hash)).await.map_err(Failure::internal)? {
                    return Err(Failure::BadData("it has signed another block of this draw".to_owned()));
                }
                let (ticket, checked) = (sealer.ticket(&header.alpha), blocks::proof_of_checking(&key, &secret));
                let signature = sealer.statement(&header, &ticket, &checked).to_vec();
                let (key, ticket, checked) = (key.to_vec(), ticket.to_vec(), checked.to_vec());
                let statement = v1::WriteBlock { header: Some((&header).into()), key, ticket, checked, signature };
                report(job, Kind::WriteBlock(Box::new(statement))).await;
                return Ok(());
            }
            Err(Failure::Stopped) => return Err(Failure::Stopped),
            Err(failure) => last = failure,
        }
    }
    Err(last)
}

/// The block, and its secret, by the state and the entries that one coordinator sends.
async fn found(
    job: &Job,
    from: &Coordinator,
    drawn: &BlockHeader,
    check: NewBlockCheck,
) -> Result<(BlockHeader, Hash), Failure> {
    let claim = job.env.sealer.read(&drawn.alpha, [0; 20]).map_err(Failure::internal)?.encode_to_vec();
    let mut client = BlocksClient::new(from.channel.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX);
    let request = v1::FetchBlockStartRequest { block: drawn.number, claim };
    let mut pieces = patiently(client.fetch_block_start(request)).await?.into_inner();
    let (mut loading, mut bytes) = (check(), 0);
    while let Some(v1::BlockStartPiece { chunk }) = patiently(pieces.message()).await? {
        bytes += chunk.len() as u64;
        if bytes > job.env.ram_bytes / MEMORY_PARTS {
            return Err(Failure::internal("the state is too large for this machine's memory"));
        }
        loading = beside(job, move |_| loading.push(&chunk).map(|()| loading)).await?;
    }
    let cluster_id = *job.env.sealer.cluster_id();
    let mut checking = beside(job, move |_| loading.finish(&cluster_id)).await?;

    let mut client = ClusterClient::new(from.channel.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX);
    let request = v1::ExportLogRequest { from_index: drawn.behind.saturating_add(1), to_index: drawn.through };
    let mut entries = patiently(client.export_log(request)).await?.into_inner().ready_chunks(ENTRIES_AT_ONCE);
    while let Some(some) = timeout(SILENCE_MAX, entries.next()).await.map_err(Failure::internal)? {
        let some: Vec<_> =
            some.into_iter().collect::<Result<_, _>>().map_err(|status| Failure::internal(status.message()))?;
        let apply = move |go_on: &mut dyn FnMut() -> bool| {
            for entry in some.into_iter().take_while(|_| go_on()) {
                checking.apply(entry.index, &entry.entry)?;
            }
            Ok(checking)
        };
        checking = beside(job, apply).await?;
    }
    let drawn = *drawn;
    beside(job, move |_| checking.finish(&drawn)).await
}

async fn patiently<T>(call: impl Future<Output = Result<T, tonic::Status>>) -> Result<T, Failure> {
    timeout(SILENCE_MAX, call).await.map_err(Failure::internal)?.map_err(|status| Failure::internal(status.message()))
}

/// Works within the owner's limit, beside whatever has the slot.
async fn beside<T: Send + 'static>(
    job: &Job,
    work: impl FnOnce(&mut dyn FnMut() -> bool) -> Result<T, String> + Send + 'static,
) -> Result<T, Failure> {
    let turn = job.env.compute.turn_beside().await;
    let paced = turn.run(&job.cancel, move |pacer| Some(work(&mut || pacer.go_on())).filter(|_| pacer.go_on()));
    paced.await?.0.map_err(Failure::BadData)
}
