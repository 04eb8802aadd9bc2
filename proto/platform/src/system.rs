//! The operating system's name and version.

#[cfg_attr(target_os = "linux", path = "system/linux.rs")]
#[cfg_attr(not(target_os = "linux"), path = "system/other.rs")]
mod implementation;

/// Returns a description such as "Debian 13, kernel 6.18.44" or "Windows 11 Pro, kernel 26100".
#[must_use]
pub fn name() -> String {
    let (name, kernel) = implementation::name_and_kernel();
    let name = name.unwrap_or_else(|| std::env::consts::OS.to_owned());
    match kernel.as_deref().map(str::trim) {
        None | Some("") => name,
        Some(kernel) => format!("{name}, kernel {kernel}"),
    }
}
