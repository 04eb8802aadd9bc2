//! Detects the machine's hardware. The inventory is reported at enrolment but is not trusted: only
//! drilling determines a machine's speed.

mod cpu;
mod disk;
mod gpu;
#[cfg(target_os = "linux")]
mod task_gpus;
mod visible_gpus;

pub(crate) use matrixai_platform::memory::{free_bytes, total_bytes};
#[cfg(target_os = "linux")]
pub(crate) use task_gpus::{PCI_BUS_ORDER, uuids, with_gpus};
pub(crate) use visible_gpus::{VisibleGpus, gpu_indices};

use matrixai_kernels::gpu::GpuDescription;
use matrixai_proto::v1::{Gpu, Inventory};
use matrixai_protocol::array::{DISK_GIB, RESOURCE_MAX, RESOURCES_MAX, Resources};
use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    path::Path,
};
use tokio::net::{UdpSocket, lookup_host};

/// The maximum text length and the maximum number of GPUs that the ledger accepts in an inventory.
pub(crate) const TEXT_BYTES_MAX: usize = 128;
const GPUS_MAX: usize = 16;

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
            matrixai_platform::cpu::model_name()
                .unwrap_or_else(|| std::env::consts::ARCH.to_owned()),
        ),
        cores: cores(),
        isa: cpu::isa(),
        ram_bytes: total_bytes(),
        disk_bytes: disk_bytes(data),
        gpus: gpu::with_drivers(
            gpu::find(),
            gpus.iter().map(|gpu| (gpu.name.as_str(), gpu.memory_bytes)),
        )
        .into_iter()
        .take(GPUS_MAX)
        .map(|found| Gpu { model: short(found.model), ram_bytes: found.ram_bytes })
        .collect(),
        os: short(matrixai_platform::system::name()),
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
    matrixai_platform::fs::disk_space(data).ok().map(|disk| disk.free)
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
}
