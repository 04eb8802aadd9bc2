//! The tests of the node and its log, in one binary to save link time. `descriptors.rs` is separate
//! because it exhausts its process's file descriptors.

mod certification;
mod chaos;
mod common;
mod durability;
mod full_disk;
mod node;
mod pacing;
mod power_cut;
mod scenarios;
mod store_contract;
