//! Injects faults into three real coordinators under client load: kill -9 of the leader and of all
//! nodes, SIGSTOP, network partitions through proxies, and a full disk. At the end it checks that
//! no acknowledged command was lost or applied twice, and that all clients observed a single order.
//!
//! `cargo run --release -p matrixai-bench --bin chaos -- --kills 50` prints a JSON object on its
//! last line and exits with status 0 only if all checks pass. With `--upgrade-from PROGRAM`, the
//! cluster is bootstrapped with that binary and receives a rolling upgrade before any fault is
//! injected.
//!
//! Downtime lasts from the fault until another coordinator acknowledges a command that one of 64
//! clients has sent after the fault. The clients' history must be linearizable and match the
//! exported log. Without loop devices, `full_disk` is reported as skipped.

use clap::Parser;
use matrixai_bench::{
    Result,
    chaos::{
        Journal,
        check::check_journal,
        clients::{self, SINKS, SharedClientState},
        windows::search_all,
    },
    cluster::{self, LocalCluster},
    disk::Disk,
    drive::{self, LoadMode},
    measure::{Latencies, rounded},
    people::AccountPool,
    proxy::{Partitions, Proxies},
    report::{self, note},
    route::Route,
    testbed, with_context,
};
use matrixai_proto::v1::{
    DiskFull, Envelope, ExportLogRequest, GetStatusReply, LogEntry, cluster_client::ClusterClient,
};
use prost::Message as _;
use serde_json::{Value, json};
use std::{
    path::{Path, PathBuf},
    process::ExitCode,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{sync::watch, time::timeout};

/// The maximum time that the cluster may take to respond again after a single fault.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
/// The minimum number of commands that the cluster must acknowledge between two kills of a
/// coordinator.
const ACKED_PER_KILL: u64 = 100;
/// The maximum number of entries by which a coordinator may lag when the next fault is injected.
const LAG_MAX: u64 = 50;
/// The time for which a leader stays paused or partitioned after another coordinator has responded.
const LINGER: Duration = Duration::from_millis(500);
/// The maximum time that a leader with a full disk may keep running on its log's preallocated space
/// (2 MiB).
const FULL_DISK_WAIT: Duration = Duration::from_secs(60);
/// The interval at which a coordinator with a full disk is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The maximum size of a message in a log export, in bytes.
const EXPORT_BYTES_MAX: usize = 16 << 20;

#[derive(Debug, Parser)]
struct Args {
    /// Number of dishonest coordinators that the cluster tolerates. F > 0 starts 3F + 1 of them.
    #[arg(long, default_value_t = 0)]
    tolerate: u32,
    /// Number of times to kill the leader. Every fifth kill is followed by a pause, every fifth by
    /// a network partition, and every tenth by a kill of all three coordinators. A disk is filled
    /// halfway through.
    #[arg(long, default_value_t = 10)]
    kills: u32,
    /// Number of clients, each with one call in flight.
    #[arg(long, default_value_t = 64)]
    clients: usize,
    /// Commands per second. The default is half of the closed-loop throughput with the same number
    /// of clients.
    #[arg(long)]
    rate: Option<f64>,
    /// Number of accounts.
    #[arg(long, default_value_t = 1_024)]
    accounts: usize,
    /// Directory in which to keep the coordinators' data after the run.
    #[arg(long)]
    home: Option<PathBuf>,
    /// Bootstrap the cluster with this released `matrixai` binary, then upgrade it.
    #[arg(long)]
    upgrade_from: Option<PathBuf>,
    /// Test this binary instead of building the workspace's.
    #[arg(long)]
    binary: Option<PathBuf>,
}

fn main() -> ExitCode {
    report::finish(report::on_runtime(chaos(Args::parse())))
}

async fn chaos(args: Args) -> Result<(Value, bool)> {
    let program = cluster::program(args.binary.clone())?;
    let temporary = tempfile::tempdir().map_err(with_context("create a temporary directory"))?;
    let home = args.home.clone().unwrap_or_else(|| temporary.path().to_owned());
    let mount = |number: usize| Disk::mount(&home.join(format!("coordinator-{number}")));
    let disks: Result<Vec<Disk>> = (1..=cluster::size(args.tolerate)).map(mount).collect();
    let mut cluster = LocalCluster::start(
        args.upgrade_from.as_ref().unwrap_or(&program),
        cluster::size(args.tolerate),
        Some(home),
    )?;
    let targets = cluster.coordinators.iter().map(|one| one.ready.grpc.clone()).collect();
    let proxies = Proxies::start(targets).await?;
    for (coordinator, address) in cluster.coordinators.iter_mut().zip(&proxies.addresses) {
        coordinator.address.clone_from(address);
    }
    proxies.set_pids(cluster.coordinators.iter().map(|one| one.pid()).collect());
    cluster.bootstrap().await?;

    let people = AccountPool::new(cluster.cluster_id, args.accounts.max(2 * SINKS))?;
    let leader = cluster.leader().await?;
    let route = Arc::new(Route::new(proxies.addresses.clone(), 4, leader)?);
    let ledger_ms = cluster.coordinators[leader].status().await?.now_ms;
    let saturation = open(&people, &route, ledger_ms, args.clients).await?;
    let per_s = args.rate.unwrap_or(saturation / 2.0);
    note(&format!(
        "saturation {saturation:.0}/s with {} clients; the load is {per_s:.0}/s",
        args.clients
    ));

    let shared = Arc::new(SharedClientState::new(people, route, ledger_ms));
    let (stop, stopped) = watch::channel(false);
    let load = tokio::spawn(clients::run(shared.clone(), args.clients, per_s, stopped));
    let mut injector = FaultInjector {
        cluster,
        proxies,
        shared: shared.clone(),
        faults: Faults::default(),
        disks,
        kills: args.kills,
    };
    if args.upgrade_from.is_some() {
        injector.upgrade(&program).await?;
    }
    injector.inject_all().await?;
    stop.send_replace(true);
    let (journal, refusals) = load.await.map_err(with_context("stop the clients"))?;
    let FaultInjector { cluster, faults, .. } = injector;

    let received = received(&shared).await?;
    let log = log(&cluster).await?;
    let verdict = check_journal(&journal, &log, &received);
    let windows = search_all(&journal, &log);
    let newest = log.last().map_or(0, |(index, _)| *index);
    cluster.applied(newest).await?;
    let roots_equal = cluster.roots_equal(newest).await?;
    let linearizable =
        verdict.violations.is_empty() && windows.violations.is_empty() && windows.undecided == 0;
    let good = verdict.passed() && linearizable && refusals.is_empty() && roots_equal;
    for sentence in verdict.violations.iter().chain(&windows.violations).chain(&refusals).take(10) {
        note(sentence);
    }
    let Faults { mut failover, mut paused, mut cut, mut all, upgrade, full_disk } = faults;
    let result = json!({
        "kills": args.kills,
        "failover_p50_ms": rounded(failover.percentile_ms(0.5)),
        "failover_max_ms": rounded(failover.percentile_ms(1.0)),
        "acknowledged": verdict.acknowledged,
        "lost": verdict.lost,
        "doubled": verdict.doubled,
        "linearizable": linearizable,
        "windows": windows.searched,
        "longest_window": windows.longest,
        "undecided": windows.undecided,
        "refused": refusals.len(),
        "reads": journal.reads.len(),
        "pause_max_ms": rounded(paused.percentile_ms(1.0)),
        "cut_max_ms": rounded(cut.percentile_ms(1.0)),
        "all_killed_max_ms": rounded(all.percentile_ms(1.0)),
        "upgrade_pause_ms": upgrade.map(|during| rounded(longest_pause_us(&journal, during) as f64 / 1e3)),
        "full_disk": full_disk,
        "roots_equal": roots_equal,
        "per_s": rounded(per_s),
    });
    Ok((result, good))
}

/// Opens the accounts and returns the closed-loop throughput in transfers per second.
async fn open(
    people: &AccountPool,
    route: &Arc<Route>,
    ledger_ms: u64,
    clients: usize,
) -> Result<f64> {
    let expires_ms = ledger_ms + testbed::LIFE_MS;
    let run = |work, seconds| drive::LoadRun {
        route: route.clone(),
        path: testbed::SUBMIT,
        work,
        read: testbed::parse_submit_reply,
        clients,
        length: Duration::from_secs_f64(seconds),
    };
    let opened = drive::unary(run(people.openings(expires_ms)?, 600.0), LoadMode::Closed).await;
    if opened.commands != 2 * people.len() as u64 {
        return Err(format!("open the accounts: {:?}", opened.errors));
    }
    // These transfers avoid the receive-only sink accounts, whose balances are checked later.
    let work = people.transfers_among(SINKS, 2, 120_000, 1, expires_ms)?;
    Ok(drive::unary(run(work, 3.0), LoadMode::Closed).await.per_s())
}

/// Returns the longest gap between acknowledgements within a time range, in microseconds.
fn longest_pause_us(journal: &Journal, (from, to): (u64, u64)) -> u64 {
    let acked = journal.sent.iter().filter_map(|sent| Some(sent.acked?.at_us));
    let mut times: Vec<u64> =
        acked.filter(|at| (from..=to).contains(at)).chain([from, to]).collect();
    times.sort_unstable();
    times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or(0)
}

/// Returns the final amount that each sink account (an account that only receives transfers) has
/// received.
async fn received(shared: &SharedClientState) -> Result<Vec<u64>> {
    let mut all = Vec::new();
    for sink in 0..SINKS {
        let ask = async {
            loop {
                if let Ok(received) = shared.received(sink, 0).await {
                    return received;
                }
            }
        };
        all.push(
            timeout(WAIT_TIMEOUT, ask)
                .await
                .map_err(|_| "the cluster did not answer the final balance query".to_owned())?,
        );
    }
    Ok(all)
}

/// Returns the ID of every envelope in the log with the index of its entry, in log order.
async fn log(cluster: &LocalCluster) -> Result<Vec<(u64, [u8; 16])>> {
    let leader = &cluster.coordinators[cluster.leader().await?];
    let client = ClusterClient::new(cluster::channel(&leader.ready.grpc)?);
    let request = ExportLogRequest { from_index: 1, to_index: 0 };
    let exported = client.max_decoding_message_size(EXPORT_BYTES_MAX).export_log(request).await;
    let mut stream =
        exported.map_err(|status| format!("export the log: {}", status.message()))?.into_inner();
    let (mut ids, mut expected) = (Vec::new(), 1);
    while let Some(one) =
        stream.message().await.map_err(|status| format!("export the log: {}", status.message()))?
    {
        if one.index != expected {
            return Err(format!(
                "export the log: entry {} follows entry {}",
                one.index,
                expected - 1
            ));
        }
        expected += 1;
        let entry =
            LogEntry::decode(one.entry.as_slice()).map_err(with_context("read an entry"))?;
        for bytes in entry.envelopes {
            let envelope =
                Envelope::decode(bytes.as_slice()).map_err(with_context("read an envelope"))?;
            ids.extend(
                <[u8; 16]>::try_from(envelope.command_id.as_slice()).map(|id| (one.index, id)),
            );
        }
    }
    Ok(ids)
}

/// The downtime that each fault caused.
#[derive(Debug, Default)]
struct Faults {
    failover: Latencies,
    paused: Latencies,
    cut: Latencies,
    all: Latencies,
    /// The start and end of the rolling upgrade, in microseconds.
    upgrade: Option<(u64, u64)>,
    full_disk: Value,
}

/// Injects faults into the cluster and records the resulting downtime.
struct FaultInjector {
    cluster: LocalCluster,
    proxies: Proxies,
    shared: Arc<SharedClientState>,
    faults: Faults,
    disks: Result<Vec<Disk>>,
    kills: u32,
}

impl FaultInjector {
    async fn inject_all(&mut self) -> Result<()> {
        for kill in 1..=self.kills {
            self.kill_leader().await?;
            match kill % 10 {
                1 | 6 => self.pause_leader().await?,
                2 | 7 => self.partition_leader().await?,
                3 => self.kill_all().await?,
                _ => {}
            }
            if kill == self.kills.div_ceil(2) {
                self.faults.full_disk = self.fill_leaders_disk().await?;
            }
            note(&format!("{kill} of {}: {} acknowledged", self.kills, self.shared.acknowledged()));
        }
        self.steady().await.map(|_| ())
    }

    /// Upgrades each coordinator in turn, waiting after each until clients are served again.
    async fn upgrade(&mut self, program: &Path) -> Result<()> {
        let from = self.shared.now_us();
        for node in 0..self.cluster.coordinators.len() {
            self.proxies.set_pids(self.cluster.coordinators.iter().map(|one| one.pid()).collect());
            let enough = self.shared.acknowledged() + ACKED_PER_KILL;
            self.with_timeout("commands are acknowledged again", self.shared.acked_in_all(enough))
                .await?;
            let before = self.shared.acknowledged();
            self.cluster.coordinators[node].replace(program)?;
            self.proxies.set_pids(self.cluster.coordinators.iter().map(|one| one.pid()).collect());
            self.with_timeout("a command is acknowledged", self.shared.acked_in_all(before + 1))
                .await?;
            note(&format!("coordinator {} is upgraded", node + 1));
        }
        // The upgrade is complete once the cluster runs under the new rules version.
        let enough = self.shared.acknowledged() + ACKED_PER_KILL;
        self.with_timeout("commands are acknowledged again", self.shared.acked_in_all(enough))
            .await?;
        self.faults.upgrade = Some((from, self.shared.now_us()));
        Ok(())
    }

    /// Waits until all coordinators have caught up and enough commands were acknowledged, then
    /// returns the leader's index.
    async fn steady(&mut self) -> Result<usize> {
        self.proxies.set_pids(self.cluster.coordinators.iter().map(|one| one.pid()).collect());
        let enough = self.shared.acknowledged() + ACKED_PER_KILL;
        self.with_timeout("commands are acknowledged again", self.shared.acked_in_all(enough))
            .await?;
        let leader = self.cluster.leader().await?;
        let applied = self.cluster.coordinators[leader].status().await?.applied;
        self.cluster.applied(applied.saturating_sub(LAG_MAX)).await?;
        self.cluster.leader().await
    }

    async fn kill_leader(&mut self) -> Result<()> {
        let leader = self.steady().await?;
        let since = self.shared.now_us();
        self.cluster.coordinators[leader].kill()?;
        let failover = self.downtime(since, leader).await?;
        self.faults.failover.push(failover);
        self.cluster.coordinators[leader].restart()
    }

    async fn pause_leader(&mut self) -> Result<()> {
        let leader = self.steady().await?;
        let since = self.shared.now_us();
        self.cluster.coordinators[leader].pause()?;
        let downtime = self.downtime(since, leader).await;
        tokio::time::sleep(LINGER).await;
        self.cluster.coordinators[leader].resume()?;
        self.faults.paused.push(downtime?);
        Ok(())
    }

    async fn partition_leader(&mut self) -> Result<()> {
        let leader = self.steady().await?;
        let since = self.shared.now_us();
        self.proxies.set_partitions(Partitions::isolate(leader, self.cluster.coordinators.len()));
        let downtime = self.downtime(since, leader).await;
        tokio::time::sleep(LINGER).await;
        self.proxies.set_partitions(Partitions::default());
        self.faults.cut.push(downtime?);
        Ok(())
    }

    async fn kill_all(&mut self) -> Result<()> {
        self.steady().await?;
        for coordinator in &mut self.cluster.coordinators {
            coordinator.kill()?;
        }
        let since = self.shared.now_us();
        for coordinator in &mut self.cluster.coordinators {
            coordinator.restart()?;
        }
        let downtime = self.downtime(since, usize::MAX).await?;
        self.faults.all.push(downtime);
        Ok(())
    }

    /// Fills the leader's disk, waits until the leader reports this and another coordinator
    /// responds, then frees the space and waits for recovery. The leader may continue briefly on
    /// its log's preallocated space. A coordinator that exits fails the test.
    async fn fill_leaders_disk(&mut self) -> Result<Value> {
        let leader = self.steady().await?;
        if let Err(reason) = &self.disks {
            return Ok(json!(format!("skipped: {reason}")));
        }
        self.fill(leader, true)?;
        let served = async {
            let (refused_us, lacks) = self.wait_for_disk_full(leader).await?;
            Result::Ok((self.downtime(refused_us, leader).await?, lacks))
        }
        .await;
        self.fill(leader, false)?;
        let (downtime, lacks) = served?;
        let freed_us = self.shared.now_us();
        let whole = async {
            while !matches!(
                self.cluster.coordinators[leader].status().await,
                Ok(GetStatusReply { disk_full: None, .. })
            ) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        self.with_timeout("the disk has free space again", whole).await?;
        let recovered_us = self.shared.now_us() - freed_us;
        if self.cluster.coordinators[leader].has_exited() {
            return Err("the coordinator with the full disk exited".to_owned());
        }
        Ok(json!({
            "next_ack_elsewhere_ms": rounded(downtime.as_secs_f64() * 1e3),
            "recovered_ms": rounded(recovered_us as f64 / 1e3),
            "path": lacks.path,
            "needed_bytes": lacks.needed_bytes,
        }))
    }

    fn fill(&self, node: usize, full: bool) -> Result<()> {
        match &self.disks {
            Ok(disks) if full => disks[node].fill(),
            Ok(disks) => disks[node].free(),
            Err(reason) => Err(reason.clone()),
        }
    }

    /// Waits until a coordinator reports a full disk. Returns the last time it reported free space,
    /// in microseconds, and the details of the shortage.
    async fn wait_for_disk_full(&mut self, node: usize) -> Result<(u64, DiskFull)> {
        let (started, mut had_room_us) = (Instant::now(), self.shared.now_us());
        while started.elapsed() < FULL_DISK_WAIT {
            let asked_us = self.shared.now_us();
            match self.cluster.coordinators[node].status().await.map(|status| status.disk_full) {
                Ok(Some(lacks)) => return Ok((had_room_us, lacks)),
                Ok(None) => had_room_us = asked_us,
                Err(_) if self.cluster.coordinators[node].has_exited() => {
                    return Err(
                        "the coordinator with the full disk exited; see its log.txt".to_owned()
                    );
                }
                Err(_) => {}
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(format!(
            "the leader still did not report its full disk after {} s",
            FULL_DISK_WAIT.as_secs()
        ))
    }

    /// Waits until the cluster commits commands without coordinator `faulty`, and returns the time
    /// since the fault began at `since_us`.
    async fn downtime(&self, since_us: u64, faulty: usize) -> Result<Duration> {
        let recovered = self.shared.recovered(faulty);
        let at_us = self.with_timeout("another coordinator answers", recovered).await?;
        Ok(Duration::from_micros(at_us.saturating_sub(since_us)))
    }

    async fn with_timeout<T>(&self, what: &str, wait: impl Future<Output = T>) -> Result<T> {
        timeout(WAIT_TIMEOUT, wait).await.map_err(|_| {
            format!("timed out after {} s waiting until {what}", WAIT_TIMEOUT.as_secs())
        })
    }
}
