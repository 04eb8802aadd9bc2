//! The rules of an array job's tasks that do not depend on the host: placeholders, output patterns,
//! resources, outcomes, and the execution of WASI modules. Workers apply them to run a task, and
//! clients to verify one.
#![forbid(unsafe_code)]

pub mod outcomes;
pub mod patterns;
mod placeholders;
mod resources;
pub mod wasm;

pub use placeholders::Placeholders;
pub use resources::parse_resources;
