//! The worker is the MatrixAI agent on a machine. It maintains a session with one of the
//! coordinators, computes the machine's assignments (drilling work units, virtual workers of
//! training jobs, reductions and replays) on one throttled thread, and signs its reports with the
//! machine key.
//!
//! `session` turns messages into events, `actors` queues them, the pure `agent` decides, and
//! `shell` performs its actions. `run` computes through `compute` and `throttle`, and on Linux runs
//! programs in `launcher` processes. `journal` and `artifacts` hold the data on disk. The worker contains no
//! ledger or matching rules, handles no money, and never makes claims about its own speed.

// The shared modules have parts that only native programs use. Linux still reports all unused code.
#![cfg_attr(not(target_os = "linux"), allow(dead_code))]

mod actors;
pub mod agent;
mod artifacts;
mod availability;
mod caller;
mod cancel;
pub mod checking;
mod clock;
mod compute;
pub mod config;
pub mod convert;
mod coordinators;
mod counters;
mod declaration;
mod devices;
mod disputes;
mod enrolment;
mod enrolment_request;
mod features;
mod hardware;
mod identity;
mod invitation;
mod job_keys;
mod journal;
mod keyed_locks;
#[cfg(target_os = "linux")]
mod launcher;
mod mailbox;
#[cfg(target_os = "linux")]
mod mesh;
mod metrics;
mod owner;
mod paused;
mod ready;
mod referee;
mod run;
mod sealer;
mod self_test;
mod session;
mod shell;
mod shutdown;
mod streams;
mod submit;
mod swarm;

#[cfg(test)]
mod tests;
mod text;
mod throttle;

pub use availability::{AvailabilityCommand, Exposure, StatusReport, set_availability};
pub use caller::relay_route;
pub use config::{Config, DEFAULTS};
pub use identity::{StoredIdentity, clear, is_running};
pub use invitation::is_invited;
pub use ready::{READY_FILE, Ready};
pub use run::programs::{RUNS_PROGRAMS, prepare_shared_cgroup};
pub use throttle::{LimitError, limit, set_limit};

use artifacts::{Artifacts, Cache};
use availability::{StatusReporter, WorkerStatus};
use cancel::Cancel;
use clock::Clock;
use compute::Compute;
use coordinators::{Backoff, Coordinators};
use declaration::Declaration;
use devices::Devices;
use identity::{DataDir, parse_hash};
use invitation::Invitation;
use journal::Journal;
use matrixai_proto::v1;
use matrixai_protocol::access::TEAMS_RULES_VERSION;
use matrixai_protocol::{Hash, ids::machine_id};
use matrixai_streams::QUIET_LIBRARIES;
use matrixai_telemetry::{Collector, Traces};
use matrixai_transport::{Certificates, Dialer};
use ready::{print_ready, write_ready_file};
use run::{
    ArrayEnv, Leases, ProgramHost, Recorder, RowCache, RunnerEnv, Runners, Tenants, WorkArea,
};
use sealer::Sealer;
use self_test::tested_kernels;
use session::{Confirmer, CoordinatorStatus, Session, SessionError, cluster_of};
use shell::{Outlet, Shell};
use shutdown::{GracePeriod, signals};
use std::sync::atomic::{AtomicBool, Ordering};
use std::{
    io::{self, IsTerminal as _},
    process::ExitCode,
    sync::{Arc, Mutex},
    time::Duration,
};
use streams::TaskStreams;
use tokio::sync::watch;

/// The number of async runtime threads for network and disk I/O. Computation uses separate threads.
const RUNTIME_THREADS: usize = 2;
/// The maximum time to wait for running work at shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum time to wait for the coordinators to acknowledge that this machine is going offline.
const OFFLINE_NOTICE_TIMEOUT: Duration = Duration::from_secs(1);
/// The interval at which the journal removes entries that can no longer be requested.
const PRUNE_INTERVAL: Duration = Duration::from_secs(3600);

/// An error that prevents a worker from starting or continuing.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The data directory or a key is unusable.
    #[error(transparent)]
    Identity(#[from] identity::IdentityError),
    /// The journal could not be opened or read.
    #[error(transparent)]
    Journal(#[from] journal::JournalError),
    /// The CPU limit is invalid or could not be stored.
    #[error(transparent)]
    Limit(#[from] LimitError),
    /// A coordinator address in the setting `join` is invalid.
    #[error(transparent)]
    Address(#[from] matrixai_transport::AddressError),
    /// The CA certificate could not be loaded.
    #[error("cannot set up TLS: {0}")]
    Tls(#[from] matrixai_transport::TlsError),
    /// The address or certificate of the metrics endpoint is unusable.
    #[error(transparent)]
    Metrics(#[from] matrixai_telemetry::ServeError),
    /// The trace exporter could not be set up.
    #[error(transparent)]
    Traces(#[from] matrixai_telemetry::ExportError),
    /// The CPU has failed a known-answer test.
    #[error(transparent)]
    Arithmetic(#[from] matrixai_devices::WrongAnswers),
    /// The GPU that the setting `device` names does not exist.
    #[error(transparent)]
    Device(#[from] matrixai_devices::SelectionError),
    /// The configuration pins a different cluster from that of the data directory or the
    /// coordinators.
    #[error("the configuration requires cluster {wanted}, but {who} belongs to {found}")]
    WrongCluster {
        /// The cluster ID in the configuration.
        wanted: String,
        /// The source of the conflicting ID: the data directory or a coordinator's address.
        who: String,
        /// The cluster ID that conflicts with the configured one.
        found: String,
    },
    /// A system operation failed, such as starting a thread, installing a signal handler or writing
    /// to standard output.
    #[error("{0}: {1}")]
    System(&'static str, #[source] io::Error),
}

/// Runs this process as one of the worker's helpers, such as a task launcher, if its first
/// argument requests that, and returns `None` otherwise. The worker re-executes its own program for
/// these roles, so an embedding program must call this first and exit with the result.
pub fn run_helper_process() -> Option<io::Result<ExitCode>> {
    match std::env::args_os().nth(1)?.to_str()? {
        matrixai_proto::referee::REFEREE_SUBCOMMAND => Some(Ok(referee::serve())),
        subcommand => run::programs::run_helper(subcommand),
    }
}

/// Runs a worker in this process, with logs on standard error and the ready line on standard
/// output. After SIGTERM or Ctrl-C it waits for its tasks' grace period; a second signal makes it
/// exit immediately.
///
/// # Errors
/// Fails if the worker cannot start. A lost connection is not an error, because the worker
/// reconnects indefinitely.
pub fn run(config: Config) -> Result<(), Error> {
    // At the level `trace`, the HTTP client would log presigned URLs and credentials.
    let directives = format!("{QUIET_LIBRARIES},ureq=error,{}", config.log.level);
    let filter = tracing_subscriber::EnvFilter::new(directives);
    // Ignore the error, because the embedding program may have set up logging already.
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(io::stderr)
        .with_ansi(io::stderr().is_terminal())
        .try_init()
        .ok();
    let work = async {
        let stop = signals().map_err(|error| Error::System("listen for signals", error))?;
        let collector =
            Collector::configured(&config.telemetry.otlp_endpoint, &config.telemetry.otlp_ca);
        let traces = collector
            .map(|to| Traces::start(&to, "matrixai-worker", Some(&config.data)))
            .transpose()?;
        let served = serve(config, print_ready, stop).await;
        if let Some(traces) = traces {
            traces.shutdown().await;
        }
        served
    };
    matrixai_transport::with_runtime(RUNTIME_THREADS, |runtime| {
        actix::System::with_tokio_rt(|| runtime).block_on(work)
    })
    .map_err(|error| Error::System("start the runtime", error))?
}

/// Runs a worker in the current actix system until `stop` completes. `ready` is called once, when
/// the cluster is known and setup is complete.
///
/// # Errors
/// See [`run`].
pub async fn serve(
    config: Config,
    ready: impl FnOnce(&Ready) -> io::Result<()>,
    stop: impl Future<Output = ()>,
) -> Result<(), Error> {
    let stopped = Cancel::default();
    let working = run_worker(config, ready, &stopped);
    tokio::pin!(working, stop);
    tokio::select! {
        result = &mut working => return result,
        () = &mut stop => stopped.set(),
    }
    tracing::info!("shutting down");
    working.await
}

async fn run_worker(
    config: Config,
    ready: impl FnOnce(&Ready) -> io::Result<()>,
    stopped: &Cancel,
) -> Result<(), Error> {
    let config = config.for_this_system();
    let mut data_dir = DataDir::open(&config.data)?;
    let data = data_dir.root().to_owned();
    StatusReport::mark_starting(&data);
    let metrics_endpoint = metrics::MetricsEndpoint::start(&config.telemetry, &data).await?;
    if config.cpu_limit == 0.0 {
        limit(&data)?;
    } else {
        set_limit(&data, config.cpu_limit)?;
    }
    let signer = data_dir.machine_key()?;
    let invitation = match data_dir.enrolled() || !config.owner_key.as_os_str().is_empty() {
        true => None,
        false => Invitation::resolve(&data, &config.owner_account, &config.invitation)?,
    };
    self_test::check_arithmetic()?;
    let devices = Arc::new(Devices::open(&config)?);
    let (gpus, mut device_changes) = (Arc::clone(&devices.drilling), devices.monitor());
    let kernels = tested_kernels(&gpus, devices.gpu().is_some());
    identity::create_private_dir(&data.join("journal"))?;
    let (journal, mut journal_closed) = Journal::open(&data.join("journal"))?;
    journal.prune()?;
    let journal = Arc::new(journal);
    let cache = Arc::new(Cache::open(&data.join("artifacts"), config.artifacts.bytes_max)?);
    let models = Arc::new(Cache::open(&data.join("uploaded-models"), config.models.bytes_max)?);
    let caches = [Arc::clone(&cache), Arc::clone(&models)];
    let tenants = Tenants::open(&data.join("tenants"), caches)?;
    let mut inventory =
        hardware::inventory(&data, &config.region, &devices.own, !data_dir.enrolled());
    if let Some(gpu) = devices.gpu() {
        inventory.ram_bytes = inventory.ram_bytes.min(gpu.memory_bytes());
    }
    let timeout = Duration::from_millis(config.session.timeout_ms);
    let certificates = config.certificates().map(Certificates::read).transpose()?;
    if let Some(certificates) = &certificates {
        // The certificate watcher stops with the runtime.
        tokio::spawn(certificates.clone().watch());
    }
    let coordinators = Arc::new(Coordinators::new(
        &config.join,
        &Dialer::new(certificates).with_proxy_from_environment(),
        timeout,
        &config.data,
    )?);
    let clock = Arc::new(Clock::start());

    check_pinned(&config.cluster, data_dir.cluster_id().as_ref(), "the data directory")?;
    let Some(found) = stopped.guard(find_cluster(&coordinators, &config)).await else {
        return Ok(());
    };
    let (status, address) = found;
    let (cluster, pages) = (status.cluster, status.pages_url(config.certificates().is_some()));
    check_pinned(&config.cluster, Some(&cluster), &address)?;
    data_dir.bind_to_cluster(cluster, &address)?;

    let machine_key = signer.public_key();
    coordinators.membership.set(&signer, cluster, &[]);
    let sealer = Arc::new(Sealer::new(signer, cluster, Arc::clone(&clock)));
    let artifacts = Artifacts::new(cache, Arc::clone(&coordinators), Arc::clone(&sealer), timeout)
        .with_model_cache(models);
    let cores = if config.cores == 0 { inventory.cores } else { config.cores };
    let task_gpus = devices.task_gpus.clone();
    let resources = hardware::resources(&config.resources.0, &data);
    let trainings = run::TrainingStore::open(&data, &config.models)?;
    let keys = job_keys::JobKeys::default();
    // These clean-up tasks stop with the runtime.
    tokio::spawn(keys.clone().expire());
    tokio::spawn(Arc::clone(&trainings).clean_up_periodically(Arc::clone(&coordinators)));
    tokio::spawn(
        Arc::clone(&tenants)
            .clean_up_periodically(Arc::clone(&coordinators), machine_id(&cluster, &machine_key)),
    );
    let work_area = WorkArea::open(
        data.join("programs"),
        (cores, inventory.ram_bytes),
        &task_gpus,
        &resources,
    )?;
    let programs =
        ProgramHost::open(&config, &data, &work_area, &devices, (&coordinators, &sealer)).await;
    let mut capabilities = programs.capabilities();
    let probed = capabilities.borrow().clone();
    let swarms = swarm::Swarms::new(config.artifacts.share, &coordinators, &sealer);
    let arrays = Arc::new(ArrayEnv::new(programs, swarms));
    let owner_check = (config.programs == config::Programs::Owner)
        .then(|| owner::OwnerCheck::start(&coordinators, &sealer, &data));
    let env = Arc::new(RunnerEnv {
        owner_check: owner_check.clone(),
        keys,
        trainings,
        players: Arc::default(),
        followed_disputes: Arc::default(),
        tenants,
        work_area,
        leases: Leases::default(),
        recorder: Recorder::default(),
        counters: metrics_endpoint.counters(),
        compute: Compute::new(&data, hardware::cores()),
        disabled: kernels.disabled(),
        kernels: Arc::new(kernels),
        devices: Arc::clone(&devices),
        ram_bytes: inventory.ram_bytes,
        artifacts,
        coordinators: Arc::clone(&coordinators),
        sealer: Arc::clone(&sealer),
        journal: Arc::clone(&journal),
        machine_key,
        uploads_max: config.artifacts.uploads_max,
        dataset: Mutex::new(None),
        rows: Arc::new(RowCache::open(&data.join("rows"))),
        own_share: config.own_share,
        next_own_unit_at: watch::Sender::new(tokio::time::Instant::now()),
        block_check: config.block_check,
        reports_cpu_time: AtomicBool::new(false),
    });
    let mut enrolment = enrolment::Enrolment::new(data_dir, config.owner_key, inventory);
    enrolment.check()?;
    let invitation_hex = invitation.map(|invitation| hex::encode(invitation.bytes));
    let line = Ready {
        event: "ready",
        machine: hex::encode(machine_id(&cluster, &machine_key)),
        machine_key: hex::encode(machine_key),
        link: invitation_hex
            .as_ref()
            .map(|invitation_hex| format!("{pages}/share?invitation={invitation_hex}")),
        invitation: invitation_hex,
        containers: probed.containers.as_str(),
        internet: probed.internet.as_str(),
        containers_missing: probed.missing,
        device: devices.for_models().to_string(),
        metrics: metrics_endpoint.address(),
    };
    write_ready_file(&data, &line);
    ready(&line).map_err(|error| Error::System("write the ready line", error))?;
    if let Some(invitation) = invitation {
        let (machine, link, invitation_hex) =
            (line.machine, line.link.unwrap_or_default(), hex::encode(invitation.bytes));
        tracing::info!(
            "machine {machine} waits for its owner to enrol it: open {link} or run `matrixai \
             machine enrol {invitation_hex}`"
        );
        let request = (invitation, enrolment.command(&sealer, &invitation.owner));
        // If the worker is stopped before enrolment, the main loop below does not start.
        if stopped
            .guard(enrolment_request::until_enrolled(&coordinators, &cluster, request, timeout))
            .await
            .is_some()
        {
            tracing::info!("the owner has enrolled this machine");
            enrolment.mark_enrolled();
        }
    }
    let host = match config.host.as_str() {
        _ if config.programs == config::Programs::None => String::new(),
        "" => hardware::address_towards(&address).await,
        host => host.to_owned(),
    };
    let static_capacity = v1::DeclareCapacity {
        cores,
        programs: config.programs.as_str().to_owned(),
        gpus: u32::try_from(task_gpus.len()).unwrap_or(u32::MAX),
        undrilled: !config.drills,
        resources: v1::Resource::all(&resources),
        host,
        ..v1::DeclareCapacity::default()
    };
    let mut declaration =
        Declaration::new(static_capacity, Arc::clone(&clock), Arc::clone(&devices), &data);
    let mut status = availability::watch_status(data.clone(), config.rest)
        .map_err(|error| Error::System("monitor the machine's availability", error))?;
    let reporting = (data, config.rest.keep_awake_s);
    let paid_work =
        StatusReporter::start(reporting, (&env, &clock), status.clone(), stopped.clone());
    metrics_endpoint.joined(&env, cores, status.clone());
    let (welcomed, mut welcomes) = watch::channel(v1::Welcome::default());
    let streams = TaskStreams::new(
        env.work_area.running_tasks(),
        (Arc::clone(&arrays.programs), Arc::clone(&arrays.swarms)),
        &coordinators,
        (owner_check, env.keys.clone()),
    );
    let pruning = tokio::spawn(prune_periodically(Arc::clone(&journal)));
    // While the machine is paused it has neither an agent nor a session, so the coordinators see it
    // as offline.
    while stopped.guard(paused::wait(&mut status, (&env, &arrays, &clock))).await.is_some() {
        let (outlet, drained, offline_acked) =
            (Outlet::new(metrics_endpoint.counters()), Cancel::default(), Cancel::default());
        env.leases.resume();
        let agent = agent::Agent::new(machine_key, journal.reports()?);
        let confirmer = Confirmer::new(&coordinators, &sealer, &clock);
        let handle = actors::Handle::start(agent, Arc::clone(&clock), |mailbox| Shell {
            runners: Runners::new(
                Arc::clone(&env),
                Arc::clone(&arrays),
                mailbox.clone(),
                Arc::clone(&clock),
            ),
            outlet: outlet.clone(),
            sealer: Arc::clone(&sealer),
            journal: Arc::clone(&journal),
            mailbox,
            confirmer: Arc::clone(&confirmer),
            declared_capacity: None,
            drained: drained.clone(),
            offline_acked: offline_acked.clone(),
            paid_work: Arc::clone(&paid_work),
        });
        let session = Session {
            coordinators: Arc::clone(&coordinators),
            sealer: Arc::clone(&sealer),
            clock: Arc::clone(&clock),
            outlet: outlet.clone(),
            mailbox: handle.mailbox.clone(),
            confirmer,
            held_keys: handle.held_keys.clone(),
            enrolment: &mut enrolment,
            live_output: env.work_area.programs.live_output(),
            keys: env.keys.clone(),
            streams: Arc::clone(&streams),
            programs: Arc::clone(&arrays.programs),
            settings: config.session.clone(),
            welcomed: &welcomed,
        };
        let session_stop = Cancel::default();
        let follow = async {
            loop {
                let now = *status.borrow_and_update();
                if !now.may_run() {
                    break;
                }
                // Without a session, no coordinator would receive the declaration and the ledger
                // time is unknown. The next welcome message repeats this step.
                if outlet.is_open() {
                    let v1::Welcome { takes_features, takes_disputes, rules_version, .. } =
                        *welcomes.borrow();
                    let has_teams = rules_version >= TEAMS_RULES_VERSION;
                    env.reports_cpu_time.store(has_teams, Ordering::Relaxed);
                    declaration.set_features(takes_features.then(|| {
                        let (cluster, tasks) =
                            ((rules_version, takes_disputes), arrays.programs.features());
                        features::declared(cluster, config.artifacts.share, &devices, tasks)
                    }));
                    handle
                        .mailbox
                        .send(agent::Event::Declared { report: declaration.for_status(now) })
                        .await;
                }
                let changed = async {
                    tokio::select! {
                        welcome = welcomes.changed() => welcome.is_ok(),
                        probed = capabilities.changed() => probed.is_ok(),
                        changed = device_changes.changed() => changed.is_ok(),
                        change = availability::next_status(&mut status) => change.is_some(),
                    }
                };
                if stopped.guard(changed).await != Some(true) {
                    break;
                }
            }
            let now = *status.borrow();
            let grace_period = GracePeriod::begin(now, &handle.mailbox, &env).await;
            if !grace_period.is_zero() {
                let draining_report =
                    declaration.for_status(WorkerStatus::Draining("the worker is shutting down"));
                handle.mailbox.send(agent::Event::Declared { report: draining_report }).await;
                grace_period.drain((&handle.mailbox, &env), &drained, &mut status).await;
            }
            if outlet.is_open() {
                // Announce the departure, so that tasks are reassigned now and not after the
                // heartbeat timeout.
                handle
                    .mailbox
                    .send(agent::Event::Declared { report: declaration.going_offline() })
                    .await;
                tokio::time::timeout(OFFLINE_NOTICE_TIMEOUT, offline_acked.wait()).await.ok();
            }
            session_stop.set();
        };
        tokio::join!(session.run(&session_stop), follow);
        handle.stop().await;
    }
    pruning.abort();
    // Wait for the pruning task to end, because it holds a reference to the journal.
    pruning.await.ok();
    drop((env, journal));
    // The data directory cannot be reopened until the last task has released the journal.
    if tokio::time::timeout(SHUTDOWN_TIMEOUT, journal_closed.recv()).await.is_err() {
        tracing::warn!("some work did not stop before the shutdown timeout");
    }
    Ok(())
}

fn check_pinned(wanted: &str, found: Option<&Hash>, who: &str) -> Result<(), Error> {
    match (parse_hash(wanted), found) {
        (Some(pinned), Some(found)) if pinned != *found => Err(Error::WrongCluster {
            wanted: wanted.to_owned(),
            who: who.to_owned(),
            found: hex::encode(found),
        }),
        _ => Ok(()),
    }
}

/// Queries the coordinators, with backoff, until one of them reports its cluster ID.
async fn find_cluster(coordinators: &Coordinators, config: &Config) -> (CoordinatorStatus, String) {
    let timeout = Duration::from_millis(config.session.timeout_ms);
    let (min, max) = (config.session.backoff_ms_min, config.session.backoff_ms_max);
    let mut backoff = Backoff::new(Duration::from_millis(min), Duration::from_millis(max));
    loop {
        for coordinator in coordinators.preferred_first() {
            match cluster_of(coordinator.channel.clone(), timeout).await {
                Ok(met) => {
                    coordinators.prefer(&coordinator);
                    return (met, coordinator.address.clone());
                }
                Err(SessionError::NoCluster) => {
                    tracing::info!(
                        address = coordinator.address,
                        "the coordinator is not part of a cluster yet"
                    );
                }
                Err(error) => {
                    tracing::warn!(address = coordinator.address, %error, "no answer from a coordinator")
                }
            }
        }
        tokio::time::sleep(backoff.next()).await;
    }
}

async fn prune_periodically(journal: Arc<Journal>) {
    loop {
        tokio::time::sleep(PRUNE_INTERVAL).await;
        let journal = Arc::clone(&journal);
        if let Err(error) = artifacts::blocking(move || journal.prune()).await {
            tracing::warn!(%error, "failed to prune the journal");
        }
    }
}
