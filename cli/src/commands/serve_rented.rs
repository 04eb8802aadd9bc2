//! `serve` without `--here`: offers the OpenAI API on this machine, backed by rented ones.

use super::{CliContext, serve, ssh::termination_signal};
use crate::{
    args::ServeArgs,
    language::{line, market, rented::RentedModel, served::ServedModels},
    output,
};
use matrixai_client::{Error, Result, market::RentalObstacle};
use matrixai_infer::{Buyer, Router, RouterSettings};
use matrixai_protocol::money::rounded;
use std::time::Duration;
use tokio::{runtime::Runtime, time::timeout};

/// The public name of the jobs, which must not reveal the model's.
const JOB_NAME: &str = "serve";
/// The time for which a command without a budget waits for a coordinator.
const CONNECT_WAIT: Duration = Duration::from_secs(5);
/// The time for which the last checks are awaited when the server stops.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Serves the model until the process receives SIGINT or SIGTERM, or the budget is spent.
pub(crate) fn run(runtime: &Runtime, context: &CliContext, args: &ServeArgs) -> Result<()> {
    let falls_back = args.market.budget.is_none() && !args.market.own_machines;
    if falls_back && !runtime.block_on(has_in_house_machines(context)) {
        return Err(Error::usage(
            "give --budget to rent machines, --own-machines to use yours, or --here to serve on \
             this computer",
        ));
    }
    let listener = serve::listen(args)?;
    let Some((buyer, router, models)) = runtime.block_on(start(context, args, falls_back))? else {
        return Ok(());
    };
    let served =
        runtime.block_on(unless_interrupted(router.ready())).and_then(|ready| match ready {
            Some(ready) => ready.and_then(|()| {
                serve::serve(listener, models, (args, context.format), router.exhausted())
            }),
            None => Ok(()),
        });
    runtime.block_on(async {
        output::hint("Waiting for the last checks. Ctrl-C skips them.");
        unless_interrupted(timeout(SETTLE_TIMEOUT, router.settle())).await?;
        let jobs = router.close().await;
        let cost = buyer.committed(&jobs).await?;
        output::note(&format!("The machines are released. They have cost {} MAI.", rounded(cost)));
        if let (royalty, tokens @ 1..) = buyer.royalties(&jobs).await? {
            output::note(&format!("The royalty is {} MAI, for {tokens} tokens.", rounded(royalty)));
        }
        served
    })
}

/// Returns whether the account owns or borrows a machine. Without a key or a cluster, it has none.
async fn has_in_house_machines(context: &CliContext) -> bool {
    let listed = async {
        let signer = context.signer()?;
        context.client().await?.in_house_machines(&signer).await
    };
    timeout(CONNECT_WAIT, listed).await.is_ok_and(|own| own.is_ok_and(|own| !own.is_empty()))
}

pub(super) async fn unless_interrupted<T>(work: impl Future<Output = T>) -> Result<Option<T>> {
    let interrupted = termination_signal()?;
    tokio::select! {
        result = work => Ok(Some(result)),
        _ = interrupted => Ok(None),
    }
}

/// Plans the machines and starts to rent them, unless only the plan is wanted.
async fn start(
    context: &CliContext,
    args: &ServeArgs,
    falls_back: bool,
) -> Result<Option<(Buyer, Router, ServedModels)>> {
    let (buyer, options) = (market::buyer(context).await?, args.served.options());
    let mut terms = args.market.terms(&context.default_trust, JOB_NAME, Some(1))?;
    if falls_back {
        terms.fall_back(RentalObstacle::NoBudget);
    }
    let mut model = RentedModel::open(&buyer, terms, &options).await?;
    let (plan, pinned) = model.plan(&buyer).await?;
    model.terms.keep_current_workers(&plan);
    let name =
        model.listed_name.clone().filter(|_| args.served.name.is_none()).unwrap_or(options.name);
    let replicas = format!("up to {} under load, each like the following", args.replicas);
    let lines = vec![line("Model", &name), line("Replicas", &replicas)];
    if !args.market.approve(context, lines, (&plan, &pinned, &model.source))? {
        return Ok(None);
    }
    pinned.upload(&buyer, &model.source).await?;
    let settings = RouterSettings {
        batch: options.batch.into(),
        replicas_min: 0,
        replicas_max: args.replicas.into(),
        idle: Duration::from_secs(args.idle_s),
        share_e6: plan.share_e6(),
    };
    let router =
        Router::start((&buyer, &model.terms, &(&plan).into()), &pinned, settings, None).await?;
    let (context, models) =
        (Some(model.context), vec![model.served_by(name.clone(), &router, &pinned)]);
    Ok(Some((
        buyer,
        router,
        ServedModels { models, names: vec![name], context, kv_cache_bytes: None },
    )))
}
