//! Tests that this machine cannot run are reported as skipped. The checks use no code of the
//! product, so a bug in it cannot skip a test.

use std::{env, fs::OpenOptions, io::Write as _, path::PathBuf, process::Command};

/// Reports that a test cannot run on this machine. `.ci/report.py` looks for the line.
pub fn skip(reason: &str) {
    // This avoids `eprintln!`, whose output the test harness hides when a test passes.
    std::io::stderr().write_all(format!("SKIPPED: {reason}\n").as_bytes()).unwrap();
}

/// Returns the path of a program, or reports the test as skipped if it is not installed.
pub fn program(name: &str) -> Option<PathBuf> {
    let folders = env::var("PATH").unwrap_or_default() + ":/usr/sbin:/sbin";
    let mut paths = env::split_paths(&folders).map(|directory| directory.join(name));
    let found = paths.find(|path| path.exists());
    if found.is_none() {
        skip(&format!("{name} is not installed"));
    }
    found
}

/// Returns the path of the local chain, which `deploy/chain/build.sh` installs, or reports the test as skipped.
pub fn local_chain() -> Option<PathBuf> {
    const NAME: &str = "matrixai-local-chain";
    let installed = env::home_dir().map(|home| home.join(".cache/matrixai-ci/bin").join(NAME));
    installed.filter(|path| path.exists()).or_else(|| program(NAME))
}

/// Returns true, and reports the test as skipped, if containers cannot run here or one of the given
/// programs is missing.
pub fn lacks_containers(programs: &[&str]) -> bool {
    if ["crun", "busybox"].iter().chain(programs).any(|name| program(name).is_none()) {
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
