//! The crash-safe journal of everything that the worker needs in order to be paid: the digests and
//! salts behind its commitments, the traces and salts behind its seals, and unacknowledged reports.
//!
//! Losing the journal loses pay but never correctness: the ledger forfeits unrevealed commitments,
//! and other work is redone. The journal is therefore a disposable sled database, which is
//! quarantined and recreated if it cannot be opened. sled's `flush` never calls fsync, so each
//! write is followed by an fdatasync of its log file. A secret is on disk when [`Journal::save`]
//! returns, and only then may its commitment be sent.

use crate::agent::Report;
use crate::identity::IdentityError;
use matrixai_protocol::{
    Hash,
    blocks::{BlockHeader, EQUIVOCATION_WINDOW_MS},
};
use std::{
    collections::BTreeSet,
    fs::File,
    io::ErrorKind,
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard, PoisonError},
    time::{SystemTime, UNIX_EPOCH},
};
use tokio::sync::mpsc;

/// The size of the page cache of the journal's sled database, which defaults to a gigabyte.
const CACHE_BYTES: u64 = 32 << 20;
/// The file that the journal's sled database appends to.
const LOG_FILE: &str = "db";
/// The time for which the journal keeps commitments to benchmark (drilling) results. A work unit is
/// decided within minutes of its commitment.
const COMMITMENT_RETENTION_MS: u64 = 24 * 3_600_000;
/// The retention time of training traces. They are challenged only when their job ends.
const TRACE_RETENTION_MS: u64 = 14 * 24 * 3_600_000;
/// The retention time of unacknowledged reports. An older report concerns something that was
/// decided long ago.
const REPORT_RETENTION_MS: u64 = 24 * 3_600_000;
/// The maximum length of an assignment key that is read back from the journal.
const KEY_BYTES_MAX: usize = 512;

/// An error from the worker's crash-safe journal.
#[derive(Debug, thiserror::Error)]
pub enum JournalError {
    /// A database operation failed.
    #[error("cannot {operation} the journal: {source}")]
    Sled {
        /// The operation that failed, as a verb phrase.
        operation: &'static str,
        /// The underlying sled error.
        source: sled::Error,
    },
    /// A file system operation failed.
    #[error(transparent)]
    File(#[from] IdentityError),
}

fn failed(operation: &'static str) -> impl FnOnce(sled::Error) -> JournalError {
    move |source| JournalError::Sled { operation, source }
}

/// A committed value (a work unit's digest or a segment's trace root) and the salt that hides it
/// until the commitment is opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Secret {
    pub(crate) value: Hash,
    pub(crate) salt: [u8; 32],
}

/// The commitment that a secret in the worker's journal belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Subject {
    /// The commitment to the result digest of a benchmark work unit.
    Unit([u8; 20]),
    /// The commitment (seal) to the trace of one virtual worker's steps in a training round.
    Segment { job: [u8; 20], round: u32, virtual_worker: u32 },
}

impl Subject {
    fn key(&self) -> Vec<u8> {
        match self {
            Self::Unit(unit) => unit.to_vec(),
            Self::Segment { job, round, virtual_worker } => {
                let mut key = job.to_vec();
                key.extend_from_slice(&round.to_be_bytes());
                key.extend_from_slice(&virtual_worker.to_be_bytes());
                key
            }
        }
    }
}

/// The open journal database.
#[derive(Debug)]
pub(crate) struct Journal {
    db: sled::Db,
    commitments: sled::Tree,
    traces: sled::Tree,
    reports: sled::Tree,
    /// The keys in `reports`. Most reports are never saved, and this set says so without a blocking call.
    report_keys: Mutex<BTreeSet<Vec<u8>>>,
    blocks: sled::Tree,
    /// A second descriptor of sled's log file for fdatasync, which syncs the file regardless of
    /// which descriptor wrote to it.
    log: File,
    /// This sender is dropped last, which tells the receiver from [`Journal::open`] that the
    /// database is closed.
    _open: mpsc::Sender<()>,
}

impl Journal {
    /// Opens the journal in `dir`. A corrupt journal is renamed and replaced by an empty one. The
    /// returned receiver closes when the journal does.
    pub(crate) fn open(dir: &Path) -> Result<(Self, mpsc::Receiver<()>), JournalError> {
        match Self::try_open(dir) {
            Err(JournalError::Sled { source: error, .. }) if is_corruption(&error) => {
                let aside = quarantine(dir)?;
                tracing::error!(
                    %error, aside = %aside.display(),
                    "the journal is corrupt and was moved aside; work whose commitments were not \
                     yet revealed will not be paid"
                );
                Self::try_open(dir)
            }
            result => result,
        }
    }

    fn try_open(dir: &Path) -> Result<(Self, mpsc::Receiver<()>), JournalError> {
        let config = sled::Config::new().path(dir).cache_capacity(CACHE_BYTES).flush_every_ms(None);
        let db = config.open().map_err(failed("open"))?;
        let tree = |name: &str| db.open_tree(name).map_err(failed("open"));
        let (commitments, traces, reports) =
            (tree("commitments.1")?, tree("traces.1")?, tree("reports.1")?);
        let path = dir.join(LOG_FILE);
        // Windows syncs a file only through a handle with write access.
        let log =
            File::options().write(true).open(&path).map_err(IdentityError::io("open", &path))?;
        let (open, closed) = mpsc::channel(1);
        let keys = reports.iter().keys().map(|key| key.map(|key| key.to_vec()));
        let report_keys = Mutex::new(keys.collect::<Result<_, _>>().map_err(failed("open"))?);
        let blocks = tree("blocks.1")?;
        Ok((
            Self { commitments, traces, reports, report_keys, blocks, db, log, _open: open },
            closed,
        ))
    }

    /// Durably writes reports, along with the secret to which one of them commits. Returns once
    /// they are on disk.
    pub(crate) fn save(
        &self,
        secret: Option<(Subject, Secret)>,
        reports: &[Report],
    ) -> Result<(), JournalError> {
        if let Some((subject, secret)) = secret {
            let mut value = Vec::with_capacity(72);
            value.extend_from_slice(&now_ms().to_be_bytes());
            value.extend_from_slice(&secret.value);
            value.extend_from_slice(&secret.salt);
            self.tree(&subject).insert(subject.key(), value).map_err(failed("write to"))?;
        }
        for report in reports {
            let mut value = now_ms().to_be_bytes().to_vec();
            value.extend_from_slice(&report.payload);
            let key = report_key(&report.key, report.part);
            self.reports.insert(&key, value).map_err(failed("write to"))?;
            self.report_keys().insert(key);
        }
        self.sync()
    }

    /// Durably records that the block with this hash is being signed. Returns `false` if a
    /// different block of the same election was already signed. Double signing forfeits the
    /// deposit, and a coordinator can send a block writer any block.
    pub(crate) fn may_sign(&self, header: &BlockHeader, hash: &Hash) -> Result<bool, JournalError> {
        let (key, value) = (
            [&header.number.to_be_bytes()[..], &header.alpha].concat(),
            [&now_ms().to_be_bytes()[..], hash].concat(),
        );
        let swapped = self
            .blocks
            .compare_and_swap(key, None::<&[u8]>, Some(value))
            .map_err(failed("write to"))?;
        self.sync()?;
        Ok(swapped
            .err()
            .and_then(|before| before.current)
            .is_none_or(|before| before.ends_with(hash)))
    }

    /// Returns the secret that the journal stores for a commitment, if any.
    pub(crate) fn secret(&self, subject: &Subject) -> Result<Option<Secret>, JournalError> {
        let found = self.tree(subject).get(subject.key()).map_err(failed("read from"))?;
        Ok(found.as_deref().and_then(read_secret))
    }

    /// Returns the stored salt for a subject if the stored value equals `value`, and `None`
    /// otherwise.
    pub(crate) fn salt(
        &self,
        subject: &Subject,
        value: &Hash,
    ) -> Result<Option<[u8; 32]>, JournalError> {
        Ok(self
            .secret(subject)?
            .filter(|earlier| earlier.value == *value)
            .map(|earlier| earlier.salt))
    }

    /// Returns all stored reports that have not been acknowledged.
    pub(crate) fn reports(&self) -> Result<Vec<Report>, JournalError> {
        let mut reports = Vec::new();
        for row in &self.reports {
            let (key, value) = row.map_err(failed("read from"))?;
            if let (Some((key, part)), Some((_, payload))) =
                (read_report_key(&key), value.split_first_chunk::<8>())
            {
                reports.push(Report { key, part, payload: payload.to_vec() });
            }
        }
        Ok(reports)
    }

    /// Returns whether a report is stored. This call does not block.
    pub(crate) fn has_report(&self, key: &str, part: u32) -> bool {
        self.report_keys().contains(&report_key(key, part))
    }

    fn report_keys(&self) -> MutexGuard<'_, BTreeSet<Vec<u8>>> {
        self.report_keys.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Removes an acknowledged report. The removal is not synced, because resending an acknowledged
    /// report is harmless.
    pub(crate) fn forget(&self, key: &str, part: u32) -> Result<(), JournalError> {
        let key = report_key(key, part);
        self.report_keys().remove(&key);
        self.reports.remove(key).map_err(failed("write to"))?;
        Ok(())
    }

    /// Removes the journal entries that are past their retention time.
    pub(crate) fn prune(&self) -> Result<(), JournalError> {
        let now = now_ms();
        for (tree, retention_ms) in [
            (&self.commitments, COMMITMENT_RETENTION_MS),
            (&self.traces, TRACE_RETENTION_MS),
            (&self.reports, REPORT_RETENTION_MS),
            (&self.blocks, 2 * EQUIVOCATION_WINDOW_MS),
        ] {
            for row in tree {
                let (key, value) = row.map_err(failed("read from"))?;
                let written = value.first_chunk().map_or(0, |ms| u64::from_be_bytes(*ms));
                if now.saturating_sub(written) > retention_ms {
                    if std::ptr::eq(tree, &self.reports) {
                        self.report_keys().remove(&*key);
                    }
                    tree.remove(key).map_err(failed("write to"))?;
                }
            }
        }
        self.sync()
    }

    fn sync(&self) -> Result<(), JournalError> {
        self.db.flush().map_err(failed("write to"))?;
        self.log.sync_data().map_err(|source| failed("sync")(source.into()))
    }

    fn tree(&self, subject: &Subject) -> &sled::Tree {
        match subject {
            Subject::Unit(_) => &self.commitments,
            Subject::Segment { .. } => &self.traces,
        }
    }
}

fn read_secret(bytes: &[u8]) -> Option<Secret> {
    let (_, rest) = bytes.split_first_chunk::<8>()?;
    let (value, rest) = rest.split_first_chunk::<32>()?;
    Some(Secret { value: *value, salt: rest.try_into().ok()? })
}

fn report_key(key: &str, part: u32) -> Vec<u8> {
    let mut bytes = key.as_bytes().to_vec();
    bytes.extend_from_slice(&part.to_be_bytes());
    bytes
}

fn read_report_key(bytes: &[u8]) -> Option<(String, u32)> {
    let (key, part) = bytes.split_last_chunk::<4>()?;
    let key = std::str::from_utf8(key).ok().filter(|key| key.len() <= KEY_BYTES_MAX)?;
    Some((key.to_owned(), u32::from_be_bytes(*part)))
}

/// Whether an error means that the data on disk is corrupt. A locked directory or a full disk does
/// not justify recreating the journal.
fn is_corruption(error: &sled::Error) -> bool {
    match error {
        sled::Error::Io(error) => {
            matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof)
        }
        sled::Error::Corruption { .. }
        | sled::Error::Unsupported(_)
        | sled::Error::ReportableBug(_)
        | sled::Error::CollectionNotFound(_) => true,
    }
}

/// Renames a corrupt journal directory to an unused name, and returns that path.
fn quarantine(dir: &Path) -> Result<PathBuf, IdentityError> {
    let name = dir.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let mut aside = dir.with_file_name(format!("{name}.damaged-{}", now_ms()));
    for n in 1.. {
        if !aside.exists() {
            break;
        }
        aside = dir.with_file_name(format!("{name}.damaged-{}-{n}", now_ms()));
    }
    matrixai_platform::fs::rename(dir, &aside).map_err(IdentityError::io("quarantine", dir))?;
    Ok(aside)
}

/// Returns the wall-clock time in ms, which is used only for the age of entries.
fn now_ms() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |since| u64::try_from(since.as_millis()).unwrap_or(0))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::fs;

    fn report(key: &str, part: u32) -> Report {
        Report { key: key.to_owned(), part, payload: vec![part as u8; 3] }
    }

    #[test]
    fn the_journal_knows_which_reports_it_has() {
        let temp = tempfile::tempdir().unwrap();
        let journal = Journal::open(temp.path()).unwrap().0;
        journal.save(None, &[report("array/1", 0), report("array/1", 1)]).unwrap();
        journal.forget("array/1", 0).unwrap();
        let parts = |journal: &Journal| [0, 1, 2].map(|part| journal.has_report("array/1", part));
        assert_eq!(parts(&journal), [false, true, false]);
        journal.sync().unwrap();
        let copy = tempfile::tempdir().unwrap();
        for name in ["conf", LOG_FILE] {
            fs::copy(temp.path().join(name), copy.path().join(name)).unwrap();
        }
        assert_eq!(parts(&Journal::open(copy.path()).unwrap().0), [false, true, false]);
    }

    #[test]
    fn saved_entries_survive_a_crash() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("journal");
        let unit = Subject::Unit([7; 20]);
        let segment = Subject::Segment { job: [1; 20], round: 2, virtual_worker: 3 };
        let (one, two) =
            (Secret { value: [1; 32], salt: [2; 32] }, Secret { value: [3; 32], salt: [4; 32] });
        let journal = Journal::open(&dir).unwrap().0;
        journal.save(Some((unit, one)), &[report("drill/07/1", 0)]).unwrap();
        journal.save(Some((segment, two)), &[report("train/01/2/9", 3)]).unwrap();
        // A copy taken while the database is open is what a killed process leaves.
        let copy = temp.path().join("copy");
        fs::create_dir(&copy).unwrap();
        for entry in
            fs::read_dir(&dir).unwrap().map(Result::unwrap).filter(|entry| entry.path().is_file())
        {
            fs::copy(entry.path(), copy.join(entry.file_name())).unwrap();
        }
        let found = Journal::open(&copy).unwrap().0;
        assert_eq!(found.secret(&unit).unwrap(), Some(one));
        assert_eq!(found.secret(&segment).unwrap(), Some(two));
        assert_eq!(
            (found.salt(&unit, &[1; 32]).unwrap(), found.salt(&unit, &[9; 32]).unwrap()),
            (Some([2; 32]), None)
        );
        assert_eq!(found.reports().unwrap(), [report("drill/07/1", 0), report("train/01/2/9", 3)]);
        assert!(
            !temp.path().read_dir().unwrap().any(|e| e
                .unwrap()
                .file_name()
                .to_string_lossy()
                .contains("damaged"))
        );
        found.forget("drill/07/1", 0).unwrap();
        assert_eq!(found.reports().unwrap(), [report("train/01/2/9", 3)]);
        assert_eq!(found.secret(&Subject::Unit([8; 20])).unwrap(), None);
    }

    #[test]
    fn only_one_block_per_election_is_signed_even_after_a_restart() {
        let temp = tempfile::tempdir().unwrap();
        let (dir, header) =
            (temp.path().join("journal"), BlockHeader { number: 7, ..BlockHeader::default() });
        let journal = Journal::open(&dir).unwrap().0;
        assert!(journal.may_sign(&header, &[1; 32]).unwrap());
        let copy = temp.path().join("copy");
        assert!(
            std::process::Command::new("cp")
                .arg("-r")
                .args([&dir, &copy])
                .status()
                .unwrap()
                .success()
        );
        let journal = Journal::open(&copy).unwrap().0;
        journal.prune().unwrap();
        assert_eq!(
            [2, 1].map(|hash| journal.may_sign(&header, &[hash; 32]).unwrap()),
            [false, true]
        );
        assert!(journal.may_sign(&BlockHeader { alpha: [9; 32], ..header }, &[2; 32]).unwrap());
    }

    #[test]
    fn a_corrupt_journal_is_quarantined() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("journal");
        drop(Journal::open(&dir).unwrap().0);
        fs::write(dir.join("conf"), "not sled's").unwrap();
        let journal = Journal::open(&dir).unwrap().0;
        assert_eq!(journal.reports().unwrap(), []);
        journal.save(None, &[report("a", 1)]).unwrap();
        let aside = fs::read_dir(temp.path()).unwrap().map(Result::unwrap);
        assert_eq!(
            aside
                .filter(|e| e.file_name().to_string_lossy().starts_with("journal.damaged-"))
                .count(),
            1
        );
    }

    #[test]
    fn a_journal_in_use_is_left_alone() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("journal");
        let _open = Journal::open(&dir).unwrap();
        assert!(Journal::open(&dir).is_err());
        assert_eq!(fs::read_dir(temp.path()).unwrap().count(), 1);
    }

    #[test]
    fn pruning_drops_only_the_old() {
        let temp = tempfile::tempdir().unwrap();
        let journal = Journal::open(&temp.path().join("journal")).unwrap().0;
        journal
            .save(
                Some((Subject::Unit([1; 20]), Secret { value: [1; 32], salt: [2; 32] })),
                &[report("a", 1)],
            )
            .unwrap();
        let mut old = (now_ms() - COMMITMENT_RETENTION_MS - 1000).to_be_bytes().to_vec();
        old.extend_from_slice(&[0; 64]);
        journal.commitments.insert([9; 20], old).unwrap();
        journal.prune().unwrap();
        assert_eq!(journal.commitments.len(), 1);
        assert_eq!(journal.reports().unwrap().len(), 1);
    }
}
