//! The internet for a container, and nothing of the host's networks. pasta carries its packets from outside, so the host's routes and firewall
//! stay as they are. The rules are in a network namespace that the container does not own: it can neither change them nor send past them.

use crate::{
    doing,
    ids::leave,
    tools::{output, program},
};
use matrixai_images::{Network, closed_networks};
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

/// The namespace's file, and its view of `/sys`, in the current folder.
pub(crate) const NAMESPACE: &str = "network";
pub(crate) const SYS: &str = "sys";
/// Where names are asked: pasta hands that on to the host's name server, which is mostly in a closed network. From RFC 2544's range.
pub(crate) const NAME_SERVER: &str = "198.18.0.53";

/// The folder below which the AppArmor profile of Debian's and Ubuntu's pasta lets it open network namespaces, and the file that it gets there.
const USERS_RUN: &str = "/run/user";
const NAMESPACE_FOR_PASTA: &str = "/run/user/0/netns/job";

/// The two programs that this needs. The error names the packages of those that are missing.
pub(crate) fn tools() -> io::Result<(PathBuf, PathBuf)> {
    let (missing, packages) = match (program("pasta"), program("nft")) {
        (Some(pasta), Some(nft)) => return Ok((pasta, nft)),
        (None, Some(_)) => ("pasta is", "passt"),
        (Some(_), None) => ("nft is", "nftables"),
        (None, None) => ("pasta and nft are", "passt nftables"),
    };
    let note = if packages.starts_with("passt") { " (Ubuntu has passt from 24.04 on)" } else { "" };
    Err(io::Error::other(format!("{missing} not installed. Run `sudo apt install {packages}`{note}")))
}

/// The rules in a container's network.
#[derive(Debug)]
pub(crate) struct Firewall {
    nft: PathBuf,
    open: Vec<Network>,
    closed: Vec<Network>,
    /// See `Blueprint::closed_networks_file`.
    closed_file: PathBuf,
}

impl Firewall {
    /// Makes the namespace with its rules, and connects it. `open`: what of the host's networks may be reached all the same.
    pub(crate) fn raise(open: &[String], closed_file: &Path) -> io::Result<Self> {
        let (pasta, nft) = tools()?;
        File::create(NAMESPACE)?;
        fs::create_dir(SYS)?;
        on_a_thread(|| {
            leave(UnshareFlags::NEWNET)?;
            mount_bind("/proc/thread-self/ns/net", NAMESPACE)?;
            // As in Docker; the container has no rights in this namespace.
            fs::write("/proc/sys/net/ipv4/ip_unprivileged_port_start", "0")?;
            let flags = MountFlags::RDONLY | MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
            Ok(mount("sysfs", SYS, "sysfs", flags, None::<&std::ffi::CStr>)?)
        })
        .map_err(doing("make a network namespace"))?;
        let mut firewall = Self {
            nft,
            open: open.iter().filter_map(|text| text.parse().ok()).collect(),
            closed: Vec::new(),
            closed_file: closed_file.to_owned(),
        };
        firewall.renew()?;
        on_a_thread(|| connect(&pasta))?;
        Ok(firewall)
    }

    /// Closes the networks that the host has now: it may have joined a VPN since, and its router may have a new outside address.
    pub(crate) fn renew(&mut self) -> io::Result<()> {
        let mut closed = closed_networks();
        for line in fs::read_to_string(&self.closed_file).map_err(doing(self.closed_file.display()))?.lines() {
            closed.push(line.parse().map_err(io::Error::other)?);
        }
        if closed == self.closed {
            return Ok(());
        }
        fs::write("rules", rules(&closed, &self.open))?;
        on_a_thread(|| {
            move_into_link_name_space(File::open(NAMESPACE)?.as_fd(), Some(LinkNameSpaceType::Network))?;
            output(Command::new(&self.nft).arg("-f").arg(Path::new("rules")))
        })?;
        self.closed = closed;
        Ok(())
    }
}

/// Starts pasta for the namespace. This gives the calling thread mounts of its own, so that the rest of the keeper still sees `/run/user`.
fn connect(pasta: &Path) -> io::Result<()> {
    let mut namespace = std::path::absolute(NAMESPACE)?;
    // pasta goes on in the background once it is connected, and with its outputs: so these are no pipes.
    let said = File::create("pasta")?;
    if Path::new(USERS_RUN).is_dir() {
        leave(UnshareFlags::NEWNS | UnshareFlags::FS)?;
        let permitted = Path::new(NAMESPACE_FOR_PASTA);
        mount("tmpfs", USERS_RUN, "tmpfs", MountFlags::NOSUID | MountFlags::NODEV, c"mode=755")?;
        permitted.parent().map_or(Ok(()), fs::create_dir_all)?;
        File::create(permitted)?;
        mount_bind(&namespace, permitted)?;
        permitted.clone_into(&mut namespace);
    }
    let mut command = Command::new(pasta);
    command.args(["--quiet", "--runas", "0", "--config-net", "--ipv4-only", "--no-map-gw"]);
    command.args(["--dns-forward", NAME_SERVER, "-t", "none", "-u", "none", "-T", "none", "-U", "none"]);
    // pasta ends with the keeper's process namespace, and need not watch a file that goes away with this thread.
    command.args(["--no-netns-quit", "--netns-only", "--netns"]).arg(namespace);
    let status =
        command.stdin(Stdio::null()).stdout(said.try_clone()?).stderr(said).status().map_err(doing("pasta"))?;
    if status.success() {
        return Ok(());
    }
    let said = fs::read_to_string("pasta")?;
    // pasta also complains about every message that no syslog takes.
    let reasons: Vec<&str> = said.lines().filter(|line| !line.ends_with("bytes to syslog")).collect();
    Err(io::Error::other(format!("pasta failed ({status}): {}", reasons.join("; "))))
}

/// Namespaces are a thread's, and so this one stays in the host's.
fn on_a_thread<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    thread::scope(|scope| scope.spawn(work).join()).unwrap_or_else(|_| Err(io::Error::other("a thread has ended")))
}

/// One transaction of nftables. IPv6 is dropped altogether.
fn rules(closed: &[Network], open: &[Network]) -> String {
    let lines = |networks: &[Network], verdict: &str| -> String {
        networks
            .iter()
            .filter(|network| network.is_ipv4())
            .map(|network| format!("  ip daddr {network} {verdict}\n"))
            .collect()
    };
    format!(
        "flush ruleset\ntable inet job {{\n chain out {{\n  type filter hook output priority 0; policy drop;\n  oif lo accept\n  \
         ip daddr {NAME_SERVER} meta l4proto {{ tcp, udp }} th dport 53 accept\n{}{}  meta nfproto ipv4 accept\n }}\n}}\n",
        lines(open, "accept"),
        lines(closed, "reject"),
    )
}
