//! The audit pipeline. While one chunk of the log is replayed, the signatures of the next chunk are
//! verified on all cores.

use super::{AuditCounts, AuditVerdict, Auditor, CheckedEntry, Discrepancy, check};
use crate::archive::ArchiveEntry;
use matrixai_protocol::Hash;
use std::{
    num::NonZero,
    thread,
    time::{Duration, Instant},
};

/// The limits on a chunk's bytes and entries: large enough to keep all cores busy and small enough
/// to fit in memory.
const CHUNK_BYTES: usize = 4 << 20;
const CHUNK_ENTRIES: usize = 4_096;
/// The interval between progress reports.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// The progress of a running audit.
#[derive(Debug, Clone, Copy)]
pub struct AuditProgress {
    /// The numbers of log entries, commands and other items that the audit has checked so far.
    pub counts: AuditCounts,
    /// The index of the last entry checked.
    pub index: u64,
    /// The time since the audit started.
    pub elapsed: Duration,
}

/// The reason that an audit ended without a verdict.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AuditError {
    /// The audit found a discrepancy in the log.
    #[error(transparent)]
    Difference(#[from] Discrepancy),
    /// The log could not be read, which says nothing about its correctness.
    #[error("{0}")]
    Source(String),
}

/// Audits all entries that `source` yields.
///
/// # Errors
/// Returns the discrepancy with the lowest index, or the error that ended the source.
pub fn run(
    mut auditor: Auditor,
    mut source: impl Iterator<Item = Result<ArchiveEntry, AuditError>>,
    mut report: impl FnMut(&AuditProgress),
) -> Result<AuditVerdict, AuditError> {
    let started = Instant::now();
    let mut reported = started;
    let threads = thread::available_parallelism().map_or(1, NonZero::get);
    let cluster_id = *auditor.state().cluster_id();
    let mut waiting: Vec<Result<CheckedEntry, Discrepancy>> = Vec::new();
    loop {
        let (chunk, end) = chunk(&mut source);
        let last = chunk.is_empty();
        waiting = thread::scope(|scope| {
            let checking: Vec<_> = split(chunk, threads)
                .into_iter()
                .map(|part| scope.spawn(move || check_all(part, &cluster_id)))
                .collect();
            for checked in waiting.drain(..) {
                auditor.push(&checked?)?;
            }
            let checked = checking
                .into_iter()
                .flat_map(|thread| thread.join().expect("signature checking does not panic"));
            Ok::<_, Discrepancy>(checked.collect())
        })?;
        if reported.elapsed() >= REPORT_INTERVAL {
            reported = Instant::now();
            report(&progress(&auditor, started));
        }
        if let Some(error) = end {
            // Entries read before the source failed are checked first.
            for checked in waiting {
                auditor.push(&checked?)?;
            }
            return Err(error);
        }
        if last {
            break;
        }
    }
    report(&progress(&auditor, started));
    if auditor.counts().entries == 0 {
        // An empty log passes every check vacuously, which must not be reported as a successful
        // audit.
        return Err(AuditError::Source(format!(
            "the log has no entry {}: nothing was audited",
            auditor.next_index()
        )));
    }
    auditor.finish()
}

fn progress(auditor: &Auditor, started: Instant) -> AuditProgress {
    AuditProgress {
        counts: auditor.counts(),
        index: auditor.next_index() - 1,
        elapsed: started.elapsed(),
    }
}

/// Reads the next chunk of entries, and returns it with the error that ended the source, if any.
fn chunk(
    source: &mut impl Iterator<Item = Result<ArchiveEntry, AuditError>>,
) -> (Vec<ArchiveEntry>, Option<AuditError>) {
    let (mut entries, mut bytes) = (Vec::new(), 0);
    while entries.len() < CHUNK_ENTRIES && bytes < CHUNK_BYTES {
        match source.next() {
            Some(Ok(entry)) => {
                bytes += entry.data.len();
                entries.push(entry);
            }
            Some(Err(error)) => return (entries, Some(error)),
            None => break,
        }
    }
    (entries, None)
}

/// Splits entries into at most `parts` consecutive runs of roughly equal size.
fn split(entries: Vec<ArchiveEntry>, parts: usize) -> Vec<Vec<ArchiveEntry>> {
    let bytes: usize = entries.iter().map(|entry| entry.data.len() + 1).sum();
    let share = bytes.div_ceil(parts.max(1));
    let (mut split, mut taken) = (vec![Vec::new()], 0);
    for entry in entries {
        if taken >= share {
            split.push(Vec::new());
            taken = 0;
        }
        taken += entry.data.len() + 1;
        if let Some(part) = split.last_mut() {
            part.push(entry);
        }
    }
    split
}

/// Checks entries in order, stopping after the first discrepancy.
fn check_all(
    entries: Vec<ArchiveEntry>,
    cluster_id: &Hash,
) -> Vec<Result<CheckedEntry, Discrepancy>> {
    let mut checked = Vec::with_capacity(entries.len());
    for entry in entries {
        checked.push(check(entry, cluster_id));
        if checked.last().is_some_and(Result::is_err) {
            break;
        }
    }
    checked
}
