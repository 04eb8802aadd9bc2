//! Block tests that scenario files cannot express: receipt proofs, and the weight earned by
//! training jobs.
#![allow(clippy::unwrap_used)]

use crate::common::{World, language};
use matrixai_proto::v1::ReceiptProof;
use matrixai_state::{
    blocks::{
        BlockStage,
        light::{self, NoProof},
    },
    jobs::JobState,
};
use prost::Message as _;

pub(crate) const SETUP: &str = "
    alice: create_account ; enrol machine=rig1 => done ; done
    carol: create_account ; faucet amount=100MAI => done ; done
    n1: online machine=rig1 => done
    rig1: own => done
    beats 2
    answer_rows rig1
";

fn voters(world: &World) -> Vec<u64> {
    world.state.voters().map(|node| node.id.0).collect()
}

fn submit_from_nodes(world: &mut World, nodes: &[u64], command: &str) {
    nodes
        .iter()
        .for_each(|node| language::run_lines(world, &format!("n{node}: {command} => done")));
}

/// Advances the beacon until a block accepts tickets, and then has that block written and attested.
pub(crate) fn write_block(world: &mut World) {
    while world.state.open_block().is_none_or(|row| row.stage != BlockStage::Tickets) {
        world.beat();
    }
    language::run_lines(world, "rig1: ticket => done\nbeats 3");
    let present: Vec<u64> =
        world.state.present(world.state.open_block().unwrap()).map(|node| node.0).collect();
    submit_from_nodes(world, &present, "draw");
    language::run_lines(world, "rig1: write => done");
    submit_from_nodes(world, &voters(world), "vouch");
}

/// Returns a world with five coordinators after seven replacements of two steps each, in which
/// three training jobs then close in one block.
fn after_handovers() -> World {
    let mut world =
        language::world_of(&format!("genesis nodes=5 block_bp=1 block_epochs=2\n{SETUP}"));
    for old in 1..=7 {
        let new = old + 5;
        let joins = format!(
            "admin: propose do=add_node key=n{new} port={new} => done\nadmin: propose do=promote \
             node={new} => done"
        );
        for change in [joins, format!("admin: propose do=remove node={old} => done")] {
            let before = voters(&world);
            language::run_lines(&mut world, &change);
            submit_from_nodes(&mut world, &before[1..=before.len() / 2 + 1], "hand_over");
        }
    }
    for job in ["a", "b", "c"] {
        language::run_lines(&mut world, &format!("carol: submit => done as {job}"));
        assert_eq!(world.state.prove_receipt(world.job(job)), Err(NoProof::Never));
        language::run_lines(&mut world, &format!("carol: cancel job={job} => done"));
        assert_eq!(world.state.prove_receipt(world.job(job)), Err(NoProof::NotYet));
    }
    write_block(&mut world);
    world
}

#[test]
#[allow(clippy::print_stdout, clippy::disallowed_methods, clippy::disallowed_types)]
fn receipt_proof_spans_ten_handovers_and_rejects_tampering() {
    let world = after_handovers();
    let job = world.job("b");
    let (proof, receipt) =
        (world.state.prove_receipt(job).unwrap(), world.state.training_receipt(job).unwrap());
    let begun = std::time::Instant::now();
    let proven = light::verify(&proof, &receipt).unwrap();
    let (took, bytes) = (begun.elapsed(), proof.encode_to_vec());
    println!("{} bytes with {} handovers, checked in {took:?}", bytes.len(), proven.handovers);
    assert_eq!(
        (&proven.cluster_id, proven.writer),
        (world.state.cluster_id(), world.machine("rig1"))
    );
    // The proof omits handovers that are not needed to verify the block's signatures.
    assert_eq!((proven.handovers, proven.signers), (10, (3, 5)));
    assert!(
        bytes.len().div_ceil(3) * 4 <= 8_000,
        "{} bytes, and a third more in base64",
        bytes.len()
    );

    let other = world.state.training_receipt(world.job("a")).unwrap();
    assert!(light::verify(&proof, &other).unwrap_err().contains("holds no such receipt"));
    let changes: [fn(&mut ReceiptProof); 6] = [
        |proof| proof.handovers.clear(),
        |proof| proof.handovers.swap(0, 1),
        |proof| proof.handovers[0].signatures.truncate(2),
        |proof| proof.signatures.truncate(2),
        |proof| proof.signatures = vec![proof.signatures[0].clone(); 5],
        |proof| proof.place = 0,
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let mut changed = proof.clone();
        change(&mut changed);
        assert!(light::verify(&changed, &receipt).is_err(), "change {number}");
    }
    for at in (0..bytes.len()).step_by(13) {
        let mut changed = bytes.clone();
        changed[at] ^= 1;
        let holds = ReceiptProof::decode(changed.as_slice())
            .is_ok_and(|proof| light::verify(&proof, &receipt).is_ok());
        assert!(!holds, "byte {at} may be changed");
    }
    world.finish();
}

/// Returns the weight that two machines earn from one training job with a fee of `fee_bp` basis
/// points.
fn weight_by_training(fee_bp: u32) -> u64 {
    let mut world = language::world_of(&format!(
        "genesis fee_bp={fee_bp} emission=1 halving=100000 block_bp=10000 block_epochs=2\n{SETUP}"
    ));
    language::run_lines(
        &mut world,
        "bob: create_account ; enrol machine=m1 => done ; done
         dave: create_account ; enrol machine=m2 => done ; done
         alice: rest machine=rig1 => done
         n1: online machine=m1 ; online machine=m2 => done ; done
         measure m1 m2
         bob: offer machine=m1 price=1MAI => done
         dave: offer machine=m2 price=1MAI => done
         carol: submit machines=2 features=512 hidden=1024 batch=1024 => done as j",
    );
    for _ in 0..200 {
        if world.state.job(world.job("j")).is_some_and(|row| row.state == JobState::Settled) {
            return ["m1", "m2"]
                .iter()
                .filter_map(|name| world.state.weight(world.machine(name)))
                .map(|row| row.weight)
                .sum();
        }
        world.beat();
        ["m1", "m2"].into_iter().for_each(|name| drop(language::answer(&mut world, name)));
    }
    panic!("the training is not settled");
}

#[test]
fn weight_from_training_is_capped_by_fees() {
    assert_eq!(weight_by_training(0), 0);
    // The job's two tasks would give a weight of 193 if they counted in full.
    let bought = weight_by_training(10_000);
    assert!((1..100).contains(&bought), "{bought}");
}
