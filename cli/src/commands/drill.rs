//! The `drill` subcommands: publishing campaigns, inspecting work units and their verdicts, and
//! running the kernels locally.

mod calibration;
mod gpu;
mod gpu_models;
mod local;
pub(crate) mod program;

use super::{CliContext, admin};
use crate::{args::DrillCommand, output};
use matrixai_client::{
    Error, Result, ask,
    format::short_id,
    ids::IdKind,
    money::{parse_mai, wire_mai},
    sizes,
};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::drilling::{Kernel, PARAMS, Workload};
use matrixai_views as views;
use serde_json::{Value, json};
use std::path::PathBuf;

pub(crate) async fn run(context: &CliContext, subcommand: DrillCommand) -> Result<()> {
    match subcommand {
        DrillCommand::Status { units } => status(context, units).await,
        DrillCommand::Explain { unit } => explain(context, &unit).await,
        DrillCommand::Program { file } => program::show(context.format, &file),
        DrillCommand::Digest { kernel, params, program, seed, device, threads } => {
            match program_file(&kernel, program)? {
                Some(file) => program::digest(context.format, &params, &file, &seed, threads),
                None => local::digest(context.format, (&kernel, &params), &seed, device, threads),
            }
        }
        DrillCommand::Selftest { gpu: false, .. } => local::selftest(context.format),
        DrillCommand::Selftest { mock, report, .. } => gpu::selftest(context.format, mock, &report),
        DrillCommand::Bench { rounds, threads } => local::bench(context.format, rounds, threads),
        DrillCommand::Publish {
            kernel,
            params,
            program,
            fills,
            units,
            redundancy,
            adaptive,
            interval_ms,
            reward,
        } => {
            let params = fills.map_or(Ok(params), |fills| memwalk_params_for(&kernel, &fills))?;
            let (params, program) = match program_file(&kernel, program)? {
                Some(file) => program::store(context, &params, &file).await?,
                None => (params, Vec::new()),
            };
            let campaign = campaign(&kernel, &params, units, redundancy, interval_ms)?;
            let reward =
                reward.map(|reward| parse_mai(&reward)).transpose()?.filter(|reward| *reward > 0);
            let paid = reward.is_some();
            let reward = reward.map(|reward| reward.to_string()).unwrap_or_default();
            let campaign = v1::PublishCampaign { adaptive, reward, program, ..campaign };
            // With a threshold of one, the campaign is published directly and the command returns
            // its id. A higher threshold or a privately funded campaign needs a proposal.
            if !paid && context.client().await?.policy().await?.admin_threshold <= 1 {
                return context.submit(Kind::PublishCampaign(campaign), "published campaign").await;
            }
            admin::propose(context, v1::admin_action::Kind::PublishCampaign(campaign)).await
        }
    }
}

/// Returns the `--program` file, checking that it is given exactly for the `program` kernel.
fn program_file(kernel: &str, file: Option<PathBuf>) -> Result<Option<PathBuf>> {
    match (kernel == Kernel::Program.as_str(), &file) {
        (true, None) => Err(Error::usage("the `program` kernel needs --program FILE")),
        (false, Some(_)) => Err(Error::usage(format!(
            "{kernel} is built in: --program applies only to the kernel \"program\""
        ))),
        _ => Ok(file),
    }
}

/// Returns parameters that make the `memwalk` memory benchmark fill the given amount of memory.
fn memwalk_params_for(kernel: &str, fills: &str) -> Result<Vec<u32>> {
    if kernel != Kernel::Memwalk.as_str() {
        return Err(Error::usage(
            "only memwalk fills memory, so --fills applies to no other kernel".to_owned(),
        ));
    }
    let bytes = sizes::bytes(fills).map_err(|reason| {
        Error::usage(format!(
            "--fills needs an amount of memory for the benchmark to fill: {reason}"
        ))
    })?;
    let workload = Workload::filling(bytes);
    let workload = workload
        .ok_or_else(|| Error::usage(format!("--fills {fills}: memwalk cannot fill that amount")))?;
    Ok(workload.params().to_vec())
}

/// Builds the command that publishes a campaign, with its parameters padded with zeros.
pub(crate) fn campaign(
    kernel: &str,
    params: &[u32],
    units: u32,
    redundancy: u32,
    interval_ms: u64,
) -> Result<v1::PublishCampaign> {
    if params.len() > PARAMS {
        return Err(Error::usage(format!("a kernel has at most {PARAMS} parameters")));
    }
    let mut padded = params.to_vec();
    padded.resize(PARAMS, 0);
    let kernel = kernel.to_owned();
    let campaign = v1::PublishCampaign {
        kernel,
        params: padded,
        units,
        redundancy,
        interval_ms,
        ..Default::default()
    };
    Ok(campaign)
}

async fn status(context: &CliContext, units: u32) -> Result<()> {
    let reply = context.client().await?.drilling(units).await?;
    let value = json!({
        "beat": reply.beat,
        "beacon": hex::encode(&reply.beacon),
        "campaigns": reply.campaigns.iter().map(campaign_value).collect::<Vec<_>>(),
        "units": reply.units.iter().map(unit_value).collect::<Vec<_>>(),
    });
    output::show(context.format, &value, || {
        let campaigns: Vec<Vec<String>> = reply
            .campaigns
            .iter()
            .map(|row| {
                vec![
                    short_id(&row.id),
                    row.kernel.clone(),
                    format_params(&row.kernel, &row.params),
                    row.units.to_string(),
                    row.drawn.to_string(),
                    row.accepted.to_string(),
                    row.rejected.to_string(),
                ]
            })
            .collect();
        let units: Vec<Vec<String>> = reply
            .units
            .iter()
            .map(|row| {
                vec![
                    hex::encode(&row.id),
                    row.kernel.clone(),
                    row.state.clone(),
                    row.replicas.len().to_string(),
                    format!("{:.6}", views::ut(&row.micro_ut)),
                ]
            })
            .collect();
        format!(
            "beacon round {}, R {}\n\n{}\n{}",
            reply.beat,
            hex::encode(&reply.beacon),
            output::table(
                &["campaign", "kernel", "params", "units", "drawn", "accepted", "rejected"],
                &campaigns
            ),
            output::table(&["unit", "kernel", "state", "machines", "ut each"], &units),
        )
    });
    Ok(())
}

/// Formats the parameters of a benchmark kernel for display, without the zero padding.
pub(super) fn format_params(kernel: &str, params: &[u32]) -> String {
    if let ([a, b, .., rows, steps, _], true) = (params, kernel == Kernel::Program.as_str()) {
        let hash = hex::encode([a.to_le_bytes(), b.to_le_bytes()].concat());
        return format!("{hash}…: {rows} rows of {} steps", u64::from(*steps) * 1_000);
    }
    let used = params.iter().rposition(|param| *param != 0).map_or(0, |last| last + 1);
    params.iter().take(used).map(u32::to_string).collect::<Vec<_>>().join(",")
}

fn campaign_value(row: &v1::Campaign) -> Value {
    json!({
        "id": hex::encode(&row.id), "kernel": row.kernel, "params": row.params, "units": row.units, "redundancy": row.redundancy,
        "interval_ms": row.interval_ms, "drawn": row.drawn, "accepted": row.accepted, "rejected": row.rejected,
        "difficulty_ops": row.difficulty_ops, "again": row.again,
        "reward": wire_mai(&row.reward), "purse": wire_mai(&row.purse), "program": hex::encode(&row.program),
    })
}

fn unit_value(row: &v1::Unit) -> Value {
    json!({
        "id": hex::encode(&row.id), "campaign": hex::encode(&row.campaign), "kernel": row.kernel, "params": row.params,
        "seed": hex::encode(&row.seed), "beacon": hex::encode(&row.beacon), "beat": row.beat, "state": row.state,
        "ut": views::ut(&row.micro_ut), "provisional": row.provisional, "again": hex::encode(&row.again),
        "replicas": row.replicas.iter().map(|replica| json!({
            "machine": hex::encode(&replica.machine), "attempt": replica.attempt, "state": replica.state,
            "granted_ms": replica.granted_ms, "committed_ms": replica.committed_ms,
            "commitment": hex::encode(&replica.commitment), "digest_hash": hex::encode(&replica.digest_hash),
            "judgement": replica.judgement, "told": replica.told,
        })).collect::<Vec<_>>(),
    })
}

async fn explain(context: &CliContext, unit: &str) -> Result<()> {
    let client = context.client().await?;
    let request = v1::GetUnitRequest { unit: context.resolve_id(IdKind::Unit, unit).await? };
    let unit = ask!(client, drilling_client::DrillingClient.get_unit, request.clone())?;
    output::show(context.format, &unit_value(&unit), || {
        let rows: Vec<Vec<String>> = unit
            .replicas
            .iter()
            .map(|replica| {
                let took = replica
                    .committed_ms
                    .checked_sub(replica.granted_ms)
                    .filter(|_| replica.committed_ms > 0);
                vec![
                    hex::encode(&replica.machine),
                    replica.attempt.to_string(),
                    replica.state.clone(),
                    took.map_or_else(|| "–".to_owned(), |ms| format!("{ms} ms")),
                    short_id(&replica.commitment),
                    short_id(&replica.digest_hash),
                ]
            })
            .collect();
        let explanation = |replica: &v1::Replica| {
            format!("\nmachine {}: {}", hex::encode(&replica.machine), replica.told)
        };
        let mut notes = String::new();
        if unit.provisional {
            notes.push_str(
                "provisional: the network has too few machines, so the coordinators confirm the \
                 result\n",
            );
        }
        if !unit.again.is_empty() {
            let before = hex::encode(&unit.again);
            notes.push_str(&match unit.why.as_str() {
                "check" => {
                    format!("a spot check: with the inputs of unit {before}, which was accepted\n")
                }
                "arbiter" => format!(
                    "with the inputs of unit {before}: the result determines who was wrong there\n"
                ),
                _ => format!("in place of unit {before}, whose results differed\n"),
            });
        }
        format!(
            "unit {} of campaign {}: {} {}\nseed {}\nmachines sampled by R of beacon round {}: \
             {}\nstate {}, credit {:.6} ut each\n{notes}\n{}{}",
            hex::encode(&unit.id),
            hex::encode(&unit.campaign),
            unit.kernel,
            format_params(&unit.kernel, &unit.params),
            hex::encode(&unit.seed),
            unit.beat,
            hex::encode(&unit.beacon),
            unit.state,
            views::ut(&unit.micro_ut),
            output::table(
                &["machine", "attempt", "state", "time", "commitment", "H(digest)"],
                &rows
            ),
            unit.replicas.iter().map(explanation).collect::<String>(),
        )
    });
    Ok(())
}
