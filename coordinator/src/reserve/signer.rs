//! The loop that signs for the reserve contract.
//!
//! A signature moves real money and cannot be taken back, so the signer checks three things that a dishonest leader
//! could otherwise influence: the state is certified, the expiry is near by this coordinator's own clock, and the
//! signatures from before a restore have expired according to its own chain node.

use super::{
    problems::{Problem, ProblemLog},
    voter::{Voter, submit},
};
use crate::{clock, shared::Shared};
use matrixai_chain::{Address, ChainKey, Domain, Message, Signers, Withdrawal};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::Hash;
use matrixai_state::{
    State,
    reserve::{DueSignature, Subject},
};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The pause between two looks at the state, which bounds their cost on a busy network.
const PAUSE: Duration = Duration::from_millis(200);
/// The longest pause after a failure, and the longest time between two looks at an unchanged state.
const RETRY_AFTER: Duration = Duration::from_secs(2);
/// The greatest margin for differences between clocks, in seconds. The ledger waits for the same margin.
const MARGIN_S_MAX: u64 = 300;

/// The limits on the time for which signatures are valid.
#[derive(Debug, Clone, Copy)]
struct Lifetime {
    lifetime_s: u64,
}

/// Holds signatures back after a restore, until the ledger knows all withdrawals that earlier signatures can have
/// requested.
///
/// The ledger waits too, but by ledger time. A dishonest leader can hold that time back, and can replay the reports
/// of an earlier restore of the same backup, which had the same era.
#[derive(Debug)]
struct RestoreBarrier {
    /// The chain's time after which no signature from before the restore is valid, in seconds.
    expired_s: u64,
    /// The number of events that the ledger must have applied, once the node has finalised that time.
    event_count: Option<u64>,
}

/// Signs whatever the ledger waits for, whenever this coordinator is a voter.
pub(super) async fn run(shared: &Shared, voter: Voter, backing: &v1::Backing) {
    let (Ok(mut views), Some(domain)) = (shared.subscribe(), Domain::of(backing)) else { return };
    let lifetime = Lifetime { lifetime_s: backing.signature_lifetime_s };
    let restored_ms = shared.running().ok().and_then(|running| running.restored_ms);
    let mut barrier = RestoreBarrier::new(restored_ms, lifetime);
    let mut log = ProblemLog::new("sign for the reserve contract");
    loop {
        let state = views.borrow_and_update().clone();
        let observation = shared.chain().status().observation;
        let has_passed = barrier.has_passed(observation.as_ref(), state.reserve_cursor().0);
        // The state asks for nothing unless its era is this coordinator's.
        let due = match voter.is_active(shared, &state) && is_certified(shared, &state) {
            true => state.due_signatures(voter.node, &voter.era),
            false => Vec::new(),
        };
        drop(state);
        if due.is_empty() {
            let _ = timeout(RETRY_AFTER, views.changed()).await;
        } else {
            let published = async {
                if !has_passed {
                    return Err(barrier.problem());
                }
                lifetime.check(&due, clock::wall_ms())?;
                let signatures = sign(&shared.chain().key, domain, voter.era, &due);
                let era = voter.era.to_vec();
                submit(shared, Kind::SignReserve(v1::SignReserve { era, signatures })).await
            };
            let problem = published.await.err();
            log.record(problem.as_ref());
            if problem.is_some() {
                // On an idle cluster, the next expiry counts from the time of the refused command.
                sleep(RETRY_AFTER.min(Duration::from_secs(lifetime.lifetime_s) / 8)).await;
            }
        }
        sleep(PAUSE).await;
    }
}

/// Whether a quorum has certified a view. The gate releases only certified entries, but it follows a raise of the
/// tolerance a little later than the state does.
fn is_certified(shared: &Shared, state: &State) -> bool {
    let protected = shared.running().map_or(0, |running| running.status.borrow().tolerates);
    protected >= state.tolerates().max(1)
}

fn sign(
    key: &ChainKey,
    domain: Domain,
    era: Hash,
    due: &[DueSignature],
) -> Vec<v1::ReserveSignature> {
    let signature = |due: &DueSignature| {
        let message = match &due.subject {
            Subject::Withdrawal(terms) => {
                let terms = Withdrawal {
                    id: terms.id,
                    account: terms.account.0,
                    receiver: Address(terms.receiver),
                    amount_tokens: terms.amount_tokens,
                };
                Message::Withdrawal { terms, era }
            }
            Subject::SignerChange { nonce, signers } => {
                let addresses = signers.signers.iter().copied().map(Address).collect();
                let signers = Signers { addresses, threshold: signers.threshold };
                Message::Signers { nonce: *nonce, signers, era }
            }
            Subject::Pause { nonce } => Message::Pause { nonce: *nonce },
        };
        due.signed(domain.sign(key, &message, due.expires_s).bytes)
    };
    due.iter().map(signature).collect()
}

impl Lifetime {
    fn margin_s(self) -> u64 {
        self.lifetime_s.min(MARGIN_S_MAX)
    }

    /// Refuses expiries that are more than a lifetime ahead of the local clock. Ledger time may lead that clock by
    /// half of the margin, and the other half is left for the clocks at a restore.
    fn check(self, due: &[DueSignature], wall_ms: u64) -> Result<(), Problem> {
        let latest_s = (wall_ms / 1_000).saturating_add(self.lifetime_s + self.margin_s() / 2);
        if due.iter().all(|due| due.expires_s <= latest_s) {
            return Ok(());
        }
        let message = "ledger time is ahead of this machine's clock, so a signature would be valid \
                       for too long: check the clocks of all coordinators";
        Err(Problem::new("clock", message))
    }
}

impl RestoreBarrier {
    /// Creates the barrier of a data directory that was restored at this time of the local clock, if ever.
    fn new(restored_ms: Option<u64>, lifetime: Lifetime) -> Self {
        let Some(restored_ms) = restored_ms else {
            return Self { expired_s: 0, event_count: Some(0) };
        };
        let wait_s = lifetime.lifetime_s + lifetime.margin_s();
        Self { expired_s: (restored_ms / 1_000).saturating_add(wait_s), event_count: None }
    }

    fn has_passed(&mut self, observation: Option<&v1::ChainObservation>, applied: u64) -> bool {
        let later = observation.filter(|observation| observation.block_time_s > self.expired_s);
        // The lowest count is enough. On a busy chain, the ledger may never reach the newest one.
        let counts = later.map(|observation| observation.event_count).into_iter();
        self.event_count = counts.chain(self.event_count).min();
        self.event_count.is_some_and(|count| count <= applied)
    }

    fn problem(&self) -> Problem {
        let message = format!(
            "its data directory was restored, so its own chain node must first finalise a block \
             after {} UTC, and the ledger must apply the events up to that block",
            matrixai_protocol::calendar::format_utc(self.expired_s.saturating_mul(1_000))
        );
        Problem::new("restored", message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Lifetime = Lifetime { lifetime_s: 3_600 };

    #[test]
    fn no_signature_outlives_its_lifetime_by_the_local_clock() {
        let allows = |expires_s| {
            let due = DueSignature { subject: Subject::Pause { nonce: 0 }, expires_s };
            HOUR.check(&[due], 1_000_000).is_ok()
        };
        assert!(allows(1_000 + 3_600 + 150));
        assert!(!allows(1_000 + 3_600 + 151));
    }

    #[test]
    fn a_restored_signer_waits_for_its_own_node_and_then_for_the_ledger() {
        let seen = |block_time_s, event_count| v1::ChainObservation {
            block_time_s,
            event_count,
            ..Default::default()
        };
        assert!(RestoreBarrier::new(None, HOUR).has_passed(None, 0));
        let mut barrier = RestoreBarrier::new(Some(1_000_000), HOUR);
        assert!(!barrier.has_passed(None, 9));
        assert!(!barrier.has_passed(Some(&seen(4_900, 5)), 9), "old signatures are still valid");
        assert!(!barrier.has_passed(Some(&seen(4_901, 7)), 6), "the ledger lacks an event");
        assert!(barrier.has_passed(Some(&seen(4_950, 8)), 7));
        assert!(barrier.has_passed(None, 7));
    }
}
