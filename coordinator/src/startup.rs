//! A coordinator's start-up and shutdown. It opens the data directory, starts the servers, and
//! starts the replica once a cluster exists. Shutdown reverses these steps.

mod member;
mod membership;
mod offloading;
mod provisioning;

use crate::{
    artifacts::ArtifactStore,
    bootstrap::BootstrapKey,
    bucket::OperatorBucket,
    config::{self, Config, ConfigError},
    data_dir::{DataDir, DataDirError, Ports},
    grpc,
    history::History,
    links::Links,
    shared::{BootstrapRequest, Shared, SharedParts},
    streams,
    telemetry::{Metrics, Telemetry, TelemetryError},
    tokens::{files::TokenError, redemption::Redemption, store::NodeAddresses},
    web,
};
use matrixai_proto::envelope;
use matrixai_telemetry::Collector;
use matrixai_transport::{Certificates, Dialer, TlsError, WebCertificate};
use member::start_member;
use membership::{
    bootstrap, complete_join, fetch_introduced_members, wait_to_join, warn_if_wrong_cluster,
};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde::Serialize;
use std::{
    future::pending,
    io::{self, Write as _},
    net::SocketAddr,
    path::Path,
    sync::Arc,
    thread,
    time::Duration,
};
use tokio::{
    net::TcpListener,
    signal::unix::{SignalKind, signal},
    sync::{mpsc, oneshot, watch},
};

/// The maximum number of queued bootstrap requests. Each is answered quickly.
const BOOTSTRAP_REQUESTS_MAX: usize = 4;
/// The time that the servers have to finish their responses at shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// The minimum number of runtime threads, because one may be blocked in a system call.
const RUNTIME_THREADS_MIN: usize = 2;

/// The highest open file limit that a coordinator requests.
const OPEN_FILES_MAX: u64 = 1 << 20;

/// The reason that a coordinator failed to start or stopped.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A setting is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// A listen address cannot be bound.
    #[error("cannot listen on {address} ({key}): {error}{}", listen_hint(.error))]
    Listen {
        /// The name of the setting that holds the address.
        key: &'static str,
        /// The address that could not be bound.
        address: SocketAddr,
        /// The operating system's error.
        error: io::Error,
    },
    /// The certificates cannot be used.
    #[error("cannot set up TLS: {0}")]
    Tls(#[from] TlsError),
    /// The certificate cannot be obtained with the join token or from this coordinator's own CA.
    #[error(transparent)]
    Token(#[from] TokenError),
    /// The artifact store cannot be used.
    #[error("cannot open the artifact store: {0}")]
    Artifacts(String),
    /// Logging or tracing cannot be set up.
    #[error(transparent)]
    Telemetry(#[from] TelemetryError),
    /// A server stopped unexpectedly.
    #[error("{0}")]
    Server(String),
    /// The cluster in the data directory cannot be opened.
    #[error("{0}")]
    Cluster(String),
    /// The replica stopped, for example because the disk failed or its state differs from the
    /// quorum's.
    #[error("{0}")]
    Fatal(String),
    /// The operating system could not provide threads, signals or random bytes.
    #[error("{what}: {error}")]
    System {
        /// The operation that failed.
        what: &'static str,
        /// The operating system's error.
        error: io::Error,
    },
}

/// The ready line, which a coordinator prints as JSON once it is serving.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Ready {
    /// The event name, which is always "ready".
    pub event: &'static str,
    /// The node's public key, in hexadecimal.
    pub node_key: String,
    /// The advertised `host:port` of the gRPC server.
    pub grpc: String,
    /// The advertised `host:port` of the web server.
    pub web: String,
    /// The cluster id in hexadecimal; `None` before `cluster init`.
    pub cluster_id: Option<String>,
    /// This coordinator's node id; 0 before `cluster init`.
    pub node: u64,
    /// The path of the bootstrap key that `cluster init` must sign with, until a cluster exists.
    /// A coordinator that has joined with a token has none, because the key is the issuer's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub founding_key: Option<String>,
    /// One join token for each coordinator that a new cluster still lacks.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub join_tokens: Vec<String>,
}

/// Returns the public node key of a data directory, creating the directory and the key if
/// necessary. A certificate must name this key before the coordinator can start.
///
/// # Errors
/// Fails if the directory cannot be created or used.
pub fn node_key(data: &Path) -> Result<[u8; 32], DataDirError> {
    DataDir::public_key(data)
}

/// Seeds the hash tables of all states in this process with a secret key, which prevents hash
/// flooding attacks. This must be called before the first state is created; later calls have no
/// effect.
///
/// # Errors
/// Fails if the system cannot provide random bytes.
pub fn salt_tables() -> Result<(), Error> {
    let random = envelope::random::<16>();
    let random = random.map_err(|error| Error::System {
        what: "generate random bytes",
        error: io::Error::other(error),
    })?;
    matrixai_state::salt_tables(random);
    Ok(())
}

/// Runs a coordinator until SIGTERM or Ctrl-C. It prints one line of JSON ([`Ready`]) to stdout
/// once it is serving.
///
/// # Errors
/// Returns an [`Error`] with the reason that the coordinator could not start or had to stop.
pub fn run(config: Config) -> Result<(), Error> {
    let (stop, stopping) = watch::channel(false);
    let (ready, is_ready) = oneshot::channel();
    let level = config.log.level.clone();
    let collector =
        Collector::configured(&config.telemetry.otlp_endpoint, &config.telemetry.otlp_ca);
    block_on_system(async move {
        let telemetry = Telemetry::start(&level, collector.as_ref(), &config.data)?;
        let signals = tokio::spawn(watch_signals(stop)?);
        tokio::spawn(print_ready(is_ready));
        let result = serve(config, ready, stopping, std::sync::mpsc::channel().0).await;
        signals.abort();
        if let Err(error) = &result {
            tracing::error!(%error, "the coordinator is stopping because of an error");
        }
        telemetry.shutdown().await;
        result
    })
}

/// Starts a coordinator on its own thread and waits until it is serving.
///
/// # Errors
/// Fails like [`run`].
pub fn start(config: Config) -> Result<Handle, Error> {
    let (stop, stopping) = watch::channel(false);
    let (ready, is_ready) = oneshot::channel();
    let thread = thread::Builder::new()
        .name("coordinator".to_owned())
        .spawn(move || {
            let (closed, is_closed) = std::sync::mpsc::channel();
            let result = block_on_system(serve(config, ready, stopping, closed));
            // The web server's threads release their share of the data directory after it has
            // reported that it has stopped.
            is_closed.recv_timeout(DRAIN_TIMEOUT).ok();
            result
        })
        .map_err(|error| Error::System { what: "start a thread", error })?;
    match is_ready.blocking_recv() {
        Ok(ready) => Ok(Handle { ready, stop, thread: Some(thread) }),
        Err(_) => Err(join(thread)
            .err()
            .unwrap_or(Error::Server("the coordinator exited during start-up".to_owned()))),
    }
}

/// A coordinator running on a thread. Dropping the handle stops the coordinator and waits for it.
#[derive(Debug)]
pub struct Handle {
    ready: Ready,
    stop: watch::Sender<bool>,
    thread: Option<thread::JoinHandle<Result<(), Error>>>,
}

impl Handle {
    /// Returns the contents of the line that the coordinator prints when it is ready, including its
    /// addresses and key.
    pub fn ready(&self) -> &Ready {
        &self.ready
    }

    /// Stops the coordinator and waits until its files are closed.
    ///
    /// # Errors
    /// Returns the error with which the coordinator had already stopped, if any.
    pub fn stop(mut self) -> Result<(), Error> {
        self.stop.send_replace(true);
        self.thread.take().map_or(Ok(()), join)
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.stop.send_replace(true);
        if let Some(thread) = self.thread.take() {
            // An error cannot be returned from `drop`, and it has already been logged.
            let _ = join(thread);
        }
    }
}

fn join(thread: thread::JoinHandle<Result<(), Error>>) -> Result<(), Error> {
    thread.join().unwrap_or_else(|_| Err(Error::Fatal("the coordinator panicked".to_owned())))
}

/// Runs a future in an actix system on a multi-threaded runtime. The default actix runtime has only
/// one thread.
fn block_on_system<T>(work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    let threads = thread::available_parallelism()
        .map_or(RUNTIME_THREADS_MIN, usize::from)
        .max(RUNTIME_THREADS_MIN);
    matrixai_transport::with_runtime(threads, |runtime| {
        actix::System::with_tokio_rt(|| runtime).block_on(work)
    })
    .map_err(|error| Error::System { what: "start the runtime", error })?
}

fn watch_signals(stop: watch::Sender<bool>) -> Result<impl Future<Output = ()>, Error> {
    let listen =
        |kind| signal(kind).map_err(|error| Error::System { what: "listen for signals", error });
    let (mut terminate, mut interrupt) =
        (listen(SignalKind::terminate())?, listen(SignalKind::interrupt())?);
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
        tracing::info!("received a shutdown signal");
        stop.send_replace(true);
    })
}

async fn print_ready(ready: oneshot::Receiver<Ready>) {
    let Ok(ready) = ready.await else { return };
    let line =
        serde_json::to_string(&ready).expect("strings and an integer always serialise to JSON");
    let mut out = io::stdout().lock();
    if let Err(error) = writeln!(out, "{line}").and_then(|()| out.flush()) {
        tracing::warn!(%error, "could not print the ready line");
    }
}

/// Runs the coordinator's whole lifecycle: start-up, serving until `stopping` or a failure, and
/// shutdown.
async fn serve(
    mut config: Config,
    ready: oneshot::Sender<Ready>,
    stopping: watch::Receiver<bool>,
    closed: std::sync::mpsc::Sender<()>,
) -> Result<(), Error> {
    salt_tables()?;
    raise_open_files();
    let dir = DataDir::open(&config.data)?.notifying(closed);
    let (grpc_listener, web_listener) = listen(&config, &dir)?;
    let address = |listener: &std::net::TcpListener| {
        listener
            .local_addr()
            .map_err(|error| Error::System { what: "read a listener's address", error })
    };
    let (grpc_at, web_at) = (address(&grpc_listener)?, address(&web_listener)?);
    let web_certificate = watch_web_certificate(&config)?;
    let genesis = dir.genesis()?;
    let advertised = config.advertised(grpc_at, web_at);
    let servers = advertised.each_ref().map(ToString::to_string);
    let redemption =
        provisioning::provide_certificate(&config, &dir, &advertised, genesis.is_some()).await?;
    let has_redeemed_token = redemption.is_some();
    let bootstrap_key = match redemption {
        _ if genesis.is_some() || !config.join.is_empty() => None,
        None => Some(dir.bootstrap_key(servers.clone())?),
        // The operator of the token's issuer bootstraps this coordinator too.
        Some(Redemption { bootstrap_key: Some((key, path)), .. }) => {
            Some(BootstrapKey { key, path, servers: servers.clone() })
        }
        Some(Redemption { issuer, .. }) => {
            config.join = vec![issuer];
            None
        }
    };
    if bootstrap_key.is_none() {
        // A crash may have left the bootstrap key behind.
        dir.remove_bootstrap_key()?;
    }

    let metrics = Arc::new(Metrics::new());
    let certificates =
        config.certificates(dir.signer().public_key()).map(Certificates::read).transpose()?;
    let node = NodeAddresses {
        key: hex::encode(dir.signer().public_key()),
        grpc: servers[0].clone(),
        web: servers[1].clone(),
    };
    let join_tokens = provisioning::start_issuer(&config, node.clone(), certificates.as_deref())?;
    let links = Links::new(dir.signer(), Dialer::new(certificates.clone()));
    let bucket = (config.bucket.url.as_ref())
        .map(|url| Arc::new(OperatorBucket::new(url, &dir.signer().public_key(), &config.data)));
    let artifacts = ArtifactStore::open(
        &dir.artifacts(),
        (config.artifacts.bytes_max, bucket),
        links.clone(),
        metrics.clone(),
    )
    .map_err(|error| Error::Artifacts(error.to_string()))?
    .with_evidence_reserve(config.artifacts.evidence_bytes);
    let history = Arc::new(History::new(&dir.history(), metrics.clone()));
    let (founding, mut bootstrap_receiver) = mpsc::channel(BOOTSTRAP_REQUESTS_MAX);
    let (fatal, mut fatals) = mpsc::unbounded_channel();
    // This separate signal also ends streams and servers after a failure.
    let (closing, closed) = watch::channel(false);
    let parts = SharedParts {
        config,
        data_dir: dir,
        bootstrap_key,
        bootstrap_requests: founding,
        stopping: closed,
        certificates,
        links,
        artifacts,
        history,
        metrics,
    };
    let shared = Shared::new(parts);
    let mut threads = None;
    if let Some(genesis) = genesis {
        let introduced = fetch_introduced_members(&shared, &genesis, stopping.clone())
            .await
            .map_err(Error::Cluster)?;
        threads = Some(
            start_member(&shared, &genesis, introduced, fatal.clone()).map_err(Error::Cluster)?,
        );
        if !shared.config().join.is_empty() {
            warn_if_wrong_cluster(&shared, genesis);
        }
    }

    // The gRPC server and the web server may use three quarters of the file descriptors.
    let relay = streams::start_relay(&shared, grpc::files_max(8)).await;
    let relay = relay.map_err(|error| Error::System { what: "start the relay", error })?;
    let services =
        grpc::services(&shared, relay).map_err(|error| Error::Server(error.to_string()))?;
    let web = web::server(shared.clone(), services.clone(), web_listener, web_certificate)
        .map_err(|error| Error::Server(format!("web server: {error}")))?;
    let web_handle = web.handle();
    let mut web = tokio::task::spawn_local(web);
    let grpc_listener = TcpListener::from_std(grpc_listener)
        .map_err(|error| Error::System { what: "register the listener with the runtime", error })?;
    let mut grpc = tokio::spawn(grpc::serve(shared.clone(), services, grpc_listener));

    if let Some(certificates) = shared.certificates() {
        // The task ends when the runtime does.
        tokio::spawn(certificates.clone().watch());
    }

    let running = shared.running().ok();
    let ready_line = Ready {
        event: "ready",
        node_key: node.key,
        grpc: node.grpc,
        web: node.web,
        cluster_id: running.map(|running| hex::encode(running.cluster_id)),
        node: running.map_or(0, |running| running.node),
        founding_key: shared
            .bootstrap_key()
            .filter(|_| !has_redeemed_token)
            .map(|founding| founding.path.display().to_string()),
        join_tokens,
    };
    // The coordinator keeps serving even if nobody is waiting for its readiness notification any
    // more.
    let _ = ready.send(ready_line);

    let mut stopping = stopping;
    let must_join = !shared.config().join.is_empty() && shared.running().is_err();
    let mut joining = std::pin::pin!(async {
        if must_join { wait_to_join(&shared, &servers).await } else { pending().await }
    });
    let mut joined = false;
    let mut result = loop {
        tokio::select! {
            join_info = &mut joining, if !joined => {
                joined = true;
                let taken = join_info.and_then(|join_info| complete_join(&shared, &join_info, &mut threads, &fatal));
                if let Err(error_message) = taken {
                    break Err(Error::Cluster(error_message));
                }
            }
            _ = stopping.wait_for(|stopping| *stopping) => break Ok(()),
            Some(reason) = fatals.recv() => break Err(Error::Fatal(reason)),
            Some(BootstrapRequest { genesis, claim, answer }) = bootstrap_receiver.recv() => {
                let outcome = bootstrap(&shared, &genesis, claim.as_ref(), &mut threads, &fatal);
                // The cluster is bootstrapped even if the caller has disconnected.
                let _ = answer.send(outcome);
            }
            ended = &mut grpc => break Err(Error::Server(format!("gRPC server: {ended:?}"))),
            ended = &mut web => break Err(Error::Server(format!("web server: {ended:?}"))),
        }
    };

    closing.send_replace(true);
    web_handle.stop(true).await;
    if !grpc.is_finished() && tokio::time::timeout(DRAIN_TIMEOUT, &mut grpc).await.is_err() {
        grpc.abort();
    }
    if let Some(threads) = threads {
        let stopped = tokio::task::spawn_blocking(move || threads.stop()).await;
        if stopped.is_err() && result.is_ok() {
            result = Err(Error::Fatal("the actors did not shut down cleanly".to_owned()));
        }
    }
    result
}

/// Loads the web server's own certificate, if it has one, and reloads it until the runtime ends.
fn watch_web_certificate(config: &Config) -> Result<Option<Arc<WebCertificate>>, TlsError> {
    if config.public.web_cert.as_os_str().is_empty() {
        return Ok(None);
    }
    let certificate = WebCertificate::read(&config.public.web_cert, &config.public.web_key)?;
    tokio::spawn(Arc::clone(&certificate).watch());
    Ok(Some(certificate))
}

/// Raises the soft open file limit to the hard limit. Sockets would quickly exhaust the usual
/// 1,024, and the log could then not be opened.
fn raise_open_files() {
    let limit = getrlimit(Resource::Nofile);
    let wanted = limit.maximum.map_or(OPEN_FILES_MAX, |maximum| maximum.min(OPEN_FILES_MAX));
    if limit.current.is_none_or(|current| current >= wanted) {
        return;
    }
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), ..limit }) {
        tracing::warn!(%error, wanted, "could not raise the open file limit");
    }
}

/// Binds both servers. Port 0 reuses the port of the previous start, or picks a free one and saves
/// it.
fn listen(
    config: &Config,
    dir: &DataDir,
) -> Result<(std::net::TcpListener, std::net::TcpListener), Error> {
    let saved = dir.ports()?;
    let bind = |key, address: &str, saved| {
        let mut address = config::resolve(key, address)?;
        if address.port() == 0 {
            address.set_port(saved);
        }
        let listener = std::net::TcpListener::bind(address)
            .and_then(|listener| listener.set_nonblocking(true).map(|()| listener))
            .map_err(|error| Error::Listen { key, address, error })?;
        let port = listener.local_addr().map(|address| address.port());
        Ok::<_, Error>((listener, port.map_err(|error| Error::Listen { key, address, error })?))
    };
    let (grpc, grpc_port) = bind("listen.grpc", &config.listen.grpc, saved.grpc)?;
    let (web, web_port) = bind("listen.web", &config.listen.web, saved.web)?;
    let ports = Ports { grpc: grpc_port, web: web_port };
    if ports != saved {
        dir.save_ports(ports)?;
    }
    Ok((grpc, web))
}

/// Returns the remedy for an address that cannot be bound, or an empty string if none is known.
fn listen_hint(error: &io::Error) -> &'static str {
    if error.kind() != io::ErrorKind::AddrNotAvailable {
        return "";
    }
    ". No interface of this machine has that address. If a router or a cloud provider forwards it \
     to this machine, listen on 0.0.0.0 and give the public name with --advertise HOST[:PORT]"
}
