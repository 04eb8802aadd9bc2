//! `matrixai up`: a whole cluster on this machine and a real training on it, only through the public RPCs.
//!
//! Three coordinators and some workers run as child processes of this one, each in a folder of its own; everything
//! that follows — accounts, drilling, offers, the job — is what anyone could type by hand against any cluster.

mod calibration;
mod children;
mod founding;
mod measuring;
mod people;
mod progress;
mod training;
mod verdict;

use crate::{
    args::UpArgs,
    client::{Client, ask},
    error::{CliError, Result},
    follow::follow_while_reachable,
    language,
    nearby::{NearbyCluster, Signpost},
    output::{self, Format},
    proof, result,
    verbs::{artifact, audit, block::receipt::add_block},
};
use children::{Children, Ready};
use matrixai_proto::v1;
use matrixai_transport::Dialer;
use progress::Progress;
use serde_json::{Value, json};
use std::{
    path::{Path, PathBuf},
    time::{Duration, Instant},
};
use training::FirstTraining;

/// Longest wait for the block that holds the receipt: several draws may be spoiled on a busy computer.
const BLOCK_PATIENCE: Duration = Duration::from_secs(90);

pub(crate) async fn run(args: UpArgs, format: Format) -> Result<()> {
    let begun = Instant::now();
    let signpost = if args.exit { None } else { Signpost::take() };
    let (job, workers) = FirstTraining::wanted(&args)?;
    let home = Home::open(&args)?;
    let mut children = Children::default();
    let stop = tokio::signal::ctrl_c();
    tokio::pin!(stop);
    let outcome = tokio::select! {
        outcome = main_job((&workers, !args.exit), &job, &home, &mut children, begun) => Some(outcome),
        _ = &mut stop => None,
    };
    let outcome = match outcome {
        Some(Ok(receipt)) => {
            report(&receipt, format);
            if !args.exit {
                if let Err(error) = add_own_machine(&home, &mut children, &receipt.nearby).await {
                    output::note(&format!("`matrixai run` has no machine: {error}"));
                }
                output::note(&receipt.renting);
                let signpost = signpost.and_then(|signpost| signpost.pointing_at(&receipt.nearby));
                output::note("The cluster stays up; Ctrl-C ends it.");
                if signpost.is_some() {
                    output::note("In another terminal verbs find it and sign as its buyer: try `matrixai`.");
                }
                tokio::select! {
                    () = children.watch() => output::note("Nothing of the cluster is left."),
                    _ = &mut stop => {}
                }
            }
            receipt.unmet()
        }
        Some(Err(error)) => Err(error),
        None => Err(CliError::refused("ended by Ctrl-C before the job was done")),
    };
    if !args.exit {
        output::hint("Stopping the cluster.");
    }
    children.end().await;
    home.close(outcome.is_err());
    outcome
}

async fn add_own_machine(home: &Home, children: &mut Children, nearby: &NearbyCluster) -> Result<()> {
    let client = Client::connect(&nearby.cluster, Dialer::default()).await?;
    measuring::online(&client, &[children.start_own_worker(&home.path, &client).await?]).await
}

/// The folder of this cluster.
#[derive(Debug)]
struct Home {
    path: PathBuf,
    kept: bool,
}

impl Home {
    fn open(args: &UpArgs) -> Result<Self> {
        let path = match &args.data {
            Some(path) => path.clone(),
            None => std::env::temp_dir().join(format!("matrixai-up-{}", std::process::id())),
        };
        std::fs::create_dir_all(&path)
            .map_err(|error| CliError::local(&format!("make the folder {}", path.display()), error))?;
        let path = path
            .canonicalize()
            .map_err(|error| CliError::local(&format!("find the folder {}", path.display()), error))?;
        Ok(Self { path, kept: args.data.is_some() })
    }

    /// Without `--data` only the model, the receipt and the export outlive the cluster (everything, after a failure).
    fn close(&self, failed: bool) {
        if self.kept {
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

/// What a run ends with: the receipt and what of it did not hold.
#[derive(Debug)]
struct Receipt {
    value: Value,
    page: String,
    unmet: Vec<String>,
    nearby: NearbyCluster,
    /// Whether the trainers' machines can be rented, for people.
    renting: String,
}

impl Receipt {
    fn unmet(&self) -> Result<()> {
        if self.unmet.is_empty() {
            return Ok(());
        }
        Err(CliError::refused(format!("the receipt does not hold: {}", self.unmet.join("; "))))
    }
}

fn report(receipt: &Receipt, format: Format) {
    match format {
        Format::Json => {
            output::note(&receipt.page);
            output::json(&receipt.value);
        }
        Format::Table => output::line(&receipt.page),
    }
}

/// `rentable` says that the cluster stays up, so that its machines can be rented afterwards.
async fn main_job(
    (workers, rentable): (&[f64], bool),
    job: &FirstTraining,
    home: &Home,
    children: &mut Children,
    begun: Instant,
) -> Result<Receipt> {
    let progress = Progress::start();
    progress.say("starting three coordinators");
    let limits = workers.to_vec();
    let calibration = tokio::task::spawn_blocking(move || calibration::units(measuring::KERNELS, &limits));
    let quorum = founding::start(&home.path, children).await?;
    let client = Client::connect(&quorum.grpc(), Dialer::default()).await?;
    let people = people::prepare(&home.path, &client, workers.len()).await?;
    let client = client.reading_as(&people.buyer);
    let units = calibration.await.map_err(|error| CliError::local("time the kernels", error))?;
    measuring::hold_off_fixed_units(&client, &people, units[0]).await?;
    progress.say(&format!("starting {} workers", workers.len()));
    let started = children.start_workers(&home.path, (workers, rentable), &client, &people).await?;
    let machines: Vec<String> = started.iter().map(|worker| worker.machine.clone()).collect();
    people.end_rentals(&client, &machines).await?;
    progress.say("measuring the machines' speeds");
    let measuring = Instant::now();
    measuring::measure(&client, &people, &machines, &units, &progress).await?;
    let measuring = measuring.elapsed();
    progress.say(&format!("the machines were measured in {:.1} s", measuring.as_secs_f64()));
    people.offer(&client, &machines, workers).await?;
    people.fund(&client).await?;
    measuring::keep_measuring(&client, &people, &machines).await?;
    progress.say("storing the data on a quorum and submitting the job");
    let id = job.submit(&client, &people.buyer).await?;
    progress.job(&id);
    let closed = follow_while_reachable(&client, &id, |job| progress.show(job)).await?;
    let closed = verdict::with_digest(&client, closed).await?;
    progress.end();
    let receipt = write_up(home, &client, (job, &closed), &quorum, (begun, measuring)).await?;
    Ok(Receipt { renting: started.first().map(Ready::renting).unwrap_or_default(), ..receipt })
}

/// Fetches the model, writes receipt and exports, and judges the whole.
async fn write_up(
    home: &Home,
    client: &Client,
    (training, job): (&FirstTraining, &v1::Job),
    quorum: &founding::Quorum,
    (begun, measuring): (Instant, Duration),
) -> Result<Receipt> {
    let mut value = result::receipt(job);
    let mut page = result::page(job);
    let mut unmet = verdict::unmet(job);
    let (folder, model) = match training {
        FirstTraining::Perceptron(_) => (home.path.clone(), home.path.join("model.safetensors")),
        FirstTraining::Language(..) => (home.path.join("model"), home.path.join("model")),
    };
    match proof::make(client, job, &folder).await {
        Ok(proven) => {
            value = proven.value;
            page.push_str(&format!("{}\n", proven.conditions.trim_end()));
            value["model_path"] = json!(model);
            page.push_str(&format!("Model     {}\n", model.display()));
        }
        Err(error) => unmet.push(error.message),
    }
    // A folder that an earlier version has founded has no blocks.
    if ask!(client, accounts_client::AccountsClient.get_economy, v1::GetEconomyRequest::default())?.block_bp > 0 {
        match add_block(client, &job.id, &mut value, BLOCK_PATIENCE).await {
            Ok(line) => page.push_str(&line),
            Err(error) => unmet.push(error.message),
        }
    }
    let seconds = begun.elapsed().as_secs_f64();
    value["seconds"] = json!((seconds * 10.0).round() / 10.0);
    value["measuring_seconds"] = json!((measuring.as_secs_f64() * 10.0).round() / 10.0);
    value["web"] = json!(quorum.web());
    value["cluster"] = json!(quorum.grpc());
    if !unmet.is_empty() {
        value["unmet"] = json!(unmet);
    }
    // One coordinator's address is enough for people, and fits a line.
    let shown = if output::is_fitted() { 1 } else { quorum.grpc().len() };
    page.push_str(&format!("Web       {}\n", quorum.web()[..shown].join("  ")));
    page.push_str(&format!("Cluster   export MATRIXAI_CLUSTER={}\n", quorum.grpc()[..shown].join(",")));
    page.push_str(&format!("Folder    {}\n", home.path.display()));
    page.push_str(&format!("Seconds   {seconds:.1} from start to receipt\n"));
    if matches!(training, FirstTraining::Perceptron(job) if job.summary.is_some()) && unmet.is_empty() {
        page.push_str(&format!("Next      matrixai predict {} FILE.csv\n", model.display()));
    }
    if let FirstTraining::Language(file, _) = training
        && unmet.is_empty()
    {
        let story = tokio::task::block_in_place(|| language::generate_sample(&model, &file.prompt))?;
        page.push_str(&format!("\nThe model writes:\n\n{}\n", story.trim()));
        value["story"] = json!(story.trim());
    }
    export(client, &home.path).await?;
    artifact::write(&home.path.join("receipt.json"), value.to_string().as_bytes())?;
    let nearby = NearbyCluster { cluster: quorum.grpc(), key: home.path.join("keys").join("buyer.key") };
    Ok(Receipt { value, page, unmet, nearby, renting: String::new() })
}

async fn export(client: &Client, home: &Path) -> Result<()> {
    audit::export(client, &home.join("export")).await.map(|_| ())
}
