//! What the tasks of a gang are told of each other, under the names that PyTorch's `env://` and `torchrun` read.

use super::wire::{Order, Setup};
use std::ops::Range;

/// Ports on which the first task listens: below those that Linux gives to outgoing connections.
const PORTS: Range<u16> = 20_000..30_000;

/// Nothing for other tasks.
pub(super) fn variables(setup: &Setup, order: &Order) -> Vec<(String, String)> {
    let Some(first) = setup.hosts.split(',').next().filter(|host| !host.is_empty()) else { return Vec::new() };
    // By the job's id, so that two gangs on one machine hardly meet.
    let drawn = setup.job.get(..4).and_then(|digits| u16::from_str_radix(digits, 16).ok()).unwrap_or(0);
    let port = PORTS.start + drawn % (PORTS.end - PORTS.start);
    let (rank, tasks) = (order.index.to_string(), setup.tasks.to_string());
    let nodes = [
        ("MASTER_ADDR", first.to_owned()),
        ("MASTER_PORT", port.to_string()),
        ("NNODES", tasks.clone()),
        ("NODE_RANK", rank.clone()),
    ];
    let mut all = vec![("MATRIXAI_HOSTS".to_owned(), setup.hosts.clone())];
    // `torchrun` takes its options from PET_….
    all.extend(
        nodes.into_iter().flat_map(|(name, value)| [(format!("PET_{name}"), value.clone()), (name.to_owned(), value)]),
    );
    match order.gpus.as_deref().map_or(0, |gpus| gpus.split(',').count()) {
        0 | 1 => all.extend(
            [("RANK", rank), ("WORLD_SIZE", tasks), ("LOCAL_RANK", "0".to_owned())]
                .map(|(name, value)| (name.to_owned(), value)),
        ),
        gpus => all.push(("PET_NPROC_PER_NODE".to_owned(), gpus.to_string())),
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    #[test]
    fn ranks_are_told_only_where_a_task_is_one_process() {
        let setup = Setup { hosts: "a,b".to_owned(), tasks: 2, job: "ffff00".to_owned(), ..Setup::default() };
        let told = |gpus: &str| -> BTreeMap<String, String> {
            variables(&setup, &Order { index: 1, gpus: Some(gpus.to_owned()), ..Order::default() })
                .into_iter()
                .collect()
        };
        let (one, two) = (told("3"), told("0,3"));
        assert_eq!(
            ["MASTER_ADDR", "MASTER_PORT", "RANK", "WORLD_SIZE"].map(|name| &one[name]),
            ["a", "25535", "1", "2"]
        );
        assert_eq!((two.get("RANK"), &*two["PET_NPROC_PER_NODE"], &*two["PET_NODE_RANK"]), (None, "2", "1"));
        assert!(variables(&Setup::default(), &Order::default()).is_empty());
    }
}
