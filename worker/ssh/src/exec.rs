//! The server of the subsystem `exec@matrixai`, through which programs such as the Python package
//! run commands and transfer files (`docs/decisions/0046-streams.md`).
//!
//! SSH's own `exec` request has no time limit, and leaves its command running when the client is
//! gone. SFTP cannot act as another user, and merges distinct errors. This server has a process of
//! its own, and handles one request at a time.
//!
//! A message is a list of byte strings (see [`message`]), in which numbers are decimal. The server
//! starts by sending `ready` and its version. An empty `user` or `directory` means the task's own,
//! and an empty `time_limit_ms` means no limit.
//!
//! | request | reply |
//! |---|---|
//! | `run user directory time_limit_ms output_limit input count word… name value…` | `exited` or `timed_out`, then `status stdout stderr truncated last` |
//! | `read user path limit` | `done data`, or `too_large` |
//! | `write user path data` | `done` |
//!
//! `count` is the number of words. `truncated` and `last` are 0 or 1, and no request may follow a
//! reply in which `last` is 1. Any request can also get the reply `os_error errno text path` or
//! `unsupported_user text`. If the server's input ends during a command, the command is killed.

mod command;
mod descendants;
mod failure;
mod message;
mod user;

use command::{End, RunningCommand};
use failure::{Failure, blame};
use message::{DATA_BYTES_MAX, Fields, Message};
use rustix::{fs::OFlags, process};
use std::{
    ffi::{OsStr, OsString},
    fs::{self, File},
    io::{self, Read as _, Write as _},
    os::{
        fd::AsFd as _,
        unix::{ffi::OsStrExt as _, fs::OpenOptionsExt as _},
    },
    path::Path,
    process::Command,
    time::Duration,
};
use user::Identity;

const PROTOCOL_VERSION: &str = "1";
/// The prefix under which the server gets the task's environment. Variables such as `LD_PRELOAD`
/// refer to the image's libraries, and must not apply to the server itself.
pub(crate) const VARIABLE_PREFIX: &str = "TASK_";

/// Serves requests until the input ends, or until a command has left processes behind and those
/// have exited. The calling process must have no other children. `input` must be unbuffered, because
/// the server polls it while a command runs.
///
/// # Errors
/// Fails if a stream fails, or if a request is malformed or too large.
pub fn serve_exec(mut input: File, mut output: File) -> io::Result<()> {
    // Orphans become children of this process, so a command cannot escape its time limit by forking.
    process::set_child_subreaper(Some(process::getpid()))?;
    message::write(&mut output, &[b"ready".into(), PROTOCOL_VERSION.into()])?;
    while let Some(mut request) = message::read(&mut input)? {
        let (kind, user) = (request.bytes()?, request.text()?);
        let reply = match kind.as_slice() {
            b"read" => {
                let (path, limit) = (request.text()?, request.size()?);
                Identity::find(&user).and_then(|user| user.run(|| read_file(&path, limit)))
            }
            b"write" => {
                let (path, data) = (request.text()?, request.bytes()?);
                Identity::find(&user).and_then(|user| user.run(|| write_file(&path, &data)))
            }
            b"run" => {
                let request = RunRequest::decode(request)?;
                let time_limit = request.time_limit;
                match request.start(&user) {
                    Ok(mut command) => {
                        let end = command.wait(input.as_fd(), time_limit)?;
                        // Later commands need a new server, which can tell their processes from these.
                        let is_last = command.has_leftovers();
                        let sent = message::write(&mut output, &command.reply(end, is_last));
                        if is_last || end == End::Abandoned {
                            return command.outlive_leftovers();
                        }
                        sent?;
                        continue;
                    }
                    Err(failure) => Err(failure),
                }
            }
            _ => return Err(message::malformed()),
        };
        message::write(&mut output, &reply.unwrap_or_else(Failure::reply))?;
    }
    Ok(())
}

struct RunRequest {
    directory: OsString,
    time_limit: Option<Duration>,
    output_limit: usize,
    input: Vec<u8>,
    program: OsString,
    arguments: Vec<OsString>,
    variables: Vec<(OsString, OsString)>,
}

impl RunRequest {
    fn decode(mut fields: Fields) -> io::Result<Self> {
        let (directory, time_limit_ms) = (fields.text()?, fields.optional_number()?);
        let (output_limit, input, count) = (fields.size()?, fields.bytes()?, fields.size()?);
        let program = fields.text()?;
        let arguments = (1..count).map(|_| fields.text()).collect::<io::Result<_>>()?;
        let mut variables = Vec::new();
        while !fields.is_empty() {
            variables.push((fields.text()?, fields.text()?));
        }
        let time_limit = time_limit_ms.map(Duration::from_millis);
        Ok(Self { directory, time_limit, output_limit, input, program, arguments, variables })
    }

    fn start(self, user: &OsStr) -> Result<RunningCommand, Failure> {
        let Self { directory, output_limit, input, program, arguments, variables, .. } = self;
        let user = Identity::find(user)?;
        let inherited = std::env::vars_os().filter_map(|(name, value)| {
            let name = name.as_bytes().strip_prefix(VARIABLE_PREFIX.as_bytes())?;
            Some((OsStr::from_bytes(name).to_owned(), value))
        });
        let mut command = Command::new(&program);
        command.args(arguments).env_clear().envs(inherited).envs(user.variables()).envs(variables);
        user.run(|| {
            if !directory.is_empty() {
                // Starting the program would give the same errors, without saying which path is meant.
                fs::metadata(Path::new(&directory).join(".")).map_err(blame(&directory))?;
                command.current_dir(&directory);
            }
            RunningCommand::start(command, input, output_limit).map_err(blame(&program))
        })
    }
}

/// Returns options with which a named pipe or a terminal cannot block the server.
fn open_options() -> fs::OpenOptions {
    let mut options = File::options();
    options.custom_flags((OFlags::NONBLOCK | OFlags::NOCTTY).bits().cast_signed());
    options
}

fn read_file(path: &OsStr, limit: usize) -> Result<Message, Failure> {
    let file = open_options().read(true).open(path).map_err(blame(path))?;
    let (limit, mut data) = (limit.min(DATA_BYTES_MAX) as u64, Vec::new());
    if file.metadata().is_ok_and(|found| found.is_file() && found.len() > limit) {
        return Err(Failure::TooLarge);
    }
    // A device or a growing file is longer than its size says.
    let length = file.take(limit + 1).read_to_end(&mut data).map_err(blame(path))?;
    if length as u64 > limit { Err(Failure::TooLarge) } else { Ok(vec![b"done".into(), data]) }
}

/// Writes a file in place, so that its permissions apply and its links stay, and creates its
/// directory if that is missing.
fn write_file(path: &OsStr, data: &[u8]) -> Result<Message, Failure> {
    let open = || open_options().write(true).create(true).truncate(true).open(path);
    let file = open().or_else(|error| match Path::new(path).parent() {
        Some(parent) if error.kind() == io::ErrorKind::NotFound => {
            fs::create_dir_all(parent).and_then(|()| open())
        }
        _ => Err(error),
    });
    file.and_then(|mut file| file.write_all(data)).map_err(blame(path))?;
    Ok(vec![b"done".into()])
}
