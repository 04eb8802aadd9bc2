//! The local terminal during a remote session.

use futures::{StreamExt as _, stream};
use matrixai_client::{Error, Result};
use matrixai_ssh::{TerminalRequest, WindowSize};
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use std::io::stdin;
use tokio::signal::unix::{SignalKind, signal};

/// The size that a remote terminal gets if there is no local one.
const DEFAULT_SIZE: WindowSize = WindowSize { columns: 80, rows: 24 };

/// Describes the local terminal, and follows the changes of its size.
pub(super) fn request() -> Result<TerminalRequest> {
    let changes = signal(SignalKind::window_change())
        .map_err(|error| Error::local("listen for signals", error))?;
    let resizes = stream::unfold(changes, |mut changes| async move {
        changes.recv().await.map(|()| (size(), changes))
    });
    let name = std::env::var("TERM").unwrap_or_else(|_| "xterm".to_owned());
    Ok(TerminalRequest { name, size: size(), resizes: resizes.boxed() })
}

fn size() -> WindowSize {
    let size = tcgetwinsize(stdin()).ok().filter(|size| size.ws_col > 0);
    size.map_or(DEFAULT_SIZE, |size| WindowSize {
        columns: size.ws_col.into(),
        rows: size.ws_row.into(),
    })
}

/// Passes every key, including Ctrl-C, to the remote terminal until this value is dropped.
#[derive(Debug)]
pub(super) struct RawMode(Option<Termios>);

impl RawMode {
    /// Switches the standard input to raw mode, if it is a terminal.
    pub(super) fn enter() -> Self {
        let former = tcgetattr(stdin()).ok();
        if let Some(mut raw) = former.clone() {
            raw.make_raw();
            tcsetattr(stdin(), OptionalActions::Drain, &raw).ok();
        }
        Self(former)
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        if let Some(former) = &self.0 {
            // Restoring fails only if the terminal is gone.
            tcsetattr(stdin(), OptionalActions::Drain, former).ok();
        }
    }
}
