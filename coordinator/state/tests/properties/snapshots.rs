//! Snapshots and clones of a populated state.

use super::populated_world;
use crate::common::{EnvelopeOptions, language::command_of, restored, snapshot_of};
use matrixai_state::{
    Outcome,
    snapshot::{CHUNK_BYTES_MAX, Chunks, Loader},
};

#[test]
fn a_damaged_snapshot_is_refused() {
    let world = populated_world();
    let bytes = snapshot_of(&world.state);
    assert!(restored(&bytes[1..]).is_err());
    assert!(restored(&bytes[..bytes.len() - 1]).is_err());
    assert!(restored(&[]).is_err());
    for at in (0..bytes.len()).step_by(97) {
        let mut damaged = bytes.clone();
        damaged[at] ^= 0x10;
        // A flipped bit in the snapshot is either detected or has no effect on the restored state.
        let same = restored(&damaged).map_or(true, |state| state.root() == world.state.root());
        assert!(same, "byte {at}");
    }
}

#[test]
fn snapshot_has_a_header_and_bounded_chunks() {
    let mut world = populated_world();
    // Remembered refusals are part of the state (long memos are not), so many refusals produce
    // several chunks.
    let refused = command_of(&world, "alice", "faucet amount=0", "chunks");
    for _ in 0..4 {
        let envelopes = (0..8_000)
            .map(|_| world.envelope("alice", vec![refused.clone()], &EnvelopeOptions::default()))
            .collect();
        world.apply(envelopes);
    }
    let chunks: Vec<Vec<u8>> = Chunks::new(world.state.clone(), b"members".to_vec()).collect();
    assert!(
        chunks.len() > 2 && chunks.iter().all(|chunk| (1..=CHUNK_BYTES_MAX).contains(&chunk.len()))
    );
    let mut loader = Loader::new();
    loader.push(&chunks[0]).unwrap();
    let header = loader.header().expect("the first chunk is the header");
    assert_eq!((header.index, header.root), (world.state.index(), world.state.root()));
    assert_eq!(
        (header.genesis.as_slice(), header.attached.as_slice()),
        (world.genesis.as_slice(), &b"members"[..])
    );
    chunks[1..].iter().for_each(|chunk| loader.push(chunk).unwrap());
    assert_eq!(loader.finish().unwrap().part_hashes(), world.state.part_hashes());
    // A snapshot with a missing chunk is refused.
    let mut loader = Loader::new();
    [0, 2].into_iter().take_while(|at| loader.push(&chunks[*at]).is_ok()).for_each(drop);
    assert!(loader.finish().is_err());
}

/// A clone of the state is unaffected by later entries, and produces the same results when those
/// entries are applied to it.
#[test]
fn cloned_state_is_independent_and_can_apply_entries() {
    let mut world = populated_world();
    let mut view = world.state.clone();
    let (root, index) = (view.root(), view.index());
    let kind = command_of(&world, "alice", "transfer to=bob amount=1MAI", "view");
    let first = world.submit("alice", vec![kind]);
    assert!(matches!(first.outcomes[0], Outcome::Done { .. }));
    assert_eq!((view.root(), view.index()), (root, index));
    let (index, entry) = world.log.last().unwrap().clone();
    assert_eq!(view.apply(index, &entry), world.last);
    assert_eq!(view.part_hashes(), world.state.part_hashes());
    view.check_invariants().unwrap();
    // The cloned state also keeps the deduplication records, so a repeated envelope gets its
    // original outcomes.
    let again = view.apply(index + 1, &entry);
    assert_eq!((again.results[0].index, &again.results[0].outcomes), (index, &first.outcomes));
}
