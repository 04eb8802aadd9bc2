//! Starts the program of an SSH session, with pipes or on a terminal.

use crate::request::SessionProgram;
use crate::{
    accounts::Accounts,
    exec::VARIABLE_PREFIX,
    terminal::{PseudoTerminal, TerminalSettings},
};
use rustix::process::getuid;
use std::{
    ffi::{OsStr, OsString},
    fs, io,
    os::unix::ffi::OsStrExt as _,
    path::Path,
    process::Stdio,
    sync::{Arc, Mutex, PoisonError},
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    process::{Child, Command},
};

/// The shells to try if neither the variable `SHELL` nor `/etc/passwd` names one, and the last
/// resort.
const PREFERRED_SHELLS: [&str; 2] = ["/bin/bash", "/usr/bin/bash"];
const POSIX_SHELL: &str = "/bin/sh";
/// The programs in `/etc/passwd` that are not a user's choice: `useradd` and base images set them
/// for accounts to which nobody is expected to log in.
const PLACEHOLDER_SHELLS: [&str; 4] = ["sh", "ash", "nologin", "false"];
/// The variables by which programs recognise an SSH session. The stream has no addresses of its
/// own.
const CONNECTION_VARIABLES: [(&str, &str); 2] =
    [("SSH_CONNECTION", "127.0.0.1 65535 127.0.0.1 22"), ("SSH_CLIENT", "127.0.0.1 65535 22")];

/// How a server starts programs. They start in the server's own working directory.
pub struct ProcessSettings {
    /// The task's environment. Shells and commands also get the variables that sshd sets.
    pub environment: Vec<(OsString, OsString)>,
    /// The command line of a program that calls [`serve_sftp`](crate::serve_sftp).
    pub sftp_command: Vec<OsString>,
    /// The command line of a program that calls [`serve_exec`](crate::serve_exec).
    pub exec_command: Vec<OsString>,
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
    /// Starts a program with the additional `variables`, on a terminal if `terminal` is given.
    pub(crate) fn start(
        &self,
        program: &SessionProgram,
        variables: &[(String, String)],
        terminal: Option<&TerminalSettings>,
    ) -> io::Result<SessionProcess> {
        let mut command = self.command(program, variables);
        let name = command.as_std().get_program().display().to_string();
        let failed = |error: io::Error| io::Error::new(error.kind(), format!("{name}: {error}"));
        if let Some(settings) = terminal {
            let terminal = PseudoTerminal::open_for(&mut command, settings)?;
            if !matches!(program, SessionProgram::Job) {
                command.env("SSH_TTY", terminal.path()?);
            }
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

    /// Returns a note for an interactive shell whose `~` is not the directory in which it starts.
    pub(crate) fn home_note(&self) -> Option<String> {
        let (start, home) = (std::env::current_dir().ok()?, Path::new(self.variable("HOME")?));
        (fs::canonicalize(home).ok()? != start).then(|| {
            format!(
                "In this task, ~ is {} for the shell, but {} for scp and sftp.\r\n",
                home.display(),
                start.display()
            )
        })
    }

    fn command(&self, program: &SessionProgram, variables: &[(String, String)]) -> Command {
        let (accounts, id) = (Accounts::read(), getuid().as_raw());
        let shell = self.shell(accounts.user(id).map(|user| Path::new(&user.shell)));
        let words: Vec<&OsStr> = match program {
            // A login shell would read `/etc/profile`, which replaces the image's `PATH`.
            SessionProgram::Shell => vec![shell.as_os_str()],
            SessionProgram::Command(line) => {
                vec![shell.as_os_str(), "-c".as_ref(), OsStr::from_bytes(line)]
            }
            SessionProgram::Sftp => self.sftp_command.iter().map(OsString::as_os_str).collect(),
            SessionProgram::Exec => self.exec_command.iter().map(OsString::as_os_str).collect(),
            SessionProgram::Job => self
                .job_command
                .iter()
                .flat_map(|job| &job.words)
                .map(OsString::as_os_str)
                .collect(),
        };
        let mut command = Command::new(words.first().copied().unwrap_or_default());
        command.args(words.iter().skip(1)).env_clear();
        let unnamed = if id == 0 { "root".to_owned() } else { id.to_string() };
        let user = accounts.user_name(id).unwrap_or(&unnamed);
        match program {
            // The SFTP server uses the host's libraries, which variables such as `LD_PRELOAD` of an
            // image would break.
            SessionProgram::Sftp => return command,
            SessionProgram::Exec => {
                let own = ["USER", "LOGNAME"].map(|name| (name.into(), user.into()));
                for (name, value) in own.iter().chain(&self.environment) {
                    let mut prefixed = OsString::from(VARIABLE_PREFIX);
                    prefixed.push(name);
                    command.env(prefixed, value);
                }
                return command;
            }
            SessionProgram::Job => {}
            SessionProgram::Shell | SessionProgram::Command(_) => {
                command.arg0(shell.file_name().unwrap_or_default());
                command.envs([("USER", user), ("LOGNAME", user)]).envs(CONNECTION_VARIABLES);
            }
        }
        command.envs(self.environment.iter().cloned()).env("SHELL", shell);
        command.envs(variables.iter().cloned());
        command
    }

    /// Returns the user's shell. `listed` is the one in `/etc/passwd`.
    fn shell<'a>(&'a self, listed: Option<&'a Path>) -> &'a Path {
        let listed =
            listed.filter(|path| !PLACEHOLDER_SHELLS.iter().any(|name| path.ends_with(name)));
        let chosen = self.variable("SHELL").map(Path::new).into_iter().chain(listed);
        let mut shells = chosen.chain(PREFERRED_SHELLS.map(Path::new));
        shells.find(|path| path.is_file()).unwrap_or(Path::new(POSIX_SHELL))
    }

    fn variable(&self, name: &str) -> Option<&OsStr> {
        self.environment.iter().rfind(|(own, _)| own == name).map(|(_, value)| value.as_os_str())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn settings(name: &str, value: &Path) -> ProcessSettings {
        let environment = vec![(name.into(), value.into())];
        let (sftp_command, exec_command) = (Vec::new(), Vec::new());
        ProcessSettings { environment, sftp_command, exec_command, job_command: None }
    }

    #[test]
    fn the_variable_precedes_passwd_whose_placeholders_are_skipped() {
        let dir = tempfile::tempdir().unwrap();
        let [fish, zsh, nologin, missing] =
            ["fish", "zsh", "nologin", "missing"].map(|name| dir.path().join(name));
        [&fish, &zsh, &nologin].iter().for_each(|path| fs::write(path, "").unwrap());
        assert_eq!(settings("SHELL", &fish).shell(Some(&zsh)), fish);
        let unset = settings("SHELL", &missing);
        assert_eq!(unset.shell(Some(&zsh)), zsh);
        assert_eq!(unset.shell(Some(&nologin)), unset.shell(None));
    }

    #[test]
    fn a_shell_is_told_if_its_home_is_not_its_starting_directory() {
        assert_eq!(settings("HOME", &std::env::current_dir().unwrap()).home_note(), None);
        assert!(settings("HOME", Path::new("/")).home_note().unwrap().contains("~ is / for"));
    }
}
