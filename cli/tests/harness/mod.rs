//! The end-to-end test harness, which runs real `matrixai` processes in a temporary directory and
//! kills them when the test ends.
#![allow(clippy::unwrap_used, dead_code, unreachable_pub)]

pub mod builder;
pub mod client;
pub mod collector;
pub mod founded;
pub mod https;
pub mod images;
pub mod interposer;
pub mod machine;
pub mod namespaces;
pub mod needs;
pub mod person;
pub mod player;
mod process;
pub mod prometheus;
mod tolerant;
pub mod trainings;
pub mod tunnel;
mod waiting;

pub use process::Process;
pub use waiting::until;

use serde_json::Value;
use std::{
    cell::{Cell, RefCell},
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};
use tempfile::TempDir;

/// The timeout for any single condition in a test. The timeout only stops hanging tests and is not
/// a performance requirement.
pub const DEADLINE: Duration = Duration::from_secs(300);

/// The path of the `matrixai` binary under test.
pub const PROGRAM: &str = env!("CARGO_BIN_EXE_matrixai");

/// The arguments with which every coordinator is started.
pub const COORDINATOR: [&str; 7] =
    ["coordinator", "--data", "data", "--grpc", "127.0.0.1:0", "--web", "127.0.0.1:0"];

/// Returns a plaintext channel that connects at its first call. It needs a running runtime.
pub fn lazy_channel(address: &str) -> tonic::transport::Channel {
    tonic::transport::Endpoint::from_shared(format!("http://{address}")).unwrap().connect_lazy()
}

/// Converts an amount of MAI to minor units.
pub fn minor(amount: &Value) -> i128 {
    let text = amount.as_str().unwrap();
    let (whole, part) = text.split_once('.').unwrap_or((text, ""));
    format!("{whole}{part:0<9}").parse().unwrap()
}

/// A cluster of coordinators and workers, set up with the same subcommands that a user would run.
#[derive(Debug)]
pub struct Cluster {
    /// The path of the CA certificate, if the cluster uses TLS.
    ca: Option<String>,
    /// Whether the cluster is known to run only the benchmark work units that its test publishes.
    drills_on_request: bool,
    pub home: TempDir,
    pub coordinators: Vec<Process>,
    pub workers: Vec<Process>,
}

impl Cluster {
    /// Restores a cluster created by a released version. The archive contains a coordinator, keys,
    /// and a worker that is not started yet.
    pub fn released(archive: &str) -> Self {
        let mut cluster = Self::empty();
        let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released").join(archive);
        let unpacked = Command::new("tar")
            .arg("xzf")
            .arg(archive)
            .current_dir(cluster.home.path())
            .status()
            .unwrap();
        assert!(unpacked.success());
        // The ports that the archive's coordinator has saved may be in use by other tests.
        let saved_ports = cluster.home.path().join("coordinator-1").join(process::SAVED_PORTS);
        if saved_ports.exists() {
            fs::remove_file(saved_ports).unwrap();
        }
        // Artifact expiry is disabled because the archive may be opened years after it was made.
        let file = cluster.configure("[artifacts]\nkeep_days = 0\n");
        let args = [&COORDINATOR[..], &["--config", file.to_str().unwrap()]].concat();
        cluster
            .coordinators
            .push(Process::start(&cluster.home.path().join("coordinator-1"), &args));
        cluster
    }

    /// Starts the worker of a cluster that was restored from a released version.
    pub fn add_released_worker(&mut self, owner: &str) {
        let (home, join) = (self.home.path(), self.addresses().join(","));
        let owner = home.join(owner);
        let args = [
            "worker",
            "--data",
            "data",
            "--join",
            &join,
            "--owner",
            owner.to_str().unwrap(),
            "--programs",
            "owner",
        ];
        let worker = Process::start(
            &home.join("worker-1"),
            &[&args[..], &["--cores", "2", "--cpu-limit", "0.3"]].concat(),
        );
        self.workers.push(worker);
    }

    /// Runs a subcommand and returns its human-readable output.
    pub fn text(&self, args: &[&str]) -> String {
        let output = Command::new(PROGRAM)
            .args(args)
            .env("MATRIXAI_CLUSTER", self.addresses().join(","))
            .current_dir(self.home.path())
            .stdin(Stdio::null())
            .output()
            .unwrap();
        assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    /// Writes the coordinators' configuration file and returns its path. Coordinators that were
    /// created with a configuration read it at their next start.
    pub fn configure(&self, config: &str) -> PathBuf {
        let file = self.home.path().join("coordinator.toml");
        fs::write(&file, config).unwrap();
        file
    }

    fn empty() -> Self {
        let home = tempfile::tempdir().unwrap();
        Self {
            ca: None,
            drills_on_request: false,
            home,
            coordinators: Vec::new(),
            workers: Vec::new(),
        }
    }

    pub fn addresses(&self) -> Vec<String> {
        self.coordinators.iter().map(|coordinator| coordinator.text("grpc")).collect()
    }

    /// Returns a subcommand with JSON output that runs in the home directory.
    pub fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(PROGRAM);
        command
            .args(["--output", "json"])
            .args(args)
            .envs(self.ca.iter().map(|ca| ("MATRIXAI_TLS_CA", ca)))
            .env("MATRIXAI_CLUSTER", self.addresses().join(","))
            .current_dir(self.home.path())
            .stdin(Stdio::null());
        command
    }

    /// Runs a subcommand in the home directory. Returns its JSON output, or its exit code and
    /// standard error.
    pub fn attempt(&self, args: &[&str]) -> Result<Value, (i32, String)> {
        let output = self.command(args).output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        if !output.status.success() {
            let message = String::from_utf8_lossy(&output.stderr).into_owned();
            return Err((output.status.code().unwrap_or(-1), message));
        }
        Ok(text.lines().last().map_or(Value::Null, |line| serde_json::from_str(line).unwrap()))
    }

    pub fn run(&self, args: &[&str]) -> Value {
        self.attempt(args)
            .unwrap_or_else(|(code, message)| panic!("{args:?} ended with {code}: {message}"))
    }

    /// Opens trainer accounts, starts their workers, measures the machines and offers them for
    /// rent. The workers are given only the leader's address and discover the other coordinators
    /// from it.
    pub fn add_workers(&mut self, limits: &[&str]) {
        let join = self.addresses()[self.leader()].clone();
        for limit in limits {
            let number = self.workers.len() + 1;
            let key = format!("trainer-{number}.key");
            self.run(&["account", "new", "--key", &key]);
            let directory = self.home.path().join(format!("worker-{number}"));
            fs::create_dir_all(&directory).unwrap();
            fs::copy(self.home.path().join(&key), directory.join("owner.key")).unwrap();
            let mut args = vec![
                "worker",
                "--join",
                &join,
                "--data",
                "data",
                "--owner",
                "owner.key",
                "--cpu-limit",
                limit,
            ];
            args.extend(["--programs", "renters"]);
            args.extend(self.ca.iter().flat_map(|ca| ["--tls-ca", ca]));
            self.workers.push(Process::start(&directory, &args));
        }
        self.measure_workers();
        // A work unit that ends between a plan and its order could take a machine below the speed
        // that the order requires. The remaining units may never be drawn if there are too few
        // machines, or if earlier ones are rented.
        if self.drills_on_request && limits.len() >= 3 && self.workers.len() == limits.len() {
            self.until("every benchmark work unit is decided", Self::is_drilled);
        }
        for (number, worker) in self.workers.iter().enumerate() {
            let (key, price) = (format!("trainer-{}.key", number + 1), format!("0.{}", 5 + number));
            self.run(&[
                "offer",
                "make",
                &worker.text("machine"),
                "--price",
                &price,
                "--by-hour",
                "--key",
                &key,
            ]);
        }
    }

    /// Publishes benchmark (drilling) work units until all workers are online and their speeds are
    /// measured.
    pub fn measure_workers(&self) {
        let count = self.workers.len();
        self.until("every machine is online", |cluster| {
            let machines = cluster.run(&["market", "list", "--all"]);
            machines
                .as_array()
                .unwrap()
                .iter()
                .filter(|machine| machine["status"] != "offline")
                .count()
                == count
        });
        let measured = |machine: &Value| {
            let speeds = machine["measured"].as_array().unwrap();
            speeds.iter().any(|speed| speed["kernel"] == "fgemm" && speed["provisional"] == false)
        };
        self.drill_fgemm(2 * count, "every machine is measured", |cluster| {
            cluster.run(&["market", "list", "--all"]).as_array().unwrap().iter().all(measured)
        });
    }

    /// Works like [`Self::drill`] with `fgemm` units that become longer. An idle, fast core finishes the
    /// first ones within one tick of the ledger's clock, which gives no speed sample.
    pub fn drill_fgemm(&self, units: usize, description: &str, condition: impl Fn(&Self) -> bool) {
        let params = |campaign: u32| format!("384,384,384,{},0", 4 << (campaign / 2).min(5));
        self.drill_with(("fgemm", params), units, description, condition);
    }

    /// Publishes work units for a kernel, and more whenever they run out, until the condition
    /// holds. No fixed number of units is certain to be enough, because machines are sampled at
    /// random and a failed unit measures nobody.
    pub fn drill(
        &self,
        [kernel, params]: [&str; 2],
        units: usize,
        description: &str,
        condition: impl Fn(&Self) -> bool,
    ) {
        self.drill_with((kernel, |_| params.to_owned()), units, description, condition);
    }

    /// Works like [`Self::drill`], with parameters that depend on the number of earlier campaigns.
    fn drill_with(
        &self,
        (kernel, params): (&str, impl Fn(u32) -> String),
        units: usize,
        description: &str,
        condition: impl Fn(&Self) -> bool,
    ) {
        let campaigns = std::cell::Cell::new(0);
        let publish = |units: usize| {
            let proposed = self.run(&[
                "drill",
                "publish",
                kernel,
                &params(campaigns.replace(campaigns.get() + 1)),
                "--units",
                &units.to_string(),
                "--key",
                "operator.key",
            ]);
            // A cluster that tolerates a dishonest coordinator has a second administrator.
            if proposed["result"] == "open" {
                let proposal = proposed["proposal"].as_str().unwrap();
                self.run(&["admin", "approve", proposal, "--key", "second.key"]);
            }
        };
        if condition(self) {
            return;
        }
        publish(units);
        self.until(description, |cluster| {
            if condition(cluster) {
                return true;
            }
            if cluster.is_drilled() {
                publish(units.div_ceil(3));
            }
            false
        });
    }

    /// Returns the positions of the workers from the slowest to the fastest. Their CPU limits do not
    /// determine this order, because the load of other tests changes while they are measured.
    pub fn workers_by_speed(&self) -> Vec<usize> {
        let machines = self.run(&["market", "list", "--all"]);
        let speed = |worker: &usize| {
            let id = self.workers[*worker].text("machine");
            let machine = machines.as_array().unwrap().iter().find(|of| of["machine"] == id);
            let mut speeds = machine.unwrap()["measured"].as_array().unwrap().iter();
            speeds.find(|speed| speed["kernel"] == "fgemm").unwrap()["ops_per_s"].as_u64().unwrap()
        };
        let mut workers = Vec::from_iter(0..self.workers.len());
        workers.sort_by_key(speed);
        workers
    }

    /// Returns whether every published benchmark work unit has been decided.
    pub fn is_drilled(&self) -> bool {
        let drilling = self.run(&["drill", "status"]);
        let all = |list: &str, over: fn(&Value) -> bool| {
            drilling[list].as_array().unwrap().iter().all(over)
        };
        all("units", |unit| unit["state"] != "open" && unit["state"] != "revealing")
            && all("campaigns", |campaign| campaign["drawn"] == campaign["units"])
    }

    /// Opens and funds the buyer's account, submits a training job with the given rounds and steps,
    /// and returns the job ID.
    pub fn submit(&self, rounds: u32, steps: u32, machines: usize) -> Vec<u8> {
        if self.attempt(&["account", "show", "--key", "buyer.key"]).is_err() {
            self.run(&["account", "new", "--key", "buyer.key"]);
            self.run(&["faucet", "100", "--key", "buyer.key"]);
        }
        let file = self.write_job(rounds, steps, machines);
        let job = self.run(&["job", "submit", file.to_str().unwrap(), "--key", "buyer.key"]);
        fs::remove_dir_all(file.parent().unwrap()).unwrap();
        hex::decode(job["job"].as_str().unwrap()).unwrap()
    }

    /// Writes a small digits training job to its own directory. `submit` deletes that directory to
    /// prove that nothing needs it afterwards.
    pub fn write_job(&self, rounds: u32, steps: u32, machines: usize) -> PathBuf {
        let directory = self.home.path().join("job");
        fs::create_dir_all(&directory).unwrap();
        let examples =
            Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().join("deploy/examples");
        fs::copy(examples.join("digits.csv.gz"), directory.join("digits.csv.gz")).unwrap();
        let text = fs::read_to_string(examples.join("digits.toml")).unwrap();
        let mut job: toml::Table = text.parse().unwrap();
        job["training"]["rounds"] = i64::from(rounds).into();
        job["training"]["steps_per_round"] = i64::from(steps).into();
        job["training"]["target"] = 0.5.into();
        job["order"]["machines"] = (machines as i64).into();
        let path = directory.join("job.toml");
        fs::write(&path, job.to_string()).unwrap();
        path
    }

    /// Returns the index of the leader among the coordinators.
    pub fn leader(&self) -> usize {
        let found = Cell::new(0);
        self.until("there is a leader", |cluster| {
            found.set(
                cluster.attempt(&["cluster", "status"]).unwrap_or_default()["leader"]
                    .as_u64()
                    .unwrap_or(0),
            );
            found.get() > 0
        });
        usize::try_from(found.get()).unwrap() - 1
    }

    /// Returns the status that one coordinator reports, or null if it does not answer.
    pub fn status(&self, index: usize) -> Value {
        self.attempt(&["cluster", "status", "--cluster", &self.addresses()[index]])
            .unwrap_or_default()
    }

    /// Returns the cluster ID, which is the SHA-256 hash of the genesis.
    pub fn id(&self) -> [u8; 32] {
        let status = self.run(&["cluster", "status"]);
        hex::decode(status["cluster_id"].as_str().unwrap()).unwrap().try_into().unwrap()
    }

    /// Waits until all three coordinators have attested an epoch later than `epoch`, asserts that
    /// their state roots are equal, and returns that epoch.
    pub fn roots_equal_after(&self, epoch: u64) -> u64 {
        let attested = RefCell::new(Vec::new());
        self.until("all three attest a later state", |cluster| {
            let status = cluster.attempt(&["cluster", "status"]).unwrap_or_default();
            let roots = status["roots"].as_array().cloned().unwrap_or_default();
            let later =
                roots.len() == 3 && roots.iter().all(|root| root["epoch"].as_u64() > Some(epoch));
            attested.replace(roots);
            later
        });
        let roots = attested.into_inner();
        for root in &roots {
            assert_eq!(
                (&root["epoch"], &root["root"]),
                (&roots[0]["epoch"], &roots[0]["root"]),
                "{roots:?}"
            );
        }
        roots[0]["epoch"].as_u64().unwrap()
    }

    /// Asserts that the total of all account balances equals the amount minted.
    pub fn assert_conserved(&self) {
        assert_eq!(self.run(&["account", "list"])["conserved"], true);
    }
}
