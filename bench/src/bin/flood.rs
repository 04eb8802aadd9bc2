//! Measures what accounts without money can add to a real coordinator that has the budgets of a new
//! public network.
//!
//! In `cargo run --release -p matrixai-bench --bin flood -- --seconds 600`, clients open accounts and
//! submit jobs as fast as they are answered. The jobs have incompressible command lines of up to
//! 60 KB, and every second one is cancelled. A funded account runs one job per second meanwhile. The
//! last line of output is a JSON object, and the exit status is 0 only if all its jobs completed.

use clap::Parser;
use futures::future::try_join_all;
use matrixai_bench::{
    Result,
    cli_driver::CliDriver,
    cluster::{self, ADMIN_KEY, LocalCluster},
    customer::{Customer, single_task},
    measure::{disk_bytes, rounded},
    report::{self, note},
    with_context,
};
use matrixai_proto::{
    envelope::{self, Signer},
    v1::{CancelJob, CreateAccount, SubmitArray, command::Kind},
};
use matrixai_state::budgets::Budgets;
use serde_json::{Value, json};
use std::{
    path::PathBuf,
    process::ExitCode,
    time::{Duration, Instant},
};

const OWNER: &str = "owner.key";
/// The lengths of the command lines of the flooding clients, in bytes.
const COMMAND_BYTES: [usize; 4] = [0, 1_000, 8_000, 60_000];
/// The number of jobs after which a client opens another account.
const JOBS_PER_ACCOUNT: u64 = 8;

#[derive(Debug, Parser)]
struct Args {
    /// Duration of the flood.
    #[arg(long, default_value_t = 600)]
    seconds: u64,
    /// Test this binary instead of building the workspace's.
    #[arg(long)]
    binary: Option<PathBuf>,
}

fn main() -> ExitCode {
    let args = Args::parse();
    report::finish(report::on_runtime(run(&args)))
}

async fn run(args: &Args) -> Result<(Value, bool)> {
    let program = cluster::program(args.binary.clone())?;
    let mut cluster = LocalCluster::start(&program, 1, None)?;
    cluster.bootstrap().await?;
    let cli = CliDriver::at(&cluster, &program);
    cli.run(OWNER, &["account", "new"], &[])?;
    cli.run(OWNER, &["faucet", "10"], &[])?;
    let _worker = cli.worker(1, OWNER, &["--cores", "1", "--programs", "owner"])?;
    // The faucet exists only in a test network, so the public network's shares are set by hand.
    let public = Budgets::of_new_network(false);
    let state = format!("--unfunded-state={}", public.unfunded_state_bytes);
    let log = format!("--unfunded-daily-log={}", public.unfunded_daily_log_bytes);
    cli.run(ADMIN_KEY, &["admin", "budgets", &state, &log], &[])?;
    let data = cluster.coordinators[0].directory.join("data");
    let sizes = || -> Result<[f64; 2]> {
        let saved =
            cli.run(ADMIN_KEY, &["cluster", "snapshot", "save", "--force", "saved"], &[])?;
        let state = saved["bytes"].as_f64().ok_or("a snapshot has no size")?;
        Ok([state, disk_bytes(&data) as f64].map(|bytes| bytes / f64::from(1 << 20)))
    };

    let (customer, before) = (Customer::at(&cluster, OWNER).await?, sizes()?);
    let end = Instant::now() + Duration::from_secs(args.seconds);
    let floods = try_join_all(COMMAND_BYTES.map(|bytes| flood(&customer, bytes, end)));
    let (floods, (completed, failed)) = tokio::join!(floods, work(&customer, end));
    let (floods, after) = (floods?, sizes()?);
    let value = json!({
        "state_growth_mib": rounded(after[0] - before[0]), "disk_growth_mib": rounded(after[1] - before[1]),
        "flood_accepted": floods.iter().map(|(accepted, _)| accepted).sum::<u64>(),
        "flood_refused": floods.iter().map(|(_, refused)| refused).sum::<u64>(),
        "funded_completed": completed, "funded_failed": failed,
    });
    Ok((value, failed == 0))
}

/// Submits jobs from new accounts until `end`, and returns the numbers of accepted and of refused
/// requests. The last account stays in use if another one cannot be opened.
async fn flood(connection: &Customer, bytes: usize, end: Instant) -> Result<(u64, u64)> {
    let random = || envelope::random::<32>().map_err(with_context("generate random bytes"));
    let (mut account, mut accepted, mut attempts) = (None::<Customer>, 0, 0);
    while Instant::now() < end {
        attempts += 1;
        let Some(client) = account.as_ref().filter(|_| attempts % JOBS_PER_ACCOUNT != 0) else {
            let signer = Signer::from_seed(random()?).map_err(with_context("make a key"))?;
            let new = connection.with_signer(signer);
            if new.execute(vec![Kind::CreateAccount(CreateAccount::default())]).await.is_ok() {
                (account, accepted) = (Some(new), accepted + 1);
            }
            continue;
        };
        let text =
            (0..bytes / 64).map(|_| random().map(hex::encode)).collect::<Result<String>>()?;
        let job = SubmitArray { held: true, ..single_task("flood", &["echo", &text]) };
        let Ok(ids) = client.submit(1, job).await else { continue };
        accepted += 1;
        if accepted % 2 == 0 {
            // A refused cancellation leaves the job open, which serves the flood as well.
            client.execute(vec![Kind::CancelJob(CancelJob { job: ids.concat() })]).await.ok();
        }
    }
    Ok((accepted, attempts - accepted))
}

/// Runs one job per second until `end`, and returns the numbers of completed and of failed jobs.
async fn work(customer: &Customer, end: Instant) -> (u64, u64) {
    let (mut ticks, mut completed, mut failed) =
        (tokio::time::interval(Duration::from_secs(1)), 0, 0);
    while ticks.tick().await.into_std() < end {
        let job = async {
            customer.wait_for_all(&customer.submit(1, single_task("funded", &[])).await?).await
        };
        match job.await {
            Ok(_) => completed += 1,
            Err(error) => {
                note(&error);
                failed += 1;
            }
        }
    }
    (completed, failed)
}
