//! `train --label`: a table's training without a job file, from the summary to the folder with the model and its proof.

use super::{
    market::{Market, OWNERS_MIN},
    plan::Plan,
};
use crate::{
    args::{MarketWishes, TableArgs, TrainArgs, TrainWishes},
    error::{CliError, Result},
    jobfile,
    language::{cluster, output_directory},
    output, proof, question,
    verbs::{Desk, job},
};
use serde_json::json;
use std::path::{Path, PathBuf};

pub(super) async fn train(desk: &Desk, args: &TrainArgs, label: &str) -> Result<()> {
    let TrainWishes { data, seed, .. } = &args.wishes;
    if args.wishes != (TrainWishes { data: data.clone(), seed: *seed, ..TrainWishes::default() }) {
        let why = "with --label, options of models and of the optimiser do not apply: a job file sets those of a table";
        return Err(CliError::usage(why));
    }
    let table = data.as_deref().unwrap_or(Path::new(""));
    let market = Market::now(desk, args.market.query.as_deref().unwrap_or_default()).await?;
    // On a small market it takes those that there are, rather than wait for as many as usual.
    let few = market.as_ref().and_then(Market::owners).filter(|count| (OWNERS_MIN..jobfile::MACHINES).contains(count));
    let wishes = MarketWishes { machines: args.market.machines.or(few), ..args.market.clone() };
    let mut job = jobfile::of_label(table, label, settings(&args.table, &wishes, *seed)?)?;
    job.public = args.market.public;
    job.name = args.market.name.clone().unwrap_or(job.name);
    let plan = Plan::of(&job, job.table.as_ref().expect("a job with a label is read as a table"), market.as_ref())?;
    let folder = (!args.market.detach).then(|| result_folder(args.out.as_deref(), &job.name)).transpose();
    if args.market.plan {
        // This is no refusal, because a plan may be followed by a start with --detach, which needs no folder.
        folder.err().iter().for_each(|error| output::note(&format!("Before it starts: {error}")));
        return plan.show(desk);
    }
    let (client, signer, folder) = (desk.client().await?, desk.signer()?, folder?);
    plan.verdict?;
    question::announce(&plan.text, args.market.yes)?;
    let id = job::submit(&client, &signer, &job).await?;
    cluster::follow_job(desk, &client, &id, folder.as_deref()).await
}

/// The folder for the result. A model that is already there was paid for, and is never replaced.
fn result_folder(out: Option<&Path>, name: &str) -> Result<PathBuf> {
    let folder = out.map_or_else(|| format!("{}-model", name.replace('/', "-")).into(), Path::to_owned);
    let earlier = match proof::job_of(&folder) {
        Some(job) => format!("the model of job {}, and a model that was paid for is not replaced", output::short(&job)),
        None if ["config.json", "adapter_config.json"].iter().any(|file| folder.join(file).exists()) => {
            "a language model, which a model of a table does not replace".to_owned()
        }
        None => return output_directory(Some(&folder), name),
    };
    Err(CliError::usage(format!("{} holds {earlier}: move it away, or name another folder (--out)", folder.display())))
}

/// The job file that these options stand for, without the table's path and label.
fn settings(table: &TableArgs, market: &MarketWishes, seed: Option<u64>) -> Result<toml::Table> {
    let part = |entries: serde_json::Value| {
        let given = entries.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null());
        given.map(|(key, value)| (key.clone(), value.clone())).collect::<serde_json::Map<_, _>>()
    };
    let MarketWishes {
        machines, total_limit, price_limit, duration_s, query, rounds, outer_rate, outer_momentum, ..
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
            "total_limit": total_limit.as_deref().unwrap_or(jobfile::USUAL_TOTAL),
        })),
    });
    serde_json::from_value(file).map_err(|error| CliError::usage(format!("--seed or --for: {error}")))
}
