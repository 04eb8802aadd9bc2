//! The programs, subsystems and terminal sizes that a client can request for a session.

/// The names of the subsystems: SFTP, the exec protocol, and the job's own command.
pub(crate) const SFTP: &str = "sftp";
pub(crate) const EXEC: &str = "exec@matrixai";
pub(crate) const JOB_COMMAND: &str = "job-command@matrixai";
/// The type of extended data that carries the standard error.
pub(crate) const STANDARD_ERROR: u32 = 1;

/// The program that a client has asked for.
#[derive(Debug)]
pub enum SessionProgram {
    /// An interactive shell.
    Shell,
    /// A command line for the user's shell.
    Command(Vec<u8>),
    /// The SFTP server.
    Sftp,
    /// The server of the exec protocol, which runs commands with time limits for other programs.
    Exec,
    /// The job's own command.
    Job,
}

/// The size of a terminal's window in characters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WindowSize {
    /// The width.
    pub columns: u32,
    /// The height.
    pub rows: u32,
}
