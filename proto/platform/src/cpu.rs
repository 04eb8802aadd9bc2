//! The CPU: its name and load, the time that threads spend on it, and their priority.

#[cfg_attr(target_os = "linux", path = "cpu/linux.rs")]
#[cfg_attr(not(target_os = "linux"), path = "cpu/other.rs")]
mod machine;
#[cfg_attr(unix, path = "cpu/unix.rs")]
#[cfg_attr(windows, path = "cpu/windows.rs")]
mod threads;

use std::{io, time::Duration};

/// The step in which [`thread_time`] advances, or zero where it is exact.
pub const THREAD_TIME_RESOLUTION: Duration =
    if cfg!(windows) { Duration::from_micros(15_625) } else { Duration::ZERO };

/// Returns the CPU's model name, if the system reports one.
#[must_use]
pub fn model_name() -> Option<String> {
    machine::model_name()
}

/// Returns the machine's load average of the last minute. Windows has none.
#[must_use]
pub fn load_average() -> Option<f64> {
    machine::load_average()
}

/// Returns the CPU time of the calling thread. On Windows it advances in steps of 15.6 ms.
#[must_use]
pub fn thread_time() -> Duration {
    threads::thread_time()
}

/// Returns the CPU time of all threads of this process.
#[must_use]
pub fn process_time() -> Duration {
    threads::process_time()
}

/// Lowers the priority of the calling thread for good, by a niceness from 1 to 19.
///
/// On Linux, the threads that it starts inherit the priority. Elsewhere they would not, so the
/// priority of the whole process is lowered.
///
/// # Errors
/// Fails if the system refuses.
pub fn lower_thread_priority(niceness: i32) -> io::Result<()> {
    threads::lower_priority(niceness)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn computing_advances_the_clocks_of_the_thread_and_the_process() {
        let (wall, before) = (std::time::Instant::now(), thread_time());
        while thread_time() < before + Duration::from_millis(40) {
            assert!(wall.elapsed() < Duration::from_secs(60));
        }
        assert!(wall.elapsed() >= Duration::from_millis(20));
        assert!(process_time() >= Duration::from_millis(20));
    }
}
