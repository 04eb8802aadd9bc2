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
mod signals;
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
use signals::StopSignals;
use std::{
    path::{Path, PathBuf},
    time::{Duration, Instant},
};
use training::DemoJob;

/// The maximum wait for the block that contains the receipt. On a busy computer, several writer
/// elections may fail.
const BLOCK_TIMEOUT: Duration = Duration::from_secs(90);
/// The maximum wait for the list of rented machines when the cluster is stopped.
const RENTALS_TIMEOUT: Duration = Duration::from_secs(5);
const RECEIPT: &str = "receipt.json";

pub(crate) async fn run(args: UpArgs, format: Format) -> Result<()> {
    let started = Instant::now();
    let discovery = if args.exit { None } else { DiscoveryFile::acquire() };
    let (job, workers) = DemoJob::from_args(&args)?;
    let home = ClusterDir::open(&args)?;
    let mut children = Children::default();
    let mut stop = StopSignals::listen()?;
    let demo = (&job, may_skip_job(&args, &home));
    let outcome = tokio::select! {
        outcome = run_demo((&workers, !args.exit), demo, &home, &mut children, started) => Some(outcome),
        () = stop.requested() => None,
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
                    () = stop.requested() => {}
                }
                // A temporary cluster's saves would be deleted with its coordinators' directories.
                if home.persistent {
                    tokio::select! {
                        () = wait_for_final_saves(&mut children, &receipt.nearby) => {}
                        () = stop.repeated() => {}
                    }
                }
            }
            receipt.unmet()
        }
        Some(Err(error)) => Err(error),
        None => Err(Error::refused("interrupted before the job finished")),
    };
    if !args.exit {
        output::hint("Stopping the cluster.");
    }
    children.end().await;
    home.close(outcome.is_err());
    outcome
}

/// Whether an earlier run has finished its training job, and this one only brings the cluster back.
fn may_skip_job(args: &UpArgs, home: &ClusterDir) -> bool {
    let asks_for_job = args.exit || args.job.is_some() || args.csv.is_some();
    !asks_for_job && home.path.join(RECEIPT).exists()
}

/// Shuts down the workers that may run programs, while the coordinators can still store their saves.
///
/// The other workers later exit together with the coordinators. A training job would otherwise see
/// its machines leave, instead of resuming at the next start.
async fn wait_for_final_saves(children: &mut Children, nearby: &LocalCluster) {
    if !children.has_running_worker() {
        return;
    }
    let listing = async {
        crate::terminal::connect(&nearby.cluster, Dialer::default()).await?.list_machines().await
    };
    let listed = tokio::time::timeout(RENTALS_TIMEOUT, listing).await;
    let machines: Option<Vec<v1::Machine>> = listed.ok().and_then(|reply| reply.ok());
    let may_be_rented = |id: &str| {
        machines.as_ref().is_none_or(|all| {
            all.iter().any(|of| hex::encode(&of.id) == id && !of.agreement.is_empty())
        })
    };
    children.drain_workers(may_be_rented).await;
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
    _lock: std::fs::File,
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
        let lock = std::fs::File::open(&path)
            .map_err(|error| Error::local(&format!("open {}", path.display()), error))?;
        // Some network file systems have no locks, so only a lock that is held counts.
        if matches!(lock.try_lock(), Err(std::fs::TryLockError::WouldBlock)) {
            let action = format!("start a cluster in {}", path.display());
            return Err(Error::local(&action, "another `matrixai up` is running there"));
        }
        let tolerates = bootstrap::tolerance(&path, args.tolerate)?;
        Ok(Self { path, persistent: args.data.is_some(), tolerates, _lock: lock })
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
    /// Describes a cluster that has been restarted without a training job.
    fn resumed(home: &ClusterDir, quorum: &bootstrap::Quorum, rental_note: String) -> Self {
        let value = json!({ "resumed": true, "web": quorum.web(), "cluster": quorum.grpc() });
        let text = format!(
            "Resumed   the existing ledger; --job, --csv or --exit runs a training job on it\n{}",
            describe_cluster(home, quorum)
        );
        Self { value, text, unmet: Vec::new(), nearby: local_cluster(home, quorum), rental_note }
    }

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
/// cluster stays up, so that its machines can be rented afterwards. With `may_skip_job`, an existing
/// ledger gets no new job and keeps its rentals.
async fn run_demo(
    (workers, rentable): (&[f64], bool),
    (job, may_skip_job): (&DemoJob, bool),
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
    let rental_note = started.first().map(ReadyLine::rental_note).unwrap_or_default();
    let skips_job = may_skip_job && quorum.is_restarted();
    if !skips_job {
        participants.end_rentals(&client, &machines).await?;
    }
    progress.step("measuring the machines' speeds");
    let measuring = Instant::now();
    measuring::measure(&client, &participants, &machines, &units, &progress).await?;
    let measuring = measuring.elapsed();
    progress.step(&format!("the machines were measured in {:.1} s", measuring.as_secs_f64()));
    participants.offer(&client, &machines, workers).await?;
    participants.fund(&client).await?;
    measuring::keep_measuring(&client, &participants, units[0]).await?;
    if skips_job {
        progress.end();
        return Ok(RunOutcome::resumed(home, &quorum, rental_note));
    }
    progress.step("storing the data on a quorum and submitting the job");
    let id = job.submit(&client, &participants.buyer).await?;
    progress.job(&id);
    let closed = client.follow_while_reachable(&id, |job| progress.show(job)).await?;
    let closed = verdict::with_digest(&client, closed).await?;
    progress.end();
    let receipt = build_outcome(home, &client, (job, &closed), &quorum, (begun, measuring)).await?;
    Ok(RunOutcome { rental_note, ..receipt })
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
    page.push_str(&describe_cluster(home, quorum));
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
        &home.path.join(RECEIPT),
        matrixai_views::sorted(value.clone()).to_string().as_bytes(),
    )?;
    let nearby = local_cluster(home, quorum);
    Ok(RunOutcome { value, text: page, unmet, nearby, rental_note: String::new() })
}

/// Returns the lines with the cluster's addresses and directory.
fn describe_cluster(home: &ClusterDir, quorum: &bootstrap::Quorum) -> String {
    // On a terminal, one coordinator's address is enough and fits on a line.
    let shown = if output::is_fitted() { 1 } else { quorum.grpc().len() };
    format!(
        "Web       {}\nCluster   export MATRIXAI_CLUSTER={}\nFolder    {}\n",
        quorum.web()[..shown].join("  "),
        quorum.grpc()[..shown].join(","),
        home.path.display()
    )
}

fn local_cluster(home: &ClusterDir, quorum: &bootstrap::Quorum) -> LocalCluster {
    LocalCluster { cluster: quorum.grpc(), key: home.path.join("keys").join("buyer.key") }
}

async fn export(client: &Client, home: &Path) -> Result<()> {
    audit::export(client, &home.join("export")).await.map(|_| ())
}
