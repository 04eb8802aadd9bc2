//! Signals on Linux and macOS.

use super::{Hangup, Stop};
use std::{fs, io};
use tokio::signal::unix::{Signal, SignalKind, signal};

#[derive(Debug)]
pub(super) struct Listener {
    interrupt: Signal,
    terminate: Signal,
    hangup: Option<Signal>,
}

impl Listener {
    pub(super) fn new(hangup: Hangup) -> io::Result<Self> {
        let catches = match hangup {
            Hangup::Leave => false,
            Hangup::Catch => true,
            Hangup::CatchUnlessIgnored => !ignores_hangup(),
        };
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hangup: catches.then(|| signal(SignalKind::hangup())).transpose()?,
        })
    }

    pub(super) async fn recv(&mut self) -> Stop {
        tokio::select! {
            _ = self.interrupt.recv() => Stop::Interrupt,
            _ = self.terminate.recv() => Stop::Terminate,
            Some(()) = async { self.hangup.as_mut()?.recv().await } => Stop::Hangup,
        }
    }
}

/// Whether the process runs under `nohup`.
fn ignores_hangup() -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status
        .lines()
        .find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    // SIGHUP is signal 1. Where the mask is unknown, the signal keeps its disposition.
    mask.is_none_or(|mask| mask & 1 == 1)
}
