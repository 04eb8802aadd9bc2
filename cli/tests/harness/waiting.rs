//! Waits for a condition on a cluster, an event in its log, or a change of a job.

use super::{Cluster, DEADLINE};
use matrixai_proto::v1::{self, jobs_client::JobsClient};
use matrixai_transport::{Certificates, Dialer, ServerIdentity, TlsFiles};
use serde_json::Value;
use std::{
    io::{BufRead as _, BufReader},
    process::Stdio,
    sync::mpsc::channel,
    time::{Duration, Instant},
};

/// The maximum interval between two polls of a condition that costs nothing to check.
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(250);
/// The same for a condition that takes long to check, such as one that starts a process.
const SLOW_POLL_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// Polls until a condition holds.
pub fn until(description: &str, condition: impl Fn() -> bool) {
    let started = Instant::now();
    loop {
        let polled = Instant::now();
        if condition() {
            return;
        }
        assert!(
            started.elapsed() < DEADLINE,
            "timed out after {} s waiting until {description}",
            DEADLINE.as_secs()
        );
        // Only the condition decides the test's outcome. Without this pause, a long wait would take
        // a whole core away from the cluster under test.
        let pause_max = (polled.elapsed() * 10).clamp(POLL_INTERVAL_MAX, SLOW_POLL_INTERVAL_MAX);
        std::thread::sleep((started.elapsed() / 5).min(pause_max));
    }
}

impl Cluster {
    /// Polls until a condition on the cluster holds. Each query of the cluster starts a process and
    /// is slow, so conditions should first check whatever they can see locally.
    pub fn until(&self, description: &str, condition: impl Fn(&Self) -> bool) {
        until(description, || condition(self));
    }

    /// Waits for an event of the given kind and subject, including one that has already happened.
    /// This suits long waits because it does not poll.
    pub fn wait_for_event(&self, kind: &str, subject: &str) {
        let mut watch = self
            .command(&["cluster", "watch", "--from", "1"])
            .stdout(Stdio::piped())
            .spawn()
            .unwrap_or_else(|error| panic!("cannot watch: {error}"));
        let lines = BufReader::new(watch.stdout.take().unwrap()).lines();
        let (sender, receiver) = channel();
        let wanted = (Value::from(kind), Value::from(subject));
        std::thread::spawn(move || {
            let events = lines
                .map_while(Result::ok)
                .map(|line| serde_json::from_str::<Value>(&line).unwrap());
            let mut events = events.map(|event| (event["kind"].clone(), event["subject"].clone()));
            if events.any(|event| event == wanted) {
                let _ = sender.send(());
            }
        });
        let received = receiver.recv_timeout(DEADLINE);
        watch.kill().unwrap();
        watch.wait().unwrap();
        assert!(
            received.is_ok(),
            "timed out after {} s waiting for the event {kind} of {subject}",
            DEADLINE.as_secs()
        );
    }

    /// Waits on a job's stream of updates until the job, whose ID is in hexadecimal, has this state.
    pub fn wait_for_state(&self, job: &str, state: &str) {
        self.follow(&hex::decode(job).unwrap(), &format!("it is {state}"), |job| {
            job.state == state
        });
    }

    /// Watches a job's stream of updates until the condition holds, and returns the job.
    pub fn follow(
        &self,
        job: &[u8],
        description: &str,
        condition: impl Fn(&v1::Job) -> bool,
    ) -> v1::Job {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let files = self.ca.as_ref().map(|ca| TlsFiles { ca: ca.into(), own: None });
        let dialer = Dialer::new(files.map(|files| Certificates::read(files).unwrap()));
        let started = Instant::now();
        let mut last = v1::Job::default();
        while started.elapsed() < DEADLINE {
            for address in self.addresses() {
                let seen = runtime.block_on(async {
                    let channel = dialer
                        .target(&address, ServerIdentity::Host)
                        .unwrap()
                        .connect()
                        .await
                        .ok()?;
                    let mut client = JobsClient::new(channel).max_decoding_message_size(64 << 20);
                    let mut stream = client
                        .watch_job(v1::GetJobRequest { job: job.to_vec(), claim: None })
                        .await
                        .ok()?
                        .into_inner();
                    while let Ok(Ok(Some(job))) =
                        tokio::time::timeout(DEADLINE, stream.message()).await
                    {
                        last = job.clone();
                        if condition(&job) {
                            return Some(job);
                        }
                    }
                    None
                });
                if let Some(job) = seen {
                    return job;
                }
            }
        }
        panic!(
            "timed out after {} s waiting for: {description}; the job is {} ({}), round {}",
            DEADLINE.as_secs(),
            last.state,
            last.reason,
            last.rounds_done
        );
    }
}
