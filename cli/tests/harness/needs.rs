//! Tests that this machine cannot run are reported as skipped. The checks use no code of the
//! product, so a bug in it cannot skip a test.

use std::{env, fs::OpenOptions, io::Write as _, process::Command};

/// Reports that a test cannot run on this machine. `.ci/report.py` looks for the line.
pub fn skip(reason: &str) {
    // This avoids `eprintln!`, whose output the test harness hides when a test passes.
    std::io::stderr().write_all(format!("SKIPPED: {reason}\n").as_bytes()).unwrap();
}

/// Returns true, and reports the test as skipped, if containers cannot run here or one of the given
/// programs is missing.
pub fn lacks_containers(programs: &[&str]) -> bool {
    let folders = env::var("PATH").unwrap_or_default() + ":/usr/sbin:/sbin";
    let is_missing =
        |name: &&&str| !env::split_paths(&folders).any(|directory| directory.join(name).exists());
    if let Some(name) = ["crun", "busybox"].iter().chain(programs).find(is_missing) {
        skip(&format!("{name} is not installed"));
        return true;
    }
    let namespaces =
        ["--map-root-user", "--mount", "--net", "--pid", "--fork", "--mount-proc", "true"];
    let lacks = !Command::new("unshare")
        .args(namespaces)
        .output()
        .is_ok_and(|tried| tried.status.success());
    if lacks {
        skip("this machine does not allow the namespaces of a container");
    }
    lacks
}

/// Returns true, and reports the test as skipped, if containers with networking cannot run here.
pub fn lacks_container_network() -> bool {
    if let Err(error) = OpenOptions::new().read(true).write(true).open("/dev/net/tun") {
        skip(&format!("containers have no network without /dev/net/tun: {error}"));
        return true;
    }
    lacks_containers(&["pasta", "nft"])
}
