//! Detects that somebody else needs this machine or its network connection.
//!
//! [`idle_time`] is cheap enough to be called twice a second. The other functions can start a program
//! or ask a service, and block for up to three seconds. A condition that cannot be detected counts as
//! absent.

#[cfg_attr(target_os = "linux", path = "activity/linux.rs")]
#[cfg_attr(target_os = "macos", path = "activity/macos.rs")]
#[cfg_attr(windows, path = "activity/windows.rs")]
mod system;

use std::time::Duration;

/// Returns the time since the last input of a user, or `None` if it is unknown.
///
/// On Linux, that is the input of all terminals. On Windows and macOS, it is the keyboard and mouse of
/// the session in which this process runs, so a service sees none.
#[must_use]
pub fn idle_time() -> Option<Duration> {
    system::idle_time()
}

/// Returns whether the desktop is in use in a way that [`idle_time`] does not show. On Linux,
/// systemd-logind reports that. On Windows, it is a full-screen program or a presentation.
#[must_use]
pub fn is_desktop_busy() -> bool {
    system::is_desktop_busy()
}

/// Returns whether a process that this one did not start computes on an NVIDIA GPU. Only Linux can
/// tell, because the Windows driver lists every program that draws a window.
#[must_use]
pub fn is_gpu_used_by_others() -> bool {
    system::is_gpu_used_by_others()
}

/// Returns whether the network connection is metered, according to NetworkManager, or to Windows 10
/// version 2004 or later.
#[must_use]
pub fn is_network_metered() -> bool {
    system::is_network_metered()
}
