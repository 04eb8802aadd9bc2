//! Lists of jobs: `ps` and `job list`.

use super::{Desk, array, checkpoint::age, own_account};
use crate::{
    client::{Client, ask},
    error::Result,
    follow::is_over,
    output, result,
};
use matrixai_coordinator::views;
use matrixai_proto::v1;
use serde_json::Value;

/// Most jobs that a coordinator lists.
const LISTED_MAX: u32 = 1_000;

/// `ps`: the signing account's jobs that are not over, or all.
pub(crate) async fn ps(desk: &Desk, all: bool) -> Result<()> {
    let client = desk.client().await?;
    let owner = own_account(&client, &desk.signer()?).await?;
    let mut jobs = newest(&client, owner, LISTED_MAX).await?;
    jobs.retain(|job| all || !is_over(job));
    if jobs.is_empty() && !all {
        output::hint("none of your jobs runs or waits: `matrixai ps -a` lists those that are over, too");
    }
    show(desk, &client, &jobs, None).await
}

/// `job list`
pub(crate) async fn list(desk: &Desk, mine: bool, state: Option<&str>, limit: u32) -> Result<()> {
    let client = desk.client().await?;
    let owner = match desk.signer() {
        Ok(signer) => own_account(&client, &signer).await?,
        Err(error) if mine => return Err(error),
        Err(_) => Vec::new(),
    };
    // One that waits may be older than many that are closed.
    let seen = if state.is_some() { LISTED_MAX.max(limit) } else { limit };
    let mut jobs = newest(&client, if mine { owner.clone() } else { Vec::new() }, seen).await?;
    if state.is_some() && jobs.len() >= seen as usize {
        output::hint(&format!("only the newest {seen} jobs were looked at"));
    }
    // One that runs and has no machine now is both running and waiting; one that is held is neither.
    jobs.retain(|job| {
        let shown = array::state(job);
        state.is_none_or(|state| shown == state || shown != "held" && job.state == state)
    });
    if limit > 0 {
        jobs.truncate(limit as usize);
    }
    show(desk, &client, &jobs, Some(&owner)).await
}

/// An account's newest jobs, or everybody's where none is given.
async fn newest(client: &Client, owner: Vec<u8>, limit: u32) -> Result<Vec<v1::Job>> {
    let request = v1::ListJobsRequest { owner, limit, ..Default::default() };
    Ok(ask!(client, jobs_client::JobsClient.list_jobs, request.clone())?.jobs)
}

/// Prints jobs; with their owners where they may be of several, to whom `me` is the reader.
async fn show(desk: &Desk, client: &Client, jobs: &[v1::Job], me: Option<&[u8]>) -> Result<()> {
    let now_ms = client.ledger_ms().await?;
    let value = |job: &v1::Job| if job.array.is_some() { views::array(job) } else { result::receipt(job) };
    output::show(desk.format, &jobs.iter().map(value).collect::<Value>(), || {
        let row = |job: &v1::Job| {
            let took = job.closed_ms.checked_sub(job.submitted_ms).map(|took| format!("{:.1} s", took as f64 / 1e3));
            let mut row = vec![
                output::short(&job.id),
                job.name.clone(),
                array::state(job).to_owned(),
                job.array.as_ref().map_or_else(|| format!("round {}", job.rounds_done), done),
                format!("{} ago", age(now_ms.saturating_sub(job.submitted_ms) / 1_000)),
                took.unwrap_or_else(|| "–".to_owned()),
            ];
            row.extend(me.map(|me| if job.owner == me { "mine".to_owned() } else { output::short(&job.owner) }));
            row
        };
        let head = ["job", "name", "state", "done", "submitted", "took", "owner"];
        let head = if me.is_some() { &head[..] } else { &head[..6] };
        output::table(head, &jobs.iter().map(row).collect::<Vec<_>>())
    });
    Ok(())
}

/// How many of its tasks an array has done, and how many of them failed.
fn done(array: &v1::Array) -> String {
    let succeeded = array.done.saturating_sub(array.failed);
    let of = if array.open { format!("{succeeded}, open") } else { format!("{succeeded} of {}", array.tasks) };
    if array.failed > 0 { format!("{of}, {} failed", array.failed) } else { of }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_failed_is_not_done() {
        let array = |tasks, done, failed, open| v1::Array { tasks, done, failed, open, ..v1::Array::default() };
        let said = [array(10, 10, 4, false), array(10, 3, 0, false), array(7, 7, 0, true)].map(|array| done(&array));
        assert_eq!(said, ["6 of 10, 4 failed", "3 of 10", "7, open"]);
    }
}
