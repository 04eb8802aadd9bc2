//! `train`: trains a language model locally or on a cluster, or with `--label` a model on a table.

mod table;

pub(super) use table::{plan_job, table_job};

use super::CliContext;
use crate::{
    args::TrainArgs,
    language::{cluster, local, merge},
};
use matrixai_client::Result;

pub(crate) async fn run(context: &CliContext, args: TrainArgs) -> Result<()> {
    if let Some(label) = &args.label {
        return table::train(context, &args, label).await;
    }
    let only_merges = merge::is_requested(&args);
    if !args.here && !only_merges {
        return cluster::train(context, args).await;
    }
    let outcome = tokio::task::block_in_place(|| {
        if only_merges { merge::run(&args) } else { local::train(&args) }
    })?;
    context.print_result(outcome.value, outcome.verdict, || outcome.page)
}
