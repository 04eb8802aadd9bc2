//! Pins the steps of each version of the game. Released workers list exactly these steps, so a referee
//! that expected others would convict them.

use super::{SMALL, Work, all_work, machine};
use crate::{Player, RefereeLimits, claims::GAME_VERSION, judge};
use matrixai_kernels::Unthrottled;
use matrixai_proto::v1::DisputeCase;
use matrixai_protocol::Sha256;

/// Returns a hash of the whole tree of steps, and of the moves that lead to one unit in its middle.
fn digest(work: &Work) -> String {
    let mut digest = Sha256::with_prefix(b"");
    for limits in [SMALL, RefereeLimits::default()] {
        let mut player =
            Player::new(work.honest.clone(), Box::new(work.files.clone()), machine(limits));
        let leaves = player.leaves(&mut Unthrottled).unwrap();
        for leaf in &leaves {
            digest.update(format!("{:?}", leaf.path).as_bytes());
        }
        let path = &leaves[leaves.len() / 2].path;
        for round in 0..path.len() {
            digest.update(&player.play(&path[..round], &mut Unthrottled).unwrap().evidence);
        }
    }
    digest.finish()[..8].iter().map(|byte| format!("{byte:02x}")).collect()
}

/// A new kind of work adds a line to the file. A changed line needs a new version of the game.
#[test]
fn version_0_keeps_its_steps() {
    let lines = all_work().into_iter().map(|work| format!("{} {}\n", digest(&work), work.name));
    let now: String = lines.collect();
    assert!(
        now.lines().eq(include_str!("version_0.txt").lines()),
        "the steps have changed:\n{now}"
    );
}

#[test]
fn a_newer_version_is_neither_played_nor_judged() {
    let work = super::trainings::all().swap_remove(0);
    let newer = DisputeCase { version: GAME_VERSION + 1, ..work.honest.clone() };
    let evidence = work.player(&work.honest, None).play(&[], &mut Unthrottled).unwrap().evidence;
    let rounds = [[Some(evidence.clone().into()), Some(evidence.into())]];
    let judged = |case| judge(case, &rounds, &mut machine(SMALL), &mut Unthrottled).is_ok();
    assert!(judged(&work.honest) && !judged(&newer));
    assert!(work.player(&newer, None).play(&[], &mut Unthrottled).is_err());
}
