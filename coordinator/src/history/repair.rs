//! Fills the gaps of this coordinator's account statements from its peers, in the background. New,
//! restored and damaged coordinators all take this path.
//!
//! Batches are fetched newest first, so the log entry from which statements are complete falls with each
//! one. The repair stops at a movement that too few peers have, and asks for it again from time to time.

use super::{gaps::BATCH_BYTES, offers::Offers};
use crate::shared::Shared;
use matrixai_proto::v1::{FetchMovementsRequest, peer_client::PeerClient};
use std::{
    collections::BTreeMap,
    ops::Range,
    time::{Duration, Instant},
};
use tokio::{task::spawn_blocking, time::timeout};

/// The time that a peer has to send a batch.
const FETCH_TIMEOUT: Duration = Duration::from_secs(30);
/// The delay after an attempt without progress, which doubles up to the maximum.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(250);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(60);
/// The room for a reply's framing, in bytes.
const FRAMING_BYTES: usize = 1 << 10;

/// Keeps the statements complete until the coordinator stops.
pub(crate) async fn run(shared: Shared) {
    tokio::select! {
        () = work(&shared) => {}
        () = shared.stopping() => {}
    }
}

async fn work(shared: &Shared) {
    shared.initialised().await;
    let (mut delay, mut answer_times) = (RETRY_DELAY_MIN, BTreeMap::new());
    loop {
        let has_progressed = fill_batch(shared, &mut answer_times).await.is_some();
        delay = if has_progressed || timeout(delay, shared.history().gap_opened()).await.is_ok() {
            RETRY_DELAY_MIN
        } else {
            RETRY_DELAY_MAX.min(delay * 2)
        };
    }
}

/// Fetches and stores the next batch. Returns `None` if there is no gap, or if it cannot be filled now.
async fn fill_batch(shared: &Shared, answer_times: &mut BTreeMap<u64, Duration>) -> Option<()> {
    let (mut peers, tolerated) = sources(shared)?;
    let wanted = shared.history().missing().await.ok()??;
    // A peer that is slow or lacks the rows is asked last, so that it cannot delay the whole repair.
    peers.sort_by_key(|peer| answer_times.get(peer).copied());
    let (mut offers, mut is_complete) = (Offers::new(wanted.clone(), tolerated), false);
    for peer in peers {
        let (start, mut is_valid) = (Instant::now(), false);
        if let Some(encoded) = fetch(shared, peer, &wanted).await {
            let verify = move || (offers.add(&encoded), offers.is_complete(), offers);
            (is_valid, is_complete, offers) = spawn_blocking(verify).await.ok()?;
        }
        answer_times.insert(peer, if is_valid { start.elapsed() } else { FETCH_TIMEOUT });
        if is_complete {
            break;
        }
    }
    let rows = spawn_blocking(move || offers.into_agreed()).await.ok()??;
    let first = rows.oldest();
    shared.history().insert(rows).await.ok()?.then_some(())?;
    tracing::info!(first, end = wanted.end, "fetched missing movements of account statements");
    Some(())
}

/// Returns the peers whose answers count, and how many of them may be dishonest. Returns `None` if they
/// are too few to agree.
fn sources(shared: &Shared) -> Option<(Vec<u64>, usize)> {
    let (view, node) = (shared.stale_view().ok()?, shared.node().unwrap_or(0));
    let tolerated = view.tolerates() as usize;
    let mut peers: Vec<u64> = match tolerated {
        0 => view.nodes().map(|row| row.id.0).collect(),
        _ => view.voters().map(|row| row.id.0).collect(),
    };
    peers.retain(|peer| *peer != node);
    (peers.len() > tolerated).then_some((peers, tolerated))
}

/// Returns `None` if the peer does not answer, or if its release lacks the RPC.
async fn fetch(shared: &Shared, peer: u64, range: &Range<u64>) -> Option<Vec<u8>> {
    let client = PeerClient::new(shared.links().channel(peer)?);
    let mut client = client.max_decoding_message_size(BATCH_BYTES + FRAMING_BYTES);
    let claim = Some(shared.links().claim(peer));
    let request = FetchMovementsRequest { claim, first: range.start, end: range.end };
    let reply = timeout(FETCH_TIMEOUT, client.fetch_movements(request)).await.ok()?.ok()?;
    Some(reply.into_inner().rows)
}
