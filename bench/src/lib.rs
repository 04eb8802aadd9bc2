//! Benchmarks, load generators, chaos tests, the deterministic simulator and the repository's tidy
//! checks. This package drives the product from outside, and no other package depends on it.
//!
//! | module | purpose |
//! |---|---|
//! | `cargo` | runs cargo from a program that cargo itself started |
//! | [`cluster`] | bootstraps, kills, pauses, restarts and measures real coordinator processes |
//! | [`cli_driver`] | runs subcommands and workers against such a cluster |
//! | [`customer`] | an account that submits jobs to such a cluster |
//! | [`people`] | accounts and signed envelopes, prepared before timing starts |
//! | [`wire`] | gRPC calls with pre-encoded messages |
//! | [`route`] | tracks which coordinator is the leader |
//! | [`drive`] | closed-loop and open-loop load over unary calls and streams |
//! | [`measure`] | percentiles, CPU time and metrics from `/metrics` |
//! | [`testbed`] | a bootstrapped cluster with open accounts, and measured runs against it |
//! | [`fleet`], [`exchange`] | simulated machines with real sessions, and a market of signed orders |
//! | [`chaos`] | clients that record a history, and checkers for that history |
//! | [`proxy`], [`disk`] | network partitions between coordinators, and disks that can be filled |
//! | [`etcd`] | a three-member etcd cluster and its messages |
//! | [`population`], [`fixtures`] | a state with many accounts, machines and jobs, and log entries to apply to it |
//! | [`sim`] | deterministic simulation of whole clusters on one thread, with fault injection |
//! | [`reserve`] | simulates a backed network against a model of its chain, with faults and restores |
//! | [`market`] | the matching engine in isolation, a naive reference matcher and generated workloads |
//! | [`drilling`] | simulates machines that cheat at drilling, and measures the consequences |
//! | [`incentives`] | simulates parties that cheat at blocks, jobs and disputes, and measures their gains |
//! | [`hours`] | simulates long-running programs on machines that are benchmarked at the same time |
//! | [`makespan`] | compares an array job on simulated machines with the best possible schedule |
//! | [`timing`] | a thread's CPU time, memory use and medians |

mod cargo;
pub mod chaos;
pub mod cli_driver;
pub mod cluster;
pub mod customer;
pub mod disk;
pub mod drilling;
pub mod drive;
pub mod etcd;
pub mod exchange;
pub mod fixtures;
pub mod fleet;
pub mod hours;
pub mod incentives;
pub mod makespan;
pub mod market;
pub mod measure;
pub mod people;
pub mod population;
pub mod proxy;
pub mod report;
pub mod reserve;
pub mod route;
pub mod sim;
pub mod testbed;
#[cfg(test)]
mod tidy;
pub mod timing;
pub mod wire;

/// A result whose error is a message that starts with the operation that failed.
pub type Result<T> = std::result::Result<T, String>;

/// Returns a function that prefixes an error with the operation that failed.
pub fn with_context<E: std::fmt::Display>(operation: &str) -> impl Fn(E) -> String + '_ {
    move |error| format!("{operation}: {error}")
}
