//! Disputes with simulated machines and coordinators. Those of step-synchronous jobs are tested in
//! `steps/disputes.rs`, and single cases in the scenarios whose names start with `dispute_`.
#![allow(clippy::unwrap_used)]

mod answers;
mod challenges;
mod full_stores;
mod programs;
mod rollback;
mod rounds;
mod silence;

use crate::{
    common::{World, language::command_of},
    sim::referee::{finding, judgement},
};
use matrixai_state::{Outcome, disputes::DisputeRow};

/// Submits a command in the syntax of scenarios, which may be refused.
fn attempt(world: &mut World, signer: &str, text: &str) {
    world.submit_one(signer, command_of(world, signer, text, text));
}

/// Makes a machine's moves in all its games.
fn play(world: &mut World, name: &str) {
    for row in world.state.disputes().filter(|row| row.is_game).cloned().collect::<Vec<_>>() {
        if row.machines().any(|machine| machine == world.machine(name)) {
            world.names.insert("game".to_owned(), row.id.0);
            attempt(world, name, "play dispute=game");
        }
    }
}

/// Has a majority of the coordinators judge every open hearing by the truth of its claim.
fn judge(world: &mut World, is_true: impl Fn(&DisputeRow) -> bool) {
    while let Some(row) = { world.state.hearings().next().cloned() } {
        for node in ["n2", "n3"] {
            let command = judgement(&row, finding(&row, is_true(&row)));
            assert_eq!(world.submit_one(node, command), Outcome::DONE);
        }
    }
}
