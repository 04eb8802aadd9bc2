//! `matrixai up`: starts a complete local cluster and runs a real training job on it, using only
//! the public RPCs.
//!
//! Three coordinators and several workers run as child processes, each in its own directory. Every
//! later step (accounts, drilling, offers and the job) could be typed by hand against any cluster.

mod bootstrap;
mod calibration;
mod children;
mod measuring;
mod participants;
mod progress;
mod recovery;
mod training;
mod verdict;

use crate::{
    args::UpArgs,
    commands::{artifact, audit, block::receipt::add_block},
    language,
    local_cluster::{DiscoveryFile, LocalCluster},
    output::{self, Format},
    proof, result,
};
use children::{Children, ReadyLine};
use matrixai_client::{Client, Error, Result, ask};
use matrixai_proto::v1;
use matrixai_transport::Dialer;
use progress::Progress;
use serde_json::{Value, json};
use std::{
    path::{Path, PathBuf},
    time::{Duration, Instant},
};
use training::DemoJob;

/// The maximum wait for the block that contains the receipt. On a busy computer, several writer
/// elections may fail.
const BLOCK_TIMEOUT: Duration = Duration::from_secs(90);

pub(crate) async fn run(args: UpArgs, format: Format) -> Result<()> {
    let started = Instant::now();
    let discovery = if args.exit { None } else { DiscoveryFile::acquire() };
    let (job, workers) = DemoJob::from_args(&args)?;
    let home = ClusterDir::open(&args)?;
    let mut children = Children::default();
    let stop = tokio::signal::ctrl_c();
    tokio::pin!(stop);
    let outcome = tokio::select! {
        outcome = run_demo((&workers, !args.exit), &job, &home, &mut children, started) => Some(outcome),
        _ = &mut stop => None,
    };
    let outcome = match outcome {
        Some(Ok(receipt)) => {
            report(&receipt, format);
            if !args.exit {
                if let Err(error) = add_own_machine(&home, &mut children, &receipt.nearby).await {
                    output::note(&format!("`matrixai run` has no machine: {error:#}"));
                }
                output::note(&receipt.rental_note);
                let discovery = discovery.and_then(|discovery| discovery.publish(&receipt.nearby));
                output::note("The cluster stays up; Ctrl-C ends it.");
                if discovery.is_some() {
                    output::note(
                        "Commands in another terminal find this cluster automatically and sign as \
                         its buyer: try `matrixai`.",
                    );
                }
                tokio::select! {
                    () = children.watch() => output::note("All processes of the cluster have \
                        exited."),
                    _ = &mut stop => {}
                }
            }
            receipt.unmet()
        }
        Some(Err(error)) => Err(error),
        None => Err(Error::refused("interrupted by Ctrl-C before the job finished")),
    };
    if !args.exit {
        output::hint("Stopping the cluster.");
    }
    children.end().await;
    home.close(outcome.is_err());
    outcome
}

async fn add_own_machine(
    home: &ClusterDir,
    children: &mut Children,
    nearby: &LocalCluster,
) -> Result<()> {
    let client = crate::terminal::connect(&nearby.cluster, Dialer::default()).await?;
    measuring::online(&client, &[children.start_own_worker(&home.path, &client).await?]).await
}

/// The directory that holds the local cluster's data.
#[derive(Debug)]
struct ClusterDir {
    path: PathBuf,
    persistent: bool,
    /// The number of dishonest coordinators that the cluster tolerates.
    tolerates: u32,
}

impl ClusterDir {
    fn open(args: &UpArgs) -> Result<Self> {
        let path = match &args.data {
            Some(path) => path.clone(),
            None => std::env::temp_dir().join(format!("matrixai-up-{}", std::process::id())),
        };
        std::fs::create_dir_all(&path).map_err(|error| {
            Error::local(&format!("create the directory {}", path.display()), error)
        })?;
        let path = path.canonicalize().map_err(|error| {
            Error::local(&format!("resolve the directory {}", path.display()), error)
        })?;
        let tolerates = bootstrap::tolerance(&path, args.tolerate)?;
        Ok(Self { path, persistent: args.data.is_some(), tolerates })
    }

    /// Cleans up. Without `--data`, only the model, the receipt and the export are kept, unless the
    /// run failed.
    fn close(&self, failed: bool) {
        if self.persistent {
            return;
        }
        if failed {
            output::note(&format!("Logs and data are left in {}", self.path.display()));
            return;
        }
        let entries = std::fs::read_dir(&self.path).into_iter().flatten().flatten();
        for entry in entries {
            let name = entry.file_name();
            let name = name.to_string_lossy();
            if name.starts_with("coordinator-") || name.starts_with("worker-") || name == "keys" {
                let _ = std::fs::remove_dir_all(entry.path());
            }
        }
    }
}

/// The result of a run: the receipt and the checks that failed.
#[derive(Debug)]
struct RunOutcome {
    value: Value,
    text: String,
    unmet: Vec<String>,
    nearby: LocalCluster,
    /// A message that says whether the demo's training machines can be rented.
    rental_note: String,
}

impl RunOutcome {
    fn unmet(&self) -> Result<()> {
        if self.unmet.is_empty() {
            return Ok(());
        }
        Err(Error::refused(format!("the receipt failed these checks: {}", self.unmet.join("; "))))
    }
}

fn report(receipt: &RunOutcome, format: Format) {
    match format {
        Format::Json => {
            output::note(&receipt.text);
            output::json(&receipt.value);
        }
        Format::Table => output::line(&receipt.text),
    }
}

/// Starts the cluster, benchmarks the workers and runs the training job. `rentable` means that the
/// cluster stays up, so that its machines can be rented afterwards.
async fn run_demo(
    (workers, rentable): (&[f64], bool),
    job: &DemoJob,
    home: &ClusterDir,
    children: &mut Children,
    begun: Instant,
) -> Result<RunOutcome> {
    let progress = Progress::start();
    progress.step(&match home.tolerates {
        0 => "starting three coordinators".to_owned(),
        tolerates => format!("starting {} coordinators", bootstrap::coordinators(tolerates)),
    });
    let limits = workers.to_vec();
    let calibration =
        tokio::task::spawn_blocking(move || calibration::units(measuring::KERNELS, &limits));
    let quorum = bootstrap::start(&home.path, home.tolerates, children).await?;
    if quorum.is_restarted() {
        recovery::wait_for_coordinators(&quorum.grpc(), &progress).await?;
    }
    let client = crate::terminal::connect(&quorum.grpc(), Dialer::default()).await?;
    let participants = participants::prepare(&home.path, &client, workers.len()).await?;
    let client = client.with_reader(&participants.buyer);
    let units = calibration.await.map_err(|error| Error::local("time the kernels", error))?;
    measuring::hold_off_fixed_units(&client, &participants, units[0]).await?;
    progress.step(&format!("starting {} workers", workers.len()));
    let started =
        children.start_workers(&home.path, (workers, rentable), &client, &participants).await?;
    let machines: Vec<String> = started.iter().map(|worker| worker.machine.clone()).collect();
    participants.end_rentals(&client, &machines).await?;
    progress.step("measuring the machines' speeds");
    let measuring = Instant::now();
    measuring::measure(&client, &participants, &machines, &units, &progress).await?;
    let measuring = measuring.elapsed();
    progress.step(&format!("the machines were measured in {:.1} s", measuring.as_secs_f64()));
    participants.offer(&client, &machines, workers).await?;
    participants.fund(&client).await?;
    measuring::keep_measuring(&client, &participants, units[0]).await?;
    progress.step("storing the data on a quorum and submitting the job");
    let id = job.submit(&client, &participants.buyer).await?;
    progress.job(&id);
    let closed = client.follow_while_reachable(&id, |job| progress.show(job)).await?;
    let closed = verdict::with_digest(&client, closed).await?;
    progress.end();
    let receipt = build_outcome(home, &client, (job, &closed), &quorum, (begun, measuring)).await?;
    Ok(RunOutcome {
        rental_note: started.first().map(ReadyLine::rental_note).unwrap_or_default(),
        ..receipt
    })
}

/// Downloads the model, writes the receipt and the export, and checks the receipt's claims.
async fn build_outcome(
    home: &ClusterDir,
    client: &Client,
    (training, job): (&DemoJob, &v1::Job),
    quorum: &bootstrap::Quorum,
    (started, measuring): (Instant, Duration),
) -> Result<RunOutcome> {
    let mut value = result::receipt(job);
    let mut page = result::receipt_text(job);
    let mut unmet = verdict::unmet(job);
    let (folder, model) = match training {
        DemoJob::Perceptron(_) => (home.path.clone(), home.path.join("model.safetensors")),
        DemoJob::Language(..) => (home.path.join("model"), home.path.join("model")),
    };
    match proof::make(client, job, &folder, &model, &[]).await {
        Ok(proven) => {
            (value, page) = (proven.value, proven.text);
            value["model_path"] = json!(model);
        }
        Err(error) => unmet.push(error.message_with_hint()),
    }
    page.push('\n');
    // A cluster that an earlier version bootstrapped has no ledger blocks.
    if ask!(client, accounts_client::AccountsClient.get_economy, v1::GetEconomyRequest::default())?
        .block_bp
        > 0
    {
        match add_block(client, &job.id, &mut value, BLOCK_TIMEOUT).await {
            Ok(line) => page.push_str(&line),
            Err(error) => unmet.push(error.message_with_hint()),
        }
    }
    let seconds = started.elapsed().as_secs_f64();
    value["seconds"] = json!((seconds * 10.0).round() / 10.0);
    value["measuring_seconds"] = json!((measuring.as_secs_f64() * 10.0).round() / 10.0);
    value["web"] = json!(quorum.web());
    value["cluster"] = json!(quorum.grpc());
    if !unmet.is_empty() {
        value["unmet"] = json!(unmet);
    }
    // On a terminal, one coordinator's address is enough and fits on a line.
    let shown = if output::is_fitted() { 1 } else { quorum.grpc().len() };
    page.push_str(&format!("Web       {}\n", quorum.web()[..shown].join("  ")));
    page.push_str(&format!(
        "Cluster   export MATRIXAI_CLUSTER={}\n",
        quorum.grpc()[..shown].join(",")
    ));
    page.push_str(&format!("Folder    {}\n", home.path.display()));
    page.push_str(&format!("Seconds   {seconds:.1} from start to receipt\n"));
    if matches!(training, DemoJob::Perceptron(job) if job.summary().is_some()) && unmet.is_empty() {
        page.push_str(&format!("Next      matrixai predict {} FILE.csv\n", model.display()));
    }
    if let DemoJob::Language(file, _) = training
        && unmet.is_empty()
    {
        let story =
            tokio::task::block_in_place(|| language::generate_sample(&model, &file.prompt))?;
        page.push_str(&format!("\nThe model writes:\n\n{}\n", story.trim()));
        value["story"] = json!(story.trim());
    }
    export(client, &home.path).await?;
    artifact::write(
        &home.path.join("receipt.json"),
        matrixai_views::sorted(value.clone()).to_string().as_bytes(),
    )?;
    let nearby =
        LocalCluster { cluster: quorum.grpc(), key: home.path.join("keys").join("buyer.key") };
    Ok(RunOutcome { value, text: page, unmet, nearby, rental_note: String::new() })
}

async fn export(client: &Client, home: &Path) -> Result<()> {
    audit::export(client, &home.join("export")).await.map(|_| ())
}
