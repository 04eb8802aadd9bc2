//! Streams archive files: as raw bytes to other coordinators, and entry by entry to auditors. Each
//! chunk is read on a blocking thread and then awaits its reader, so a slow reader occupies only a
//! task.

use super::transfer_slot::SlotGuard;
use crate::archive::{ArchiveFile, SealedFiles};
use matrixai_proto::v1::{ExportedEntry, SegmentPiece};
use std::{sync::Arc, time::Duration};
use tokio::{sync::mpsc, task::spawn_blocking, time::timeout};
use tonic::Status;

/// The number of bytes of log entries that are read from an archive file at a time.
const PAGE_BYTES: usize = 1 << 20;
/// The time after which a reader that reads nothing is disconnected.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Sends the raw bytes of an archive file.
pub(super) async fn send(
    sealed_files: &SealedFiles,
    segment: ArchiveFile,
    sender: mpsc::Sender<Result<SegmentPiece, Status>>,
) {
    let mut bytes = sealed_files.bytes(&segment);
    loop {
        let Ok((next, rest)) = spawn_blocking(move || (bytes.next(), bytes)).await else { return };
        bytes = rest;
        let piece = match next {
            Some(Ok(data)) => Ok(SegmentPiece { data }),
            Some(Err(error)) => Err(Status::internal(error.to_string())),
            None => return,
        };
        let last = piece.is_err();
        if !matches!(timeout(IDLE_TIMEOUT, sender.send(piece)).await, Ok(Ok(()))) || last {
            return;
        }
    }
}

/// The channel to an export's reader, and the export slot that the reader holds.
type Reader<'a> = (&'a mpsc::Sender<Result<ExportedEntry, Status>>, &'a SlotGuard);

/// Sends one entry, given as index, term and bytes. Returns whether the reader is still connected.
pub(super) async fn send_entry(
    (index, term, entry): (u64, u64, Vec<u8>),
    (sender, guard): Reader<'_>,
) -> bool {
    let bytes = entry.len();
    let sent = timeout(IDLE_TIMEOUT, sender.send(Ok(ExportedEntry { index, term, entry }))).await;
    guard.record_bytes(bytes);
    matches!(sent, Ok(Ok(())))
}

/// Sends an archive file's entries in an inclusive index range. A file that turns out to be corrupt
/// is quarantined, to be fetched again, and the reader gets an error. Returns the index after the
/// last entry sent, or `None` if the reader has disconnected or was sent an error.
pub(super) async fn export(
    sealed_files: &Arc<SealedFiles>,
    segment: ArchiveFile,
    (from, to): (u64, u64),
    reader: Reader<'_>,
) -> Option<u64> {
    let (epoch, mut entries, mut next) = (segment.epoch(), sealed_files.entries(&segment), from);
    loop {
        let files = sealed_files.clone();
        let page = spawn_blocking(move || {
            let (mut page, mut bytes) = (Vec::new(), 0);
            while bytes < PAGE_BYTES {
                match entries.next() {
                    Some(Ok(entry)) if entry.index < from => {}
                    Some(Ok(entry)) if entry.index > to => break,
                    Some(Ok(entry)) => {
                        bytes += entry.data.len() + 1;
                        page.push(entry);
                    }
                    Some(Err(error)) => {
                        files.on_read_error(epoch, &error);
                        return Err(Status::data_loss(error.to_string()));
                    }
                    None => break,
                }
            }
            Ok((page, entries))
        });
        let read = page.await.unwrap_or_else(|error| Err(Status::internal(error.to_string())));
        let (page, rest) = match read {
            Ok(read) => read,
            Err(status) => {
                // A send error is ignored because the client may have disconnected.
                let _ = reader.0.send(Err(status)).await;
                return None;
            }
        };
        entries = rest;
        if page.is_empty() {
            return Some(next);
        }
        for entry in page {
            next = entry.index + 1;
            if !send_entry((entry.index, entry.term, entry.data), reader).await {
                return None;
            }
        }
    }
}
