//! Installing a shared worker on Windows and macOS. The worker runs in the user's session, because
//! a service needs an administrator and would not see the user's input. The system starts a
//! supervisor at logon, which restarts the worker and keeps its log.

mod paths;
mod runner;
mod supervisor;

pub(super) use matrixai_platform::fs::create_private_dir_all as create_dirs;
pub(super) use paths::InstallPaths;
pub(super) use runner::{Runner, uninstall};
pub(super) use supervisor::supervise;

use super::files::NAME;
use matrixai_platform::{autostart, console};
use matrixai_worker::Config;
use serde_json::Value;
use std::path::Path;

/// A personal computer yields to its owner, spares its battery and its data allowance, and stays
/// awake while sleeping could cost money. A pause for a nudged mouse is shorter than the five
/// minutes after which an offline machine loses its rental.
pub(super) const DEFAULT_SETTINGS: &str = "programs = 'none'\n[rest]\npause_while_used_s = 120\n\
                                           pause_on_battery = true\npause_on_metered = true\n\
                                           keep_awake_s = 7200\n";
const EXPOSURE: &str = "Renters can run models and WASI modules, and see nothing of your files. \
                        This system offers no containers or native programs.";
const AT_LOGON: &str = "The worker runs in the background while you are logged on, and starts \
                        again at every logon.";
const NO_SERVICE: &str = "The worker does not start at logon: it runs in the background until you \
                          log off, and `matrixai share` starts it again.";
const DISABLED: &str = "The worker runs until you log off. It will not start at logon, because it \
                        is disabled among the startup apps: enable it in Task Manager.";
const SLEEP: &str = "Sleeping and switching off cost nothing, unless the computer is rented or a \
                     buyer can still challenge its results, which is usually for one hour after \
                     paid work.";
const KEEPS_AWAKE: &str = " The worker postpones automatic sleep for that time.";
const LOSSES: &str = "If you switch off earlier and a dispute opens, you can lose the pay for that \
                      job and the cost of the dispute. The deposit is lost only if the computer \
                      then stays off for 30 days. A rental that is interrupted for more than five \
                      minutes ends and lowers the machine's reliability.";

/// Returns the sentences that say what renters can do and when the worker runs.
pub(super) fn advice(
    paths: &InstallPaths,
    config: &Config,
    _ready: &Value,
    runner: Runner,
    _no_service: bool,
) -> Vec<String> {
    let startup = match runner {
        Runner::AtLogon if autostart::is_disabled(NAME) => DISABLED,
        Runner::AtLogon => AT_LOGON,
        Runner::Detached => NO_SERVICE,
    };
    let rest = &config.rest;
    let idle = format!("until the computer has been idle for {} seconds", rest.pause_while_used_s);
    let pauses = [
        (rest.pause_on_battery, "on battery power"),
        (rest.pause_on_metered, "on a metered connection"),
        (rest.pause_while_used_s > 0, idle.as_str()),
    ];
    let pauses: Vec<_> =
        pauses.into_iter().filter_map(|(is_set, when)| is_set.then_some(when)).collect();
    let mut lines = vec![EXPOSURE.to_owned(), startup.to_owned()];
    if !pauses.is_empty() {
        lines.push(format!(
            "The worker pauses {}. A paused machine shows as offline and is not benchmarked.",
            pauses.join(", and ")
        ));
    }
    lines.push(format!("{SLEEP}{} {LOSSES}", if rest.keep_awake_s > 0 { KEEPS_AWAKE } else { "" }));
    lines.push(format!(
        "This command shows whether switching off is free:\n  {} worker status --data {}",
        paths.command(),
        argument(&paths.data)
    ));
    lines
}

pub(super) const fn wsl_task() -> Option<String> {
    None
}

/// Formats a path for a suggested command.
pub(super) fn argument(path: &Path) -> String {
    console::quote(&path.to_string_lossy()).into_owned()
}
