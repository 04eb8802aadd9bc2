//! `serve` without `--here`: offers the OpenAI API on this machine, backed by rented ones.

use super::{CliContext, serve, ssh::termination_signal};
use crate::{
    args::ServeArgs,
    inputs,
    language::{
        line, market,
        served::{ServedModels, default_name},
    },
    output,
};
use matrixai_client::{
    Error, Result,
    catalog::is_reference,
    inference::{InferenceSource, files_hash},
    transfer,
};
use matrixai_infer::{
    Buyer, PinnedBundle, Placement, Plan, Router, RouterSettings, SHARE_E6, ServedRouter, Workload,
    frontend_of,
};
use matrixai_protocol::money::rounded;
use matrixai_server::ServedModel;
use std::{path::Path, sync::Arc, time::Duration};
use tokio::{runtime::Runtime, time::timeout};

/// The public name of the jobs, which must not reveal the model's.
const JOB_NAME: &str = "serve";
/// The default context length. Every machine needs memory for one whole context.
const CONTEXT_DEFAULT: usize = 8_192;
/// The time for which the last checks are awaited when the server stops.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Serves the model until the process receives SIGINT or SIGTERM, or the budget is spent.
pub(crate) fn run(runtime: &Runtime, context: &CliContext, args: &ServeArgs) -> Result<()> {
    if args.market.budget.is_none() && !args.market.own_machines {
        return Err(Error::usage(
            "give --budget to rent machines, --own-machines to use yours, or --here to serve on \
             this computer",
        ));
    }
    let listener = serve::listen(args)?;
    let Some((buyer, router, models)) = runtime.block_on(start(context, args))? else {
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

async fn unless_interrupted<T>(work: impl Future<Output = T>) -> Result<Option<T>> {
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
) -> Result<Option<(Buyer, Router, ServedModels)>> {
    let (buyer, mut terms) = (market::buyer(context).await?, args.market.terms(JOB_NAME, Some(1))?);
    let reader =
        terms.admit_listing(&buyer.client, (Some(&args.model), None), inputs::reader()).await?;
    if terms.listing.is_some() && terms.budget.is_none() {
        return Err(Error::usage(
            "the model is sold by use, so its server needs --budget instead of --own-machines",
        ));
    }
    let source = InferenceSource::open(&args.model, args.revision.as_deref(), &reader)?;
    let length = market::context_length(source.shape(), args.context)?;
    let length = if args.context.is_some() { length } else { length.min(CONTEXT_DEFAULT) };
    let frontend = frontend_of(&source, length)?;
    let mut pinned = PinnedBundle::new(source.describe(length), transfer::random()?)?;
    if Placement::needs_stages(&buyer, &terms, &pinned.model).await? {
        pinned.divide(&source)?;
    }
    let plan = Plan::of(&buyer, &terms, &pinned.model, Workload::default()).await?;
    terms.keep_current_workers(&plan);
    let listed = terms.listing.as_ref().filter(|_| is_reference(&args.model));
    let name = args.name.clone().or_else(|| listed.map(|listing| listing.terms.name.clone()));
    let name = name.unwrap_or_else(|| default_name(Path::new(&args.model)));
    let replicas = format!("up to {} under load, each like the following", args.replicas);
    let lines = vec![line("Model", &name), line("Replicas", &replicas)];
    if !args.market.approve(context, lines, (&plan, &pinned, &source))? {
        return Ok(None);
    }
    pinned.upload(&buyer, &source).await?;
    let settings = RouterSettings {
        batch: args.batch.into(),
        replicas_max: args.replicas.into(),
        idle: Duration::from_secs(args.idle_s),
        share_e6: if terms.uses_own_machines { 0 } else { SHARE_E6 },
    };
    let router = Router::start((&buyer, &terms, &plan), &pinned, settings).await?;
    let fingerprint =
        files_hash(&pinned.model, serde_json::from_slice(source.texts()).unwrap_or_default());
    let model = Arc::new(ServedRouter::new(router.clone(), &pinned.model, &terms));
    let models = vec![ServedModel::Remote { name: name.clone(), frontend, model, fingerprint }];
    Ok(Some((
        buyer,
        router,
        ServedModels { models, names: vec![name], context: Some(length), kv_cache_bytes: None },
    )))
}
