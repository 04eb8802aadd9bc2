//! Tests of the split of a model into stages, and of the estimates.

use super::*;

fn machine(owner: u8, ram_bytes: u64, speed: u64) -> Candidate {
    Candidate { owner: vec![owner], ram_bytes, speed, ..Candidate::default() }
}

/// Returns the costs of twelve layers, each of which takes one byte and one operation.
fn twelve_layers() -> StageCosts {
    StageCosts(
        (0..=12)
            .map(|end| (0..end).map(|start| (end - start, (end - start) as f64)).collect())
            .collect(),
    )
}

#[test]
fn layers_are_split_by_speed_as_far_as_memory_allows() {
    let split = |machines: &[Candidate]| twelve_layers().split(machines).map(|(_, stages)| stages);
    let (slow, fast) = (machine(0, 12, 1), machine(0, 12, 2));
    assert_eq!(split(&[slow.clone(), fast, slow.clone()]), Some(vec![0..3, 3..9, 9..12]));
    assert_eq!(split(&[slow.clone(), machine(0, 2, 9), slow]), Some(vec![0..5, 5..7, 7..12]));
    assert_eq!(split(&[machine(0, 6, 1), machine(0, 5, 1)]), None);
    assert_eq!(split(&vec![machine(0, 12, 1); 13]), None);
}

#[test]
fn a_model_is_not_split_because_all_machines_are_busy() {
    let all = [1, 2].map(|ram_bytes| Candidate { ram_bytes, ..Candidate::default() });
    assert!(are_too_small(&all, 3) && !are_too_small(&all, 2) && !are_too_small(&[], 3));
}

#[test]
fn slow_verifiers_limit_a_fast_machine() {
    let time = |speeds: [(u8, u64); 3]| {
        let machines = speeds.map(|(owner, speed)| machine(owner, 0, speed)).into();
        Placement { machines, stages: Vec::new() }.checking_time(0.25)
    };
    assert_eq!(time([(1, 1), (2, 1), (3, 1)]), 0.125);
    assert_eq!(time([(1, 200), (2, 1), (3, 1)]), 25.0);
    assert_eq!(time([(1, 200), (1, 1), (1, 1)]), 0.0);
}

#[test]
fn a_small_batch_has_a_larger_share_checked() {
    let shares = [1, 16, 160, 10_000]
        .map(|sequences| Workload { sequences, ..Workload::default() }.share_e6());
    assert_eq!(shares, [E6, 500_000, 50_000, 50_000]);
}
