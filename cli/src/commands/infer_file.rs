//! `job submit` and `job plan` for the job file of an inference batch, which run `infer`.

use super::{CliContext, infer};
use crate::args::{InferArgs, ModelMarketArgs};
use matrixai_client::{
    Result,
    inference::{InferenceFile, InferenceOptions, InferenceOrder},
};

/// Implements `job submit`. Without `wait`, the command ends once the job is submitted.
pub(super) async fn submit(
    context: &CliContext,
    file: InferenceFile,
    wait: bool,
    yes: bool,
) -> Result<()> {
    let mut args = InferArgs { detach: !wait, ..arguments(file) };
    // A job file that sets a cost limit counts as confirmation.
    args.market.yes = yes || args.market.budget.is_some();
    // `job submit` detaches by default, so the user has not written the option that is named.
    run(context, &args).await.map_err(|error| match error.message().contains("--detach") {
        true => error.with_hint(": add --wait to `matrixai job submit`"),
        false => error,
    })
}

/// Implements `job plan`.
pub(super) async fn plan(context: &CliContext, file: InferenceFile) -> Result<()> {
    let mut args = arguments(file);
    args.market.plan = true;
    run(context, &args).await
}

async fn run(context: &CliContext, args: &InferArgs) -> Result<()> {
    // An unreachable cluster is reported before a download that may take minutes.
    context.client().await?;
    Box::pin(infer::run(context, args)).await
}

fn arguments(InferenceFile { inference, order }: InferenceFile) -> InferArgs {
    let InferenceOptions {
        model,
        revision,
        input,
        out,
        seed,
        context,
        column,
        system,
        tokens_max,
        temperature,
    } = inference;
    let InferenceOrder {
        budget,
        machines,
        stages,
        query,
        verifiers,
        own_machines,
        trust,
        disclose,
    } = order;
    InferArgs {
        model: Some(model),
        revision,
        input: Some(input),
        out,
        seed,
        context,
        column,
        system,
        tokens_max,
        temperature,
        here: false,
        threads: None,
        device: None,
        market: ModelMarketArgs {
            budget,
            stages,
            query,
            verifiers,
            own_machines,
            encryption: crate::args::TrustArgs { trust, disclose },
            plan: false,
            yes: false,
        },
        machines,
        detach: false,
    }
}
