//! Reads that any coordinator can answer: failover, hedged requests and the handling of outages.

use super::{
    CALL_TIMEOUT, Client, RETRY_PAUSE, RETRY_TIMEOUT, WAIT_NOTICE_AFTER,
    rpc::{
        certificate_error, is_connection_error, is_connection_refused, is_denied_by_proxy,
        is_transient, is_web_server, key_refusal_in, no_coordinator_error, refused,
        unavailable_error, unreachable_error,
    },
};
use crate::{ErrorKind, Notice, Result};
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
use tonic::{Code, Response, Status, transport::Channel};

/// How long to retry when all addresses refuse connections and none has answered yet, in case a
/// coordinator is just starting.
const STARTUP_GRACE: Duration = Duration::from_millis(700);
/// A small read that has no answer after this long is also sent to the next coordinator.
const HEDGE_AFTER: Duration = Duration::from_millis(500);
/// The pause between two rounds of trying the coordinators, once the user has been told of an
/// outage.
const OUTAGE_PAUSE: Duration = Duration::from_secs(1);

/// The state of an outage, shared by the concurrent reads of one command.
#[derive(Debug, Default)]
pub(super) struct Outage {
    /// The job that the command follows. A command that follows a job retries indefinitely.
    job: OnceLock<Vec<u8>>,
    announced: AtomicBool,
}

/// The transient failures of one round, each with the position of its coordinator.
type Failures = Vec<(usize, Status)>;

impl Client {
    /// Makes reads retry through any outage, because the command follows a job that keeps running
    /// meanwhile.
    pub(crate) fn follow_through_outages(&self, job: &[u8]) {
        self.outage.job.get_or_init(|| job.to_vec());
    }

    /// Returns the status of the first coordinator that answers, which is tried first from then on.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable.
    pub async fn status(&self) -> Result<v1::GetStatusReply> {
        let call = |channel| async move {
            v1::cluster_client::ClusterClient::new(channel)
                .get_status(v1::GetStatusRequest {})
                .await
        };
        self.read_with_retries(call, HEDGE_AFTER).await
    }

    /// Tries a small read at most once on each coordinator. Returns `None` if it is refused or no
    /// coordinator answers.
    ///
    /// # Errors
    /// Fails only if permission is denied, which retrying would not change.
    pub(crate) async fn read_once<T, Fut>(&self, call: impl Fn(Channel) -> Fut) -> Result<Option<T>>
    where
        Fut: Future<Output = std::result::Result<Response<T>, Status>>,
    {
        match self.round(&call, HEDGE_AFTER).await {
            Ok(Ok(reply)) => Ok(Some(reply)),
            Ok(Err(status)) if status.code() == tonic::Code::PermissionDenied => {
                Err(self.denial(&status))
            }
            Ok(Err(_)) | Err(_) => Ok(None),
        }
    }

    /// Calls a read on one coordinator after the other until one answers. [`ask!`](crate::ask) is
    /// the short form.
    ///
    /// # Errors
    /// Fails if a coordinator refuses the request, or if none answers in time.
    pub async fn read<T, F, Fut>(&self, call: F) -> Result<T>
    where
        F: Fn(Channel) -> Fut,
        Fut: Future<Output = std::result::Result<Response<T>, Status>>,
    {
        // An answer may be large, and several copies of it would only compete for a slow link.
        self.read_with_retries(call, Duration::MAX).await
    }

    async fn read_with_retries<T, Fut>(
        &self,
        call: impl Fn(Channel) -> Fut,
        hedge_after: Duration,
    ) -> Result<T>
    where
        Fut: Future<Output = std::result::Result<Response<T>, Status>>,
    {
        let started = Instant::now();
        let mut announced = false;
        loop {
            let failures = match self.round(&call, hedge_after).await {
                Ok(answer) => {
                    if self.outage.announced.swap(false, Ordering::Relaxed)
                        && self.outage.job.get().is_some()
                    {
                        self.observer.notice(Notice::Reconnected);
                    }
                    return answer.map_err(|status| refused(&status));
                }
                Err(failures) => failures,
            };
            let last = self.check_worth_retrying(&failures, started.elapsed())?;
            if started.elapsed() > WAIT_NOTICE_AFTER && !announced {
                announced = true;
                self.announce(&last);
            }
            sleep(if announced { OUTAGE_PAUSE } else { RETRY_PAUSE }).await;
        }
    }

    /// Describes the last failure of a round, or returns the error with which the read ends.
    fn check_worth_retrying(&self, failures: &Failures, waited: Duration) -> Result<String> {
        let Some((position, status)) = failures.last() else {
            return Err(unreachable_error("no address was given"));
        };
        // An endorsed read treats a denial as transient, because one coordinator may be lying. The
        // denial is final once f + 1 addresses have given one, or all that the client has.
        let needed = self.addresses.len().min(self.tolerates() as usize + 1);
        let mut denials =
            failures.iter().filter_map(|(_, status)| key_refusal_in(status.message()));
        if let Some(denial) = denials.nth(needed.saturating_sub(1)) {
            return Err(denial);
        }
        let error = refused(status).context(&self.addresses[*position]);
        let last = error.message_with_hint();
        let all = |test: fn(&Status) -> bool| failures.iter().all(|(_, status)| test(status));
        // A command that follows a job has connected before, so even a certificate error is
        // probably temporary, as with a captive portal.
        if self.outage.job.get().is_some() {
            return Ok(last);
        }
        // Retrying cannot fix an untrusted certificate or a wrong port, or change a proxy's rules.
        if all(|status| {
            certificate_error(status).is_some()
                || is_web_server(status)
                || is_denied_by_proxy(status)
        }) {
            return Err(error.with_kind(ErrorKind::Unreachable));
        }
        if !self.has_connected && all(is_connection_refused) && waited > STARTUP_GRACE {
            return Err(no_coordinator_error(&self.addresses));
        }
        if waited <= RETRY_TIMEOUT {
            return Ok(last);
        }
        // Other addresses would not help if a coordinator has said why it cannot answer.
        let is_reply =
            |status: &Status| status.code() == Code::Unavailable && !is_connection_error(status);
        Err(match failures.iter().rfind(|(_, status)| is_reply(status)) {
            Some((position, status)) => unavailable_error(&self.addresses[*position], status),
            None => unreachable_error(&last),
        })
    }

    fn announce(&self, last: &str) {
        if self.outage.announced.swap(true, Ordering::Relaxed) {
            return;
        }
        let last_error = last.to_owned();
        self.observer.notice(match self.outage.job.get() {
            Some(job) => Notice::Outage { job: job.clone(), last_error },
            None => Notice::Retrying { last_error, timeout: RETRY_TIMEOUT },
        });
    }

    /// Asks the coordinators in order until one gives an answer or a final refusal. The next one is
    /// asked when a call has failed or has taken `hedge_after`.
    async fn round<T, Fut>(
        &self,
        call: &impl Fn(Channel) -> Fut,
        hedge_after: Duration,
    ) -> std::result::Result<std::result::Result<T, Status>, Failures>
    where
        Fut: Future<Output = std::result::Result<Response<T>, Status>>,
    {
        let mut waiting = self.order.positions().into_iter();
        let (mut running, mut unanswered, mut failures) =
            (FuturesUnordered::new(), Vec::new(), Vec::new());
        loop {
            if let Some(position) = waiting.next() {
                let reply = timeout(CALL_TIMEOUT, call(self.channels[position].clone()));
                running.push(async move { (position, reply.await) });
                unanswered.push(position);
            }
            let Ok(finished) = timeout(hedge_after, running.next()).await else { continue };
            let Some((position, reply)) = finished else { return Err(failures) };
            let late = |_| {
                Err(Status::deadline_exceeded(format!(
                    "the coordinator did not answer within {} s",
                    CALL_TIMEOUT.as_secs()
                )))
            };
            match reply.unwrap_or_else(late) {
                Err(status) if is_transient(&status) => failures.push((position, status)),
                answer => {
                    self.order.answered(position);
                    for overtaken in
                        unanswered.into_iter().take_while(|earlier| *earlier != position)
                    {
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
    use std::cell::Cell;

    /// Returns a test client whose calls never use its lazily connected channels.
    fn client() -> Client {
        let addresses = ["127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"].map(str::to_owned);
        Client::unconnected(
            &addresses,
            Default::default(),
            None,
            std::sync::Arc::new(crate::Silent),
        )
        .unwrap()
    }

    #[tokio::test]
    async fn an_unresponsive_coordinator_is_hedged_and_then_tried_last() {
        let (client, calls) = (client(), Cell::new(0));
        let call = |_| {
            let number = calls.replace(calls.get() + 1);
            async move {
                match number {
                    0 => std::future::pending().await,
                    1 => Err(Status::unavailable(
                        "the task's machine is connected to another coordinator",
                    )),
                    _ => Ok(Response::new(number)),
                }
            }
        };
        let answer = timeout(CALL_TIMEOUT / 2, client.read_once(call)).await.unwrap();
        assert_eq!(answer.unwrap(), Some(2));
        assert_eq!(client.order.positions()[0], 2);
    }

    #[tokio::test]
    async fn an_endorsed_read_that_is_denied_because_of_its_key_is_not_retried() {
        let failures = vec![
            (0, Status::unavailable("network_closed: this network is closed")),
            (1, Status::unavailable("no route")),
        ];
        let error = client().check_worth_retrying(&failures, Duration::ZERO).unwrap_err();
        assert_eq!((error.kind(), error.name()), (ErrorKind::Refused, "network_closed"));
    }

    #[tokio::test]
    async fn only_a_command_that_follows_a_job_outlasts_a_long_outage() {
        let (client, failures) = (client(), vec![(0, Status::unavailable("no route"))]);
        assert!(client.check_worth_retrying(&failures, RETRY_TIMEOUT / 2).is_ok());
        assert_eq!(
            client.check_worth_retrying(&failures, RETRY_TIMEOUT * 2).unwrap_err().kind(),
            ErrorKind::Unreachable
        );
        client.clone().follow_through_outages(&[7; 20]);
        assert!(client.check_worth_retrying(&failures, RETRY_TIMEOUT * 1_000).is_ok());
    }
}
