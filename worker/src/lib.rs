//! The worker: our agent on a machine. It keeps a session with any coordinator, computes what the machine is owed (drilling
//! units, virtual workers of trainings, reductions, replays) on one throttled thread, and reports under the machine key.
//!
//! How it hangs together: `session` turns messages into events, `actors` queues them, `agent` (pure) decides, `shell`
//! performs, `run` computes by way of `compute` and `pace`, and runs programs by way of processes of `launcher`; `journal` and `artifacts` are the disk. Absent: ledger and
//! matching rules, money, and any belief that a machine may state about its own speed.

mod actors;
pub mod agent;
mod artifacts;
mod cancel;
pub mod checking;
mod clock;
mod compute;
pub mod config;
pub mod convert;
mod coordinators;
mod declaration;
mod enrolment;
mod figures;
mod hardware;
mod identity;
mod invitation;
mod journal;
mod knocking;
mod launcher;
mod mailbox;
mod metrics;
mod pace;
mod parting;
mod rest;
mod run;
mod sealer;
mod session;
mod shell;
mod submit;
pub mod symlinks;
#[cfg(test)]
mod tests;
mod text;
mod turns;

pub use config::{Config, DEFAULTS};
pub use hardware::free_bytes;
pub use identity::{Known, clear, is_running};
pub use invitation::is_invited;
pub use pace::{LimitError, limit, set_limit};
pub use rest::{Told, tell};

use artifacts::{Artifacts, Cache};
use cancel::Cancel;
use clock::Clock;
use compute::Compute;
use coordinators::{Backoff, Coordinators};
use declaration::Declaration;
use identity::{Folder, machine_id, parse_hash};
use invitation::Invitation;
use journal::Journal;
use matrixai_kernels::{Chosen, gpu::Gpus};
use matrixai_proto::v1;
use matrixai_protocol::{Hash, drilling::Kernel};
use matrixai_telemetry::{Collector, Traces};
use matrixai_transport::{Certificates, Dialer};
use parting::Notice;
use rest::{Standing, Watch};
use run::{ContainerHost, Env, KeptRows, Leases, Recorder, Runners, Tenants, Workplace};
use sealer::Sealer;
use serde::Serialize;
use session::{Met, Session, SessionError, cluster_of};
use shell::{Outlet, Shell};
use std::{
    io::{self, IsTerminal as _, Write as _},
    process::ExitCode,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::sync::watch;

/// The file in the data folder that has the last ready line, for whoever has started a worker as a service and cannot read its output.
pub const READY_FILE: &str = "ready.json";
/// Threads for network and disk; computing has its own.
const RUNTIME_THREADS: usize = 2;
/// Longest wait for what still runs when the worker shuts down.
const CLOSING_MAX: Duration = Duration::from_secs(5);
/// Longest wait until the coordinators know that this machine leaves.
const FAREWELL_MAX: Duration = Duration::from_secs(1);
/// How often the journal drops what can no longer be asked for.
const PRUNE_EVERY: Duration = Duration::from_secs(3600);

/// Why a worker could not start or go on.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The data folder, or a key.
    #[error(transparent)]
    Identity(#[from] identity::IdentityError),
    /// The journal.
    #[error(transparent)]
    Journal(#[from] journal::JournalError),
    /// The CPU limit.
    #[error(transparent)]
    Limit(#[from] LimitError),
    /// An address in `join`.
    #[error(transparent)]
    Address(#[from] matrixai_transport::AddressError),
    /// The CA's certificate.
    #[error("TLS: {0}")]
    Tls(#[from] matrixai_transport::TlsError),
    /// The address or the certificate of the metrics.
    #[error(transparent)]
    Metrics(#[from] matrixai_telemetry::ServeError),
    /// The collector of traces.
    #[error(transparent)]
    Traces(#[from] matrixai_telemetry::ExportError),
    /// The configuration names another cluster than the data folder or the coordinators.
    #[error("the configuration insists on cluster {wanted}, but {who} belongs to {found}")]
    WrongCluster {
        /// The configuration's.
        wanted: String,
        /// The folder, or a coordinator's address.
        who: String,
        /// Its cluster.
        found: String,
    },
    /// A thread, a signal handler or the standard output.
    #[error("{0}: {1}")]
    System(&'static str, #[source] io::Error),
}

/// What a worker says on its standard output once it is set up, as one line of JSON.
#[derive(Debug, Clone, Serialize)]
pub struct Ready {
    /// Always "ready".
    pub event: &'static str,
    /// The machine's id in this cluster, in hex.
    pub machine: String,
    /// The machine's public key, in hex.
    pub machine_key: String,
    /// Of a machine that waits for its owner: what he sees it under, in hex.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub invitation: Option<String>,
    /// And the page on which he does.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub link: Option<String>,
    /// The accounts whose containers passed the worker's probe: "none", "owner" or "renters".
    pub containers: &'static str,
    /// The accounts whose containers can reach the internet, in the same words.
    pub internet: &'static str,
    /// The container features that the settings allow but that do not work here, with reasons and remedies, in complete sentences.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub containers_missing: Option<String>,
    /// Where it serves metrics, if it does.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub metrics: Option<String>,
}

/// Workers start their own program again as launchers and as keepers of containers. Whatever embeds one calls this first, and ends with
/// what it answers; none if this process is neither.
pub fn assist() -> Option<io::Result<ExitCode>> {
    match std::env::args_os().nth(1)?.to_str()? {
        launcher::VERB => Some(launcher::run().map(|()| ExitCode::SUCCESS)),
        matrixai_container::VERB => Some(matrixai_container::run()),
        _ => None,
    }
}

/// Runs a worker in this process until SIGTERM or ctrl-C, and then as long as its tasks have notice, or until the next of them: logs to the
/// standard error, the ready line to the standard output.
///
/// # Errors
/// When it cannot start. A lost connection is no error: it is dialled again for ever.
pub fn run(config: Config) -> Result<(), Error> {
    let filter = tracing_subscriber::EnvFilter::new(&config.log.level);
    // Whoever embeds this may log already.
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(io::stderr)
        .with_ansi(io::stderr().is_terminal())
        .try_init()
        .ok();
    let system = actix::System::with_tokio_rt(|| {
        tokio::runtime::Builder::new_multi_thread()
            .worker_threads(RUNTIME_THREADS)
            .enable_all()
            .build()
            .expect("the system gives threads and a timer")
    });
    system.block_on(async {
        let stop = signals()?;
        let collector = Collector::configured(&config.telemetry.otlp_endpoint, &config.telemetry.otlp_ca);
        let traces = collector.map(|to| Traces::start(&to, "matrixai-worker", Some(&config.data))).transpose()?;
        let served = serve(config, say_ready, stop).await;
        if let Some(traces) = traces {
            traces.shutdown().await;
        }
        served
    })
}

/// Runs a worker in the present actix system until `stop` completes; `ready` is called once, when the cluster is known and
/// everything is set up.
///
/// # Errors
/// As [`run`].
pub async fn serve(
    config: Config,
    ready: impl FnOnce(&Ready) -> io::Result<()>,
    stop: impl Future<Output = ()>,
) -> Result<(), Error> {
    let stopped = Cancel::default();
    let working = work(config, ready, &stopped);
    tokio::pin!(working, stop);
    tokio::select! {
        result = &mut working => return result,
        () = &mut stop => stopped.set(),
    }
    tracing::info!("shutting down");
    working.await
}

async fn work(config: Config, ready: impl FnOnce(&Ready) -> io::Result<()>, stopped: &Cancel) -> Result<(), Error> {
    let mut folder = Folder::open(&config.data)?;
    let data = folder.root().to_owned();
    let page = metrics::Page::start(&config.telemetry, &data).await?;
    if config.cpu_limit == 0.0 {
        limit(&data)?;
    } else {
        set_limit(&data, config.cpu_limit)?;
    }
    let signer = folder.machine_key()?;
    let invitation = match folder.enrolled() || !config.owner_key.as_os_str().is_empty() {
        true => None,
        false => Invitation::settle(&data, &config.owner_account, &config.invitation)?,
    };
    let gpus = Arc::new(if config.gpus { Gpus::find().limited(config.gpu_limit) } else { Gpus::default() });
    let kernels = tested_kernels(&gpus);
    identity::private_folder(&data.join("journal"))?;
    let (journal, mut journal_closed) = Journal::open(&data.join("journal"))?;
    journal.prune()?;
    let journal = Arc::new(journal);
    let cache = Arc::new(Cache::open(&data.join("artifacts"), config.artifacts.bytes_max)?);
    let tenants = Tenants::open(&data.join("tenants"), Arc::clone(&cache))?;
    let inventory = hardware::inventory(&data, &config.region, &gpus, !folder.enrolled());
    let patience = Duration::from_millis(config.session.timeout_ms);
    let certificates = config.certificates().map(Certificates::read).transpose()?;
    if let Some(certificates) = &certificates {
        // Ends with the runtime.
        tokio::spawn(certificates.clone().watch());
    }
    let coordinators = Arc::new(Coordinators::new(&config.join, &Dialer::new(certificates), patience, &config.data)?);
    let clock = Arc::new(Clock::start());

    check_pinned(&config.cluster, folder.cluster_id().as_ref(), "the data folder")?;
    let Some(found) = stopped.guard(find_cluster(&coordinators, &config)).await else { return Ok(()) };
    let (Met { cluster, web, .. }, address) = found;
    let pages = format!("{}://{web}", if config.certificates().is_some() { "https" } else { "http" });
    check_pinned(&config.cluster, Some(&cluster), &address)?;
    folder.belong(cluster, &address)?;

    let machine_key = signer.public_key();
    let sealer = Arc::new(Sealer::new(signer, cluster, Arc::clone(&clock)));
    let artifacts = Artifacts::new(cache, Arc::clone(&coordinators), Arc::clone(&sealer), patience);
    let cores = if config.cores == 0 { inventory.cores } else { config.cores };
    let cards = config.task_gpus.numbers(&hardware::Cards::find(&gpus));
    let resources = hardware::resources(&config.resources.0, &data);
    let trainings = run::TrainingStock::open(&data, &config.models)?;
    // Ends with the runtime.
    tokio::spawn(Arc::clone(&trainings).tidy(Arc::clone(&coordinators)));
    tokio::spawn(Arc::clone(&tenants).tidy(Arc::clone(&coordinators), machine_id(&cluster, &machine_key)));
    let workplace = Workplace::open(data.join("programs"), (cores, inventory.ram_bytes), &cards, &resources)?;
    let containers = ContainerHost::open(&config, &data, &workplace, &cards, &gpus).await;
    let mut capabilities = containers.capabilities();
    let probed = capabilities.borrow().clone();
    let env = Arc::new(Env {
        trainings,
        tenants,
        workplace,
        containers,
        leases: Leases::default(),
        recorder: Recorder::default(),
        figures: page.figures(),
        compute: Compute::new(&data, hardware::cores()),
        disabled: kernels.disabled(),
        kernels: Arc::new(kernels),
        ram_bytes: inventory.ram_bytes,
        artifacts,
        coordinators: Arc::clone(&coordinators),
        sealer: Arc::clone(&sealer),
        journal: Arc::clone(&journal),
        machine_key,
        uploads_max: config.artifacts.uploads_max,
        dataset: Mutex::new(None),
        rows: Arc::new(KeptRows::open(&data.join("rows"))),
        own_share: config.own_share,
        own_rested: watch::Sender::new(tokio::time::Instant::now()),
        block_check: config.block_check,
    });
    let mut enrolment = enrolment::Enrolment::new(folder, config.owner_key, inventory);
    enrolment.check()?;
    let digits = invitation.map(|invitation| hex::encode(invitation.bytes));
    let line = Ready {
        event: "ready",
        machine: hex::encode(machine_id(&cluster, &machine_key)),
        machine_key: hex::encode(machine_key),
        link: digits.as_ref().map(|digits| format!("{pages}/share?invitation={digits}")),
        invitation: digits,
        containers: probed.containers.as_str(),
        internet: probed.internet.as_str(),
        containers_missing: probed.missing,
        metrics: page.address(),
    };
    leave_ready(&data, &line);
    ready(&line).map_err(|error| Error::System("write the ready line", error))?;
    if let Some(invitation) = invitation {
        let (machine, link, digits) = (line.machine, line.link.unwrap_or_default(), hex::encode(invitation.bytes));
        tracing::info!(
            "machine {machine} waits for its owner, who opens {link} or runs `matrixai machine enrol {digits}`"
        );
        let knock = (invitation, enrolment.command(&sealer, &invitation.owner));
        // If it is stopped first, the loop below does not begin.
        if stopped.guard(knocking::until_enrolled(&coordinators, &cluster, knock, patience)).await.is_some() {
            tracing::info!("its owner has enrolled it");
            enrolment.welcomed();
        }
    }
    if config.programs == config::Programs::Renters && !launcher::nobody::can_be() {
        tracing::warn!(
            "programs of others have the rights of this worker's user, and can read its key and whatever he can: only root can have them run \
             as nobody, where that user exists"
        );
    }
    let host = match config.host.as_str() {
        _ if config.programs == config::Programs::None => String::new(),
        "" => hardware::address_towards(&address).await,
        host => host.to_owned(),
    };
    let settled = v1::DeclareCapacity {
        cores,
        programs: config.programs.as_str().to_owned(),
        gpus: u32::try_from(cards.len()).unwrap_or(u32::MAX),
        undrilled: !config.drills,
        resources: v1::Resource::all(&resources),
        host,
        ..v1::DeclareCapacity::default()
    };
    let mut declaration = Declaration::new(settled, Arc::clone(&clock), &data);
    let mut standing = Watch::start(data, config.rest);
    page.joined(&env, cores, standing.clone());
    let (welcomed, mut welcomes) = watch::channel(false);
    let pruning = tokio::spawn(prune_now_and_then(Arc::clone(&journal)));
    // As long as it is paused there is neither an agent nor a session: to the coordinators it is away.
    while stopped.guard(rest::until(&mut standing, Standing::may_run)).await.is_some() {
        let (outlet, parted, farewell) = (Outlet::new(page.figures()), Cancel::default(), Cancel::default());
        env.leases.go_on();
        let agent = agent::Agent::new(machine_key, journal.reports()?);
        let handle = actors::Handle::start(agent, Arc::clone(&clock), |mailbox| Shell {
            runners: Runners::new(Arc::clone(&env), mailbox.clone(), Arc::clone(&clock)),
            outlet: outlet.clone(),
            sealer: Arc::clone(&sealer),
            journal: Arc::clone(&journal),
            mailbox,
            said: None,
            parted: parted.clone(),
            farewell: farewell.clone(),
        });
        let session = Session {
            coordinators: Arc::clone(&coordinators),
            sealer: Arc::clone(&sealer),
            clock: Arc::clone(&clock),
            outlet: outlet.clone(),
            mailbox: handle.mailbox.clone(),
            holding: handle.holding.clone(),
            enrolment: &mut enrolment,
            present: env.workplace.present(),
            containers: Arc::clone(&env.containers),
            settings: config.session.clone(),
            welcomed: &welcomed,
        };
        let ends = Cancel::default();
        let follow = async {
            loop {
                let now = *standing.borrow_and_update();
                if !now.may_run() {
                    break;
                }
                // Without a session nobody hears it, nor does this machine know the ledger's time. The next welcome brings it here again.
                if outlet.is_open() {
                    declaration.set_features(welcomes.borrow().then(|| env.containers.features()));
                    handle.mailbox.tell(agent::Event::Declared { report: declaration.of(now) }).await;
                }
                let news = async {
                    tokio::select! {
                        welcome = welcomes.changed() => welcome.is_ok(),
                        probed = capabilities.changed() => probed.is_ok(),
                        change = rest::next(&mut standing) => change.is_some(),
                    }
                };
                if stopped.guard(news).await != Some(true) {
                    break;
                }
            }
            let notice = Notice::of(*standing.borrow());
            if !notice.is_none() {
                let leaves = declaration.of(Standing::Drains("it leaves"));
                handle.mailbox.tell(agent::Event::Declared { report: leaves }).await;
                notice
                    .give(&handle.mailbox, &env.leases, &parted, rest::until(&mut standing, Standing::is_at_once))
                    .await;
            }
            if outlet.is_open() {
                // Its tasks go to others now, and not only once it has been silent for long enough.
                handle.mailbox.tell(agent::Event::Declared { report: declaration.farewell() }).await;
                tokio::time::timeout(FAREWELL_MAX, farewell.wait()).await.ok();
            }
            ends.set();
        };
        tokio::join!(session.keep(&ends), follow);
        handle.stop().await;
    }
    pruning.abort();
    // It has a part of the journal until it is gone.
    pruning.await.ok();
    drop((env, journal));
    // Until the last task is gone the folder cannot be opened again.
    if tokio::time::timeout(CLOSING_MAX, journal_closed.recv()).await.is_err() {
        tracing::warn!("some work did not end in time");
    }
    Ok(())
}

/// What GPUs drill where there are any. `fgemm` stays with the processor: trainings are split by its speed, and the processor
/// computes those.
const GPU_KERNELS: [Kernel; 3] = [Kernel::Igemm, Kernel::Memwalk, Kernel::Qmlp];

/// Runs the known answers of all kernels on every path of this machine, on all of its cores, and says what will not be used.
fn tested_kernels(gpus: &Arc<Gpus>) -> Chosen {
    for gpu in gpus.all() {
        tracing::info!(%gpu, "found a GPU");
        for trial in gpu.trials().iter().filter(|trial| !trial.right) {
            let (kernel, path) = (trial.kernel, trial.path.name());
            tracing::error!(%gpu, %kernel, path, "missed its known answers and is not used for them");
        }
    }
    let chosen = Chosen::new(hardware::cores() as usize).with_gpus(Arc::clone(gpus), &GPU_KERNELS, |error| {
        tracing::warn!(%error, "the GPUs did not compute a unit: the processor does");
    });
    for trial in chosen.trials().iter().filter(|trial| !trial.right) {
        tracing::error!(kernel = %trial.kernel, path = trial.path, "missed its known answers on this machine and is not used");
    }
    for kernel in Kernel::BUILT_IN {
        match chosen.path(kernel) {
            Some(path) => tracing::info!(%kernel, path, "drilling will be computed by"),
            None => tracing::error!(%kernel, "no path of this machine knows the answers: this kernel is disabled"),
        }
    }
    chosen
}

fn check_pinned(wanted: &str, found: Option<&Hash>, who: &str) -> Result<(), Error> {
    match (parse_hash(wanted), found) {
        (Some(pinned), Some(found)) if pinned != *found => {
            Err(Error::WrongCluster { wanted: wanted.to_owned(), who: who.to_owned(), found: hex::encode(found) })
        }
        _ => Ok(()),
    }
}

/// Asks around until a coordinator says what cluster it is part of.
async fn find_cluster(coordinators: &Coordinators, config: &Config) -> (Met, String) {
    let patience = Duration::from_millis(config.session.timeout_ms);
    let (min, max) = (config.session.backoff_ms_min, config.session.backoff_ms_max);
    let mut backoff = Backoff::new(Duration::from_millis(min), Duration::from_millis(max));
    loop {
        for coordinator in coordinators.around() {
            match cluster_of(coordinator.channel.clone(), patience).await {
                Ok(met) => {
                    coordinators.prefer(&coordinator);
                    return (met, coordinator.address.clone());
                }
                Err(SessionError::NoCluster) => {
                    tracing::info!(address = coordinator.address, "not part of a cluster yet");
                }
                Err(error) => tracing::warn!(address = coordinator.address, %error, "no answer from a coordinator"),
            }
        }
        tokio::time::sleep(backoff.next()).await;
    }
}

async fn prune_now_and_then(journal: Arc<Journal>) {
    loop {
        tokio::time::sleep(PRUNE_EVERY).await;
        let journal = Arc::clone(&journal);
        if let Err(error) = artifacts::blocking(move || journal.prune()).await {
            tracing::warn!(%error, "the journal keeps what it no longer needs");
        }
    }
}

fn signals() -> Result<impl Future<Output = ()>, Error> {
    use tokio::signal::unix::{SignalKind, signal};
    let failed = |error| Error::System("listen for signals", error);
    let mut terminate = signal(SignalKind::terminate()).map_err(failed)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(failed)?;
    let mut next = async move || {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    };
    Ok(async move {
        next().await;
        tokio::spawn(async move {
            next().await;
            // Whatever was acknowledged is on disk, and launchers end with this process.
            tracing::info!("told twice: it ends at once");
            std::process::exit(0);
        });
    })
}

/// Writes [`READY_FILE`]. The worker does its work without it, on a full disk too.
fn leave_ready(data: &std::path::Path, ready: &Ready) {
    let line = serde_json::to_vec(ready).expect("texts are JSON");
    if let Err(error) = identity::write_atomically(&data.join(READY_FILE), &line, 0o600) {
        tracing::warn!(%error, "the ready line is not written down");
    }
}

fn say_ready(ready: &Ready) -> io::Result<()> {
    let mut line = serde_json::to_vec(ready)?;
    line.push(b'\n');
    let mut out = io::stdout().lock();
    out.write_all(&line)?;
    out.flush()
}
