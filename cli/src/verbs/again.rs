//! `job verify` of programs: a few tasks, drawn by chance, run once more on machines of others, and what comes of them is compared.

use super::{Desk, array, bundle, lists, own_account, plan, progress::watched, records, retry};
use crate::{
    client::{Client, ask},
    error::{CliError, Code, Result},
    follow::is_open,
    output,
};
use matrixai_proto::{envelope, v1};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// Nobody else may have room for them: then the check ends after an hour.
const WITHIN_S: u32 = 3_600;
/// How a task ended of which its machine has left no record.
const UNRECORDED: &str = "unrecorded";

/// A task that is run again.
struct Drawn {
    first: v1::TaskRecord,
    again: Option<v1::TaskRecord>,
}

/// Checks a job of programs by a sample of its tasks; ends the program with status 1 when one comes out differently.
pub(super) async fn verify(desk: &Desk, job: &v1::Job, sample: u32) -> Result<()> {
    let (client, signer) = (desk.client().await?, desk.signer()?);
    let array = job.array.clone().unwrap_or_default();
    if is_open(job) || array.gang {
        let why = if array.gang { "a gang's tasks cannot run by themselves" } else { "the job still runs" };
        return Err(CliError::usage(format!("{why}: there is nothing to compare")));
    }
    let account = own_account(&client, &signer).await?;
    bundle::check_repeatable(&client, job, &account).await?;
    let mut by_machine: BTreeMap<Vec<u8>, Vec<Drawn>> = BTreeMap::new();
    for first in draw(&client, &job.id, array.tasks, sample).await? {
        by_machine.entry(first.machine.clone()).or_default().push(Drawn { first, again: None });
    }
    if by_machine.is_empty() {
        return Err(CliError::refused("none of the tasks that were drawn has been reported"));
    }
    let machines = lists::machines(&client).await?;
    let mut arrays = Vec::new();
    for (machine, drawn) in &by_machine {
        let owner = machines.iter().find(|row| row.id == *machine).map(|row| &row.owner).filter(|of| **of != job.owner);
        // All machines of a stranger are one to him.
        let others = match owner {
            Some(owner) => format!("owner != \"{}\"", hex::encode(owner)),
            None => format!("machine != \"{}\"", hex::encode(machine)),
        };
        let places = drawn.iter().map(|drawn| drawn.first.index).collect();
        let name = format!("check of {}", output::short(&job.id));
        let mut part = retry::part(&client, &job.id, name, array.clone(), places).await?;
        let asked = std::mem::take(&mut part.command.query);
        part.command.query = if asked.is_empty() { others } else { format!("({asked}) && {others}") };
        (part.command.within_s, part.command.stop_after_fails) = (WITHIN_S, 0);
        if plan::would(&client, &account, vec![part.command.clone()]).await?.iter().all(|plan| plan.fit == 0) {
            let machine = output::short(machine);
            return Err(CliError::refused(format!(
                "nobody can check machine {machine}: you have no other machine now that could run its tasks. Rent one \
                 (`order place`), or use what somebody lends you (`machine borrow`)"
            )));
        }
        arrays.push(part);
    }
    let outcomes = array::hand_in(&client, &signer, &mut arrays).await?;
    output::hint("Others run a few of its tasks again. Ctrl-C ends the waiting only.");
    for (outcome, drawn) in outcomes.iter().zip(by_machine.values_mut()) {
        watched(&client, &outcome.id).await?;
        let mut from = 0;
        while let Some((records, next)) = records::records(&client, &outcome.id, from, |_| true).await? {
            for record in records {
                let same = |drawn: &&mut Drawn| records::shown(&drawn.first) == records::shown(&record);
                if let Some(drawn) = drawn.iter_mut().find(same) {
                    drawn.again = Some(record);
                }
            }
            from = next;
        }
    }
    show(desk, &by_machine.into_values().flatten().collect::<Vec<_>>())
}

/// Tasks drawn by chance. Whoever has left nothing of one that he reported has not shown that he ran it.
async fn draw(client: &Client, job: &[u8], tasks: u64, sample: u32) -> Result<Vec<v1::TaskRecord>> {
    let mut drawn: BTreeMap<u64, v1::TaskRecord> = BTreeMap::new();
    for index in places(tasks, sample.into())? {
        let request = v1::ListReportsRequest { job: job.to_vec(), from: index, limit: 1 };
        let reports = ask!(client, jobs_client::JobsClient.list_reports, request.clone())?.reports;
        // Nobody has said anything of it where the next report begins behind it, or its block is not whole.
        let has = |report: &&v1::ArrayReport| report.first <= index && report.done == 0;
        let Some(report) = reports.first().filter(has) else { continue };
        let records = match records::records_of(client, job, report).await {
            Err(error) if error.code == Code::Refused => Vec::new(),
            records => records?,
        };
        let unrecorded = || v1::TaskRecord {
            index,
            end: UNRECORDED.to_owned(),
            machine: report.machine.clone(),
            ..v1::TaskRecord::default()
        };
        drawn.insert(index, records.into_iter().find(|task| task.index == index).unwrap_or_else(unrecorded));
    }
    Ok(drawn.into_values().collect())
}

/// So many places of as many tasks, drawn by chance, each once; all if they are fewer.
fn places(tasks: u64, sample: u64) -> Result<BTreeSet<u64>> {
    if tasks <= sample {
        return Ok((0..tasks).collect());
    }
    let mut places = BTreeSet::new();
    while (places.len() as u64) < sample {
        let dice: [u8; 8] = envelope::random().map_err(|error| CliError::local("draw a task", error))?;
        places.insert(u64::from_le_bytes(dice) % tasks);
    }
    Ok(places)
}

/// Where two runs of a task differ.
fn difference(first: &v1::TaskRecord, again: &v1::TaskRecord) -> Option<String> {
    if (&first.end, first.code) != (&again.end, again.code) {
        return Some(format!("{} {} and {} {}", first.end, first.code, again.end, again.code));
    }
    let all = |task: &v1::TaskRecord| task.all_stdout.as_ref().map(|all| all.sha256.clone());
    if (first.stdout_bytes, &first.stdout, all(first)) != (again.stdout_bytes, &again.stdout, all(again)) {
        return Some("standard output".to_owned());
    }
    let file =
        |file: &v1::OutputFile| (file.path.clone(), file.sha256.clone(), file.problem.is_empty(), file.target.clone());
    let mut pairs = first.outputs.iter().zip(&again.outputs);
    pairs.find(|(first, again)| file(first) != file(again)).map(|(first, _)| first.path.clone())
}

fn show(desk: &Desk, drawn: &[Drawn]) -> Result<()> {
    let differs = |drawn: &Drawn| match &drawn.again {
        Some(again) => difference(&drawn.first, again),
        None => Some("nobody else has run it".to_owned()),
    };
    let by = |drawn: &Drawn| drawn.again.as_ref().map(|again| again.machine.clone()).unwrap_or_default();
    let values: Vec<Value> = drawn
        .iter()
        .map(|drawn| {
            json!({
                "task": records::shown(&drawn.first), "machine": hex::encode(&drawn.first.machine), "checked_by": hex::encode(by(drawn)),
                "differs": differs(drawn),
            })
        })
        .collect();
    let wrong = drawn.iter().filter(|drawn| differs(drawn).is_some()).count();
    let verdict = if wrong == 0 {
        Ok(())
    } else {
        let why = "the program depends on more than its input, or somebody did not run it";
        let all = drawn.len();
        Err(CliError::refused(format!("{wrong} of {all} tasks did not come out the same: {why}")).named("differs"))
    };
    desk.conclude(json!({ "equal": wrong == 0, "tasks": values }), verdict, || {
        let row = |drawn: &Drawn| {
            let (machine, by) = (output::short(&drawn.first.machine), output::short(&by(drawn)));
            let differs = differs(drawn).unwrap_or_else(|| "equal".to_owned());
            vec![records::shown(&drawn.first).to_string(), machine, by, differs]
        };
        output::table(&["task", "machine", "checked by", ""], &drawn.iter().map(row).collect::<Vec<_>>())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[allow(clippy::unwrap_used)]
    fn as_many_tasks_are_drawn_as_are_wanted() {
        assert_eq!(places(100, 99).unwrap().len(), 99);
        assert_eq!(places(3, 8).unwrap().into_iter().collect::<Vec<_>>(), [0, 1, 2]);
    }

    #[test]
    fn runs_are_compared_by_what_they_leave() {
        let file =
            |sha256: u8| v1::OutputFile { path: "a".to_owned(), sha256: vec![sha256], ..v1::OutputFile::default() };
        let task = |code, stdout: &str, hash| v1::TaskRecord {
            end: "exited".to_owned(),
            code,
            stdout: stdout.into(),
            stdout_bytes: stdout.len() as u64,
            outputs: vec![file(hash)],
            // Two machines need different times.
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
