//! The one binary: coordinators, workers, and every verb a person types.

mod args;
mod arrayfile;
mod cache;
mod client;
mod convert;
mod duration;
mod error;
mod follow;
mod jobfile;
mod keys;
mod language;
#[cfg(test)]
mod manual;
mod money;
mod nearby;
mod open;
mod output;
mod proof;
mod question;
mod result;
mod serve;
mod share;
mod sizes;
mod stdin;
mod tablefile;
mod text;
mod traced;
mod transfer;
mod up;
mod verbs;

use args::{Cli, Verb};
use clap::CommandFactory as _;
use error::{CliError, Code, Result};
use output::Format;
use serde_json::json;
use std::{ffi::OsString, io::IsTerminal as _, process::ExitCode};
use verbs::Desk;

/// Envelopes and replies are made on one thread and freed on another, thousands of times a second: with the system's allocator
/// that was among the first things in a profile.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const _: () = assert!(!matrixai_coordinator::plants::POSSIBLE, "bugs for the simulator are never part of the product");

fn main() -> ExitCode {
    // Workers start this program again for each of their cores, and want it to be there at once.
    if let Some(ended) = matrixai_worker::run_helper_process() {
        return ended.unwrap_or_else(|error| {
            output::note(&format!("matrixai: {error}"));
            ExitCode::FAILURE
        });
    }
    if std::env::args_os().nth(1).is_some_and(|verb| verb == tablefile::VERB) {
        return tablefile::serve();
    }
    let mut args: Vec<OsString> = std::env::args_os().collect();
    if args.len() == 1 && std::io::stdout().is_terminal() {
        args.push("next".into());
    }
    let cli = match args::read(&args) {
        Ok(cli) => cli,
        Err(error) => return misread(&error, args::wants_json(&args)),
    };
    let format = cli.output;
    run(cli).unwrap_or_else(|error| {
        if format == Format::Json && !error.shown {
            output::json(&json!({ "error": error.value() }));
        }
        output::note(&format!("matrixai: {error}"));
        ExitCode::from(error.code as u8)
    })
}

/// Prints the help that was asked for, or what is wrong with the command line.
fn misread(error: &clap::Error, json: bool) -> ExitCode {
    if json && error.use_stderr() {
        let text = error.to_string();
        let text = text.strip_prefix("error: ").unwrap_or(&text).trim_end();
        output::json(&json!({ "error": CliError::usage(text).value() }));
    }
    // Nobody may read it any more.
    let _ = error.print();
    if error.use_stderr() { ExitCode::from(Code::Usage as u8) } else { ExitCode::SUCCESS }
}

fn run(cli: Cli) -> Result<ExitCode> {
    if cli.wide {
        output::set_wide();
    }
    let done = match cli.verb {
        Verb::Coordinator(args) => serve::coordinator(&args, cli.tls_ca.as_ref(), cli.output),
        Verb::Worker(args) => serve::worker(&args, cli.tls_ca.as_ref(), cli.output),
        Verb::Share(args) => share::run(&args, cli.tls_ca.as_deref(), cli.output),
        Verb::Certs(verb) => verbs::certs::run(&verb, cli.output),
        Verb::Completion { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "matrixai", &mut script);
            output::raw(&script);
            Ok(())
        }
        Verb::Manual { folder } => verbs::manual::write(&folder),
        verb => {
            let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
            let runtime = runtime.map_err(|error| CliError::local("start the runtime", error))?;
            let dialer = client::dialer(cli.tls_ca.as_deref())?;
            let (no_cluster, no_key) = cli.unnamed;
            let (cluster, key) = match cli.cluster.first().filter(|_| no_cluster).and_then(|usual| nearby::find(usual))
            {
                Some(up) => (up.cluster, if no_key { up.key } else { cli.key }),
                None => (cli.cluster, cli.key),
            };
            let desk = Desk {
                cluster,
                key,
                format: cli.output,
                read: cli.read,
                dialer,
                acknowledgements: cli.acknowledgements,
            };
            if let Verb::Open { no_browser, port } = verb {
                return open::run(runtime, desk, cli.tls_ca, (port, !no_browser)).map(|()| ExitCode::SUCCESS);
            }
            return runtime.block_on(traced::exported(Box::pin(act(desk, verb))));
        }
    };
    done.map(|()| ExitCode::SUCCESS)
}

async fn act(desk: Desk, verb: Verb) -> Result<ExitCode> {
    let done = match verb {
        // It ends as the program does.
        Verb::Run(args) => return verbs::foreground::run(&desk, *args).await,
        Verb::Next => verbs::next::run(&desk).await,
        Verb::Ps { all } => verbs::listing::ps(&desk, all).await,
        Verb::Show { job } => verbs::plan::explain(&desk, &job).await,
        Verb::Logs(args) => verbs::outputs::logs(&desk, args).await,
        Verb::Stop { jobs } => verbs::job::cancel(&desk, &jobs, "stopped").await,
        Verb::Fetch(args) => verbs::fetch::run(&desk, &args).await,
        Verb::Up(args) => up::run(args, desk.format).await,
        Verb::Cluster(verb) => verbs::cluster::run(&desk, verb).await,
        Verb::Admin(verb) => verbs::admin::run(&desk, verb).await,
        Verb::Account(verb) => verbs::account::run(&desk, verb).await,
        Verb::Faucet { amount } => verbs::account::faucet(&desk, &amount).await,
        Verb::Machine(verb) => verbs::machine::run(&desk, verb).await,
        Verb::Offer(verb) => verbs::market::offer(&desk, verb).await,
        Verb::Order(verb) => verbs::order::run(&desk, verb).await,
        Verb::Market(verb) => verbs::market::run(&desk, verb).await,
        Verb::Power(verb) => verbs::power::run(&desk, verb).await,
        Verb::Job(verb) => verbs::job::run(&desk, verb).await,
        Verb::Train(args) => verbs::train::run(&desk, *args).await,
        Verb::Generate(args) => verbs::generate::run(&args, desk.format),
        Verb::Predict(args) => verbs::predict::run(&args, desk.format),
        Verb::Proof(verb) => verbs::proof::run(&desk, verb).await,
        Verb::Verify(args) => verbs::verify::run(&desk, &args),
        Verb::Block(verb) => verbs::block::run(&desk, verb).await,
        Verb::Artifact(verb) => verbs::artifact::run(&desk, verb).await,
        Verb::Drill(verb) => verbs::drill::run(&desk, verb).await,
        Verb::Top { once } => verbs::top::run(&desk, once).await,
        Verb::Resend { envelope } => verbs::resend(&desk, &envelope).await,
        Verb::Audit(args) => verbs::audit::run(&desk, args).await,
        Verb::Auditor(args) => {
            if args.exit_with_parent {
                serve::end_with_input();
            }
            verbs::auditor::run(desk, args).await
        }
        Verb::Coordinator(_)
        | Verb::Worker(_)
        | Verb::Share(_)
        | Verb::Open { .. }
        | Verb::Certs(_)
        | Verb::Completion { .. }
        | Verb::Manual { .. } => Err(CliError::new(Code::Usage, "not a verb of a client")),
    };
    done.map(|()| ExitCode::SUCCESS)
}
