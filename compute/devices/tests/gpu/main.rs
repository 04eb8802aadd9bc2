//! Tests of language models on a GPU. They use a mock driver, which interprets the shipped PTX on
//! the CPU. With `MATRIXAI_TEST_GPU` set, the tests of agreement use this machine's GPU instead.
#![allow(clippy::unwrap_used)]

mod agreement;
mod attention;
mod counts;
mod faults;
mod graphs;
mod layer_kernels;
mod layers;
mod objectives;
mod precision;
mod products;
mod support;
mod traffic;
mod variants;
