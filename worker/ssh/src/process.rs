//! Starts the program of an SSH session, with pipes or on a terminal.

use crate::terminal::{PseudoTerminal, WindowSize};
use std::{
    ffi::{OsStr, OsString},
    io,
    os::unix::ffi::OsStrExt as _,
    path::Path,
    process::Stdio,
    sync::{Arc, Mutex, PoisonError},
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    process::{Child, Command},
};

/// The shell that runs commands, as in `system(3)`.
const COMMAND_SHELL: &str = "/bin/sh";
/// The interactive shells to try after the one in the variable `SHELL`.
const INTERACTIVE_SHELLS: [&str; 2] = ["/bin/bash", "/usr/bin/bash"];

/// How a server starts programs. They start in the server's own working directory.
pub struct ProcessSettings {
    /// The complete environment of shells and commands.
    pub environment: Vec<(OsString, OsString)>,
    /// The command line of a program that calls [`serve_sftp`](crate::serve_sftp).
    pub sftp_command: Vec<OsString>,
    /// The job's own command, if a client may start it.
    pub job_command: Option<Arc<JobCommand>>,
}

/// The command of an interactive job, which a client starts and the server's caller waits for.
#[derive(Debug)]
pub struct JobCommand {
    words: Vec<OsString>,
    status: Mutex<Option<u8>>,
}

impl JobCommand {
    /// Creates a command from its program and arguments.
    pub const fn new(words: Vec<OsString>) -> Self {
        Self { words, status: Mutex::new(None) }
    }

    /// Returns the command's exit status, or `None` if no client has started it. A command that is
    /// still running has the status of a hang-up.
    pub fn status(&self) -> Option<u8> {
        *self.status.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn set_status(&self, status: u32) {
        let status = Some(status.try_into().unwrap_or(u8::MAX));
        *self.status.lock().unwrap_or_else(PoisonError::into_inner) = status;
    }
}

impl std::fmt::Debug for ProcessSettings {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // The environment may hold secrets.
        f.debug_struct("ProcessSettings").finish_non_exhaustive()
    }
}

/// The program that a client has asked for.
#[derive(Debug)]
pub enum SessionProgram {
    /// An interactive shell.
    Shell,
    /// A command line for `/bin/sh -c`.
    Command(Vec<u8>),
    /// The SFTP server.
    Sftp,
    /// The [`JobCommand`].
    Job,
}

/// A running program and its standard streams.
pub(crate) struct SessionProcess {
    pub(crate) child: Child,
    pub(crate) input: Box<dyn AsyncWrite + Send + Unpin>,
    pub(crate) output: Box<dyn AsyncRead + Send + Unpin>,
    /// The standard error, which is empty on a terminal.
    pub(crate) errors: Box<dyn AsyncRead + Send + Unpin>,
    pub(crate) terminal: Option<PseudoTerminal>,
}

impl ProcessSettings {
    /// Starts a program with the additional `variables`, on a terminal if `size` is given.
    pub(crate) fn start(
        &self,
        program: &SessionProgram,
        variables: &[(String, String)],
        size: Option<WindowSize>,
    ) -> io::Result<SessionProcess> {
        let mut command = self.command(program, variables);
        let name = command.as_std().get_program().display().to_string();
        let failed = |error: io::Error| io::Error::new(error.kind(), format!("{name}: {error}"));
        if let Some(size) = size {
            let terminal = PseudoTerminal::open_for(&mut command, size)?;
            let (input, output) = terminal.streams()?;
            return Ok(SessionProcess {
                child: command.spawn().map_err(failed)?,
                input: Box::new(input),
                output: Box::new(output),
                errors: Box::new(tokio::io::empty()),
                terminal: Some(terminal),
            });
        }
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.process_group(0).spawn().map_err(failed)?;
        Ok(SessionProcess {
            input: Box::new(child.stdin.take().expect("the input is piped")),
            output: Box::new(child.stdout.take().expect("the output is piped")),
            errors: Box::new(child.stderr.take().expect("the errors are piped")),
            child,
            terminal: None,
        })
    }

    fn command(&self, program: &SessionProgram, variables: &[(String, String)]) -> Command {
        let words: Vec<&OsStr> = match program {
            // A login shell would read `/etc/profile`, which replaces the image's `PATH`.
            SessionProgram::Shell => vec![self.interactive_shell()],
            SessionProgram::Command(line) => {
                vec![COMMAND_SHELL.as_ref(), "-c".as_ref(), OsStr::from_bytes(line)]
            }
            SessionProgram::Sftp => self.sftp_command.iter().map(OsString::as_os_str).collect(),
            SessionProgram::Job => self
                .job_command
                .iter()
                .flat_map(|job| &job.words)
                .map(OsString::as_os_str)
                .collect(),
        };
        let mut command = Command::new(words.first().copied().unwrap_or_default());
        command.args(words.iter().skip(1)).env_clear();
        // The SFTP server uses the host's libraries, which variables such as `LD_PRELOAD` of an
        // image would break.
        if !matches!(program, SessionProgram::Sftp) {
            command
                .env("SHELL", self.interactive_shell())
                .envs(self.environment.iter().cloned())
                .envs(variables.iter().cloned());
        }
        command
    }

    fn interactive_shell(&self) -> &OsStr {
        let chosen = self.environment.iter().filter(|(name, _)| name == "SHELL");
        let mut shells =
            chosen.map(|(_, path)| path.as_os_str()).chain(INTERACTIVE_SHELLS.map(OsStr::new));
        shells.find(|path| Path::new(path).is_file()).unwrap_or(COMMAND_SHELL.as_ref())
    }
}
