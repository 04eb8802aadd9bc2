//! Resolves `catalog:OWNER/NAME` in options and job files before a subcommand reads them. A
//! purchased listing becomes a local path, so the subcommands only ever see listings that are sold
//! by use, and only in the options that accept those.

use super::CliContext;
use crate::args::{GatewayCommand, JobCommand, RunArgs, Subcommands};
use matrixai_client::{Error, Result, catalog::is_reference, training};
use std::path::{Path, PathBuf};
use toml::Value;

/// The keys of job files that name a model or an input.
const PATH_KEYS: [&str; 10] = [
    "model",
    "adapter",
    "data",
    "tokens",
    "file",
    "input",
    "inputs",
    "wasm",
    "each_line",
    "from_json",
];

/// Resolves the references in a subcommand's options.
pub(crate) async fn resolve_options(
    context: &CliContext,
    subcommand: &mut Subcommands,
) -> Result<()> {
    match subcommand {
        Subcommands::Run(args) => resolve_run(context, &mut args.run).await,
        Subcommands::Job(JobCommand::Run(args) | JobCommand::Fleet(args)) => {
            resolve_run(context, args).await
        }
        Subcommands::Infer(args) => {
            resolve_names(context, &mut args.model, true).await?;
            resolve_paths(context, &mut args.input, false).await
        }
        Subcommands::Serve(args) => resolve_names(context, [&mut args.served.model], true).await,
        Subcommands::Gateway(args) => match &mut args.verb {
            Some(GatewayCommand::Add(add)) => {
                resolve_names(context, [&mut add.served.model], true).await
            }
            Some(GatewayCommand::Update { model, .. }) => resolve_names(context, model, true).await,
            _ => Ok(()),
        },
        Subcommands::Train(args) => {
            let options = &mut args.options;
            resolve_names(context, &mut options.model, true).await?;
            let paths =
                options.data.iter_mut().chain(&mut options.tokens).chain(&mut options.adapter);
            resolve_paths(context, paths, false).await
        }
        _ => Ok(()),
    }
}

/// Reads a job file and resolves its references. A file without any is returned as it is.
pub(super) async fn job_file_text(context: &CliContext, path: &Path) -> Result<String> {
    let text = training::job_file_text(path)?;
    let Ok(mut table) = text.parse::<toml::Table>() else { return Ok(text) };
    crate::queries::check_job_file(&table)?;
    let mut pending: Vec<_> = table.iter_mut().map(|(key, value)| (key.as_str(), value)).collect();
    let mut is_changed = false;
    while let Some((key, value)) = pending.pop() {
        match value {
            Value::Table(inner) => pending.extend(
                inner.iter_mut().filter(|_| key != "env").map(|(key, of)| (key.as_str(), of)),
            ),
            Value::Array(items) => pending.extend(items.iter_mut().map(|item| (key, item))),
            Value::String(name) if PATH_KEYS.contains(&key) && reference_start(name).is_some() => {
                let accepts_use = matches!(key, "wasm" | "inputs" | "model");
                resolve_names(context, [name], accepts_use).await?;
                is_changed = true;
            }
            _ => {}
        }
    }
    if !is_changed {
        return Ok(text);
    }
    toml::to_string(&table).map_err(|error| Error::local("resolve the job file's listings", error))
}

async fn resolve_run(context: &CliContext, args: &mut RunArgs) -> Result<()> {
    resolve_paths(context, args.input.iter_mut().chain(&mut args.wasm), true).await?;
    resolve_paths(context, args.each_line.iter_mut().chain(&mut args.from_json), false).await
}

async fn resolve_paths(
    context: &CliContext,
    paths: impl IntoIterator<Item = &mut PathBuf>,
    accepts_use: bool,
) -> Result<()> {
    for path in paths {
        let text = path.display().to_string();
        let Some(start) = reference_start(&text) else { continue };
        let ((name, reference), client) = (text.split_at(start), context.client().await?);
        let mut resolved = std::ffi::OsString::from(name);
        resolved.push(client.resolve_listing(&context.signer()?, reference, accepts_use).await?);
        *path = resolved.into();
    }
    Ok(())
}

/// Returns the position of the reference in `catalog:…`, or in the input `NAME=catalog:…`.
fn reference_start(text: &str) -> Option<usize> {
    if is_reference(text) {
        return Some(0);
    }
    text.split_once('=').filter(|(_, source)| is_reference(source)).map(|(name, _)| name.len() + 1)
}

async fn resolve_names(
    context: &CliContext,
    names: impl IntoIterator<Item = &mut String>,
    accepts_use: bool,
) -> Result<()> {
    for name in names {
        let mut path = PathBuf::from(&*name);
        resolve_paths(context, [&mut path], accepts_use).await?;
        *name = path.display().to_string();
    }
    Ok(())
}
