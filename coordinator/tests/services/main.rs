//! The services of real coordinators from outside: three in this process, their own folders and loopback ports, spoken to
//! over gRPC and HTTP alone.
#![allow(clippy::unwrap_used)]

mod archive;
mod artifacts;
mod cluster;
mod common;
mod founded;
mod founding;
mod membership;
mod private;
mod reads;
mod sessions;
mod sharing;
mod site;
mod snapshots;
mod streamed;
mod tls;
