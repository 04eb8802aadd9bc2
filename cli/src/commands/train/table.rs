//! `train --label`: trains on a table without a job file, from the summary through to the directory
//! with the model and its proof.

use super::{
    market::{MarketSnapshot, OWNERS_MIN},
    plan::TablePlan,
};
use crate::{
    args::{MarketOptions, TableArgs, TrainArgs, TrainOptions},
    commands::{CliContext, job},
    confirm, jobfile,
    language::{cluster, output_directory},
    output, proof,
};
use matrixai_client::{Error, Result, format::short_id};
use serde_json::json;
use std::path::{Path, PathBuf};

pub(super) async fn train(context: &CliContext, args: &TrainArgs, label: &str) -> Result<()> {
    let TrainOptions { data, seed, .. } = &args.wishes;
    if args.wishes != (TrainOptions { data: data.clone(), seed: *seed, ..TrainOptions::default() })
    {
        let reason = "with --label, the model and optimiser options do not apply: set them in a \
                      job file instead";
        return Err(Error::usage(reason));
    }
    let table = data.as_deref().unwrap_or(Path::new(""));
    let market =
        MarketSnapshot::fetch(context, args.market.query.as_deref().unwrap_or_default()).await?;
    // On a small market, use the owners that are available instead of waiting for the default
    // number.
    let available_owners = market
        .as_ref()
        .and_then(MarketSnapshot::owners)
        .filter(|count| (OWNERS_MIN..jobfile::DEFAULT_MACHINES).contains(count));
    let options = MarketOptions {
        machines: args.market.machines.or(available_owners),
        ..args.market.clone()
    };
    let mut job = jobfile::from_label(table, label, settings(&args.table, &options, *seed)?)?;
    job.public = args.market.public;
    job.name = args.market.name.clone().unwrap_or(job.name);
    let plan = TablePlan::of(
        &job,
        job.table.as_ref().expect("a job with a label is read as a table"),
        market.as_ref(),
    )?;
    let folder =
        (!args.market.detach).then(|| result_folder(args.out.as_deref(), &job.name)).transpose();
    if args.market.plan {
        // This is only a note, because the job may later be started with --detach, which needs no
        // directory.
        folder.err().iter().for_each(|error| output::note(&format!("Before it starts: {error:#}")));
        return plan.show(context);
    }
    let (client, signer, folder) = (context.client().await?, context.signer()?, folder?);
    plan.verdict?;
    confirm::announce(&plan.text, args.market.yes)?;
    let id = job::submit(&client, &signer, &job).await?;
    cluster::follow_job(context, &client, &id, folder.as_deref()).await
}

/// Chooses the output directory. An existing model there was paid for, so it is never replaced.
fn result_folder(out: Option<&Path>, name: &str) -> Result<PathBuf> {
    let folder =
        out.map_or_else(|| format!("{}-model", name.replace('/', "-")).into(), Path::to_owned);
    let earlier = match proof::job_of(&folder) {
        Some(job) => {
            format!(
                "the model of job {}, and a model that was paid for is never overwritten",
                short_id(&job)
            )
        }
        None if ["config.json", "adapter_config.json"]
            .iter()
            .any(|file| folder.join(file).exists()) =>
        {
            "a language model, which a model of a table does not replace".to_owned()
        }
        None => return output_directory(Some(&folder), name),
    };
    Err(Error::usage(format!(
        "{} holds {earlier}: move it away, or choose another directory (--out)",
        folder.display()
    )))
}

/// Builds the job file that is equivalent to these options, without the table's path and label.
fn settings(table: &TableArgs, market: &MarketOptions, seed: Option<u64>) -> Result<toml::Table> {
    let part = |entries: serde_json::Value| {
        let given = entries.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null());
        given.map(|(key, value)| (key.clone(), value.clone())).collect::<serde_json::Map<_, _>>()
    };
    let MarketOptions {
        machines,
        total_limit,
        price_limit,
        duration_s,
        query,
        rounds,
        outer_rate,
        outer_momentum,
        ..
    } = market;
    let TableArgs { task, missing, leave_out, keep, verbatim, decimal, dates } = table;
    let file = json!({
        "data": part(json!({
            "task": task, "missing": missing, "leave_out": leave_out, "keep": keep, "verbatim": verbatim, "decimal": decimal,
            "dates": dates.as_ref().map(|order| order.replace('-', " ")),
        })),
        "training": part(json!({ "rounds": rounds, "outer_rate": outer_rate, "outer_momentum": outer_momentum, "seed": seed })),
        "order": part(json!({
            "machines": machines, "price_limit": price_limit, "duration_s": duration_s, "where": query,
            "total_limit": total_limit.as_deref().unwrap_or(jobfile::DEFAULT_TOTAL_LIMIT),
        })),
    });
    serde_json::from_value(file).map_err(|error| Error::usage(format!("--seed or --for: {error}")))
}
