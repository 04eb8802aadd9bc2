//! A machine's role in block production (protocol.md §6): its own work units, lottery tickets, and
//! the blocks that it is elected to write.
//!
//! Only signatures are journalled. Any other lost work remains assigned and is redone.

use super::{
    failure::Failure,
    job::{ALL_E6, Job},
    rows,
};
use crate::{
    agent::{BlockWork, Event},
    artifacts::blocking,
    checking::NewBlockCheck,
    convert,
    coordinators::Coordinator,
};
use futures::{StreamExt as _, future::join_all};
use matrixai_proto::v1::{
    self, blocks_client::BlocksClient, cluster_client::ClusterClient, command::Kind,
};
use matrixai_protocol::{
    Hash,
    blocks::{self, BlockHeader},
    drilling::{Workload, digest},
    ids::machine_id,
    lottery, vrf,
};
use prost::Message as _;
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, sleep_until, timeout};

/// The timeouts for a coordinator to accept a ticket, and for its next message while streaming a
/// block.
const TICKET_TIMEOUT: Duration = Duration::from_secs(5);
const STREAM_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum size of a message, which is a log entry or a chunk of the state.
const MESSAGE_BYTES_MAX: usize = 16 << 20;
/// The maximum number of received log entries applied under one compute permit.
const ENTRIES_PER_BATCH: usize = 64;
/// A state snapshot is loaded only if it is at most 1/N of this machine's memory, where N is this
/// value.
const MEMORY_DIVISOR: u64 = 4;

pub(super) async fn run(job: &Job, work: &BlockWork) -> Result<(), Failure> {
    match (work, job.env.block_check) {
        (BlockWork::OwnUnit { number, size, workload }, _) => {
            own_unit(job, *number, *size, *workload).await
        }
        (BlockWork::Ticket { block, alpha, weight, total_weight }, Some(_)) => {
            ticket(job, *block, alpha, (*weight, *total_weight)).await;
            Ok(())
        }
        (BlockWork::Write(elected), Some(check)) => write(job, elected, check).await,
        // Without a block verifier, leave the writer's seat to a machine that can fill it.
        (BlockWork::Ticket { .. } | BlockWork::Write(_), None) => Ok(()),
    }
}

async fn report(job: &Job, command: Kind) {
    job.mailbox
        .send(Event::Produced { report: convert::report(&job.key, 0, command), done_e6: ALL_E6 })
        .await;
}

async fn own_unit(job: &Job, number: u64, size: u32, workload: Workload) -> Result<(), Failure> {
    let env = &job.env;
    if env.own_share == 0.0
        || env.disabled.contains(&workload.kernel())
        || workload.memory_bytes() > env.ram_bytes
    {
        return Ok(());
    }
    let resume_at = *env.next_own_unit_at.borrow();
    sleep_until(resume_at).await;
    let (started, seed) =
        (Instant::now(), blocks::own_seed(env.sealer.cluster_id(), &env.machine_key, number));
    let rows = rows::compute(job, env.compute.acquire_exclusive(), workload, seed, None).await?;
    env.next_own_unit_at.send_replace(started + started.elapsed().div_f64(env.own_share));
    let digest = digest(&workload.header(&seed), &rows).to_vec();
    rows::store(job, workload, seed, rows).await;
    report(job, Kind::CommitOwnUnit(v1::CommitOwnUnit { number, size, digest })).await;
    Ok(())
}

async fn ticket(job: &Job, block: u64, alpha: &Hash, (weight, total): (u64, u64)) {
    let (key, proof) = (job.env.machine_key, job.env.sealer.ticket(alpha));
    let runners = vrf::proof_to_output(&proof)
        .map(|output| lottery::contenders(&key, &output, weight, total));
    if runners.iter().flatten().all(Option::is_none) {
        return;
    }
    let machine = machine_id(job.env.sealer.cluster_id(), &key).to_vec();
    let ticket = v1::EnterTicket { block, machine, proof: proof.to_vec() };
    report(job, Kind::EnterTicket(ticket.clone())).await;
    let show = |coordinator: Arc<Coordinator>| {
        let (mut client, ticket) = (BlocksClient::new(coordinator.channel.clone()), ticket.clone());
        // Ignore an unreachable coordinator, which does not sign the election of the block's
        // writers either.
        async move { drop(timeout(TICKET_TIMEOUT, client.show_ticket(ticket)).await) }
    };
    join_all(job.env.coordinators.preferred_first().into_iter().map(show)).await;
}

async fn write(job: &Job, elected: &BlockHeader, check: NewBlockCheck) -> Result<(), Failure> {
    let mut last = Failure::internal("no coordinator address is known");
    for coordinator in job.env.coordinators.preferred_first() {
        match recompute_block(job, &coordinator, elected, check).await {
            Ok((header, secret)) => {
                let (sealer, key) = (&job.env.sealer, job.env.machine_key);
                let (journal, hash) =
                    (Arc::clone(&job.env.journal), header.hash(sealer.cluster_id()));
                if !blocking(move || journal.may_sign(&header, &hash))
                    .await
                    .map_err(Failure::internal)?
                {
                    return Err(Failure::BadData(
                        "this machine has already signed a different block for this election"
                            .to_owned(),
                    ));
                }
                let (ticket, checked) =
                    (sealer.ticket(&header.alpha), blocks::proof_of_checking(&key, &secret));
                let signature = sealer.statement(&header, &ticket, &checked).to_vec();
                let (key, ticket, checked) = (key.to_vec(), ticket.to_vec(), checked.to_vec());
                let statement = v1::WriteBlock {
                    header: Some((&header).into()),
                    key,
                    ticket,
                    checked,
                    signature,
                };
                report(job, Kind::WriteBlock(Box::new(statement))).await;
                return Ok(());
            }
            Err(Failure::Stopped) => return Err(Failure::Stopped),
            Err(failure) => last = failure,
        }
    }
    Err(last)
}

/// Recomputes the block and its secret from the state and the log entries that one coordinator
/// sends.
async fn recompute_block(
    job: &Job,
    from: &Coordinator,
    elected: &BlockHeader,
    check: NewBlockCheck,
) -> Result<(BlockHeader, Hash), Failure> {
    let claim =
        job.env.sealer.read(&elected.alpha, [0; 20]).map_err(Failure::internal)?.encode_to_vec();
    let mut client =
        BlocksClient::new(from.channel.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX);
    let request = v1::FetchBlockStartRequest { block: elected.number, claim };
    let mut pieces = with_timeout(client.fetch_block_start(request)).await?.into_inner();
    let (mut loading, mut bytes) = (check(), 0);
    while let Some(v1::BlockStartPiece { chunk }) = with_timeout(pieces.message()).await? {
        bytes += chunk.len() as u64;
        if bytes > job.env.ram_bytes / MEMORY_DIVISOR {
            return Err(Failure::internal("the state is too large for this machine's memory"));
        }
        loading = run_in_background(job, move |_| loading.push(&chunk).map(|()| loading)).await?;
    }
    let cluster_id = *job.env.sealer.cluster_id();
    let mut checking = run_in_background(job, move |_| loading.finish(&cluster_id)).await?;

    let mut client =
        ClusterClient::new(from.channel.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX);
    let request = v1::ExportLogRequest {
        from_index: elected.behind.saturating_add(1),
        to_index: elected.through,
    };
    let mut entries = with_timeout(client.export_log(request))
        .await?
        .into_inner()
        .ready_chunks(ENTRIES_PER_BATCH);
    while let Some(batch) =
        timeout(STREAM_TIMEOUT, entries.next()).await.map_err(Failure::internal)?
    {
        let batch: Vec<_> = batch
            .into_iter()
            .collect::<Result<_, _>>()
            .map_err(|status| Failure::internal(status.message()))?;
        let apply = move |proceed: &mut dyn FnMut() -> bool| {
            for entry in batch.into_iter().take_while(|_| proceed()) {
                checking.apply(entry.index, &entry.entry)?;
            }
            Ok(checking)
        };
        checking = run_in_background(job, apply).await?;
    }
    let elected = *elected;
    run_in_background(job, move |_| checking.finish(&elected)).await
}

async fn with_timeout<T>(
    call: impl Future<Output = Result<T, tonic::Status>>,
) -> Result<T, Failure> {
    timeout(STREAM_TIMEOUT, call)
        .await
        .map_err(Failure::internal)?
        .map_err(|status| Failure::internal(status.message()))
}

/// Runs work in the background within the owner's CPU limit, concurrently with the holder of the
/// compute slot.
async fn run_in_background<T: Send + 'static>(
    job: &Job,
    work: impl FnOnce(&mut dyn FnMut() -> bool) -> Result<T, String> + Send + 'static,
) -> Result<T, Failure> {
    let permit = job.env.compute.acquire_background().await;
    let throttled = permit.run(&job.cancel, move |pacer| {
        let result = work(&mut || pacer.proceed());
        pacer.proceed().then_some(result)
    });
    throttled.await?.0.map_err(Failure::BadData)
}
