//! Model checks of a design that keeps the ledger safe against f dishonest coordinators among at least
//! 3f + 1. The coordinators do not implement it yet, and these models are its specification.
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
//! 1. A leader signs the chain that it sends, and followers keep that statement. Signed votes and
//!    acknowledgements do not suffice, because a liar can halt the cluster without contradicting them.
//! 2. A candidate signs its head, and proves it with the signature and the candidacy of the leader in
//!    whose term the head was written. A voter keeps that proof, even if the candidate never sends entries.
//! 3. A follower stores entries only once they lead through its leader's head to a signed chain. After
//!    the head, a signed chain may have only entries of its leader's term, and is otherwise evidence.
//! 4. A commit needs a majority's signed acknowledgements from the term of the committed entry.
//!
//! The models leave out membership changes, snapshots, time and censorship. `ordering` has four voters,
//! for which Raft's majority equals q, so its result does not carry over to larger clusters.

mod chain;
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
