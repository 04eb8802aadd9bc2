//! The default browser on Linux and macOS.

use std::ffi::OsStr;

/// The programs that open a URL on Linux desktops, WSL and macOS.
const OPENERS: [&str; 3] = ["xdg-open", "wslview", "open"];

pub(super) fn open(target: &OsStr) -> bool {
    OPENERS.into_iter().any(|opener| super::start(opener.as_ref(), target))
}
