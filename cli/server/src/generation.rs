//! Text generation, from a validated request to its response.

pub(crate) mod choice;
pub(crate) mod driver;
pub(crate) mod frontend;
mod grammar;
pub(crate) mod response;
pub(crate) mod rules;
mod stop;
