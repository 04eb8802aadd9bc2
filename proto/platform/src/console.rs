//! The user's terminal, the standard streams, and the syntax of the user's shell.

mod output;
#[cfg_attr(unix, path = "console/unix.rs")]
#[cfg_attr(windows, path = "console/windows.rs")]
mod system;

pub use output::{AsyncOutput, OutputFilter};

use std::{
    borrow::Cow,
    fs::File,
    io::{self, IsTerminal as _},
    path::{Path, PathBuf},
};

/// Makes the terminal interpret ANSI escape sequences, which the output of remote programs may
/// contain. A Windows console shows them as text by default.
pub fn enable_escape_sequences() {
    system::enable_escape_sequences();
}

/// Returns a second handle of the standard input, which has no buffer.
///
/// # Errors
/// Fails if the standard input is closed.
pub fn standard_input() -> io::Result<File> {
    system::standard_input()
}

/// Whether `input` is a pipe, a file or the like that has unread data or may still get some. This
/// function reads nothing, and does not block.
pub fn has_input(input: &File) -> bool {
    !input.is_terminal() && system::has_input(input)
}

/// Whether `input` is a regular file. On Windows, `Metadata::is_file` is also true for a pipe.
pub fn is_regular_file(input: &File) -> bool {
    system::is_regular_file(input)
}

/// Whether a read from a pipe would return without blocking.
pub fn is_ready(input: &File) -> bool {
    system::is_ready(input)
}

/// Whether an error means that the other end of a pipe has been closed.
pub fn is_broken_pipe(error: &io::Error) -> bool {
    /// The standard library has no kind for this error of Windows.
    const ERROR_PIPE_NOT_CONNECTED: i32 = 233;
    error.kind() == io::ErrorKind::BrokenPipe
        || cfg!(windows) && error.raw_os_error() == Some(ERROR_PIPE_NOT_CONNECTED)
}

/// Blocks until another read from a non-blocking pipe is worth trying.
pub fn wait_until_ready(input: &File) {
    system::wait_until_ready(input);
}

/// The environment variable that selects the directory of temporary files.
pub const TEMPORARY_DIRECTORY_VARIABLE: &str = system::TEMPORARY_DIRECTORY_VARIABLE;

/// Returns the directories in which a large copy of the standard input may be kept, the best first.
pub fn spool_directories() -> Vec<PathBuf> {
    system::spool_directories()
}

/// The terminal of this process, which is available even if the standard input is redirected.
#[derive(Debug)]
pub struct Terminal(File);

impl Terminal {
    /// Opens the terminal, or returns `None` if the process has none.
    pub fn open() -> Option<Self> {
        system::open_terminal().ok().map(Self)
    }

    /// Turns the echo off, calls `prompt`, and returns the typed line without its line ending.
    ///
    /// # Errors
    /// Fails if the terminal is gone.
    pub fn read_password(&self, prompt: impl FnOnce()) -> io::Result<String> {
        let line = system::read_line_without_echo(&self.0, prompt)?;
        Ok(line.trim_end_matches(['\r', '\n']).to_owned())
    }
}

/// Passes every key, including Ctrl-C, to [`read_input`] until this value is dropped. Keys such as
/// the arrows arrive as the escape sequences of an xterm.
#[derive(Debug)]
pub struct RawMode {
    _former: system::SavedModes,
}

impl RawMode {
    /// Switches the standard input to raw mode, if it is a terminal.
    pub fn enter() -> Self {
        Self { _former: system::enter_raw_mode() }
    }
}

/// Reads from the standard input into a buffer of at least 16 bytes. Unlike `io::stdin`, this
/// function does not take Ctrl-Z for the end of the input while a Windows console is in raw mode.
///
/// # Errors
/// Fails like `Read::read`.
pub fn read_input(buffer: &mut [u8]) -> io::Result<usize> {
    system::read_input(buffer)
}

/// Returns the columns and rows of the terminal's window, or `None` if they are unknown.
pub fn window_size() -> Option<(u16, u16)> {
    system::window_size().filter(|(columns, _)| *columns > 0)
}

/// A listener for changes of [`window_size`].
#[derive(Debug)]
pub struct WindowChanges(system::WindowChanges);

impl WindowChanges {
    /// Starts to listen. It must be called within a Tokio runtime.
    ///
    /// # Errors
    /// Fails if the signal handler cannot be installed.
    pub fn listen() -> io::Result<Self> {
        system::listen_for_window_changes().map(Self)
    }

    /// Waits for the next change, or returns `None` if no further one can be reported.
    pub async fn recv(&mut self) -> Option<()> {
        self.0.recv().await
    }
}

/// Quotes one word of a command that a message suggests to the user.
///
/// On Windows, the result suits both cmd.exe and PowerShell. If no spelling does, because the word
/// contains `$` or a backtick, the result suits PowerShell.
pub fn quote(word: &str) -> Cow<'_, str> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || system::UNQUOTED.contains(&byte);
    if !word.is_empty() && word.bytes().all(is_plain) {
        return word.into();
    }
    system::quote(word).into()
}

/// Works like [`quote`], but puts even a plain path in quotation marks.
pub fn quote_path(path: &Path) -> String {
    // The debug form would double the backslashes of Windows.
    if cfg!(windows) { system::quote(&path.display().to_string()) } else { format!("{path:?}") }
}

/// Returns the command that sets an environment variable in a POSIX shell or in PowerShell.
pub fn set_variable_command(name: &str, value: &str) -> String {
    system::set_variable_command(name, value)
}
