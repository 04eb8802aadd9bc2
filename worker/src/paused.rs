//! Plays disputes and opens traces while the machine is paused, because silence would cost its pay and,
//! in a dispute, its deposit.
//!
//! A paused worker has no session. With one, the machine would count as online, and its rentals would be
//! billed. The worker therefore polls for its assignments, has the voters endorse each one, and submits
//! the report itself.

use crate::{
    agent::{Assignment, Event, Report, Task},
    artifacts::blocking,
    availability::{self, WorkerStatus},
    clock::Clock,
    convert, disputes,
    mailbox::Mailbox,
    run::{ArrayEnv, RunnerEnv, Runners, opening_report},
    session::cluster_of,
    submit::submit,
};
use futures::future::join_all;
use matrixai_proto::v1::{self, query::Kind};
use matrixai_protocol::ids::machine_id;
use prost::Message as _;
use std::{collections::BTreeSet, convert::Infallible, sync::Arc, time::Duration};
use tokio::{
    sync::{mpsc, watch},
    time::sleep,
};

/// The interval at which the machine's assignments are read. A move has at least a minute, and an
/// opening has 20 seconds.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The interval after a move, when the next round is about to begin.
const NEXT_ROUND_INTERVAL: Duration = Duration::from_millis(500);
/// The time for which a coordinator's clock is awaited. An unreachable one must not delay an opening.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// The parts of the worker that a runner needs.
type Worker<'a> = (&'a Arc<RunnerEnv>, &'a Arc<ArrayEnv>, &'a Arc<Clock>);
/// The newest list of the machine's disputes and openings.
type Stakes = watch::Receiver<v1::ListDisputesReply>;

/// The runner of one move, which is cancelled when this value is dropped.
struct RunningMove(Runners);

impl Drop for RunningMove {
    fn drop(&mut self) {
        self.0.stop();
    }
}

/// Waits until the machine may run, and makes its moves and opens its traces meanwhile.
pub(crate) async fn wait(
    status: &mut watch::Receiver<WorkerStatus>,
    worker @ (env, _, clock): Worker<'_>,
) {
    env.compute.set_paused(true);
    // All tasks of the session have been cancelled, so only moves can compute from now on.
    env.compute.budget().lift_halt();
    let (polled, stakes) = watch::channel(v1::ListDisputesReply::default());
    tokio::select! {
        biased;
        () = availability::wait_for_status(status, WorkerStatus::may_run) => {}
        never = poll(env, &polled) => match never {},
        never = play(worker, stakes.clone()) => match never {},
        // A move can take longer than an opening may wait.
        never = open_traces(env, clock, stakes) => match never {},
    }
    // The polls have ended, and the next session has not been opened yet.
    env.counters.set_reachable(false);
    env.compute.set_paused(false);
}

/// Reads what is at stake for both the moves and the openings, and waits for neither.
async fn poll(env: &RunnerEnv, polled: &watch::Sender<v1::ListDisputesReply>) -> Infallible {
    let machine = machine_id(env.sealer.cluster_id(), &env.machine_key);
    loop {
        polled.send_replace(at_stake(env, machine).await);
        sleep(POLL_INTERVAL).await;
    }
}

/// Waits for a poll whose result this receiver has not seen. The result may be out of date, so each of its
/// assignments must be endorsed before use.
async fn next_poll(stakes: &mut Stakes) -> v1::ListDisputesReply {
    stakes.changed().await.expect("the sender outlives the futures that wait for it");
    stakes.borrow_and_update().clone()
}

async fn play(worker @ (env, _, clock): Worker<'_>, mut stakes: Stakes) -> Infallible {
    let machine = machine_id(env.sealer.cluster_id(), &env.machine_key);
    let mut has_moved = false;
    loop {
        let listed = if std::mem::take(&mut has_moved) {
            sleep(NEXT_ROUND_INTERVAL).await;
            at_stake(env, machine).await
        } else {
            next_poll(&mut stakes).await
        };
        for key in turns(listed.disputes, machine) {
            let assignment = endorsed(env, machine, key).await;
            if let Some(assignment) = assignment.filter(|of| matches!(of.task, Task::Dispute(_))) {
                set_clock(env, clock).await;
                make_move(worker, assignment).await;
                has_moved = true;
            }
        }
    }
}

async fn open_traces(env: &RunnerEnv, clock: &Clock, mut stakes: Stakes) -> Infallible {
    let machine = machine_id(env.sealer.cluster_id(), &env.machine_key);
    loop {
        let keys = BTreeSet::from_iter(next_poll(&mut stakes).await.openings);
        if !keys.is_empty() {
            set_clock(env, clock).await;
            join_all(keys.into_iter().map(|key| open_trace(env, machine, key))).await;
        }
    }
}

async fn open_trace(env: &RunnerEnv, machine: [u8; 20], key: String) {
    let Some(assignment) = endorsed(env, machine, key).await else { return };
    let journal = Arc::clone(&env.journal);
    if let Some(report) = blocking(move || opening_report(&assignment, &journal)).await {
        submit_report(env, &report).await;
    }
}

/// Returns the disputes and the openings on which the machine's money depends, and records whether
/// a coordinator has answered.
async fn at_stake(env: &RunnerEnv, machine: [u8; 20]) -> v1::ListDisputesReply {
    let request =
        v1::ListDisputesRequest { machine: machine.into(), at_stake: true, ..Default::default() };
    let reply = disputes::try_list(&env.coordinators, &request).await;
    env.counters.set_reachable(reply.is_some());
    reply.unwrap_or_default()
}

/// Returns the keys of the assignments of the moves that the machine has to make.
fn turns(disputes: Vec<v1::Dispute>, machine: [u8; 20]) -> BTreeSet<String> {
    let is_turn = |dispute: &v1::Dispute| {
        let mut parties = [&dispute.defender, &dispute.challenger].into_iter().flatten();
        dispute.stage == "playing"
            && parties.any(|party| party.machine == machine && (party.due_ms > 0 || party.silent))
    };
    let key =
        |dispute: v1::Dispute| format!("dispute/{}/{}", hex::encode(&dispute.id), dispute.hearing);
    disputes.into_iter().filter(is_turn).map(key).collect()
}

/// Returns the assignment with this key, if the voters agree that the machine has it.
async fn endorsed(env: &RunnerEnv, machine: [u8; 20], key: String) -> Option<Assignment> {
    let query = Kind::Assignment(v1::AssignmentQuery { machine: machine.into(), key });
    let answer = env.coordinators.endorsed(env.sealer.cluster_id(), vec![query]).await.pop()??;
    convert::assignment(v1::Assignment::decode(answer.as_slice()).ok()?).ok()
}

/// Adopts the median of the coordinators' ledger times. Signatures expire in ledger time, which the
/// worker does not know if it was started paused or if its machine has slept.
async fn set_clock(env: &RunnerEnv, clock: &Clock) {
    let asked = env.coordinators.preferred_first().into_iter().map(|coordinator| async move {
        cluster_of(coordinator.channel.clone(), CALL_TIMEOUT).await.ok()?.now_ms
    });
    let mut times: Vec<u64> = join_all(asked).await.into_iter().flatten().collect();
    times.sort_unstable();
    if let Some(ledger_ms) = times.get(times.len() / 2) {
        clock.observe(*ledger_ms);
    }
}

/// Computes a move and submits it. A move that fails is tried again after the next poll.
async fn make_move((env, arrays, clock): Worker<'_>, assignment: Assignment) {
    let (sender, mut events) = mpsc::unbounded_channel();
    let mailbox =
        Mailbox::new(move |event| Box::pin(std::future::ready(sender.send(event).is_ok())));
    let mut running =
        RunningMove(Runners::new(Arc::clone(env), Arc::clone(arrays), mailbox, Arc::clone(clock)));
    running.0.start(assignment);
    let Some(Event::Produced { report, .. }) = events.recv().await else { return };
    submit_report(env, &report).await;
    let journal = Arc::clone(&env.journal);
    if let Err(error) = blocking(move || journal.forget(&report.key, report.part)).await {
        tracing::warn!(%error, "failed to remove a submitted move from the journal");
    }
}

async fn submit_report(env: &RunnerEnv, report: &Report) {
    let commands = v1::Batch::decode(report.payload.as_slice()).unwrap_or_default().commands;
    for command in commands.into_iter().filter_map(|command| command.kind) {
        if let Err(error) = submit(&env.coordinators, &env.sealer, command).await {
            tracing::warn!(key = report.key, %error, "the ledger has not accepted a report");
        }
    }
}
