//! Everything that differs between Linux, macOS and Windows (`docs/decisions/0085-platforms.md`).
//!
//! Each module documents one interface, and its submodules implement it for one system. Other
//! packages have no conditions on the operating system, except on whole modules.

pub mod activity;
pub mod attributes;
#[cfg(not(target_os = "linux"))]
pub mod autostart;
#[cfg(all(test, target_os = "linux"))]
#[path = "autostart/formats.rs"]
mod autostart_formats;
pub mod browser;
pub mod children;
pub mod console;
pub mod cpu;
pub mod daemon;
pub mod dirs;
pub mod fs;
pub mod local_socket;
pub mod locks;
pub mod memory;
pub mod names;
pub mod network;
pub mod openssh;
pub mod power;
pub mod process;
pub mod signals;
pub mod system;

#[cfg(windows)]
mod win32;
