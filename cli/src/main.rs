//! The `matrixai` binary: runs coordinators, workers and all client subcommands.

// A build without the coordinator parses the same options, so that it can explain what it lacks.
#![cfg_attr(not(coordinator), allow(dead_code, unused_imports, unused_variables))]

/// Evaluates an expression that needs the coordinator's code. A build for another system than
/// Linux, or without the feature `servers`, yields an error instead.
macro_rules! with_coordinator {
    ($result:expr) => {{
        #[cfg(coordinator)]
        let result = $result;
        #[cfg(not(coordinator))]
        let result = Err($crate::error::no_coordinator());
        result
    }};
}

/// Evaluates an expression that needs the worker's code. A build without the feature `servers`
/// yields an error instead.
macro_rules! with_worker {
    ($result:expr) => {{
        #[cfg(feature = "servers")]
        let result = $result;
        #[cfg(not(feature = "servers"))]
        let result = Err($crate::error::client_only());
        result
    }};
}

mod args;
mod commands;
mod confirm;
mod connection;
mod contexts;
mod error;
mod inputs;
mod keys;
mod language;
mod local_cluster;
mod open;
mod output;
mod paths;
mod proof;
mod queries;
mod result;
#[cfg(feature = "servers")]
mod serve;
#[cfg(feature = "servers")]
mod share;
mod stdin;
mod tablefile;
mod task_stream;
mod terminal;
mod trace_export;
mod tracking;
#[cfg(coordinator)]
mod up;

use args::{Cli, Subcommands, shape};
use clap::CommandFactory as _;
use commands::CliContext;
use connection::Connection;
use matrixai_answers::text;
use matrixai_client::{Error, ErrorKind, Result};
use matrixai_server::offline::text_constraints;
use output::Format;
use serde_json::json;
use std::{ffi::OsString, io::IsTerminal as _, process::ExitCode};

/// The global allocator. Envelopes and replies are allocated on one thread and freed on another,
/// thousands of times a second, which made the system allocator a top entry in profiles.
#[cfg(not(feature = "system-allocator"))]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[cfg(coordinator)]
const _: () = assert!(
    !matrixai_coordinator::plants::POSSIBLE,
    "the simulator's injected bugs must never be compiled into the product"
);

fn main() -> ExitCode {
    // Workers re-execute this binary as a helper process for each core, so that case is handled
    // first to keep its startup fast.
    #[cfg(feature = "servers")]
    if let Some(ended) = matrixai_worker::run_helper_process() {
        return ended.unwrap_or_else(|error| {
            output::note(&format!("matrixai: {error}"));
            ExitCode::FAILURE
        });
    }
    if std::env::args_os().nth(1).is_some_and(|subcommand| subcommand == tablefile::SUBCOMMAND) {
        return tablefile::serve();
    }
    if std::env::args_os().nth(1).is_some_and(|subcommand| subcommand == text::TEXT_SUBCOMMAND) {
        let served =
            text::serve((std::io::stdin().lock(), std::io::stdout().lock()), text_constraints);
        return served.map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS);
    }
    matrixai_platform::console::enable_escape_sequences();
    let mut args: Vec<OsString> = std::env::args_os().collect();
    if args.len() == 1 && std::io::stdout().is_terminal() {
        args.push("next".into());
    }
    let cli = match shape::read(&args) {
        Ok(cli) => cli,
        Err(error) => return report_parse_error(&error, shape::wants_json(&args)),
    };
    let format = cli.output;
    run(cli).unwrap_or_else(|error| {
        if format == Format::Json && !error::is_in_output() {
            output::json(&json!({ "error": error::to_json(&error) }));
        }
        output::note(&format!("matrixai: {error:#}"));
        ExitCode::from(error::exit_code(error.kind()))
    })
}

/// Prints the requested help text or the command-line parsing error, and returns the exit code.
fn report_parse_error(error: &clap::Error, json: bool) -> ExitCode {
    if json && error.use_stderr() {
        let text = error.to_string();
        let text = text.strip_prefix("error: ").unwrap_or(&text).trim_end();
        output::json(&json!({ "error": error::to_json(&Error::usage(text)) }));
    }
    // A failed write is ignored, because the reader may have closed the pipe.
    let _ = error.print();
    if error.use_stderr() {
        ExitCode::from(error::exit_code(ErrorKind::Usage))
    } else {
        ExitCode::SUCCESS
    }
}

fn run(cli: Cli) -> Result<ExitCode> {
    if let Some(error) = cli.option_error {
        return Err(error);
    }
    if cli.wide {
        output::set_wide();
    }
    let result = match cli.verb {
        Subcommands::Coordinator(args) => {
            with_coordinator!(serve::coordinator::run(&args, cli.tls_ca.as_ref(), cli.output))
        }
        Subcommands::Worker(args) => with_worker!({
            let options = serve::GlobalOptions {
                cluster: (!cli.defaulted.cluster).then(|| cli.cluster.join(",")),
                key: (!cli.defaulted.key).then_some(cli.key),
                tls_ca: cli.tls_ca,
            };
            serve::worker(&args, &options, cli.output)
        }),
        Subcommands::Share(args) => {
            with_worker!(share::run(&args, cli.tls_ca.as_deref(), cli.output))
        }
        Subcommands::Serve(args) if args.served.here => commands::serve::run(&args, cli.output),
        Subcommands::Certs(subcommand) => commands::certs::run(&subcommand, cli.output),
        Subcommands::Completion { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "matrixai", &mut script);
            output::raw(&script);
            Ok(())
        }
        Subcommands::Manual { folder } => commands::manual::write(&folder),
        Subcommands::Context(subcommand) => commands::context::run(&subcommand, cli.output),
        Subcommands::Login(args) => {
            let own_key = Some(cli.key.as_path()).filter(|key| !cli.defaulted.key || key.exists());
            let files = (own_key, cli.tls_ca.as_deref());
            runtime()?.block_on(commands::login::run(&args, files, cli.output))
        }
        mut subcommand => {
            let runtime = match subcommand {
                Subcommands::Port(_) | Subcommands::Ssh(_) => single_threaded_runtime()?,
                _ => runtime()?,
            };
            let given = Connection {
                cluster: cli.cluster,
                tls_ca: cli.tls_ca,
                key: cli.key,
                context: None,
            };
            let Connection { cluster, tls_ca, key, context: name } =
                given.resolve(cli.defaulted)?;
            let record = name
                .as_deref()
                .map(|name| contexts::ContextStore::of_user()?.find(name))
                .transpose()?;
            if let Some(name) = name.filter(|_| subcommand.description().may_spend) {
                output::note(&format!(
                    "This command uses the context {name} and the key {}.",
                    key.display()
                ));
            }
            let context = CliContext {
                cluster,
                key,
                format: cli.output,
                read: cli.read,
                dialer: matrixai_client::rpc::dialer(tls_ca.as_deref())?,
                acknowledgements: cli.acknowledgements,
                project: cli.project.unwrap_or_default(),
                default_trust: record.flatten().map(|record| record.trust).unwrap_or_default(),
            };
            if cli.defaulted.needs_cluster {
                runtime.block_on(commands::catalog_references::resolve_options(
                    &context,
                    &mut subcommand,
                ))?;
            }
            if let Subcommands::Open { no_browser, port } = subcommand {
                return open::run(runtime, context, (port, !no_browser))
                    .map(|()| ExitCode::SUCCESS);
            }
            if let Subcommands::Serve(args) = &subcommand {
                return commands::serve_rented::run(&runtime, &context, args)
                    .map(|()| ExitCode::SUCCESS);
            }
            if let Subcommands::Gateway(args) = &subcommand {
                return commands::gateway::run(&runtime, context, args).map(|()| ExitCode::SUCCESS);
            }
            return runtime.block_on(trace_export::with_trace_export(Box::pin(dispatch(
                context, subcommand,
            ))));
        }
    };
    result.map(|()| ExitCode::SUCCESS)
}

fn runtime() -> Result<tokio::runtime::Runtime> {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    runtime.map_err(|error| Error::local("start the runtime", error))
}

/// Returns the runtime of subcommands that only carry a stream. Each packet passes through several
/// tasks, and waking them on other threads costs more than the parallelism gains.
fn single_threaded_runtime() -> Result<tokio::runtime::Runtime> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(|error| Error::local("start the runtime", error))
}

async fn dispatch(context: CliContext, subcommand: Subcommands) -> Result<ExitCode> {
    let result = match subcommand {
        // `run`, `rent` and `ssh` exit with the status of the remote program.
        Subcommands::Ssh(args) => return commands::ssh::run(&context, args).await,
        Subcommands::Run(args) => return commands::foreground::run(&context, *args).await,
        Subcommands::Rent(args) => return commands::rent::run(&context, *args).await,
        Subcommands::Relay(args) => commands::relay::run(&context, args).await,
        Subcommands::Next => commands::next::run(&context).await,
        Subcommands::Ps(args) => commands::listing::ps(&context, args).await,
        Subcommands::Show { job: Some(job) } => commands::plan::explain(&context, &job).await,
        Subcommands::Show { job: None } => commands::listing::overview(&context).await,
        Subcommands::Logs(args) => commands::outputs::logs(&context, args).await,
        Subcommands::Port(args) => commands::port::run(&context, args).await,
        Subcommands::Stop { jobs } => commands::job::cancel(&context, &jobs, "stopped").await,
        Subcommands::Fetch(args) => commands::fetch::run(&context, &args).await,
        Subcommands::Up(args) => with_coordinator!(up::run(args, context.format).await),
        Subcommands::Cluster(subcommand) => commands::cluster::run(&context, subcommand).await,
        Subcommands::Admin(subcommand) => commands::admin::run(&context, subcommand).await,
        Subcommands::Account(subcommand) => commands::account::run(&context, subcommand).await,
        Subcommands::Access(subcommand) => commands::access::run(&context, subcommand).await,
        Subcommands::Usage(args) => commands::usage::run(&context, args).await,
        Subcommands::Notify(subcommand) => commands::notify::run(&context, subcommand).await,
        Subcommands::Portal(subcommand) => commands::portal::run(&context, subcommand).await,
        Subcommands::Reserve(subcommand) => commands::reserve::run(&context, subcommand).await,
        Subcommands::Faucet { amount } => commands::account::faucet(&context, &amount).await,
        Subcommands::Machine(subcommand) => commands::machine::run(&context, subcommand).await,
        Subcommands::Offer(subcommand) => commands::market::offer(&context, subcommand).await,
        Subcommands::Pool(subcommand) => commands::pool::run(&context, subcommand).await,
        Subcommands::Storage(args::StorageCommand::List) => commands::storage::list(&context).await,
        Subcommands::Volume(subcommand) => commands::volume::run(&context, subcommand).await,
        Subcommands::Catalog(subcommand) => commands::catalog::run(&context, subcommand).await,
        Subcommands::Order(subcommand) => commands::order::run(&context, subcommand).await,
        Subcommands::Market(subcommand) => commands::market::run(&context, subcommand).await,
        Subcommands::Power(subcommand) => commands::power::run(&context, subcommand).await,
        Subcommands::Job(subcommand) => commands::job::run(&context, subcommand).await,
        Subcommands::Train(args) => commands::train::run(&context, *args).await,
        Subcommands::Generate(args) => commands::generate::run(&args, context.format),
        Subcommands::Infer(args) => commands::infer::run(&context, &args).await,
        Subcommands::Predict(args) => commands::predict::run(&args, context.format),
        Subcommands::Proof(subcommand) => commands::proof::run(&context, subcommand).await,
        Subcommands::Dispute(subcommand) => commands::dispute::run(&context, subcommand).await,
        Subcommands::Verify(args) => commands::verify::run(&context, &args),
        Subcommands::Block(subcommand) => commands::block::run(&context, subcommand).await,
        Subcommands::Artifact(subcommand) => commands::artifact::run(&context, subcommand).await,
        Subcommands::Drill(subcommand) => commands::drill::run(&context, subcommand).await,
        Subcommands::Top { once } => commands::top::run(&context, once).await,
        Subcommands::Resend { envelope } => commands::resend(&context, &envelope).await,
        Subcommands::Audit(args) => with_coordinator!(commands::audit::run(&context, args).await),
        Subcommands::Auditor(args) => {
            if args.exit_with_parent {
                stdin::exit_when_stdin_closes();
            }
            with_coordinator!(commands::auditor::run(context, args).await)
        }
        Subcommands::Coordinator(_)
        | Subcommands::Worker(_)
        | Subcommands::Share(_)
        | Subcommands::Serve(_)
        | Subcommands::Gateway(_)
        | Subcommands::Open { .. }
        | Subcommands::Certs(_)
        | Subcommands::Login(_)
        | Subcommands::Context(_)
        | Subcommands::Completion { .. }
        | Subcommands::Manual { .. } => {
            Err(Error::new(ErrorKind::Usage, "this subcommand is not a client subcommand"))
        }
    };
    result.map(|()| ExitCode::SUCCESS)
}
