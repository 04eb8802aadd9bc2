//! Black-box tests of the coordinators' services. Three real coordinators run in this process, each
//! with its own directory and loopback ports, and are accessed only through gRPC and HTTP.
#![allow(clippy::unwrap_used)]

mod archive;
mod artifacts;
mod bootstrap;
mod cluster;
mod common;
mod founded;
mod membership;
mod private;
mod reads;
mod reserve;
mod sessions;
mod sharing;
mod site;
mod snapshots;
mod statements;
mod streamed;
mod tls;
