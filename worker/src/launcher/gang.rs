//! The environment variables through which the tasks of a gang find each other, under the names
//! that PyTorch's `env://` and `torchrun` read.

use super::wire::{JobSetup, LaunchRequest};
use std::ops::Range;

/// The ports on which the first task may listen, which are below Linux's ephemeral port range.
const PORTS: Range<u16> = 20_000..30_000;

/// Returns the rendezvous variables of a gang task, or nothing for other tasks.
pub(super) fn variables(setup: &JobSetup, request: &LaunchRequest) -> Vec<(String, String)> {
    let Some(first) = setup.hosts.split(',').next().filter(|host| !host.is_empty()) else {
        return Vec::new();
    };
    // Derive the port from the job ID, so that two gangs on one machine rarely collide.
    let port_seed =
        setup.job.get(..4).and_then(|digits| u16::from_str_radix(digits, 16).ok()).unwrap_or(0);
    let port = PORTS.start + port_seed % (PORTS.end - PORTS.start);
    let (rank, tasks) = (request.index.to_string(), setup.tasks.to_string());
    let nodes = [
        ("MASTER_ADDR", first.to_owned()),
        ("MASTER_PORT", port.to_string()),
        ("NNODES", tasks.clone()),
        ("NODE_RANK", rank.clone()),
    ];
    let mut all = vec![("MATRIXAI_HOSTS".to_owned(), setup.hosts.clone())];
    // `torchrun` reads its options from variables with the prefix `PET_`.
    all.extend(nodes.into_iter().flat_map(|(name, value)| {
        [(format!("PET_{name}"), value.clone()), (name.to_owned(), value)]
    }));
    match request.gpus.as_deref().map_or(0, |gpus| gpus.split(',').count()) {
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
    fn rank_is_set_only_for_single_process_tasks() {
        let setup = JobSetup {
            hosts: "a,b".to_owned(),
            tasks: 2,
            job: "ffff00".to_owned(),
            ..JobSetup::default()
        };
        let env_for = |gpus: &str| -> BTreeMap<String, String> {
            variables(
                &setup,
                &LaunchRequest {
                    index: 1,
                    gpus: Some(gpus.to_owned()),
                    ..LaunchRequest::default()
                },
            )
            .into_iter()
            .collect()
        };
        let (one, two) = (env_for("3"), env_for("0,3"));
        assert_eq!(
            ["MASTER_ADDR", "MASTER_PORT", "RANK", "WORLD_SIZE"].map(|name| &one[name]),
            ["a", "25535", "1", "2"]
        );
        assert_eq!(
            (two.get("RANK"), &*two["PET_NPROC_PER_NODE"], &*two["PET_NODE_RANK"]),
            (None, "2", "1")
        );
        assert!(variables(&JobSetup::default(), &LaunchRequest::default()).is_empty());
    }
}
