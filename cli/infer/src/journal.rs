//! A batch's file of answers. Answers are appended as they arrive, so a crash loses none of them,
//! and the last record of a sequence counts.

use matrixai_files::{ORDINARY, Replacement, Survives};
use matrixai_proto::{bounded, v1};
use prost::Message as _;
use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Write as _},
    path::{Path, PathBuf},
};

#[derive(Debug, Default)]
pub(crate) struct Journal {
    /// The answers by the position of their sequence.
    pub(crate) answers: BTreeMap<u32, v1::ProvenAnswer>,
    /// The file, once the journal has been opened for writing.
    file: Option<(PathBuf, File)>,
}

impl Journal {
    /// Reads the records up to the first one that is incomplete, which a crash may have left.
    pub(crate) fn read(mut bytes: &[u8]) -> Self {
        let mut journal = Self::default();
        while let Some((record, rest)) = next_record(bytes) {
            journal.answers.insert(record.position, record);
            bytes = rest;
        }
        journal
    }

    /// Replaces the file with the current answers, and appends to it from now on.
    pub(crate) fn rewrite(&mut self, path: &Path) -> io::Result<()> {
        let file = replace(path, &encode(self.answers.values()))?;
        self.file = Some((path.to_owned(), file));
        Ok(())
    }

    pub(crate) fn add(&mut self, answers: Vec<v1::ProvenAnswer>) -> io::Result<()> {
        if let Some((_, file)) = &mut self.file {
            file.write_all(&encode(answers.iter()))?;
        }
        self.answers.extend(answers.into_iter().map(|answer| (answer.position, answer)));
        Ok(())
    }

    /// Removes the answers with a receipt that `is_void` accepts, and returns their number.
    pub(crate) fn discard(
        &mut self,
        is_void: impl Fn(&v1::StageReceipt) -> bool,
    ) -> io::Result<usize> {
        let before = self.answers.len();
        self.answers.retain(|_, answer| !answer.stages.iter().any(&is_void));
        // The file is closed first, because Windows may refuse to replace an open one.
        if let Some(path) = self.file.take().map(|(path, _)| path) {
            self.rewrite(&path)?;
        }
        Ok(before - self.answers.len())
    }

    /// Returns the answer of a sequence, which is that of its last stage.
    pub(crate) fn answer(&self, position: u32) -> Option<&v1::Answer> {
        self.answers.get(&position)?.stages.last()?.sealed.as_ref()?.answer.as_ref()
    }
}

fn next_record(mut bytes: &[u8]) -> Option<(v1::ProvenAnswer, &[u8])> {
    let length = prost::decode_length_delimiter(&mut bytes).ok()?;
    let (record, rest) = bytes.split_at_checked(length)?;
    // A file system may fill the end of a file with zeros after a crash, which decode as no stages.
    bounded::decode(record)
        .ok()
        .filter(|of: &v1::ProvenAnswer| !of.stages.is_empty())
        .map(|of| (of, rest))
}

pub(crate) fn encode<'a>(answers: impl Iterator<Item = &'a v1::ProvenAnswer>) -> Vec<u8> {
    answers.flat_map(|answer| answer.encode_length_delimited_to_vec()).collect()
}

/// Replaces a file atomically and durably, and returns it open at its end. An error names the file.
pub(crate) fn replace(path: &Path, bytes: &[u8]) -> io::Result<File> {
    Replacement::through(path, path.with_extension("part"), ORDINARY)
        .and_then(|replacement| replacement.commit_bytes(bytes, Survives::PowerLoss))
        .map_err(|error| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            io::Error::new(error.kind(), format!("{name}: {error}"))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_is_cut_anywhere_keeps_its_whole_records() {
        let answer = |position, task| {
            let stages = vec![v1::StageReceipt { task, ..Default::default() }];
            v1::ProvenAnswer { position, stages }
        };
        let records = [answer(4, 1), answer(0, 2), answer(4, 3)];
        let bytes = encode(records.iter());
        let ends = [1, 2, 3].map(|count| encode(records[..count].iter()).len());
        for length in 0..=bytes.len() {
            let whole = ends.iter().filter(|end| **end <= length).count();
            let expected = records[..whole].iter().map(|of| (of.position, of.clone())).collect();
            assert_eq!(Journal::read(&bytes[..length]).answers, expected, "{length}");
        }
        assert_eq!(Journal::read(&[&bytes[..], &[0; 9]].concat()).answers[&0], records[1]);
    }
}
