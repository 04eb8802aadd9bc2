//! The console and the standard streams on Windows.
//!
//! The raw mode of crossterm is not used, because it reports keys as events. A remote terminal
//! needs their escape sequences, which the console itself produces in virtual terminal mode.
#![allow(unsafe_code)]

use super::is_broken_pipe;
use crate::win32::checked;
use std::{
    fs::File,
    io::{self, Read as _, Seek as _, Write as _, stderr, stdin, stdout},
    os::windows::io::{AsHandle as _, AsRawHandle},
    path::PathBuf,
    ptr::{null, null_mut},
    time::Duration,
};
use windows_sys::Win32::{
    Storage::FileSystem::{FILE_TYPE, FILE_TYPE_DISK, FILE_TYPE_PIPE, GetFileType},
    System::{
        Console::{
            CONSOLE_MODE, CONSOLE_SCREEN_BUFFER_INFO, DISABLE_NEWLINE_AUTO_RETURN,
            ENABLE_ECHO_INPUT, ENABLE_LINE_INPUT, ENABLE_PROCESSED_INPUT, ENABLE_PROCESSED_OUTPUT,
            ENABLE_VIRTUAL_TERMINAL_INPUT, ENABLE_VIRTUAL_TERMINAL_PROCESSING, GetConsoleMode,
            GetConsoleScreenBufferInfo, ReadConsoleW, SetConsoleMode,
        },
        Pipes::PeekNamedPipe,
    },
};

pub(super) const TEMPORARY_DIRECTORY_VARIABLE: &str = "TMP";
/// The punctuation that both cmd.exe and PowerShell take literally.
pub(super) const UNQUOTED: &[u8] = br"-_./:\=+";
/// The maximum length of a typed line, in UTF-16 code units.
const TYPED_UNITS_MAX: usize = 4_096;
/// The interval at which the window's size is read. The console reports a change only as an input
/// record, which the reader of the keys discards.
const SIZE_POLL_INTERVAL: Duration = Duration::from_millis(200);
const PIPE_POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(super) fn enable_escape_sequences() {
    for stream in [&stdout() as &dyn AsRawHandle, &stderr()] {
        if let Ok(mode) = mode_of(stream) {
            // The legacy console refuses this mode, and then shows the sequences as text.
            set_mode(stream, mode | ENABLE_PROCESSED_OUTPUT | ENABLE_VIRTUAL_TERMINAL_PROCESSING)
                .ok();
        }
    }
}

pub(super) fn standard_input() -> io::Result<File> {
    stdin().as_handle().try_clone_to_owned().map(File::from)
}

pub(super) fn has_input(mut input: &File) -> bool {
    match file_type(input) {
        FILE_TYPE_DISK => input
            .stream_position()
            .is_ok_and(|position| input.metadata().is_ok_and(|of| position < of.len())),
        FILE_TYPE_PIPE => !waiting_bytes(input).is_err_and(|error| is_broken_pipe(&error)),
        // The character devices are the console and `NUL`.
        _ => false,
    }
}

pub(super) fn is_regular_file(input: &File) -> bool {
    file_type(input) == FILE_TYPE_DISK
}

pub(super) fn is_ready(input: &File) -> bool {
    waiting_bytes(input).map_or_else(|error| is_broken_pipe(&error), |bytes| bytes > 0)
}

/// An anonymous pipe cannot be waited for.
pub(super) fn wait_until_ready(_: &File) {
    std::thread::sleep(PIPE_POLL_INTERVAL);
}

pub(super) fn spool_directories() -> Vec<PathBuf> {
    vec![std::env::temp_dir()]
}

/// Changing the console's mode needs write access.
pub(super) fn open_terminal() -> io::Result<File> {
    File::options().read(true).write(true).open("CONIN$")
}

pub(super) fn read_line_without_echo(terminal: &File, prompt: impl FnOnce()) -> io::Result<String> {
    let before = mode_of(terminal)?;
    set_mode(terminal, (before | ENABLE_LINE_INPUT | ENABLE_PROCESSED_INPUT) & !ENABLE_ECHO_INPUT)?;
    prompt();
    let line = read_console(terminal, TYPED_UNITS_MAX);
    set_mode(terminal, before)?;
    // The console does not echo the Enter key either.
    writeln!(stderr()).ok();
    // Ctrl-C ends the read at once, and the process a moment later.
    line.and_then(|line| match line.is_empty() {
        true => Err(io::ErrorKind::Interrupted.into()),
        false => Ok(line),
    })
}

/// The former modes of the console's input and output, which are restored when this value is dropped.
#[derive(Debug)]
pub(super) struct SavedModes {
    input: Option<CONSOLE_MODE>,
    output: Option<CONSOLE_MODE>,
}

pub(super) fn enter_raw_mode() -> SavedModes {
    let input = mode_of(&stdin()).ok();
    let output = input.and_then(|_| mode_of(&stdout()).ok());
    if let Some(mode) = input {
        let raw = mode & !(ENABLE_LINE_INPUT | ENABLE_ECHO_INPUT | ENABLE_PROCESSED_INPUT);
        set_mode(&stdin(), raw | ENABLE_VIRTUAL_TERMINAL_INPUT)
            .or_else(|_| set_mode(&stdin(), raw))
            .ok();
    }
    if let Some(mode) = output {
        // Full-screen programs use a bare line feed to move the cursor down.
        set_mode(&stdout(), mode | DISABLE_NEWLINE_AUTO_RETURN).ok();
    }
    SavedModes { input, output }
}

impl Drop for SavedModes {
    fn drop(&mut self) {
        // Restoring fails only if the console is gone.
        if let Some(mode) = self.input {
            set_mode(&stdin(), mode).ok();
        }
        if let Some(mode) = self.output {
            set_mode(&stdout(), mode).ok();
        }
    }
}

pub(super) fn read_input(buffer: &mut [u8]) -> io::Result<usize> {
    if !mode_of(&stdin()).is_ok_and(|mode| mode & ENABLE_LINE_INPUT == 0) {
        return stdin().read(buffer);
    }
    // A code unit takes at most three bytes in UTF-8.
    let keys = read_console(&stdin(), (buffer.len() / 3 - 1).min(TYPED_UNITS_MAX))?;
    buffer[..keys.len()].copy_from_slice(keys.as_bytes());
    Ok(keys.len())
}

pub(super) fn window_size() -> Option<(u16, u16)> {
    let screen = File::options().read(true).write(true).open("CONOUT$").ok()?;
    let mut info = CONSOLE_SCREEN_BUFFER_INFO::default();
    // SAFETY: The handle is open, and `info` is valid for writing.
    checked(unsafe { GetConsoleScreenBufferInfo(screen.as_raw_handle(), &raw mut info) }).ok()?;
    let window = info.srWindow;
    let (columns, rows) = (window.Right - window.Left + 1, window.Bottom - window.Top + 1);
    Some((columns.try_into().ok()?, rows.try_into().ok()?))
}

/// The size that was reported last.
#[derive(Debug)]
pub(super) struct WindowChanges(Option<(u16, u16)>);

pub(super) fn listen_for_window_changes() -> io::Result<WindowChanges> {
    Ok(WindowChanges(window_size()))
}

impl WindowChanges {
    pub(super) async fn recv(&mut self) -> Option<()> {
        loop {
            tokio::time::sleep(SIZE_POLL_INTERVAL).await;
            let size = window_size();
            if std::mem::replace(&mut self.0, size) != size {
                return Some(());
            }
        }
    }
}

pub(super) fn quote(word: &str) -> String {
    if word.contains(['$', '`']) {
        return powershell_literal(word);
    }
    // A quotation mark is doubled, because neither shell accepts a backslash as its escape. The backslashes
    // before it are doubled too, as the C runtime's parser of command lines requires.
    let (mut quoted, mut backslashes) = (String::from('"'), 0);
    for character in word.chars() {
        if character == '"' {
            quoted.push_str(&"\\".repeat(backslashes));
            quoted.push('"');
        }
        backslashes = if character == '\\' { backslashes + 1 } else { 0 };
        quoted.push(character);
    }
    quoted + &"\\".repeat(backslashes) + "\""
}

pub(super) fn set_variable_command(name: &str, value: &str) -> String {
    format!("$env:{name}={}", powershell_literal(value))
}

fn powershell_literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

/// Reads at most `units` code units, and one more if that completes a surrogate pair.
fn read_console(console: &dyn AsRawHandle, units: usize) -> io::Result<String> {
    let read = |units: usize| -> io::Result<Vec<u16>> {
        let (mut buffer, mut count) = (vec![0_u16; units], 0);
        let (handle, start) = (console.as_raw_handle(), buffer.as_mut_ptr().cast());
        // SAFETY: The buffer has room for `units` code units, and `count` is valid for writing.
        checked(unsafe { ReadConsoleW(handle, start, units as u32, &raw mut count, null()) })?;
        buffer.truncate(count as usize);
        Ok(buffer)
    };
    let mut text = read(units)?;
    if matches!(text.last(), Some(0xd800..0xdc00)) {
        text.extend(read(1)?);
    }
    Ok(String::from_utf16_lossy(&text))
}

fn file_type(file: &File) -> FILE_TYPE {
    // SAFETY: The handle is open.
    unsafe { GetFileType(file.as_raw_handle()) }
}

/// Returns the number of unread bytes in a pipe.
fn waiting_bytes(pipe: &File) -> io::Result<u32> {
    let (handle, mut bytes) = (pipe.as_raw_handle(), 0);
    // SAFETY: The handle is open, and the only pointer that is not null is valid for writing.
    checked(unsafe {
        PeekNamedPipe(handle, null_mut(), 0, null_mut(), &raw mut bytes, null_mut())
    })?;
    Ok(bytes)
}

fn mode_of(console: &dyn AsRawHandle) -> io::Result<CONSOLE_MODE> {
    let mut mode = 0;
    // SAFETY: `mode` is valid for writing, and the call fails for a handle that is not a console's.
    checked(unsafe { GetConsoleMode(console.as_raw_handle(), &raw mut mode) }).map(|()| mode)
}

fn set_mode(console: &dyn AsRawHandle, mode: CONSOLE_MODE) -> io::Result<()> {
    // SAFETY: The call takes no pointer, and fails for a handle that is not a console's.
    checked(unsafe { SetConsoleMode(console.as_raw_handle(), mode) })
}

#[cfg(test)]
mod tests {
    use crate::console::quote;

    #[test]
    fn a_word_is_quoted_for_both_shells_if_possible() {
        assert_eq!(quote(r"C:\data\x.csv"), r"C:\data\x.csv");
        assert_eq!(quote(r"C:\my data\"), r#""C:\my data\\""#);
        assert_eq!(quote(r#"pool == "lab""#), r#""pool == ""lab""""#);
        assert_eq!(quote("it's $5"), "'it''s $5'");
    }
}
