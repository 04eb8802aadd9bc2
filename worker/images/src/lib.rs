//! Daemonless handling of container images: finding them in registries and archives, pulling layers
//! on behalf of untrusted users, and unpacking layers for overlayfs. The crate is synchronous.
//! Unpacking needs Linux 5.8 or newer.
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "tests may unwrap"))]

mod archive;
mod cache;
mod credentials;
mod digest;
mod error;
mod files;
mod found;
mod http;
mod lookup;
mod manifest;
mod name;
mod puller;
mod registry;
mod retry;
mod stream;
pub mod symlinks;
#[cfg(target_os = "linux")]
mod tree;
#[cfg(target_os = "linux")]
mod unpack;

pub use digest::Digest;
pub use error::ImageError;
pub use found::FoundImage;
pub use lookup::Lookup;
pub use manifest::{ImageDefaults, LayerDescriptor};
pub use matrixai_http::{Network, blocked_networks, guarded_agent, user_agent};
pub use name::Repository;
pub use puller::Puller;
pub use retry::{RetrySleep, is_transient};
#[cfg(target_os = "linux")]
pub use unpack::{UnpackOptions, unpack};

/// Returns a proptest configuration with a fixed seed, so that every run tests the same cases.
#[cfg(test)]
fn seeded() -> proptest::test_runner::Config {
    use proptest::test_runner::{Config, RngSeed};
    Config { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() }
}
