//! Parsing and validation of request bodies. A parameter that the server does not implement is
//! refused by name, unless its value changes nothing.

pub(crate) mod batch;
mod builtin_tools;
pub(crate) mod chat;
pub(crate) mod completion;
pub(crate) mod embedding;
pub(crate) mod fields;
pub(crate) mod list;
mod messages;
pub(crate) mod messages_api;
mod neutral;
pub(crate) mod options;
pub(crate) mod rerank;
pub(crate) mod responses_api;
pub(crate) mod responses_tools;
pub(crate) mod schema;
mod tool_output;
pub(crate) mod tools;
pub(crate) mod upload;
