//! The simulator: whole clusters on one thread, from one seed. It links the node, the log's store, the state, the core and
//! the worker's agent as they are shipped, and puts a simulated network, disk, clock and set of people around them.
//!
//! `world` drives; `process` is one coordinator; `disk`, `net` and `clock` are what it stands on; `people`, `client` and
//! `worker` want things; `drills` says what units of drilling come to; `faults` break them; `checks` say what must never
//! happen; `campaign` runs many seeds.
//!
//! Not simulated: gRPC, the web, signatures (the edge checks them before anything here begins), artifacts.
//!
//! Each seed is a cluster of three or five coordinators. For 200 simulated seconds it gets 25 commands a second and a fault about
//! every ten seconds; then it has 30 seconds to recover. A pure speed-up must leave `trace_hash` unchanged.

pub mod campaign;
pub mod checks;
pub mod client;
pub mod clock;
pub mod coverage;
pub mod disk;
pub(crate) mod drills;
pub mod entries;
pub mod faults;
pub mod found;
pub mod net;
pub mod people;
pub mod process;
pub mod queue;
pub mod rng;
pub mod worker;
pub mod world;
