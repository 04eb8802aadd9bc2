//! Tests of the virtual machine through its public interface.
#![allow(clippy::unwrap_used)]

mod allocation;
mod c_programs;
mod harness;
mod inputs;
mod known_answers;
mod limits;
mod metering;
