//! The thread that computes the log and state hashes for blocks, downstream of the apply thread.

use super::completion::CompletionSender;
use crate::{blocks::BlockStart, core::Event, replica::Input};
use matrixai_consensus::Committed;
use matrixai_state::blocks::hasher::{BlockHasher, Landmark};
use std::{
    io,
    sync::{
        Arc,
        mpsc::{SyncSender, sync_channel},
    },
    thread::{self, JoinHandle},
};
use tokio::sync::watch;

/// The capacity of the queue, in batches. The apply thread blocks when the queue is full.
const QUEUE_BATCHES: usize = 64;

/// A request to the thread that computes the hashes for ledger blocks.
#[derive(Debug)]
pub(super) enum BlockHashRequest {
    /// Applied log entries to hash, in log order.
    Entries(Vec<(Committed, Option<Landmark>)>),
    /// Restarts the hashing of ledger blocks because a snapshot replaced the state.
    Reset(BlockHasher),
}

/// Spawns the block hashing thread, which exits when its sender is dropped.
///
/// # Errors
/// Fails if the operating system cannot spawn a thread.
pub(super) fn start(
    mut hasher: BlockHasher,
    starts: watch::Sender<Option<BlockStart>>,
    done: CompletionSender,
) -> io::Result<(SyncSender<BlockHashRequest>, JoinHandle<()>)> {
    let (sender, queue) = sync_channel(QUEUE_BATCHES);
    let run = move || {
        for request in queue {
            let entries = match request {
                BlockHashRequest::Entries(entries) => entries,
                BlockHashRequest::Reset(new) => {
                    hasher = new;
                    continue;
                }
            };
            for (entry, landmark) in entries {
                let Some((block, findings)) = hasher.feed(entry.index, &entry.data, landmark)
                else {
                    continue;
                };
                starts.send_replace(
                    hasher
                        .start()
                        .map(|state| BlockStart { block, state: Arc::new(state.clone()) }),
                );
                done.send(Input::Core(Event::BlockHashed { block, findings }));
            }
        }
    };
    Ok((sender, thread::Builder::new().name("scribe".to_owned()).spawn(run)?))
}
