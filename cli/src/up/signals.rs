//! The signals that make `up` stop its cluster in an orderly way. If any other signal ends `up`, its
//! children exit at once, without a final save.

use matrixai_client::{Error, Result};
use std::io::IsTerminal as _;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Listens for Ctrl-C, SIGTERM and the closing of the terminal.
#[derive(Debug)]
pub(super) struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
    /// SIGHUP is handled only on a terminal, because a handler would undo `nohup`.
    hangup: Option<Signal>,
}

impl StopSignals {
    pub(super) fn listen() -> Result<Self> {
        let listen = |kind| signal(kind).map_err(|error| Error::local("listen for signals", error));
        let on_terminal = std::io::stderr().is_terminal();
        Ok(Self {
            interrupt: listen(SignalKind::interrupt())?,
            terminate: listen(SignalKind::terminate())?,
            hangup: on_terminal.then(|| listen(SignalKind::hangup())).transpose()?,
        })
    }

    /// Waits for any of the signals.
    pub(super) async fn requested(&mut self) {
        let Some(hangup) = &mut self.hangup else { return self.repeated().await };
        tokio::select! {
            _ = hangup.recv() => {}
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }

    /// Waits for Ctrl-C or SIGTERM. A closing terminal may send SIGHUP twice, so that signal does
    /// not count as a request to hurry.
    pub(super) async fn repeated(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}
