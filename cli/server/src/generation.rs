//! Text generation, from a validated request to its response.

pub(crate) mod choice;
pub(crate) mod driver;
pub(crate) mod frontend;
mod grammar;
mod marked_grammar;
pub(crate) mod messages_api;
mod reasoning_gate;
pub(crate) mod response;
pub(crate) mod responses_api;
pub(crate) mod rules;
mod stop;
