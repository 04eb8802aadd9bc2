//! The part of a task record on which honest machines must agree in a verified program.

use crate::{
    records,
    v1::{ArrayReport, OutputFile, TaskRecord},
};
use matrixai_protocol::{Hash, Sha256};
use matrixai_protocol::{
    reruns::{ReportedFuel, claims_hash},
    sha256,
    verification::AnswerCommitment,
};

/// The result of a task, without its times and other details of the machine.
#[derive(Debug, PartialEq, Eq)]
pub struct TaskResult<'a> {
    /// Everything that must be equal, whatever the tolerance.
    pub shape: ResultShape<'a>,
    /// The printed output, and then the output files in order of path.
    pub parts: Vec<ResultPart<'a>>,
}

/// The way in which a task ended, and the list of its files.
#[derive(Debug, PartialEq, Eq)]
pub struct ResultShape<'a> {
    end: (&'a str, i32),
    stands_for: Option<u64>,
    fuel: u64,
    memory_hash: &'a [u8],
    /// The path, kind and link target of each file, and whether it is executable and was saved.
    files: Vec<([&'a str; 3], [bool; 2])>,
}

/// One output stream or file, as its record describes it.
#[derive(Debug, PartialEq, Eq)]
pub struct ResultPart<'a> {
    /// The contents, or their beginning if they are also in artifacts.
    pub inline: &'a [u8],
    /// The hashes of the artifacts that hold the contents.
    pub artifacts: Vec<&'a [u8]>,
    bytes: u64,
    offset: u64,
    /// The inline data, the size and the hash in the output's entry, if it has a saved one.
    saved: Option<(&'a [u8], u64, &'a [u8])>,
}

impl<'a> TaskResult<'a> {
    /// Extracts the result from a record. Standard error counts only with `with_stderr`, because
    /// ordinary programs print times and progress there.
    pub fn of(record: &'a TaskRecord, with_stderr: bool) -> Self {
        let mut files: Vec<&OutputFile> = record.outputs.iter().collect();
        files.sort_by_key(|file| &file.path);
        let stdout =
            (&record.stdout, record.stdout_bytes, record.stdout_from, record.all_stdout.as_ref());
        let stderr =
            (&record.stderr, record.stderr_bytes, record.stderr_from, record.all_stderr.as_ref());
        let outputs = files.iter().map(|file| (&file.data, file.bytes, 0, Some(*file)));
        let all = [stdout].into_iter().chain(with_stderr.then_some(stderr)).chain(outputs);
        let parts = all.map(|(inline, bytes, offset, file)| {
            let file = file.filter(|file| file.problem.is_empty());
            let saved = file.map(|file| (&file.data[..], file.bytes, &file.sha256[..]));
            ResultPart {
                inline,
                artifacts: file.map(artifacts).unwrap_or_default(),
                bytes,
                offset,
                saved,
            }
        });
        let entries = files.iter().map(|&file| {
            ([&*file.path, &*file.kind, &*file.target], [file.executable, file.problem.is_empty()])
        });
        let shape = ResultShape {
            end: (&record.end, record.code),
            stands_for: record.stands_for,
            fuel: record.fuel,
            memory_hash: &record.memory_hash,
            files: entries.collect(),
        };
        Self { shape, parts: parts.collect() }
    }

    /// Returns a hash that two results share exactly if they are equal.
    pub fn digest(&self) -> Hash {
        let mut hasher = Sha256::new();
        let mut add = |bytes: &[u8]| {
            hasher.update(&(bytes.len() as u64).to_le_bytes());
            hasher.update(bytes);
        };
        let ResultShape { end: (end, code), stands_for, fuel, memory_hash, files } = &self.shape;
        let index = Vec::from_iter(stands_for.iter().flat_map(|index| index.to_le_bytes()));
        let counts = [*fuel, files.len() as u64, self.parts.len() as u64].map(u64::to_le_bytes);
        [end.as_bytes(), &code.to_le_bytes(), &index, memory_hash, counts.as_flattened()]
            .into_iter()
            .for_each(&mut add);
        for (texts, flags) in files {
            texts.iter().for_each(|text| add(text.as_bytes()));
            add(&flags.map(u8::from));
        }
        for ResultPart { inline, artifacts, bytes, offset, saved } in &self.parts {
            let (data, saved_bytes, hash) = saved.unwrap_or_default();
            let numbers =
                [*bytes, *offset, saved.is_some().into(), saved_bytes, artifacts.len() as u64]
                    .map(u64::to_le_bytes);
            [numbers.as_flattened(), inline, data, hash]
                .into_iter()
                .chain(artifacts.iter().copied())
                .for_each(&mut add);
        }
        hasher.finish()
    }

    /// Returns the hashes of all artifacts to which the result refers.
    pub fn artifacts(self) -> Vec<&'a [u8]> {
        self.parts.into_iter().flat_map(|part| part.artifacts).collect()
    }
}

impl ResultPart<'_> {
    /// Returns whether everything that the record says about this output fits these contents.
    pub fn has_contents(&self, contents: &[u8]) -> bool {
        (self.offset, self.bytes) == (0, contents.len() as u64)
            && contents.starts_with(self.inline)
            && self.saved.is_none_or(|(data, bytes, hash)| {
                contents.starts_with(data) && bytes == self.bytes && hash == sha256(&[contents])
            })
    }
}

fn artifacts(file: &OutputFile) -> Vec<&[u8]> {
    if !file.parts.is_empty() {
        file.parts.iter().map(Vec::as_slice).collect()
    } else if file.data.is_empty() && file.bytes > 0 {
        vec![&file.sha256]
    } else {
        Vec::new()
    }
}

/// Returns the records of a verified program's report in order of task. Returns `None` unless there
/// is one for each task, and their failures and fuel are those that the report claimed.
pub fn reported_records(
    bytes: &[u8],
    job: &[u8],
    report: &AnswerCommitment,
) -> Option<Vec<TaskRecord>> {
    let (first, tasks, machine) = (report.first.into(), report.count.into(), report.prover.into());
    let range = ArrayReport { first, tasks, machine, ..ArrayReport::default() };
    let mut records = records::of_report(bytes, job, &range).ok()?;
    records.sort_unstable_by_key(|record| record.index);
    let failed = records.iter().filter(|of| (of.end.as_str(), of.code) != ("exited", 0)).count();
    let fuel = ReportedFuel::of((report.first..).zip(records.iter().map(|of| of.fuel)));
    let claims = claims_hash(&report.evidence, report.first, failed as u64, &fuel);
    (records.len() as u64 == tasks && claims == report.root).then_some(records)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1::TaskRecords;
    use prost::Message as _;

    fn record(index: u64) -> TaskRecord {
        let outputs = vec![OutputFile {
            path: "a".into(),
            bytes: 9,
            sha256: vec![1; 32],
            ..Default::default()
        }];
        TaskRecord { index, end: "exited".into(), fuel: 5, outputs, ..Default::default() }
    }

    #[test]
    fn everything_that_the_buyer_receives_is_compared() {
        let changes: [fn(&mut TaskRecord); 9] = [
            |of| of.code = 1,
            |of| of.fuel += 1,
            |of| of.stands_for = Some(1),
            |of| of.stdout.push(0),
            |of| of.all_stdout = of.outputs.first().cloned(),
            |of| of.outputs[0].path.push('x'),
            |of| of.outputs[0].data.push(0),
            |of| of.outputs[0].parts.push(vec![2; 32]),
            |of| of.outputs[0].problem.push('x'),
        ];
        let honest = record(0);
        for change in changes {
            let mut forged = honest.clone();
            change(&mut forged);
            assert_ne!(TaskResult::of(&forged, false), TaskResult::of(&honest, false));
        }
        let slower = TaskRecord { ran_us: 9, stderr: b"9 s".into(), ..honest.clone() };
        assert_eq!(TaskResult::of(&slower, false), TaskResult::of(&honest, false));
        assert_ne!(TaskResult::of(&slower, true), TaskResult::of(&honest, true));
    }

    #[test]
    fn a_report_must_match_its_records() {
        let bytes = TaskRecords { tasks: vec![record(4), record(3)] }.encode_to_vec();
        let matches = |count, failed, total| {
            let root =
                claims_hash(&[0; 32], 3, failed, &ReportedFuel { total, peak_task: 3, peak: 5 });
            let report =
                AnswerCommitment { prover: [1; 20], first: 3, count, root, evidence: [0; 32] };
            reported_records(&bytes, b"job", &report).is_some()
        };
        assert!(matches(2, 0, 10));
        assert!(!matches(3, 0, 10) && !matches(2, 1, 10) && !matches(2, 0, 11));
    }
}
