//! `gateway update`, and the steps that it shares with `gateway add`: pinning a model's version, and
//! waiting until a running gateway has loaded it.

use super::service::terms_of;
use crate::{
    commands::CliContext,
    language::{
        market,
        rented::RentedModel,
        served::{ServedModels, hash_files},
    },
    output,
};
use matrixai_client::{Error, Result, inference::ModelOrigin, transfer};
use matrixai_gateway::{
    GatewayDirectory, ModelEntry, ModelOptions, ModelState, ModelVersion, RentalEntry,
    models_table, now_ms,
};
use matrixai_infer::PinnedBundle;
use matrixai_protocol::Hash;
use serde_json::Value;
use std::{
    path::{self, Path, PathBuf},
    time::Duration,
};
use tokio::time::{Instant, sleep};

/// The time for which a command waits until a running gateway has loaded the model.
const LOADING_WAIT: Duration = Duration::from_secs(60);
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);
const ADD_INSTEAD: &str =
    ": add it under another name, and move an alias to it with `gateway set NAME --alias ALIAS`";

/// The options of `gateway update`. Everything that they leave out stays as it is.
#[derive(Debug)]
pub(super) struct NewSource {
    pub(super) model: Option<String>,
    pub(super) revision: Option<String>,
    pub(super) adapters: Vec<(String, PathBuf)>,
}

/// The outcome of waiting until the gateway has loaded a version.
#[derive(Debug)]
pub(super) enum Loading {
    NotRunning,
    Pending,
    Failed(String),
    Done,
}

pub(super) async fn update(
    context: &CliContext,
    directory: &GatewayDirectory,
    name: &str,
    source: NewSource,
) -> Result<()> {
    let previous = directory.existing_settings()?.model(name)?.clone();
    let options = with_absolute_paths(source.applied_to(previous.options.clone()))?;
    let (version, layers) = match &previous.rental {
        Some(rental) => {
            let (version, layers) = rented_version(context, rental, &options).await?;
            (version, Some(layers))
        }
        None => (local_version(&options)?, None),
    };
    let short = version.short().to_owned();
    let entry = directory.change(|settings| {
        let entry = settings.model(name)?;
        if entry.added_ms != previous.added_ms {
            return Err(Error::usage(format!("the model {name} was added again meanwhile"))
                .with_hint(": repeat the command"));
        }
        if let (Some(rental), Some(layers)) = (&mut entry.rental, layers) {
            fit_stages(rental, layers)?;
        }
        (entry.options, entry.version) = (options, Some(version));
        entry.updated_ms = now_ms().max(entry.updated_ms + 1);
        Ok(entry.clone())
    })?;
    let (loading, value) = await_loading(directory, &entry).await?;
    let text = match loading {
        Loading::Failed(reason) => {
            let text = format!(
                "the version {short} was pinned, but the running gateway cannot load it: {reason}"
            );
            return Err(Error::refused(text).named("load_failed").with_hint(
                "; the gateway keeps trying, and a version that it has loaded keeps answering until it restarts",
            ));
        }
        Loading::Pending => {
            format!("The gateway is still loading the version {short} of the model {name}.")
        }
        Loading::NotRunning => format!(
            "The model {name} has the version {short}, which is served once `matrixai gateway` runs."
        ),
        Loading::Done => format!("The gateway serves the version {short} of the model {name}."),
    };
    output::show(context.format, &value, || text);
    Ok(())
}

/// Makes the paths independent of this command's working directory. Symbolic links are kept.
pub(super) fn with_absolute_paths(mut options: ModelOptions) -> Result<ModelOptions> {
    let absolute = |path: &Path| {
        path::absolute(path)
            .map_err(|error| Error::local(&format!("find {}", path.display()), error))
    };
    if Path::new(&options.model).exists() {
        options.model = absolute(Path::new(&options.model))?.display().to_string();
    }
    for (_, directory) in &mut options.adapters {
        *directory = absolute(directory)?;
    }
    Ok(options)
}

/// Checks that a model can be loaded on this host, and returns its version.
pub(super) fn local_version(options: &ModelOptions) -> Result<ModelVersion> {
    ServedModels::load(options, None)?;
    Ok(version_with(&hash_files(options)?.with_adapters, options))
}

/// Returns the version of a model whose files have this hash.
pub(super) fn version_with(hash: &Hash, options: &ModelOptions) -> ModelVersion {
    // A model that is sold by use has no origin, and its listing cannot change.
    let origin = ModelOrigin::of(&options.model, options.revision.as_deref()).unwrap_or_default();
    ModelVersion::new(hash, origin.revision)
}

/// Waits until a running gateway has loaded an entry's version. Also returns the model's JSON object.
pub(super) async fn await_loading(
    directory: &GatewayDirectory,
    entry: &ModelEntry,
) -> Result<(Loading, Value)> {
    let (settings, deadline) = (directory.existing_settings()?, Instant::now() + LOADING_WAIT);
    loop {
        let gateway = directory.status(&settings)?;
        let status = gateway.of_model(entry);
        let is_pending = status.is_updating || status.updated_ms != entry.updated_ms;
        let loading = match status.state {
            ModelState::Stopped => Loading::NotRunning,
            state if is_pending || state == ModelState::Loading => Loading::Pending,
            ModelState::Failed => Loading::Failed(status.reason.unwrap_or_default()),
            _ => status.update_failure.map_or(Loading::Done, Loading::Failed),
        };
        if !matches!(loading, Loading::Pending) || Instant::now() >= deadline {
            return Ok((loading, models_table([entry].into_iter(), &gateway).values.remove(0)));
        }
        sleep(POLL_INTERVAL).await;
    }
}

impl NewSource {
    fn applied_to(self, mut options: ModelOptions) -> ModelOptions {
        if let Some(model) = self.model {
            // The previous revision belongs to the previous model.
            (options.model, options.revision) = (model, None);
        }
        if self.revision.is_some() {
            options.revision = self.revision;
        }
        for (name, directory) in self.adapters {
            match options.adapters.iter().position(|(known, _)| *known == name) {
                Some(index) => options.adapters[index].1 = directory,
                None => options.adapters.push((name, directory)),
            }
        }
        options
    }
}

/// Checks that other machines can run a model, and returns its version and its number of layers.
async fn rented_version(
    context: &CliContext,
    rental: &RentalEntry,
    options: &ModelOptions,
) -> Result<(ModelVersion, u32)> {
    let (buyer, stages) = (market::buyer(context).await?, rental.plan.stages.len() as u32);
    let model = RentedModel::open(&buyer, terms_of(rental, Some(stages)), options).await?;
    if model.terms.listing.is_some() {
        return Err(Error::usage("a model that is sold by use needs a new plan for its royalties")
            .with_hint(ADD_INSTEAD));
    }
    let pinned = PinnedBundle::new(model.source.describe(model.context), transfer::random()?)?;
    let needed = pinned.model.memory_bytes(&pinned.model.all_layers());
    if stages == 1 && !buyer.has_machine_with(&model.terms, needed).await? {
        return Err(Error::refused("no available machine has enough memory for the new version")
            .named("no_machines")
            .with_hint(ADD_INSTEAD));
    }
    Ok((version_with(&model.hash(&pinned), options), pinned.model.all_layers().end))
}

/// Adapts a model's stages to a version with this number of layers.
fn fit_stages(rental: &mut RentalEntry, layers: u32) -> Result<()> {
    match rental.plan.stages.as_mut_slice() {
        [only] => only.end = layers,
        [.., last] if last.end != layers => {
            let text = format!(
                "the model's stages were planned for {} layers, but the new version has {layers}",
                last.end
            );
            return Err(Error::usage(text).with_hint(ADD_INSTEAD));
        }
        _ => {}
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_update_changes_only_the_sources_that_it_names() {
        let adapter = |name: &str, directory: &str| (name.to_owned(), PathBuf::from(directory));
        let previous = ModelOptions {
            model: "team/base".to_owned(),
            revision: Some("v1".to_owned()),
            adapters: vec![adapter("a", "a1"), adapter("b", "b1")],
            ..ModelOptions::default()
        };
        let nothing = || NewSource { model: None, revision: None, adapters: Vec::new() };
        assert_eq!(nothing().applied_to(previous.clone()), previous);

        let moved = NewSource { model: Some("local".to_owned()), ..nothing() };
        let moved = moved.applied_to(previous.clone());
        assert_eq!((moved.model.as_str(), moved.revision.as_deref()), ("local", None));

        let adapters = vec![adapter("b", "b2"), adapter("c", "c1")];
        let retrained = NewSource { adapters, ..nothing() }.applied_to(previous);
        assert_eq!(
            retrained.adapters,
            [adapter("a", "a1"), adapter("b", "b2"), adapter("c", "c1")]
        );
    }
}
