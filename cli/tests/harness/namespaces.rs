//! Network namespaces for tests whose traffic is not meant for loopback. They have no link or route
//! to the machine's own network.

use super::{Cluster, Process, needs::skip};
use rustix::{
    process::geteuid,
    thread::{LinkNameSpaceType, move_into_link_name_space},
};
use std::{
    env,
    fs::File,
    io::Read as _,
    os::fd::AsFd as _,
    process::{Child, Command, Stdio},
};

/// The environment variable that marks a test as re-executed inside its network namespace.
const INSIDE: &str = "MATRIXAI_TEST_IN_NAMESPACE";

/// Runs `body` in a new network namespace that has only loopback, by re-executing the named test
/// there. A non-root user also gets a user namespace. If the namespaces cannot be created, the test
/// is reported as skipped.
pub fn isolated(test: &str, body: impl FnOnce()) {
    if env::var_os(INSIDE).is_some() {
        shell("ip link set lo up");
        return body();
    }
    let unshare = || {
        let mut command = Command::new("unshare");
        command
            .args((!geteuid().is_root()).then_some("--map-root-user"))
            .arg("--net")
            .stdin(Stdio::null());
        let path = env::var("PATH").unwrap_or_default();
        command.env("PATH", format!("{path}:/usr/sbin:/sbin"));
        command
    };
    match unshare().args(["ip", "link", "set", "lo", "up"]).output() {
        Ok(tried) if tried.status.success() => {}
        tried => return skip(&format!("{test} cannot make a network namespace: {tried:?}")),
    }
    let mut again = unshare();
    again.arg(env::current_exe().unwrap()).args([test, "--exact", "--nocapture"]).env(INSIDE, "1");
    let ended = again.stderr(Stdio::inherit()).output().unwrap();
    let report = String::from_utf8_lossy(&ended.stdout);
    assert!(ended.status.success() && report.contains(" 1 passed"), "{report}");
}

/// Runs commands that change the network, in the namespace of the calling thread.
pub fn shell(script: &str) {
    assert!(env::var_os(INSIDE).is_some(), "only an isolated test may change its network");
    let ended = Command::new("sh").args(["-ec", script]).output().unwrap();
    assert!(ended.status.success(), "{script}: {}", String::from_utf8_lossy(&ended.stderr));
}

/// An additional network namespace for an isolated test, which exists until this value is dropped.
pub struct Host(Child);

impl Host {
    pub fn start() -> Self {
        let mut holder = Command::new("unshare");
        holder
            .args(["--net", "sh", "-c", "echo; read -r line"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut host = Self(holder.spawn().unwrap());
        host.0.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
        host.within(|| shell("ip link set lo up"));
        host
    }

    /// Returns the process ID by which the `ip` command identifies the network namespace.
    pub fn id(&self) -> u32 {
        self.0.id()
    }

    /// Runs `work` on a thread in this namespace. The sockets and processes that it creates stay
    /// there.
    pub fn within<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        let namespace = File::open(format!("/proc/{}/ns/net", self.id())).unwrap();
        let enter = || {
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).unwrap()
        };
        std::thread::scope(|scope| {
            let thread = scope.spawn(|| {
                enter();
                work()
            });
            thread.join().unwrap()
        })
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

impl Cluster {
    /// Bootstraps a single-coordinator cluster with TLS at an address inside an isolated test,
    /// without automatic measuring. Also returns the path of the CA certificate.
    pub fn bootstrap_single_at(address: &str) -> (Self, String) {
        let mut cluster = Self::empty();
        let (ca, listen) = (cluster.create_ca(), format!("{address}:0"));
        let tls = cluster.certify("coordinator-1", address);
        let mut args = vec!["coordinator", "--data", "data", "--grpc", &listen, "--web", &listen];
        args.extend(tls.iter().map(String::as_str));
        let coordinator = Process::start(&cluster.home.path().join("coordinator-1"), &args);
        cluster.coordinators.push(coordinator);
        (Self::builder().init(cluster, str::to_owned), ca)
    }
}
