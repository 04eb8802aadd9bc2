//! `train --label`: a table's training without a job file, from the summary to the folder with the model and its proof.

use crate::{
    args::{MarketWishes, TrainArgs, TrainWishes},
    error::{CliError, Result},
    jobfile,
    language::{cluster, out_folder},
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
    let mut job = jobfile::of_label(table, label, settings(&args.market, *seed)?)?;
    job.public = args.market.public;
    let summary = job.summary.clone().unwrap_or_default();
    if args.market.plan {
        output::show(desk.format, &json!({ "name": job.name, "summary": summary }), || summary.clone());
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
