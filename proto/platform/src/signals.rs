//! Requests to stop this process: Ctrl-C, a request of another process or of the system, and the loss
//! of the terminal.

#[cfg_attr(unix, path = "signals/unix.rs")]
#[cfg_attr(windows, path = "signals/windows.rs")]
mod system;

use std::io;

#[cfg(windows)]
pub(crate) use system::stop_event_name;

/// A request to stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stop {
    /// SIGINT, or Ctrl-C on Windows.
    Interrupt,
    /// SIGTERM or [`crate::process::request_stop`]. On Windows it is also Ctrl-Break, or the end of the
    /// session, after which the process has about five seconds.
    Terminate,
    /// SIGHUP, or the closing of the console window, after which the process has about five seconds.
    Hangup,
}

/// The treatment of [`Stop::Hangup`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hangup {
    /// A hangup keeps its effect, which is to end the process unless that runs under `nohup`.
    Leave,
    /// The listener receives a hangup.
    Catch,
    /// The listener receives a hangup, unless the process runs under `nohup`, which a handler would undo.
    CatchUnlessIgnored,
}

/// Receives the requests to stop. Once one has been created, they no longer end the process.
#[derive(Debug)]
pub struct StopSignals(system::Listener);

impl StopSignals {
    /// Begins to listen. It must be called within a Tokio runtime.
    ///
    /// # Errors
    /// Fails if the system refuses a handler.
    pub fn listen(hangup: Hangup) -> io::Result<Self> {
        system::Listener::new(hangup).map(Self)
    }

    /// Waits for the next request. No request is lost if the future is dropped.
    pub async fn recv(&mut self) -> Stop {
        self.0.recv().await
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn every_listener_receives_each_request_of_another_process() {
        let mut listeners =
            [Hangup::Leave, Hangup::Catch].map(|of| StopSignals::listen(of).unwrap());
        for _ in 0..2 {
            crate::process::request_stop(std::process::id()).unwrap();
            for listener in &mut listeners {
                assert_eq!(listener.recv().await, Stop::Terminate);
            }
        }
    }
}
