//! A local EVM chain for tests and tutorials: the execution client ethrex, with a test token and funded wallets.
//!
//! `run` starts the chain, and the other subcommands are clients of a running one. See README.md.

mod chain;
mod client;
mod receipts;
mod server;
mod token;
mod wallet;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use clap::{Arg, ArgAction, ArgGroup, ArgMatches, Command, value_parser};
use ethrex_common::Address;
use serde_json::json;

use crate::client::Client;
use crate::wallet::{Wallet, parse_address};

/// Unoptimised builds of ethrex have large stack frames.
const STACK_BYTES: usize = 64 << 20;

fn main() -> ExitCode {
    match execute(command().get_matches()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn execute(matches: ArgMatches) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .thread_stack_size(STACK_BYTES)
        .enable_all()
        .build()?;
    runtime.block_on(runtime.spawn(async move {
        match matches.subcommand().expect("a subcommand is required") {
            ("run", arguments) => {
                if arguments.get_flag("exit-with-parent") {
                    std::thread::spawn(exit_when_input_closes);
                }
                server::run(settings(arguments)?).await
            }
            (name, arguments) => control(name, arguments).await,
        }
    }))?
}

fn command() -> Command {
    let number = |name| Arg::new(name).value_parser(value_parser!(u64));
    let option = |name, default| number(name).long(name).value_name("N").default_value(default);
    let data =
        || Arg::new("data").long("data").value_name("DIR").value_parser(value_parser!(PathBuf));
    let address = || Arg::new("ADDRESS").required(true).value_parser(parse_address);
    let switch = |values: [&'static str; 2]| Arg::new("ACTION").required(true).value_parser(values);
    let control = |name, about| {
        Command::new(name)
            .about(about)
            .arg(data().help("The directory of the running chain"))
            .arg(Arg::new("url").long("url").value_name("URL").help("The URL of the running chain"))
            .group(ArgGroup::new("chain").args(["data", "url"]).required(true))
    };
    let run = Command::new("run")
        .about(
            "Runs a new chain in memory, and prints its URL, token and wallets as one line of JSON",
        )
        .arg(data().required(true).help("The directory for chain.json and the wallets' key files"))
        .arg(
            option("port", "0")
                .value_parser(value_parser!(u16))
                .help("The port on 127.0.0.1; 0 chooses a free one"),
        )
        .arg(
            option("block-ms", "1000").help(
                "The interval between blocks, at least 1000; 0 builds blocks only on request",
            ),
        )
        .arg(
            option("finality-blocks", "2")
                .help("The number of blocks by which finality follows the head"),
        )
        .arg(
            option("wallets", "8")
                .value_parser(value_parser!(u64).range(1..=64))
                .help("The number of funded wallets"),
        )
        .arg(
            Arg::new("exit-with-parent")
                .long("exit-with-parent")
                .action(ArgAction::SetTrue)
                .help("Exits when standard input closes"),
        );
    let transfer = control(
        "transfer",
        "Sends tokens from a wallet, and waits until the transfer is in a block",
    )
    .arg(
        Arg::new("wallet")
            .long("wallet")
            .value_name("FILE")
            .required(true)
            .value_parser(value_parser!(PathBuf))
            .help("The sender's key file"),
    )
    .arg(address())
    .arg(
        Arg::new("AMOUNT")
            .required(true)
            .value_parser(token::parse_amount)
            .help("The number of tokens, such as 12.5"),
    );
    Command::new("matrixai-local-chain")
        .about("A local EVM chain for tests and tutorials")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommands([
            run,
            transfer,
            control("balance", "Prints an address's token balance").arg(address()),
            control("fund", "Gives an address 100 ether for gas").arg(address()),
            control("mine", "Builds blocks now").arg(number("COUNT").default_value("1")),
            control("finality", "Stops or resumes finality").arg(switch(["stop", "resume"])),
            control("transactions", "Keeps all transactions out of blocks, or includes them again")
                .arg(switch(["hold", "release"])),
            control("min-tip", "Keeps transactions with a lower priority fee out of blocks")
                .arg(number("WEI").required(true)),
            control(
                "reorganise",
                "Replaces unfinalised blocks with empty ones, and prints their number",
            )
            .arg(
                number("DEPTH")
                    .help("The number of blocks to replace; the default is all unfinalised blocks"),
            ),
            control("block", "Adds an address to the token's block list").arg(address()),
            control("unblock", "Removes an address from the token's block list").arg(address()),
            control("advance", "Moves the chain's clock forward, and builds a block")
                .arg(number("SECONDS").required(true)),
        ])
}

fn settings(arguments: &ArgMatches) -> Result<server::Settings> {
    let block_ms: u64 = required(arguments, "block-ms");
    anyhow::ensure!(
        block_ms == 0 || block_ms >= 1000,
        "--block-ms must be 0 or at least 1000, because the timestamps of blocks are whole seconds"
    );
    Ok(server::Settings {
        data: required(arguments, "data"),
        port: required(arguments, "port"),
        block_interval: (block_ms > 0).then(|| Duration::from_millis(block_ms)),
        finality_blocks: required(arguments, "finality-blocks"),
        wallets: required(arguments, "wallets"),
    })
}

async fn control(name: &str, arguments: &ArgMatches) -> Result<()> {
    let client = match arguments.get_one::<String>("url") {
        Some(url) => Client::new(url)?,
        None => Client::from_directory(&required::<PathBuf>(arguments, "data"))?,
    };
    let address = || required::<Address>(arguments, "ADDRESS");
    let number = |name| required::<u64>(arguments, name);
    let action = || required::<String>(arguments, "ACTION");
    let (method, parameters) = match name {
        "transfer" => {
            let wallet = Wallet::read(&required::<PathBuf>(arguments, "wallet"))?;
            println!("{:#x}", client.transfer(&wallet, address(), number("AMOUNT")).await?);
            return Ok(());
        }
        "balance" => {
            println!("{}", token::format_amount(client.balance(address()).await?));
            return Ok(());
        }
        "fund" => ("local_fund", json!([address()])),
        "mine" => ("local_mine", json!([number("COUNT")])),
        "finality" => ("local_setFinality", json!([action() == "resume"])),
        "transactions" => ("local_holdTransactions", json!([action() == "hold"])),
        "min-tip" => ("local_setMinTip", json!([number("WEI")])),
        "reorganise" => ("local_reorganise", json!([arguments.get_one::<u64>("DEPTH")])),
        "block" | "unblock" => ("local_setBlocked", json!([address(), name == "block"])),
        "advance" => ("local_advanceTime", json!([number("SECONDS")])),
        _ => unreachable!("every subcommand has an arm"),
    };
    let result = client.call(method, parameters).await?;
    if !result.is_null() {
        println!("{result}");
    }
    Ok(())
}

fn exit_when_input_closes() {
    let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
    std::process::exit(0);
}

fn required<T: Clone + Send + Sync + 'static>(arguments: &ArgMatches, name: &str) -> T {
    arguments.get_one::<T>(name).expect("the argument is required or has a default").clone()
}
