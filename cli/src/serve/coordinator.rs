//! The `coordinator` subcommand.

use super::{config_error, delay_after_disk_full, handle_exit, push, push_path};
use crate::{
    args::{CoordinatorArgs, CoordinatorCommand},
    output::{self, Format},
    stdin::exit_when_stdin_closes,
};
use matrixai_client::{Error, ErrorKind, Result};
use serde_json::json;
use std::path::PathBuf;

/// Runs a coordinator until it is stopped, or prints its settings or node key.
pub(crate) fn run(args: &CoordinatorArgs, ca: Option<&PathBuf>, format: Format) -> Result<()> {
    match &args.verb {
        Some(CoordinatorCommand::Settings) => {
            output::raw(matrixai_coordinator::DEFAULTS.as_bytes());
            return Ok(());
        }
        Some(CoordinatorCommand::Key { data }) => {
            let key = matrixai_coordinator::node_key(data);
            let key =
                hex::encode(key.map_err(|error| Error::new(ErrorKind::Local, error.to_string()))?);
            output::show(format, &json!({ "node_key": key }), || key.clone());
            return Ok(());
        }
        None => {}
    }
    let mut flags = args.access.settings();
    push_path(&mut flags, "tls.cert", args.tls_cert.as_ref());
    push_path(&mut flags, "tls.key", args.tls_key.as_ref());
    push_path(&mut flags, "data", args.data.as_ref());
    push(&mut flags, "listen.grpc", args.grpc.clone());
    push(&mut flags, "listen.web", args.web.clone());
    if !args.join.is_empty() {
        push(&mut flags, "join", Some(args.join.join(",")));
    }
    if !args.introduce.is_empty() {
        push(&mut flags, "introduce", Some(args.introduce.join(",")));
    }
    let mut config = coordinator_config(args, &flags, ca)?;
    config.prints_tokens = args.access.new_cluster.is_some();
    let purge_delay_ms = matrixai_coordinator::memory::PURGE_DELAY_MS;
    if let Err(error) = matrixai_coordinator::memory::configure_allocator(purge_delay_ms) {
        output::note(&format!(
            "cannot restart with the allocator's settings: {error}; continuing with more memory"
        ));
    }
    if args.exit_with_parent {
        exit_when_stdin_closes();
    }
    delay_after_disk_full();
    handle_exit(matrixai_coordinator::run(config))
}

/// Loads a coordinator's settings. Operators export `MATRIXAI_TLS_CA` for their other commands, so a
/// coordinator that manages its own certificates ignores that variable.
fn coordinator_config(
    args: &CoordinatorArgs,
    flags: &[(&'static str, String)],
    ca: Option<&PathBuf>,
) -> Result<matrixai_coordinator::Config> {
    let (file, mut with_ca) = (args.config.as_deref(), flags.to_vec());
    push_path(&mut with_ca, "tls.ca", ca);
    let error = match matrixai_coordinator::Config::load(file, &with_ca) {
        Ok(config) => return Ok(config),
        Err(error) => error,
    };
    let exported = std::env::var_os("MATRIXAI_TLS_CA").map(PathBuf::from);
    if exported.is_none() || exported.as_ref() != ca {
        return Err(config_error(&error));
    }
    match matrixai_coordinator::Config::load(file, flags) {
        Ok(config) if !config.tls.cert.as_os_str().is_empty() => Ok(config),
        Ok(_) => Err(config_error(&error)
            .with_hint("; MATRIXAI_TLS_CA sets ca, so unset that variable to run without TLS")),
        Err(_) => Err(config_error(&error)),
    }
}
