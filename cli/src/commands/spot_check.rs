//! `job verify` for array jobs: reruns a random sample of tasks on other machines and compares the
//! results.

use super::{CliContext, array::confirm_and_submit, progress::watch_progress};
use crate::output;
use matrixai_client::{
    Client, Error, ErrorKind, JobState, Result, array::task_index, ask, format::short_id,
};
use matrixai_proto::{envelope, v1};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// The deadline of a check job, so that it ends after an hour if no other machine has capacity.
const WITHIN_S: u32 = 3_600;
/// The end state given to a task whose machine left no record of it.
const UNRECORDED: &str = "unrecorded";

/// A sampled task, with the records of its original run and its rerun.
struct SampledTask {
    original: v1::TaskRecord,
    rerun: Option<v1::TaskRecord>,
}

/// Checks an array job by rerunning a sample of its tasks. Fails with exit status 1 if any result
/// differs.
pub(super) async fn verify(context: &CliContext, job: &v1::Job, sample: u32) -> Result<()> {
    let (client, signer) = (context.client().await?, context.signer()?);
    let array = job.array.clone().unwrap_or_default();
    if JobState::of(job).is_open() || array.gang {
        let reason = if array.gang {
            "the tasks of a gang job cannot be rerun individually"
        } else {
            "the job still runs"
        };
        return Err(Error::usage(format!("{reason}: there is nothing to compare")));
    }
    let account = client.own_account(&signer).await?;
    client.check_repeatable(job, &account).await?;
    let mut by_machine: BTreeMap<Vec<u8>, Vec<SampledTask>> = BTreeMap::new();
    for first in sample_tasks(&client, &job.id, array.tasks, sample).await? {
        by_machine
            .entry(first.machine.clone())
            .or_default()
            .push(SampledTask { original: first, rerun: None });
    }
    if by_machine.is_empty() {
        return Err(Error::refused("none of the sampled tasks has a reported result"));
    }
    let machines = client.list_machines().await?;
    let mut arrays = Vec::new();
    for (machine, sampled) in &by_machine {
        let foreign =
            machines.iter().find(|row| row.id == *machine).filter(|row| row.owner != job.owner);
        // Exclude all machines of the same third-party owner or pool, because they could collude.
        let others = match foreign {
            Some(row) if row.pool.is_empty() => format!("owner != \"{}\"", hex::encode(&row.owner)),
            Some(row) => format!(
                "owner != \"{}\" && (!defined(pool) || pool != {:?})",
                hex::encode(&row.owner),
                row.pool
            ),
            None => format!("machine != \"{}\"", hex::encode(machine)),
        };
        let indices = sampled.iter().map(|sampled| sampled.original.index).collect();
        let name = format!("check of {}", short_id(&job.id));
        let mut part = client.prepare_subset(&job.id, name, array.clone(), indices).await?;
        let original_query = std::mem::take(&mut part.command.query);
        part.command.query = if original_query.is_empty() {
            others
        } else {
            format!("({original_query}) && {others}")
        };
        (part.command.within_s, part.command.stop_after_fails) = (WITHIN_S, 0);
        if client
            .preview_placement(&account, vec![part.command.clone()])
            .await?
            .iter()
            .all(|plan| plan.fit == 0)
        {
            let machine = short_id(machine);
            return Err(Error::refused(format!(
                "nobody can check machine {machine}: you have no other machine that could run its \
                 tasks now. Rent one (`order place`), or use a borrowed one (`machine borrow`)"
            )));
        }
        arrays.push(part);
    }
    // The checks rent nothing, but those of a listed application cost royalties.
    let (_, checks) = confirm_and_submit(&client, &signer, arrays, false).await?;
    output::hint("Other machines are rerunning a sample of the tasks. Ctrl-C only stops waiting.");
    for (check, sampled) in checks.iter().zip(by_machine.values_mut()) {
        watch_progress(&client, check).await?;
        let mut pages = client.task_records(check);
        while let Some(records) = pages.next_page().await? {
            for record in records {
                let same = |sampled: &&mut SampledTask| {
                    task_index(&sampled.original) == task_index(&record)
                };
                if let Some(sampled) = sampled.iter_mut().find(same) {
                    sampled.rerun = Some(record);
                }
            }
        }
    }
    show(context, &by_machine.into_values().flatten().collect::<Vec<_>>())
}

/// Samples tasks at random and fetches their records. A task that was reported without a record is
/// marked `UNRECORDED`, since its machine has not shown that it ran.
async fn sample_tasks(
    client: &Client,
    job: &[u8],
    tasks: u64,
    sample: u32,
) -> Result<Vec<v1::TaskRecord>> {
    let mut sampled: BTreeMap<u64, v1::TaskRecord> = BTreeMap::new();
    for index in sample_indices(tasks, sample.into())? {
        let request = v1::ListReportsRequest { job: job.to_vec(), from: index, limit: 1 };
        let reports = ask!(client, jobs_client::JobsClient.list_reports, request.clone())?.reports;
        // The task has no result if the next report starts after it or its chunk is incomplete.
        let has = |report: &&v1::ArrayReport| report.first <= index && report.done == 0;
        let Some(report) = reports.first().filter(has) else { continue };
        let records = match client.report_records(job, report).await {
            Err(error) if error.kind() == ErrorKind::Refused => Vec::new(),
            records => records?,
        };
        let unrecorded = || v1::TaskRecord {
            index,
            end: UNRECORDED.to_owned(),
            machine: report.machine.clone(),
            ..v1::TaskRecord::default()
        };
        sampled.insert(
            index,
            records.into_iter().find(|task| task.index == index).unwrap_or_else(unrecorded),
        );
    }
    Ok(sampled.into_values().collect())
}

/// Samples `sample` distinct indices below `tasks`, or all of them if there are no more.
fn sample_indices(tasks: u64, sample: u64) -> Result<BTreeSet<u64>> {
    if tasks <= sample {
        return Ok((0..tasks).collect());
    }
    let mut indices = BTreeSet::new();
    while (indices.len() as u64) < sample {
        let random_bytes: [u8; 8] =
            envelope::random().map_err(|error| Error::local("sample a task", error))?;
        indices.insert(u64::from_le_bytes(random_bytes) % tasks);
    }
    Ok(indices)
}

/// Describes the first difference between two runs of a task, if there is one.
fn difference(first: &v1::TaskRecord, again: &v1::TaskRecord) -> Option<String> {
    if (&first.end, first.code) != (&again.end, again.code) {
        return Some(format!("{} {} and {} {}", first.end, first.code, again.end, again.code));
    }
    let all = |task: &v1::TaskRecord| task.all_stdout.as_ref().map(|all| all.sha256.clone());
    if (first.stdout_bytes, &first.stdout, all(first))
        != (again.stdout_bytes, &again.stdout, all(again))
    {
        return Some("standard output".to_owned());
    }
    let file = |file: &v1::OutputFile| {
        (file.path.clone(), file.sha256.clone(), file.problem.is_empty(), file.target.clone())
    };
    let mut pairs = first.outputs.iter().zip(&again.outputs);
    pairs.find(|(first, again)| file(first) != file(again)).map(|(first, _)| first.path.clone())
}

fn show(context: &CliContext, sampled: &[SampledTask]) -> Result<()> {
    let differs = |sampled: &SampledTask| match &sampled.rerun {
        Some(again) => difference(&sampled.original, again),
        None => Some("no other machine has run it".to_owned()),
    };
    let by = |sampled: &SampledTask| {
        sampled.rerun.as_ref().map(|again| again.machine.clone()).unwrap_or_default()
    };
    let values: Vec<Value> = sampled
        .iter()
        .map(|sampled| {
            json!({
                "task": task_index(&sampled.original), "machine": hex::encode(&sampled.original.machine), "checked_by": hex::encode(by(sampled)),
                "differs": differs(sampled),
            })
        })
        .collect();
    let mismatches = sampled.iter().filter(|sampled| differs(sampled).is_some()).count();
    let verdict = if mismatches == 0 {
        Ok(())
    } else {
        let reason = "either the program is not deterministic, or a machine did not really run it";
        let all = sampled.len();
        Err(Error::refused(format!(
            "{mismatches} of {all} tasks gave a different result: {reason}"
        ))
        .named("differs"))
    };
    context.print_result(json!({ "equal": mismatches == 0, "tasks": values }), verdict, || {
        let row = |sampled: &SampledTask| {
            let (machine, by) = (short_id(&sampled.original.machine), short_id(&by(sampled)));
            let differs = differs(sampled).unwrap_or_else(|| "equal".to_owned());
            vec![task_index(&sampled.original).to_string(), machine, by, differs]
        };
        output::table(
            &["task", "machine", "checked by", ""],
            &sampled.iter().map(row).collect::<Vec<_>>(),
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[allow(clippy::unwrap_used)]
    fn the_sample_has_the_requested_size() {
        assert_eq!(sample_indices(100, 99).unwrap().len(), 99);
        assert_eq!(sample_indices(3, 8).unwrap().into_iter().collect::<Vec<_>>(), [0, 1, 2]);
    }

    #[test]
    fn runs_are_compared_by_exit_status_and_outputs() {
        let file = |sha256: u8| v1::OutputFile {
            path: "a".to_owned(),
            sha256: vec![sha256],
            ..v1::OutputFile::default()
        };
        let task = |code, stdout: &str, hash| v1::TaskRecord {
            end: "exited".to_owned(),
            code,
            stdout: stdout.into(),
            stdout_bytes: stdout.len() as u64,
            outputs: vec![file(hash)],
            // Run times differ between machines and must be ignored.
            ran_us: stdout.len() as u64 + u64::from(hash),
            ..v1::TaskRecord::default()
        };
        let first = task(0, "x", 1);
        let differs = |again| difference(&first, &again);
        assert_eq!(differs(v1::TaskRecord { ran_us: 9, ..first.clone() }), None);
        assert_eq!(differs(task(1, "x", 1)).as_deref(), Some("exited 0 and exited 1"));
        assert_eq!(differs(task(0, "y", 1)).as_deref(), Some("standard output"));
        assert_eq!(differs(task(0, "x", 2)).as_deref(), Some("a"));
    }
}
