//! Runs a gateway, and loads its models in the same way as `serve`.

use crate::{
    args::GatewayArgs,
    commands::{CliContext, serve, serve_rented::unless_interrupted},
    language::{line, market, rented::RentedModel, served::ServedModels},
    output,
};
use matrixai_client::{Error, Result, market::VerifierQuery};
use matrixai_gateway::{
    GatewayService, LoadedModel, ModelEntry, ModelLoader, ModelState, ModelSupervisor, RentalEntry,
};
use matrixai_infer::{FleetStore, MarketTerms, Router};
use matrixai_server::RecordDirectory;
use matrixai_transport::WebCertificate;
use serde_json::json;
use std::{
    future::pending,
    path::Path,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};
use tokio::{runtime::Runtime, sync::oneshot};

/// The public name of the jobs, which must not reveal the model's.
const JOB_NAME: &str = "gateway";
/// The time for which connections wait for the models after a start. Later requests for a model that is
/// still loading are told to try again.
const LOADING_WAIT: Duration = Duration::from_secs(5);

pub(super) fn run(
    runtime: &Runtime,
    context: CliContext,
    path: &Path,
    args: &GatewayArgs,
) -> Result<()> {
    let certificate = args
        .tls_cert
        .as_ref()
        .zip(args.tls_key.as_ref())
        .map(|(chain, key)| WebCertificate::read(chain, key));
    let unusable = |error| Error::local("use the TLS files", error);
    let certificate = certificate.transpose().map_err(unusable)?;
    let tls =
        certificate.clone().map(WebCertificate::server_config).transpose().map_err(unusable)?;
    certificate.map(|certificate| runtime.spawn(certificate.watch()));
    let listener = serve::bind(&args.listen, &serve::resolve(&args.listen)?)?;
    let address = listener.local_addr().map_err(|error| Error::local("listen", error))?;
    let (format, is_encrypted) = (context.format, tls.is_some());
    let base_url =
        serve::base_url(address).replacen("http", if is_encrypted { "https" } else { "http" }, 1);
    let notify = Arc::new(|text: &str| output::note(&output::one_line(text)));
    let service = GatewayService::open(path, &base_url, args.queue.into(), notify)?;
    let handle = runtime.handle().clone();
    let loader: ModelLoader = Arc::new(move |entry, directory| match &entry.rental {
        Some(rental) => handle.block_on(load_rented(&context, (entry, rental), directory)),
        None => ServedModels::load(&entry.options, None)
            .map(|served| LoadedModel { models: served.models, router: None }),
    });
    let supervisor =
        ModelSupervisor::start(Arc::clone(&service), loader, runtime.handle().clone())?;
    let began = Instant::now();
    while service.status().models.values().any(|of| of.state == ModelState::Loading)
        && began.elapsed() < LOADING_WAIT
    {
        thread::sleep(Duration::from_millis(10));
    }

    let settings = service.settings();
    let names: Vec<String> =
        settings.models.iter().flat_map(|model| model.options.names()).collect();
    let keys = settings.keys.iter().filter(|key| !key.is_revoked()).count();
    let page_url = base_url.trim_end_matches("v1");
    let value = json!({ "base_url": base_url, "address": address.to_string(), "page": page_url, "models": names, "keys": keys });
    let models = if names.is_empty() {
        "none yet; `matrixai gateway add` adds one".to_owned()
    } else {
        names.join(", ")
    };
    let keys = if keys == 0 {
        "none yet; `matrixai gateway key add` creates one".to_owned()
    } else {
        keys.to_string()
    };
    let lines =
        [("Base URL", &*base_url), ("Page", page_url), ("Models", &models), ("Keys", &keys)];
    let start = || {
        let (registry, origins) = (Arc::clone(&service.registry), args.allowed_origins.clone());
        matrixai_server::serve_tenants((listener, tls), registry, service.clone(), origins).inspect(|_| {
            output::show(format, &value, || lines.map(|(label, text)| line(label, text)).join("\n"));
            if !is_encrypted && !serve::is_loopback(&address) {
                output::note(&format!(
                    "Other machines can connect to {address}. The connections are not encrypted, so give --tls-cert and \
                     --tls-key, or use a reverse proxy with TLS."
                ));
            }
        })
    };
    let served = serve::run_server(start, pending(), true);
    if service.settings().models.iter().any(|model| model.rental.is_some()) {
        output::note(
            "The gateway is waiting for its last checks. A second signal leaves them and the rentals to the next start.",
        );
    }
    let (done, stopped) = oneshot::channel();
    thread::spawn(move || {
        supervisor.stop();
        done.send(())
    });
    runtime.block_on(unless_interrupted(stopped))?;
    served
}

pub(super) fn terms_of(rental: &RentalEntry, stages: Option<u32>) -> MarketTerms {
    MarketTerms {
        name: JOB_NAME.to_owned(),
        budget: (!rental.uses_own_machines).then_some(rental.plan.budget),
        query: rental.query.clone(),
        verifiers: VerifierQuery::new(rental.query.as_deref(), rental.verifiers.as_deref()),
        machines: Some(1),
        stages,
        uses_own_machines: rental.uses_own_machines,
        trust: rental.encryption.clone().unwrap_or_default(),
        ..MarketTerms::default()
    }
}

async fn load_rented(
    context: &CliContext,
    (entry, rental): (&ModelEntry, &RentalEntry),
    directory: RecordDirectory,
) -> Result<LoadedModel> {
    let (mut buyer, stages) = (market::buyer(context).await?, &rental.plan.stages);
    let (name, notify) = (entry.options.name.clone(), Arc::clone(&buyer.notify));
    buyer.notify = Arc::new(move |text| notify(&format!("{name}: {text}")));
    let mut model =
        RentedModel::open(&buyer, terms_of(rental, Some(stages.len() as u32)), &entry.options)
            .await?;
    // Older workers would share cached prefixes between keys.
    model.terms.require_current_workers();
    let store = FleetStore::new(directory, Arc::clone(&model.source));
    let mut pinned =
        store.pin(model.source.describe(model.context), &buyer.account, &model.terms)?;
    if stages.last().map(|last| last.end) != Some(pinned.model.all_layers().end) {
        return Err(Error::usage("the model's files have another number of layers now")
            .with_hint(": remove the model and add it again"));
    }
    if stages.len() > 1 {
        pinned.divide(&model.source)?;
    }
    pinned.upload(&buyer, &model.source).await?;
    let (_, settings) =
        entry.router_settings().ok_or_else(|| Error::usage("the model has no rental"))?;
    let router =
        Router::start((&buyer, &model.terms, &rental.plan), &pinned, settings, Some(store)).await?;
    Ok(LoadedModel {
        models: vec![model.served_by(entry.options.name.clone(), &router, &pinned)],
        router: Some(router),
    })
}
