//! Starts an SSH server beside a running task, as a child of the launcher. The server therefore has
//! the task's user, namespaces, limits and seccomp filter, and is killed with the task.

use super::wire::{LAUNCHER_SUBCOMMAND, SshRequest};
use matrixai_ssh::{HostKey, JobCommand, ProcessSettings};
use prost::Message;
use rustix::{
    fs::{MemfdFlags, memfd_create},
    net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType, connect, socket_with},
    process::Pid,
};
use std::{
    ffi::OsString,
    fs::{self, File},
    io::{self, PipeWriter, Read as _, Seek as _, Write as _},
    os::{
        fd::AsFd as _,
        unix::{
            ffi::{OsStrExt as _, OsStringExt as _},
            net::UnixStream,
            process::CommandExt as _,
        },
    },
    process::{Command, Stdio},
    sync::Arc,
};

/// The hidden subcommands that make a process an SSH server, or the server of a subsystem.
pub(crate) const SSH_SUBCOMMAND: &str = "serve-ssh";
pub(crate) const SFTP_SUBCOMMAND: &str = "serve-sftp";
pub(crate) const EXEC_SUBCOMMAND: &str = "serve-exec";

/// The settings of a server, which it reads from its standard input. The task's environment cannot
/// be the server's own, because variables such as `LD_PRELOAD` refer to the image's libraries.
#[derive(Message)]
#[prost(skip_debug)]
struct ServerSetup {
    #[prost(bytes = "vec", tag = "1")]
    host_key_seed: Vec<u8>,
    #[prost(bytes = "vec", repeated, tag = "2")]
    names: Vec<Vec<u8>>,
    #[prost(bytes = "vec", repeated, tag = "3")]
    values: Vec<Vec<u8>>,
    /// The job's command, if a client may start it.
    #[prost(bytes = "vec", repeated, tag = "4")]
    command: Vec<Vec<u8>>,
}

/// Connects to the worker's socket, and starts a server for it with the environment and the
/// directory of `task`. The launcher reaps the server like any orphan.
///
/// With a `status_pipe`, the client may start `task` itself, and its exit status is written there.
pub(super) fn start_server(
    request: SshRequest,
    task: &Command,
    status_pipe: Option<PipeWriter>,
) -> io::Result<Pid> {
    // Nothing here may block, because the launcher must keep supervising the task.
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None)?;
    connect(&socket, &SocketAddrUnix::new(&request.socket)?)?;
    let (names, values) = task
        .get_envs()
        .filter_map(|(name, value)| Some((name.as_bytes().to_vec(), value?.as_bytes().to_vec())))
        .unzip();
    let mut setup = File::from(memfd_create("setup", MemfdFlags::CLOEXEC)?);
    let host_key_seed = request.host_key_seed;
    let command = std::iter::once(task.get_program()).chain(task.get_args());
    let command = command.filter(|_| status_pipe.is_some()).map(|word| word.as_bytes().to_vec());
    let command = command.collect();
    setup.write_all(&ServerSetup { host_key_seed, names, values, command }.encode_to_vec())?;
    setup.rewind()?;
    let words = own_command(LAUNCHER_SUBCOMMAND, SSH_SUBCOMMAND)?;
    Command::new(&words[0])
        .args(&words[1..])
        .env_clear()
        .current_dir(task.get_current_dir().unwrap_or(".".as_ref()))
        .stdin(setup)
        .stdout(socket)
        .stderr(status_pipe.map_or_else(Stdio::null, Stdio::from))
        .process_group(0)
        .spawn()
        .map(|server| Pid::from_child(&server))
}

/// Serves SSH on the socket that is this process's standard output.
///
/// # Errors
/// Fails if no launcher has started this process.
pub(crate) fn run_server() -> io::Result<()> {
    let mut bytes = Vec::new();
    io::stdin().read_to_end(&mut bytes)?;
    let ServerSetup { host_key_seed, names, values, command } =
        ServerSetup::decode(bytes.as_slice()).map_err(io::Error::other)?;
    let host_key = HostKey::from_seed(host_key_seed[..].try_into().map_err(io::Error::other)?);
    let [names, values, command] =
        [names, values, command].map(|texts| texts.into_iter().map(OsString::from_vec));
    let job_command = (command.len() > 0).then(|| Arc::new(JobCommand::new(command.collect())));
    let settings = ProcessSettings {
        environment: names.zip(values).collect(),
        sftp_command: own_command(SSH_SUBCOMMAND, SFTP_SUBCOMMAND)?,
        exec_command: own_command(SSH_SUBCOMMAND, EXEC_SUBCOMMAND)?,
        job_command: job_command.clone(),
    };
    let socket = UnixStream::from(io::stdout().as_fd().try_clone_to_owned()?);
    let served = block_on(async {
        matrixai_ssh::serve(tokio::net::UnixStream::from_std(socket)?, host_key, settings).await
    });
    // The status ends the task, so it is sent only now that the client has all of the output.
    if let Some(status) = job_command.and_then(|command| command.status()) {
        io::stderr().write_all(&[status])?;
    }
    // The standard error may be that pipe, so it must not receive an error message.
    served.map(drop)
}

/// Serves SFTP on this process's standard input and output.
///
/// # Errors
/// Fails if a stream fails or a packet is too long.
pub(crate) fn run_sftp_server() -> io::Result<()> {
    // `io::stdout` would search the binary replies for line ends.
    let output = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    matrixai_ssh::serve_sftp(io::stdin().lock(), output)
}

/// Serves the exec protocol on this process's standard input and output.
///
/// # Errors
/// Fails if a stream fails or a request is malformed.
pub(crate) fn run_exec_server() -> io::Result<()> {
    let input = File::from(io::stdin().as_fd().try_clone_to_owned()?);
    matrixai_ssh::serve_exec(input, File::from(io::stdout().as_fd().try_clone_to_owned()?))
}

pub(super) fn block_on<T>(work: impl Future<Output = T>) -> io::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(work);
    // A name lookup or a read may still be blocked on another thread.
    runtime.shutdown_background();
    Ok(result)
}

/// Returns the command line that starts this program with the subcommand `wanted` instead of `own`.
/// In a container it begins with the host's dynamic loader, which only the kernel's copy of the
/// arguments shows.
pub(super) fn own_command(own: &str, wanted: &str) -> io::Result<Vec<OsString>> {
    let line = fs::read("/proc/self/cmdline")?;
    let before = line.split(|byte| *byte == 0).take_while(|word| *word != own.as_bytes());
    Ok(before.map(|word| OsString::from_vec(word.to_vec())).chain([wanted.into()]).collect())
}
