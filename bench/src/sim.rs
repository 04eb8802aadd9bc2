//! The deterministic simulator runs whole clusters on one thread from a single seed. It links the
//! real consensus node, log store, state machine, coordinator core and worker agent, and surrounds
//! them with a simulated network, disk, clock and users.
//!
//! `world` is the event loop, and `process` is one coordinator running on `disk`, `net` and
//! `clock`. `people`, `client` and `worker` generate the load. `drills`, `training`, `aggregator` and
//! `verified` define the correct results of all work, `behaviour` the deviations from them, and
//! `referee` decides the resulting disputes. `faults` injects failures, `checks` verifies the
//! invariants, and `campaign` runs many seeds.
//!
//! gRPC, the web interface, artifacts and signatures are not simulated. In the product, ingress
//! validation checks signatures before any simulated component is involved.
//!
//! Each seed is a cluster of three or five coordinators. For 200 simulated seconds it receives 25
//! commands per second and a fault about every ten seconds, and then it has 30 seconds to recover.
//! One seed in eight also runs the jobs of `verified`, and continues until they are settled.
//! One in sixteen trains and serves language models. In every seed, whatever has ended retires at once
//! until the administrators choose another policy.
//! A pure optimisation must leave `trace_hash` unchanged.

pub(crate) mod aggregator;
pub mod behaviour;
pub mod bootstrap;
pub mod campaign;
pub mod checks;
pub mod client;
pub mod clock;
pub mod coverage;
pub mod disk;
pub(crate) mod drills;
pub mod entries;
pub mod faults;
pub mod net;
pub mod people;
pub mod process;
pub mod queue;
pub(crate) mod referee;
pub mod rng;
pub(crate) mod training;
pub mod verified;
pub mod worker;
pub mod world;
