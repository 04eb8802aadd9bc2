//! Decides a dispute about a WASI task by running the task.

use crate::run::merge_listings;
use matrixai_model::WeightFile;
use matrixai_proto::{
    bounded, records,
    referee::Provenance,
    results::{TaskResult, reported_records},
    v1::{self, DisputeFinding, TaskRecord},
};
use matrixai_protocol::{reruns::REPLAYED_FUEL_MAX, verification::AnswerCommitment};
use matrixai_tasks::outcomes::TIMED_OUT;
use matrixai_tasks::wasm::WasmJob;
use std::io;

/// A function that returns an artifact, or `None` if it cannot be read.
type Source<'a> = dyn FnMut(Provenance, &[u8]) -> io::Result<Option<WeightFile>> + 'a;

/// The reason why a task cannot be replayed.
enum Obstacle {
    /// An input is missing or invalid, as it then is for every coordinator.
    Input,
    Host(io::Error),
}

impl From<io::Error> for Obstacle {
    fn from(error: io::Error) -> Self {
        Self::Host(error)
    }
}

/// Returns the finding on a task's claim.
pub(super) fn judge(
    job: &[u8],
    claim: &v1::TaskClaim,
    source: &mut Source<'_>,
) -> io::Result<DisputeFinding> {
    match compare(job, claim, source) {
        Ok(finding) => Ok(finding),
        Err(Obstacle::Input) => {
            Ok(DisputeFinding::undecided("An input of the task is missing or invalid."))
        }
        Err(Obstacle::Host(error)) => Err(error),
    }
}

fn compare(
    job: &[u8],
    claim: &v1::TaskClaim,
    source: &mut Source<'_>,
) -> Result<DisputeFinding, Obstacle> {
    let too_long =
        || DisputeFinding::undecided("The task needs more fuel than the coordinators replay.");
    let (task, report) = (u64::from(claim.task), claim.report.as_ref().ok_or(Obstacle::Input)?);
    let report = AnswerCommitment::try_from(report).map_err(|_| Obstacle::Input)?;
    let reported =
        reported_records(read(source, Provenance::Party, &report.evidence)?.bytes(), job, &report);
    let Some(defended) = reported.into_iter().flatten().find(|record| record.index == task) else {
        return Ok(DisputeFinding::decided(
            [true, false],
            "The task records do not match their report.",
        ));
    };
    // A buyer that challenges has no record, so it holds only that the defender's is false.
    let challenged = if claim.rerun.is_empty() {
        None
    } else {
        let records = read(source, Provenance::Party, &claim.rerun)?;
        let selected = records::select(records.bytes(), 1, |record| record.index == task);
        Some(selected.ok().and_then(|mut all| all.pop()).ok_or(Obstacle::Input)?)
    };
    let is_short = |record: &TaskRecord| record.fuel <= REPLAYED_FUEL_MAX;
    if !is_short(&defended) && challenged.as_ref().is_some_and(|record| !is_short(record)) {
        return Ok(too_long());
    }
    let Some(truth) = replay(claim, source)? else {
        return Ok(match [is_short(&defended), challenged.as_ref().is_some_and(is_short)] {
            [false, false] => too_long(),
            against => {
                DisputeFinding::decided(against, "The task needs more fuel than was claimed.")
            }
        });
    };
    let is_false =
        |record: &TaskRecord| TaskResult::of(record, true) != TaskResult::of(&truth, true);
    let against = [is_false(&defended), challenged.as_ref().map_or(!is_false(&defended), is_false)];
    Ok(DisputeFinding::decided(against, "The coordinators replayed the task."))
}

/// Runs the task, and returns its record unless it needs more than [`REPLAYED_FUEL_MAX`].
fn replay(claim: &v1::TaskClaim, source: &mut Source<'_>) -> Result<Option<TaskRecord>, Obstacle> {
    let mut bundle: v1::Bundle = decode(&read(source, Provenance::Job, &claim.bundle)?)?;
    let own_parts = bundle.files.as_ref().map(|pack| pack.parts.clone()).unwrap_or_default();
    let (mut manifests, mut roots, mut packed) =
        (Vec::<v1::ListingManifest>::new(), Vec::new(), Vec::new());
    for listing in &claim.listings {
        manifests.push(decode(&read(source, Provenance::Listing, &listing.manifest)?)?);
    }
    if !manifests.is_empty() {
        roots = merge_listings(&mut bundle, manifests.iter()).map_err(|_| Obstacle::Input)?;
    }
    WasmJob::memory_bytes(&bundle).map_err(|_| Obstacle::Input)?;
    for part in manifests.iter().flat_map(|of| &of.files).flat_map(|pack| &pack.parts) {
        packed.extend_from_slice(read_part(source, Provenance::Listing, part)?.bytes());
    }
    let listed_bytes = packed.len();
    for part in &own_parts {
        packed.extend_from_slice(read_part(source, Provenance::Job, part)?.bytes());
    }
    let fuel_max = &mut bundle.virtual_machine.as_mut().ok_or(Obstacle::Input)?.fuel_max;
    let is_cut = std::mem::replace(fuel_max, REPLAYED_FUEL_MAX.min(*fuel_max)) > REPLAYED_FUEL_MAX;
    let program = WasmJob::new(bundle, &packed, claim.tasks).map_err(|_| Obstacle::Input)?;
    let program = program.concealing(roots, &packed[..listed_bytes]);
    drop(packed);
    let task = u64::from(claim.task);
    let stands_for = line(source, &claim.indices, task)?.and_then(|index| index.parse().ok());
    let line = line(source, &claim.lines, stands_for.unwrap_or(task))?;
    let (record, _) =
        program.run(task, stands_for, line, &mut || true).map_err(io::Error::other)?;
    Ok(Some(record).filter(|record| !is_cut || record.end != TIMED_OUT))
}

/// Returns one line of an artifact, or `None` if the job has no such artifact.
fn line(source: &mut Source<'_>, hash: &[u8], index: u64) -> Result<Option<String>, Obstacle> {
    if hash.is_empty() {
        return Ok(None);
    }
    let text = read(source, Provenance::Job, hash)?;
    let line =
        str::from_utf8(text.bytes()).ok().and_then(|text| text.lines().nth(index.try_into().ok()?));
    Ok(Some(line.ok_or(Obstacle::Input)?.trim_end_matches('\r').to_owned()))
}

fn read(
    source: &mut Source<'_>,
    provenance: Provenance,
    hash: &[u8],
) -> Result<WeightFile, Obstacle> {
    source(provenance, hash)?.ok_or(Obstacle::Input)
}

fn read_part(
    source: &mut Source<'_>,
    provenance: Provenance,
    part: &v1::PackPart,
) -> Result<WeightFile, Obstacle> {
    let file = read(source, provenance, &part.sha256)?;
    if file.bytes().len() <= part.bytes as usize { Ok(file) } else { Err(Obstacle::Input) }
}

fn decode<M: bounded::Described>(file: &WeightFile) -> Result<M, Obstacle> {
    bounded::decode(file.bytes()).map_err(|_| Obstacle::Input)
}
