//! Detects piped standard input and forwards it to a task
//! (`docs/decisions/0041-standard-input.md`).

mod forwarding;
mod spool;

pub(crate) use forwarding::Forwarder;
pub(crate) use spool::Spool;

use crate::output;
use matrixai_platform::console;
use std::io::{self, Read as _};

/// Whether standard input is a pipe, a file or the like that has unread data or may still get some.
/// Reads nothing, and does not block.
pub(crate) fn is_piped() -> bool {
    console::standard_input().is_ok_and(|input| console::has_input(&input))
}

/// Tells the user that piped input is not read, if there is any.
pub(crate) fn note_unread(reason: &str) {
    if is_piped() {
        output::note(&format!("the standard input is not read: {reason}"));
    }
}

/// Exits when standard input closes. The parent holds the other end of the pipe, so the child never
/// outlives it. Exiting immediately is safe, because everything acknowledged is already on disk.
pub(crate) fn exit_when_stdin_closes() {
    std::thread::spawn(|| {
        let mut sink = [0; 64];
        while matches!(io::stdin().read(&mut sink), Ok(read) if read > 0) {}
        std::process::exit(0);
    });
}
