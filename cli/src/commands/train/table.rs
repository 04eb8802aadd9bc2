//! `train --label`: trains on a table without a job file, from the summary through to the directory
//! with the model and its proof.

use crate::{
    args::{SyncArg, TableArgs, TrainArgs, TrainOptions, date_order},
    commands::CliContext,
    confirm, inputs,
    language::cluster,
    output, proof,
    tracking::Tracker,
};
use matrixai_client::{
    Client, Error, Result, Signer,
    format::short_id,
    money::{mai, wire_mai},
    training::{
        language::output_directory,
        table::{
            MarketSnapshot, PlannedMachine, PredictionTask, TableJob, TableJobOptions, TablePlan,
        },
    },
};
use serde_json::json;
use std::{
    path::{Path, PathBuf},
    time::Duration,
};

/// How long to wait for a coordinator. The wait is short, because a table can also be planned
/// without a cluster.
const CONNECT_WAIT: Duration = Duration::from_secs(5);

pub(super) async fn train(context: &CliContext, args: &TrainArgs, label: &str) -> Result<()> {
    let TrainOptions { ref data, seed, sync, .. } = args.options;
    if data.len() > 1 {
        return Err(Error::usage("with --label, --data takes one table"));
    }
    if sync == Some(SyncArg::Step) {
        return Err(Error::usage(
            "--sync step applies only to language models: a model of a table trains in rounds",
        ));
    }
    if args.options != (TrainOptions { data: data.clone(), seed, sync, ..TrainOptions::default() })
    {
        let reason = "with --label, the model and optimiser options do not apply: set them in a \
                      job file instead";
        return Err(Error::usage(reason));
    }
    let mut options = options(args, label);
    options.rental.trust = context.trust(&options.rental.trust, options.public);
    let buyer = buyer(context).await;
    if let Some((client, signer)) = buyer.as_ref().filter(|_| !options.rental.is_in_house()) {
        let market = MarketSnapshot::for_options(client, signer, &options).await?;
        market.iter().for_each(|market| options.fit_to_market(market));
    }
    let mut job = TableJob::from_options(&options, &inputs::reader())?;
    let plan = plan(buyer.as_ref(), &mut job, options.rental.may_fall_back()).await?;
    let directory =
        (!args.market.detach).then(|| result_directory(args.out.as_deref(), &job.name)).transpose();
    if args.market.plan {
        // This is only a note, because the job may later be started with --detach, which needs no
        // directory.
        directory
            .err()
            .iter()
            .for_each(|error| output::note(&format!("Before it starts: {error:#}")));
        return show_plan(context, &job, plan);
    }
    let (client, signer, directory) = (context.client().await?, context.signer()?, directory?);
    plan.refusal.map_or(Ok(()), Err)?;
    confirm::announce(&plan.summary, args.market.yes)?;
    let id = job.submit(&client, &signer).await?;
    cluster::follow_job(context, &client, &id, directory.as_deref(), None, Tracker::default()).await
}

/// Reads the job file of a table, and applies the context's default of `trust`.
pub(crate) fn table_job(context: &CliContext, file: &Path, text: &str) -> Result<TableJob> {
    let job = TableJob::from_job_file(file, text, &inputs::reader())?;
    let mut options = job.trust().clone();
    options.trust = context.trust(&options.trust, job.public);
    job.with_trust(options)
}

/// Implements `job plan FILE` for a job that trains on a table.
pub(crate) async fn plan_job(context: &CliContext, job: &TableJob) -> Result<()> {
    // A job that cannot be planned fails here, without waiting for a cluster.
    job.plan(None)?;
    let mut job = job.clone();
    let plan = plan(buyer(context).await.as_ref(), &mut job, false).await?;
    show_plan(context, &job, plan)
}

/// Connects to the cluster. Returns `None` if there is no key, or if no coordinator answers soon.
async fn buyer(context: &CliContext) -> Option<(Client, Signer)> {
    let signer = context.signer().ok()?;
    let client = tokio::time::timeout(CONNECT_WAIT, context.client()).await.ok()?.ok()?;
    Some((client, signer))
}

/// Plans a job on the cluster, or without one if there is no connection.
async fn plan(
    buyer: Option<&(Client, Signer)>,
    job: &mut TableJob,
    may_fall_back: bool,
) -> Result<TablePlan> {
    let Some((client, signer)) = buyer else { return job.plan(None) };
    job.plan_on(client, signer, may_fall_back).await
}

/// Prints the plan, and fails as submitting would.
fn show_plan(context: &CliContext, job: &TableJob, plan: TablePlan) -> Result<()> {
    let machine = |machine: &PlannedMachine| {
        json!({
            "machine": hex::encode(&machine.id),
            "owner": hex::encode(&machine.owner),
            "price_per_hour": mai(machine.price_per_hour),
            "speed": machine.ops_per_s,
        })
    };
    let order = job.submitted_order();
    let value = json!({
        "in_house": job.is_in_house(),
        "name": job.name,
        "summary": plan.summary,
        "notes": plan.notes,
        "machines": order.machines,
        "places": plan.machines.iter().map(machine).collect::<Vec<_>>(),
        "expected_s": plan.expected_s,
        "duration_s": order.duration_s,
        "expected_cost": plan.expected_cost.map(mai),
        "total_limit": wire_mai(&order.total_limit),
        "has_machines": plan.has_machines,
    });
    context.print_result(value, plan.refusal.map_or(Ok(()), Err), || plan.summary)
}

fn options(args: &TrainArgs, label: &str) -> TableJobOptions {
    let TableArgs { task, missing, leave_out, keep, verbatim, decimal, dates } = args.table.clone();
    TableJobOptions {
        data: args.options.data.first().cloned().unwrap_or_default(),
        label: label.to_owned(),
        name: args.market.name.clone(),
        public: args.market.public,
        task: task.map(|task| match task.as_str() {
            "regression" => PredictionTask::Regression,
            _ => PredictionTask::Classification,
        }),
        missing,
        leave_out,
        keep,
        verbatim,
        decimal: decimal.and_then(|sign| sign.chars().next()),
        dates: dates.as_deref().map(date_order),
        seed: args.options.seed,
        rental: args.market.rental(),
    }
}

/// Chooses the output directory. An existing model there was paid for, so it is never replaced.
fn result_directory(out: Option<&Path>, name: &str) -> Result<PathBuf> {
    let directory =
        out.map_or_else(|| format!("{}-model", name.replace('/', "-")).into(), Path::to_owned);
    let earlier = match proof::job_of(&directory) {
        Some(job) => {
            format!(
                "the model of job {}, and a model that was paid for is never overwritten",
                short_id(&job)
            )
        }
        None if ["config.json", "adapter_config.json"]
            .iter()
            .any(|file| directory.join(file).exists()) =>
        {
            "a language model, which a model of a table does not replace".to_owned()
        }
        None => return output_directory(Some(&directory), name),
    };
    Err(Error::usage(format!(
        "{} holds {earlier}: move it away, or choose another directory (--out)",
        directory.display()
    )))
}
