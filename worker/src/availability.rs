//! Decides whether this machine is working, draining or paused. The owner controls this with
//! `matrixai worker pause|drain|resume`, which write a file in the data directory that also
//! survives restarts. Settings can add conditions: hours of the day, battery power, temperature,
//! and other use of the machine (`monitor.rs`). `report.rs` tells the owner the result, and what
//! switching the machine off would cost.
//!
//! A *draining* machine finishes its current work, and the ledger assigns it nothing new. A
//! *paused* machine gives running tasks a grace period (`shutdown.rs`) unless the pause is
//! immediate, and then closes its session as if it had been switched off. It still plays its
//! disputes (`paused.rs`).

mod exposure;
mod monitor;
mod report;

pub use exposure::Exposure;
pub(crate) use monitor::watch_status;
pub use report::StatusReport;
pub(crate) use report::{PaidWork, StatusReporter};

use crate::identity::{IdentityError, write_atomically};
use std::{fs, io::ErrorKind, path::Path};
use tokio::sync::watch;

/// The name of the file in the data directory that holds the owner's pause or drain command.
const FILE: &str = "rest";
const DRAIN: &str = "drain";
const PAUSE_NOW: &str = "pause now";

/// A command that the owner can give to a worker on its machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AvailabilityCommand {
    /// The worker goes offline after giving running tasks a grace period.
    Pause,
    /// The worker kills running tasks immediately and goes offline.
    PauseNow,
    /// The worker finishes its current work and accepts nothing new.
    Drain,
    /// The worker resumes normal work.
    Resume,
}

/// Stores a command for the worker with this data directory, whether or not it is running. A
/// running worker applies it within a second.
///
/// # Errors
/// Fails if the directory does not exist or is not writable.
pub fn set_availability(data: &Path, command: AvailabilityCommand) -> Result<(), IdentityError> {
    let path = data.join(FILE);
    match command {
        AvailabilityCommand::Pause => write_atomically(&path, b"pause\n", 0o644),
        AvailabilityCommand::PauseNow => {
            write_atomically(&path, format!("{PAUSE_NOW}\n").as_bytes(), 0o644)
        }
        AvailabilityCommand::Drain => write_atomically(&path, b"drain\n", 0o644),
        AvailabilityCommand::Resume => match fs::remove_file(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound || !data.is_dir() => {
                Err(IdentityError::io("remove", &path)(error))
            }
            _ => Ok(()),
        },
    }
}

/// Returns the stored command. A worker that has been resumed has none.
fn read_command(data: &Path) -> Option<AvailabilityCommand> {
    Some(match fs::read_to_string(data.join(FILE)).ok()?.trim() {
        DRAIN => AvailabilityCommand::Drain,
        PAUSE_NOW => AvailabilityCommand::PauseNow,
        // Any other contents mean "pause", including an empty file.
        _ => AvailabilityCommand::Pause,
    })
}

/// Whether a worker is working, draining or paused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WorkerStatus {
    Working,
    /// The worker finishes its current work and accepts nothing new, for the given reason.
    Draining(&'static str),
    /// The worker is offline for `reason`.
    Paused {
        reason: &'static str,
        urgency: Urgency,
    },
}

/// How quickly a pause ends the running tasks, from the slowest to the quickest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Urgency {
    /// The tasks of array jobs get a grace period.
    Graceful,
    /// Somebody is waiting for the machine, so built-in work stops at once. Only programs get a grace
    /// period, because they can be limited to idle CPU time.
    Yielding,
    /// No task gets a grace period.
    Immediate,
}

impl WorkerStatus {
    pub(crate) fn may_run(self) -> bool {
        self.urgency().is_none()
    }

    /// Returns the urgency of the pause, if the worker is paused.
    pub(crate) const fn urgency(self) -> Option<Urgency> {
        match self {
            Self::Paused { urgency, .. } => Some(urgency),
            Self::Working | Self::Draining(_) => None,
        }
    }
}

/// Waits until the status satisfies `wanted`.
pub(crate) async fn wait_for_status(
    status: &mut watch::Receiver<WorkerStatus>,
    wanted: fn(WorkerStatus) -> bool,
) {
    // Waiting cannot fail, because the worker's status is polled for as long as this receiver
    // exists.
    status.wait_for(|now| wanted(*now)).await.ok();
}

/// Waits for the status to change, and logs and returns the new status.
pub(crate) async fn next_status(
    status: &mut watch::Receiver<WorkerStatus>,
) -> Option<WorkerStatus> {
    status.changed().await.ok()?;
    let now = *status.borrow_and_update();
    match now {
        WorkerStatus::Working => tracing::info!("this machine is accepting work again"),
        WorkerStatus::Draining(reason) => {
            tracing::info!(
                reason,
                "this machine is draining: it finishes its current work and accepts nothing new"
            )
        }
        WorkerStatus::Paused { reason, .. } => tracing::info!(reason, "this machine is paused"),
    }
    Some(now)
}

/// Returns the temperature of the hottest CPU sensor in °C, or `None` if no sensor is readable.
pub(crate) fn celsius() -> Option<u32> {
    matrixai_platform::power::cpu_celsius()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use AvailabilityCommand::{Drain, Pause, PauseNow, Resume};

    #[test]
    fn the_owners_command_holds_until_it_is_replaced() {
        let data = tempfile::tempdir().unwrap();
        assert_eq!(read_command(data.path()), None);
        for command in [Drain, Pause, PauseNow, Resume, Resume] {
            set_availability(data.path(), command).unwrap();
            assert_eq!(read_command(data.path()), (command != Resume).then_some(command));
        }
        fs::write(data.path().join(FILE), "").unwrap();
        assert_eq!(read_command(data.path()), Some(Pause));
        let nowhere = data.path().join("nowhere");
        assert!([Pause, Resume].into_iter().all(|of| set_availability(&nowhere, of).is_err()));
    }
}
