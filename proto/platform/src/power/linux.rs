//! Power on Linux, from sysfs and systemd-logind.

use super::{
    inhibitor::Inhibitor,
    sysfs::{list_dir, read},
};
use rustix::time::{ClockId, clock_gettime};
use std::{
    io,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

/// The sysfs directory with batteries and temperature sensors.
const DEVICES: &str = "/sys/class";
/// The hwmon drivers of CPU temperature sensors.
const CPU_SENSOR_DRIVERS: [&str; 4] = ["coretemp", "k10temp", "zenpower", "cpu_thermal"];

pub(super) type Request = Inhibitor;

pub(super) fn keep_awake(reason: &str) -> io::Result<Request> {
    // An inhibitor of the kind `sleep` would also refuse the user's own request to sleep.
    let options = ["--what=idle", "--who=MatrixAI", "--why", reason];
    Inhibitor::start(Command::new("systemd-inhibit").args(options))
}

pub(super) const fn listen() -> io::Result<()> {
    Ok(())
}

pub(super) fn continuous_time() -> Duration {
    clock_gettime(ClockId::Boottime).try_into().unwrap_or_default()
}

pub(super) fn is_on_battery() -> bool {
    on_battery(Path::new(DEVICES))
}

pub(super) fn cpu_celsius() -> Option<u32> {
    hottest(Path::new(DEVICES))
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

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::fs;

    /// Writes the fake sysfs files of one device.
    fn write_device(devices: &Path, device: &str, files: &[(&str, &str)]) {
        fs::create_dir_all(devices.join(device)).unwrap();
        for (name, text) in files {
            fs::write(devices.join(device).join(name), format!("{text}\n")).unwrap();
        }
    }

    #[test]
    fn only_a_discharging_system_battery_counts() {
        let dir = tempfile::tempdir().unwrap();
        let (devices, battery) = (dir.path(), [("type", "Battery"), ("status", "Discharging")]);
        write_device(devices, "power_supply/mouse", &battery);
        write_device(devices, "power_supply/mouse", &[("scope", "Device")]);
        assert!(!on_battery(devices));
        write_device(devices, "power_supply/b", &battery);
        assert!(on_battery(devices));
        write_device(devices, "power_supply/b", &[("status", "Charging")]);
        assert!(!on_battery(devices));
    }

    #[test]
    fn only_the_temperatures_of_the_cpu_count() {
        let dir = tempfile::tempdir().unwrap();
        let devices = dir.path();
        write_device(devices, "hwmon/h1", &[("name", "nvme"), ("temp1_input", "99000")]);
        assert_eq!(hottest(devices), None);
        write_device(devices, "hwmon/h2", &[("name", "k10temp"), ("temp1_input", "40000")]);
        write_device(devices, "hwmon/h2", &[("power1_input", "4410000"), ("curr1_input", "95000")]);
        write_device(devices, "hwmon/h2", &[("temp3_input", "80900")]);
        assert_eq!(hottest(devices), Some(80));
    }
}
