//! Tests of the mock driver itself, with small kernels that are written in PTX.
//!
//! With `MATRIXAI_TEST_GPU` set, the tests of instructions and fragments run on this machine's GPU,
//! which must be an Ampere or later. That checks their expected values against the hardware.
#![cfg(feature = "cuda")]
#![allow(clippy::unwrap_used, unsafe_code)]

mod checks;
mod counts;
mod fragments;
mod instructions;
mod queues;
mod support;
