//! `gateway`: a lasting endpoint for several models and API keys, and the subcommands that manage it.

mod keys;
mod models;
mod service;
mod versions;

use super::CliContext;
use crate::{
    args::{GatewayArgs, GatewayCommand},
    language::served::named_adapter,
};
use matrixai_client::{Error, Result};
use matrixai_gateway::GatewayDirectory;
use tokio::runtime::Runtime;

pub(crate) fn run(runtime: &Runtime, context: CliContext, args: &GatewayArgs) -> Result<()> {
    let missing =
        || Error::usage("name the gateway's directory with --data or MATRIXAI_GATEWAY_DATA");
    let path =
        args.data.as_deref().filter(|path| !path.as_os_str().is_empty()).ok_or_else(missing)?;
    let (directory, format) = (&GatewayDirectory::new(path), context.format);
    match &args.verb {
        None => service::run(runtime, context, path, args),
        Some(GatewayCommand::Add(add)) => runtime.block_on(models::add(&context, directory, add)),
        Some(GatewayCommand::List) => models::list(directory, format),
        Some(GatewayCommand::Set(set)) => models::set(directory, set, format),
        Some(GatewayCommand::Update { name, model, revision, adapters }) => {
            let adapters =
                adapters.iter().map(|of| named_adapter(of.name.as_deref(), &of.directory));
            let source = versions::NewSource {
                model: model.clone(),
                revision: revision.clone(),
                adapters: adapters.collect(),
            };
            runtime.block_on(versions::update(&context, directory, name, source))
        }
        Some(GatewayCommand::Remove { name }) => models::remove(directory, name, format),
        Some(GatewayCommand::Key(subcommand)) => keys::run(directory, subcommand, format),
        Some(GatewayCommand::Usage { name, days }) => {
            keys::usage(directory, name.as_deref(), *days, format)
        }
    }
}
