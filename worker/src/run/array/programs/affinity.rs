//! Reads the machine's NUMA topology, and pins launchers to the cores of their tasks.

use super::cores::CoreAllocation;
use rustix::{
    process::Pid,
    thread::{CpuSet, sched_getaffinity, sched_setaffinity},
};
use std::fs;

/// The sysfs directory that lists NUMA nodes.
const NODES: &str = "/sys/devices/system/node";

/// Pins a launcher and its future children to these cores, or unpins it if `pinned` is false.
pub(super) fn pin(launcher: Pid, cores: &CoreAllocation, pinned: bool) {
    let cores = if pinned { Ok(set_of(cores.numbers())) } else { sched_getaffinity(None) };
    if let Err(error) = cores.and_then(|cores| sched_setaffinity(Some(launcher), &cores)) {
        tracing::debug!(%error, "failed to set the CPU affinity of tasks");
    }
}

fn set_of(cores: impl Iterator<Item = u32>) -> CpuSet {
    let mut set = CpuSet::new();
    cores
        .map(|core| core as usize)
        .filter(|core| *core < CpuSet::MAX_CPU)
        .for_each(|core| set.set(core));
    set
}

/// Returns the cores that this process may use, by NUMA node, or as a single node if the topology
/// is unknown.
pub(in crate::run::array) fn numa_nodes() -> Vec<Vec<u32>> {
    let allowed = sched_getaffinity(None).unwrap_or_else(|_| set_of(0..1));
    let allowed = |core: &u32| (*core as usize) < CpuSet::MAX_CPU && allowed.is_set(*core as usize);
    let entries = fs::read_dir(NODES).into_iter().flatten().flatten();
    let lists = entries.filter_map(|entry| fs::read_to_string(entry.path().join("cpulist")).ok());
    let mut nodes: Vec<Vec<u32>> =
        lists.map(|list| parse(&list).into_iter().filter(allowed).collect()).collect();
    nodes.retain(|cores| !cores.is_empty());
    nodes.sort_unstable();
    if nodes.is_empty() {
        nodes.push((0..CpuSet::MAX_CPU as u32).filter(allowed).collect());
    }
    nodes
}

/// Parses a CPU list such as `0-3,8`.
fn parse(list: &str) -> Vec<u32> {
    let range = |part: &str| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        Some(first.parse::<u32>().ok()?..=last.parse::<u32>().ok()?)
    };
    list.trim().split(',').filter_map(range).flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_node_has_cores_and_cpu_lists_are_parsed() {
        assert!(numa_nodes().iter().all(|cores| !cores.is_empty()));
        assert_eq!(parse("0-3,8\n"), [0, 1, 2, 3, 8]);
    }
}
