//! The local terminal during a remote session.

use futures::{StreamExt as _, stream};
use matrixai_client::{Error, Result};
use matrixai_platform::console::{WindowChanges, window_size};
use matrixai_ssh::{TerminalRequest, WindowSize};

/// The size that a remote terminal gets if there is no local one.
const DEFAULT_SIZE: WindowSize = WindowSize { columns: 80, rows: 24 };

/// Describes the local terminal, and follows the changes of its size.
pub(super) fn request() -> Result<TerminalRequest> {
    let changes =
        WindowChanges::listen().map_err(|error| Error::local("listen for signals", error))?;
    let resizes = stream::unfold(changes, |mut changes| async move {
        changes.recv().await.map(|()| (size(), changes))
    });
    let name = std::env::var("TERM").unwrap_or_else(|_| "xterm".to_owned());
    Ok(TerminalRequest { name, size: size(), resizes: resizes.boxed() })
}

fn size() -> WindowSize {
    window_size().map_or(DEFAULT_SIZE, |(columns, rows)| WindowSize {
        columns: columns.into(),
        rows: rows.into(),
    })
}
