//! `train --label`: a table's training without a job file, from the summary to the folder with the model and its proof.

use super::owners::{OWNERS_MIN, Owners};
use crate::{
    args::{MarketWishes, TrainArgs, TrainWishes},
    error::{CliError, Result},
    jobfile,
    language::{cluster, out_folder},
    money::wire_mai,
    output, question,
    verbs::{Desk, job},
};
use serde_json::json;
use std::path::Path;

pub(super) async fn train(desk: &Desk, args: &TrainArgs, label: &str) -> Result<()> {
    let TrainWishes { data, seed, .. } = &args.wishes;
    if args.wishes != (TrainWishes { data: data.clone(), seed: *seed, ..TrainWishes::default() }) {
        let why = "with --label, options of models and of the optimiser do not apply: a job file sets those of a table";
        return Err(CliError::usage(why));
    }
    let table = data.as_deref().unwrap_or(Path::new(""));
    let owners = Owners::now(desk, args.market.query.as_deref()).await;
    // On a small market it takes those that there are, rather than wait for as many as usual.
    let few = owners.as_ref().map(Owners::count).filter(|count| (OWNERS_MIN..jobfile::MACHINES).contains(count));
    let market = MarketWishes { machines: args.market.machines.or(few), ..args.market.clone() };
    let mut job = jobfile::of_label(table, label, settings(&market, *seed)?)?;
    job.public = args.market.public;
    let all = if args.market.query.is_some() { Owners::now(desk, None).await } else { None };
    let lack = owners.as_ref().and_then(|owners| owners.lack(all.as_ref().unwrap_or(owners), &job.order));
    let summary = job.summary.iter().chain(&lack).cloned().collect::<Vec<_>>().join("\n");
    if args.market.plan {
        let value = json!({
            "name": job.name, "summary": summary, "machines": job.order.machines, "expected_s": job.expected_s,
            "duration_s": job.order.duration_s, "total_limit": wire_mai(&job.order.total_limit),
            "has_machines": owners.map(|_| lack.is_none()),
        });
        output::show(desk.format, &value, || summary);
        return Ok(());
    }
    let (client, signer) = (desk.client().await?, desk.signer()?);
    let folder = (!args.market.detach).then(|| out_folder(args.out.as_deref(), &job.name)).transpose()?;
    question::announce(&summary, args.market.yes)?;
    let id = job::submit(&client, &signer, &job).await?;
    cluster::attend(desk, &client, &id, folder.as_deref()).await
}

/// The parts `[training]` and `[order]` of the job file that these options stand for.
fn settings(market: &MarketWishes, seed: Option<u64>) -> Result<toml::Table> {
    let part = |entries: serde_json::Value| {
        let given = entries.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null());
        given.map(|(key, value)| (key.clone(), value.clone())).collect::<serde_json::Map<_, _>>()
    };
    let MarketWishes {
        machines, total_limit, price_limit, duration_s, query, rounds, outer_rate, outer_momentum, ..
    } = market;
    let file = json!({
        "training": part(json!({ "rounds": rounds, "outer_rate": outer_rate, "outer_momentum": outer_momentum, "seed": seed })),
        "order": part(json!({
            "machines": machines, "price_limit": price_limit, "duration_s": duration_s, "where": query,
            "total_limit": total_limit.as_deref().unwrap_or(jobfile::USUAL_TOTAL),
        })),
    });
    serde_json::from_value(file).map_err(|error| CliError::usage(format!("--seed or --for: {error}")))
}
