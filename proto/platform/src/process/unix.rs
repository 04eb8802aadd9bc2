//! Limits and signals on Linux and macOS.

use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process, setrlimit};
use std::{fs, io, process::Command};

pub(super) fn prepare_helper(_: &mut Command) {}

pub(super) fn open_files_max() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

pub(super) fn limit_self(memory_bytes: u64, cpu_s: Option<u64>) -> io::Result<()> {
    lower_limit(Resource::Core, 0)?;
    if cfg!(target_os = "linux") {
        // A sandbox may forbid the write.
        fs::write("/proc/self/oom_score_adj", "1000").ok();
        lower_limit(Resource::Data, memory_bytes)?;
    }
    cpu_s.map_or(Ok(()), |cpu_s| lower_limit(Resource::Cpu, cpu_s))
}

fn lower_limit(resource: Resource, max: u64) -> io::Result<()> {
    let max = Some(getrlimit(resource).current.map_or(max, |current| current.min(max)));
    Ok(setrlimit(resource, Rlimit { current: max, maximum: max })?)
}

pub(super) fn request_stop(pid: u32) -> io::Result<()> {
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw).ok_or(io::ErrorKind::InvalidInput)?;
    Ok(kill_process(pid, Signal::TERM)?)
}
