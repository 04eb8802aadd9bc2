//! Reads that any coordinator can answer: which one is asked, when the next one is tried, and how long an outage is endured.

use super::{
    CALL_TIMEOUT, Client, PATIENCE, PAUSE, SILENT, absence, distrust, nobody_listens, refused, transient, unreachable,
};
use crate::{
    error::{CliError, Code, Result},
    output,
};
use futures::{StreamExt as _, stream::FuturesUnordered};
use matrixai_proto::v1;
use std::{
    sync::{
        OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::time::{sleep, timeout};
use tonic::{Response, Status, transport::Channel};

/// How long addresses that all refuse are tried before any coordinator has answered: one may be starting just now.
const PATIENCE_WITH_NOBODY: Duration = Duration::from_millis(700);
/// A small read that has no answer after this long is also sent to the next coordinator.
const HEDGE_AFTER: Duration = Duration::from_millis(500);
/// Pause between two rounds once an outage has been announced.
const OUTAGE_PAUSE: Duration = Duration::from_secs(1);

/// The state of an outage, shared by the concurrent reads of one command.
#[derive(Debug, Default)]
pub(super) struct Outage {
    /// The job that the command follows. Such a command never gives up.
    job: OnceLock<String>,
    announced: AtomicBool,
}

/// Every coordinator failed in a way that may pass: its position, and the failure.
type Failures = Vec<(usize, Status)>;

impl Client {
    /// From now on reads outlast any outage, because the command follows a job that goes on without it.
    pub(crate) fn follow_through_outages(&self, job: &[u8]) {
        self.outage.job.get_or_init(|| output::short(job));
    }

    /// The status of the coordinator that answers first, which is asked first from then on.
    pub(crate) async fn status(&self) -> Result<v1::GetStatusReply> {
        let call = |channel| async move {
            v1::cluster_client::ClusterClient::new(channel).get_status(v1::GetStatusRequest {}).await
        };
        self.read_patiently(call, HEDGE_AFTER).await
    }

    /// Calls a small read on each coordinator at most once; none if it is refused, or nobody answers.
    ///
    /// # Errors
    /// Only when it is private: asking later would not help.
    pub(crate) async fn read_once<T, Fut>(&self, call: impl Fn(Channel) -> Fut) -> Result<Option<T>>
    where
        Fut: Future<Output = std::result::Result<Response<T>, Status>>,
    {
        match self.round(&call, HEDGE_AFTER).await {
            Ok(Ok(reply)) => Ok(Some(reply)),
            Ok(Err(status)) if status.code() == tonic::Code::PermissionDenied => Err(self.denial(&status)),
            Ok(Err(_)) | Err(_) => Ok(None),
        }
    }

    /// Calls a read on one coordinator after the other until one answers.
    pub(crate) async fn read<T, F, Fut>(&self, call: F) -> Result<T>
    where
        F: Fn(Channel) -> Fut,
        Fut: Future<Output = std::result::Result<Response<T>, Status>>,
    {
        // An answer may be large, and several copies of it would only compete for a slow link.
        self.read_patiently(call, Duration::MAX).await
    }

    async fn read_patiently<T, Fut>(&self, call: impl Fn(Channel) -> Fut, hedge_after: Duration) -> Result<T>
    where
        Fut: Future<Output = std::result::Result<Response<T>, Status>>,
    {
        let begun = Instant::now();
        let mut announced = false;
        loop {
            let failures = match self.round(&call, hedge_after).await {
                Ok(answer) => {
                    if self.outage.announced.swap(false, Ordering::Relaxed) && self.outage.job.get().is_some() {
                        output::note("The cluster answers again.");
                    }
                    return answer.map_err(|status| refused(&status));
                }
                Err(failures) => failures,
            };
            let last = self.check_worth_retrying(&failures, begun.elapsed())?;
            if begun.elapsed() > SILENT && !announced {
                announced = true;
                self.announce(&last);
            }
            sleep(if announced { OUTAGE_PAUSE } else { PAUSE }).await;
        }
    }

    /// Describes the last failure of a round, or returns the error with which the read ends.
    fn check_worth_retrying(&self, failures: &Failures, waited: Duration) -> Result<String> {
        let Some((position, status)) = failures.last() else { return Err(unreachable("no address was given")) };
        let last = format!("{}: {}", self.addresses[*position], refused(status).message);
        let all = |test: fn(&Status) -> bool| failures.iter().all(|(_, status)| test(status));
        // A follower's certificates were trusted before, so something like a captive portal is in the way.
        if self.outage.job.get().is_some() {
            return Ok(last);
        }
        // Waiting makes no certificate another one.
        if all(|status| distrust(status).is_some()) {
            return Err(CliError::new(Code::Unreachable, last));
        }
        if !self.met && all(nobody_listens) && waited > PATIENCE_WITH_NOBODY {
            return Err(absence(&self.addresses));
        }
        if waited > PATIENCE { Err(unreachable(&last)) } else { Ok(last) }
    }

    fn announce(&self, last: &str) {
        if self.outage.announced.swap(true, Ordering::Relaxed) {
            return;
        }
        output::note(&match self.outage.job.get() {
            Some(job) => format!(
                "No coordinator answers ({last}). The job goes on without this command, which keeps trying. \
                 If you stop it, `matrixai job watch {job}` follows the job again."
            ),
            None => format!("no coordinator answers yet ({last}); it is tried for {} s", PATIENCE.as_secs()),
        });
    }

    /// Asks the coordinators in order until one gives an answer or a final refusal. The next one is asked when a call has failed or has
    /// taken `hedge_after`.
    async fn round<T, Fut>(
        &self,
        call: &impl Fn(Channel) -> Fut,
        hedge_after: Duration,
    ) -> std::result::Result<std::result::Result<T, Status>, Failures>
    where
        Fut: Future<Output = std::result::Result<Response<T>, Status>>,
    {
        let mut waiting = self.order.positions().into_iter();
        let (mut running, mut unanswered, mut failures) = (FuturesUnordered::new(), Vec::new(), Vec::new());
        loop {
            if let Some(position) = waiting.next() {
                let reply = timeout(CALL_TIMEOUT, call(self.channels[position].clone()));
                running.push(async move { (position, reply.await) });
                unanswered.push(position);
            }
            let Ok(finished) = timeout(hedge_after, running.next()).await else { continue };
            let Some((position, reply)) = finished else { return Err(failures) };
            let late = |_| Err(Status::deadline_exceeded(format!("no answer in {} s", CALL_TIMEOUT.as_secs())));
            match reply.unwrap_or_else(late) {
                Err(status) if transient(&status) => failures.push((position, status)),
                answer => {
                    self.order.answered(position);
                    for overtaken in unanswered.into_iter().take_while(|earlier| *earlier != position) {
                        self.order.failed(overtaken);
                    }
                    return Ok(answer.map(Response::into_inner));
                }
            }
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::client::dialer;
    use std::cell::Cell;

    /// A client whose calls never reach its lazy channels.
    fn client() -> Client {
        let addresses = ["127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"].map(str::to_owned);
        Client::unconnected(&addresses, dialer(None).unwrap(), None).unwrap()
    }

    #[tokio::test]
    async fn a_silent_coordinator_is_overtaken_and_asked_last_from_then_on() {
        let (client, calls) = (client(), Cell::new(0));
        let call = |_| {
            let number = calls.replace(calls.get() + 1);
            async move {
                match number {
                    0 => std::future::pending().await,
                    1 => Err(Status::unavailable("the task's machine speaks to another coordinator")),
                    _ => Ok(Response::new(number)),
                }
            }
        };
        let answer = timeout(CALL_TIMEOUT / 2, client.read_once(call)).await.unwrap();
        assert_eq!(answer.unwrap(), Some(2));
        assert_eq!(client.order.positions()[0], 2);
    }

    #[tokio::test]
    async fn only_a_command_that_follows_a_job_outlasts_a_long_outage() {
        let (client, failures) = (client(), vec![(0, Status::unavailable("no route"))]);
        assert!(client.check_worth_retrying(&failures, PATIENCE / 2).is_ok());
        assert_eq!(client.check_worth_retrying(&failures, PATIENCE * 2).unwrap_err().code, Code::Unreachable);
        client.clone().follow_through_outages(&[7; 20]);
        assert!(client.check_worth_retrying(&failures, PATIENCE * 1_000).is_ok());
    }
}
