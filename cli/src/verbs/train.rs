//! `train`: a language model, on this machine or on a cluster; or with `--label` a table.

mod estimate;
mod market;
mod plan;
mod table;

pub(super) use plan::show_plan;

use super::Desk;
use crate::{
    args::TrainArgs,
    error::Result,
    language::{cluster, local, merge},
};

pub(crate) async fn run(desk: &Desk, args: TrainArgs) -> Result<()> {
    if let Some(label) = &args.label {
        return table::train(desk, &args, label).await;
    }
    let only_merges = merge::is_requested(&args);
    if !args.here && !only_merges {
        return cluster::train(desk, args).await;
    }
    let ending = tokio::task::block_in_place(|| if only_merges { merge::run(&args) } else { local::train(&args) })?;
    desk.conclude(ending.value, ending.verdict, || ending.page)
}
