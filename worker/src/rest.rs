//! When this machine does not work: because its owner said so on the machine (`matrixai worker pause|drain|resume` write a file into
//! the data folder, which a worker that starts later finds too), or because of the hours, the battery, the heat or who else uses it, by its settings.
//!
//! It *drains* when it finishes what it has and takes nothing new; the ledger knows that and gives it nothing. *Paused* it gives the tasks
//! that run some notice (`parting.rs`), if its owner has the time, and leaves its session, as if it had been switched off.

mod others;

use crate::{
    artifacts::blocking,
    config,
    hardware::free_disk,
    identity::{IdentityError, write_atomically},
};
use others::Others;
use std::{
    fs,
    io::ErrorKind,
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::sync::watch;

/// Free bytes below which a machine takes nothing new.
const ROOM_BYTES_MIN: u64 = 16 << 20;
/// Name of the file in the data folder.
const FILE: &str = "rest";
const DRAIN: &str = "drain";
const AT_ONCE: &str = "pause now";
/// How often everything is looked at.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// How much cooler than its limit the machine must be to go on, °C.
const COOLER: u32 = 5;
/// Where the system shows batteries and sensors.
const DEVICES: &str = "/sys/class";
/// Drivers of the sensors inside processors.
const PROCESSORS: [&str; 4] = ["coretemp", "k10temp", "zenpower", "cpu_thermal"];

/// What a worker can be told on its machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Told {
    /// Be away, once what it runs has had some notice.
    Pause,
    /// Stop at once, and be away.
    PauseNow,
    /// Finish what it has, and take nothing new.
    Drain,
    /// Work.
    Resume,
}

/// Tells the worker whose data folder this is, running or not; a running one follows within a second.
///
/// # Errors
/// When there is no such folder, or it cannot be written.
pub fn tell(data: &Path, told: Told) -> Result<(), IdentityError> {
    let path = data.join(FILE);
    match told {
        Told::Pause => write_atomically(&path, b"pause\n", 0o644),
        Told::PauseNow => write_atomically(&path, format!("{AT_ONCE}\n").as_bytes(), 0o644),
        Told::Drain => write_atomically(&path, b"drain\n", 0o644),
        Told::Resume => match fs::remove_file(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound || !data.is_dir() => {
                Err(IdentityError::io("remove", &path)(error))
            }
            _ => Ok(()),
        },
    }
}

/// What a worker may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Standing {
    Works,
    /// It finishes what it has; why.
    Drains(&'static str),
    /// It does nothing; why, and whether it has no time to give notice.
    Paused {
        why: &'static str,
        at_once: bool,
    },
}

impl Standing {
    pub(crate) fn may_run(self) -> bool {
        !matches!(self, Self::Paused { .. })
    }

    pub(crate) fn is_at_once(self) -> bool {
        matches!(self, Self::Paused { at_once: true, .. })
    }
}

/// Looks again and again at what decides.
#[derive(Debug)]
pub(crate) struct Watch {
    data: PathBuf,
    settings: config::Rest,
    devices: PathBuf,
    /// It was too hot when last looked at.
    hot: bool,
    /// There was too little room on the disk.
    full: bool,
    others: Others,
}

impl Watch {
    /// The standing now and whenever it changes, until nobody wants to know any more.
    pub(crate) fn start(data: PathBuf, settings: config::Rest) -> watch::Receiver<Standing> {
        let mut watch =
            Self { data, settings, devices: DEVICES.into(), hot: false, full: false, others: Others::default() };
        let (sender, receiver) = watch::channel(watch.look());
        tokio::spawn(async move {
            while !sender.is_closed() {
                tokio::time::sleep(LOOK_EVERY).await;
                let now;
                (watch, now) = blocking(move || {
                    let now = watch.look();
                    (watch, now)
                })
                .await;
                sender.send_if_modified(|standing| std::mem::replace(standing, now) != now);
            }
        });
        receiver
    }

    fn look(&mut self) -> Standing {
        let told = fs::read_to_string(self.data.join(FILE)).ok();
        let says = |wanted: &str| told.as_ref().is_some_and(|text| text.trim() == wanted);
        let (drains, at_once) = (says(DRAIN), says(AT_ONCE));
        // What tasks leave might not fit any more: others would only fail here.
        self.full = free_disk(&self.data).is_some_and(|bytes| lacks_room(self.full, bytes));
        let settings = &self.settings;
        if settings.pause_above_celsius > 0 {
            let limit = settings.pause_above_celsius.saturating_sub(if self.hot { COOLER } else { 0 });
            self.hot = hottest(&self.devices).is_some_and(|celsius| celsius > limit);
        }
        if told.is_some() && !drains {
            // Also if somebody has only touched the file.
            Standing::Paused { why: "its owner said so", at_once }
        } else if self.hot {
            Standing::Paused { why: "the processor is too hot", at_once: true }
        } else if settings.pause_on_battery && on_battery(&self.devices) {
            Standing::Paused { why: "the machine runs on its battery", at_once: false }
        } else if let Some(why) = self.others.need(&self.settings) {
            Standing::Paused { why, at_once: false }
        } else if self.full {
            Standing::Drains("there is too little room on its disk")
        } else if drains {
            Standing::Drains("its owner said so")
        } else if settings.hours.is_some_and(|hours| hours.contains(minute_of_day())) {
            Standing::Drains("these are its hours of rest")
        } else {
            Standing::Works
        }
    }
}

/// Whether so many free bytes are too few, for a disk that was full before or was not: some must have become free.
const fn lacks_room(was_full: bool, bytes: u64) -> bool {
    bytes < if was_full { 2 * ROOM_BYTES_MIN } else { ROOM_BYTES_MIN }
}

/// Waits for a standing that is wanted.
pub(crate) async fn until(standing: &mut watch::Receiver<Standing>, wanted: fn(Standing) -> bool) {
    // It is watched as long as this receiver is there.
    standing.wait_for(|now| wanted(*now)).await.ok();
}

/// Waits for another standing, and says in the log what it is.
pub(crate) async fn next(standing: &mut watch::Receiver<Standing>) -> Option<Standing> {
    standing.changed().await.ok()?;
    let now = *standing.borrow_and_update();
    match now {
        Standing::Works => tracing::info!("this machine works again"),
        Standing::Drains(why) => tracing::info!(why, "this machine finishes what it has, and takes nothing new"),
        Standing::Paused { why, .. } => tracing::info!(why, "this machine is paused"),
    }
    Some(now)
}

/// The hottest sensor of the processor now, °C; none where none can be read.
pub(crate) fn celsius() -> Option<u32> {
    hottest(Path::new(DEVICES))
}

/// By the clock on the wall.
fn minute_of_day() -> u16 {
    let now = jiff::Zoned::now();
    u16::try_from(i32::from(now.hour()) * 60 + i32::from(now.minute())).unwrap_or(0)
}

/// Whether a battery that is no mouse's or keyboard's gives power.
fn on_battery(devices: &Path) -> bool {
    within(&devices.join("power_supply")).iter().any(|supply| {
        let says = |file: &str, text: &str| read(&supply.join(file)).is_some_and(|found| found == text);
        says("type", "Battery") && says("status", "Discharging") && !says("scope", "Device")
    })
}

/// Of all sensors in processors, °C.
fn hottest(devices: &Path) -> Option<u32> {
    let celsius = |path: &Path| read(path)?.parse::<u32>().ok().map(|millis| millis / 1_000);
    let mut found: Vec<u32> = Vec::new();
    for sensor in within(&devices.join("hwmon")) {
        if read(&sensor.join("name")).is_some_and(|name| PROCESSORS.contains(&name.as_str())) {
            // Some also say what the processor draws: `power1_input`, `curr1_input`.
            let warms = |name: &str| name.starts_with("temp") && name.ends_with("_input");
            let named = |path: &PathBuf| path.file_name().and_then(|name| name.to_str()).is_some_and(warms);
            let inputs = within(&sensor).into_iter().filter(named);
            found.extend(inputs.filter_map(|path| celsius(&path)));
        }
    }
    found.into_iter().max()
}

/// Whatever is in a folder; nothing if it is not there.
fn within(path: &Path) -> Vec<PathBuf> {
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

    /// Writes what the system would show of its devices.
    fn show(devices: &Path, files: &[(&str, &str)]) {
        for (name, text) in files {
            let path = devices.join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{text}\n")).unwrap();
        }
    }

    #[test]
    fn what_its_owner_says_holds_until_he_says_something_else() {
        let data = tempfile::tempdir().unwrap();
        let settings = config::Rest::default();
        let (data_folder, others) = (data.path().to_owned(), Others::default());
        let mut watch =
            Watch { data: data_folder, settings, devices: "/nowhere".into(), hot: false, full: false, others };
        assert_eq!(watch.look(), Standing::Works);
        tell(data.path(), Told::Drain).unwrap();
        assert!(matches!(watch.look(), Standing::Drains(_)));
        tell(data.path(), Told::Pause).unwrap();
        assert!(!watch.look().may_run() && !watch.look().is_at_once());
        tell(data.path(), Told::PauseNow).unwrap();
        assert!(!watch.look().may_run() && watch.look().is_at_once());
        fs::write(data.path().join(FILE), "").unwrap();
        assert!(!watch.look().may_run());
        tell(data.path(), Told::Resume).unwrap();
        tell(data.path(), Told::Resume).unwrap();
        assert_eq!(watch.look(), Standing::Works);
        let nowhere = data.path().join("nowhere");
        assert!([Told::Pause, Told::Resume].into_iter().all(|told| tell(&nowhere, told).is_err()));
    }

    #[test]
    fn a_full_disk_wants_some_room_before_it_takes_more() {
        let mib = |free: u64| [false, true].map(|was_full| lacks_room(was_full, free << 20));
        assert_eq!([mib(8), mib(24), mib(40)], [[true, true], [false, true], [false, false]]);
    }

    #[test]
    fn batteries_and_heat_pause_it() {
        let folder = tempfile::tempdir().unwrap();
        let devices = folder.path().join("class");
        let settings = config::Rest { pause_on_battery: true, pause_above_celsius: 80, ..config::Rest::default() };
        let (data, others) = (folder.path().to_owned(), Others::default());
        let mut watch = Watch { data, settings, devices: devices.clone(), hot: false, full: false, others };
        let mouse = [("power_supply/m/type", "Battery"), ("power_supply/m/status", "Discharging")];
        show(&devices, &mouse);
        show(
            &devices,
            &[("power_supply/m/scope", "Device"), ("hwmon/h1/name", "nvme"), ("hwmon/h1/temp1_input", "99000")],
        );
        assert_eq!(watch.look(), Standing::Works);
        show(&devices, &[("power_supply/b/type", "Battery"), ("power_supply/b/status", "Discharging")]);
        assert!(matches!(watch.look(), Standing::Paused { why, at_once: false } if why.contains("battery")));
        show(&devices, &[("power_supply/b/status", "Charging")]);
        assert_eq!(watch.look(), Standing::Works);

        show(&devices, &[("hwmon/h2/name", "k10temp"), ("hwmon/h2/temp1_input", "40000")]);
        show(&devices, &[("hwmon/h2/power1_input", "4410000"), ("hwmon/h2/curr1_input", "95000")]);
        let mut at = |millis: &str| {
            show(&devices, &[("hwmon/h2/temp3_input", millis)]);
            watch.look().may_run()
        };
        assert_eq!(["80900", "81000", "76000", "75900", "80900"].map(&mut at), [true, false, false, true, true]);
    }
}
