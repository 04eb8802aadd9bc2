//! The loop that reads the finalised chain and reports it to the ledger.
//!
//! Learners read the chain too, so that their operators notice a faulty node before they vote.

use super::{
    problems::{Problem, ProblemLog},
    voter::{Voter, submit},
};
use crate::{
    chain_link::{applied, detached::detached},
    shared::Shared,
};
use matrixai_chain::{Applied, Follower, Reading};
use matrixai_proto::v1::{self, command::Kind};
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

/// The shortest pause between two readings while the ledger is catching up with the chain, or between two checks
/// whether this coordinator has caught up with the log.
const PAUSE_MIN: Duration = Duration::from_millis(20);

/// Reads and reports the chain once in every poll interval, and more often while events are left.
pub(super) async fn run(shared: &Shared, voter: Voter, backing: &v1::Backing) {
    let Ok(mut views) = shared.subscribe() else { return };
    let mut follower = Follower::new(backing);
    let mut reads = ProblemLog::new("read the chain");
    let mut reports = ProblemLog::new("report the chain to the ledger");
    let signer = shared.chain().key.address().0;
    while !shared.has_caught_up() {
        sleep(PAUSE_MIN).await;
    }
    loop {
        let next = Instant::now() + shared.config().chain.poll_interval();
        let position = applied(&views.borrow());
        let reading = read(shared, &mut follower, position).await;
        reads.record(reading.as_ref().err());
        let reading = reading.ok();
        let observation = reading.as_ref().map(|reading| &reading.observation);
        let events = reading.as_ref().map_or(&[][..], |reading| &reading.events);
        shared.chain().record_reading(observation.copied());

        // A report without a reading still announces this coordinator's era and its signer.
        let state = views.borrow().clone();
        let report = (voter.is_active(shared, &state))
            .then(|| state.due_report(voter.node, &voter.era, &signer, events, observation));
        drop(state);
        if let Some(report) = report.flatten() {
            reports.record(submit(shared, Kind::ReportChain(report)).await.err().as_ref());
        }

        let read_count = position.event_count + events.len() as u64;
        if observation.is_none_or(|observation| observation.event_count <= read_count) {
            sleep_until(next).await;
        } else if !events.is_empty() {
            // The next events can be read as soon as the ledger has applied these.
            let _ = timeout_at(next, views.wait_for(|state| applied(state) != position)).await;
        }
        sleep(PAUSE_MIN).await;
    }
}

async fn read(
    shared: &Shared,
    follower: &mut Follower,
    position: Applied,
) -> Result<Reading, Problem> {
    let contract = shared.chain().contract.get().cloned().ok_or_else(|| {
        Problem::new("no_url", "the network is backed, but the setting chain.url is empty")
    })?;
    let mut advanced = follower.clone();
    let polled = detached(move || {
        let reading = advanced.poll(&contract, position);
        (advanced, reading)
    });
    let (advanced, reading) =
        polled.await.map_err(|_| Problem::new("no_thread", "a thread cannot be started"))?;
    *follower = advanced;
    reading.map_err(|error| Problem::new(error.kind(), &error))
}
