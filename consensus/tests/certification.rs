//! Tests of the gate and the certificates, which keep a log safe against f dishonest voters among at least
//! 3f + 1. `campaign` runs the real nodes with a liar, and two models check the rules exhaustively.
//!
//! The design has two layers, each with a model of its own. Each model also runs with one rule removed
//! at a time, and the checker must then find a counterexample. `--nocapture` prints those, in which a
//! voter's number is its position in the sorted state before that step.
//!
//! # Certificates and recovery (`signing`)
//!
//! With n voters, a certificate is q = ⌊(n + f) / 2⌋ + 1 equal `Final` statements. Certificates never
//! conflict and survive a recovery, whatever Raft commits, under these rules:
//!
//! 1. A voter signs a chain only if it extends the last one that it has signed in the same era, and
//!    syncs that before it sends the signature.
//! 2. Two statements contradict each other only within one era, because a recovery makes honest voters
//!    leave their branches.
//! 3. A recovery excludes only a voter against which there is evidence. Every other voter stops signing,
//!    syncs that it has stopped, and then reports its last chain. The recovery needs all these reports.
//! 4. The new era starts from the longest chain that q − f reports extend, and tolerates f − 1. The
//!    recovery refuses if two such chains conflict. That takes a second liar, so it cannot happen with
//!    f = 1.
//!
//! # The gate before Raft (`ordering`)
//!
//! A dishonest leader can halt the cluster, by giving honest voters logs that raft-rs cannot reconcile.
//! Every such halt leaves the evidence that a recovery needs, under these rules:
//!
//! 1. A leader seals each entry, and the first entry of a term follows the head that its votes name.
//! 2. A follower removes an entry only if an election of a later term names an older head.
//! 3. A commit needs a quorum's reports from the term of the committed entry.
//!
//! The models leave out membership changes, snapshots, time and censorship. `ordering` has four voters.

mod campaign;
mod chain;
mod host;
mod lies;
mod network;
mod ordering;
mod signing;

use stateright::{Checker as _, HasDiscoveries, Model};
use std::{fmt::Debug, hash::Hash};

/// Explores all states of a model, and asserts its properties.
#[allow(clippy::print_stdout)]
fn assert_holds<M>(model: M)
where
    M: Model<
            State: Debug + Hash + Send + Sync + Clone + PartialEq,
            Action: Debug + Clone + PartialEq,
        > + Debug
        + Send
        + Sync
        + 'static,
{
    let checker = model.checker().spawn_bfs().join();
    checker.assert_properties();
    println!("{:?}: {} states", checker.model(), checker.unique_state_count());
}

/// Asserts that a model violates a property, and prints the shortest counterexample.
#[allow(clippy::print_stdout)]
fn assert_violates<M>(model: M, property: &'static str)
where
    M: Model<
            State: Debug + Hash + Send + Sync + Clone + PartialEq,
            Action: Debug + Clone + PartialEq,
        > + Debug
        + Send
        + Sync
        + 'static,
{
    let goal = HasDiscoveries::AnyOf([property].into());
    let checker = model.checker().finish_when(goal).spawn_bfs().join();
    let actions = checker.assert_any_discovery(property).into_actions();
    println!("{:?} violates \"{property}\": {actions:?}", checker.model());
}
