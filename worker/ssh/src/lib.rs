//! The SSH server that runs beside a task, and the client of `matrixai ssh` and `matrixai port`
//! (`docs/decisions/0046-streams.md`).
//!
//! The server offers terminals, commands, SFTP and forwarded connections to one client, over a
//! stream that its caller has already authorised. It therefore asks for no password or key, and it
//! isolates nothing: it must be started with the rights that its client is meant to have.
//! `tests/openssh` compares its behaviour with that of OpenSSH's `sshd`.

mod accounts;
mod client;
mod error_text;
mod forwarding;
mod home;
mod host_key;
mod process;
mod server;
mod session;
mod sftp;
mod terminal;

pub use client::{SshClient, TerminalRequest};
pub use home::make_working_directory_home;
pub use host_key::HostKey;
pub use process::{JobCommand, ProcessSettings, SessionProgram};
pub use server::serve;
pub use sftp::serve_sftp;
pub use terminal::WindowSize;
