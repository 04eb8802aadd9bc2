//! The HTTP layer: access control, routes, and the threads of the models.

mod access;
mod batch_runner;
mod batches;
mod caller;
mod embed;
mod files;
pub(crate) mod fingerprint;
mod generate;
mod messages;
pub(crate) mod registry;
mod responses;
mod routes;
pub(crate) mod server;
mod transport;
