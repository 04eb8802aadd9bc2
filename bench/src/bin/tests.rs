//! Short versions of the simulations that the benchmarks run at full length. As unit tests of the
//! library, they would cause all of the coordinator's code to be compiled a second time.
#![allow(clippy::unwrap_used)]

mod campaign;
mod drilling;
mod incentives;
mod makespan;
mod market;
mod reserve;
