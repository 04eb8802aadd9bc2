//! Connects a backed network's ledger to the chain.
//!
//! | module | responsibility |
//! |---|---|
//! | [`reporter`] | reads the finalised chain through this coordinator's own node, and reports it to the ledger |
//! | [`signer`] | signs the withdrawals, changes of signers and pauses that the ledger asks for |
//! | [`pay_ins`] | looks up the tokens that are on their way to an account |
//!
//! The state decides what to report and what to sign. Nothing here is stored, and neither the ledger nor a
//! shutdown ever waits for the chain node.

pub(crate) mod pay_ins;
mod reporter;
mod signer;

use crate::{findings, shared::Shared};
use matrixai_chain::{Applied, ChainKey, Reserve};
use matrixai_proto::{envelope::Signer, v1};
use matrixai_protocol::Hash;
use matrixai_state::{State, ids::NodeId};
use pay_ins::PayIns;
use std::{
    fmt::Display,
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::sync::{oneshot, watch};

/// The time within which this coordinator's view must include a command that it has submitted.
const SUBMIT_TIMEOUT: Duration = Duration::from_secs(10);

/// This coordinator's key for the reserve contract, and its knowledge of the chain.
#[derive(Debug)]
pub(crate) struct ChainLink {
    pub(crate) key: ChainKey,
    /// The contract as this coordinator's node serves it, once the network is known to be backed.
    contract: OnceLock<Reserve>,
    status: watch::Sender<ChainStatus>,
    pub(crate) pay_ins: Arc<PayIns>,
}

/// The result of the latest readings of the chain.
#[derive(Debug, Clone, Default)]
pub(crate) struct ChainStatus {
    /// Whether the latest reading has succeeded.
    pub(crate) is_readable: bool,
    /// The observation of the latest reading that has succeeded.
    pub(crate) observation: Option<v1::ChainObservation>,
}

/// The facts about this coordinator that both loops need.
#[derive(Debug, Clone, Copy)]
struct Voter {
    node: NodeId,
    /// The era of this coordinator's data directory, which is all zeros before the first restore.
    era: Hash,
}

/// Logs a lasting problem when it begins, changes or ends, instead of at every attempt.
#[derive(Debug)]
struct ProblemLog {
    /// The operation that may fail, as a verb phrase.
    action: &'static str,
    kind: Option<String>,
}

/// A failed attempt. Failures of the same `kind` count as one problem, although their messages may differ.
#[derive(Debug)]
struct Problem {
    kind: String,
    message: String,
}

impl ChainLink {
    pub(crate) fn new(node_key: &Signer) -> Self {
        Self {
            key: ChainKey::from_node_seed(node_key.seed()),
            contract: OnceLock::new(),
            status: watch::Sender::default(),
            pay_ins: Arc::default(),
        }
    }

    pub(crate) fn status(&self) -> ChainStatus {
        self.status.borrow().clone()
    }
}

/// Reports the chain and signs for the reserve until the coordinator stops, if the network is backed.
pub(crate) async fn run(shared: Shared) {
    shared.initialised().await;
    let Ok(running) = shared.running() else { return };
    let Some(backing) = running.genesis.backing.as_ref().map(|backing| backing.to_wire()) else {
        return;
    };
    let era = running.era.as_slice().try_into().unwrap_or_default();
    let voter = Voter { node: NodeId(running.node), era };
    // The settings and the genesis have been validated, so only a missing URL leaves no contract.
    if let Ok(Some(node)) = shared.config().chain.node()
        && let Ok(contract) = Reserve::new(node, &backing)
    {
        shared.chain().contract.get_or_init(|| contract);
    }
    let signer = shared.chain().key.address();
    tracing::info!(%signer, chain_id = backing.chain_id, "the network is backed by a token");
    tokio::select! {
        () = reporter::run(&shared, voter, &backing) => {}
        () = signer::run(&shared, voter, &backing) => {}
        () = shared.stopping() => {}
    }
}

impl Voter {
    /// Whether this coordinator votes in a state that includes everything committed while it was offline.
    fn is_active(self, shared: &Shared, state: &State) -> bool {
        shared.has_caught_up() && state.voters().any(|voter| voter.id == self.node)
    }
}

impl ProblemLog {
    const fn new(action: &'static str) -> Self {
        Self { action, kind: None }
    }

    /// Records the result of an attempt, and returns whether that has written to the log.
    fn record(&mut self, problem: Option<&Problem>) -> bool {
        let kind = problem.map(|problem| &problem.kind);
        if kind == self.kind.as_ref() {
            return false;
        }
        match problem {
            Some(Problem { message, .. }) => {
                tracing::warn!(reason = %message, "this coordinator cannot {}", self.action);
            }
            None => tracing::info!("this coordinator can {} again", self.action),
        }
        self.kind = kind.cloned();
        true
    }
}

impl Problem {
    fn new(kind: impl Display, message: impl Display) -> Self {
        Self { kind: kind.to_string(), message: message.to_string() }
    }
}

fn applied(state: &State) -> Applied {
    let (event_count, event_block) = state.reserve_cursor();
    Applied { event_count, event_block }
}

/// Submits a command with the node key, and waits until this coordinator's view includes it, so that the caller
/// does not find the same work due again.
async fn submit(shared: &Shared, command: v1::command::Kind) -> Result<(), Problem> {
    let failed = |status: tonic::Status| Problem::new("unavailable", status.message());
    let submitted = async {
        let reply = findings::submit_all(shared, vec![command]).await.map_err(failed)?;
        if let Some(refusal) = reply.outcomes.iter().find(|outcome| outcome.code != 0) {
            return Err(Problem::new(&refusal.name, &refusal.detail));
        }
        let mut views = shared.subscribe().map_err(failed)?;
        // An error means that the coordinator is stopping.
        let _ = views.wait_for(|state| state.index() >= reply.index).await;
        Ok(())
    };
    let late = |_| Err(Problem::new("unavailable", "the cluster did not answer in time"));
    tokio::time::timeout(SUBMIT_TIMEOUT, submitted).await.unwrap_or_else(late)
}

/// Runs requests to the chain node on a thread of their own. On the runtime's blocking threads, a node that hangs
/// would delay the shutdown. The receiver fails if no thread can be started.
fn detached<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> oneshot::Receiver<T> {
    let (sender, receiver) = oneshot::channel();
    let thread = std::thread::Builder::new().name("chain".to_owned());
    drop(thread.spawn(move || drop(sender.send(work()))));
    receiver
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_is_logged_once_for_each_change() {
        let mut log = ProblemLog::new("read the chain");
        let attempts = [
            None,
            Some(Problem::new("behind", "at block 1")),
            Some(Problem::new("behind", "at block 2")),
            Some(Problem::new("unreachable", "refused")),
            None,
            None,
        ];
        let logged = attempts.map(|problem| log.record(problem.as_ref()));
        assert_eq!(logged, [false, true, false, true, true, false]);
    }
}
