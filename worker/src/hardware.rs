//! Detects the machine's hardware. The inventory is reported at enrolment but is not trusted: only
//! drilling determines a machine's speed.

mod cpu;
mod disk;
mod gpu;
mod visible_gpus;

pub(crate) use matrixai_telemetry::memory::{free_bytes, total_bytes};
pub(crate) use visible_gpus::{PCI_BUS_ORDER, VisibleGpus, gpu_indices, uuids, with_gpus};

use matrixai_kernels::gpu::GpuDescription;
use matrixai_proto::v1::{Gpu, Inventory};
use matrixai_protocol::array::{DISK_GIB, RESOURCE_MAX, RESOURCES_MAX, Resources};
use std::{
    fs, io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    path::Path,
};
use tokio::net::{UdpSocket, lookup_host};

/// The maximum text length and the maximum number of GPUs that the ledger accepts in an inventory.
pub(crate) const TEXT_BYTES_MAX: usize = 128;
const GPUS_MAX: usize = 16;

fn read(path: &str) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

/// Returns the number of cores that this process may use.
pub(crate) fn cores() -> u32 {
    std::thread::available_parallelism()
        .map_or(1, |cores| u32::try_from(cores.get()).unwrap_or(u32::MAX))
}

/// Collects the hardware inventory. Unknown values are empty or 0, never guessed. Disk space is
/// measured on the file system of `data`, and `region` is as configured by the owner.
///
/// If `first` is set, the disk's write speed is also measured, which takes a moment.
pub(crate) fn inventory(
    data: &Path,
    region: &str,
    gpus: &[GpuDescription],
    first: bool,
) -> Inventory {
    let short = |text: String| crate::text::truncate(&text, TEXT_BYTES_MAX).to_owned();
    Inventory {
        cpu_model: short(
            cpu::model(&read("/proc/cpuinfo")).unwrap_or_else(|| std::env::consts::ARCH.to_owned()),
        ),
        cores: cores(),
        isa: cpu::isa(),
        ram_bytes: total_bytes(),
        disk_bytes: disk_bytes(data),
        gpus: gpu::with_drivers(
            gpu::find(Path::new("/")),
            gpus.iter().map(|gpu| (gpu.name.as_str(), gpu.memory_bytes)),
        )
        .into_iter()
        .take(GPUS_MAX)
        .map(|found| Gpu { model: short(found.model), ram_bytes: found.ram_bytes })
        .collect(),
        os: short(os_name(&read("/etc/os-release"), &read("/proc/sys/kernel/osrelease"))),
        region: region.to_owned(),
        disk_bytes_per_s: if first { disk::write_bytes_per_s(data) } else { 0 },
    }
}

/// Returns the local address used to reach a coordinator, which is the address that it sees unless
/// there is NAT. Returns an empty string on failure.
pub(crate) async fn address_towards(coordinator: &str) -> String {
    let found = async {
        let mut last = io::Error::from(io::ErrorKind::NotFound);
        for remote in lookup_host(coordinator).await? {
            let any: IpAddr = if remote.is_ipv4() {
                Ipv4Addr::UNSPECIFIED.into()
            } else {
                Ipv6Addr::UNSPECIFIED.into()
            };
            // Connecting a UDP socket only selects a route; no packet is sent.
            let socket = UdpSocket::bind((any, 0)).await?;
            match socket.connect(remote).await {
                Ok(()) => return socket.local_addr(),
                Err(error) => last = error,
            }
        }
        Err(last)
    };
    found.await.map(|address| address.ip().to_string()).unwrap_or_default()
}

/// Returns the custom resources available to tasks: those configured by the owner, plus the free
/// disk space in GiB unless the owner set it.
pub(crate) fn resources(configured: &Resources, data: &Path) -> Resources {
    let mut all = configured.clone();
    let free_gib = u32::try_from(disk_bytes(data) >> 30).unwrap_or(RESOURCE_MAX).min(RESOURCE_MAX);
    if free_gib > 0 && all.len() < RESOURCES_MAX {
        all.entry(DISK_GIB.to_owned()).or_insert(free_gib);
    }
    all
}

/// Returns the free bytes available to an unprivileged user on the file system of `data`, or 0 if
/// unknown.
fn disk_bytes(data: &Path) -> u64 {
    free_disk(data).unwrap_or(0)
}

/// Returns the free bytes available to an unprivileged user on the file system of `data`, or `None`
/// if unknown.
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
    fn the_inventory_of_this_machine_is_complete() {
        let found = inventory(tempfile::tempdir().unwrap().path(), "europe", &[], true);
        assert_eq!(found.region, "europe");
        assert!(!found.cpu_model.is_empty() && !found.os.is_empty());
        assert!(found.cores >= 1);
        assert!(found.ram_bytes > 64 << 20, "{}", found.ram_bytes);
        assert!(found.disk_bytes > 0 && found.disk_bytes_per_s > 0);
        assert!(found.gpus.iter().all(|gpu| !gpu.model.is_empty()));
    }

    #[test]
    fn the_system_is_named_with_its_kernel() {
        assert_eq!(
            os_name("NAME=x\nPRETTY_NAME=\"Debian 13\"\n", "6.18.44\n"),
            "Debian 13, kernel 6.18.44"
        );
        assert_eq!(os_name("", ""), std::env::consts::OS);
    }
}
