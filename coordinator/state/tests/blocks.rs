//! What scenario lines cannot show of blocks: proofs of receipts, and the weight that trainings buy.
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

const BEGINNING: &str = "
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

fn all_say(world: &mut World, nodes: &[u64], what: &str) {
    nodes.iter().for_each(|node| language::go_on(world, &format!("n{node}: {what} => done")));
}

/// Beats until a block takes tickets, and has it written.
fn write_block(world: &mut World) {
    while world.state.open_block().is_none_or(|row| row.stage != BlockStage::Tickets) {
        world.beat();
    }
    language::go_on(world, "rig1: ticket => done\nbeats 3");
    let present: Vec<u64> = world.state.present(world.state.open_block().unwrap()).map(|node| node.0).collect();
    all_say(world, &present, "draw");
    language::go_on(world, "rig1: write => done");
    all_say(world, &voters(world), "vouch");
}

/// Five coordinators, of whom one is replaced seven times, in two steps each; then three trainings close in one block.
fn after_handovers() -> World {
    let mut world = language::world_of(&format!("genesis nodes=5 block_bp=1 block_epochs=2\n{BEGINNING}"));
    for old in 1..=7 {
        let new = old + 5;
        let joins = format!(
            "admin: propose do=add_node key=n{new} port={new} => done\nadmin: propose do=promote node={new} => done"
        );
        for change in [joins, format!("admin: propose do=remove node={old} => done")] {
            let before = voters(&world);
            language::go_on(&mut world, &change);
            all_say(&mut world, &before[1..=before.len() / 2 + 1], "hand_over");
        }
    }
    for job in ["a", "b", "c"] {
        language::go_on(&mut world, &format!("carol: submit => done as {job}"));
        assert_eq!(world.state.prove_receipt(world.job(job)), Err(NoProof::Never));
        language::go_on(&mut world, &format!("carol: cancel job={job} => done"));
        assert_eq!(world.state.prove_receipt(world.job(job)), Err(NoProof::NotYet));
    }
    write_block(&mut world);
    world
}

#[test]
#[allow(clippy::print_stdout, clippy::disallowed_methods, clippy::disallowed_types)]
fn a_receipt_is_proven_from_the_genesis_through_ten_handovers_and_nothing_else_is() {
    let world = after_handovers();
    let job = world.job("b");
    let (proof, receipt) = (world.state.prove_receipt(job).unwrap(), world.state.training_receipt(job).unwrap());
    let begun = std::time::Instant::now();
    let proven = light::verify(&proof, &receipt).unwrap();
    let (took, bytes) = (begun.elapsed(), proof.encode_to_vec());
    println!("{} bytes with {} handovers, checked in {took:?}", bytes.len(), proven.handovers);
    assert_eq!((&proven.cluster_id, proven.writer), (world.state.cluster_id(), world.machine("rig1")));
    // Of the handovers that there are, those are left out that the block's signatures do not need.
    assert_eq!((proven.handovers, proven.signers), (10, (3, 5)));
    assert!(bytes.len().div_ceil(3) * 4 <= 8_000, "{} bytes, and a third more in base64", bytes.len());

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
        let holds = ReceiptProof::decode(changed.as_slice()).is_ok_and(|proof| light::verify(&proof, &receipt).is_ok());
        assert!(!holds, "byte {at} may be changed");
    }
    world.finish();
}

/// The weight that two machines have of one training, where the fee is so many basis points.
fn weight_by_training(fee_bp: u32) -> u64 {
    let mut world = language::world_of(&format!(
        "genesis fee_bp={fee_bp} emission=1 halving=100000 block_bp=10000 block_epochs=2\n{BEGINNING}"
    ));
    language::go_on(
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
fn trainings_count_only_as_far_as_their_fees_pay_for_it() {
    assert_eq!(weight_by_training(0), 0);
    // Its two tasks would weigh 193 if they counted whole.
    let bought = weight_by_training(10_000);
    assert!((1..100).contains(&bought), "{bought}");
}
