//! The receipt of a job in the virtual machine: a directory with everything that a replay needs.
//!
//! ```text
//! results/INDEX/{stdout, stderr, files/…}   the results of each task
//! proof/artifacts/HASH                      the bundle, the module, the inputs and the task records
//! proof/job.pb, …                           the ledger's record, signed by the coordinators
//! ```

use matrixai_client::{
    Client, Error, Result,
    array::task_index,
    disputes::{Challenge, SearchRank, is_defender},
    proof::{
        CheckFinding, RecordKind, ReplayDepth, SignedRecord, TrustAnchor, Verification, disputable,
        result_paths, unproven,
    },
};
use matrixai_proto::{
    bounded, envelope, records,
    results::{ResultPart, TaskResult},
    v1::{self, open_dispute::Claim},
};
use matrixai_protocol::{
    ARTIFACT_BYTES_MAX,
    array::{CHUNKS_MAX, is_contained_path},
    philox::Draw,
    sha256,
};
use matrixai_tasks::wasm::WasmJob;
use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

const ARTIFACTS: &str = "proof/artifacts";
const RESULTS: &str = "results";
/// The number of tasks that are replayed by default.
const REPLAYED_DEFAULT: u64 = 16;

/// A directory that holds a receipt, or is about to.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WasmReceipt<'a>(pub(crate) &'a Path);

impl WasmReceipt<'_> {
    /// Returns whether the directory holds such a receipt.
    pub(crate) fn exists(self) -> bool {
        self.0.join(ARTIFACTS).is_dir()
    }

    /// Downloads the receipt of a closed job, and returns the number of its finished tasks.
    pub(crate) async fn save(self, client: &Client, job: &[u8]) -> Result<usize> {
        if client.job(job).await?.encryption().is_some() {
            return Err(Error::refused(
                "an encrypted program has no receipt, because nobody else could replay it",
            )
            .named("no_proof"));
        }
        let signed = SignedRecord::collect_for_proof(client, job, RecordKind::Inference).await?;
        let record: v1::InferenceRecord = signed.job()?;
        let earlier = SignedRecord::read(self.0, RecordKind::Inference)
            .and_then(|of| of.job::<v1::InferenceRecord>());
        let is_in_use = ["proof", RESULTS].iter().any(|name| self.0.join(name).exists());
        if is_in_use && !earlier.is_ok_and(|earlier| earlier.job == job) {
            let name = self.0.display();
            return Err(Error::usage(format!(
                "{name} holds other results: choose another directory"
            )));
        }
        let artifacts = self.0.join(ARTIFACTS);
        fs::create_dir_all(&artifacts)
            .map_err(|error| Error::local("create the receipt", error))?;
        signed.write(self.0)?;
        self.write(&artifact_path(&record.bundle), &client.download_part(&record.bundle).await?)?;
        let parts = self.bundle(&record)?.files.unwrap_or_default().parts;
        let hashes = parts.iter().map(|part| &part.sha256).chain([&record.lines, &record.indices]);
        let hashes: BTreeSet<_> =
            hashes.chain(record.reports.iter().map(|of| &of.evidence)).collect();
        for hash in hashes.into_iter().filter(|hash| !hash.is_empty()) {
            self.write(&artifact_path(hash), &client.download_part(hash).await?)?;
        }
        let mut tasks = 0;
        for report in &record.reports {
            for task in self.tasks(&record, report)? {
                tasks += 1;
                for (path, part) in result_files(self.0, &task)? {
                    match part.artifacts.first() {
                        Some(hash) => self.write(&path, &client.download_part(hash).await?)?,
                        None => self.write(&path, part.inline)?,
                    }
                }
            }
        }
        Ok(tasks)
    }

    /// Verifies the receipt without a cluster. The findings are returned even if it does not hold.
    pub(crate) fn verify(
        self,
        anchor: &TrustAnchor,
        depth: ReplayDepth,
    ) -> (Verification, Result<()>) {
        let mut found = Verification::default();
        let verdict = self.check(anchor, depth, &mut found);
        (Verification { holds: verdict.is_ok(), ..found }, verdict)
    }

    fn check(
        self,
        anchor: &TrustAnchor,
        depth: ReplayDepth,
        found: &mut Verification,
    ) -> Result<()> {
        let finding = |check, text: String| CheckFinding { check, text };
        let signed = SignedRecord::read(self.0, RecordKind::Inference)?;
        found.cluster_id = Some(hex::encode(signed.cluster_id()));
        found.confirmed.push(finding("signatures", signed.check(anchor)?));
        let record: v1::InferenceRecord = signed.job()?;
        found.job = Some(hex::encode(&record.job));
        let (program, [lines, indices]) =
            (self.program(&record)?, [&record.lines, &record.indices].map(|of| self.lines(of)));
        let (lines, indices) = (lines?, indices?);
        let text = format!(
            "the module {} and its inputs match the ledger's hashes",
            hex::encode(program.module_hash())
        );
        found.confirmed.push(finding("inputs", text));

        let finished: u64 = record.reports.iter().map(|report| u64::from(report.count)).sum();
        let replayed = sample(finished, depth)?;
        let (mut paths, mut fuel, mut position) = (BTreeSet::new(), 0u64, 0);
        for report in &record.reports {
            for task in self.tasks(&record, report)? {
                for (path, part) in result_files(self.0, &task)? {
                    if !part.has_contents(&self.read(&path)?) {
                        return Err(unproven(format!(
                            "`{}` differs from its machine's record",
                            path.display()
                        )));
                    }
                    paths.insert(path);
                }
                if replayed.contains(&position) {
                    replay(&program, &task, &lines, &indices).map_err(|error| {
                        match error.name() {
                            "unproven" => disputable(error, self.0, &["--all"]),
                            _ => error,
                        }
                    })?;
                }
                (fuel, position) = (fuel.saturating_add(task.fuel), position + 1);
            }
        }
        self.check_no_others(Path::new(RESULTS), &paths)?;
        let text = format!(
            "{finished} of {} tasks have finished with these results and {fuel} fuel",
            record.tasks
        );
        found.confirmed.push(finding("results", text));
        let (count, rest) = (replayed.len(), finished - replayed.len() as u64);
        found.confirmed.extend((count > 0).then(|| {
            finding("replay", format!("{count} of them gave the same output, fuel and memory here"))
        }));
        found.unchecked.extend(
            (rest > 0)
                .then(|| finding("replay", format!("{rest} of the tasks; --all replays them"))),
        );
        if anchor.cluster_id.is_none() && anchor.coordinators.is_empty() {
            let text = "whether this is the cluster that you trust; --cluster-id checks that";
            found.unchecked.push(finding("cluster", text.to_owned()));
        }
        Ok(())
    }

    /// Replays tasks as [`WasmReceipt::verify`] does, and returns the first whose result differs.
    /// The buyer's `earlier` challenges decide the order, as [`SearchRank`] describes.
    pub(crate) fn find_difference(
        self,
        depth: ReplayDepth,
        earlier: &[v1::Dispute],
    ) -> Result<Option<Challenge>> {
        let record: v1::InferenceRecord =
            SignedRecord::read(self.0, RecordKind::Inference)?.job()?;
        let (program, lines, indices) =
            (self.program(&record)?, self.lines(&record.lines)?, self.lines(&record.indices)?);
        let replayed =
            sample(record.reports.iter().map(|report| u64::from(report.count)).sum(), depth)?;
        let rank_of = |prover: &[u8], task: u32, position: u64| {
            let of_its_machine = (earlier.iter())
                .filter(|dispute| dispute.job == record.job && is_defender(dispute, prover));
            SearchRank::of(of_its_machine, replayed.contains(&position), |dispute| {
                let claim = dispute.case.as_ref().and_then(|case| case.claim.as_ref());
                matches!(claim, Some(v1::dispute_case::Claim::Task(of)) if of.task == task)
            })
        };
        for rank in SearchRank::ALL {
            let mut positions = 0u64..;
            for report in &record.reports {
                let tasks = self.tasks(&record, report)?;
                for (task, position) in tasks.into_iter().zip(&mut positions) {
                    let index = task.index as u32;
                    if rank_of(&report.prover[..], index, position) != Some(rank) {
                        continue;
                    }
                    match replay(&program, &task, &lines, &indices) {
                        Err(error) if error.name() == "unproven" => {
                            return Ok(Some(Challenge {
                                job: record.job[..].try_into().map_err(unproven)?,
                                result: Claim::Task(index),
                                inputs: Default::default(),
                                uploads: Vec::new(),
                            }));
                        }
                        outcome => outcome?,
                    }
                }
            }
        }
        Ok(None)
    }

    /// Refuses files among the results that no task has produced.
    fn check_no_others(self, directory: &Path, expected: &BTreeSet<PathBuf>) -> Result<()> {
        for entry in fs::read_dir(self.0.join(directory)).into_iter().flatten().flatten() {
            let path = directory.join(entry.file_name());
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                self.check_no_others(&path, expected)?;
            } else if !expected.contains(&path) {
                return Err(unproven(format!("no task has produced {path:?}")));
            }
        }
        Ok(())
    }

    fn bundle(self, record: &v1::InferenceRecord) -> Result<v1::Bundle> {
        bounded::decode(&self.artifact(&record.bundle)?).map_err(unproven)
    }

    fn program(self, record: &v1::InferenceRecord) -> Result<WasmJob> {
        let (bundle, mut packed) = (self.bundle(record)?, Vec::new());
        WasmJob::memory_bytes(&bundle).map_err(unproven)?;
        for part in bundle.files.iter().flat_map(|pack| &pack.parts) {
            packed.extend(self.artifact(&part.sha256)?.into_iter().take(part.bytes as usize));
        }
        WasmJob::new(bundle, &packed, record.tasks).map_err(unproven)
    }

    fn lines(self, hash: &[u8]) -> Result<Vec<String>> {
        let bytes = if hash.is_empty() { Vec::new() } else { self.artifact(hash)? };
        let text = String::from_utf8(bytes).map_err(unproven)?;
        Ok(text.lines().map(|line| line.trim_end_matches('\r').to_owned()).collect())
    }

    fn tasks(
        self,
        record: &v1::InferenceRecord,
        report: &v1::AnswerCommitment,
    ) -> Result<Vec<v1::TaskRecord>> {
        let range = v1::ArrayReport {
            first: report.first.into(),
            tasks: report.count.into(),
            ..Default::default()
        };
        let tasks = records::of_report(&self.artifact(&report.evidence)?, &record.job, &range)
            .map_err(unproven)?;
        if tasks.len() as u64 != range.tasks {
            return Err(unproven(format!("the report from task {} lacks records", report.first)));
        }
        Ok(tasks)
    }

    fn artifact(self, hash: &[u8]) -> Result<Vec<u8>> {
        let path = artifact_path(hash);
        let bytes = Some(self.read(&path)?).filter(|bytes| sha256(&[bytes]) == hash);
        bytes.ok_or_else(|| unproven(format!("`{}` does not match its hash", path.display())))
    }

    fn read(self, path: &Path) -> Result<Vec<u8>> {
        let (whole, name) = (self.0.join(path), path.display());
        if !fs::metadata(&whole).is_ok_and(|of| of.is_file() && of.len() <= ARTIFACT_BYTES_MAX) {
            return Err(unproven(format!("`{name}` is missing or too large")));
        }
        fs::read(whole).map_err(|error| unproven(format!("`{name}` cannot be read: {error}")))
    }

    fn write(self, path: &Path, bytes: &[u8]) -> Result<()> {
        let path = self.0.join(path);
        let written = fs::create_dir_all(path.parent().unwrap_or(self.0))
            .and_then(|()| fs::write(&path, bytes));
        written.map_err(|error| Error::local(&format!("write {}", path.display()), error))
    }
}

/// Draws the positions of the finished tasks to replay. The receipt's author cannot predict them.
fn sample(finished: u64, depth: ReplayDepth) -> Result<BTreeSet<u64>> {
    if finished > CHUNKS_MAX {
        return Err(unproven("the record has more tasks than a verified program may have"));
    }
    let count = match depth {
        ReplayDepth::Nothing => 0,
        ReplayDepth::Challenged => finished.min(REPLAYED_DEFAULT),
        ReplayDepth::Everything => return Ok((0..finished).collect()),
    };
    let seed = envelope::random().map_err(|error| Error::local("draw a sample", error))?;
    Ok(Draw::new(&seed, 0).draw_distinct(finished, count as usize).into_iter().collect())
}

fn replay(
    program: &WasmJob,
    task: &v1::TaskRecord,
    lines: &[String],
    indices: &[String],
) -> Result<()> {
    let stands_for = indices.get(task.index as usize).and_then(|index| index.parse().ok());
    let line = lines.get(stands_for.unwrap_or(task.index) as usize).cloned();
    let replayed = program.run(task.index, stands_for, line, &mut || true);
    let (replayed, _) = replayed.map_err(|error| Error::local("replay a task", error))?;
    if TaskResult::of(&replayed, true) == TaskResult::of(task, true) {
        Ok(())
    } else {
        Err(unproven(format!("task {} has another result when it is replayed", task_index(task))))
    }
}

/// Returns the saved outputs of a task with their paths in the receipt.
fn result_files<'a>(
    receipt: &Path,
    task: &'a v1::TaskRecord,
) -> Result<Vec<(PathBuf, ResultPart<'a>)>> {
    let mut files: Vec<&v1::OutputFile> = task.outputs.iter().collect();
    files.sort_by_key(|file| &file.path);
    if files.iter().any(|file| file.problem.is_empty() && !is_contained_path(&file.path)) {
        return Err(unproven("a machine's record has a path outside its directory"));
    }
    let files =
        files.into_iter().map(|of| of.problem.is_empty().then(|| format!("files/{}", of.path)));
    let names = ["stdout", "stderr"].map(|name| Some(name.to_owned())).into_iter().chain(files);
    let directory = Path::new(RESULTS).join(task_index(task).to_string());
    let parts = names.zip(TaskResult::of(task, true).parts);
    let (names, parts): (Vec<_>, Vec<_>) =
        parts.filter_map(|(name, part)| Some((name?, part))).unzip();
    let names = result_paths(&receipt.join(&directory), &names);
    Ok(names.iter().map(|name| directory.join(name)).zip(parts).collect())
}

fn artifact_path(hash: &[u8]) -> PathBuf {
    Path::new(ARTIFACTS).join(hex::encode(hash))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    /// A module with one page of memory and an empty `_start`.
    const EMPTY: &[u8] = b"\0asm\x01\0\0\0\x01\x04\x01\x60\0\0\x03\x02\x01\0\x05\x03\x01\0\x01\
        \x07\x13\x02\x06memory\x02\0\x06_start\0\0\x0a\x04\x01\x02\0\x0b";

    #[test]
    fn a_replay_contradicts_a_false_record_that_no_check_had_sampled() {
        let files =
            vec![v1::PackedFile { path: "m".into(), bytes: EMPTY.len() as u64, executable: false }];
        let bundle = v1::Bundle {
            argv: vec!["m".into()],
            files: Some(v1::Pack { files, ..Default::default() }),
            virtual_machine: Some(v1::VirtualMachine {
                version: 1,
                seed: 0,
                fuel_max: 1 << 30,
                memory_bytes: 1 << 20,
            }),
            ..Default::default()
        };
        let program = WasmJob::new(bundle, EMPTY, 1).unwrap();
        let (honest, _) = program.run(0, None, None, &mut || true).unwrap();
        replay(&program, &honest, &[], &[]).unwrap();
        for forged in [
            v1::TaskRecord { fuel: honest.fuel + 1, ..honest.clone() },
            v1::TaskRecord { stdout: b"4".into(), stdout_bytes: 1, ..honest.clone() },
        ] {
            assert_eq!(replay(&program, &forged, &[], &[]).unwrap_err().name(), "unproven");
        }
    }
}
