//! The `ssh` subcommand: runs a shell or a command beside a running task, or connects OpenSSH to
//! it.

mod config;
mod effective;
pub(super) mod ending;
mod escape;
pub(super) mod expiry;
mod install;
mod terminal;

use super::{CliContext, progress::describe_end};
use crate::{
    args::{SshArgs, TaskArgs},
    error, output,
    task_stream::{RemoteTask, StreamDriver, lost},
};
use escape::EscapeFilter;
use matrixai_client::{
    Error, JobState, Result, array::refuse_model_job, format::short_id, ids::IdKind,
};
use matrixai_platform::{
    console::{self, AsyncOutput, OutputFilter, RawMode},
    signals::{Hangup, Stop, StopSignals},
};
use matrixai_proto::v1;
use matrixai_ssh::{SessionProgram, SshClient};
use serde_json::json;
use std::{
    ffi::OsStr,
    io::{self, IsTerminal as _},
    process::ExitCode,
};
use tokio::{
    io::{AsyncWriteExt as _, BufReader, copy_buf, split, stderr, stdout},
    sync::{mpsc, oneshot},
};

/// The size in bytes of one read from the standard input or from a stream.
pub(super) const READ_BYTES: usize = 64 << 10;
/// The name of the error that [`task_ended`] returns.
pub(super) const TASK_ENDED: &str = "task_ended";
/// The number of chunks of input that are read ahead.
const CHUNKS_AHEAD: usize = 4;
/// The exit status of a process that a signal has ended, less the signal's number.
const SIGNALLED: u8 = 128;
/// The exit status after the escape sequence, which is that of OpenSSH.
const ESCAPED: u32 = 255;

/// Implements `ssh JOB [-- COMMAND]`.
pub(crate) async fn run(context: &CliContext, args: SshArgs) -> Result<ExitCode> {
    if args.job_command {
        let job = context.resolve_id(IdKind::Job, &args.target.job).await?;
        let attached = attach_to_new_job(context, &job, SessionProgram::Job, false).await;
        return attached.map(ExitCode::from);
    }
    if args.exec_protocol {
        return attach_exec_protocol(context, &args.target).await.map(ExitCode::from);
    }
    let (task, job) = find_task(context, &args.target).await?;
    if args.config {
        return config::print(context, &task, &job).await.map(|()| ExitCode::SUCCESS);
    }
    if args.install_config {
        return config::install(context, &task, &job).await.map(|()| ExitCode::SUCCESS);
    }
    if args.stdio {
        effective::refuse_forwarding(&short_id(&job.id)).await?;
        return proxy(task, &job).await.map(|()| ExitCode::SUCCESS);
    }
    let command =
        (!args.command.is_empty()).then(|| args.command.join(OsStr::new(" ")).into_encoded_bytes());
    let has_terminal = args.tty || command.is_none() && io::stdin().is_terminal();
    let program = command.map_or(SessionProgram::Shell, SessionProgram::Command);
    attach(task, &job, program, has_terminal).await.map(ExitCode::from)
}

/// Implements `ssh --exec-protocol`. The standard output carries binary messages and may end in the
/// middle of one, so the JSON form of an error goes to the standard error.
async fn attach_exec_protocol(context: &CliContext, target: &TaskArgs) -> Result<u8> {
    let attached = async {
        let (task, job) = find_task(context, target).await?;
        attach(task, &job, SessionProgram::Exec, false).await
    };
    attached.await.inspect_err(|failure| {
        output::note(&json!({ "error": error::to_json(failure) }).to_string());
        error::mark_in_output();
    })
}

/// Waits until the only task of a new job has started, and runs a program in it.
pub(super) async fn attach_to_new_job(
    context: &CliContext,
    job: &[u8],
    program: SessionProgram,
    has_terminal: bool,
) -> Result<u8> {
    let attached = async {
        let (task, job) = find_task(context, &TaskArgs { job: hex::encode(job), task: 0 }).await?;
        attach(task, &job, program, has_terminal).await
    };
    match attached.await {
        Err(error) if error.name() == "job_closed" => {
            let client = context.client().await?;
            if let Some(text) = ending::describe(&client, job, false).await {
                return Err(Error::refused(text).named("job_closed"));
            }
            let job = client.job(job).await?;
            let logs = format!("; `matrixai logs {}` may say more", short_id(&job.id));
            Err(Error::refused(describe_end(&job)).named("job_closed").with_hint(logs))
        }
        attached => attached,
    }
}

/// Runs a session, and explains its end if the job has ended meanwhile.
async fn attach(
    task: RemoteTask,
    job: &v1::Job,
    program: SessionProgram,
    has_terminal: bool,
) -> Result<u8> {
    let cluster = task.client.clone();
    match run_session(task, job, program, has_terminal).await {
        // The end of a job may reach the program as a signal before it closes the connection.
        Ok(status) if status > SIGNALLED => {
            ending::report(&cluster, &job.id, true).await;
            Ok(status)
        }
        Ok(status) => Ok(status),
        Err(error) => Err(ending::explain(&cluster, &job.id, error).await),
    }
}

/// Connects the standard streams to a program in the task, and returns its exit status.
async fn run_session(
    task: RemoteTask,
    job: &v1::Job,
    program: SessionProgram,
    has_terminal: bool,
) -> Result<u8> {
    let cluster = task.client.clone();
    let (client, driver) = connect(task, job).await?;
    let terminal = has_terminal.then(terminal::request).transpose()?;
    let interrupted = termination_signal()?;
    let raw_mode = has_terminal.then(RawMode::enter);
    let (on_escape, escaped) = oneshot::channel();
    // Piped input is data, in which the escape sequence may occur by chance.
    let input = read_input((has_terminal && io::stdin().is_terminal()).then_some(on_escape));
    let outputs = (
        AsyncOutput::new(stdout(), OutputFilter::of(&io::stdout())),
        AsyncOutput::new(stderr(), OutputFilter::of(&io::stderr())),
    );
    let status = tokio::select! {
        status = client.run(program, terminal, input, outputs) => status,
        Ok(()) = escaped => Ok(Some(ESCAPED)),
        number = interrupted => Ok(Some((SIGNALLED + number).into())),
        never = expiry::warn_before_the_end(&cluster, job), if has_terminal => match never {},
    };
    drop(raw_mode);
    client.disconnect().await;
    let closed = driver.close().await;
    match status {
        Ok(Some(status)) => Ok(u8::try_from(status).unwrap_or(u8::MAX)),
        Ok(None) => Err(closed.err().unwrap_or_else(|| task_ended(job))),
        // The reader of the output has had enough, as `head` does.
        Err(error) if console::is_broken_pipe(&error) => Ok(0),
        Err(error) if error.kind() == io::ErrorKind::Unsupported => Err(Error::refused(
            "the machine's worker is of an earlier version, which cannot run commands for the Python \
             package: use another machine, or `matrixai ssh`",
        )
        .named("no_stream")),
        Err(error) => Err(lost(error)),
    }
}

/// Returns the error for a connection whose task has ended, for example because its disk was full.
pub(super) fn task_ended(job: &v1::Job) -> Error {
    let logs = format!("; `matrixai logs {}` may say why", short_id(&job.id));
    lost("the task has ended").named(TASK_ENDED).with_hint(logs)
}

/// Looks up the job, and refuses one that can have no running task.
pub(super) async fn find_task(
    context: &CliContext,
    TaskArgs { job, task }: &TaskArgs,
) -> Result<(RemoteTask, v1::Job)> {
    let (client, signer) = (context.client().await?, context.signer()?);
    let id = client.resolve_id(IdKind::OpenJob, job, Some(&signer)).await?;
    let job = client.job(&id).await?;
    let short = short_id(&id);
    let Some(array) = &job.array else {
        return Err(Error::usage(format!(
            "job {short} is a training job; you can connect only to the tasks of `matrixai run`"
        )));
    };
    refuse_model_job(array, "it has no shell and no ports")?;
    if !JobState::of(&job).is_open() {
        let text = ending::describe(&client, &id, false).await;
        let text = text
            .unwrap_or_else(|| format!("job {short} is {}, so it has no running task", job.state));
        return Err(Error::refused(text).named("job_closed"));
    }
    Ok((RemoteTask { client, signer, dialer: context.dialer.clone(), job: id, task: *task }, job))
}

/// Whether a task that is not running is certain to start unless its job ends. In a larger job, the
/// task may have finished already.
fn is_worth_waiting_for(job: &v1::Job) -> bool {
    job.array.as_ref().is_some_and(|array| array.tasks == 1)
}

/// Establishes an SSH connection to a task of `job`.
pub(super) async fn connect(task: RemoteTask, job: &v1::Job) -> Result<(SshClient, StreamDriver)> {
    let host_key = task.host_key();
    let (stream, driver) = task.open(is_worth_waiting_for(job)).await?;
    match SshClient::connect(stream, &host_key).await {
        Ok(client) => Ok((client, driver)),
        Err(error) => Err(driver.close().await.err().unwrap_or_else(|| {
            lost(format_args!("its SSH server did not start or did not answer ({error})"))
        })),
    }
}

/// Copies between the standard streams and the task's SSH server, for OpenSSH's `ProxyCommand`.
async fn proxy(task: RemoteTask, job: &v1::Job) -> Result<()> {
    let cluster = task.client.clone();
    let (stream, driver) = task.open(is_worth_waiting_for(job)).await?;
    // OpenSSH sends SIGHUP when it exits. The worker would otherwise keep waiting for this client.
    let interrupted = termination_signal()?;
    let copy = async move {
        let ((from_task, mut to_task), mut input) = (split(stream), read_input(None));
        let upload = async {
            while let Some(data) = input.recv().await {
                to_task.write_all(&data).await?;
            }
            to_task.shutdown().await?;
            std::future::pending::<io::Result<u64>>().await
        };
        let (mut from_task, mut output) =
            (BufReader::with_capacity(READ_BYTES, from_task), stdout());
        tokio::select! {
            _ = upload => {}
            _ = copy_buf(&mut from_task, &mut output) => {}
        }
    };
    tokio::select! {
        () = copy => {
            // OpenSSH waits for this process, so the final save is not awaited.
            ending::report(&cluster, &job.id, false).await;
        }
        _ = interrupted => {}
        never = expiry::warn_before_the_end(&cluster, job), if io::stderr().is_terminal() => {
            match never {}
        }
    }
    driver.close().await
}

/// Returns a future that gives the POSIX number of the first signal that asks this process to end.
pub(super) fn termination_signal() -> Result<impl Future<Output = u8>> {
    let mut signals = StopSignals::listen(Hangup::Catch)
        .map_err(|error| Error::local("listen for signals", error))?;
    Ok(async move {
        match signals.recv().await {
            Stop::Hangup => 1,
            Stop::Interrupt => 2,
            Stop::Terminate => 15,
        }
    })
}

/// Reads the standard input on a thread of its own, because a blocked read on one of the runtime's
/// threads would keep the process from exiting. With `on_escape`, the escape sequence ends the input.
fn read_input(on_escape: Option<oneshot::Sender<()>>) -> mpsc::Receiver<Vec<u8>> {
    let (sender, chunks) = mpsc::channel(CHUNKS_AHEAD);
    std::thread::spawn(move || {
        let (mut buffer, mut escape) = (vec![0; READ_BYTES], EscapeFilter::default());
        loop {
            let chunk = match console::read_input(&mut buffer) {
                Ok(count @ 1..) if on_escape.is_some() => escape.filter(&buffer[..count]),
                Ok(count @ 1..) => Some(buffer[..count].to_vec()),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Ok(0) | Err(_) => return,
            };
            let Some(chunk) = chunk else { break };
            if !chunk.is_empty() && sender.blocking_send(chunk).is_err() {
                return;
            }
        }
        if let Some(on_escape) = on_escape {
            on_escape.send(()).ok();
        }
    });
    chunks
}
