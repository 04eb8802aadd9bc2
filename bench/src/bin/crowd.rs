//! A large network for whoever wants to look at one: three real coordinators, machines that are offered and drill, and jobs that wait.
//!
//! `cargo run --release -p matrixai-bench --bin crowd` prints one JSON line with the address of its pages, and ends with its standard
//! input. The machines are those of `swarm`: real sessions, without the computing. `bench/pages.py` measures the pages on it.

use clap::Parser;
use matrixai_bench::{
    Result, cluster,
    customer::{BATCH, Customer},
    desk::Desk,
    doing, report,
    site::Site,
};
use matrixai_proto::v1::{Program, SubmitArray};
use serde_json::{Value, json};
use std::{path::PathBuf, process::ExitCode};

const OWNER: &str = "owner.key";
/// Machines of an account.
const EACH: usize = 100;
/// Jobs that are submitted at once.
const AT_ONCE: usize = 8 * BATCH;

#[derive(Debug, Parser)]
struct Args {
    /// Machines on offer.
    #[arg(long, default_value_t = 10_000)]
    machines: usize,
    /// Jobs, each with the longest name that there is.
    #[arg(long, default_value_t = 100_000)]
    jobs: usize,
    /// The program under test, instead of building this workspace's.
    #[arg(long)]
    binary: Option<PathBuf>,
}

fn main() -> ExitCode {
    let args = Args::parse();
    report::finish(report::on_runtime(run(&args)))
}

async fn run(args: &Args) -> Result<(Value, bool)> {
    let program = cluster::program(args.binary.clone())?;
    let mut site = Site::open(&program, None, args.machines.div_ceil(EACH), 8).await?;
    site.trade(EACH).await?;
    Desk::at(&site.cluster, &program).verb(OWNER, &["account", "new"], &[])?;
    let customer = Customer::at(&site.cluster, OWNER).await?;
    let job =
        SubmitArray { name: "W".repeat(64), tasks: 1, program: Some(Program::default()), ..SubmitArray::default() };
    for from in (0..args.jobs).step_by(AT_ONCE) {
        customer.submit(AT_ONCE.min(args.jobs - from), job.clone()).await?;
    }
    report::say(&json!({ "web": format!("http://{}", site.cluster.coordinators[0].ready.web) }));
    let input = tokio::task::spawn_blocking(|| std::io::copy(&mut std::io::stdin(), &mut std::io::sink()));
    input.await.map_err(doing("wait for the input's end"))?.map_err(doing("read the input"))?;
    Ok((json!({ "ended": true }), true))
}
