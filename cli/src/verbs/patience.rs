//! What people are told while they wait for jobs: why nothing happens yet, and what Ctrl-C does and does not end.

mod rental;

use super::{Desk, lists};
use crate::{
    client::Client,
    error::{CliError, Result},
    money::wire_mai,
    output::{self, short},
};
use matrixai_proto::v1::{self, command::Kind};
use rental::Rental;
use std::{future::Future, io::IsTerminal as _, time::Duration};
use tokio::{signal::ctrl_c, time};

/// How often it is looked whether a rented machine has begun.
const LOOK_SOON: Duration = Duration::from_millis(100);
/// How often it is looked whether a job still waits.
const LOOK_EVERY: Duration = Duration::from_secs(3);
/// How long a second Ctrl-C is waited for.
const AGAIN: Duration = Duration::from_secs(5);
/// What shells say of a program that Ctrl-C has ended.
const INTERRUPTED: i32 = 130;

/// Says why no machine takes a job, if none that there is can; answers what was said. `rent`: the job's order for machines.
pub(super) async fn say_obstacle(client: &Client, job: &[u8], rent: Option<&v1::PlaceOrder>) -> String {
    let reply = outlook(client, job).await;
    if reply.reason.is_empty() || reply.fit > 0 && reply.waits_for == 0 {
        return String::new();
    }
    if rent.is_some() && Rental::of(client, job).await == Rental::Starting {
        return String::new();
    }
    say(job, &reply.reason);
    reply.reason
}

fn say(job: &[u8], reason: &str) {
    output::note(&format!("job {} waits: {reason}", short(job)));
}

/// Waits while a machine that was just rented for a job begins, which is no wait that needs explaining.
pub(super) async fn rent_begins(client: &Client, job: &[u8]) {
    while !outlook(client, job).await.reason.is_empty() && Rental::of(client, job).await == Rental::Starting {
        time::sleep(LOOK_SOON).await;
    }
}

/// Which reasons for a wait are said.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reasons {
    All,
    /// The caller shows the others as the job's progress.
    OfRent,
}

/// Does something while it says why a job waits, each reason once.
///
/// # Errors
/// Without a terminal, also when the job's rent is over and no other machine can go on. The job is then stopped, since nobody is there to
/// rent more.
pub(super) async fn explained<T>(
    desk: &Desk,
    client: &Client,
    (job, rent): (&[u8], Option<&v1::PlaceOrder>),
    reasons: Reasons,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    let explain = async {
        let mut said = if reasons == Reasons::All { say_obstacle(client, job, rent).await } else { String::new() };
        loop {
            time::sleep(LOOK_EVERY).await;
            let reply = outlook(client, job).await;
            let mut reason = if reasons == Reasons::All { reply.reason.clone() } else { String::new() };
            // A job that only waits for more tasks to be appended has not run out of anything.
            let has_work = reply.groups.iter().any(|group| group.state == "waits");
            if let Some(order) = rent.filter(|_| !reply.reason.is_empty() && has_work) {
                match Rental::of(client, job).await {
                    Rental::Starting => continue,
                    Rental::Ending if reply.fit > 0 => {
                        reason = rent_ends(order, "nearly ") + ", so no task starts on its machines."
                    }
                    over @ (Rental::UsedUp | Rental::Broken) if reply.fit == 0 => {
                        let early = "the rent of its machines was ended early (`order list --all` says by whom)";
                        let why = if over == Rental::UsedUp { rent_ends(order, "") } else { early.to_owned() };
                        if !std::io::stderr().is_terminal() {
                            return why;
                        }
                        reason = format!(
                            "{why}, and nothing more is paid. It goes on once you rent another machine with `order place --price market \
                             --for 1h --total MAI`; `stop` ends it."
                        );
                    }
                    _ => {}
                }
            }
            if reason.is_empty() && !said.is_empty() && !reply.leases.is_empty() {
                // What was said last must not stand there while the job runs, and is paid for.
                output::note(&format!("job {} runs", short(job)));
                said.clear();
            } else if !reason.is_empty() && reason != said {
                say(job, &reason);
                said = reason;
            }
        }
    };
    let why = tokio::select! {
        biased;
        done = work => return done,
        why = explain => why,
    };
    let id = short(job);
    let stopped = match stop(desk, client, &[job.to_vec()]).await {
        Ok(()) => format!("It is stopped; `matrixai job retry {id} --budget MAI` runs its unfinished tasks again"),
        Err(error) => format!("It could not be stopped: {error}"),
    };
    Err(CliError::refused(format!("job {id} is not finished: {why}. {stopped}")).named("rent_ended"))
}

/// Says which of its limits a rent has reached, or `nearly` has.
fn rent_ends(order: &v1::PlaceOrder, nearly: &str) -> String {
    match rental::spends_all(order) {
        true => format!("the budget is {nearly}spent ({} MAI)", wire_mai(&order.total_limit)),
        false => format!("the time for which its machines were rented is {nearly}over"),
    }
}

/// What machines can do for a job; nothing where nobody says, since the job is on its way all the same.
async fn outlook(client: &Client, job: &[u8]) -> v1::ExplainArrayReply {
    lists::outlook(client, &v1::ExplainArrayRequest { job: job.to_vec() }).await.unwrap_or_default()
}

/// Does something until it is done or somebody presses Ctrl-C, which ends this program and not the jobs; pressed twice it stops them, too.
/// `leaving` runs before the program ends.
pub(super) async fn interruptible<T>(
    desk: &Desk,
    client: &Client,
    jobs: &[Vec<u8>],
    work: impl Future<Output = T>,
    leaving: impl Future<Output = ()>,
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
    leaving.await;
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

pub(super) async fn stop(desk: &Desk, client: &Client, jobs: &[Vec<u8>]) -> Result<()> {
    let cancel = |job: &Vec<u8>| Kind::CancelJob(v1::CancelJob { job: job.clone() });
    let outcomes = client.submit(&desk.signer()?, jobs.iter().map(cancel).collect()).await?;
    outcomes.iter().find(|outcome| outcome.code != 0).map_or(Ok(()), |outcome| Err(crate::client::refusal(outcome)))
}
