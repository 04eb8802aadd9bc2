//! Whole simulations in small, of what the benchmarks run at length. In the library's own tests they would have all of the coordinators'
//! code compiled once more.
#![allow(clippy::unwrap_used)]

mod campaign;
mod drilling;
mod incentives;
mod makespan;
mod market;
