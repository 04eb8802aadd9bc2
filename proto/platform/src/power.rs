//! The machine's power: its battery and temperature, its sleep, and the end of the user's session.

#[cfg(unix)]
mod inhibitor;
#[cfg(target_os = "linux")]
pub(crate) mod sysfs;
#[cfg_attr(target_os = "linux", path = "power/linux.rs")]
#[cfg_attr(target_os = "macos", path = "power/macos.rs")]
#[cfg_attr(windows, path = "power/windows.rs")]
mod system;
#[cfg(windows)]
mod window;

use std::{io, sync::LazyLock, time::Duration};
use tokio::sync::watch;

/// The state that the system has last announced.
static STATE: LazyLock<watch::Sender<PowerState>> =
    LazyLock::new(|| watch::Sender::new(PowerState::Awake));

/// An action that the system is about to take on this process.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum PowerState {
    /// The process keeps running.
    #[default]
    Awake,
    /// The machine goes to sleep in about 1.5 s. The state lasts until it has resumed.
    Suspending,
    /// The user is logging off, or the machine is shutting down. The process has about four seconds.
    SessionEnding,
}

/// Keeps the machine from going to sleep for lack of input, until this value is dropped or the process
/// ends. The display still turns off, and the user can still put the machine to sleep.
#[derive(Debug)]
pub struct KeepAwake(#[expect(dead_code, reason = "dropping it ends the request")] system::Request);

impl KeepAwake {
    /// Makes the request. Linux and Windows show `reason` in their lists of such requests.
    ///
    /// # Errors
    /// Fails if the system refuses, or if `systemd-inhibit` or `caffeinate` cannot be started.
    pub fn request(reason: &str) -> io::Result<Self> {
        system::keep_awake(reason).map(Self)
    }
}

/// Returns a receiver of the power state. Only Windows announces changes. There, the first call
/// starts a thread with a hidden window, because a process that has loaded `user32.dll` gets no console
/// event at the end of the session.
///
/// # Errors
/// Fails if the thread or the window cannot be created.
pub fn watch_state() -> io::Result<watch::Receiver<PowerState>> {
    system::listen()?;
    Ok(STATE.subscribe())
}

/// Returns the time of a monotonic clock that also advances while the machine sleeps. Its origin is
/// unspecified. [`std::time::Instant`] and Tokio's timers stop during sleep on Linux and macOS, but not
/// on Windows.
#[must_use]
pub fn continuous_time() -> Duration {
    system::continuous_time()
}

/// Returns whether the machine runs on its battery.
#[must_use]
pub fn is_on_battery() -> bool {
    system::is_on_battery()
}

/// Returns the temperature of the hottest CPU sensor in °C, or `None` if no sensor is readable. Only
/// Linux lets an ordinary user read them.
#[must_use]
pub fn cpu_celsius() -> Option<u32> {
    system::cpu_celsius()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Instant;

    #[test]
    fn the_continuous_clock_keeps_pace_with_the_monotonic_one() {
        let (before, started) = (continuous_time(), Instant::now());
        while started.elapsed() < Duration::from_millis(20) {}
        let elapsed = continuous_time() - before;
        assert!((Duration::from_millis(19)..Duration::from_secs(15)).contains(&elapsed));
    }
}
