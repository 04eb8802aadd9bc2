//! Gives a container internet access while blocking the host's local networks. pasta forwards the
//! packets in user space, so the host's routes and firewall are unchanged. The nftables rules live
//! in a network namespace that the container does not own, so it can neither change nor bypass
//! them.

use crate::{
    error_context,
    ids::unshare,
    private_network::INTERFACE,
    tools::{find_program, run_for_output},
};
use matrixai_images::{Network, blocked_networks};
use rustix::{
    mount::{MountFlags, mount, mount_bind},
    thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space},
};
use std::{
    fs::{self, File},
    io,
    os::fd::AsFd as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread,
};

/// The mount points, in the current directory, of the network namespace and of its sysfs.
pub(crate) const NAMESPACE: &str = "network";
pub(crate) const SYS: &str = "sys";
/// The container's DNS server address, from the RFC 2544 range. pasta forwards queries to the
/// host's resolver, which is usually in a blocked network.
pub(crate) const NAME_SERVER: &str = "198.18.0.53";

/// The directory under which the AppArmor profile of Debian and Ubuntu lets pasta open network
/// namespaces, and the namespace file created there.
const USERS_RUN: &str = "/run/user";
const NAMESPACE_FOR_PASTA: &str = "/run/user/0/netns/job";

/// Finds `pasta` and `nft`. The error names the packages that provide the missing programs.
pub(crate) fn tools() -> io::Result<(PathBuf, PathBuf)> {
    let (missing, packages) = match (find_program("pasta"), find_program("nft")) {
        (Some(pasta), Some(nft)) => return Ok((pasta, nft)),
        (None, Some(_)) => ("pasta is", "passt"),
        (Some(_), None) => ("nft is", "nftables"),
        (None, None) => ("pasta and nft are", "passt nftables"),
    };
    let note = if packages.starts_with("passt") { " (Ubuntu has passt from 24.04 on)" } else { "" };
    Err(io::Error::other(format!(
        "{missing} not installed. Run `sudo apt install {packages}`{note}"
    )))
}

/// Creates the container's network namespace, in which the container has no capabilities.
pub(crate) fn create_namespace() -> io::Result<()> {
    File::create(NAMESPACE)?;
    fs::create_dir(SYS)?;
    run_on_thread(|| {
        unshare(UnshareFlags::NEWNET)?;
        mount_bind("/proc/thread-self/ns/net", NAMESPACE)?;
        // Allow binding low ports, as Docker does.
        fs::write("/proc/sys/net/ipv4/ip_unprivileged_port_start", "0")?;
        let flags =
            MountFlags::RDONLY | MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
        Ok(mount("sysfs", SYS, "sysfs", flags, None::<&std::ffi::CStr>)?)
    })
    .map_err(error_context("create a network namespace"))
}

/// Runs `work` on a thread in the container's network namespace.
pub(crate) fn in_namespace<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    run_on_thread(|| {
        let namespace = File::open(NAMESPACE)?;
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
        work()
    })
}

/// The nftables firewall in a container's network namespace.
#[derive(Debug)]
pub(crate) struct Firewall {
    nft: PathBuf,
    allowed: Vec<Network>,
    blocked: Vec<Network>,
    /// The file that lists networks which the container must not reach. See
    /// `Blueprint::closed_networks_file`.
    blocked_networks_file: PathBuf,
}

impl Firewall {
    /// Installs the rules in the network namespace, and connects it. `allowed` lists the host
    /// networks that remain reachable.
    pub(crate) fn install(allowed: &[String], blocked_networks_file: &Path) -> io::Result<Self> {
        let (pasta, nft) = tools()?;
        let mut firewall = Self {
            nft,
            allowed: allowed.iter().filter_map(|text| text.parse().ok()).collect(),
            blocked: Vec::new(),
            blocked_networks_file: blocked_networks_file.to_owned(),
        };
        firewall.refresh()?;
        run_on_thread(|| connect(&pasta))?;
        Ok(firewall)
    }

    /// Blocks the host's current networks. The host may have joined a VPN, or its router may have a
    /// new public address.
    pub(crate) fn refresh(&mut self) -> io::Result<()> {
        let mut blocked = blocked_networks();
        for line in fs::read_to_string(&self.blocked_networks_file)
            .map_err(error_context(self.blocked_networks_file.display()))?
            .lines()
        {
            blocked.push(line.parse().map_err(io::Error::other)?);
        }
        if blocked == self.blocked {
            return Ok(());
        }
        fs::write("rules", rules(&blocked, &self.allowed))?;
        in_namespace(|| run_for_output(Command::new(&self.nft).arg("-f").arg(Path::new("rules"))))?;
        self.blocked = blocked;
        Ok(())
    }
}

/// Starts pasta for the namespace. The calling thread gets its own mount namespace, so that the
/// rest of the shim still sees `/run/user`.
fn connect(pasta: &Path) -> io::Result<()> {
    let mut namespace = std::path::absolute(NAMESPACE)?;
    // pasta daemonises once connected and keeps its output open, so the output goes to a file
    // instead of a pipe.
    let message = File::create("pasta")?;
    if Path::new(USERS_RUN).is_dir() {
        unshare(UnshareFlags::NEWNS | UnshareFlags::FS)?;
        let permitted = Path::new(NAMESPACE_FOR_PASTA);
        mount("tmpfs", USERS_RUN, "tmpfs", MountFlags::NOSUID | MountFlags::NODEV, c"mode=755")?;
        permitted.parent().map_or(Ok(()), fs::create_dir_all)?;
        File::create(permitted)?;
        mount_bind(&namespace, permitted)?;
        permitted.clone_into(&mut namespace);
    }
    let mut command = Command::new(pasta);
    command.args(["--quiet", "--runas", "0", "--config-net", "--ipv4-only", "--no-map-gw"]);
    command.args([
        "--dns-forward",
        NAME_SERVER,
        "-t",
        "none",
        "-u",
        "none",
        "-T",
        "none",
        "-U",
        "none",
    ]);
    // pasta exits with the shim's PID namespace, so it need not watch the namespace file, which
    // disappears with this thread.
    command.args(["--no-netns-quit", "--netns-only", "--netns"]).arg(namespace);
    let status = command
        .stdin(Stdio::null())
        .stdout(message.try_clone()?)
        .stderr(message)
        .status()
        .map_err(error_context("pasta"))?;
    if status.success() {
        return Ok(());
    }
    let message = fs::read_to_string("pasta")?;
    // pasta also prints a warning for every message that it cannot send to syslog.
    let reasons: Vec<&str> =
        message.lines().filter(|line| !line.ends_with("bytes to syslog")).collect();
    Err(io::Error::other(format!("pasta failed ({status}): {}", reasons.join("; "))))
}

/// Runs `work` on a new thread. Namespaces are per thread, so the calling thread stays in the
/// host's.
fn run_on_thread<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    thread::scope(|scope| scope.spawn(work).join())
        .unwrap_or_else(|_| Err(io::Error::other("the network setup thread panicked")))
}

/// Returns the ruleset as one nftables transaction. All external IPv6 traffic is dropped.
fn rules(blocked: &[Network], allowed: &[Network]) -> String {
    let lines = |networks: &[Network], verdict: &str| -> String {
        networks
            .iter()
            .filter(|network| network.is_ipv4())
            .map(|network| format!("  ip daddr {network} {verdict}\n"))
            .collect()
    };
    format!(
        "flush ruleset\ntable inet job {{\n chain out {{\n  type filter hook output priority 0; \
         policy drop;\n  oif lo accept\n  oifname {INTERFACE} accept\n  ip daddr {NAME_SERVER} \
         meta l4proto {{ tcp, udp }} th dport 53 accept\n{}{}  meta nfproto ipv4 accept\n }}\n}}\n",
        lines(allowed, "accept"),
        lines(blocked, "reject"),
    )
}
