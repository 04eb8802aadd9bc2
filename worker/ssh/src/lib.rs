//! The SSH server that runs beside a task, and the client of `matrixai ssh` and `matrixai port`
//! (`docs/decisions/0046-streams.md`).
//!
//! The server offers terminals, commands, SFTP and forwarded connections to one client, over a
//! stream that its caller has already authorised. It therefore asks for no password or key, and it
//! isolates nothing: it must be started with the rights that its client is meant to have.
//! `tests/openssh` compares its behaviour with that of OpenSSH's `sshd`.

#[cfg(target_os = "linux")]
mod accounts;
mod client;
#[cfg(target_os = "linux")]
mod error_text;
#[cfg(target_os = "linux")]
mod exec;
#[cfg(target_os = "linux")]
mod forwarding;
#[cfg(target_os = "linux")]
mod home;
mod host_key;
#[cfg(target_os = "linux")]
mod process;
mod request;
#[cfg(target_os = "linux")]
mod server;
#[cfg(target_os = "linux")]
mod session;
#[cfg(target_os = "linux")]
mod sftp;
#[cfg(target_os = "linux")]
mod terminal;

pub use client::{SshClient, TerminalRequest};
#[cfg(target_os = "linux")]
pub use exec::serve_exec;
#[cfg(target_os = "linux")]
pub use home::make_working_directory_home;
pub use host_key::HostKey;
#[cfg(target_os = "linux")]
pub use process::{JobCommand, ProcessSettings};
pub use request::{SessionProgram, WindowSize};
#[cfg(target_os = "linux")]
pub use server::serve;
#[cfg(target_os = "linux")]
pub use sftp::serve_sftp;
