//! The `port` subcommand: forwards ports on this machine's loopback interface to a running task.

use super::{
    CliContext,
    ssh::{READ_BYTES, connect, ending, find_task, task_ended, termination_signal},
};
use crate::{
    args::{PortArgs, PortPair, TaskArgs},
    output,
};
use futures::{
    StreamExt as _,
    future::{select_all, try_join_all},
    stream::FuturesUnordered,
};
use matrixai_client::{Error, Result};
use matrixai_ssh::SshClient;
use serde_json::json;
use std::{
    convert::Infallible,
    future::pending,
    io,
    net::{Ipv4Addr, SocketAddr},
};
use tokio::{
    io::copy_bidirectional_with_sizes,
    net::{TcpListener, TcpStream},
};

/// The maximum number of connections that are forwarded at once. Further ones wait.
const CONNECTIONS_MAX: usize = 512;

/// A local socket whose connections go to a port of the task.
#[derive(Debug)]
pub(super) struct ForwardedPort {
    listener: TcpListener,
    address: SocketAddr,
    remote: u16,
}

impl ForwardedPort {
    fn describe(&self) -> String {
        format!("{} is forwarded to port {} of the task.", self.address, self.remote)
    }
}

/// Implements `port JOB LOCAL:REMOTE…`, which runs until it is interrupted or the task ends.
pub(crate) async fn run(context: &CliContext, args: PortArgs) -> Result<()> {
    let ports = listen_on(&args.ports).await?;
    let (task, job) = find_task(context, &args.target).await?;
    let cluster = task.client.clone();
    let (client, mut driver) = connect(task, &job).await?;
    let interrupted = termination_signal()?;
    let values = ports.iter().map(|port| json!({ "local": port.address, "remote": port.remote }));
    output::show(context.format, &json!({ "ports": values.collect::<Vec<_>>() }), || {
        ports.iter().map(ForwardedPort::describe).collect::<Vec<_>>().join("\n")
    });
    output::hint("Ctrl-C stops forwarding, and leaves the job running.");
    tokio::select! {
        error = forward_all(&client, &ports) => return Err(error),
        ended = driver.ended() => {
            let error = ended.err().unwrap_or_else(|| task_ended(&job));
            return Err(ending::explain(&cluster, &job.id, error).await);
        }
        _ = interrupted => {}
    }
    client.disconnect().await;
    driver.close().await
}

/// Runs `work`, and meanwhile forwards the ports to each attempt of a job's first task. A failure
/// to forward is only reported, because the job does not depend on it.
pub(super) async fn forward_during<T>(
    context: &CliContext,
    job: &[u8],
    ports: &[ForwardedPort],
    work: impl Future<Output = T>,
) -> T {
    if ports.is_empty() {
        return work.await;
    }
    ports.iter().for_each(|port| output::note(&port.describe()));
    let forwarding = async {
        let Err(error) = forward_to_attempts(context, job, ports).await;
        if error.name() != "job_closed" {
            output::note(&format!("The ports are no longer forwarded: {error:#}"));
        }
        pending().await
    };
    tokio::select! {
        result = work => result,
        never = forwarding => never,
    }
}

async fn forward_to_attempts(
    context: &CliContext,
    job: &[u8],
    ports: &[ForwardedPort],
) -> Result<Infallible> {
    let target = TaskArgs { job: hex::encode(job), task: 0 };
    loop {
        let (task, job) = find_task(context, &target).await?;
        let (client, mut driver) = connect(task, &job).await?;
        tokio::select! {
            error = forward_all(&client, ports) => return Err(error),
            _ = driver.ended() => {}
        }
    }
}

/// Opens the local ports. Connections to them wait until they can be forwarded.
pub(super) async fn listen_on(pairs: &[PortPair]) -> Result<Vec<ForwardedPort>> {
    try_join_all(pairs.iter().copied().map(listen)).await
}

async fn listen(PortPair { local, remote }: PortPair) -> Result<ForwardedPort> {
    let failed = |error| {
        Error::local(&format!("listen on 127.0.0.1:{local}"), error)
            .with_hint(format!("; 0:{remote} picks a free port"))
    };
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, local)).await.map_err(failed)?;
    Ok(ForwardedPort { address: listener.local_addr().map_err(failed)?, listener, remote })
}

/// Forwards connections until accepting one fails.
async fn forward_all(client: &SshClient, ports: &[ForwardedPort]) -> Error {
    let mut connections = FuturesUnordered::new();
    loop {
        let accepting = select_all(ports.iter().map(|port| Box::pin(port.listener.accept())));
        tokio::select! {
            (accepted, position, _) = accepting, if connections.len() < CONNECTIONS_MAX => {
                match accepted {
                    Ok((local, _)) => connections.push(forward(client, local, ports[position].remote)),
                    Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                    Err(error) => return Error::local("accept a connection", error),
                }
            }
            Some(()) = connections.next() => {}
        }
    }
}

async fn forward(client: &SshClient, mut local: TcpStream, port: u16) {
    match client.connect_to(port).await {
        Ok(mut remote) => {
            // An error closes both ends, which is all that a TCP client can be told.
            local.set_nodelay(true).ok();
            copy_bidirectional_with_sizes(&mut local, &mut remote, READ_BYTES, READ_BYTES)
                .await
                .ok();
        }
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
            output::note(&format!("No program in the task listens on port {port}."));
        }
        // The stream has ended, which the caller reports.
        Err(_) => {}
    }
}
