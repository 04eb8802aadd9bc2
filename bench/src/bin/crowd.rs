//! Runs a large demonstration network with three real coordinators, machines that are on offer and
//! drilling, and queued jobs.
//!
//! `cargo run --release -p matrixai-bench --bin crowd` prints one JSON line with the address of the
//! web interface and runs until its standard input closes. As in `swarm`, the machines have real
//! sessions but compute nothing. `bench/pages.py` uses this network to measure the web pages.

use clap::Parser;
use matrixai_bench::{
    Result,
    cli_driver::CliDriver,
    cluster,
    customer::{BATCH, Customer},
    report,
    testbed::Testbed,
    with_context,
};
use matrixai_proto::v1::{Program, SubmitArray};
use serde_json::{Value, json};
use std::{path::PathBuf, process::ExitCode};

const OWNER: &str = "owner.key";
/// The number of machines per account.
const MACHINES_PER_ACCOUNT: usize = 100;
/// The number of jobs that are submitted concurrently.
const CONCURRENT_JOBS: usize = 8 * BATCH;

#[derive(Debug, Parser)]
struct Args {
    /// Number of machines on offer.
    #[arg(long, default_value_t = 10_000)]
    machines: usize,
    /// Number of jobs, each with a name of the maximum length.
    #[arg(long, default_value_t = 100_000)]
    jobs: usize,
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
    let mut testbed =
        Testbed::open(&program, 0, None, args.machines.div_ceil(MACHINES_PER_ACCOUNT), 8).await?;
    testbed.open_market(MACHINES_PER_ACCOUNT).await?;
    CliDriver::at(&testbed.cluster, &program).run(OWNER, &["account", "new"], &[])?;
    let customer = Customer::at(&testbed.cluster, OWNER).await?;
    let job = SubmitArray {
        name: "W".repeat(64),
        tasks: 1,
        program: Some(Program::default()),
        ..SubmitArray::default()
    };
    for from in (0..args.jobs).step_by(CONCURRENT_JOBS) {
        customer.submit(CONCURRENT_JOBS.min(args.jobs - from), job.clone()).await?;
    }
    report::print_json(
        &json!({ "web": format!("http://{}", testbed.cluster.coordinators[0].ready.web) }),
    );
    let input =
        tokio::task::spawn_blocking(|| std::io::copy(&mut std::io::stdin(), &mut std::io::sink()));
    input
        .await
        .map_err(with_context("wait for standard input to close"))?
        .map_err(with_context("read the input"))?;
    Ok((json!({ "ended": true }), true))
}
