//! The acknowledgements that clients have kept, held against the log as their file grows.

use super::sources::Sources;
use crate::{
    client::acknowledgements::AcknowledgementLine,
    error::{CliError, Result},
    output,
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use matrixai_coordinator::{
    auditor::following::{Follower, Trouble},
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

/// Longest line, bytes: an envelope has at most 8,192 outcomes.
const LINE_BYTES_MAX: u64 = 1 << 20;

#[derive(Debug, Default)]
pub(super) struct Claims {
    file: Option<(PathBuf, BufReader<File>)>,
    /// What has been read of a line that is still being written, and how many lines were whole.
    begun: Vec<u8>,
    lines: u64,
    /// By their entries.
    waiting: BTreeMap<u64, Vec<Acknowledgement>>,
    /// Those that are in the log, by their envelopes.
    held: HashMap<Vec<u8>, Acknowledgement>,
}

impl Claims {
    /// There are none without a file.
    pub(super) fn open(path: Option<PathBuf>) -> Result<Self> {
        let open = |path: PathBuf| match File::open(&path) {
            Ok(file) => Ok((path, BufReader::new(file))),
            Err(error) => Err(CliError::usage(format!("{} cannot be read: {error}", path.display()))),
        };
        Ok(Self { file: path.map(open).transpose()?, ..Self::default() })
    }

    /// How many are in the log, and how many wait.
    pub(super) fn counts(&self) -> (usize, usize) {
        (self.held.len(), self.waiting.values().map(Vec::len).sum())
    }

    /// Compares those that the log has reached.
    pub(super) async fn check(
        &mut self,
        follower: &Follower,
        sources: &Sources,
        caught_up: bool,
    ) -> Result<Option<Trouble>> {
        let (state, next) = (follower.auditor().state(), follower.auditor().next_index());
        let cluster_id = state.cluster_id();
        self.read(cluster_id)?;
        for index in self.waiting.range(..next).map(|(index, _)| *index).collect::<Vec<_>>() {
            let signed = sources.statements(index, follower).await;
            if signed.is_empty() {
                continue;
            }
            for said in self.waiting.remove(&index).unwrap_or_default() {
                let statement = said.statement.clone().unwrap_or_default();
                if !follower.knows(&statement.key) {
                    // Its signer may join later in the log.
                    match caught_up {
                        true => output::note(&format!(
                            "an acknowledgement of entry {index} is no coordinator's, and is passed over"
                        )),
                        false => self.waiting.entry(index).or_default().push(said),
                    }
                    continue;
                }
                let envelope = said.decision.as_ref().map(|of| of.envelope.clone()).unwrap_or_default();
                let before = self.held.insert(envelope, said.clone()).map(alone);
                let first = alone(said);
                let differs = |second: &&Testimony| matches!(contradiction(cluster_id, &first, second), Ok(Some(_)));
                if let Some(second) = before.iter().chain(&signed).find(differs).cloned() {
                    return Ok(Some(Trouble::Contradiction(Box::new([first, second]))));
                }
                if let Err(trouble) = follower.compare(&statement) {
                    return Ok(Some(trouble));
                }
            }
        }
        Ok(None)
    }

    /// Takes the lines that are new. A bad one, as a full disk leaves them, does not keep the others from being checked.
    fn read(&mut self, cluster_id: &Hash) -> Result<()> {
        let Some((path, reader)) = &mut self.file else { return Ok(()) };
        loop {
            let room = LINE_BYTES_MAX - self.begun.len() as u64;
            let read = reader.take(room).read_until(b'\n', &mut self.begun);
            read.map_err(|error| CliError::local(&format!("read {}", path.display()), error))?;
            if self.begun.len() as u64 == LINE_BYTES_MAX {
                return Err(CliError::usage(format!("{} is no file of --acknowledgements", path.display())));
            }
            if !self.begun.ends_with(b"\n") {
                return Ok(());
            }
            self.lines += 1;
            match parse(&std::mem::take(&mut self.begun), cluster_id) {
                Ok(found) => {
                    found.into_iter().for_each(|(index, said)| self.waiting.entry(index).or_default().push(said))
                }
                Err(why) => output::note(&format!("line {} of {} is passed over: {why}", self.lines, path.display())),
            }
        }
    }
}

fn alone(said: Acknowledgement) -> Testimony {
    Testimony { said: Some(said), entry: None }
}

/// None for a line of another cluster.
fn parse(line: &[u8], cluster_id: &Hash) -> std::result::Result<Option<(u64, Acknowledgement)>, String> {
    let line: AcknowledgementLine = serde_json::from_slice(line).map_err(|error| error.to_string())?;
    if line.cluster_id != hex::encode(cluster_id) {
        return Ok(None);
    }
    let bytes = STANDARD.decode(line.acknowledgement).map_err(|error| error.to_string())?;
    let said = matrixai_proto::bounded::decode::<Acknowledgement>(&bytes).map_err(|error| error.to_string())?;
    Ok(Some((check_acknowledgement(cluster_id, &said)?.index, said)))
}
