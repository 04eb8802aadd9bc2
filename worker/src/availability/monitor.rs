//! Polls the conditions under which the owner wants the machine back, and derives the worker's status.
//!
//! The polls run on threads of their own. The runtime's pool for blocking calls ends an idle thread sooner
//! than the next poll is due, so each poll there would start a new thread.

use super::{AvailabilityCommand, Urgency, WorkerStatus, read_command};
use crate::{config::PauseConfig, hardware::free_disk};
use matrixai_platform::{
    activity,
    power::{self, PowerState},
};
use std::{io, path::PathBuf, thread, time::Duration};
use tokio::sync::watch;

/// The interval at which the conditions are checked. It is most of the time between the owner's input and
/// the end of computation.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The interval at which the conditions are checked that need a program or a service.
const QUERY_INTERVAL: Duration = Duration::from_secs(5);
/// A gap of this length between two checks means that the machine has slept.
const SLEEP_GAP: Duration = Duration::from_secs(10);
/// The free disk space in bytes below which a machine accepts no new work.
const FREE_BYTES_MIN: u64 = 16 << 20;
/// The hysteresis in °C: an overheated machine resumes once it is this far below its limit.
const HYSTERESIS_CELSIUS: u32 = 5;

/// The results of the queries that can take seconds. They run on their own, so that they never delay
/// the reaction to input.
#[derive(Debug, Clone, Copy, Default)]
struct Queried {
    is_desktop_busy: bool,
    is_gpu_used: bool,
    is_metered: bool,
}

/// The state of the machine at one moment. A condition that the settings disable is not read.
#[derive(Debug, Clone, Copy, Default)]
struct Conditions {
    /// The time on a clock that advances during sleep.
    now: Duration,
    command: Option<AvailabilityCommand>,
    power: PowerState,
    idle_time: Option<Duration>,
    is_on_battery: bool,
    celsius: Option<u32>,
    free_bytes: Option<u64>,
    is_in_rest_hours: bool,
    queried: Queried,
}

/// Derives the worker's status from a series of conditions.
#[derive(Debug, Default)]
struct Policy {
    settings: PauseConfig,
    is_hot: bool,
    is_disk_full: bool,
    checked_at: Option<Duration>,
    resumed_at: Option<Duration>,
}

/// Starts polling, and returns a receiver of the current status. Polling stops when all receivers are
/// dropped.
///
/// # Errors
/// Fails if the system's announcements of sleep cannot be received, or a thread cannot be started.
pub(crate) fn watch_status(
    data: PathBuf,
    settings: PauseConfig,
) -> io::Result<watch::Receiver<WorkerStatus>> {
    let (power, queried) = (power::watch_state()?, watch_queries(settings)?);
    let (mut announcements, mut policy) = (power.clone(), Policy { settings, ..Policy::default() });
    let mut check = move || {
        let (power, queried) = (*power.borrow(), *queried.borrow());
        policy.status(&Conditions { power, queried, ..Conditions::read(&data, &settings) })
    };
    let (sender, receiver) = watch::channel(check());
    let poller = thread::Builder::new().name("availability".to_owned()).spawn(move || {
        while !sender.is_closed() {
            thread::park_timeout(POLL_INTERVAL);
            let now = check();
            sender.send_if_modified(|status| std::mem::replace(status, now) != now);
        }
    })?;
    tokio::spawn(async move {
        while announcements.changed().await.is_ok() {
            poller.thread().unpark();
        }
    });
    Ok(receiver)
}

fn watch_queries(settings: PauseConfig) -> io::Result<watch::Receiver<Queried>> {
    let query = move || Queried {
        is_desktop_busy: settings.pause_while_used_s > 0 && activity::is_desktop_busy(),
        is_gpu_used: settings.pause_for_gpu_programs && activity::is_gpu_used_by_others(),
        is_metered: settings.pause_on_metered && activity::is_network_metered(),
    };
    let (sender, receiver) = watch::channel(query());
    if settings.pause_while_used_s > 0
        || settings.pause_for_gpu_programs
        || settings.pause_on_metered
    {
        thread::Builder::new().name("activity".to_owned()).spawn(move || {
            while !sender.is_closed() {
                thread::sleep(QUERY_INTERVAL);
                sender.send_replace(query());
            }
        })?;
    }
    Ok(receiver)
}

impl Conditions {
    fn read(data: &std::path::Path, settings: &PauseConfig) -> Self {
        Self {
            now: power::continuous_time(),
            command: read_command(data),
            idle_time: (settings.pause_while_used_s > 0).then(activity::idle_time).flatten(),
            is_on_battery: settings.pause_on_battery && power::is_on_battery(),
            celsius: (settings.pause_above_celsius > 0).then(power::cpu_celsius).flatten(),
            free_bytes: free_disk(data),
            is_in_rest_hours: settings.hours.is_some_and(|hours| hours.contains(minute_of_day())),
            ..Self::default()
        }
    }
}

impl Policy {
    /// Returns the most urgent status that the conditions call for.
    fn status(&mut self, now: &Conditions) -> WorkerStatus {
        use AvailabilityCommand::{Drain, Pause, PauseNow};
        use Urgency::{Graceful, Immediate, Yielding};
        self.update(now);
        let by_owner = "the owner requested it";
        let pauses = [
            (now.power == PowerState::SessionEnding, "the user's session is ending", Immediate),
            (now.power == PowerState::Suspending, "the machine is going to sleep", Immediate),
            (now.command == Some(PauseNow), by_owner, Immediate),
            (self.is_hot, "the CPU is too hot", Immediate),
            (self.is_user_active(now), "a user is active on the machine", Yielding),
            (now.queried.is_gpu_used, "another program uses a GPU", Yielding),
            (now.command == Some(Pause), by_owner, Graceful),
            (now.is_on_battery, "the machine is running on battery", Graceful),
            (now.queried.is_metered, "the connection is metered", Graceful),
        ];
        let drains = [
            // New tasks would only fail to write their files.
            (self.is_disk_full, "there is too little free disk space"),
            (now.command == Some(Drain), by_owner),
            (now.is_in_rest_hours, "the time is within the configured `rest.hours`"),
        ];
        if let Some((_, reason, urgency)) = pauses.into_iter().find(|(applies, ..)| *applies) {
            WorkerStatus::Paused { reason, urgency }
        } else if let Some((_, reason)) = drains.into_iter().find(|(applies, _)| *applies) {
            WorkerStatus::Draining(reason)
        } else {
            WorkerStatus::Working
        }
    }

    /// Updates the conditions that depend on earlier checks.
    fn update(&mut self, now: &Conditions) {
        let bytes_min = if self.is_disk_full { 2 * FREE_BYTES_MIN } else { FREE_BYTES_MIN };
        self.is_disk_full = now.free_bytes.is_some_and(|bytes| bytes < bytes_min);
        let hysteresis = if self.is_hot { HYSTERESIS_CELSIUS } else { 0 };
        let celsius_max = self.settings.pause_above_celsius.saturating_sub(hysteresis);
        self.is_hot = now.celsius.is_some_and(|celsius| celsius > celsius_max);
        let before = self.checked_at.replace(now.now);
        if before.is_some_and(|before| now.now.saturating_sub(before) >= SLEEP_GAP) {
            self.resumed_at = Some(now.now);
        }
    }

    /// A resume counts as input. Either the owner has woken the machine, or it has woken for maintenance
    /// and is about to sleep again.
    fn is_user_active(&self, now: &Conditions) -> bool {
        let awake_time = self.resumed_at.map(|at| now.now.saturating_sub(at));
        let required = Duration::from_secs(self.settings.pause_while_used_s.into());
        now.queried.is_desktop_busy
            || [now.idle_time, awake_time].into_iter().flatten().any(|idle| idle < required)
    }
}

/// Returns the minutes since midnight in local time.
fn minute_of_day() -> u16 {
    let now = jiff::ZonedDateTime::now();
    u16::try_from(i32::from(now.hour()) * 60 + i32::from(now.minute())).unwrap_or(0)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::availability::{set_availability, wait_for_status};
    use std::sync::mpsc;

    fn policy(pause_while_used_s: u32) -> Policy {
        let settings =
            PauseConfig { pause_while_used_s, pause_above_celsius: 80, ..PauseConfig::default() };
        Policy { settings, ..Policy::default() }
    }

    fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    #[test]
    fn a_command_is_noticed_without_starting_a_thread_of_the_runtime() {
        let (data, (started, starts)) = (tempfile::tempdir().unwrap(), mpsc::channel());
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .on_thread_start(move || started.send(()).unwrap())
            .build()
            .unwrap();
        runtime.block_on(async {
            let mut status = watch_status(data.path().to_owned(), PauseConfig::default()).unwrap();
            assert!(status.borrow().may_run());
            set_availability(data.path(), AvailabilityCommand::Pause).unwrap();
            let paused = wait_for_status(&mut status, |now| !now.may_run());
            tokio::time::timeout(seconds(60), paused).await.unwrap();
            assert_eq!(status.borrow().urgency(), Some(Urgency::Graceful));
        });
        assert_eq!(starts.try_iter().count(), 0);
    }

    #[test]
    fn the_most_urgent_condition_decides() {
        let (mut policy, mut now) = (policy(120), Conditions::default());
        assert_eq!(policy.status(&now), WorkerStatus::Working);
        now.is_in_rest_hours = true;
        assert!(matches!(policy.status(&now), WorkerStatus::Draining(_)));
        now.is_on_battery = true;
        assert_eq!(policy.status(&now).urgency(), Some(Urgency::Graceful));
        (now.command, now.idle_time) = (Some(AvailabilityCommand::Pause), Some(seconds(120)));
        assert_eq!(policy.status(&now).urgency(), Some(Urgency::Graceful));
        now.idle_time = Some(seconds(119));
        assert_eq!(policy.status(&now).urgency(), Some(Urgency::Yielding));
        for power in [PowerState::Suspending, PowerState::SessionEnding] {
            let status = policy.status(&Conditions { power, ..now });
            assert_eq!(status.urgency(), Some(Urgency::Immediate));
        }
    }

    #[test]
    fn a_full_screen_program_pauses_the_worker_without_input() {
        let queried = Queried { is_desktop_busy: true, ..Queried::default() };
        let now = Conditions { queried, idle_time: Some(seconds(3_600)), ..Conditions::default() };
        assert_eq!(policy(120).status(&now).urgency(), Some(Urgency::Yielding));
    }

    #[test]
    fn a_resume_counts_as_input_only_if_input_pauses_the_worker() {
        for (idle_s, expected) in
            [(15, [true, true, false, false, true]), (0, [true, true, true, true, true])]
        {
            let mut policy = policy(idle_s);
            let may_run = |now_s| {
                policy
                    .status(&Conditions { now: seconds(now_s), ..Conditions::default() })
                    .may_run()
            };
            assert_eq!([500, 509, 30_000, 30_009, 30_015].map(may_run), expected);
        }
    }

    #[test]
    fn heat_and_a_full_disk_recover_with_hysteresis() {
        let mut policy = policy(0);
        let may_run = |celsius| {
            policy.status(&Conditions { celsius: Some(celsius), ..Conditions::default() }).may_run()
        };
        assert_eq!([80, 81, 76, 75, 80].map(may_run), [true, false, false, true, true]);
        let works = |mib: u64| {
            let now = Conditions { free_bytes: Some(mib << 20), ..Conditions::default() };
            policy.status(&now) == WorkerStatus::Working
        };
        assert_eq!([24, 8, 24, 40].map(works), [true, false, false, true]);
    }
}
