//! `worker pause|drain|resume|limit`: tells the worker of a folder on this machine something that holds from now on, or from its next start
//! on; and its owner what that means where somebody rents the machine.

use crate::{
    args::WorkerVerb,
    client::{self, Client, ask},
    error::{CliError, Result},
    money::wire_mai,
    output::{self, Format, short},
    verbs::lists,
};
use matrixai_coordinator::views;
use matrixai_proto::v1;
use matrixai_protocol::calendar;
use matrixai_worker::{StoredIdentity, AvailabilityCommand};
use serde_json::json;
use std::{
    error::Error,
    path::{Path, PathBuf},
    time::Duration,
};

/// What is said of a worker that is told to pause and does not run.
const PAUSED_LATER: &str = "it will be paused when it starts, until `worker resume`";
/// How long is waited for a coordinator that knows who rents the machine: it is told already, and its owner wants to go on.
const ANSWER_WAIT: Duration = Duration::from_secs(2);

pub(super) fn run(verb: &WorkerVerb, ca: Option<&PathBuf>, format: Format) -> Result<()> {
    let wrong = |error: &dyn Error| CliError::usage(error.to_string());
    // In a folder without a worker everything could be written, and nobody would read it.
    let runs = |data: &Path| matrixai_worker::is_running(data).map_err(|error| wrong(&error));
    let (data, told, name, now, later) = match verb {
        WorkerVerb::Settings => {
            output::raw(matrixai_worker::DEFAULTS.as_bytes());
            return Ok(());
        }
        WorkerVerb::Limit { data, limit } => {
            let (runs, folder) = (runs(data)?, data.display().to_string());
            matrixai_worker::set_limit(data, *limit).map_err(|error| wrong(&error))?;
            let when = if runs { "" } else { ", which is not running now," };
            output::note(&format!(
                "drilling and trainings of the worker in {folder}{when} may use so many cores: {limit} (programs: `worker --cores`)"
            ));
            if format == Format::Json {
                output::json(&json!({ "worker": folder, "running": runs, "limit": limit }));
            }
            return Ok(());
        }
        WorkerVerb::Pause { data, now: true } => (
            data,
            AvailabilityCommand::PauseNow,
            "pause",
            "ends what it runs within a second, and is paused until `worker resume`",
            PAUSED_LATER,
        ),
        WorkerVerb::Pause { data, now: false } => (
            data,
            AvailabilityCommand::Pause,
            "pause",
            "tells what it runs to end, kills it after 30 s (--now: at once), and is paused until `worker resume`; what is cut off begins again later",
            PAUSED_LATER,
        ),
        WorkerVerb::Drain { data } => (
            data,
            AvailabilityCommand::Drain,
            "drain",
            "finishes what it has, and takes nothing new until `worker resume`",
            "it will take nothing new when it starts, until `worker resume`",
        ),
        WorkerVerb::Resume { data } => (data, AvailabilityCommand::Resume, "resume", "works", "it will work when it starts"),
    };
    let (runs, folder) = (runs(data)?, data.display().to_string());
    matrixai_worker::set_availability(data, told).map_err(|error| wrong(&error))?;
    let what = if runs { now.to_owned() } else { format!("is not running now; {later}") };
    output::note(&format!("the worker in {folder} {what}"));
    let rent = if told == AvailabilityCommand::Resume { None } else { rent(data, ca) };
    if let Some(rent) = &rent {
        output::note(&consequences(rent, told == AvailabilityCommand::Drain));
    }
    if format == Format::Json {
        let rent = rent.as_ref().map(views::agreement);
        output::json(&json!({ "worker": folder, "running": runs, "told": name, "rent": rent }));
    }
    Ok(())
}

/// Under which agreement somebody has the machine of a folder; none if nobody has it, or no coordinator says so soon.
fn rent(data: &Path, ca: Option<&PathBuf>) -> Option<v1::Agreement> {
    let known = StoredIdentity::read(data).ok()?;
    let machine = known.machine?.to_vec();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
    let asking = async {
        let client = Client::connect(&known.coordinators, client::dialer(ca.map(PathBuf::as_path)).ok()?).await.ok()?;
        let request = v1::ExplainMachineRequest { machine: machine.clone() };
        let row = ask!(client, market_client::MarketClient.explain_machine, request.clone()).ok()?.machine?;
        let running = lists::orders(&client, row.owner, false).await.ok()?.agreements;
        running.into_iter().find(|row| row.machine == machine && row.closed.is_empty() && !row.waits)
    };
    runtime.block_on(async { tokio::time::timeout(ANSWER_WAIT, asking).await }).ok()?
}

/// Until when it is rented, what its owner loses by being away, and what by ending the rent.
fn consequences(rent: &v1::Agreement, goes_on: bool) -> String {
    let (until, id, earned) = (calendar::format_utc(rent.end_ms), short(&rent.id), wire_mai(&rent.earned));
    let meanwhile = if goes_on {
        "Its buyer has it until then, and may begin new tasks; `worker pause` frees it at once."
    } else {
        "It earns nothing while it is away, and the rent ends as lost if that takes longer than its buyer allows (5min, unless he said \
         otherwise): then your reliability suffers."
    };
    format!(
        "The machine is rented until {until} UTC. {meanwhile} `matrixai order end {id}` ends the rent now: you keep the {earned} MAI earned so \
         far, and your reliability suffers, too."
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_owner_learns_what_it_costs_to_have_his_machine_back() {
        let rent = v1::Agreement {
            id: vec![0x3f; 20],
            earned: "100000000".to_owned(),
            end_ms: 3_600_000,
            ..v1::Agreement::default()
        };
        for (goes_on, means) in [(true, "may begin new tasks"), (false, "earns nothing")] {
            let text = consequences(&rent, goes_on);
            for part in [means, "until 1970-01-01 01:00:00", "order end 3f3f3f3f3f", "0.1 MAI"] {
                assert!(text.contains(part), "{text}");
            }
        }
    }
}
