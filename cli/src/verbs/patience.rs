//! What people are told while they wait for jobs: why nothing happens yet, and what Ctrl-C does and does not end.

use super::{Desk, lists};
use crate::{
    client::Client,
    error::Result,
    output::{self, short},
};
use matrixai_proto::v1::{self, command::Kind};
use std::{future::Future, io::IsTerminal as _, time::Duration};
use tokio::{signal::ctrl_c, time};

/// How often it is looked whether a job still waits.
const LOOK_EVERY: Duration = Duration::from_secs(3);
/// How long a second Ctrl-C is waited for.
const AGAIN: Duration = Duration::from_secs(5);
/// What shells say of a program that Ctrl-C has ended.
const INTERRUPTED: i32 = 130;

/// Says why no machine takes a job, if none that there is can; answers what was said.
pub(super) async fn say_obstacle(client: &Client, job: &[u8]) -> String {
    let reply = outlook(client, job).await;
    if reply.reason.is_empty() || reply.fit > 0 && reply.waits_for == 0 {
        return String::new();
    }
    say(job, &reply.reason);
    reply.reason
}

fn say(job: &[u8], reason: &str) {
    output::note(&format!("job {} waits: {reason}", short(job)));
}

/// Does something while it says why a job waits, each reason once.
pub(super) async fn explained<T>(client: &Client, job: &[u8], work: impl Future<Output = T>) -> T {
    let explain = async {
        let mut said = say_obstacle(client, job).await;
        loop {
            time::sleep(LOOK_EVERY).await;
            let reply = outlook(client, job).await;
            if reply.reason.is_empty() && !said.is_empty() && !reply.leases.is_empty() {
                // What was said last must not stand there while the job runs, and is paid for.
                output::note(&format!("job {} runs", short(job)));
                said.clear();
            } else if !reply.reason.is_empty() && reply.reason != said {
                say(job, &reply.reason);
                said = reply.reason;
            }
        }
    };
    tokio::select! {
        biased;
        done = work => done,
        never = explain => never,
    }
}

/// What machines can do for a job; nothing where nobody says, since the job is on its way all the same.
async fn outlook(client: &Client, job: &[u8]) -> v1::ExplainArrayReply {
    lists::outlook(client, &v1::ExplainArrayRequest { job: job.to_vec() }).await.unwrap_or_default()
}

/// Does something until it is done or somebody presses Ctrl-C, which ends this program and not the jobs; pressed twice it stops them, too.
pub(super) async fn interruptible<T>(
    desk: &Desk,
    client: &Client,
    jobs: &[Vec<u8>],
    work: impl Future<Output = T>,
) -> T {
    tokio::select! {
        biased;
        done = work => return done,
        pressed = ctrl_c() => if pressed.is_err() {
            // Then it ends this program at once, as if nobody listened.
            std::future::pending::<()>().await;
        },
    }
    let ids = jobs.iter().map(|job| short(job)).collect::<Vec<_>>().join(" ");
    let goes = if jobs.len() == 1 { format!("job {ids} goes") } else { format!("jobs {ids} go") };
    output::note(&format!("\n{goes} on. `matrixai logs -f JOB` shows what one writes, `matrixai stop {ids}` ends it."));
    if std::io::stderr().is_terminal() {
        output::note("Ctrl-C again stops it now.");
        if time::timeout(AGAIN, ctrl_c()).await.is_ok() {
            match stop(desk, client, jobs).await {
                Ok(()) => output::note("stopped"),
                Err(error) => output::note(&format!("matrixai: {error}")),
            }
        }
    }
    std::process::exit(INTERRUPTED)
}

async fn stop(desk: &Desk, client: &Client, jobs: &[Vec<u8>]) -> Result<()> {
    let cancel = |job: &Vec<u8>| Kind::CancelJob(v1::CancelJob { job: job.clone() });
    let outcomes = client.submit(&desk.signer()?, jobs.iter().map(cancel).collect()).await?;
    outcomes.iter().find(|outcome| outcome.code != 0).map_or(Ok(()), |outcome| Err(crate::client::refusal(outcome)))
}
