//! Feedback while a user waits for jobs: why a job has not started, and what Ctrl-C does and does
//! not stop.

mod rental;

use super::CliContext;
use crate::output;
use matrixai_client::{Client, Error, Result, format::short_id, money::wire_mai, rpc};
use matrixai_proto::v1::{self, command::Kind};
use rental::RentalPhase;
use std::{future::Future, io::IsTerminal as _, time::Duration};
use tokio::{signal::ctrl_c, time};

/// How often to check whether a rented machine has started.
pub(super) const START_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often to check whether a job is still waiting.
const POLL_INTERVAL: Duration = Duration::from_secs(3);
/// How long to wait for a second Ctrl-C.
const SECOND_CTRL_C_WAIT: Duration = Duration::from_secs(5);
/// The exit status that shells use for a program ended by Ctrl-C.
const INTERRUPTED: i32 = 130;

/// Prints why a job cannot start if no current machine can run it, and returns the printed reason.
/// `rental_order` is the job's order for machines.
pub(super) async fn print_obstacle(
    client: &Client,
    job: &[u8],
    rental_order: Option<&v1::PlaceOrder>,
) -> String {
    let reply = explain_job(client, job).await;
    if reply.reason.is_empty() || reply.fit > 0 && reply.waits_for == 0 {
        return String::new();
    }
    if rental_order.is_some() && RentalPhase::of(client, job).await == RentalPhase::Starting {
        return String::new();
    }
    print_wait_reason(job, &reply.reason);
    if reply.fit == 0
        && rental_order.is_none()
        && let Some(advice) = loan_advice(client, job).await
    {
        output::note(&advice);
    }
    reply.reason
}

/// Explains how the job's owner accepts a loan of machines, if one awaits acceptance.
async fn loan_advice(client: &Client, job: &[u8]) -> Option<String> {
    client.lenders(&client.job(job).await.ok()?.owner).await.ok()?.acceptance_advice()
}

fn print_wait_reason(job: &[u8], reason: &str) {
    output::note(&format!("job {} waits: {reason}", short_id(job)));
}

/// Waits while a machine that was just rented for a job starts, which is normal and needs no
/// explanation.
pub(super) async fn wait_for_rental_start(client: &Client, job: &[u8]) {
    while !explain_job(client, job).await.reason.is_empty()
        && RentalPhase::of(client, job).await == RentalPhase::Starting
    {
        time::sleep(START_POLL_INTERVAL).await;
    }
}

/// Selects which reasons for a job's wait are printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WaitReasons {
    All,
    /// Only reasons related to the rental. The caller shows the others as the job's progress.
    RentalOnly,
}

/// Runs `work` while printing why the job is waiting, each reason once.
///
/// # Errors
/// Fails if `work` does. Without a terminal, it also fails when the job's rental is over and no
/// other machine can continue; the job is then cancelled, since nobody is there to rent more.
pub(super) async fn with_wait_reasons<T>(
    context: &CliContext,
    client: &Client,
    (job, rental_order): (&[u8], Option<&v1::PlaceOrder>),
    reasons: WaitReasons,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    let explain = async {
        let mut last_reason = if reasons == WaitReasons::All {
            print_obstacle(client, job, rental_order).await
        } else {
            String::new()
        };
        loop {
            time::sleep(POLL_INTERVAL).await;
            let reply = explain_job(client, job).await;
            let mut reason =
                if reasons == WaitReasons::All { reply.reason.clone() } else { String::new() };
            // A job that only waits for appended tasks is not blocked by its rental.
            let has_work = reply.groups.iter().any(|group| group.state == "waits");
            if let Some(order) = rental_order.filter(|_| !reply.reason.is_empty() && has_work) {
                match RentalPhase::of(client, job).await {
                    RentalPhase::Starting => continue,
                    RentalPhase::Ending if reply.fit > 0 => {
                        reason = describe_rental_limit(order, "nearly ")
                            + ", so no task starts on its machines."
                    }
                    over @ (RentalPhase::UsedUp | RentalPhase::EndedEarly) if reply.fit == 0 => {
                        let early = "the rental of its machines was ended early (`order list \
                                     --all` shows by whom)";
                        let stop_reason = if over == RentalPhase::UsedUp {
                            describe_rental_limit(order, "")
                        } else {
                            early.to_owned()
                        };
                        if !std::io::stderr().is_terminal() {
                            return stop_reason;
                        }
                        reason = format!(
                            "{stop_reason}, and nothing more is paid. The job continues once you \
                             rent another machine with `order place --price market --for 1h \
                             --total MAI`; `stop` cancels it."
                        );
                    }
                    _ => {}
                }
            }
            if reason.is_empty() && !last_reason.is_empty() && !reply.leases.is_empty() {
                // Supersede the last waiting message, which would mislead now that the job runs and
                // is billed.
                output::note(&format!("job {} runs", short_id(job)));
                last_reason.clear();
            } else if !reason.is_empty() && reason != last_reason {
                print_wait_reason(job, &reason);
                last_reason = reason;
            }
        }
    };
    let stop_reason = tokio::select! {
        biased;
        done = work => return done,
        stop_reason = explain => stop_reason,
    };
    let id = short_id(job);
    let stopped = match stop(context, client, &[job.to_vec()]).await {
        Ok(()) => format!(
            "The job is stopped; `matrixai job retry {id} --budget MAI` runs its unfinished tasks \
             again"
        ),
        Err(error) => format!("The job could not be stopped: {error:#}"),
    };
    Err(Error::refused(format!("job {id} is not finished: {stop_reason}. {stopped}"))
        .named("rent_ended"))
}

/// Describes which limit a rental has reached. `nearly` is inserted if it has almost reached it.
fn describe_rental_limit(order: &v1::PlaceOrder, nearly: &str) -> String {
    match rental::is_limited_by_budget(order) {
        true => format!("the budget is {nearly}spent ({} MAI)", wire_mai(&order.total_limit)),
        false => format!("the time for which its machines were rented is {nearly}over"),
    }
}

/// Fetches the scheduler's explanation for a job. A failure gives an empty one, since the job
/// proceeds regardless.
async fn explain_job(client: &Client, job: &[u8]) -> v1::ExplainArrayReply {
    client.explain_array(&v1::ExplainArrayRequest { job: job.to_vec() }).await.unwrap_or_default()
}

/// Runs `work` until it finishes or the user presses Ctrl-C. Ctrl-C exits this process and leaves
/// the jobs running; a second one cancels them. `on_exit` runs before the process exits.
///
/// # Errors
/// Fails if `work` does. The error then names the jobs as described for [`name_unfollowed_jobs`].
pub(super) async fn interruptible<T>(
    context: &CliContext,
    client: &Client,
    jobs: &[Vec<u8>],
    work: impl Future<Output = Result<T>>,
    on_exit: impl Future<Output = ()>,
) -> Result<T> {
    tokio::select! {
        biased;
        done = work => return done.map_err(|error| name_unfollowed_jobs(error, jobs)),
        pressed = ctrl_c() => if pressed.is_err() {
            // The handler could not be installed, so Ctrl-C keeps its default effect of ending the
            // process.
            std::future::pending::<()>().await;
        },
    }
    let ids = short_ids(jobs);
    let goes = if jobs.len() == 1 { format!("job {ids} goes") } else { format!("jobs {ids} go") };
    output::note(&format!(
        "\n{goes} on. `matrixai logs -f JOB` shows the output, and `matrixai stop {ids}` cancels."
    ));
    on_exit.await;
    if std::io::stderr().is_terminal() {
        output::note("Press Ctrl-C again to stop it now.");
        if time::timeout(SECOND_CTRL_C_WAIT, ctrl_c()).await.is_ok() {
            match stop(context, client, jobs).await {
                Ok(()) => output::note("stopped"),
                Err(error) => output::note(&format!("matrixai: {error:#}")),
            }
        }
    }
    std::process::exit(INTERRUPTED)
}

/// Adds the submitted jobs to an error that says that the user's key can no longer follow them, for
/// example because it has expired. Any other error is unchanged.
pub(super) fn name_unfollowed_jobs(error: Error, jobs: &[Vec<u8>]) -> Error {
    if !rpc::is_denied(&error) {
        return error;
    }
    let ids = short_ids(jobs);
    error.with_hint(match jobs {
        [_] => format!(
            ". This does not stop job {ids}. With a valid key, `matrixai logs -f {ids}` shows its \
             output, and `matrixai stop {ids}` cancels it"
        ),
        _ => format!(
            ". This does not stop jobs {ids}. With a valid key, `matrixai logs -f JOB` shows their \
             output, and `matrixai stop {ids}` cancels them"
        ),
    })
}

fn short_ids(jobs: &[Vec<u8>]) -> String {
    jobs.iter().map(|job| short_id(job)).collect::<Vec<_>>().join(" ")
}

pub(super) async fn stop(context: &CliContext, client: &Client, jobs: &[Vec<u8>]) -> Result<()> {
    let cancel = |job: &Vec<u8>| Kind::CancelJob(v1::CancelJob { job: job.clone() });
    let outcomes = client.submit(&context.signer()?, jobs.iter().map(cancel).collect()).await?;
    outcomes
        .iter()
        .find(|outcome| outcome.code != 0)
        .map_or(Ok(()), |outcome| Err(matrixai_client::rpc::refusal(outcome)))
}
