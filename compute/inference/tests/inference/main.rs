//! Tests of the inference crate through its public interface.
#![allow(clippy::unwrap_used)]

mod agreement;
mod drafts;
mod encoder;
mod encoder_families;
mod experts;
mod extended;
mod invariance;
mod scheduling;
mod support;
mod tenants;
