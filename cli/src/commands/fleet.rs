//! The hidden subcommand `job fleet`, through which Python's executor gets its machines
//! (`docs/decisions/0078-python-executor.md`).
//!
//! It prints one line of JSON when the job's files are stored, and then answers each line of its standard input
//! with one. The end of that input ends all jobs, so no rental outlives the parent process.

use super::{
    CliContext,
    run_options::{self, Attachment},
    ssh::termination_signal,
    storage,
};
use crate::{args::RunArgs, error, language::market, output};
use matrixai_client::{Error, Result, money::mai};
use matrixai_infer::ProgramFleet;
use serde::Deserialize;
use serde_json::{Value, json};
use std::{io, pin::pin};
use tokio::{
    sync::mpsc,
    time::{MissedTickBehavior, interval},
};

#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
enum FleetRequest {
    /// Starts a job with at most this many slots.
    Add { slots: u32, may_rent: bool },
    /// Ends a job.
    Release { job: String, has_failed: bool },
}

/// Implements `job fleet … -- PROGRAM ARGUMENTS`, where the options describe one slot.
pub(super) async fn run(context: &CliContext, mut args: RunArgs) -> Result<()> {
    let slots_max = match std::mem::take(&mut args.per_machine) {
        0 => u32::MAX,
        slots => slots,
    };
    // The limit applies to each call, so the parent enforces it.
    let time_limit_s = std::mem::take(&mut args.time_limit_s);
    let array = run_options::prepare(context, args, Attachment::Fleet).await?;
    let has_urls = array.bundle().is_some_and(|bundle| bundle.buckets.is_some());
    let mut fleet = ProgramFleet::start(market::buyer(context).await?, array, slots_max).await?;
    output::json(&json!({ "slots": fleet.capacity().await?, "time_limit_s": time_limit_s }));

    let (mut requests, mut interrupted) = (read_lines(), pin!(termination_signal()?));
    let mut maintenance = interval(ProgramFleet::MAINTENANCE_INTERVAL);
    maintenance.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            biased;
            _ = &mut interrupted => break,
            _ = maintenance.tick() => {
                // The next round repeats what has failed, and the parent notices a rental that ends meanwhile.
                fleet.maintain().await.ok();
                maintenance.reset();
            }
            line = requests.recv() => {
                let Some(line) = line else { break };
                let reply = answer(context, &mut fleet, &line, has_urls).await;
                let mut reply = reply.unwrap_or_else(|of| json!({
                    "error": error::to_json(&of), "status": error::exit_code(of.kind()),
                }));
                reply["committed"] = mai(fleet.committed()).into();
                output::json(&reply);
            }
        }
    }
    fleet.close().await?;
    output::json(&json!({ "committed": mai(fleet.committed()) }));
    Ok(())
}

async fn answer(
    context: &CliContext,
    fleet: &mut ProgramFleet,
    line: &str,
    has_urls: bool,
) -> Result<Value> {
    let invalid = |error: &dyn std::fmt::Display| Error::usage(format!("invalid request: {error}"));
    match serde_json::from_str(line).map_err(|error| invalid(&error))? {
        FleetRequest::Add { slots, may_rent } => {
            let job = fleet.add(slots.max(1), may_rent).await?;
            if has_urls {
                storage::renew_in_background(&context.client().await?, context.signer()?, &job.id);
            }
            Ok(json!({
                "job": hex::encode(job.id),
                "slots": job.slots,
                "machine": job.machine.map(hex::encode),
                "price_per_hour": job.price.map(mai),
            }))
        }
        FleetRequest::Release { job, has_failed } => {
            let job = hex::decode(job).map_err(|error| invalid(&error))?;
            fleet.release(&job, has_failed).await.map(|()| json!({}))
        }
    }
}

/// Reads the standard input on a thread of its own, because a blocked read on one of the runtime's
/// threads would keep the process from exiting.
fn read_lines() -> mpsc::Receiver<String> {
    let (sender, lines) = mpsc::channel(1);
    std::thread::spawn(move || {
        io::stdin().lines().map_while(io::Result::ok).try_for_each(|of| sender.blocking_send(of))
    });
    lines
}
