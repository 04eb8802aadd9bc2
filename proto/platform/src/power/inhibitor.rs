//! A program that inhibits idle sleep for as long as it runs, on Linux and macOS.

use std::{
    io,
    process::{Child, Command, Stdio},
};

/// A running inhibitor. It wraps `cat`, which reads from a pipe, so it also ends if this process is
/// killed.
#[derive(Debug)]
pub(super) struct Inhibitor(Child);

impl Inhibitor {
    /// Starts `wrapper`, which must run the command that follows its arguments.
    pub(super) fn start(wrapper: &mut Command) -> io::Result<Self> {
        wrapper.arg("cat").stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        wrapper.spawn().map(Self)
    }
}

impl Drop for Inhibitor {
    fn drop(&mut self) {
        // The wrapper may still be waiting for a service. `wait` closes the pipe, which ends `cat`.
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_inhibitor_ends_when_its_pipe_is_closed() {
        let mut inhibitor = Inhibitor::start(&mut Command::new("env")).unwrap();
        drop(inhibitor.0.stdin.take().unwrap());
        assert!(inhibitor.0.wait().unwrap().success());
    }
}
