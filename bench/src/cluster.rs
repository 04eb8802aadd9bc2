//! Runs real coordinators as child processes on loopback, each in its own directory.
//!
//! Each child exits when its standard input pipe closes, so no child outlives this process. A
//! killed coordinator restarts in the same directory on the same ports.

use crate::{Result, cargo::cargo, measure, with_context};
use matrixai_coordinator::bootstrap;
use matrixai_proto::{
    envelope::{self, Signer},
    v1::{
        Genesis, GenesisNode, GetStatusReply, GetStatusRequest, InitRequest,
        cluster_client::ClusterClient,
    },
};
use matrixai_transport::ReservedPort;
use prost::Message as _;
use rustix::process::{Pid, Signal, kill_process};
use serde::Deserialize;
use std::{
    env, fs,
    io::{BufRead as _, BufReader, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use tempfile::TempDir;
use tonic::transport::{Channel, Endpoint};

/// The name of the administrator's key file in the cluster's home directory.
pub const ADMIN_KEY: &str = "admin.key";

const CONNECT_WAIT: Duration = Duration::from_secs(2);
const CALL_WAIT: Duration = Duration::from_secs(5);
/// The time within which a quorum must elect a leader and apply the log, even on a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(50);
/// The beacon interval and the number of beacon rounds per epoch. Both match the defaults of
/// `cluster init`, so that their cost is included in the results.
const BEAT_MS: u64 = 1_000;
const EPOCH_BEATS: u32 = 8;

/// The ready message that a coordinator prints once it is serving.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct CoordinatorReady {
    /// The coordinator's public key, in hexadecimal.
    pub node_key: String,
    /// The `host:port` of the coordinator's gRPC server.
    pub grpc: String,
    /// The `host:port` of the coordinator's web server.
    pub web: String,
    /// The path of the key that authorises bootstrapping a cluster, or empty if the coordinator
    /// already belongs to one.
    #[serde(default)]
    pub founding_key: String,
}

/// Returns the number of coordinators of a cluster that tolerates this many dishonest ones.
#[must_use]
pub fn size(tolerates: u32) -> usize {
    matrixai_protocol::quorum::voters_min(tolerates).max(3)
}

/// Returns the path of the binary under test. Unless a path is given, this builds the workspace's
/// `matrixai` with the same profile as the running program.
///
/// # Errors
/// Fails if the binary cannot be found or built.
pub fn program(given: Option<PathBuf>) -> Result<PathBuf> {
    if let Some(path) = given {
        return path.canonicalize().map_err(with_context("find the program"));
    }
    let own = env::current_exe().map_err(with_context("find the running program"))?;
    let directory = own.parent().ok_or("the running program has no parent directory")?;
    let mut build = cargo();
    build
        .args(["build", "--quiet", "--package", "matrixai"])
        .current_dir(env!("CARGO_MANIFEST_DIR"));
    if directory.file_name().is_some_and(|name| name == "release") {
        build.arg("--release");
    }
    if let Some(target) = directory.parent() {
        build.env("CARGO_TARGET_DIR", target);
    }
    let built = build.status().map_err(with_context("build matrixai"))?;
    if built.success() {
        Ok(directory.join("matrixai"))
    } else {
        Err("building matrixai failed".to_owned())
    }
}

/// A coordinator child process, which is killed on drop.
#[derive(Debug)]
pub struct Coordinator {
    child: Child,
    ports: Arc<[ReservedPort]>,
    program: PathBuf,
    /// The coordinator's directory, which contains `data` and `log.txt`.
    pub directory: PathBuf,
    /// The ready message that the coordinator printed.
    pub ready: CoordinatorReady,
    /// The `host:port` at which peers and clients reach the coordinator.
    pub address: String,
}

impl Coordinator {
    /// Starts a coordinator in a directory and waits until it is serving.
    ///
    /// # Errors
    /// Fails if the coordinator does not start.
    pub fn start(program: &Path, directory: &Path) -> Result<Self> {
        Self::start_at(program, directory, reserve_ports(2)?.into())
    }

    fn start_at(program: &Path, directory: &Path, ports: Arc<[ReservedPort]>) -> Result<Self> {
        let [grpc, web] = [0, 1].map(|at| ports[at].address().to_string());
        let what = format!("start a coordinator in {}", directory.display());
        fs::create_dir_all(directory).map_err(with_context(&what))?;
        let log = fs::OpenOptions::new().create(true).append(true).open(directory.join("log.txt"));
        let mut child = Command::new(program)
            .args(["coordinator", "--data", "data", "--grpc", &grpc, "--web", &web])
            .arg("--exit-with-parent")
            .current_dir(directory)
            .env_remove("MATRIXAI_CLUSTER")
            .env_remove("MATRIXAI_KEY")
            // Disable the rate limit for unknown clients, because the benchmark opens all its
            // accounts at once.
            .env("MATRIXAI__STRANGERS__PER_S", "0")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(log.map_err(with_context(&what))?)
            .spawn()
            .map_err(with_context(&what))?;
        let mut lines = BufReader::new(child.stdout.take().ok_or("a child has no output")?).lines();
        let Some(Ok(line)) = lines.next() else {
            return Err(format!("{what}: the process exited; see its log.txt"));
        };
        // Keep draining the pipe, so that the child never blocks on it.
        std::thread::spawn(move || lines.for_each(drop));
        let ready: CoordinatorReady = serde_json::from_str(&line).map_err(with_context(&what))?;
        let address = ready.grpc.clone();
        Ok(Self {
            child,
            ports,
            program: program.to_owned(),
            directory: directory.to_owned(),
            ready,
            address,
        })
    }

    /// Returns the coordinator's process ID.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends SIGKILL and waits for the process to exit.
    ///
    /// # Errors
    /// Fails if the process cannot be signalled or waited for.
    pub fn kill(&mut self) -> Result<()> {
        self.child
            .kill()
            .and_then(|()| self.child.wait())
            .map(|_| ())
            .map_err(with_context("kill a coordinator"))
    }

    /// Restarts a killed coordinator in the same directory and on the same ports.
    ///
    /// # Errors
    /// Fails if the coordinator does not start.
    pub fn restart(&mut self) -> Result<()> {
        let mut again = Self::start_at(&self.program, &self.directory, self.ports.clone())?;
        again.address = std::mem::take(&mut self.address);
        *self = again;
        Ok(())
    }

    /// Stops the coordinator with SIGTERM and starts another binary in the same directory and on
    /// the same ports.
    ///
    /// # Errors
    /// Fails if the new coordinator does not start.
    pub fn replace(&mut self, program: &Path) -> Result<()> {
        self.signal(Signal::TERM)?;
        self.child.wait().map_err(with_context("stop a coordinator"))?;
        program.clone_into(&mut self.program);
        self.restart()
    }

    /// Returns whether the process has exited.
    #[must_use]
    pub fn has_exited(&mut self) -> bool {
        !matches!(self.child.try_wait(), Ok(None))
    }

    /// Sends SIGSTOP, so that the coordinator stops responding while its connections stay open.
    ///
    /// # Errors
    /// Fails if the signal cannot be sent.
    pub fn pause(&self) -> Result<()> {
        self.signal(Signal::STOP)
    }

    /// Sends SIGCONT to resume a paused coordinator.
    ///
    /// # Errors
    /// Fails if the signal cannot be sent.
    pub fn resume(&self) -> Result<()> {
        self.signal(Signal::CONT)
    }

    fn signal(&self, signal: Signal) -> Result<()> {
        let pid = i32::try_from(self.child.id())
            .ok()
            .and_then(Pid::from_raw)
            .ok_or("the child has no valid process ID")?;
        kill_process(pid, signal).map_err(with_context("signal a coordinator"))
    }

    /// Returns this coordinator's view of the cluster.
    ///
    /// # Errors
    /// Fails if the coordinator does not answer.
    pub async fn status(&self) -> Result<GetStatusReply> {
        status(&self.ready.grpc).await
    }
}

impl Drop for Coordinator {
    fn drop(&mut self) {
        // Errors are ignored, because the process may already have exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Reserves loopback ports, which no other connection can occupy before their server listens.
pub(crate) fn reserve_ports(count: usize) -> Result<Vec<ReservedPort>> {
    (0..count).map(|_| ReservedPort::new().map_err(with_context("reserve a port"))).collect()
}

/// Returns the status of the coordinator at an address.
///
/// # Errors
/// Fails if the coordinator does not answer.
pub async fn status(address: &str) -> Result<GetStatusReply> {
    let mut client = ClusterClient::new(channel(address)?);
    match tokio::time::timeout(CALL_WAIT, client.get_status(GetStatusRequest {})).await {
        Ok(reply) => reply
            .map(tonic::Response::into_inner)
            .map_err(|status| format!("{address}: {}", status.message())),
        Err(_) => Err(format!("{address}: no answer in {} s", CALL_WAIT.as_secs())),
    }
}

/// Returns a channel that connects on first use and reconnects after a failure.
///
/// # Errors
/// Fails if the address is invalid.
pub fn channel(address: &str) -> Result<Channel> {
    let endpoint =
        Endpoint::from_shared(format!("http://{address}")).map_err(with_context(address))?;
    Ok(endpoint.connect_timeout(CONNECT_WAIT).tcp_nodelay(true).connect_lazy())
}

/// A cluster of coordinator processes.
#[derive(Debug)]
pub struct LocalCluster {
    /// The coordinators, in the order of their node IDs in the genesis.
    pub coordinators: Vec<Coordinator>,
    /// The cluster ID, which is the SHA-256 hash of the genesis.
    pub cluster_id: [u8; 32],
    /// The key of the only administrator, once the cluster has been bootstrapped.
    pub admin: Option<Signer>,
    /// The home directory. This field is declared last, so that a temporary directory is deleted
    /// only after the coordinators have been killed.
    home: Home,
}

#[derive(Debug)]
enum Home {
    Temporary(TempDir),
    Kept(PathBuf),
}

impl Home {
    fn path(&self) -> &Path {
        match self {
            Self::Temporary(directory) => directory.path(),
            Self::Kept(path) => path,
        }
    }
}

impl LocalCluster {
    /// Starts `count` coordinators without bootstrapping a cluster. Their directories are created
    /// under `home` and kept, or under a temporary directory if `home` is `None`.
    ///
    /// # Errors
    /// Fails if a coordinator does not start.
    pub fn start(program: &Path, count: usize, home: Option<PathBuf>) -> Result<Self> {
        let home = match home {
            Some(path) => Home::Kept(path),
            None => Home::Temporary(
                tempfile::tempdir().map_err(with_context("create a temporary directory"))?,
            ),
        };
        let start = |number| {
            Coordinator::start(program, &home.path().join(format!("coordinator-{number}")))
        };
        let coordinators = (1..=count).map(start).collect::<Result<_>>()?;
        Ok(Self { coordinators, cluster_id: [0; 32], admin: None, home })
    }

    /// Returns the directory that contains the coordinators' directories.
    #[must_use]
    pub fn home(&self) -> &Path {
        self.home.path()
    }

    /// Returns the number of dishonest coordinators that the cluster tolerates, which is the most
    /// that its size allows.
    #[must_use]
    pub fn tolerates(&self) -> u32 {
        (self.coordinators.len() as u32).saturating_sub(1) / 3
    }

    /// Bootstraps a test network with a practically unlimited faucet and waits until it has a
    /// leader. The administrator's key is written to [`ADMIN_KEY`] in the home directory.
    ///
    /// # Errors
    /// Fails if a coordinator refuses the genesis or no leader is elected.
    pub async fn bootstrap(&mut self) -> Result<()> {
        let mut nodes = Vec::new();
        for (id, coordinator) in (1..).zip(&self.coordinators) {
            let key = hex::decode(&coordinator.ready.node_key)
                .map_err(with_context("read a node key"))?;
            let web = coordinator.ready.web.clone();
            nodes.push(GenesisNode { id, key, grpc: coordinator.address.clone(), web });
        }
        let random = || envelope::random::<32>().map_err(with_context("generate random bytes"));
        let seed = random()?;
        let admin = Signer::from_seed(seed).map_err(with_context("make the admin's key"))?;
        let options =
            fs::OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).clone();
        let file = options
            .open(self.home().join(ADMIN_KEY))
            .map_err(with_context("write the admin's key"))?;
        writeln!(&file, "{}", hex::encode(seed)).map_err(with_context("write the admin's key"))?;
        let created =
            SystemTime::now().duration_since(UNIX_EPOCH).map_err(with_context("read the clock"))?;
        // Tolerating a dishonest coordinator needs a second administrator.
        let tolerates = self.tolerates();
        let second = Signer::from_seed(random()?).map_err(with_context("make the admin's key"))?;
        let admins = [&admin, &second].into_iter().take(if tolerates > 0 { 2 } else { 1 });
        let genesis = Genesis {
            format: 1,
            tolerates,
            admin_threshold: if tolerates > 0 { 2 } else { 0 },
            network: "bench".to_owned(),
            test_network: true,
            nodes,
            admin_keys: admins.map(|admin| admin.public_key().to_vec()).collect(),
            faucet_daily: (1_u128 << 60).to_string(),
            faucet_total: (1_u128 << 80).to_string(),
            fee_bp: 100,
            beat_ms: BEAT_MS,
            r0: random()?.to_vec(),
            machine_timeout_ms: 3_000,
            epoch_beats: EPOCH_BEATS,
            created_ms: u64::try_from(created.as_millis())
                .map_err(with_context("read the clock"))?,
            ..Genesis::default()
        }
        .encode_to_vec();
        for coordinator in &self.coordinators {
            let mut client = ClusterClient::new(channel(&coordinator.ready.grpc)?);
            let founder = fs::read_to_string(&coordinator.ready.founding_key)
                .map_err(with_context("read a bootstrap key"))?;
            let seed = hex::decode(founder.trim()).map_err(with_context("read a bootstrap key"))?;
            let founder = Signer::from_seed(
                seed.as_slice().try_into().map_err(with_context("read a bootstrap key"))?,
            );
            let founder = founder.map_err(with_context("read a bootstrap key"))?;
            let node = hex::decode(&coordinator.ready.node_key)
                .map_err(with_context("read a node key"))?;
            let claim = Some(bootstrap::claim(&founder, &node, &genesis));
            let reply = client.init(InitRequest { genesis: genesis.clone(), claim }).await;
            let reply = reply
                .map_err(|status| format!("bootstrap the cluster: {}", status.message()))?
                .into_inner();
            self.cluster_id = reply
                .cluster_id
                .as_slice()
                .try_into()
                .map_err(with_context("read the cluster's id"))?;
        }
        self.admin = Some(admin);
        self.leader().await.map(|_| ())
    }

    /// Waits until a coordinator reports that it is the leader, and returns its index.
    ///
    /// # Errors
    /// Fails if there is no leader within a minute.
    pub async fn leader(&self) -> Result<usize> {
        self.until("there is a leader", async || {
            for (node, coordinator) in self.coordinators.iter().enumerate() {
                match coordinator.status().await {
                    Ok(status) if status.role == "leader" => return Some(node),
                    Ok(_) | Err(_) => {}
                }
            }
            None
        })
        .await
    }

    /// Waits until all coordinators have applied at least this log index, and returns their applied
    /// indexes.
    ///
    /// # Errors
    /// Fails if a coordinator has not caught up within a minute.
    pub async fn applied(&self, index: u64) -> Result<Vec<u64>> {
        self.until("every coordinator has applied the log", async || {
            let mut applied = Vec::new();
            for coordinator in &self.coordinators {
                applied.push(
                    coordinator
                        .status()
                        .await
                        .ok()
                        .filter(|status| status.applied >= index)?
                        .applied,
                );
            }
            Some(applied)
        })
        .await
    }

    /// Waits until all coordinators have attested a state root at this log index or later, and
    /// returns whether the roots are equal.
    ///
    /// # Errors
    /// Fails if the attestations do not arrive within a minute.
    pub async fn roots_equal(&self, index: u64) -> Result<bool> {
        self.until("every coordinator has attested a root", async || {
            let status = self.coordinators.first()?.status().await.ok()?;
            let all = status.roots.len() == self.coordinators.len();
            let first = status.roots.first().filter(|root| all && root.index >= index)?;
            Some(
                status
                    .roots
                    .iter()
                    .all(|root| root.root == first.root && root.index == first.index),
            )
        })
        .await
    }

    async fn until<T>(&self, what: &str, poll: impl AsyncFn() -> Option<T>) -> Result<T> {
        let search = async {
            loop {
                if let Some(found) = poll().await {
                    return found;
                }
                tokio::time::sleep(PAUSE).await;
            }
        };
        let late = |_| format!("timed out after {} s waiting until {what}", WAIT_TIMEOUT.as_secs());
        tokio::time::timeout(WAIT_TIMEOUT, search).await.map_err(late)
    }

    /// Returns the total CPU time of all coordinators, in seconds.
    ///
    /// # Errors
    /// Fails if a coordinator has exited.
    pub fn cpu_s(&self) -> Result<f64> {
        self.coordinators.iter().map(|coordinator| measure::cpu_s(coordinator.pid())).sum()
    }

    /// Returns the sum of a metric from `/metrics` over all coordinators.
    ///
    /// # Errors
    /// Fails if a coordinator does not report the metric.
    pub fn metric_sum(&self, metric: &str) -> Result<f64> {
        self.coordinators
            .iter()
            .map(|coordinator| measure::scrape(&coordinator.ready.web, metric))
            .sum()
    }
}
