//! The thread that hashes what blocks say of the log and of the state, behind the one that applies.

use super::done::Done;
use crate::{blocks::BlockStart, core::Event, replica::Input};
use matrixai_consensus::Committed;
use matrixai_state::blocks::hasher::{Landmark, BlockHasher};
use std::{
    io,
    sync::{
        Arc,
        mpsc::{SyncSender, sync_channel},
    },
    thread::{self, JoinHandle},
};
use tokio::sync::watch;

/// Batches that wait; then the applier does.
const WAITING_MAX: usize = 64;

/// What the thread is told.
#[derive(Debug)]
pub(super) enum ToScribe {
    /// Entries that were applied, in order.
    Entries(Vec<(Committed, Option<Landmark>)>),
    /// The state was replaced.
    Anew(BlockHasher),
}

/// Starts it; it ends with whoever tells it.
///
/// # Errors
/// The system's, when it starts no thread.
pub(super) fn start(
    mut scribe: BlockHasher,
    starts: watch::Sender<Option<BlockStart>>,
    done: Done,
) -> io::Result<(SyncSender<ToScribe>, JoinHandle<()>)> {
    let (sender, queue) = sync_channel(WAITING_MAX);
    let run = move || {
        for told in queue {
            let entries = match told {
                ToScribe::Entries(entries) => entries,
                ToScribe::Anew(new) => {
                    scribe = new;
                    continue;
                }
            };
            for (entry, landmark) in entries {
                let Some((block, findings)) = scribe.feed(entry.index, &entry.data, landmark) else { continue };
                starts.send_replace(scribe.start().map(|state| BlockStart { block, state: Arc::new(state.clone()) }));
                done.tell(Input::Core(Event::BlockFound { block, findings }));
            }
        }
    };
    Ok((sender, thread::Builder::new().name("scribe".to_owned()).spawn(run)?))
}
