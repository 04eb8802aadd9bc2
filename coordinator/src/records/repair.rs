//! Completes this coordinator's records: it indexes the tiles that are on its own disk, and fetches the
//! others from its peers. New, restored and damaged coordinators all take this path.
//!
//! Tiles are taken newest first. The state has the peaks over all tiles, and each tile has the peaks
//! before it, so every tile is verified against its successor and no peer has to be trusted.

use super::{
    error::RecordError,
    store::RecordStore,
    tile_files::{Body, FILE_TILES, TileFiles},
};
use crate::shared::Shared;
use matrixai_proto::v1::{FetchTilesReply, FetchTilesRequest, StoredTile, peer_client::PeerClient};
use matrixai_protocol::training::merkle_root;
use matrixai_state::{
    State,
    records::{Peaks, TILE_BYTES_MAX, Tile},
};
use std::{
    collections::BTreeMap,
    ops::Range,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{
    task::spawn_blocking,
    time::{sleep, timeout},
};

/// The size in bytes from which a batch of tiles gets no further one.
const BATCH_BYTES: usize = 2 << 20;
/// The time that a peer has to send a batch.
const FETCH_TIMEOUT: Duration = Duration::from_secs(30);
/// The delay before the peers are asked again while some of them do not answer.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The interval at which lost tiles and deleted files are looked for, and at which one file is read to
/// find damage that no query has met. All files of a billion jobs are read in eleven days.
const SCRUB_INTERVAL: Duration = Duration::from_secs(60);
/// The time without progress after which a repair asks the operator for help.
const STALL_WARNING_DELAY: Duration = Duration::from_secs(10);

/// Keeps the records complete until the coordinator stops, and then stops the store.
pub(crate) async fn run(shared: Shared, store: Arc<RecordStore>) {
    tokio::select! {
        () = work(&shared, &store) => {}
        () = shared.stopping() => {}
    }
    spawn_blocking(move || store.stop()).await.ok();
}

async fn work(shared: &Shared, store: &Arc<RecordStore>) {
    shared.initialised().await;
    let (mut unscrubbed, mut stall) = (0, Stall::default());
    loop {
        let Ok(view) = shared.stale_view() else { return };
        let mut is_settled = true;
        for gap in store.wanted(view.sealed_tiles()).into_iter().rev() {
            is_settled &= fill(shared, store, &view, gap).await;
        }
        let tiles = view.sealed_tiles();
        let missing = if is_settled { 0 } else { store.missing_tiles(&view) };
        drop(view);
        if stall.needs_warning(missing, Instant::now()) {
            tracing::warn!(
                missing,
                "cannot complete the records: start the coordinators that are down, because only \
                they may have these tiles, or copy the `.tiles` files of a backup into the \
                directory `records/import`"
            );
        }
        if !is_settled {
            sleep(RETRY_DELAY).await;
        } else if timeout(SCRUB_INTERVAL, store.needs_repair.notified()).await.is_err() && tiles > 0
        {
            unscrubbed = if unscrubbed == 0 { tiles.div_ceil(FILE_TILES) } else { unscrubbed } - 1;
            let store = Arc::clone(store);
            let check = move || {
                store.find_deleted_files(tiles);
                store.scrub(unscrubbed);
            };
            spawn_blocking(check).await.ok();
        }
    }
}

/// The progress of a repair that waits for coordinators that do not answer.
#[derive(Debug, Default)]
pub(super) struct Stall {
    /// The number of missing tiles, and the time at which it last changed if no warning was given since.
    missing: u64,
    since: Option<Instant>,
}

impl Stall {
    /// Returns `true` once for each number of missing tiles that has stayed for too long.
    pub(super) fn needs_warning(&mut self, missing: u64, now: Instant) -> bool {
        if missing != self.missing {
            *self = Self { missing, since: (missing > 0).then_some(now) };
        }
        self.since.take_if(|since| now.duration_since(*since) >= STALL_WARNING_DELAY).is_some()
    }
}

/// Takes the tiles of a gap from this coordinator's disk and from its peers. Returns `false` if some are
/// still missing, and it is too early to say that they are lost.
async fn fill(
    shared: &Shared,
    store: &Arc<RecordStore>,
    view: &Arc<State>,
    mut gap: Range<u64>,
) -> bool {
    let node = shared.node().unwrap_or(0);
    let peers = view.nodes().map(|row| row.id.0).filter(|id| *id != node).map(Source::Peer);
    let mut sources: Vec<Source> =
        [Source::Own, Source::Imported].into_iter().chain(peers).collect();
    let is_voter = |source: Source| match source {
        Source::Own => view.voters().any(|row| row.id.0 == node),
        Source::Imported => false,
        Source::Peer(id) => view.voters().any(|row| row.id.0 == id),
    };
    let (tolerated, mut tile_times) =
        (view.tolerates() as usize, BTreeMap::<Source, Duration>::new());
    while !gap.is_empty() {
        // A slow peer is asked last from now on, so that it cannot delay the whole repair.
        sources.sort_by_key(|source| tile_times.get(source).copied());
        // The newest tile of the gap is missing wherever the newest one that is offered is older.
        let (mut lacking, mut next_end, mut taken) = (0, gap.start, 0);
        let mut votes = Vec::new();
        for source in sources.iter().copied() {
            let start = Instant::now();
            let offered = match source {
                Source::Peer(peer) => fetch(shared, peer, &gap).await,
                local => local_batch(store, local, gap.clone()).await,
            };
            let is_peer = matches!(source, Source::Peer(_));
            if is_peer {
                let tiles = offered.as_ref().map(|of| of.len() as u32).filter(|tiles| *tiles > 0);
                tile_times.insert(source, tiles.map_or(FETCH_TIMEOUT, |of| start.elapsed() / of));
            }
            let Some(offered) = offered else { continue };
            let offered_end = offered.first().map_or(0, |body| body.number.saturating_add(1));
            // A tile whose successor is lost cannot be verified, so an honest voter must vouch for it.
            let vote = offered.first().and_then(|body| body.split().ok()).map(|of| (of.0, of.1));
            votes.extend(vote.clone().filter(|_| is_voter(source)));
            let agreeing = votes.iter().filter(|other| Some(*other) == vote.as_ref()).count();
            let is_trusted = !is_peer || tolerated == 0 || agreeing > tolerated;
            let (store, view, range) = (Arc::clone(store), Arc::clone(view), gap.clone());
            let accept = move || store.accept(&view, range, &offered, is_trusted);
            match spawn_blocking(accept).await {
                Ok(Ok(count)) => taken = count,
                Ok(Err(_)) | Err(_) => return false,
            }
            if taken > 0 {
                break;
            }
            lacking += usize::from(is_voter(source));
            next_end = next_end.max(offered_end.min(gap.end - 1));
        }
        if taken > 0 {
            gap.end -= taken;
            if gap.is_empty() {
                tracing::info!(from = gap.start, "completed a range of the records");
            }
        // A majority would not be enough, because new voters lack every tile at first.
        } else if lacking + tolerated >= view.voters().count() {
            if !store.holdings().lost.covers(&(next_end..gap.end)) {
                let (first, end) = (next_end, gap.end);
                tracing::error!(
                    first,
                    end,
                    "no coordinator has these tiles of records: copy the `.tiles` files of a \
                    backup into the directory `records/import`"
                );
            }
            store.mark_lost(next_end..gap.end);
            gap.end = next_end;
        } else {
            return false;
        }
    }
    true
}

/// A place from which tiles can come.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    Own,
    /// The files that an operator has copied from a backup.
    Imported,
    Peer(u64),
}

async fn local_batch(
    store: &Arc<RecordStore>,
    from: Source,
    range: Range<u64>,
) -> Option<Vec<Body>> {
    let store = Arc::clone(store);
    let read = move || {
        if from == Source::Imported {
            return store.batch_of(&store.files.imported(), range);
        }
        // An operator may have replaced the file since it was last read.
        store.files.forget((range.end - 1) / FILE_TILES);
        store.batch(range)
    };
    spawn_blocking(read).await.ok()?.ok()
}

async fn fetch(shared: &Shared, peer: u64, range: &Range<u64>) -> Option<Vec<Body>> {
    let client = PeerClient::new(shared.links().channel(peer)?);
    let mut client = client.max_decoding_message_size(BATCH_BYTES + 2 * TILE_BYTES_MAX);
    let claim = Some(shared.links().claim(peer));
    let request = FetchTilesRequest { claim, first: range.start, end: range.end };
    let reply = timeout(FETCH_TIMEOUT, client.fetch_tiles(request)).await.ok()?.ok()?;
    let body = |StoredTile { number, body }| Body { number, bytes: body };
    Some(reply.into_inner().tiles.into_iter().map(body).collect())
}

impl RecordStore {
    /// Tells the store that a snapshot has replaced the state, which may have more tiles now.
    pub(crate) fn state_replaced(&self) {
        self.needs_repair.notify_one();
    }

    /// Answers a peer's request for the tiles of a range, up to those of this coordinator's view.
    ///
    /// # Errors
    /// Fails if the disk does, or if this coordinator has not applied the range's last tile yet.
    pub(crate) fn serve(
        &self,
        view: &State,
        range: Range<u64>,
    ) -> Result<FetchTilesReply, RecordError> {
        if range.end > view.sealed_tiles() {
            return Err(RecordError::Fetching);
        }
        let stored = |Body { number, bytes }| StoredTile { number, body: bytes };
        Ok(FetchTilesReply { tiles: self.batch(range)?.into_iter().map(stored).collect() })
    }

    /// Returns the newest tiles of a range that can be read here, newest first.
    pub(super) fn batch(&self, range: Range<u64>) -> Result<Vec<Body>, RecordError> {
        self.batch_of(&self.files, range)
    }

    fn batch_of(&self, files: &TileFiles, range: Range<u64>) -> Result<Vec<Body>, RecordError> {
        let (queued, mut bodies, mut bytes) = (self.holdings().queued, Vec::new(), 0);
        for number in range.rev() {
            let body = match queued.get(&number).map(|of| Body::encode(&of.tile).map(Some)) {
                Some(body) => body?,
                None => files.read(number).or_else(|error| match error.is_damage() {
                    true => Ok(None),
                    false => Err(error),
                })?,
            };
            bytes += body.as_ref().map_or(0, |body| body.bytes.len());
            bodies.extend(body);
            if bytes >= BATCH_BYTES {
                break;
            }
        }
        Ok(bodies)
    }

    /// Adds the offered tiles that continue a gap from its end, and returns their number. Without a
    /// successor to verify it against, the first one is accepted only if its source `is_trusted`.
    ///
    /// # Errors
    /// Fails if the successor is still to be fetched, or if the disk refuses the earlier tiles.
    pub(super) fn accept(
        &self,
        view: &State,
        gap: Range<u64>,
        offered: &[Body],
        is_trusted: bool,
    ) -> Result<u64, RecordError> {
        let mut expected = match gap.end == view.sealed_tiles() {
            true => Some(view.record_peaks()),
            false => match self.reader(view).hashes_of(gap.end) {
                Ok((before, _)) => Some(before),
                Err(RecordError::Lost) if is_trusted => None,
                Err(RecordError::Lost) => return Ok(0),
                Err(error) => return Err(error),
            },
        };
        let mut taken = 0;
        for (number, body) in gap.rev().zip(offered) {
            let Some(tile) = verified(body, number, expected.as_ref()) else { break };
            expected = Some(tile.before.clone());
            self.check_writable()?;
            self.add(vec![tile]);
            taken += 1;
        }
        Ok(taken)
    }

    /// Marks those of the first `tiles` tiles for repair whose files have been deleted.
    pub(super) fn find_deleted_files(&self, tiles: u64) {
        let absent = self.recreate_if_deleted();
        match absent.and_then(|()| Ok(self.files.absent(tiles.div_ceil(FILE_TILES))?)) {
            Ok(files) => files.into_iter().for_each(|file| self.scrub(file)),
            Err(error) => tracing::warn!(%error, "cannot check the files of the records"),
        }
    }

    /// Reads the indexed tiles of one file, which marks the damaged ones for repair.
    fn scrub(&self, file: u64) {
        if self.files.is_remote(file) {
            return;
        }
        self.files.forget(file);
        let indexed = self.index.current();
        let tiles =
            (file * FILE_TILES..(file + 1) * FILE_TILES).filter(|of| indexed.tiles.contains(*of));
        tiles.for_each(|number| drop(self.body(number)));
    }
}

/// Returns a tile if it has this number, matches its own root, and leads to the `expected` peaks.
fn verified(body: &Body, number: u64, expected: Option<&Peaks>) -> Option<Tile> {
    let tile = body.decode().ok().filter(|tile| tile.number() == number)?;
    let is_valid = merkle_root(&tile.leaves()) == tile.root
        && expected.is_none_or(|expected| *expected == tile.after());
    is_valid.then_some(tile)
}
