//! The rules that all HTTP clients share: TLS, proxies, redirects, the address guard and
//! `Retry-After`. The crate is synchronous and never retries, because each service has its own limits.
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "tests may unwrap"))]

mod client;
mod error;
mod guard;
mod headers;
mod network;
mod redirect;

pub use client::{
    HttpClient, HttpResponse, ReadMethod, guarded_agent, is_public, user_agent, user_agent_trusting,
};
pub use error::{InvalidNetworkSetting, RequestError};
pub use guard::AddressGuard;
pub use headers::{header, retry_after};
pub use network::{Network, blocked_networks};
pub use redirect::{PlainHttp, RedirectPolicy, endpoint, is_loopback, is_same_origin};

/// Returns a proptest configuration with a fixed seed, so that every run tests the same cases.
#[cfg(test)]
fn seeded() -> proptest::test_runner::Config {
    use proptest::test_runner::{Config, RngSeed};
    Config { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() }
}
