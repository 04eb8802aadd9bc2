//! Runs a gateway, and loads its models in the same way as `serve`.

use crate::{
    args::GatewayArgs,
    commands::{CliContext, serve, serve_rented::unless_interrupted},
    language::{
        line, market,
        rented::RentedModel,
        served::{ServedModels, hash_files},
    },
    output,
};
use matrixai_client::{Error, Result, market::VerifierQuery};
use matrixai_gateway::{
    GatewayService, LoadedModel, ModelEntry, ModelLoader, ModelOptions, ModelState,
    ModelSupervisor, RentalEntry, StartRouter,
};
use matrixai_infer::{FleetStore, MarketTerms, Router};
use matrixai_protocol::Hash;
use matrixai_server::{RecordDirectory, ServedModel};
use matrixai_transport::{WebCertificate, is_loopback};
use serde_json::json;
use std::{
    future::pending,
    path::Path,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};
use tokio::{
    runtime::{Handle, Runtime},
    sync::oneshot,
};

/// The default name of the jobs, which is public and must not reveal the model's.
const JOB_NAME: &str = "gateway";
/// The time for which connections wait for the models after a start. Later requests for a model that is
/// still loading are told to try again.
const LOADING_WAIT: Duration = Duration::from_secs(5);

struct Loader {
    context: CliContext,
    runtime: Handle,
}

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
    let loader: Arc<dyn ModelLoader> =
        Arc::new(Loader { context, runtime: runtime.handle().clone() });
    let supervisor =
        ModelSupervisor::start(Arc::clone(&service), loader, runtime.handle().clone())?;
    let began = Instant::now();
    while service.status().models.values().any(|of| of.state == ModelState::Loading)
        && began.elapsed() < LOADING_WAIT
    {
        thread::sleep(Duration::from_millis(10));
    }

    let settings = service.settings();
    let names: Vec<String> = settings.models.iter().flat_map(ModelEntry::names).collect();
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
            if !is_encrypted && !is_loopback(address.ip()) {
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
        name: rental.job_name.as_deref().unwrap_or(JOB_NAME).to_owned(),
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

impl ModelLoader for Loader {
    fn load(&self, entry: &ModelEntry, directory: RecordDirectory) -> Result<LoadedModel> {
        match &entry.rental {
            Some(rental) => self.runtime.block_on(load_rented(self, (entry, rental), directory)),
            None => load_here(entry),
        }
    }

    fn hash(&self, options: &ModelOptions) -> Result<Hash> {
        Ok(hash_files(options)?.with_adapters)
    }
}

fn load_here(entry: &ModelEntry) -> Result<LoadedModel> {
    let options = entry.pinned_options();
    let mut models = ServedModels::load(&options, None)?.models;
    // The files are hashed last, so that a change during the loading is noticed too.
    let hashes = hash_files(&options)?;
    entry.check_hash(&hashes.with_adapters)?;
    let known = hashes.model;
    if let Some(
        ServedModel::Decoder { fingerprint, .. } | ServedModel::Encoder { fingerprint, .. },
    ) = models.first_mut()
    {
        // The server would otherwise hash the files a second time.
        *fingerprint = Box::new(move || Ok(known));
    }
    Ok(LoadedModel { models, hash: hashes.with_adapters, router: None })
}

async fn load_rented(
    loader: &Loader,
    (entry, rental): (&ModelEntry, &RentalEntry),
    directory: RecordDirectory,
) -> Result<LoadedModel> {
    let (mut buyer, stages) = (market::buyer(&loader.context).await?, &rental.plan.stages);
    let (name, notify) = (entry.options.name.clone(), Arc::clone(&buyer.notify));
    buyer.notify = Arc::new(move |text| notify(&format!("{name}: {text}")));
    let (terms, options) = (terms_of(rental, Some(stages.len() as u32)), entry.pinned_options());
    let mut model = RentedModel::open(&buyer, terms, &options).await?;
    // Older workers would share cached prefixes between keys.
    model.terms.require_current_workers();
    let store = FleetStore::new(directory, Arc::clone(&model.source));
    let mut pinned =
        store.pin(model.source.describe(model.context), &buyer.account, &model.terms)?;
    let hash = model.hash(&pinned);
    entry.check_hash(&hash)?;
    if stages.last().map(|last| last.end) != Some(pinned.model.all_layers().end) {
        return Err(Error::usage("the model's files have another number of layers now")
            .with_hint(": accept them with `matrixai gateway update`"));
    }
    if stages.len() > 1 {
        pinned.divide(&model.source)?;
    }
    pinned.upload(&buyer, &model.source).await?;
    let (_, settings) =
        entry.router_settings().ok_or_else(|| Error::usage("the model has no rental"))?;
    let ((router, pending), terms) = (Router::pending(true), model.terms.clone());
    let models = vec![model.served_by(options.name, &router, &pinned)];
    let (runtime, plan) = (loader.runtime.clone(), rental.plan.clone());
    let start: StartRouter = Box::new(move || {
        runtime.block_on(pending.start((&buyer, &terms, &plan), &pinned, settings, Some(store)))
    });
    Ok(LoadedModel { models, hash, router: Some((router, start)) })
}
