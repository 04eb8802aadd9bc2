//! Tests of the whole crate, against answers of the real bytecode and against a mock node.

mod following;
mod known_answers;
mod mock;
mod replies;
