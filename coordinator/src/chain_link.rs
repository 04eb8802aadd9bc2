//! This coordinator's key for the reserve contract, its chain node, and its latest knowledge of the chain. The loops in
//! [`crate::reserve`] keep that knowledge current, and the services and metrics read it.

pub(crate) mod detached;
mod pay_ins;

use matrixai_chain::{Applied, ChainKey, Reserve};
use matrixai_proto::{envelope::Signer, v1};
use matrixai_state::{State, ids::AccountId};
use pay_ins::{PayIns, Query};
use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::sync::watch;

/// The connection between this coordinator and the chain.
#[derive(Debug)]
pub(crate) struct ChainLink {
    pub(crate) key: ChainKey,
    /// The contract as this coordinator's node serves it, once the network is known to be backed.
    pub(crate) contract: OnceLock<Reserve>,
    status: watch::Sender<ChainStatus>,
    pay_ins: Arc<PayIns>,
    poll_interval: Duration,
}

/// The result of the latest readings of the chain.
#[derive(Debug, Clone, Default)]
pub(crate) struct ChainStatus {
    /// Whether the latest reading has succeeded.
    pub(crate) is_readable: bool,
    /// The observation of the latest reading that has succeeded.
    pub(crate) observation: Option<v1::ChainObservation>,
}

impl ChainLink {
    pub(crate) fn new(node_key: &Signer, poll_interval: Duration) -> Self {
        Self {
            key: ChainKey::from_node_seed(node_key.seed()),
            contract: OnceLock::new(),
            status: watch::Sender::default(),
            pay_ins: Arc::default(),
            poll_interval,
        }
    }

    pub(crate) fn status(&self) -> ChainStatus {
        self.status.borrow().clone()
    }

    /// Records the observation of a reading, or `None` for a reading that has failed.
    pub(crate) fn record_reading(&self, observation: Option<v1::ChainObservation>) {
        self.status.send_modify(|status| {
            status.is_readable = observation.is_some();
            status.observation = observation.or(status.observation);
        });
    }

    /// Returns an account's pending tokens, or the reason for which they are unknown.
    pub(crate) async fn pending_pay_in(
        &self,
        state: &State,
        account: AccountId,
    ) -> v1::GetPayInReply {
        if state.account(account).is_none() {
            self.pay_ins.remember_newcomer(account);
        }
        let Some(contract) = self.contract.get().filter(|_| self.status().is_readable).cloned()
        else {
            return pay_ins::unavailable(pay_ins::UNREADABLE);
        };
        let position = applied(state);
        let query = Query {
            account,
            event_count: position.event_count,
            sweep_min_tokens: state.backing().map_or(0, |backing| backing.sweep_min_tokens),
            cached_for: self.poll_interval,
        };
        self.pay_ins.look_up(query, move || contract.pending_pay_in(&account.0, position)).await
    }

    /// Returns the accounts that were asked about and do not exist yet, starting with the funded ones.
    pub(crate) fn newcomers(&self, state: &State) -> Vec<AccountId> {
        self.pay_ins.newcomers(state)
    }
}

/// Returns the ledger's position among the contract's events.
pub(crate) fn applied(state: &State) -> Applied {
    let (event_count, event_block) = state.reserve_cursor();
    Applied { event_count, event_block }
}
