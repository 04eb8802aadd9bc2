//! Decides whether this machine is working, draining or paused. The owner controls this with
//! `matrixai worker pause|drain|resume`, which write a file in the data directory that also
//! survives restarts. Settings can add conditions: hours of the day, battery power, temperature,
//! and other use of the machine.
//!
//! A *draining* machine finishes its current work, and the ledger assigns it nothing new. A
//! *paused* machine gives running tasks a grace period (`shutdown.rs`) unless the pause is
//! immediate, and then closes its session as if it had been switched off. It still plays its
//! disputes (`paused.rs`).

mod activity;

use crate::{
    artifacts::blocking,
    config,
    hardware::free_disk,
    identity::{IdentityError, write_atomically},
};
use activity::HostActivity;
use std::{
    fs,
    io::ErrorKind,
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::sync::watch;

/// The free disk space in bytes below which a machine accepts no new work.
const FREE_BYTES_MIN: u64 = 16 << 20;
/// The name of the file in the data directory that holds the owner's pause or drain command.
const FILE: &str = "rest";
const DRAIN: &str = "drain";
const PAUSE_NOW: &str = "pause now";
/// The interval at which the pause conditions are checked.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The hysteresis in °C: an overheated machine resumes once it is this far below its limit.
const HYSTERESIS_CELSIUS: u32 = 5;
/// The sysfs directory with batteries and temperature sensors.
const DEVICES: &str = "/sys/class";
/// The hwmon drivers of CPU temperature sensors.
const CPU_SENSOR_DRIVERS: [&str; 4] = ["coretemp", "k10temp", "zenpower", "cpu_thermal"];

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

/// Whether a worker is working, draining or paused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WorkerStatus {
    Working,
    /// The worker finishes its current work and accepts nothing new, for the given reason.
    Draining(&'static str),
    /// The worker is offline for `reason`. If `immediate` is set, tasks get no grace period.
    Paused {
        reason: &'static str,
        immediate: bool,
    },
}

impl WorkerStatus {
    pub(crate) fn may_run(self) -> bool {
        !matches!(self, Self::Paused { .. })
    }

    pub(crate) fn is_immediate_pause(self) -> bool {
        matches!(self, Self::Paused { immediate: true, .. })
    }
}

/// Polls the conditions that determine the worker's status.
#[derive(Debug)]
pub(crate) struct StatusMonitor {
    data: PathBuf,
    settings: config::PauseConfig,
    devices: PathBuf,
    /// Whether the CPU was too hot at the last check.
    hot: bool,
    /// Whether the disk was too full at the last check.
    full: bool,
    host_activity: HostActivity,
}

impl StatusMonitor {
    /// Starts polling, and returns a receiver of the current status. Polling stops when all
    /// receivers are dropped.
    pub(crate) fn start(
        data: PathBuf,
        settings: config::PauseConfig,
    ) -> watch::Receiver<WorkerStatus> {
        let mut monitor = Self {
            data,
            settings,
            devices: DEVICES.into(),
            hot: false,
            full: false,
            host_activity: HostActivity::default(),
        };
        let (sender, receiver) = watch::channel(monitor.check());
        tokio::spawn(async move {
            while !sender.is_closed() {
                tokio::time::sleep(POLL_INTERVAL).await;
                let now;
                (monitor, now) = blocking(move || {
                    let now = monitor.check();
                    (monitor, now)
                })
                .await;
                sender.send_if_modified(|status| std::mem::replace(status, now) != now);
            }
        });
        receiver
    }

    fn check(&mut self) -> WorkerStatus {
        let command = fs::read_to_string(self.data.join(FILE)).ok();
        let file_equals = |wanted: &str| command.as_ref().is_some_and(|text| text.trim() == wanted);
        let (drains, immediate) = (file_equals(DRAIN), file_equals(PAUSE_NOW));
        // Drain when the disk is nearly full, because new tasks would only fail to write their
        // files.
        self.full = free_disk(&self.data).is_some_and(|bytes| is_disk_full(self.full, bytes));
        let settings = &self.settings;
        if settings.pause_above_celsius > 0 {
            let limit = settings.pause_above_celsius.saturating_sub(if self.hot {
                HYSTERESIS_CELSIUS
            } else {
                0
            });
            self.hot = hottest(&self.devices).is_some_and(|celsius| celsius > limit);
        }
        if command.is_some() && !drains {
            // Any other contents of the control file mean "pause", including an empty file.
            WorkerStatus::Paused { reason: "the owner requested it", immediate }
        } else if self.hot {
            WorkerStatus::Paused { reason: "the CPU is too hot", immediate: true }
        } else if settings.pause_on_battery && on_battery(&self.devices) {
            WorkerStatus::Paused { reason: "the machine is running on battery", immediate: false }
        } else if let Some(reason) = self.host_activity.pause_reason(&self.settings) {
            WorkerStatus::Paused { reason, immediate: false }
        } else if self.full {
            WorkerStatus::Draining("there is too little free disk space")
        } else if drains {
            WorkerStatus::Draining("the owner requested it")
        } else if settings.hours.is_some_and(|hours| hours.contains(minute_of_day())) {
            WorkerStatus::Draining("the time is within the configured `rest.hours`")
        } else {
            WorkerStatus::Working
        }
    }
}

/// Whether the disk counts as full. A disk that was full needs twice the minimum free space to
/// recover.
const fn is_disk_full(was_full: bool, bytes: u64) -> bool {
    bytes < if was_full { 2 * FREE_BYTES_MIN } else { FREE_BYTES_MIN }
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
    hottest(Path::new(DEVICES))
}

/// Returns the minutes since midnight in local time.
fn minute_of_day() -> u16 {
    let now = jiff::ZonedDateTime::now();
    u16::try_from(i32::from(now.hour()) * 60 + i32::from(now.minute())).unwrap_or(0)
}

/// Whether a system battery is discharging. Batteries of peripherals such as mice are ignored.
fn on_battery(devices: &Path) -> bool {
    list_dir(&devices.join("power_supply")).iter().any(|supply| {
        let file_equals =
            |file: &str, text: &str| read(&supply.join(file)).is_some_and(|found| found == text);
        file_equals("type", "Battery")
            && file_equals("status", "Discharging")
            && !file_equals("scope", "Device")
    })
}

/// Returns the highest temperature among the CPU sensors in °C.
fn hottest(devices: &Path) -> Option<u32> {
    let celsius = |path: &Path| read(path)?.parse::<u32>().ok().map(|millis| millis / 1_000);
    let mut found: Vec<u32> = Vec::new();
    for sensor in list_dir(&devices.join("hwmon")) {
        if read(&sensor.join("name"))
            .is_some_and(|name| CPU_SENSOR_DRIVERS.contains(&name.as_str()))
        {
            // Read only temperatures, because some drivers also report power and current
            // (`power1_input`, `curr1_input`).
            let is_temperature = |name: &str| name.starts_with("temp") && name.ends_with("_input");
            let named = |path: &PathBuf| {
                path.file_name().and_then(|name| name.to_str()).is_some_and(is_temperature)
            };
            let inputs = list_dir(&sensor).into_iter().filter(named);
            found.extend(inputs.filter_map(|path| celsius(&path)));
        }
    }
    found.into_iter().max()
}

/// Lists the entries of a directory, or nothing if it does not exist.
fn list_dir(path: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(path).into_iter().flatten();
    entries.filter_map(|entry| entry.ok().map(|entry| entry.path())).collect()
}

fn read(path: &Path) -> Option<String> {
    fs::read_to_string(path).ok().map(|text| text.trim().to_owned())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    /// Writes fake sysfs files for devices.
    fn write_devices(devices: &Path, files: &[(&str, &str)]) {
        for (name, text) in files {
            let path = devices.join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{text}\n")).unwrap();
        }
    }

    #[test]
    fn the_owners_command_holds_until_it_is_replaced() {
        let data = tempfile::tempdir().unwrap();
        let settings = config::PauseConfig::default();
        let (data_dir, host_activity) = (data.path().to_owned(), HostActivity::default());
        let mut monitor = StatusMonitor {
            data: data_dir,
            settings,
            devices: "/nowhere".into(),
            hot: false,
            full: false,
            host_activity,
        };
        assert_eq!(monitor.check(), WorkerStatus::Working);
        set_availability(data.path(), AvailabilityCommand::Drain).unwrap();
        assert!(matches!(monitor.check(), WorkerStatus::Draining(_)));
        set_availability(data.path(), AvailabilityCommand::Pause).unwrap();
        assert!(!monitor.check().may_run() && !monitor.check().is_immediate_pause());
        set_availability(data.path(), AvailabilityCommand::PauseNow).unwrap();
        assert!(!monitor.check().may_run() && monitor.check().is_immediate_pause());
        fs::write(data.path().join(FILE), "").unwrap();
        assert!(!monitor.check().may_run());
        set_availability(data.path(), AvailabilityCommand::Resume).unwrap();
        set_availability(data.path(), AvailabilityCommand::Resume).unwrap();
        assert_eq!(monitor.check(), WorkerStatus::Working);
        let nowhere = data.path().join("nowhere");
        assert!(
            [AvailabilityCommand::Pause, AvailabilityCommand::Resume]
                .into_iter()
                .all(|command| set_availability(&nowhere, command).is_err())
        );
    }

    #[test]
    fn a_full_disk_recovers_with_hysteresis() {
        let mib = |free: u64| [false, true].map(|was_full| is_disk_full(was_full, free << 20));
        assert_eq!([mib(8), mib(24), mib(40)], [[true, true], [false, true], [false, false]]);
    }

    #[test]
    fn batteries_and_heat_pause_it() {
        let dir = tempfile::tempdir().unwrap();
        let devices = dir.path().join("class");
        let settings = config::PauseConfig {
            pause_on_battery: true,
            pause_above_celsius: 80,
            ..config::PauseConfig::default()
        };
        let (data, host_activity) = (dir.path().to_owned(), HostActivity::default());
        let mut monitor = StatusMonitor {
            data,
            settings,
            devices: devices.clone(),
            hot: false,
            full: false,
            host_activity,
        };
        let mouse = [("power_supply/m/type", "Battery"), ("power_supply/m/status", "Discharging")];
        write_devices(&devices, &mouse);
        write_devices(
            &devices,
            &[
                ("power_supply/m/scope", "Device"),
                ("hwmon/h1/name", "nvme"),
                ("hwmon/h1/temp1_input", "99000"),
            ],
        );
        assert_eq!(monitor.check(), WorkerStatus::Working);
        write_devices(
            &devices,
            &[("power_supply/b/type", "Battery"), ("power_supply/b/status", "Discharging")],
        );
        assert!(
            matches!(monitor.check(), WorkerStatus::Paused { reason, immediate: false } if reason.contains("battery"))
        );
        write_devices(&devices, &[("power_supply/b/status", "Charging")]);
        assert_eq!(monitor.check(), WorkerStatus::Working);

        write_devices(&devices, &[("hwmon/h2/name", "k10temp"), ("hwmon/h2/temp1_input", "40000")]);
        write_devices(
            &devices,
            &[("hwmon/h2/power1_input", "4410000"), ("hwmon/h2/curr1_input", "95000")],
        );
        let mut at = |millis: &str| {
            write_devices(&devices, &[("hwmon/h2/temp3_input", millis)]);
            monitor.check().may_run()
        };
        assert_eq!(
            ["80900", "81000", "76000", "75900", "80900"].map(&mut at),
            [true, false, false, true, true]
        );
    }
}
