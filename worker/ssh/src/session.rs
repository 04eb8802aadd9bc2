//! Serves one session channel: a shell, a command or SFTP (RFC 4254, section 6).

use crate::{
    process::{ProcessSettings, SessionProcess},
    request::{EXEC, JOB_COMMAND, SFTP, STANDARD_ERROR, SessionProgram, WindowSize},
    terminal::{PseudoTerminal, TerminalSettings},
};
use russh::{
    Channel, ChannelMsg, ChannelReadHalf, ChannelWriteHalf, Sig,
    server::{Handle, Msg},
};
use rustix::process::{Pid, Signal, kill_process_group};
use std::{
    io, mem::discriminant, os::unix::process::ExitStatusExt as _, process::ExitStatus, sync::Arc,
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader, copy_buf},
    process::Child,
    time::timeout,
};

/// The size of one read from a program, which is that of a pipe's buffer.
pub(crate) const READ_BYTES: usize = 64 << 10;
/// The maximum number of environment variables that a client may set.
const VARIABLES_MAX: usize = 256;
/// The exit statuses that shells use for a program that was not started or was killed.
const NOT_STARTED: i32 = 127;
const SIGNALLED: i32 = 128;
const HUNG_UP: u32 = 129;
/// A terminal is drained after its program has exited, until it is quiet for this long or has been
/// read this often. Background programs may keep it open, so its end cannot be awaited.
const DRAIN_QUIET: Duration = Duration::from_millis(50);
const DRAIN_READS_MAX: usize = 64;
/// The signals that the protocol names (RFC 4254, section 6.10). The library has no name for USR2.
const SIGNALS: [(Sig, Signal); 12] = [
    (Sig::ABRT, Signal::ABORT),
    (Sig::ALRM, Signal::ALARM),
    (Sig::FPE, Signal::FPE),
    (Sig::HUP, Signal::HUP),
    (Sig::ILL, Signal::ILL),
    (Sig::INT, Signal::INT),
    (Sig::KILL, Signal::KILL),
    (Sig::PIPE, Signal::PIPE),
    (Sig::QUIT, Signal::QUIT),
    (Sig::SEGV, Signal::SEGV),
    (Sig::TERM, Signal::TERM),
    (Sig::USR1, Signal::USR1),
];
/// The name that OpenSSH gives to every other signal.
const OTHER_SIGNAL: &str = "SIG@openssh.com";

/// Serves a channel until its program has ended or the client has closed it.
///
/// A signal that kills the program is reported through `signals_to`. Without that handle, it is
/// reported as the exit status that a shell would give.
pub(crate) async fn serve(
    channel: Channel<Msg>,
    settings: Arc<ProcessSettings>,
    signals_to: Option<Handle>,
) {
    let (mut requests, replies) = channel.split();
    // Sending fails only if the client is gone.
    if let Some(status) = start_and_run(&settings, &mut requests, &replies).await {
        if let Some((client, number)) = signals_to.zip(status.signal()) {
            let known = SIGNALS.into_iter().find(|(_, signal)| signal.as_raw() == number);
            let name = known.map_or_else(|| Sig::Custom(OTHER_SIGNAL.to_owned()), |known| known.0);
            let (id, dumped) = (replies.id(), status.core_dumped());
            client.exit_signal_request(id, name, dumped, String::new(), String::new()).await.ok();
        } else {
            replies.exit_status(status_code(status)).await.ok();
        }
        replies.eof().await.ok();
    }
    replies.close().await.ok();
}

/// Runs the program that the client asks for, and returns its status unless the client leaves
/// first.
async fn start_and_run(
    settings: &ProcessSettings,
    requests: &mut ChannelReadHalf,
    replies: &ChannelWriteHalf<Msg>,
) -> Option<ExitStatus> {
    let (program, variables, terminal) = read_request(requests).await?;
    let job = settings.job_command.iter().find(|_| matches!(program, SessionProgram::Job));
    job.inspect(|job| job.set_status(HUNG_UP));
    let is_interactive = matches!(program, SessionProgram::Shell) && terminal.is_some();
    if is_interactive && let Some(note) = settings.home_note() {
        replies.extended_data_bytes(STANDARD_ERROR, note).await.ok()?;
    }
    let status = match settings.start(&program, &variables, terminal.as_ref()) {
        Ok(process) => run(process, requests, replies).await?,
        Err(error) => {
            let text = format!("matrixai: cannot start {error}\r\n");
            replies.extended_data_bytes(STANDARD_ERROR, text).await.ok()?;
            // The exit code is the second byte of a wait status.
            ExitStatus::from_raw(NOT_STARTED << 8)
        }
    };
    job.inspect(|job| job.set_status(status_code(status)));
    Some(status)
}

/// Collects the client's requests until it names a program, and returns that with its variables and
/// its terminal. Returns `None` if the channel closes first.
async fn read_request(
    requests: &mut ChannelReadHalf,
) -> Option<(SessionProgram, Vec<(String, String)>, Option<TerminalSettings>)> {
    let (mut variables, mut terminal) = (Vec::new(), None);
    let program = loop {
        match requests.wait().await? {
            ChannelMsg::RequestPty { term, col_width, row_height, terminal_modes, .. }
                if terminal.is_none() =>
            {
                variables.extend((!term.is_empty()).then(|| ("TERM".to_owned(), term)));
                let size = WindowSize { columns: col_width, rows: row_height };
                terminal = Some(TerminalSettings { size, modes: terminal_modes });
            }
            ChannelMsg::SetEnv { variable_name, variable_value, .. }
                if variables.len() < VARIABLES_MAX =>
            {
                variables.push((variable_name, variable_value));
            }
            ChannelMsg::RequestShell { .. } => break SessionProgram::Shell,
            ChannelMsg::Exec { command, .. } => break SessionProgram::Command(command),
            ChannelMsg::RequestSubsystem { name, .. } if name == SFTP => {
                break SessionProgram::Sftp;
            }
            ChannelMsg::RequestSubsystem { name, .. } if name == EXEC => {
                break SessionProgram::Exec;
            }
            ChannelMsg::RequestSubsystem { name, .. } if name == JOB_COMMAND => {
                break SessionProgram::Job;
            }
            ChannelMsg::Close => return None,
            _ => {}
        }
    };
    Some((program, variables, terminal))
}

/// Connects a program to its channel, and returns its exit status unless the client leaves first.
async fn run(
    SessionProcess { mut child, input, output, errors, terminal }: SessionProcess,
    requests: &mut ChannelReadHalf,
    replies: &ChannelWriteHalf<Msg>,
) -> Option<ExitStatus> {
    let group = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
    let (mut to_output, mut to_errors) =
        (Box::pin(replies.make_writer()), Box::pin(replies.make_writer_ext(Some(STANDARD_ERROR))));
    let finished = async {
        if terminal.is_some() {
            copy_terminal(output, &mut to_output, &mut child).await?;
        } else {
            let [mut output, mut errors] =
                [output, errors].map(|from| BufReader::with_capacity(READ_BYTES, from));
            tokio::try_join!(
                copy_buf(&mut output, &mut to_output),
                copy_buf(&mut errors, &mut to_errors)
            )?;
        }
        child.wait().await
    };
    tokio::select! {
        status = finished => status.ok(),
        () = handle_requests(requests, input, terminal.as_ref(), group) => None,
    }
}

/// Passes the client's input, window sizes and signals on, until it closes the channel.
async fn handle_requests(
    requests: &mut ChannelReadHalf,
    input: impl AsyncWrite + Unpin,
    terminal: Option<&PseudoTerminal>,
    group: Option<Pid>,
) {
    let mut input = Some(input);
    while let Some(request) = requests.wait().await {
        match request {
            ChannelMsg::Data { data } => {
                if let Some(to) = &mut input
                    && to.write_all(&data).await.is_err()
                {
                    input = None;
                }
            }
            ChannelMsg::Eof => input = None,
            ChannelMsg::WindowChange { col_width: columns, row_height: rows, .. } => {
                terminal.iter().for_each(|terminal| terminal.resize(WindowSize { columns, rows }));
            }
            ChannelMsg::Signal { signal } => {
                if let Some((group, signal)) = group.zip(local_signal(&signal)) {
                    kill_process_group(group, signal).ok();
                }
            }
            ChannelMsg::Close => return,
            _ => {}
        }
    }
}

/// Copies a terminal's output until its program has exited.
async fn copy_terminal(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    child: &mut Child,
) -> io::Result<()> {
    let mut buffer = vec![0; READ_BYTES];
    loop {
        tokio::select! {
            read = from.read(&mut buffer) => match read {
                Ok(count @ 1..) => to.write_all(&buffer[..count]).await?,
                // Reading fails once no program has the terminal open.
                Ok(0) | Err(_) => return Ok(()),
            },
            _ = child.wait() => break,
        }
    }
    for _ in 0..DRAIN_READS_MAX {
        let Ok(Ok(count @ 1..)) = timeout(DRAIN_QUIET, from.read(&mut buffer)).await else { break };
        to.write_all(&buffer[..count]).await?;
    }
    Ok(())
}

fn status_code(status: ExitStatus) -> u32 {
    status.code().unwrap_or_else(|| SIGNALLED + status.signal().unwrap_or(0)).unsigned_abs()
}

fn local_signal(name: &Sig) -> Option<Signal> {
    if let Sig::Custom(name) = name {
        return (name == "USR2").then_some(Signal::USR2);
    }
    let known = SIGNALS.into_iter().find(|known| discriminant(&known.0) == discriminant(name));
    known.map(|known| known.1)
}
