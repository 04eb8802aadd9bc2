//! Opens pages in the user's web browser.

#[cfg_attr(unix, path = "browser/unix.rs")]
#[cfg_attr(windows, path = "browser/windows.rs")]
mod system;

use std::{
    env,
    ffi::OsStr,
    path::Path,
    process::{Command, Stdio},
};

/// Whether a browser on this computer can probably be shown to the user.
pub fn is_available() -> bool {
    let is_set = |name| env::var_os(name).is_some_and(|value| !value.is_empty());
    let has_desktop = cfg!(any(windows, target_os = "macos"))
        || ["BROWSER", "DISPLAY", "WAYLAND_DISPLAY", "WSL_DISTRO_NAME"].into_iter().any(is_set);
    has_desktop && !is_set("SSH_CONNECTION")
}

/// Opens a web address in the program that `BROWSER` names, or else in the default browser. Returns
/// whether one was started.
///
/// Only `http` and `https` are opened. The address may come from a server, and the system would
/// also start a program whose path it was given.
pub fn open_url(url: &str) -> bool {
    let is_web = url.split_once("://").is_some_and(|(scheme, _)| {
        scheme.eq_ignore_ascii_case("http") || scheme.eq_ignore_ascii_case("https")
    });
    is_web
        && (env::var_os("BROWSER").is_some_and(|program| start(&program, url.as_ref()))
            || system::open(url.as_ref()))
}

/// Opens an HTML file in the default browser, and returns whether that was started.
pub fn open_file(file: &Path) -> bool {
    system::open(file.as_os_str())
}

/// Starts a program without waiting for it, and returns whether that succeeded.
fn start(program: &OsStr, argument: &OsStr) -> bool {
    let mut command = Command::new(program);
    command.arg(argument).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    command.spawn().map(|mut child| std::thread::spawn(move || child.wait())).is_ok()
}
