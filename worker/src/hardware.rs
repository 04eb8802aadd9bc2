//! What this machine is, as far as a process can see: reported truthfully at enrolment, and believed by nobody
//! (speed comes from drilling alone).

mod cards;
mod cpu;
mod disk;
mod gpu;
mod group;

pub(crate) use cards::{BY_BUS, Cards, uuids, with_gpus};

use matrixai_kernels::gpu::Gpus;
use matrixai_proto::v1::{Gpu, Inventory};
use matrixai_protocol::array::{DISK_GIB, RESOURCE_MAX, RESOURCES_MAX, Resources};
use std::{
    fs, io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    path::Path,
};
use tokio::net::{UdpSocket, lookup_host};

/// Longest text, and most devices, that the ledger takes in an inventory.
pub(crate) const TEXT_BYTES_MAX: usize = 128;
const GPUS_MAX: usize = 16;
/// One part in so many of the free memory stays free.
const LEFT_FREE: u64 = 64;

fn read(path: &str) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

/// Cores that this process may use.
pub(crate) fn cores() -> u32 {
    std::thread::available_parallelism().map_or(1, |cores| u32::try_from(cores.get()).unwrap_or(u32::MAX))
}

/// Takes stock. What cannot be found out is empty or 0, never guessed; `data` is on the disk whose room counts, `region` is
/// the owner's word.
///
/// `first`: also what is measured once, which takes a moment.
pub(crate) fn inventory(data: &Path, region: &str, gpus: &Gpus, first: bool) -> Inventory {
    let short = |text: String| crate::text::cut(&text, TEXT_BYTES_MAX).to_owned();
    Inventory {
        cpu_model: short(cpu::model(&read("/proc/cpuinfo")).unwrap_or_else(|| std::env::consts::ARCH.to_owned())),
        cores: cores(),
        isa: cpu::isa(),
        ram_bytes: ram_bytes(&read("/proc/meminfo"), own_group()),
        disk_bytes: disk_bytes(data),
        gpus: gpu::with_drivers(
            gpu::find(Path::new("/")),
            gpus.all().iter().map(|gpu| (gpu.name(), gpu.memory_bytes())),
        )
        .into_iter()
        .take(GPUS_MAX)
        .map(|found| Gpu { model: short(found.model), ram_bytes: found.ram_bytes })
        .collect(),
        os: short(os_name(&read("/etc/os-release"), &read("/proc/sys/kernel/osrelease"))),
        region: region.to_owned(),
        disk_bytes_per_s: if first { disk::written_per_s(data) } else { 0 },
    }
}

/// The address of this machine that a coordinator sees, if there is no translation between them; empty if it cannot be found out.
pub(crate) async fn address_towards(coordinator: &str) -> String {
    let found = async {
        let mut last = io::Error::from(io::ErrorKind::NotFound);
        for there in lookup_host(coordinator).await? {
            let any: IpAddr = if there.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
            // Nothing is sent.
            let socket = UdpSocket::bind((any, 0)).await?;
            match socket.connect(there).await {
                Ok(()) => return socket.local_addr(),
                Err(error) => last = error,
            }
        }
        Err(last)
    };
    found.await.map(|address| address.ip().to_string()).unwrap_or_default()
}

/// A figure of `/proc/meminfo`, in bytes.
fn meminfo_bytes(meminfo: &str, name: &str) -> Option<u64> {
    let rest = meminfo.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
    rest.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()?.checked_mul(1024)
}

/// What the control groups of this process leave it.
fn own_group() -> group::Memory {
    group::Memory::of(Path::new(group::ROOT), &read("/proc/self/cgroup"))
}

/// Memory that can be filled now: nobody uses it, and a little stays free.
#[must_use]
pub fn free_bytes() -> u64 {
    free_of(&read("/proc/meminfo"), read("/proc/sys/vm/overcommit_memory").trim() == "2", own_group())
}

/// Of the machine (`strict`: it gives no more than it has promised), and of the process's group.
fn free_of(meminfo: &str, strict: bool, group: group::Memory) -> u64 {
    let of = |name: &str| meminfo_bytes(meminfo, name).unwrap_or(0);
    let promised = of("CommitLimit").saturating_sub(of("Committed_AS"));
    let free = of("MemAvailable").min(if strict { promised } else { u64::MAX }).min(group.free.unwrap_or(u64::MAX));
    free / LEFT_FREE * (LEFT_FREE - 1)
}

/// Memory of the machine, or what the process may have of it if that is less.
fn ram_bytes(meminfo: &str, group: group::Memory) -> u64 {
    meminfo_bytes(meminfo, "MemTotal").unwrap_or(0).min(group.most.unwrap_or(u64::MAX))
}

/// What tasks may use of this machine beside cores and GPUs: what its owner says, and the disk, GiB, if he says nothing of that.
pub(crate) fn resources(said: &Resources, data: &Path) -> Resources {
    let mut all = said.clone();
    let free_gib = u32::try_from(disk_bytes(data) >> 30).unwrap_or(RESOURCE_MAX).min(RESOURCE_MAX);
    if free_gib > 0 && all.len() < RESOURCES_MAX {
        all.entry(DISK_GIB.to_owned()).or_insert(free_gib);
    }
    all
}

/// Bytes that an ordinary user can still write beside `data`; 0 if the system does not tell.
fn disk_bytes(data: &Path) -> u64 {
    free_disk(data).unwrap_or(0)
}

/// The same; none if the system does not tell.
pub(crate) fn free_disk(data: &Path) -> Option<u64> {
    rustix::fs::statvfs(data).ok().map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize))
}

fn os_name(os_release: &str, kernel: &str) -> String {
    let name = os_release
        .lines()
        .find_map(|line| line.strip_prefix("PRETTY_NAME="))
        .map_or(std::env::consts::OS, |name| name.trim().trim_matches('"'));
    match kernel.trim() {
        "" => name.to_owned(),
        kernel => format!("{name}, kernel {kernel}"),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn this_machine_has_something_of_everything() {
        let found = inventory(tempfile::tempdir().unwrap().path(), "europe", &Gpus::default(), true);
        assert_eq!(found.region, "europe");
        assert!(!found.cpu_model.is_empty() && !found.os.is_empty());
        assert!(found.cores >= 1);
        assert!(found.ram_bytes > 64 << 20, "{}", found.ram_bytes);
        assert!(found.disk_bytes > 0 && found.disk_bytes_per_s > 0);
        assert!(found.gpus.iter().all(|gpu| !gpu.model.is_empty()));
    }

    #[test]
    fn a_container_has_no_more_memory_than_its_limit() {
        let meminfo = "MemTotal:       131981020 kB\nMemFree: 1 kB\n";
        let of = |most: Option<u64>| group::Memory { most, free: None };
        assert_eq!(ram_bytes(meminfo, of(None)), 131_981_020 * 1024);
        assert_eq!(ram_bytes(meminfo, of(Some(1 << 30))), 1 << 30);
        assert_eq!(ram_bytes("", of(Some(1 << 30))), 0);
    }

    #[test]
    fn only_what_nobody_uses_is_free() {
        let meminfo = "MemTotal: 4096 kB\nMemAvailable:  2048 kB\nCommitLimit: 1536 kB\nCommitted_AS: 512 kB\n";
        let part = |kib: u64| kib * 1024 / 64 * 63;
        let of = |free: Option<u64>| group::Memory { most: None, free };
        assert_eq!(free_of(meminfo, false, of(None)), part(2048));
        assert_eq!(free_of(meminfo, true, of(None)), part(1024));
        assert_eq!(free_of(meminfo, false, of(Some(512 << 10))), part(512));
        assert_eq!(free_of("", false, of(None)), 0);
        assert!(free_bytes() > 0);
    }

    #[test]
    fn the_system_is_named_with_its_kernel() {
        assert_eq!(os_name("NAME=x\nPRETTY_NAME=\"Debian 13\"\n", "6.18.44\n"), "Debian 13, kernel 6.18.44");
        assert_eq!(os_name("", ""), std::env::consts::OS);
    }
}
