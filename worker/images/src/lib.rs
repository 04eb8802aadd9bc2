//! Container images without a daemon: finding them in registries and archives, pulling their layers for strangers, and unpacking
//! those for overlayfs. Synchronous, and for Linux 5.8 or newer.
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
mod network;
mod puller;
mod registry;
mod retry;
mod stream;
mod tree;
mod unpack;

pub use digest::Digest;
pub use error::ImageError;
pub use found::FoundImage;
pub use lookup::Lookup;
pub use manifest::{Defaults, LayerName};
pub use name::Repository;
pub use network::{Network, closed_networks};
pub use puller::Puller;
pub use retry::{Pause, is_transient};
pub use unpack::{Unpacking, unpack};

/// The same cases in every run.
#[cfg(test)]
fn seeded() -> proptest::test_runner::Config {
    use proptest::test_runner::{Config, RngSeed};
    Config { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() }
}
