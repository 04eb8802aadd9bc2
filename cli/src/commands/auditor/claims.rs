//! Checks the acknowledgements that clients have saved against the log, following their file as it
//! grows.

use super::sources::Sources;
use crate::output;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use matrixai_client::{Error, Result, acknowledgements::AcknowledgementLine};
use matrixai_coordinator::{
    auditor::following::{FollowError, LogFollower},
    witness::{check_acknowledgement, contradiction},
};
use matrixai_proto::v1::{Acknowledgement, Testimony};
use matrixai_protocol::Hash;
use std::{
    collections::{BTreeMap, HashMap},
    fs::File,
    io::{BufRead as _, BufReader, Read as _},
    path::PathBuf,
};

/// The maximum length of a line, in bytes. An envelope has at most 8,192 outcomes.
const LINE_BYTES_MAX: u64 = 1 << 20;

#[derive(Debug, Default)]
pub(super) struct SavedAcknowledgements {
    file: Option<(PathBuf, BufReader<File>)>,
    /// The bytes read so far of a line that is still being written and, below, the number of
    /// complete lines.
    partial_line: Vec<u8>,
    lines: u64,
    /// The saved acknowledgements that have not been checked against the log yet, by log index.
    pending: BTreeMap<u64, Vec<Acknowledgement>>,
    /// The acknowledgements that were found in the log, by envelope hash.
    confirmed: HashMap<Vec<u8>, Acknowledgement>,
}

impl SavedAcknowledgements {
    /// Opens the file of acknowledgements that clients have saved. Without a path, there are no
    /// acknowledgements to check.
    pub(super) fn open(path: Option<PathBuf>) -> Result<Self> {
        let open = |path: PathBuf| match File::open(&path) {
            Ok(file) => Ok((path, BufReader::new(file))),
            Err(error) => Err(Error::usage(format!("{} cannot be read: {error}", path.display()))),
        };
        Ok(Self { file: path.map(open).transpose()?, ..Self::default() })
    }

    /// Returns how many saved acknowledgements the log has confirmed, and how many are still
    /// unchecked.
    pub(super) fn counts(&self) -> (usize, usize) {
        (self.confirmed.len(), self.pending.values().map(Vec::len).sum())
    }

    /// Checks the pending acknowledgements whose log entries the auditor has replayed.
    pub(super) async fn check(
        &mut self,
        follower: &LogFollower,
        sources: &Sources,
        caught_up: bool,
    ) -> Result<Option<FollowError>> {
        let (state, next) = (follower.auditor().state(), follower.auditor().next_index());
        let cluster_id = state.cluster_id();
        self.read(cluster_id)?;
        for index in self.pending.range(..next).map(|(index, _)| *index).collect::<Vec<_>>() {
            let signed = sources.statements(index, follower).await;
            if signed.is_empty() {
                continue;
            }
            for acknowledgement in self.pending.remove(&index).unwrap_or_default() {
                let statement = acknowledgement.statement.clone().unwrap_or_default();
                if !follower.is_coordinator_key(&statement.key) {
                    // The acknowledgement's signer may become a coordinator later in the log.
                    match caught_up {
                        true => output::note(&format!(
                            "an acknowledgement of entry {index} is not signed by a coordinator, \
                             and is skipped"
                        )),
                        false => self.pending.entry(index).or_default().push(acknowledgement),
                    }
                    continue;
                }
                let envelope = acknowledgement
                    .decision
                    .as_ref()
                    .map(|of| of.envelope.clone())
                    .unwrap_or_default();
                let before =
                    self.confirmed.insert(envelope, acknowledgement.clone()).map(to_testimony);
                let first = to_testimony(acknowledgement);
                let differs = |second: &&Testimony| {
                    matches!(contradiction(cluster_id, &first, second), Ok(Some(_)))
                };
                if let Some(second) = before.iter().chain(&signed).find(differs).cloned() {
                    return Ok(Some(FollowError::Contradiction(Box::new([first, second]))));
                }
                if let Err(finding) = follower.compare(&statement) {
                    return Ok(Some(finding));
                }
            }
        }
        Ok(None)
    }

    /// Reads newly appended lines. A malformed line, such as a full disk leaves, is skipped so that
    /// the others are still checked.
    fn read(&mut self, cluster_id: &Hash) -> Result<()> {
        let Some((path, reader)) = &mut self.file else { return Ok(()) };
        loop {
            let remaining = LINE_BYTES_MAX - self.partial_line.len() as u64;
            let read = reader.take(remaining).read_until(b'\n', &mut self.partial_line);
            read.map_err(|error| Error::local(&format!("read {}", path.display()), error))?;
            if self.partial_line.len() as u64 == LINE_BYTES_MAX {
                return Err(Error::usage(format!(
                    "{} is not a file written by --acknowledgements",
                    path.display()
                )));
            }
            if !self.partial_line.ends_with(b"\n") {
                return Ok(());
            }
            self.lines += 1;
            match parse(&std::mem::take(&mut self.partial_line), cluster_id) {
                Ok(found) => found.into_iter().for_each(|(index, acknowledgement)| {
                    self.pending.entry(index).or_default().push(acknowledgement)
                }),
                Err(reason) => output::note(&format!(
                    "line {} of {} is skipped: {reason}",
                    self.lines,
                    path.display()
                )),
            }
        }
    }
}

fn to_testimony(acknowledgement: Acknowledgement) -> Testimony {
    Testimony { said: Some(acknowledgement), entry: None }
}

/// Parses and verifies one line; `None` if it belongs to another cluster.
fn parse(
    line: &[u8],
    cluster_id: &Hash,
) -> std::result::Result<Option<(u64, Acknowledgement)>, String> {
    let line: AcknowledgementLine =
        serde_json::from_slice(line).map_err(|error| error.to_string())?;
    if line.cluster_id != hex::encode(cluster_id) {
        return Ok(None);
    }
    let bytes = STANDARD.decode(line.acknowledgement).map_err(|error| error.to_string())?;
    let acknowledgement = matrixai_proto::bounded::decode::<Acknowledgement>(&bytes)
        .map_err(|error| error.to_string())?;
    Ok(Some((check_acknowledgement(cluster_id, &acknowledgement)?.index, acknowledgement)))
}
