//! Plays disputes while the machine is paused, because silence would cost its pay and its deposit.
//!
//! A paused worker has no session. With one, the machine would count as online, and its rentals would be
//! billed. The worker therefore polls for its turns, has the voters endorse each assignment, and submits
//! the move itself.

use crate::{
    agent::{Assignment, Event, Task},
    artifacts::blocking,
    availability::{self, WorkerStatus},
    clock::Clock,
    convert, disputes,
    mailbox::Mailbox,
    run::{ArrayEnv, RunnerEnv, Runners},
    session::cluster_of,
    submit::submit,
};
use matrixai_proto::v1::{self, query::Kind};
use matrixai_protocol::ids::machine_id;
use prost::Message as _;
use std::{collections::BTreeSet, convert::Infallible, sync::Arc, time::Duration};
use tokio::{
    sync::{mpsc, watch},
    time::sleep,
};

/// The interval at which the machine's disputes are read. Every round allows at least a minute.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The interval after a move, when the next round is about to begin.
const NEXT_ROUND_INTERVAL: Duration = Duration::from_millis(500);
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The parts of the worker that a runner needs.
type Worker<'a> = (&'a Arc<RunnerEnv>, &'a Arc<ArrayEnv>, &'a Arc<Clock>);

/// The runner of one move, which is cancelled when this value is dropped.
struct RunningMove(Runners);

impl Drop for RunningMove {
    fn drop(&mut self) {
        self.0.stop();
    }
}

/// Waits until the machine may run, and makes its moves meanwhile.
pub(crate) async fn wait(
    status: &mut watch::Receiver<WorkerStatus>,
    worker @ (env, ..): Worker<'_>,
) {
    env.compute.set_paused(true);
    tokio::select! {
        biased;
        () = availability::wait_for_status(status, WorkerStatus::may_run) => {}
        never = play(worker) => match never {},
    }
    env.compute.set_paused(false);
}

async fn play(worker @ (env, _, clock): Worker<'_>) -> Infallible {
    let machine = machine_id(env.sealer.cluster_id(), &env.machine_key);
    loop {
        let mut interval = POLL_INTERVAL;
        for key in turns(env, machine).await {
            if let Some(assignment) = endorsed(env, machine, key).await {
                set_clock(env, clock).await;
                make_move(worker, assignment).await;
                interval = NEXT_ROUND_INTERVAL;
            }
        }
        sleep(interval).await;
    }
}

/// Returns the keys of the assignments of the moves that the machine has to make.
async fn turns(env: &RunnerEnv, machine: [u8; 20]) -> BTreeSet<String> {
    let request =
        v1::ListDisputesRequest { machine: machine.into(), at_stake: true, ..Default::default() };
    let is_turn = |dispute: &v1::Dispute| {
        let mut parties = [&dispute.defender, &dispute.challenger].into_iter().flatten();
        dispute.stage == "playing"
            && parties.any(|party| party.machine == machine && (party.due_ms > 0 || party.silent))
    };
    let key =
        |dispute: v1::Dispute| format!("dispute/{}/{}", hex::encode(&dispute.id), dispute.hearing);
    disputes::list(&env.coordinators, &request).await.into_iter().filter(is_turn).map(key).collect()
}

/// Returns the move with this key, if the voters agree that it is assigned to the machine.
async fn endorsed(env: &RunnerEnv, machine: [u8; 20], key: String) -> Option<Assignment> {
    let query = Kind::Assignment(v1::AssignmentQuery { machine: machine.into(), key });
    let answer = env.coordinators.endorsed(env.sealer.cluster_id(), vec![query]).await.pop()??;
    let assignment = convert::assignment(v1::Assignment::decode(answer.as_slice()).ok()?).ok()?;
    matches!(assignment.task, Task::Dispute(_)).then_some(assignment)
}

/// Adopts the median of the coordinators' ledger times. Signatures expire in ledger time, which the
/// worker does not know if it was started paused or if its machine has slept.
async fn set_clock(env: &RunnerEnv, clock: &Clock) {
    let asked = env.coordinators.preferred_first().into_iter().map(|coordinator| async move {
        cluster_of(coordinator.channel.clone(), CALL_TIMEOUT).await.ok()?.now_ms
    });
    let mut times: Vec<u64> =
        futures::future::join_all(asked).await.into_iter().flatten().collect();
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
    let commands = v1::Batch::decode(report.payload.as_slice()).unwrap_or_default().commands;
    for command in commands.into_iter().filter_map(|command| command.kind) {
        if let Err(error) = submit(&env.coordinators, &env.sealer, command).await {
            tracing::warn!(key = report.key, %error, "the ledger has not accepted a move");
        }
    }
    let journal = Arc::clone(&env.journal);
    if let Err(error) = blocking(move || journal.forget(&report.key, report.part)).await {
        tracing::warn!(%error, "failed to remove a submitted move from the journal");
    }
}
