//! `worker pause|drain|resume|limit`: sends a persistent instruction to the local worker of a data
//! directory, which applies now or at its next start. If the machine is rented, the owner is shown
//! the consequences.

use crate::{
    args::WorkerCommand,
    output::{self, Format},
};
use matrixai_client::{Error, Result, ask, format::short_id, money::wire_mai, rpc};
use matrixai_proto::v1;
use matrixai_protocol::calendar;
use matrixai_views as views;
use matrixai_worker::{AvailabilityCommand, StoredIdentity, config::AUTHORITY_FILE};
use serde_json::json;
use std::{
    path::{Path, PathBuf},
    time::Duration,
};

/// The message for pausing a worker that is not running.
const PAUSED_LATER: &str = "it will be paused when it starts, until `worker resume`";
/// How long to wait for a coordinator to report the machine's rental. The wait is short, because
/// the instruction has already been delivered.
const ANSWER_WAIT: Duration = Duration::from_secs(2);

pub(super) fn run(subcommand: &WorkerCommand, ca: Option<&PathBuf>, format: Format) -> Result<()> {
    let usage_error = |error: &dyn std::error::Error| Error::usage(error.to_string());
    // This fails for a directory that holds no worker, where an instruction could be written but
    // would never be read.
    let is_running =
        |data: &Path| matrixai_worker::is_running(data).map_err(|error| usage_error(&error));
    let (data, instruction, name, now, later) = match subcommand {
        WorkerCommand::Settings => {
            output::raw(matrixai_worker::DEFAULTS.as_bytes());
            return Ok(());
        }
        WorkerCommand::Status { data } => return super::status::run(data, format),
        WorkerCommand::Limit { data, limit } => {
            let (is_running, folder) = (is_running(data)?, data.display().to_string());
            matrixai_worker::set_limit(data, *limit).map_err(|error| usage_error(&error))?;
            let when = if is_running { "" } else { ", which is not running now," };
            output::note(&format!(
                "the worker in {folder}{when} may use this many cores for drilling and training \
                 jobs: {limit} (for programs, see `worker --cores`)"
            ));
            if format == Format::Json {
                output::json(&json!({ "worker": folder, "running": is_running, "limit": limit }));
            }
            return Ok(());
        }
        WorkerCommand::Pause { data, now: true } => (
            data,
            AvailabilityCommand::PauseNow,
            "pause",
            "stops its running tasks within a second, and is paused until `worker resume`",
            PAUSED_LATER,
        ),
        WorkerCommand::Pause { data, now: false } => (
            data,
            AvailabilityCommand::Pause,
            "pause",
            "asks its running tasks to end, kills them after 30 s (--now: immediately), and is \
             paused until `worker resume`; interrupted tasks run again later",
            PAUSED_LATER,
        ),
        WorkerCommand::Drain { data } => (
            data,
            AvailabilityCommand::Drain,
            "drain",
            "finishes its current work, and takes nothing new until `worker resume`",
            "it will take nothing new when it starts, until `worker resume`",
        ),
        WorkerCommand::Resume { data } => (
            data,
            AvailabilityCommand::Resume,
            "resume",
            "accepts work again",
            "it will accept work when it starts",
        ),
    };
    let (is_running, folder) = (is_running(data)?, data.display().to_string());
    matrixai_worker::set_availability(data, instruction).map_err(|error| usage_error(&error))?;
    let what = if is_running { now.to_owned() } else { format!("is not running now; {later}") };
    output::note(&format!("the worker in {folder} {what}"));
    let rental = if instruction == AvailabilityCommand::Resume { None } else { rental(data, ca) };
    if let Some(rental) = &rental {
        output::note(&consequences(rental, instruction == AvailabilityCommand::Drain));
    }
    if format == Format::Json {
        let rental = rental.as_ref().map(views::agreement);
        output::json(
            &json!({ "worker": folder, "running": is_running, "told": name, "rent": rental }),
        );
    }
    Ok(())
}

/// Returns the active rental agreement of the machine in a data directory; `None` if it is not
/// rented or no coordinator answers in time.
fn rental(data: &Path, ca: Option<&PathBuf>) -> Option<v1::Agreement> {
    let known = StoredIdentity::read(data).ok()?;
    let machine = known.machine?.to_vec();
    let stored = Some(data.join(AUTHORITY_FILE)).filter(|file| file.is_file());
    let ca = ca.or(stored.as_ref());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
    let query = async {
        let client = crate::terminal::connect(
            &known.coordinators,
            rpc::dialer(ca.map(PathBuf::as_path)).ok()?,
        )
        .await
        .ok()?;
        let request = v1::ExplainMachineRequest { machine: machine.clone() };
        let row = ask!(client, market_client::MarketClient.explain_machine, request.clone())
            .ok()?
            .machine?;
        let running = client.list_orders(row.owner, false).await.ok()?.agreements;
        running
            .into_iter()
            .find(|row| row.machine == machine && row.closed.is_empty() && !row.waits)
    };
    runtime.block_on(async { tokio::time::timeout(ANSWER_WAIT, query).await }).ok()?
}

/// Describes when the rental ends, and what the owner loses by going offline or by ending it.
fn consequences(rental: &v1::Agreement, keeps_running: bool) -> String {
    let (until, id, earned) =
        (calendar::format_utc(rental.end_ms), short_id(&rental.id), wire_mai(&rental.earned));
    let meanwhile = if keeps_running {
        "The buyer keeps it until then, and may begin new tasks; `worker pause` frees it \
         immediately."
    } else {
        "A paused machine counts as offline and earns nothing. If it is offline for longer than \
         the buyer allows (5min by default), the rental ends as lost and your reliability score \
         drops."
    };
    format!(
        "The machine is rented until {until} UTC. {meanwhile} `matrixai order end {id}` ends the \
         rental now: you keep the {earned} MAI earned so far, but your reliability score drops."
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_owner_is_told_the_cost_of_interrupting_a_rental() {
        let rental = v1::Agreement {
            id: vec![0x3f; 20],
            earned: "100000000".to_owned(),
            end_ms: 3_600_000,
            ..v1::Agreement::default()
        };
        for (keeps_running, means) in [(true, "may begin new tasks"), (false, "earns nothing")] {
            let text = consequences(&rental, keeps_running);
            for part in [means, "until 1970-01-01 01:00:00", "order end 3f3f3f3f3f", "0.1 MAI"] {
                assert!(text.contains(part), "{text}");
            }
        }
    }
}
